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
func (st State) KEKVersion() uint16 { return st.tables().kekVersion }

// ToReseal is how many private keys are not sealed under the chosen version.
func (st State) ResealBacklog() (backlog int) {
	t := st.tables()
	if t.kekVersion == 0 {
		return 0
	}
	for v, count := range st.SealedCountByKEK() {
		if v != t.kekVersion {
			backlog += count
		}
	}
	return backlog
}

// setKEK chooses the version that private keys are sealed under from now on.
// That every node holds it the proposer has asked; nothing is lost where one does
// not, but that node gives no keys.
func (w clusterRules) setKEK(c SetKEK) Result {
	if c.Version == 0 {
		return rejected(apply.Invalid("version", "want the version of a key-encryption key, from 1"))
	}
	if w.kekVersion == c.Version {
		return resultUnchanged
	}
	w.kekVersion = c.Version
	w.emitClusterEvent("cluster.kek_changed")
	return resultChanged
}

// reseal replaces private keys by the same sealed under another version: those
// that are still as the proposer saw them. Others were replaced, or are gone, and
// are looked at again.
func (w clusterRules) reseal(c Reseal) Result {
	if len(c.Keys) > MaxResealBatch {
		return rejected(apply.Invalid("halves", "%d halves, at most %d", len(c.Keys), MaxResealBatch))
	}
	changed := false
	for i := range c.Keys {
		changed = w.resealKey(&c.Keys[i]) || changed
	}
	return Result{Changed: changed}
}

func (w clusterRules) resealKey(item *ResealedKey) bool {
	if keys.SealedVersion(item.Sealed) != w.kekVersion || len(item.OldPrefix) == 0 {
		return false
	}
	if item.Domain == (ID{}) {
		return w.nodes.Reseal(item.Secret, item.OldPrefix, item.Sealed)
	}
	old, ok := w.find(item.Domain)
	if !ok {
		return false
	}
	oldRing := old.Ring()
	key, ok := oldRing.KeyByID(item.Key)
	if !ok || len(item.Sealed) > apply.MaxSealedKeySize || len(key.Sealed) != len(item.Sealed) || !bytes.HasPrefix(key.Sealed, item.OldPrefix) {
		return false
	}
	ring := oldRing.WithSealedKey(item.Key, item.Sealed)
	d := *old
	return w.renderAndStore(old, &d, oldRing, ring) == nil
}
