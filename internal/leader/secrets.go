package leader

import (
	"authd/cluster/keyring"
	"authd/cluster/state"
	"authd/cluster/state/nodes"
	"authd/keys"
)

// ensureRootSecret proposes a root secret for the platform if it has none, and reports whether one
// was created.
func (r *rotator) ensureRootSecret(st state.State) bool {
	if _, ok := st.Nodes().Secret(nodes.RootSecretName); ok {
		return false
	}
	c, err := r.term.Keyring.NewRootSecret(r.term.Random)
	if err != nil {
		r.term.Logger.Error("generating root secret", "error", err)
		return false
	}
	results := r.proposeCommands([]state.Command{c})
	return len(results) == 1 && results[0].Changed
}

// resealSecrets reseals the platform secrets that are not under the current KEK version.
func (r *rotator) resealSecrets(st state.State) (list []state.ResealedKey) {
	for _, s := range st.Nodes().Secrets() {
		if keys.SealingKEKVersion(s.Sealed) == st.KEKVersion() {
			continue
		}
		resealed, err := keyring.Reseal(r.term.KEKs, r.term.Random, st.KEKVersion(), keyring.SecretSealBinding(s.Name), s.Sealed)
		if err != nil {
			r.term.Logger.Error("resealing platform secret", "name", s.Name, "error", err)
			continue
		}
		resealed.Secret = s.Name
		list = append(list, resealed)
	}
	return list
}
