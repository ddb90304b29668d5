package leader

import (
	"io"

	"authd/cluster/state"
	"authd/cluster/state/nodes"
)

// All nodes need the same secrets for DNS cookies, so the secrets are in the log. They are
// readable there, because they protect rate limits and no data. The leader makes a new one
// each day, and the one before stays valid. A node that does not have the newest yet takes
// new cookies for old ones, and answers all the same.

// cookieSecret proposes a new secret for DNS cookies where there is none or the
// current one is due, and says whether it did.
func (r *rotator) renewCookieSecret(st state.State) bool {
	due := st.Nodes().CookieSecrets().NextRotationAt()
	if r.term.Now().Unix() < due {
		return false
	}
	var c nodes.SetCookieSecret
	if _, err := io.ReadFull(r.term.Random, c.Secret[:]); err != nil {
		r.term.Logger.Error("drawing a secret for DNS cookies", "error", err)
		return false
	}
	results := r.proposeCommands([]state.Command{c})
	return len(results) == 1 && results[0].Changed
}
