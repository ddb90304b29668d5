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
type MarkDownRequest struct {
	ID string `path:"id" maxLength:"63"`
	request.WaitParam
	request.ReasonParam
	Body api.NodeChange
}

func (h *API) registerOff(to *request.Routes) {
	request.Register(to, huma.Operation{
		OperationID: "change-node", Method: http.MethodPatch, Path: "/v1/cluster/nodes/{id}", Tags: []string{"Operating"},
		Summary: "State that a node is off, so that nothing waits for it, or end that statement",
		Description: "Every change waits for each serving node to answer with it before a key may sign, and before a write with ?wait=served is confirmed. " +
			"A node that is off would hold this up permanently. Only an operator can say that nobody asks it any more. The node stays a member, and its /ready is 503.",
	}, request.AccessAdmin, h.switchNode)
}

func (h *API) switchNode(ctx context.Context, in *MarkDownRequest) (*clusterReply, error) {
	m, off := h.Replica.State(), in.Body.Down
	var node *cluster.MemberStatus
	others := 0
	for _, s := range h.Members.Status(ctx) {
		if _, off := m.Nodes().MarkedDown(s.ID); s.ID == in.ID {
			node = &s
		} else if !off {
			others++
		}
	}
	switch {
	case node == nil:
		return nil, request.NotFound("id", "there is no node %q", request.Truncate(in.ID))
	case off && strings.TrimSpace(in.ReasonParam.Reason) == "":
		return nil, request.Invalid("reason", "say how you know that nobody asks %s: that the node is off, or out of every address list for its TTL", in.ID)
	case off && others == 0:
		return nil, request.Errorf(http.StatusConflict, api.CodeConflict, "id", "%s is the only serving node, and one is needed", in.ID)
	case !off && !node.Healthy:
		return nil, request.Errorf(http.StatusConflict, api.CodeConflict, "id", "%s does not answer: start it before you put it back, or changes wait for it", in.ID)
	case !off && node.AppliedIndex < m.Index():
		return nil, request.Errorf(http.StatusConflict, api.CodeConflict, "id", "%s is at index %d of %d: put it back once it has caught up", in.ID, node.AppliedIndex, m.Index())
	}
	request.FromContext(ctx).Undo = request.NewUndo(http.MethodPatch, "/v1/cluster/nodes/"+in.ID, api.NodeChange{Down: !off})
	if _, err := h.Write(ctx, in.WaitParam, in.ReasonParam.Reason, nodes.MarkDown{Node: in.ID, Down: off}); err != nil {
		return nil, err
	}
	return h.viewCluster(ctx), nil
}

// offOf is what is said of a node that an operator declared off.
func offOf(m state.State, id string) *api.MarkedDown {
	o, off := m.Nodes().MarkedDown(id)
	if !off {
		return nil
	}
	return &api.MarkedDown{Since: request.UnixTime(o.Since), Reason: o.Reason}
}
