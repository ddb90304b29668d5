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
	resealWalk = 5000
	// resealPause is the rest after a batch that was not taken.
	resealPause = time.Second
	// oldPart is how much of a sealed key tells it apart: version and nonce.
	oldPart = 14
)

// runReseal seals anew what is not under the chosen version.
func (r *rotator) runReseal() {
	var from state.ID
	for {
		changed := r.term.Node.Changed()
		if m := r.term.Node.State(); m.ResealBacklog() > 0 && r.term.ctx.Err() == nil {
			next, ok := r.resealSome(m, from)
			if from = next; !ok && !r.term.sleep(resealPause) {
				return
			}
			continue
		}
		from = state.ID{}
		select {
		case <-changed:
			if !r.term.sleep(minPause) {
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
func (r *rotator) resealSome(m state.State, from state.ID) (next state.ID, ok bool) {
	if _, err := keyring.CheckKEK(m, r.term.KEKs); err != nil {
		r.term.Logger.Error("sealing a private key anew", "error", err)
		return from, false
	}
	// The root secret is in the first batch, so that the next leader can check its new version.
	c := state.Reseal{Keys: append(r.resealedAuthority(m), r.resealedSecrets(m)...)}
	walked := 0
	for d := range m.Domains(from) {
		if walked == resealWalk || len(c.Keys) > state.MaxResealBatch-2*keys.MaxKeys {
			next = d.ID
			break
		}
		walked++
		c.Keys = append(c.Keys, r.resealedHalves(m.KEKVersion(), d)...)
	}
	if len(c.Keys) == 0 {
		return next, next != (state.ID{})
	}
	results := r.send([]state.Command{c})
	if len(results) != 1 || results[0].Rejection != nil {
		return from, false
	}
	return next, true
}

// resealedHalves seals the halves of a domain anew that are under another version.
func (r *rotator) resealedHalves(version uint16, d *state.Domain) (halves []state.ResealedKey) {
	for _, k := range d.Ring().Keys {
		if len(k.Sealed) <= oldPart || keys.SealedVersion(k.Sealed) == version {
			continue
		}
		b := keys.SealBinding{Owner: d.ID.String(), Selector: k.Selector, KeyID: k.ID}
		sealed, err := r.resealed(version, b, k.Sealed)
		if err != nil {
			r.term.Logger.Error("sealing a private key anew", "domain", d.Name.String(), "error", err)
			continue
		}
		halves = append(halves, state.ResealedKey{Domain: d.ID, Key: k.ID, OldPrefix: bytes.Clone(k.Sealed[:oldPart]), Sealed: sealed})
	}
	return halves
}

// resealedAuthority seals the key of the cluster's CA anew, where that is due.
func (r *rotator) resealedAuthority(m state.State) []state.ResealedKey {
	a := m.Nodes().CA()
	if len(a.SealedKey) <= oldPart || keys.SealedVersion(a.SealedKey) == m.KEKVersion() {
		return nil
	}
	sealed, err := r.resealed(m.KEKVersion(), keyring.CABinding(), a.SealedKey)
	if err != nil {
		r.term.Logger.Error("sealing the key of the cluster's CA anew", "error", err)
		return nil
	}
	return []state.ResealedKey{{OldPrefix: bytes.Clone(a.SealedKey[:oldPart]), Sealed: sealed}}
}

func (r *rotator) resealed(version uint16, b keys.SealBinding, sealed []byte) ([]byte, error) {
	compact, err := r.term.KEKs.Open(b, sealed)
	if err != nil {
		return nil, err
	}
	defer clear(compact)
	return r.term.KEKs.SealWithVersion(r.term.Random, version, b, compact)
}
