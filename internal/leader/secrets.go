package leader

import (
	"time"

	"authd/cluster/keyring"
	"authd/cluster/state"
	"authd/cluster/state/nodes"
	"authd/keys"
)

// renewSecrets creates the secrets that are missing or due, and returns the time until the next
// round.
func (t *term) renewSecrets(st state.State) time.Duration {
	t.renewDNSCookieSecret(st)
	t.ensureRootSecret(st)
	return t.MaxRoundInterval
}

// ensureRootSecret proposes a root secret for the platform if it has none.
func (t *term) ensureRootSecret(st state.State) {
	if _, ok := st.Nodes().Secret(nodes.RootSecretName); ok {
		return
	}
	c, err := t.Keyring.NewRootSecret(t.Random)
	if err != nil {
		t.Logger.Error("generating root secret", "error", err)
		return
	}
	t.propose(keyActor, c)
}

// resealSecrets reseals the platform secrets that are not under the current KEK version.
func (t *term) resealSecrets(st state.State) (list []state.ResealedKey) {
	for _, s := range st.Nodes().Secrets() {
		if keys.SealingKEKVersion(s.Sealed) == st.KEKVersion() {
			continue
		}
		resealed, err := keyring.Reseal(t.KEKs, t.Random, st.KEKVersion(), keyring.SecretSealBinding(s.Name), s.Sealed)
		if err != nil {
			t.Logger.Error("resealing platform secret", "name", s.Name, "error", err)
			continue
		}
		resealed.Secret = s.Name
		list = append(list, resealed)
	}
	return list
}
