package leader

import (
	"bytes"

	"authd/cluster/keyring"
	"authd/cluster/state"
	"authd/cluster/state/nodes"
	"authd/keys"
)

// rootSecret proposes the platform's root secret where there is none, and says whether it did.
func (r *rotator) rootSecret(m state.State) bool {
	if _, ok := m.Nodes().Secret(nodes.RootSecretName); ok {
		return false
	}
	c, err := r.term.Keyring.NewRootSecret(r.term.Random)
	if err != nil {
		r.term.Logger.Error("making the platform's root secret", "error", err)
		return false
	}
	results := r.send([]state.Command{c})
	return len(results) == 1 && results[0].Changed
}

// resealedSecrets seals the platform's secrets anew that are under another version of the
// key-encryption key.
func (r *rotator) resealedSecrets(m state.State) (halves []state.ResealedKey) {
	for _, s := range m.Nodes().Secrets() {
		if keys.SealedVersion(s.Sealed) == m.KEKVersion() {
			continue
		}
		sealed, err := r.resealed(m.KEKVersion(), keyring.SecretBinding(s.Name), s.Sealed)
		if err != nil {
			r.term.Logger.Error("sealing a secret of the platform anew", "name", s.Name, "error", err)
			continue
		}
		halves = append(halves, state.ResealedKey{Secret: s.Name, OldPrefix: bytes.Clone(s.Sealed[:oldPart]), Sealed: sealed})
	}
	return halves
}
