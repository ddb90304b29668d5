package state

import (
	"testing"

	"pgregory.net/rapid"

	"authd/zone"
)

// Applications wait for "domain.verified" before they send a customer's mail. A tenant must receive
// the event exactly once each time one of its domains becomes ready, and at no other time,
// whichever command is the cause.
func TestVerifiedEventEmittedOncePerTransition(t *testing.T) {
	totalEvents := 0
	rapid.Check(t, func(t *rapid.T) {
		st := Empty()
		g := commandGenerator{t: t, now: startTime}
		index := uint64(0)
		apply := func(e Entry) {
			before := st
			index++
			st, _, _ = st.Apply(index, []Entry{e})
			eventCounts := map[ID]int{}
			for event := range st.AuditLog().EventsAfter(lastEventSeq(before)) {
				if id, err := ParseID(event.DomainID); err == nil && event.Type == "domain.verified" {
					eventCounts[id]++
					totalEvents++
				}
			}
			for d := range st.Domains(ID{}) {
				old, _ := before.Domain(d.ID)
				want := 0
				if d.isReadyToSign(d.Ring()) && (old == nil || !old.isReadyToSign(old.Ring()) || old.Tenant != d.Tenant) {
					want = 1
				}
				if eventCounts[d.ID] != want {
					t.Fatalf("after %T, domain %s is %s (before: %v): got %d domain.verified events, want %d", e.Command, d.ID, d.State, old, eventCounts[d.ID], want)
				}
			}
		}
		for _, c := range bootstrapCommands() {
			apply(Entry{At: startTime, Actor: "admin-1", Command: c})
		}
		if g.oneIn("verification", 2) {
			apply(Entry{At: startTime, Actor: "admin-1", Command: SetSettings{Settings: Settings{ClusterID: "test", Brand: "acme"}}})
		}
		for range 150 {
			apply(g.entry(st))
		}
	})
	if totalEvents < 20 {
		// With -short, rapid makes only 20 runs.
		t.Errorf("only %d domains became ready, want at least 20; fix the generator", totalEvents)
	}
}

// These are the common ways in which a domain becomes ready without a DNS check of its own.
func TestImmediatelyReadyDomainsEmitVerified(t *testing.T) {
	for name, setup := range map[string]func(*fixture) ID{
		"below a domain of the same tenant": func(f *fixture) ID {
			f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
			f.verifyDomain(testID(1))
			f.mustApply(newAddDomain(testID(2), "news.send.customer.test", zone.ModeDelegated, "acme"))
			return testID(2)
		},
		"imported while in use": func(f *fixture) ID {
			c := newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme")
			c.KeyRecordExists = true
			f.mustApply(c)
			return testID(1)
		},
		"without verification": func(f *fixture) ID {
			f.mustApply(SetSettings{Settings: Settings{ClusterID: "test", Brand: "acme", VerificationDisabled: true}})
			f.mustApply(newAddDomain(testID(1), "customer.test", zone.ModeCNAME, "acme"))
			return testID(1)
		},
		"transferred to another tenant": func(f *fixture) ID {
			f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
			f.verifyDomain(testID(1))
			f.mustApply(TransferDomain{testID(1), "zeta"})
			return testID(1)
		},
	} {
		f := newFixtureRequiringVerification(t)
		id, want := setup(f), 1
		if f.domain(id).Tenant == "zeta" {
			want = 2 // one for each tenant
		}
		f.confirmKeysPropagated(id)
		if active, events := f.activeSelectorsAndVerifiedEvents(id); len(active) != 1 || len(events) != want {
			t.Errorf("%s: active selectors = %s with %d domain.verified events, want one selector and %d", name, active, len(events), want)
		}
	}
}

// lastEventSeq returns the sequence number of the last event in st.
func lastEventSeq(st State) uint64 {
	seq, _ := st.AuditLog().Head()
	return seq
}
