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
// for rotation.
func (t *term) renewDNSCookieSecret(st state.State) {
	due := st.Nodes().CookieSecrets().NextRotationAt()
	if t.Now().Unix() < due {
		return
	}
	var c nodes.SetCookieSecret
	if _, err := io.ReadFull(t.Random, c.Secret[:]); err != nil {
		t.Logger.Error("generating DNS cookie secret", "error", err)
		return
	}
	t.propose(keyActor, c)
}
