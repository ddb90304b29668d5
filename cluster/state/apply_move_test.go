package state

import (
	"strings"
	"testing"

	"authd/cluster/state/apply"
	"authd/cluster/state/platform"
	"authd/keys"
	"authd/zone"
)

// Whoever could read a key may go on signing with it, so it ends as in an emergency.
func TestMovedDomainGetsKeysThatItsFormerTenantNeverRead(t *testing.T) {
	for _, mode := range []zone.Mode{zone.ModeCNAME, zone.ModeDelegated} {
		w := newWorld(t)
		id := tok(1)
		w.must(domainOf(id, "send.customer.test", mode, "acme"))
		w.later(10 * day)
		w.runDue()
		before := w.domain(id)
		read, _ := before.Ring().ActiveKey(keys.RSA2048)
		standby, ok := before.Ring().StandbyKey(keys.RSA2048)
		if !ok {
			t.Fatal("no standby")
		}
		w.must(TransferDomain{id, "zeta"})
		w.checkIndexes()
		d := w.domain(id)
		if d.Tenant != "zeta" || d.ID != before.ID || len(d.Names.list()) != len(before.Names.list()) || d.State != DomainVerified {
			t.Errorf("%+v", d)
		}
		if signs, _ := d.Ring().ActiveKey(keys.RSA2048); signs.ID != standby.ID {
			t.Errorf("key %d signs, want %d, which nobody had read", signs.ID, standby.ID)
		}
		w.requireSigner("send.customer.test", by("acme"), ID{})
		w.requireSigner("send.customer.test", by("zeta"), id)
		for tenant, want := range map[string]int{"acme": 0, "zeta": 1} {
			if of, _ := w.m.Accounts().Tenant(tenant); of.DomainCount != want {
				t.Errorf("%s has %d domains, want %d", tenant, of.DomainCount, want)
			}
		}
		w.later(int64(keys.DefaultPolicy().EmergencyTimeout.Seconds()))
		w.runDue()
		if k, ok := w.domain(id).Ring().KeyByID(read.ID); ok && k.Stage != keys.Revoked {
			t.Errorf("the key that the former tenant read is %s", k.Stage)
		}
	}
}

// Without a standby that is ready, mail is signed on with the old key until there is one.
func TestMovedDomainSignsAllTheTime(t *testing.T) {
	w := newWorld(t)
	c := domainOf(tok(1), "customer.test", zone.ModeCNAME, "acme")
	c.Standby = nil
	w.must(c)
	w.must(TransferDomain{tok(1), "zeta"})
	w.requireSigner("customer.test", by("zeta"), tok(1))
	for range 50 {
		w.later(hour)
		for _, task := range w.m.Due(10, w.at) {
			w.do(w.stepOf(task)) // the old key is revoked later than it is due
		}
		w.requireSigner("customer.test", by("zeta"), tok(1))
	}
	if k, ok := w.domain(tok(1)).Ring().ActiveKey(keys.RSA2048); !ok || k.ID == 1 {
		t.Errorf("key %d signs", k.ID)
	}
	w.checkIndexes()
}

func TestDomainIsNotMovedWhereItCannotBe(t *testing.T) {
	w := unverified(t)
	id := w.claim(1, "send.customer.test", "acme")
	w.prove(id)
	if r := w.must(TransferDomain{id, "acme"}); r.Changed {
		t.Error("moving it to its own tenant changed something")
	}
	w.refuse(TransferDomain{tok(9), "zeta"}, apply.KindNotFound, "domain")
	w.refuse(TransferDomain{id, "nobody"}, apply.KindNotFound, "tenant", "nobody")
	own := w.claim(2, "send.customer.test", "zeta")
	w.refuse(TransferDomain{id, "zeta"}, apply.KindConflict, "tenant", own.String())
	w.who.Reason = "test"
	w.must(DeleteDomain{ID: own, Immediate: true})
	nested := w.claim(3, "x.send.customer.test", "acme")
	w.prove(nested)
	if r := w.refuse(TransferDomain{id, "zeta"}, apply.KindConflict, "domain", nested.String()); strings.Contains(r.Message, "acme") {
		t.Errorf("refused with %q", r.Message)
	}
	w.refuse(TransferDomain{nested, "zeta"}, apply.KindConflict, "domain", id.String())
	w.must(DeleteDomain{ID: nested, Immediate: true})
	limited := spec()
	limited.Tenants = []string{"acme"}
	w.must(platform.PutPool{ID: "default", Spec: limited})
	w.refuse(TransferDomain{id, "zeta"}, apply.KindInvalid, "pool")
	w.must(platform.PutPool{ID: "default", Spec: spec()})
	w.must(DeleteDomain{ID: id})
	w.refuse(TransferDomain{id, "zeta"}, apply.KindConflict, "domain", "restore it first")
	w.must(RestoreDomain{ID: id})
	w.must(TransferDomain{id, "zeta"})
	w.checkIndexes()
}

// The former tenant began a rotation before the move. It must not see whose the domain is now, nor bring back a key that it
// has read.
func TestMovedDomainLeavesTheRotationsOfItsFormerTenant(t *testing.T) {
	w := manyOf(t, 1)
	w.must(start1(RotationSpec{Scope: RotationScope{Domains: []ID{tok(1)}}, Emergency: true, Total: 1}))
	if w.advance(); w.stageOf(tok(1), 2) != keys.Active {
		t.Fatalf("the next key is %s", w.stageOf(tok(1), 2))
	}
	w.must(TransferDomain{tok(1), "zeta"})
	walked := 0
	for d := range w.m.DomainsInRotation(w.rotation(), ID{}, &walked) {
		t.Errorf("the former tenant sees a domain of %s", d.Tenant)
	}
	w.must(ControlRotation{tok(99), VerbRollback})
	w.advance()
	if ring := w.domain(tok(1)).Ring(); w.stageOf(tok(1), 1) == keys.Active || !ring.PendingSwitch[keys.RSA2048].IsEmergency() {
		t.Errorf("a key that the former tenant has read goes on signing: %+v", ring.Keys)
	}
}

// Keys that were brought are known to whoever brought them, whether they signed or not.
func TestMovedDomainKeepsNoKeyThatWasBrought(t *testing.T) {
	for _, public := range []bool{false, true} {
		w := newWorld(t)
		w.must(domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"))
		w.must(brought(w, tok(1), "MINE", func(m *keys.Material) {
			if m.PublicOnly = public; public {
				m.Sealed, m.ID = nil, 0
			}
		}))
		w.must(TransferDomain{tok(1), "zeta"})
		known := 0
		for _, k := range w.domain(tok(1)).Ring().Keys {
			if k.Imported {
				if known++; k.Stage != keys.Revoked {
					t.Errorf("the key that was brought is %s", k.Stage)
				}
			}
		}
		if known != 1 {
			t.Errorf("%d keys were brought", known)
		}
		w.checkIndexes()
	}
}
