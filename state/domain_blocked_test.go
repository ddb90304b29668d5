package state

import (
	"bytes"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"authd/state/health"
	"authd/zone"
	"authd/zone/dnsdata"
)

// newSilentCheck returns the command for a requested check that no name server answered.
func (f *fixture) newSilentCheck(id ID, keyResolves bool) RecordDNSCheck {
	silent := health.Finding{Subject: health.Servers, Result: health.Bad, Advice: health.Advice{Code: "silent"}}
	if keyResolves {
		silent = health.Finding{Subject: health.Servers, Result: health.Good}
	}
	c := health.Check{Findings: []health.Finding{silent}, Requested: true, Blind: keyResolves}
	return NewDNSCheck(f.domain(id), c)
}

// A blind check may report all that a tenant could want, or fear. It must change nothing, except that
// it ends a silence and narrows the signing scope.
func TestBlindCheckOnlyEndsSilenceAndNarrowsScope(t *testing.T) {
	id := testID(1)
	rapid.Check(t, func(rt *rapid.T) {
		mode := rapid.SampledFrom([]zone.Mode{zone.ModeCNAME, zone.ModeDelegated}).Draw(rt, "mode")
		f := newFixtureRequiringVerification(t)
		f.mustApply(newAddDomain(id, "send.customer.test", mode, "acme"))
		decide := func() SendDecision {
			return f.st.DecideSending(SendQuery{Tenant: "acme", From: mustName("send.customer.test")}, f.now)
		}
		steps := rapid.SampledFrom([]string{"found", "silent", "no bounce", "gone", "lost"})
		for range 10 {
			step := steps.Draw(rt, "step")
			c := f.newDNSCheck(id)
			switch step {
			case "no bounce":
				c = f.newDNSCheck(id, health.Good, health.Good, health.Good, health.Bad)
			case "gone", "lost":
				c = f.newDNSCheck(id, health.Bad)
				c.Check.PointsToOtherTenant = step == "lost"
			case "silent":
				c = f.newSilentCheck(id, false)
			}
			c.Check.SigningScopeLabelCount = rapid.Uint8Range(2, 3).Draw(rt, "scope")
			c.Check.Blind = step != "silent" && rapid.Bool().Draw(rt, "blind")
			old, before := f.domain(id), decide()
			f.mustApply(c)
			if d, after := f.domain(id), decide(); c.Check.Blind {
				wantScope := old.SigningScopeLabelCount
				if wantScope != 0 {
					wantScope = max(wantScope, c.Check.SigningScopeLabelCount)
				}
				_, wasSilent := old.Problems().About(health.Servers)
				_, isSilent := d.Problems().About(health.Servers)
				hasChanged := after.Action != before.Action || d.health.HasProof() != old.health.HasProof() ||
					after.Route.ReturnPathDomain != before.Route.ReturnPathDomain
				switch {
				case d.State != old.State, d.SigningScopeLabelCount != wantScope:
					rt.Fatalf("the domain is %s with a scope of %d labels, want %s with %d",
						d.State, d.SigningScopeLabelCount, old.State, wantScope)
				case isSilent:
					rt.Fatalf("problems = %v, want the silence ended", d.Problems())
				case hasChanged && !wasSilent:
					rt.Fatalf("the decision changed from %+v to %+v", before, after)
				}
			}
			f.runFor(rapid.SampledFrom([]int64{25 * hour, 2 * hour}).Draw(rt, "wait"))
		}
		if _, err := ReadUntrustedSnapshot(bytes.NewReader(mustSnapshot(t, f.st))); err != nil {
			rt.Fatal(err)
		}
	})
}

// A blocked domain keeps its name and its rank, as if authd still saw its records.
func TestBlockedDomainKeepsItsName(t *testing.T) {
	blocked, rival, from := testID(1), testID(2), mustName("customer.test")
	for _, tenant := range []string{"acme", "zeta"} {
		for _, rivalIs := range []string{"seen", "blocked", "gone"} {
			f := newFixtureRequiringVerification(t)
			f.mustApply(newAddDomain(blocked, "customer.test", zone.ModeCNAME, "acme"))
			f.verifyDomain(blocked)
			add := newAddDomain(rival, "send.customer.test", zone.ModeDelegated, tenant)
			add.FromNames = []dnsdata.Name{from}
			f.mustApply(add)
			f.verifyDomain(rival)
			f.mustApply(f.newSilentCheck(blocked, true))
			f.runFor(2 * day)
			owners := []string{"acme", tenant}
			switch rivalIs {
			case "blocked":
				f.mustApply(f.newSilentCheck(rival, true))
			case "gone":
				f.mustApply(f.newDNSCheck(rival, health.Bad))
				owners = []string{"acme"}
			}
			c := f.st.ChooseDomain(from, AllDomainsFilter())
			slices.Sort(c.Owners)
			if c.Signer == nil || c.Signer.ID != blocked || !slices.Equal(c.Owners, owners) {
				t.Errorf("rival of %s is %s: signer %s, owners %v; want %s, %v",
					tenant, rivalIs, idOrNone(c.Signer), c.Owners, blocked, owners)
			}
		}
	}
}

func TestSilenceDoesNotBlockSubzones(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	old := f.addDelegatedDomain(1, "send.customer.test", "acme")
	below := f.addDelegatedDomain(2, "x.send.customer.test", "zeta")
	f.verifyDomain(old)
	f.mustApply(f.newSilentCheck(old, false))
	f.runFor(day)
	f.verifyDomain(below)
	f.mustHaveState(below, DomainVerified)
	f.mustApply(f.newSilentCheck(old, false))
	f.mustHaveState(old, DomainLost)
}
