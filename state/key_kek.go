package state

import (
	"bytes"
	"maps"

	"authd/api"
	"authd/keys"
	"authd/state/apply"
)

// This file replaces the key-encryption key (KEK), under which private keys are sealed. The state
// machine never has a KEK, so it only records the version to use. The leader then seals each key
// again, and proposes the results in batches.

// MaxResealBatch is the maximum number of keys in one [Reseal] command.
const MaxResealBatch = 200

// KEKVersion returns the version of the KEK under which private keys should be sealed, or 0 if none
// has been chosen.
func (st State) KEKVersion() uint16 { return st.kekVersion }

// SetKEK is the command that selects the version of the KEK under which private keys are sealed.
// The leader then converts the existing keys with [Reseal].
type SetKEK struct {
	Version uint16 `cbor:"1,keyasint"`
}

func (SetKEK) Code() apply.Code { return 5 }

// setKEK selects the KEK version for sealing private keys. The proposer has checked that every node
// has it. If a node lacks it nevertheless, that node cannot give keys to mail servers, but no data
// is lost.
func (w *writer) setKEK(c SetKEK) Result {
	if c.Version == 0 {
		return rejected(apply.Invalid("version", "the KEK version must be at least 1"))
	}
	if w.kekVersion == c.Version {
		return resultUnchanged
	}
	before := w.versionFields()
	w.kekVersion = c.Version
	w.Audit(api.ObjectCluster, "", before, w.versionFields())
	return resultChanged
}

// Reseal is the command that replaces sealed private keys with the same keys sealed under the
// current KEK version.
type Reseal struct {
	Keys []ResealedKey `cbor:"1,keyasint"`
}

func (Reseal) Code() apply.Code { return 9 }

// A ResealedKey is a private key that has been encrypted again, under another key-encryption key
// (KEK). It replaces the stored ciphertext that begins with OldCiphertextPrefix. That prefix holds
// the KEK version and the nonce, and so identifies one ciphertext. If Domain is zero, the key is
// the platform secret named Secret, or the CA's key if Secret is empty too.
type ResealedKey struct {
	Domain              ID     `cbor:"1,keyasint"`
	OldCiphertextPrefix []byte `cbor:"3,keyasint"`
	Sealed              []byte `cbor:"4,keyasint"`
	Secret              string `cbor:"5,keyasint,omitempty"`
}

// reseal replaces sealed keys with the same keys sealed under the current KEK. It skips keys that
// have changed or been removed since the proposer read them; the leader retries any that remain.
func (w *writer) reseal(c Reseal) Result {
	if len(c.Keys) > MaxResealBatch {
		return rejected(apply.Invalid("keys",
			"got %d private keys, but at most %d are allowed per batch", len(c.Keys), MaxResealBatch))
	}
	changed := false
	for i := range c.Keys {
		changed = w.resealKey(&c.Keys[i]) || changed
	}
	return Result{Changed: changed}
}

func (w *writer) resealKey(item *ResealedKey) bool {
	if keys.SealingKEKVersion(item.Sealed) != w.kekVersion || len(item.OldCiphertextPrefix) == 0 {
		return false
	}
	if item.Domain == (ID{}) {
		return w.nodes.Reseal(item.Secret, item.OldCiphertextPrefix, item.Sealed)
	}
	old, ok := w.Domain(item.Domain)
	if !ok {
		return false
	}
	d := old.clone()
	for s := range d.allSlots() {
		sealed := s.Key.SealedPrivateKey
		if len(sealed) == len(item.Sealed) && bytes.HasPrefix(sealed, item.OldCiphertextPrefix) {
			s.Key.SealedPrivateKey = item.Sealed
			// Nothing else is derived from a ciphertext.
			w.replace(old, d)
			return true
		}
	}
	return false
}

// WithoutPrivateKeys returns a copy of st without its private DKIM keys, for a cluster that cannot
// decrypt them because it lacks the key-encryption key. The public keys stay in DNS for mail in
// transit, and new keys replace them as soon as possible.
func (st State) WithoutPrivateKeys() State {
	w := st.fork()
	w.kekVersion = 0
	for old := range st.Domains(ID{}) {
		w.editDomain(old.ID, func(_, d *Domain) Result {
			for s := range d.allSlots() {
				s.Key.SealedPrivateKey = nil
			}
			return resultChanged
		})
		w.healthChanges = nil
	}
	return w.State
}

// kekCounts counts the domains' private keys by KEK version. The map is replaced, never modified.
type kekCounts map[uint16]int

// add adds delta to the count of a version, and removes the count if it reaches zero.
func (c *kekCounts) add(version uint16, delta int) {
	counts := make(kekCounts)
	maps.Copy(counts, *c)
	counts[version] += delta
	maps.DeleteFunc(counts, func(_ uint16, n int) bool { return n == 0 })
	*c = counts
}
