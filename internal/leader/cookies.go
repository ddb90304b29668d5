package leader

import (
	"io"

	"authd/cluster/state"
	"authd/cluster/state/nodes"
)

// All nodes need the same DNS cookie secrets, so the secrets are replicated. They are not
// encrypted, because they protect only rate limits. The leader generates a new one each day, and
// the previous one stays valid. A node that does not have the newest yet treats new cookies as
// outdated, and still answers.

// renewDNSCookieSecret proposes a new DNS cookie secret if there is none or the current one is due
// for rotation. It reports whether the secret changed.
func (r *rotator) renewDNSCookieSecret(st state.State) bool {
	due := st.Nodes().CookieSecrets().NextRotationAt()
	if r.term.Now().Unix() < due {
		return false
	}
	var c nodes.SetCookieSecret
	if _, err := io.ReadFull(r.term.Random, c.Secret[:]); err != nil {
		r.term.Logger.Error("generating DNS cookie secret", "error", err)
		return false
	}
	results := r.proposeCommands([]state.Command{c})
	return len(results) == 1 && results[0].Changed
}
