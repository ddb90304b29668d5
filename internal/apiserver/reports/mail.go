package reports

import (
	"context"
	"runtime/debug"

	"authd/cluster/fairqueue"
	"authd/internal/apiserver/request"
	"authd/internal/dmarc/inbox"
)

// TakeMail counts a report that came by mail. Reports of one network take turns with those of others. The sender learns only whether to
// try again.
func (h *API) ReceiveMail(ctx context.Context, network string, message []byte) (err error) {
	defer func() {
		if v := recover(); v != nil {
			h.Logger.Error("a report hit a defect", "fault", v, "stack", string(debug.Stack()))
		}
	}()
	if _, err := h.processReport(request.NewNodeContext(ctx, h.Replica.State()), fairqueue.Flow{Bucket: network}, false, message); isTemporary(err) {
		return inbox.ErrTryLater
	}
	return nil
}
