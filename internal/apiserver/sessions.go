package apiserver

import (
	"context"
	"time"

	"authd/cluster"
	"authd/cluster/state/accounts"
	"authd/internal/apiserver/request"
)

// SessionEnded reports whether the user has logged out of a console session on any node. session is
// the SHA-256 hash of the session cookie.
func (h *Handler) SessionEnded(session [32]byte) bool {
	return h.replica.State().Accounts().SessionEnded(session)
}

// EndSession ends a console session on all nodes. expiresAt is when the session would have expired
// anyway.
func (h *Handler) EndSession(ctx context.Context, session [32]byte, expiresAt time.Time) error {
	ctx, cancel := context.WithTimeout(ctx, request.ProposeTimeout)
	defer cancel()
	_, _, err := h.replica.Propose(ctx, cluster.Actor{ID: request.LocalActorID}, accounts.EndSession{Session: accounts.EndedSession{CookieHash: session, ExpiresAt: expiresAt.Unix()}})
	if err != nil {
		return request.FromProposeError(err)
	}
	return nil
}
