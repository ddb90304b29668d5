package state

import (
	"bytes"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"authd/cluster/state/health"
	"authd/zone"
)

// newSilentCheck returns the command for a requested check that no name server answered.
func (f *fixture) newSilentCheck(id ID, keyResolves bool) RecordDNSCheck {
	silent := health.Finding{Subject: health.Servers, Result: health.Bad, Advice: health.Advice{Code: "silent"}}
	c := health.Check{Findings: []health.Finding{silent}, Requested: true, KeyResolves: keyResolves}
	return NewDNSCheck(f.domain(id), c)
}

// Two clusters have the same random history, but only one hears from resolvers. Its domain must have
// the same rights as the other's, and its mail must neither start nor stop because of such a check.
func TestResolvedKeyOnlyKeepsMailFlowing(t *testing.T) {
	id := testID(1)
	rapid.Check(t, func(rt *rapid.T) {
		mode := rapid.SampledFrom([]zone.Mode{zone.ModeCNAME, zone.ModeDelegated}).Draw(rt, "mode")
		f, twin := newFixtureRequiringVerification(t), newFixtureRequiringVerification(t)
		both := func(do func(*fixture)) {
			do(f)
			do(twin)
		}
		both(func(f *fixture) { f.mustApply(newAddDomain(id, "send.customer.test", mode, "acme")) })
		decide := func() SendDecision {
			return f.st.DecideSending(SendQuery{Tenant: "acme", From: mustName("send.customer.test")}, f.now)
		}
		steps := rapid.SampledFrom([]string{"resolves", "found", "silent", "no bounce", "gone", "lost"})
		var answeredUntil int64
		for range 10 {
			step := steps.Draw(rt, "step")
			before := decide()
			c := f.newDNSCheck(id)
			switch step {
			case "no bounce":
				c = f.newDNSCheck(id, health.Good, health.Good, health.Good, health.Bad)
			case "gone", "lost":
				c = f.newDNSCheck(id, health.Bad)
				c.Check.PointsToOtherTenant = step == "lost"
			}
			c.Check.SigningScopeLabelCount = 3
			if step == "silent" || step == "resolves" {
				c = f.newSilentCheck(id, false)
			}
			twin.mustApply(c)
			if step == "resolves" { // even if the check reports all that a tenant could want
				c = f.newDNSCheck(id)
				c.Check.Findings[len(c.Check.Findings)-1] = f.newSilentCheck(id, true).Check.Findings[0]
				c.Check.KeyResolves = true
			}
			f.mustApply(c)
			wait := rapid.SampledFrom([]int64{25 * hour, 2 * hour}).Draw(rt, "wait")
			both(func(f *fixture) { f.runFor(wait) })

			d, other, after := f.domain(id), twin.domain(id), decide()
			hasSameProof := d.health.HasProof() == other.health.HasProof()
			if d.State != other.State || d.SigningScope() != other.SigningScope() || !hasSameProof {
				rt.Fatalf("the domain is %s for %s with proof %t, and without resolvers %s for %s with proof %t",
					d.State, d.SigningScope(), d.health.HasProof(),
					other.State, other.SigningScope(), other.health.HasProof())
			}
			if step != "silent" {
				answeredUntil = f.now
			}
			switch sends := after.Action == ActionSend; {
			case sends && f.now > answeredUntil+day+60:
				rt.Fatal("mail is sent although nobody has had an answer for a day")
			case step != "resolves":
			case after.Action != before.Action, after.Route.ReturnPathDomain != before.Route.ReturnPathDomain:
				rt.Fatalf("the decision changed from %+v to %+v", before, after)
			case sends && (d.Status() != health.NeedsOperator || d.NeedsRepair()):
				rt.Fatalf("problems = %v, want only the operator's", d.Problems())
			}
		}
		if _, err := ReadUntrustedSnapshot(bytes.NewReader(mustSnapshot(t, f.st))); err != nil {
			rt.Fatal(err)
		}
	})
}

// The blocked domain is older and has the closer name, so it would otherwise win.
func TestResolvedKeyOutranksNoSeenDomain(t *testing.T) {
	blocked, rival, from := testID(1), testID(2), mustName("customer.test")
	for _, tenant := range []string{"acme", "zeta"} {
		for _, rivalIs := range []string{"seen", "blocked", "gone"} {
			for _, wait := range []int64{hour, 2 * day} {
				f := newFixtureRequiringVerification(t)
				f.mustApply(newAddDomain(blocked, "customer.test", zone.ModeCNAME, "acme"))
				f.verifyDomain(blocked)
				add := newAddDomain(rival, "send.customer.test", zone.ModeDelegated, tenant)
				add.FromNames = []zone.Name{from}
				f.mustApply(add)
				f.verifyDomain(rival)
				f.mustApply(f.newSilentCheck(blocked, true))
				f.runFor(wait)
				signer, owners := blocked, []string{"acme", tenant}
				switch rivalIs {
				case "seen":
					signer = rival
					if wait > day {
						owners = []string{tenant}
					}
				case "blocked":
					f.mustApply(f.newSilentCheck(rival, true))
				case "gone":
					f.mustApply(f.newDNSCheck(rival, health.Bad))
					owners = []string{"acme"}
				}
				c := f.st.ChooseDomain(from, AllDomainsFilter())
				slices.Sort(c.Owners)
				if c.Signer == nil || c.Signer.ID != signer || !slices.Equal(c.Owners, owners) {
					t.Errorf("rival of %s is %s after %d s: signer %s, owners %v; want %s, %v",
						tenant, rivalIs, wait, idOrNone(c.Signer), c.Owners, signer, owners)
				}
			}
		}
	}
}

func TestResolvedKeyDoesNotBlockSubzones(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	old := f.addDelegatedDomain(1, "send.customer.test", "acme")
	below := f.addDelegatedDomain(2, "x.send.customer.test", "zeta")
	f.verifyDomain(old)
	f.mustApply(f.newSilentCheck(old, true))
	f.runFor(day)
	f.verifyDomain(below)
	f.mustHaveState(below, DomainVerified)
	f.mustApply(f.newSilentCheck(old, true))
	f.mustHaveState(old, DomainLost)
}
