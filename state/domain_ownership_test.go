package state

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"authd/internal/testenv"
	"authd/state/accounts"
	"authd/state/apply"
	"authd/state/health"
	"authd/zone"
	"authd/zone/dnsdata"
)

func (f *fixture) addDelegatedDomain(n uint64, domain, tenant string) ID {
	f.t.Helper()
	f.mustApply(newAddDomain(testID(n), domain, zone.ModeDelegated, tenant))
	return testID(n)
}

// addManyRecords adds 200 RRsets to the domain, which makes it expensive to decode.
func (f *fixture) addManyRecords(id ID) {
	f.t.Helper()
	c := SetRecords{Domain: id}
	for n := range 200 {
		c.RRsets = append(c.RRsets,
			mustRRset(fmt.Sprintf("n%d.%s", n, f.domain(id).Name.Host()), dnsdata.TypeA, 300, "192.0.2.1"))
	}
	slices.SortFunc(c.RRsets, apply.CompareRRsets)
	f.mustApply(c)
}

func TestPendingDomainReservesNoName(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	a := f.addDelegatedDomain(1, "send.customer.test", "acme")
	b := f.addDelegatedDomain(2, "send.customer.test", "zeta")
	if n := len(f.st.DomainsNamed(mustName("send.customer.test"))); n != 2 {
		t.Fatalf("DomainsNamed returned %d domains, want 2", n)
	}
	f.verifyDomain(b)
	if f.domain(a).State != DomainPending || f.domain(b).State != DomainVerified {
		t.Errorf("states = %s, %s; want pending, verified", f.domain(a).State, f.domain(b).State)
	}
}

func TestZoneOwnershipFollowsDelegation(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	a := f.addDelegatedDomain(1, "send.customer.test", "acme")
	f.verifyDomain(a)
	for range 3 {
		f.mustApply(SetRecords{
			Domain: a,
			RRsets: []dnsdata.RRset{mustRRset("x.send.customer.test", dnsdata.TypeA, uint32(300+f.raftIndex), "192.0.2.1")},
		})
	}
	oldSerial := f.st.delegatedZoneSerial(f.domain(a))
	b := f.addDelegatedDomain(2, "send.customer.test", "zeta")
	f.advanceClock(5)
	f.verifyDomain(b)
	d := f.domain(a)
	if d.State != DomainLost {
		t.Errorf("former owner: State = %v, want %v", d.State, DomainLost)
	}
	if d.VerifiedAt != 0 {
		t.Errorf("former owner: VerifiedAt = %v, want 0", d.VerifiedAt)
	}
	if d.DeleteAt != 0 {
		t.Errorf("former owner: DeleteAt = %v, want 0", d.DeleteAt)
	}
	if f.st.Sending().CanSign(d) {
		t.Error("the former owner can still sign")
	}
	if _, ok := f.servedRRset(a, "send.customer.test", dnsdata.TypeMX); ok {
		t.Error("former owner's zone is still served")
	}
	if _, ok := f.servedRRset(b, "send.customer.test", dnsdata.TypeMX); !ok {
		t.Error("new owner's zone is not served")
	}
	if newSerial := f.st.delegatedZoneSerial(f.domain(b)); int32(newSerial-oldSerial) <= 0 {
		t.Errorf("zone serial went from %d to %d, want an increase", oldSerial, newSerial)
	}
	f.checkInvariants()
	f.verifyDomain(a) // the delegation returns to the first domain
	if f.domain(a).State != DomainVerified || f.domain(b).State != DomainLost {
		t.Errorf("states after the delegation returned = %s, %s; want verified, lost",
			f.domain(a).State, f.domain(b).State)
	}
	f.checkInvariants()
}

// The former owner's own DNS check may detect the loss before the new owner is verified.
func TestDomainLostEventEmittedOnce(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	a := f.addDelegatedDomain(1, "send.customer.test", "acme")
	b := f.addDelegatedDomain(2, "send.customer.test", "zeta")
	f.verifyDomain(a)
	check := f.newDNSCheck(a, health.Bad)
	check.Check.PointsToOtherTenant = true
	f.mustApply(check)
	f.verifyDomain(b)
	events := strings.Join(f.eventsAfter(a, 0), "\n")
	if strings.Count(events, "It is lost") != 1 || f.domain(a).VerifiedAt != 0 {
		t.Errorf("want exactly one event with the state lost and a zero VerifiedAt; events:\n%s", events)
	}
}

func TestDeletingDomainLosesZoneToNewDelegation(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	a := f.addDelegatedDomain(1, "send.customer.test", "acme")
	f.verifyDomain(a)
	f.mustApply(DeleteDomain{ID: a})
	deleteAt := f.domain(a).DeleteAt
	b := f.addDelegatedDomain(2, "send.customer.test", "zeta")
	f.verifyDomain(b)
	d := f.domain(a)
	if d.State != DomainDeleting {
		t.Errorf("former owner: State = %v, want %v", d.State, DomainDeleting)
	}
	if d.VerifiedAt != 0 {
		t.Errorf("former owner: VerifiedAt = %v, want 0", d.VerifiedAt)
	}
	if d.DeleteAt != deleteAt {
		t.Errorf("former owner: DeleteAt = %v, want %v", d.DeleteAt, deleteAt)
	}
	if events := strings.Join(f.eventsAfter(a, 0), "\n"); strings.Contains(events, "It is lost") {
		t.Errorf("want no loss for a deleted domain; events:\n%s", events)
	}
	f.mustApply(RestoreDomain{ID: a})
	if d := f.domain(a); d.State != DomainPending || d.DeleteAt != f.now+14*day {
		t.Errorf("restored domain = %+v, want pending, because another tenant owns the name", d)
	}
	f.checkInvariants()
}

func TestVerifiedZoneExcludesOtherTenants(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	middle := f.addDelegatedDomain(1, "mail.dept.customer.test", "acme")
	f.verifyDomain(middle)
	below := f.addDelegatedDomain(2, "a.b.mail.dept.customer.test", "zeta")
	f.verifyDomain(below)
	f.mustHaveState(below, DomainPending)
	f.checkHealth(below, "needs_operator name-taken")
	// Names that only look similar do not conflict.
	for n, domain := range []string{"xmail.dept.customer.test", "mail.dept2.customer.test",
		"mail-dept.customer.test", "mailx.dept.customer.test"} {
		f.verifyDomain(f.addDelegatedDomain(10+uint64(n), domain, "zeta"))
	}
	// The tenant's own zones may nest.
	f.verifyDomain(f.addDelegatedDomain(20, "own.mail.dept.customer.test", "acme"))
	f.verifyDomain(f.addDelegatedDomain(21, "deep.own.mail.dept.customer.test", "acme"))
	f.entryTemplate.Reason = "test"
	f.mustApply(DeleteDomain{ID: middle, Immediate: true})
	f.verifyDomain(f.addDelegatedDomain(22, "x.mail.dept.customer.test", "zeta"))
}

func TestLosingZoneAlsoLosesSubzones(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	a := f.addDelegatedDomain(1, "send.customer.test", "acme")
	f.verifyDomain(a)
	nested := f.addDelegatedDomain(2, "x.send.customer.test", "acme")
	f.verifyDomain(nested)
	b := f.addDelegatedDomain(3, "send.customer.test", "zeta")
	f.verifyDomain(b)
	f.mustHaveState(a, DomainLost)
	f.mustHaveState(nested, DomainLost)
	f.checkInvariants()
}

// The API's check is not enough, because a tenant can restore its zone between that and the command.
func TestOnlyDelegatedZoneVerifiesSubzones(t *testing.T) {
	for zoneIs, want := range map[string]DomainState{
		"found":    DomainVerified,
		"blocked":  DomainVerified, // a blind check changes nothing
		"silent":   DomainPending,
		"missing":  DomainPending,
		"restored": DomainPending,
	} {
		t.Run(zoneIs, func(t *testing.T) {
			f := newFixtureRequiringVerification(t)
			top := f.addDelegatedDomain(1, "send.customer.test", "acme")
			f.verifyDomain(top)
			f.addDelegatedDomain(4, "inner.send.customer.test", "acme")
			switch zoneIs {
			case "blocked", "silent":
				f.mustApply(f.newSilentCheck(top, zoneIs == "blocked"))
			case "missing":
				f.mustApply(f.newDNSCheck(top, health.Bad))
			case "restored":
				f.mustApply(DeleteDomain{ID: top})
			}
			f.runFor(2 * day)
			f.mustApply(RestoreDomain{top})
			for _, name := range []string{"a.send.customer.test", "a.inner.send.customer.test"} {
				r := f.st.CheckNesting("acme", mustName(name), zone.ModeDelegated)
				if (r == nil) != (want == DomainVerified) {
					t.Errorf("CheckNesting(%s) = %v, want a rejection unless the zone is found", name, r)
				}
			}
			f.mustHaveState(f.addDelegatedDomain(2, "a.send.customer.test", "acme"), want)
			claim := f.mustApply(newAddDomain(testID(3), "b.send.customer.test", zone.ModeCNAME, "acme")).ID
			f.mustApply(ChangeMode{claim, zone.ModeDelegated})
			f.mustHaveState(claim, want)
		})
	}
}

func TestCNAMEDomainAllowedInOtherTenantsZone(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	f.verifyDomain(f.addDelegatedDomain(1, "send.customer.test", "acme"))
	for n, domain := range []string{"send.customer.test", "x.send.customer.test"} {
		id := testID(uint64(n + 2))
		f.mustApply(newAddDomain(id, domain, zone.ModeCNAME, "zeta"))
		f.verifyDomain(id)
	}
	if f.domain(testID(1)).State != DomainVerified {
		t.Error("verifying a CNAME domain took the zone from its owner")
	}
}

func TestOwnershipEnforcedWithVerificationOff(t *testing.T) {
	f := newFixture(t)
	a := f.addDelegatedDomain(1, "send.customer.test", "acme")
	if f.domain(a).State != DomainVerified {
		t.Errorf("state of a new domain = %s, want verified", f.domain(a).State)
	}
	f.mustReject(newAddDomain(testID(2), "send.customer.test", zone.ModeDelegated, "zeta"),
		apply.KindConflict, "domain", a.String())
	f.mustReject(newAddDomain(testID(2), "x.send.customer.test", zone.ModeDelegated, "zeta"),
		apply.KindConflict, "domain", a.String())
	f.mustApply(newAddDomain(testID(2), "x.send.customer.test", zone.ModeDelegated, "acme"))
	f.mustReject(SetSettings{Settings: Settings{ClusterID: "other"}},
		apply.KindConflict, "cluster_id", "cannot be changed")
}

// A tenant's own subzones do not keep it from owning the parent name, but any subzone of another
// tenant does.
func TestOwnSubzonesDoNotBlockParentOwnership(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	a := f.addDelegatedDomain(1, "a.mail.customer.example", "acme")
	z := f.addDelegatedDomain(2, "b.mail.customer.example", "zeta")
	f.verifyDomain(a)
	f.verifyDomain(z)
	top := newAddDomain(testID(3), "mail.customer.example", zone.ModeDelegated, "acme")
	top = withImportedKey(top) // asserted by an admin, without a DNS check
	f.mustReject(top, apply.KindConflict, "domain", `is a parent of "b.mail.customer.example"`)
	f.entryTemplate.Reason = "moved"
	f.mustApply(DeleteDomain{ID: z, Immediate: true})
	f.mustApply(top)
}

// Once the customer delegates a name to a domain, earlier delegations below that name are no longer
// visible in DNS, so other tenants lose them.
func TestDelegationEvictsOtherTenantsSubzones(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	agency := f.addDelegatedDomain(1, "news.send.customer.test", "zeta")
	nested := f.addDelegatedDomain(2, "x.news.send.customer.test", "zeta")
	deleting := f.addDelegatedDomain(3, "old.send.customer.test", "zeta")
	own := f.addDelegatedDomain(4, "own.send.customer.test", "acme")
	sibling := f.addDelegatedDomain(5, "shop.customer.test", "zeta")
	for _, id := range []ID{agency, nested, deleting, own, sibling} {
		f.verifyDomain(id)
	}
	f.mustApply(DeleteDomain{ID: deleting})
	f.verifyDomain(f.addDelegatedDomain(6, "send.customer.test", "acme"))
	for id, want := range map[ID]DomainState{
		agency:    DomainLost,
		nested:    DomainLost,
		deleting:  DomainDeleting,
		own:       DomainVerified,
		sibling:   DomainVerified,
		testID(6): DomainVerified,
	} {
		f.mustHaveState(id, want)
		if d := f.domain(id); (d.VerifiedAt != 0) != (want == DomainVerified) {
			t.Errorf("%s: VerifiedAt = %d, want nonzero only for verified domains", d.Name, d.VerifiedAt)
		}
	}
	f.checkInvariants()
}

// A former agency holds the parent name. Once its delegation is gone it must not block the
// customer, although it could delete and restore its domain indefinitely. While its delegation
// exists it does block, because only a stale cache could show another delegation below it.
func TestUndelegatedParentDoesNotBlockSubzone(t *testing.T) {
	for name, undelegate := range map[string]func(f *fixture, agency ID){
		"delegation missing":     func(f *fixture, agency ID) { f.mustApply(f.newDNSCheck(agency, health.Bad)) },
		"scheduled for deletion": func(f *fixture, agency ID) { f.mustApply(DeleteDomain{ID: agency}) },
	} {
		f := newFixtureRequiringVerification(t)
		agency := f.addDelegatedDomain(1, "send.customer.test", "zeta")
		victim := f.addDelegatedDomain(2, "news.send.customer.test", "acme")
		f.verifyDomain(agency)
		f.verifyDomain(victim)
		f.mustHaveState(victim, DomainPending)
		undelegate(f, agency)
		f.verifyDomain(victim)
		if f.domain(victim).State != DomainVerified || f.domain(agency).VerifiedAt != 0 {
			t.Errorf("%s: the agency still owns the zone, want the subzone verified instead", name)
		}
		f.checkInvariants()
	}
}

func TestSingleDNSCheckEvictsManySubzones(t *testing.T) {
	testenv.MarkSlow(t)
	f := newFixture(t)
	for n := range uint64(310) {
		f.addDelegatedDomain(n+10, fmt.Sprintf("n%d.send.customer.test", n), "zeta")
	}
	f.mustApply(SetSettings{Settings: Settings{ClusterID: "test"}})
	id := f.addDelegatedDomain(1, "send.customer.test", "acme")
	f.verifyDomain(id)
	f.mustHaveState(id, DomainVerified)
	f.checkInvariants()
}

// A tenant may have thousands of subzones, each with many records.
func TestOwnershipCheckCostIgnoresSubzoneRecords(t *testing.T) {
	f := newFixture(t)
	top := f.addDelegatedDomain(1, "mail.customer.example", "acme")
	below := f.addDelegatedDomain(2, "a.mail.customer.example", "acme")
	allocs := func() float64 {
		return testing.AllocsPerRun(10, func() {
			if r := f.st.checkZoneOwnershipConflict(f.domain(top)); r != nil {
				t.Fatalf("checkZoneOwnershipConflict = %v, want nil", r)
			}
		})
	}
	before := allocs()
	f.addManyRecords(below)
	if after := allocs(); after != before {
		t.Errorf("checkZoneOwnershipConflict made %.0f allocations, want %.0f as without the subzone's records",
			after, before)
	}
}

func TestOnlyUnusedDeletedClaimGivesWay(t *testing.T) {
	id := testID(1)
	// see returns a history in which checks find one record, and later none.
	see := func(found health.Subject, result health.Result) func(*fixture) {
		return func(f *fixture) {
			for _, isThere := range []bool{true, false, false} {
				c := f.newDNSCheck(id, health.Bad)
				for i, finding := range c.Check.Findings {
					if isThere && finding.Subject == found {
						c.Check.Findings[i].Result = result
						if result == health.Good {
							c.Check.Findings[i].Advice = health.Advice{}
						}
					}
				}
				f.mustApply(c)
				f.runFor(2 * secondsPerDay)
			}
		}
	}
	changeModeAfter := func(history func(*fixture)) func(*fixture) {
		return func(f *fixture) {
			history(f)
			f.mustApply(ChangeMode{id, zone.ModeDelegated})
			f.mustApply(ChangeMode{id, zone.ModeCNAME})
		}
	}
	nothing := func(*fixture) {}
	// The old cluster may have verified the claim after the backup.
	restore := func(f *fixture) { f.st = mustRestore(t, f.st, f.now) }
	for _, c := range []struct {
		name             string
		history          func(*fixture)
		isImported, want bool
	}{
		{"never checked", nothing, false, true},
		{"nothing found", see(health.Bounce, health.Bad), false, true},
		{"mode changed", changeModeAfter(nothing), false, true},
		{"imported", nothing, true, false},
		{"imported, and mode changed", changeModeAfter(nothing), true, false},
		{"restored from a backup", restore, false, false},
		{"restored from a backup, and mode changed", changeModeAfter(restore), false, false},
		{"bounce record", see(health.Bounce, health.Good), false, false},
		{"tracking record, and mode changed", changeModeAfter(see(health.Tracking, health.Good)), false, false},
		{"key record on some servers", see(health.KeyRecord(0), health.Partial), false, false},
		{"verified and lost", see(health.KeyRecord(0), health.Good), false, false},
	} {
		for _, next := range []Command{
			newAddDomain(testID(2), "typo.test", zone.ModeCNAME, "zeta"),
			accounts.DeleteTenant{ID: "zeta"},
		} {
			f := newFixtureRequiringVerification(t)
			add := newAddDomain(id, "typo.test", zone.ModeCNAME, "zeta")
			add.Imported = c.isImported
			f.mustApply(add)
			c.history(f)
			if f.apply(next).Rejection == nil {
				t.Fatalf("%s: %T succeeded before the domain was deleted", c.name, next)
			}
			f.mustApply(DeleteDomain{ID: id})
			if _, isLeaving := next.(accounts.DeleteTenant); isLeaving {
				f.mustApply(accounts.PatchTenant{ID: "zeta", Suspended: new(true)})
			}
			if got := f.domain(id).Status(); got != health.Waiting {
				t.Errorf("%s: status of the deleted domain = %s, want waiting", c.name, got)
			}
			r := f.apply(next)
			if _, exists := f.st.Domain(id); (r.Rejection == nil) != c.want || exists == c.want {
				t.Errorf("%s: %T = %v and exists = %t, want success = %t", c.name, next, r.Rejection, exists, c.want)
			}
		}
	}
}

// newSilentCheck returns the command for a requested check that no name server answered.
func (f *fixture) newSilentCheck(id ID, keyResolves bool) RecordDNSCheck {
	silent := health.Finding{Subject: health.Servers, Result: health.Bad, Advice: health.Advice{Code: "silent"}}
	if keyResolves {
		silent = health.Finding{Subject: health.Servers, Result: health.Good}
	}
	c := health.Check{Findings: []health.Finding{silent}, CountsAtOnce: true, Blind: keyResolves}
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
			return f.st.Sending().Decide(SendQuery{Tenant: "acme", From: mustName("send.customer.test")}, f.now)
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
			c := f.st.Sending().ChooseDomain(from, AllDomainsFilter())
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
