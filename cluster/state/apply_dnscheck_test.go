package state

import (
	"fmt"
	"testing"

	"pgregory.net/rapid"

	"authd/cluster/state/apply"
	"authd/cluster/state/health"
	"authd/zone"
)

const hour = 3600

// newFixtureWithPendingCNAMEDomain returns a verifying fixture and the ID of acme's domain
// customer.test, which is in CNAME mode and has had no DNS check.
func newFixtureWithPendingCNAMEDomain(t testing.TB) (*fixture, ID) {
	f := newFixtureRequiringVerification(t)
	f.mustApply(newAddDomain(testID(1), "customer.test", zone.ModeCNAME, "acme"))
	return f, testID(1)
}

func (f *fixture) mustHaveState(id ID, want DomainState) {
	f.t.Helper()
	if got := f.domain(id).State; got != want {
		f.t.Fatalf("state of domain %s = %s, want %s", id, got, want)
	}
}

func TestOneKeyRecordVerifiesDomain(t *testing.T) {
	f, id := newFixtureWithPendingCNAMEDomain(t)
	f.mustApply(f.newDNSCheck(id, health.Bad))
	f.mustHaveState(id, DomainPending)
	bounce := f.newDNSCheck(id, health.Bad, health.Bad, health.Bad, health.Good, health.Good)
	f.mustApply(bounce)
	f.mustHaveState(id, DomainPending)
	f.advanceClock(hour)
	f.mustApply(f.newDNSCheck(id, health.Bad, health.Good, health.Bad, health.Good, health.Good))
	if d := f.domain(id); d.State != DomainVerified || d.VerifiedAt != f.now || d.DeleteAt != 0 {
		t.Errorf("domain = %+v, want verified now with no DeleteAt", d)
	}
	f.checkInvariants()
}

// A copy of a key proves nothing, because any tenant can refer to another's public key.
func TestCopiedKeyDoesNotVerify(t *testing.T) {
	f, id := newFixtureWithPendingCNAMEDomain(t)
	c := f.newDNSCheck(id, health.Good, health.Bad)
	c.Check.Findings[0].CopyOf = health.HashKey(f.domain(id).Rings[0].Slots[0].Key.Payload)
	f.mustApply(c)
	f.mustHaveState(id, DomainPending)
	f.verifyDomain(id)
	f.mustApply(c)
	f.runFor(100 * day)
	f.mustApply(c)
	f.checkSending("acme", "customer.test", "send")
}

func TestDomainLostAfterThreeDaysWithoutRecords(t *testing.T) {
	for _, mode := range []zone.Mode{zone.ModeCNAME, zone.ModeDelegated} {
		f := newFixtureRequiringVerification(t)
		f.mustApply(newAddDomain(testID(1), "send.customer.test", mode, "acme"))
		id := testID(1)
		f.verifyDomain(id)
		f.advanceClock(day)
		missingSince := f.now
		f.mustApply(f.newDNSCheck(id, health.Bad))
		f.mustHaveState(id, DomainVerified)
		f.advanceClock(2 * day)
		f.mustApply(f.newDNSCheck(id, health.Bad)) // the records were not found in between
		f.now = missingSince + health.LostAfter - 1
		if changes, _ := f.st.PreviewDNSCheck(f.newDNSCheck(id, health.Bad), f.now); changes {
			t.Fatal("PreviewDNSCheck = true a second before health.LostAfter, want false")
		}
		f.advanceClock(1)
		f.mustApply(f.newDNSCheck(id, health.Bad))
		f.mustHaveState(id, DomainLost)
		if d := f.domain(id); f.st.CanSign(d) || d.DeleteAt != 0 {
			t.Errorf("lost domain = %+v, want it unable to sign and with no DeleteAt", d)
		}
		if mode == zone.ModeDelegated {
			if _, ok := f.servedRRset(id, "send.customer.test", zone.TypeMX); !ok {
				t.Error("lost domain's zone is not served, although no other domain owns it")
			}
		}
		f.checkInvariants()
		f.advanceClock(day)
		f.verifyDomain(id)
		if d := f.domain(id); d.State != DomainVerified || d.VerifiedAt != startTime {
			t.Errorf("domain after its records returned = %+v, want verified with its original VerifiedAt", d)
		}
		f.checkInvariants()
	}
}

func TestFoundRecordResetsLostTimeout(t *testing.T) {
	f, id := newFixtureWithPendingCNAMEDomain(t)
	f.verifyDomain(id)
	f.mustApply(f.newDNSCheck(id, health.Bad))
	f.advanceClock(2 * day)
	f.mustApply(f.newDNSCheck(id, health.Bad, health.Bad, health.Good, health.Bad, health.Bad))
	f.mustHaveState(id, DomainVerified)
	f.advanceClock(2 * day)
	f.mustApply(f.newDNSCheck(id, health.Bad))
	f.mustHaveState(id, DomainVerified)
	f.advanceClock(health.LostAfter - 1)
	f.mustApply(f.newDNSCheck(id, health.Bad))
	f.mustHaveState(id, DomainVerified)
	f.advanceClock(1)
	f.mustApply(f.newDNSCheck(id, health.Bad))
	f.mustHaveState(id, DomainLost)
}

func TestDomainLostWhenRecordsPointToOtherTenant(t *testing.T) {
	f, id := newFixtureWithPendingCNAMEDomain(t)
	dnsCheck := f.newDNSCheck(id, health.Bad)
	dnsCheck.Check.PointsToOtherTenant = true
	f.mustApply(dnsCheck)
	f.mustHaveState(id, DomainPending) // it was never verified
	f.verifyDomain(id)
	partial := f.newDNSCheck(id, health.Bad, health.Good)
	partial.Check.PointsToOtherTenant = true
	f.mustApply(partial)
	f.mustHaveState(id, DomainVerified)
	f.mustApply(dnsCheck)
	f.mustHaveState(id, DomainLost)
}

func TestSilenceStopsMailButKeepsOwnership(t *testing.T) {
	f, id := newFixtureWithPendingCNAMEDomain(t)
	f.verifyDomain(id)
	silent := health.Finding{Subject: health.Servers, Result: health.Bad, Advice: health.Advice{Code: "silent"}}
	c := NewDNSCheck(f.domain(id), health.Check{Findings: []health.Finding{silent}, Requested: true})
	f.mustApply(c)
	f.runFor(day - 60)
	f.checkSending("acme", "customer.test", "send")
	f.runFor(60)
	f.checkSending("acme", "customer.test", "defer silent")
	f.runFor(100 * day)
	f.mustApply(c)
	f.mustHaveState(id, DomainVerified)
	f.verifyDomain(id)
	f.checkHealth(id, "ready")
}

func TestInconclusiveDNSCheckChangesNothing(t *testing.T) {
	f, id := newFixtureWithPendingCNAMEDomain(t)
	for _, before := range []health.Result{health.Bad, health.Good, health.Partial, health.Bad, health.Good} {
		f.mustApply(f.newDNSCheck(id, before))
		f.advanceClock(2 * hour)
		if f.mustApply(NewDNSCheck(f.domain(id), health.Check{MayConfirm: true})).Changed {
			t.Errorf("inconclusive DNS check after %v changed the domain", before)
		}
	}
}

func TestLostDomainDoesNotBlockSubzones(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	old := f.addDelegatedDomain(1, "send.customer.test", "acme")
	f.verifyDomain(old)
	f.mustApply(f.newDNSCheck(old, health.Bad))
	x := f.addDelegatedDomain(2, "x.send.customer.test", "zeta")
	y := f.addDelegatedDomain(3, "y.send.customer.test", "zeta")
	f.advanceClock(health.LostAfter)
	f.mustApply(f.newDNSCheck(old, health.Bad))
	f.verifyDomain(x)
	f.verifyDomain(y)
	f.checkInvariants()
	f.verifyDomain(old) // its delegation is back, which hides those below it
	f.mustHaveState(x, DomainLost)
	f.mustHaveState(y, DomainLost)
}

func TestDeleteAndRestoreDomainInEachState(t *testing.T) {
	type steps []func(*fixture, ID)
	find := func(f *fixture, id ID) { f.verifyDomain(id) }
	miss := func(f *fixture, id ID) { f.mustApply(f.newDNSCheck(id, health.Bad)) }
	wait := func(f *fixture, _ ID) { f.advanceClock(health.LostAfter) }
	for _, mode := range []zone.Mode{zone.ModeCNAME, zone.ModeDelegated} {
		for _, c := range []struct {
			name          string
			before        steps
			whileDeleting func(*fixture, ID)
			want          DomainState
		}{
			{"pending", nil, nil, DomainPending},
			{"pending, found meanwhile", nil, find, DomainPending},
			{"verified", steps{find}, nil, DomainVerified},
			{"verified, missing meanwhile", steps{find}, miss, DomainVerified},
			{"verified, missing for long", steps{find, miss}, wait, DomainVerified},
			{"missing, found meanwhile", steps{find, miss}, find, DomainVerified},
			{"lost", steps{find, miss, wait, miss}, nil, DomainPending},
		} {
			t.Run(fmt.Sprint(mode, " ", c.name), func(t *testing.T) {
				f := newFixtureRequiringVerification(t)
				id := testID(1)
				f.mustApply(newAddDomain(id, "send.customer.test", mode, "acme"))
				for _, step := range c.before {
					step(f, id)
				}
				f.mustApply(DeleteDomain{ID: id})
				f.checkInvariants()
				if c.whileDeleting != nil {
					c.whileDeleting(f, id)
					f.mustHaveState(id, DomainDeleting)
					f.checkInvariants()
				}
				f.mustApply(RestoreDomain{ID: id})
				f.mustHaveState(id, c.want)
				if d := f.domain(id); d.Problems().CanSend() || d.health.HasProof() {
					t.Errorf("problems before the next check = %v, want a blocking one, and no proof", d.Problems())
				}
				f.checkInvariants()
				f.verifyDomain(id)
				f.mustHaveState(id, DomainVerified)
				f.checkInvariants()
			})
		}
	}
}

// The leader proposes a DNS check only if PreviewDNSCheck predicts a change, so the
// prediction must be exact.
func TestPreviewDNSCheckAgreesWithApply(t *testing.T) {
	changed, unchanged := 0, 0
	rapid.Check(t, func(t *rapid.T) {
		st := Empty()
		at, index := int64(startTime), uint64(0)
		apply := func(c Command) Result {
			index++
			next, results, _ := st.Apply(index, []Entry{{At: at, Actor: "leader", Reason: "drawn", Command: c}})
			st = next
			return results[0]
		}
		for _, c := range bootstrapCommands() {
			apply(c)
		}
		apply(SetSettings{Settings: Settings{ClusterID: "test"}})
		apply(newAddDomain(testID(1), "customer.test", zone.ModeCNAME, "acme"))
		apply(newAddDomain(testID(2), "send.customer.test", zone.ModeDelegated, "zeta"))
		g := commandGenerator{t: t}
		for range 20 {
			at += rapid.SampledFrom([]int64{1, hour, day, 3 * day}).Draw(t, "later")
			c := g.dnsCheck(st).(RecordDNSCheck)
			want, _ := st.PreviewDNSCheck(c, at)
			if r := apply(c); r.Rejection == nil && r.Changed != want {
				t.Fatalf("PreviewDNSCheck = %t, but Apply returned: %s", want, r.describe())
			} else if r.Rejection != nil && want {
				t.Fatalf("PreviewDNSCheck = true, but Apply rejected the check: %s", r.describe())
			}
			if want {
				changed++
			} else {
				unchanged++
			}
			if again, _ := st.PreviewDNSCheck(c, at); again {
				t.Fatalf("PreviewDNSCheck = true after applying the same check %+v", c)
			}
		}
	})
	if changed == 0 || unchanged == 0 {
		t.Errorf("%d DNS checks changed the domain and %d did not, want some of each", changed, unchanged)
	}
}

// A former agency deletes its domain, and restores it after the customer has moved to another
// tenant. The old observations may be outdated, and must not let the agency's key sign the
// customer's mail.
func TestUndeletedDomainNeedsNewDNSCheck(t *testing.T) {
	f, agency := newFixtureWithPendingCNAMEDomain(t)
	f.verifyDomain(agency)
	f.advanceClock(day)
	f.mustApply(newAddDomain(testID(2), "customer.test", zone.ModeCNAME, "zeta"))
	f.verifyDomain(testID(2))
	f.mustApply(DeleteDomain{ID: agency})
	f.advanceClock(10 * day)
	f.mustApply(RestoreDomain{ID: agency})
	f.mustHaveState(agency, DomainVerified)
	f.checkSigningDomain("customer.test", AllDomainsFilter(), testID(2))
	f.verifyDomain(agency)
	f.mustHaveState(agency, DomainVerified)
	if !f.domain(agency).SignaturesVerifiable() {
		t.Error("SignaturesVerifiable() = false after a new DNS check, want true")
	}
	f.checkInvariants()
}

func TestKeySwitchesWhenLossOfActiveRecordIsConfirmed(t *testing.T) {
	f, id := newFixtureWithPendingCNAMEDomain(t)
	f.verifyDomain(id)
	f.runFor(day)
	c := f.newDNSCheck(id, health.Bad, health.Good)
	c.Check.Requested, c.Check.MayConfirm = false, true
	for slot, wantConfirms := range []bool{false, true} {
		if changes, confirms := f.st.PreviewDNSCheck(c, f.now); !changes || confirms != wantConfirms {
			t.Errorf("PreviewDNSCheck = %t, %t; want true, %t", changes, confirms, wantConfirms)
		}
		f.mustApply(c)
		f.checkSending("acme", "customer.test", "send")
		f.runFor(health.ConfirmAfter)
		f.checkActiveSlot(id, slot)
	}
	f.checkInvariants()
}

// A newer release may define more results. Storing one would make the domain undecodable.
func TestMalformedDNSCheckIsRejected(t *testing.T) {
	f, id := newFixtureWithPendingCNAMEDomain(t)
	f.mustReject(f.newDNSCheck(id, health.Bad+1), apply.KindInvalid, "check")
	c := f.newDNSCheck(id, health.Bad)
	c.Check.Findings[0].Advice.Code = ""
	f.mustReject(c, apply.KindInvalid, "check")
	c.ID = testID(9)
	f.mustReject(c, apply.KindNotFound, "domain")
}
