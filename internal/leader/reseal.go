package leader

import (
	"bytes"
	"time"

	"authd/cluster/keyring"
	"authd/cluster/state"
	"authd/keys"
)

// A rotation of the key-encryption key is a version that the machine holds and a
// count of the private keys that are not sealed under it yet. Both outlive any
// leader, so that it goes on by itself until none is left.
//
// A private key is replaced only if it still is the one that was opened. A version may be
// deleted from the nodes' files when nothing is sealed under it, the CA's key included.
//
// This is also how a deleted DKIM key ends for good. When a key is revoked, its sealed key
// leaves the machine and all new snapshots. But it stays in the log until that is compacted,
// in the last two snapshots, in backups, and in freed pages of the log's file. Nobody can
// open it there once the key-encryption key of that time is gone. Clearing freed pages would
// double what a compaction writes, and promises nothing on flash.

const (
	// resealWalk is how many domains one pass through the machine covers, at some
	// microseconds each.
	maxResealScan = 5000
	// resealPause is the rest after a batch that was not taken.
	resealRetryDelay = time.Second
	// oldPart is how much of a sealed key tells it apart: version and nonce.
	sealedPrefixLen = 14
)

// runReseal seals anew what is not under the chosen version.
func (r *rotator) runReseal() {
	var cursor state.ID
	for {
		changed := r.term.Node.Changed()
		if st := r.term.Node.State(); st.ResealBacklog() > 0 && r.term.ctx.Err() == nil {
			next, ok := r.resealBatch(st, cursor)
			if cursor = next; !ok && !r.term.sleep(resealRetryDelay) {
				return
			}
			continue
		}
		cursor = state.ID{}
		select {
		case <-changed:
			if !r.term.sleep(minRoundDelay) {
				return
			}
		case <-time.After(r.term.MaxRoundInterval):
		case <-r.term.ctx.Done():
			return
		}
	}
}

// resealSome proposes the next batch, and says where to go on and whether that went
// well. At the end it begins anew: what changed meanwhile is behind it.
func (r *rotator) resealBatch(st state.State, cursor state.ID) (next state.ID, ok bool) {
	if _, err := keyring.CheckKEK(st, r.term.KEKs); err != nil {
		r.term.Logger.Error("sealing a private key anew", "error", err)
		return cursor, false
	}
	// The root secret is in the first batch, so that the next leader can check its new version.
	c := state.Reseal{Keys: append(r.resealCAKey(st), r.resealSecrets(st)...)}
	scanned := 0
	for d := range st.Domains(cursor) {
		if scanned == maxResealScan || len(c.Keys) > state.MaxResealBatch-2*keys.MaxKeys {
			next = d.ID
			break
		}
		scanned++
		c.Keys = append(c.Keys, r.resealDomainKeys(st.KEKVersion(), d)...)
	}
	if len(c.Keys) == 0 {
		return next, next != (state.ID{})
	}
	results := r.proposeCommands([]state.Command{c})
	if len(results) != 1 || results[0].Rejection != nil {
		return cursor, false
	}
	return next, true
}

// resealedHalves seals the halves of a domain anew that are under another version.
func (r *rotator) resealDomainKeys(version uint16, d *state.Domain) (list []state.ResealedKey) {
	for _, k := range d.Ring().Keys {
		if len(k.Sealed) <= sealedPrefixLen || keys.SealedVersion(k.Sealed) == version {
			continue
		}
		binding := keys.SealBinding{Owner: d.ID.String(), Selector: k.Selector, KeyID: k.ID}
		sealed, err := r.reseal(version, binding, k.Sealed)
		if err != nil {
			r.term.Logger.Error("sealing a private key anew", "domain", d.Name.String(), "error", err)
			continue
		}
		list = append(list, state.ResealedKey{Domain: d.ID, Key: k.ID, OldPrefix: bytes.Clone(k.Sealed[:sealedPrefixLen]), Sealed: sealed})
	}
	return list
}

// resealedAuthority seals the key of the cluster's CA anew, where that is due.
func (r *rotator) resealCAKey(st state.State) []state.ResealedKey {
	a := st.Nodes().CA()
	if len(a.SealedKey) <= sealedPrefixLen || keys.SealedVersion(a.SealedKey) == st.KEKVersion() {
		return nil
	}
	sealed, err := r.reseal(st.KEKVersion(), keyring.CABinding(), a.SealedKey)
	if err != nil {
		r.term.Logger.Error("sealing the key of the cluster's CA anew", "error", err)
		return nil
	}
	return []state.ResealedKey{{OldPrefix: bytes.Clone(a.SealedKey[:sealedPrefixLen]), Sealed: sealed}}
}

func (r *rotator) reseal(version uint16, binding keys.SealBinding, sealed []byte) ([]byte, error) {
	plaintext, err := r.term.KEKs.Open(binding, sealed)
	if err != nil {
		return nil, err
	}
	defer clear(plaintext)
	return r.term.KEKs.SealWithVersion(r.term.Random, version, binding, plaintext)
}
