package state

import (
	"bytes"
	"slices"
	"testing"

	"authd/state/apply"
	"authd/zone"
	"authd/zone/dnsdata"
)

func TestChangeModeOnlyBeforeVerification(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	c := newAddDomain(testID(50), "send.customer.test", zone.ModeDelegated, "acme")
	f.mustApply(c)
	first := f.domain(testID(50))
	if got := f.st.AvailableModes(first); !slices.Equal(got, []zone.Mode{zone.ModeDelegated, zone.ModeCNAME}) {
		t.Errorf("AvailableModes = %v, want delegated and CNAME", got)
	}
	f.mustApply(ChangeMode{testID(50), zone.ModeCNAME})
	d := f.domain(testID(50))
	if d.Mode != zone.ModeCNAME {
		t.Errorf("Mode = %v, want %v", d.Mode, zone.ModeCNAME)
	}
	if len(d.CustomerRecords()) < 4 {
		t.Errorf("CustomerRecords() = %v, want at least 4", d.CustomerRecords())
	}
	if len(d.Servers) > 0 {
		t.Errorf("Servers = %v, want none", d.Servers)
	}
	if d.State != DomainPending {
		t.Errorf("State = %v, want %v", d.State, DomainPending)
	}
	if f.mustApply(ChangeMode{testID(50), zone.ModeCNAME}).Changed {
		t.Error("repeated ChangeMode: Changed = true, want false")
	}
	checkStateInvariants(t, f.st)
	f.mustApply(ChangeMode{testID(50), zone.ModeDelegated})
	reverted := f.domain(testID(50))
	if !slices.Equal(reverted.Servers, first.Servers) || reverted.Serial <= first.Serial {
		t.Errorf("domain after changing back = %+v, want the original name servers and a higher serial", reverted)
	}
	f.mustApply(ChangeMode{testID(50), zone.ModeCNAME})
	f.mustApply(f.newDNSCheck(testID(50)))
	f.mustReject(ChangeMode{testID(50), zone.ModeDelegated}, apply.KindConflict, "mode")
	if got := f.st.AvailableModes(f.domain(testID(50))); !slices.Equal(got, []zone.Mode{zone.ModeCNAME}) {
		t.Errorf("AvailableModes of a verified domain = %v, want only CNAME", got)
	}
	checkStateInvariants(t, f.st)
}

// Both modes can send mail from the registered domain, but only a subdomain of it can be delegated.
func TestChangeModeDelegatesSubdomainOfRegisteredDomain(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	c := newAddDomain(testID(50), "customer.test", zone.ModeCNAME, "acme")
	c.RegisteredDomain = c.Name
	f.mustApply(c)
	first := f.domain(testID(50))
	f.mustApply(ChangeMode{testID(50), zone.ModeDelegated})
	if d := f.domain(testID(50)); d.Name != mustName("send.customer.test") {
		t.Errorf("delegated name = %s, want send.customer.test", d.Name)
	}
	f.mustApply(ChangeMode{testID(50), zone.ModeCNAME})
	if d := f.domain(testID(50)); d.Name != first.Name || !slices.Equal(d.CustomerRecords(), first.CustomerRecords()) {
		t.Errorf("CustomerRecords() after changing back = %v, want %v", d.CustomerRecords(), first.CustomerRecords())
	}
	checkStateInvariants(t, f.st)
}

func TestChangeModeRejectedIfDataWouldBeLost(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	add := func(n uint64, domain string, mode zone.Mode, edit func(*AddDomain)) {
		t.Helper()
		c := newAddDomain(testID(n), domain, mode, "acme")
		edit(&c)
		f.mustApply(c)
	}
	add(50, "a.kept.test", zone.ModeCNAME, func(c *AddDomain) {
		c.BoundTargets.Bounce = mustName("bounce.old.p-dns.test")
	})
	add(51, "b.kept.test", zone.ModeCNAME, func(c *AddDomain) { *c = asImport(*c, "old") })
	add(52, "c.kept.test", zone.ModeDelegated, func(*AddDomain) {})
	f.mustApply(SetRecords{
		Domain: testID(52),
		RRsets: []dnsdata.RRset{mustRRset("www.c.kept.test", dnsdata.TypeA, 300, "192.0.2.1")},
	})
	add(53, "both.kept.test", zone.ModeCNAME, func(*AddDomain) {})
	add(54, "both.kept.test", zone.ModeDelegated, func(*AddDomain) {})
	for n := uint64(50); n <= 54; n++ {
		d := f.domain(testID(n))
		other := zone.ModeCNAME
		if d.Mode == other {
			other = zone.ModeDelegated
		}
		before := mustSnapshot(t, f.st)
		if r := f.apply(ChangeMode{d.ID, other}); r.Rejection == nil {
			t.Errorf("%s: change to mode %v was accepted, want a rejection", d.Name, other)
		}
		// A rejection advances only the applied index.
		if after := mustSnapshot(t, f.st.WithRaftIndex(f.st.Index()-1)); !bytes.Equal(before, after) {
			t.Errorf("%s: rejected ChangeMode changed the state", d.Name)
		}
		if got := f.st.AvailableModes(d); !slices.Equal(got, []zone.Mode{d.Mode}) {
			t.Errorf("%s: AvailableModes = %v, want only the current mode", d.Name, got)
		}
	}
	checkStateInvariants(t, f.st)
}

func TestChangeModeKeepsSnapshotReadable(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	id := f.addDelegatedDomain(1, "send.customer.test", "acme")
	f.mustApply(PatchDomain{ID: id, SigningScope: new(mustName("send.customer.test"))})
	f.mustApply(ChangeMode{id, zone.ModeCNAME})
	if got := f.domain(id).Name; got != mustName("customer.test") {
		t.Fatalf("name = %s, want customer.test", got)
	}
	f.reloadFromSnapshot()
}

func TestChangeModeKeepsConsistencyCheckRequest(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
	a := f.st.NewApplier()
	results := a.Apply(f.raftIndex+1, []Entry{
		{At: f.now, Command: CheckConsistency{}},
		{At: f.now, Command: ChangeMode{testID(1), zone.ModeCNAME}},
	})
	if !results[1].Changed {
		t.Fatalf("ChangeMode: %s, want a change", results[1].describe())
	}
	if !a.ConsistencyCheckRequested() {
		t.Error("ConsistencyCheckRequested() = false, want true")
	}
}
