package state

import (
	"bytes"
	"testing"

	"authd/cluster/state/apply"
	"authd/cluster/state/nodes"
	"authd/zone"
)

// under is a sealed key of test material under a version.
func under(version uint16, sealed []byte) []byte {
	return append([]byte{byte(version >> 8), byte(version)}, sealed[2:]...)
}

func TestPrivateHalvesAreReplacedOnlyAsTheyWereSeen(t *testing.T) {
	w := newWorld(t)
	w.must(domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"))
	had := w.domain(tok(1)).Ring().Keys[0].Sealed
	half := func(version uint16, old []byte) Reseal {
		return Reseal{[]ResealedKey{{Domain: tok(1), Key: 1, OldPrefix: old, Sealed: under(version, had)}}}
	}
	unchanged := func(what string, c Reseal) {
		t.Helper()
		if r := w.do(c); r.Rejection != nil || r.Changed {
			t.Errorf("%s: %+v", what, r)
		}
	}
	unchanged("before a version is chosen", half(2, had[:14]))
	w.must(SetKEK{2})
	if left := w.m.ResealBacklog(); left != 2 {
		t.Errorf("%d left", left)
	}
	serial := w.domain(tok(1)).Serial
	unchanged("another half was seen", half(2, bytes.Repeat([]byte{9}, 14)))
	unchanged("nothing was seen", half(2, nil))
	unchanged("another version", half(3, had[:14]))
	unchanged("a key that is gone", Reseal{[]ResealedKey{{Domain: tok(1), Key: 9, OldPrefix: had[:14], Sealed: under(2, had)}}})
	unchanged("a domain that is gone", Reseal{[]ResealedKey{{Domain: tok(9), Key: 1, OldPrefix: had[:14], Sealed: under(2, had)}}})
	unchanged("another length", Reseal{[]ResealedKey{{Domain: tok(1), Key: 1, OldPrefix: had[:14], Sealed: under(2, append(bytes.Clone(had), 0))}}})
	w.must(half(2, had[:14]))
	unchanged("it was replaced already", half(2, had[:14]))
	if got := w.domain(tok(1)).Ring().Keys[0].Sealed; !bytes.Equal(got, under(2, had)) || w.m.ResealBacklog() != 1 || w.m.SealedCountByKEK()[2] != 1 {
		t.Errorf("%q, %d left, %v", got, w.m.ResealBacklog(), w.m.SealedCountByKEK())
	}
	if now := w.domain(tok(1)).Serial; now != serial {
		t.Errorf("the zone's serial rose from %d to %d though DNS answers the same", serial, now)
	}
	w.refuse(SetKEK{0}, apply.KindInvalid, "version")
	w.refuse(Reseal{make([]ResealedKey, MaxResealBatch+1)}, apply.KindInvalid, "halves")
	w.checkIndexes()
}

// TestSealedHalvesOfRevokedKeysAreNowhere: neither in the branch, nor in the snapshot,
// nor among the counts.
func TestSealedHalvesOfRevokedKeysAreNowhere(t *testing.T) {
	w := newWorld(t)
	w.must(domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"))
	w.later(1)
	sealed := w.domain(tok(1)).Ring().Keys[0].Sealed
	if !bytes.Contains(snapshot(t, w.m), sealed) {
		t.Fatal("the half is not in the snapshot while the key signs")
	}
	w.must(RevokeKey{Domain: tok(1), Selector: "2601-aaaaaa", Force: true})
	if bytes.Contains([]byte(w.domain(tok(1)).Answers), sealed) || bytes.Contains(snapshot(t, w.m), sealed) {
		t.Error("the half of a revoked key is still there")
	}
	standby := w.domain(tok(1)).Ring().Keys[1].Sealed
	w.who.Reason = "gone"
	w.must(DeleteDomain{ID: tok(1), Immediate: true})
	if bytes.Contains(snapshot(t, w.m), standby) || len(w.m.SealedCountByKEK()) > 0 {
		t.Errorf("the half of a domain that is gone is still there: %v", w.m.SealedCountByKEK())
	}
}

// TestKeyOfTheCAIsSealedAnewAsItWasSeen: it counts among what is left under the old
// version, and a CA that was set meanwhile stays.
func TestKeyOfTheCAIsSealedAnewAsItWasSeen(t *testing.T) {
	w := newWorld(t)
	had := under(1, []byte("..a nonce of 12 and the key"))
	w.must(nodes.SetCA{CA: nodes.CA{Certificate: []byte("certificate"), SealedKey: had}})
	w.must(SetKEK{2})
	if w.m.ResealBacklog() != 1 || w.m.SealedCountByKEK()[1] != 1 {
		t.Fatalf("%d left, %v", w.m.ResealBacklog(), w.m.SealedCountByKEK())
	}
	seen := Reseal{[]ResealedKey{{OldPrefix: had[:14], Sealed: under(2, had)}}}
	other := under(1, []byte("..another nonce and another"))
	w.must(nodes.SetCA{CA: nodes.CA{Certificate: []byte("another CA"), SealedKey: other}})
	if r := w.do(seen); r.Changed || !bytes.Equal(w.m.Nodes().CA().SealedKey, other) {
		t.Fatal("the key of a CA that is gone took the place of another's")
	}
	w.must(nodes.SetCA{CA: nodes.CA{Certificate: []byte("certificate"), SealedKey: had}})
	w.must(seen)
	if a := w.m.Nodes().CA(); !bytes.Equal(a.SealedKey, under(2, had)) || string(a.Certificate) != "certificate" || w.m.ResealBacklog() != 0 {
		t.Errorf("%q, %d left", a, w.m.ResealBacklog())
	}
}

// Somebody may have had a copy of the key-encryption key from before.
func TestRestoreKeepsTheKeyEncryptionKeyInUse(t *testing.T) {
	w := newWorld(t)
	w.must(domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"))
	w.must(SetKEK{1})
	backup := w.m
	w.later(60)
	w.must(SetKEK{2})
	if next := succeed(t, backup, w.m, w.m); next.KEKVersion() != 2 || next.ResealBacklog() != 2 {
		t.Errorf("version %d, want 2, and %d keys are to be encrypted anew, want 2", next.KEKVersion(), next.ResealBacklog())
	}
}
