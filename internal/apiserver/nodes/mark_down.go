package nodes

import (
	"context"
	"net/http"
	"strings"

	"github.com/danielgtaylor/huma/v2"

	"authd/api"
	"authd/cluster"
	"authd/cluster/state/nodes"
	"authd/internal/apiserver/request"
)

// A MarkDownRequest asks to mark a node down, or to mark it up again.
type MarkDownRequest struct {
	ID string `path:"id" maxLength:"63"`
	request.WaitParam
	request.ReasonParam
	Body api.NodeChange
}

func (h *API) registerMarkDown(routes *request.Routes) {
	request.Register(routes, huma.Operation{
		OperationID: "update-node", Method: http.MethodPatch, Path: "/v1/cluster/nodes/{id}", Tags: []string{"Operations"},
		Summary: "Mark a node as down, or clear the mark",
		Description: "Every serving node must serve a change before a key can be activated, and before a write with `wait=propagated` is confirmed. A " +
			"stopped node would block both indefinitely, so nodes that are marked down are skipped. authd does not mark nodes " +
			"automatically, because only an operator can know that a node receives no more queries. The node remains a member of the " +
			"cluster, and its `/ready` returns 503.",
	}, h.setNodeDown)
}

func (h *API) setNodeDown(ctx context.Context, in *MarkDownRequest) (*struct{}, error) {
	st, down := h.Replica.State(), in.Body.MarkedDown
	var node *cluster.MemberStatus
	otherServing := 0
	for _, s := range h.Members.Status(ctx) {
		if s.ID == in.ID {
			node = &s
		} else if _, down := st.Nodes().MarkedDown(s.ID); !down {
			otherServing++
		}
	}
	switch {
	case node == nil:
		return nil, request.NotFound("id", "node %q not found", request.TruncateInput(in.ID))
	case down && strings.TrimSpace(in.ReasonParam.Reason) == "":
		return nil, request.InvalidField("reason", "a reason is required: state why %s receives no more DNS queries, for example because it is powered off, or its address was deleted from DNS more than one TTL ago", in.ID)
	case down && otherServing == 0:
		return nil, request.Errorf(http.StatusConflict, api.CodeConflict, "id", "%s cannot be marked down, because it is the only node that serves DNS", in.ID)
	case !down && !node.Healthy:
		return nil, request.Errorf(http.StatusConflict, api.CodeConflict, "id", "%s is unreachable; start it before you mark it up, because changes would otherwise wait for it", in.ID)
	case !down && node.AppliedIndex < st.Index():
		return nil, request.Errorf(http.StatusConflict, api.CodeConflict, "id", "%s has applied the Raft log only up to index %d of %d; mark it up once it has caught up", in.ID, node.AppliedIndex, st.Index())
	}
	if _, err := h.Write(ctx, in.WaitParam, in.ReasonParam.Reason, nodes.MarkDown{Node: in.ID, Down: down}); err != nil {
		return nil, err
	}
	return nil, nil
}
