package nodes

import (
	"context"
	"net/http"
	"strings"

	"github.com/danielgtaylor/huma/v2"

	"authd/api"
	"authd/cluster"
	"authd/cluster/state"
	"authd/cluster/state/nodes"
	"authd/internal/apiserver/request"
)

// NodeSwitch is a request to declare a node off, or on again.
type NodeSwitch struct {
	ID string `path:"id" maxLength:"63"`
	request.Wait
	request.Reason
	Body api.NodeChange
}

func (h *API) registerOff(to *request.Routes) {
	request.Add(to, huma.Operation{
		OperationID: "change-node", Method: http.MethodPatch, Path: "/v1/cluster/nodes/{id}", Tags: []string{"Operating"},
		Summary: "State that a node is off, so that nothing waits for it, or end that statement",
		Description: "Every change waits for each serving node to answer with it before a key may sign, and before a write with ?wait=served is confirmed. " +
			"A node that is off would hold this up permanently. Only an operator can say that nobody asks it any more. The node stays a member, and its /ready is 503.",
	}, request.Admin, h.switchNode)
}

func (h *API) switchNode(ctx context.Context, in *NodeSwitch) (*clusterReply, error) {
	m, off := h.Replica.Machine(), in.Body.Off
	var node *cluster.Status
	others := 0
	for _, s := range h.Members.Status(ctx) {
		if _, off := m.Nodes().Off(s.ID); s.ID == in.ID {
			node = &s
		} else if !off {
			others++
		}
	}
	switch {
	case node == nil:
		return nil, request.NotFound("id", "there is no node %q", request.Bounded(in.ID))
	case off && strings.TrimSpace(in.Reason.Reason) == "":
		return nil, request.Invalid("reason", "say how you know that nobody asks %s: that the node is off, or out of every address list for its TTL", in.ID)
	case off && others == 0:
		return nil, request.Problem(http.StatusConflict, api.CodeConflict, "id", "%s is the only serving node, and one is needed", in.ID)
	case !off && !node.Healthy:
		return nil, request.Problem(http.StatusConflict, api.CodeConflict, "id", "%s does not answer: start it before you put it back, or changes wait for it", in.ID)
	case !off && node.Applied < m.Index():
		return nil, request.Problem(http.StatusConflict, api.CodeConflict, "id", "%s is at index %d of %d: put it back once it has caught up", in.ID, node.Applied, m.Index())
	}
	request.From(ctx).Undo = request.UndoWith(http.MethodPatch, "/v1/cluster/nodes/"+in.ID, api.NodeChange{Off: !off})
	if _, err := h.Write(ctx, in.Wait, in.Reason.Reason, nodes.SetOff{Node: in.ID, Off: off}); err != nil {
		return nil, err
	}
	return h.viewCluster(ctx), nil
}

// offOf is what is said of a node that an operator declared off.
func offOf(m state.Machine, id string) *api.OffNode {
	o, off := m.Nodes().Off(id)
	if !off {
		return nil
	}
	return &api.OffNode{Since: request.Moment(o.Since), Reason: o.Reason}
}
