package leader

import (
	"bytes"

	"authd/cluster/keyring"
	"authd/cluster/state"
	"authd/cluster/state/nodes"
	"authd/keys"
)

// rootSecret proposes the platform's root secret where there is none, and says whether it did.
func (r *rotator) ensureRootSecret(st state.State) bool {
	if _, ok := st.Nodes().Secret(nodes.RootSecretName); ok {
		return false
	}
	c, err := r.term.Keyring.NewRootSecret(r.term.Random)
	if err != nil {
		r.term.Logger.Error("making the platform's root secret", "error", err)
		return false
	}
	results := r.proposeCommands([]state.Command{c})
	return len(results) == 1 && results[0].Changed
}

// resealedSecrets seals the platform's secrets anew that are under another version of the
// key-encryption key.
func (r *rotator) resealSecrets(st state.State) (list []state.ResealedKey) {
	for _, s := range st.Nodes().Secrets() {
		if keys.SealedVersion(s.Sealed) == st.KEKVersion() {
			continue
		}
		sealed, err := r.reseal(st.KEKVersion(), keyring.SecretBinding(s.Name), s.Sealed)
		if err != nil {
			r.term.Logger.Error("sealing a secret of the platform anew", "name", s.Name, "error", err)
			continue
		}
		list = append(list, state.ResealedKey{Secret: s.Name, OldPrefix: bytes.Clone(s.Sealed[:sealedPrefixLen]), Sealed: sealed})
	}
	return list
}
