package state

import (
	"bytes"

	"authd/cluster/state/apply"
	"authd/keys"
)

// MaxReseal is how many private keys one Reseal seals anew.
const MaxResealBatch = 200

// KEKVersion is the version of the key-encryption key that private keys are to
// be sealed under; 0 while none was ever chosen.
func (m State) KEKVersion() uint16 { return m.tables().kek }

// ToReseal is how many private keys are not sealed under the chosen version.
func (m State) ResealBacklog() (left int) {
	t := m.tables()
	if t.kek == 0 {
		return 0
	}
	for v, count := range m.SealedCountByKEK() {
		if v != t.kek {
			left += count
		}
	}
	return left
}

// setKEK chooses the version that private keys are sealed under from now on.
// That every node holds it the proposer has asked; nothing is lost where one does
// not, but that node gives no keys.
func (w clusterRules) setKEK(c SetKEK) Result {
	if c.Version == 0 {
		return refused(apply.Invalid("version", "want the version of a key-encryption key, from 1"))
	}
	if w.kek == c.Version {
		return same
	}
	w.kek = c.Version
	w.tellCluster("cluster.kek_changed")
	return done
}

// reseal replaces private keys by the same sealed under another version: those
// that are still as the proposer saw them. Others were replaced, or are gone, and
// are looked at again.
func (w clusterRules) reseal(c Reseal) Result {
	if len(c.Keys) > MaxResealBatch {
		return refused(apply.Invalid("halves", "%d halves, at most %d", len(c.Keys), MaxResealBatch))
	}
	changed := false
	for i := range c.Keys {
		changed = w.resealOne(&c.Keys[i]) || changed
	}
	return Result{Changed: changed}
}

func (w clusterRules) resealOne(h *ResealedKey) bool {
	if keys.SealedVersion(h.Sealed) != w.kek || len(h.OldPrefix) == 0 {
		return false
	}
	if h.Domain == (ID{}) {
		return w.nodes.Reseal(h.Secret, h.OldPrefix, h.Sealed)
	}
	old, ok := w.find(h.Domain)
	if !ok {
		return false
	}
	was := old.Ring()
	key, ok := was.KeyByID(h.Key)
	if !ok || len(h.Sealed) > apply.MaxSealedKeySize || len(key.Sealed) != len(h.Sealed) || !bytes.HasPrefix(key.Sealed, h.OldPrefix) {
		return false
	}
	ring := was.WithSealedKey(h.Key, h.Sealed)
	d := *old
	return w.keep(old, &d, was, ring) == nil
}
