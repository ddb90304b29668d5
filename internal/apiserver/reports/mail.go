package reports

import (
	"context"
	"runtime/debug"

	"authd/cluster/fairqueue"
	"authd/internal/apiserver/request"
	"authd/internal/dmarc/inbox"
)

// ReceiveMail counts a report that arrived by SMTP. Reports are queued fairly by source network.
// The only error it returns is [inbox.ErrTryLater], so the sender learns only whether to retry.
func (h *API) ReceiveMail(ctx context.Context, network string, message []byte) (err error) {
	defer func() {
		if v := recover(); v != nil {
			h.Logger.Error("panic while processing a DMARC report", "panic", v, "stack", string(debug.Stack()))
		}
	}()
	ctx = request.ContextWithNodeAsCaller(ctx, h.Replica.State())
	if _, err := h.processMessage(ctx, fairqueue.Flow{Bucket: network}, false, message); isTemporary(err) {
		return inbox.ErrTryLater
	}
	return nil
}
