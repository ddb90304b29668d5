package state

import (
	"fmt"
	"testing"
	"time"

	"authd/cluster/state/apply"
	"authd/cluster/state/platform"
	"authd/keys"
	"authd/zone"
)

// leaving has a domain that was proven and leaves.
func leaving(t *testing.T) *world {
	t.Helper()
	w := newWorld(t)
	w.claim(1, "send.customer.test", "acme")
	w.must(DeleteDomain{ID: tok(1)})
	return w
}

func TestLeavingIsNotInstantAndRestoreKeepsTheID(t *testing.T) {
	w := newWorld(t)
	w.must(domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"))
	before := w.domain(tok(1))
	w.later(100 * day)
	w.must(DeleteDomain{ID: tok(1)})
	d := w.domain(tok(1))
	if d.State != DomainDeleting || d.DeleteAt != w.at+leavingFor {
		t.Fatalf("%+v", d)
	}
	if int32(d.Serial-before.Serial) <= 0 {
		t.Errorf("serial went from %d to %d", before.Serial, d.Serial)
	}
	if ok, _ := w.m.SigningDomainFor(name("send.customer.test"), AnySender()); ok != nil {
		t.Error("a leaving domain signs")
	}
	if _, ok := w.served(tok(1), "bounce.send.customer.test", zone.TypeMX); !ok {
		t.Error("the bounce MX of a leaving domain is gone")
	}
	if r := w.must(DeleteDomain{ID: tok(1)}); r.Changed {
		t.Error("leaving twice changed something")
	}
	w.refuse(ExpireDomain{tok(1)}, apply.KindTooEarly, "domain")
	w.later(3 * day)
	w.must(RestoreDomain{ID: tok(1)})
	d = w.domain(tok(1))
	if d.State != DomainVerified || d.VerifiedAt != start || d.DeleteAt != 0 || d.DeletingSince != 0 {
		t.Fatalf("restored as %+v", d)
	}
	if k, ok := d.Ring().ActiveKey(keys.RSA2048); !ok || k.Selector != "2601-aaaaaa" {
		t.Errorf("the key that signs again is %v", k.Selector)
	}
	if r := w.must(RestoreDomain{ID: tok(1)}); r.Changed {
		t.Error("restoring twice changed something")
	}
	w.refuse(ExpireDomain{tok(1)}, apply.KindStale, "domain")
}

func TestRestoreAfterTheKeysAreGoneNeedsNewOnes(t *testing.T) {
	w := newWorld(t)
	short := spec()
	short.Policy.MinRetireInterval, short.Policy.RetireInterval = 7*24*time.Hour, 7*24*time.Hour
	w.must(platform.PutPool{ID: "default", Spec: short})
	w.claim(1, "send.customer.test", "acme")
	w.must(DeleteDomain{ID: tok(1)})
	w.later(9 * day)
	w.runDue()
	w.refuse(RestoreDomain{ID: tok(1)}, apply.KindInvalid, "keys", "rsa2048")
	m := material(3, "2601-cccccc", "CCCC")
	w.must(RestoreDomain{ID: tok(1), Active: []keys.Material{m}})
	if k, ok := w.domain(tok(1)).Ring().ActiveKey(keys.RSA2048); !ok || k.Payload != m.Payload {
		t.Errorf("active is %+v", k)
	}
}

func TestGoneIsForEver(t *testing.T) {
	w := leaving(t)
	w.later(leavingFor)
	w.runDue()
	if _, ok := w.m.Domain(tok(1)); ok || !w.m.IsTombstoned(tok(1)) || len(w.m.DomainsNamed(name("send.customer.test"))) != 0 {
		t.Fatal("the domain is still there or has no tombstone")
	}
	w.refuse(domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"), apply.KindConflict, "token", "never")
	w.refuse(RestoreDomain{ID: tok(1)}, apply.KindNotFound, "domain", "ended")
	if r := w.must(ExpireDomain{tok(1)}); r.Changed {
		t.Error("ending twice changed something")
	}
	if tasks := w.m.Due(10, w.at+1000*day); len(tasks) != 0 {
		t.Errorf("the queue still holds %v", tasks)
	}
	w.must(domainOf(tok(2), "send.customer.test", zone.ModeDelegated, "zeta"))
}

func TestPendingDomainExpires(t *testing.T) {
	w := unverified(t)
	w.must(domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"))
	w.later(14*day - 1)
	w.refuse(ExpireDomain{tok(1)}, apply.KindTooEarly, "domain")
	w.later(1)
	tasks := w.m.Due(10, w.at)
	if len(tasks) != 1 || !tasks[0].Expire || tasks[0].Domain != tok(1) {
		t.Fatalf("due are %+v", tasks)
	}
	w.must(ExpireDomain{tok(1)})
	if _, ok := w.m.Domain(tok(1)); ok || w.m.IsTombstoned(tok(1)) {
		t.Error("the domain is still there, or takes memory for ever")
	}
	if r := w.must(ExpireDomain{tok(1)}); r.Changed {
		t.Error("ending twice changed something")
	}
}

func TestEndingAtOnceNeedsAReason(t *testing.T) {
	w := newWorld(t)
	w.must(domainOf(tok(1), "customer.test", zone.ModeCNAME, "acme"))
	w.refuse(DeleteDomain{ID: tok(1), Immediate: true}, apply.KindInvalid, "reason")
	w.who.Reason = "fraud"
	w.must(DeleteDomain{ID: tok(1), Immediate: true})
	if r := w.must(DeleteDomain{ID: tok(1), Immediate: true}); r.Changed {
		t.Error("ending twice changed something")
	}
	w.refuse(DeleteDomain{ID: tok(7)}, apply.KindNotFound, "domain", tok(7).String())
}

// A domain that leaves is gone at its time, also where its keys have steps that
// would come later; and never before its last signature is past its floor.
func TestLeavingDomainIsGoneInTime(t *testing.T) {
	w := newWorld(t)
	slow := spec()
	slow.Policy.SignerCacheTTL, slow.Policy.MinRetireInterval, slow.Policy.RetireInterval = 7*24*time.Hour, 20*24*time.Hour, 21*24*time.Hour
	w.must(platform.PutPool{ID: "slow", Spec: slow})
	for n, pool := range []string{"default", "slow"} {
		c := domainOf(tok(uint64(n+1)), fmt.Sprintf("send.customer%d.example", n+1), zone.ModeDelegated, "acme")
		c.Pool = pool
		w.must(c)
		w.must(DeleteDomain{ID: c.ID})
	}
	left := w.at
	if first, second := w.domain(tok(1)).DeleteAt, w.domain(tok(2)).DeleteAt; first != left+leavingFor || second != left+27*day {
		t.Errorf("gone after %d and %d s", first-left, second-left)
	}
	w.at = left + leavingFor - 1
	w.runDue() // its key is revoked, and would be removed a month later
	w.refuse(ExpireDomain{tok(1)}, apply.KindTooEarly, "domain")
	w.later(1)
	w.runDue()
	if _, ok := w.m.Domain(tok(1)); ok {
		t.Error("it is there after its time")
	}
	w.at = left + 27*day
	w.runDue()
	if _, ok := w.m.Domain(tok(2)); ok {
		t.Error("the second is there after its time")
	}
}
