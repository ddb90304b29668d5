package state

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"

	"authd/api"
	"authd/internal/testenv"
	"authd/keys"
	"authd/state/accounts"
	"authd/state/apply"
	"authd/state/health"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// aroundVersion6 runs test at storage version 5, and at the newest one.
func aroundVersion6(t *testing.T, name string, test func(t *testing.T, f *fixture, isNew bool)) {
	for _, version := range []uint16{5, MaxStorageVersion} {
		t.Run(fmt.Sprint(name, "/", version), func(t *testing.T) {
			f := newVerifyingFixtureAt(t, version)
			test(t, f, version >= 6)
			f.checkInvariants()
		})
	}
}

// withPolicy returns c with a finding about the DMARC policy.
func withPolicy(c RecordDNSCheck, result health.Result) RecordDNSCheck {
	found := health.Finding{Subject: health.Policy, Result: result}
	if result != health.Good {
		found.Advice.Code = "dmarc-missing"
	}
	c.Check.Findings = append(c.Check.Findings, found)
	return c
}

// signUp adds a domain without a key, as a node does.
func (f *fixture) signUp(name string, mode zone.Mode, tenant string) ID {
	f.t.Helper()
	c := newAddDomain(testID(f.raftIndex), name, mode, tenant)
	c.Keys = nil
	return f.mustApply(c).ID
}

// Of all sets of records, only those verify a sign-up with which its RSA key can rotate.
func TestOnlySignUpNeedsTwoKeyRecords(t *testing.T) {
	const id, numSlots = 1, 6
	for _, kind := range []string{"new", "deleted claim", "imported", "lost", "lost and deleted"} {
		aroundVersion6(t, kind, func(t *testing.T, f *fixture, isNew bool) {
			spec := testPoolSpec()
			spec.RotationPolicy.Algorithms = []keys.Algorithm{keys.RSA, keys.Ed25519}
			f.mustApply(platform.PutPool{ID: "default", Spec: spec})
			add := newAddDomain(testID(id), "shop.test", zone.ModeCNAME, "acme")
			add.Keys, add.Imported = nil, kind == "imported"
			f.mustApply(add)
			if kind == "lost" || kind == "lost and deleted" {
				f.verifyDomain(add.ID)
				for range 2 {
					f.mustApply(f.newDNSCheck(add.ID, health.Bad))
					f.runFor(health.LostAfter)
				}
				f.mustHaveState(add.ID, DomainLost)
			}
			if kind == "deleted claim" || kind == "lost and deleted" {
				f.mustApply(DeleteDomain{ID: add.ID})
				f.mustApply(RestoreDomain{add.ID})
			}
			before := f.st
			for set := range 1 << numSlots {
				f.st = before
				results, numRSA := make([]health.Result, numSlots), 0
				for i := range results {
					if results[i] = health.Bad; set>>i&1 == 1 {
						results[i] = health.Good
						numRSA += 1 - i/3
					}
				}
				want := set != 0
				if isNew && (kind == "new" || kind == "deleted claim") {
					want = numRSA >= 2
				}
				f.mustApply(f.newDNSCheck(add.ID, append(results, health.Good)...))
				d := f.domain(add.ID)
				if got := d.State == DomainVerified; got != want {
					t.Fatalf("records %06b: state = %s, want verified: %t", set, d.State, want)
				}
				// The sender's answer must name a record that is still missing.
				p, _ := d.Problems().Blocker(0)
				if i := int(p.Subject - health.KeyRecord(0)); !want && (p.Code != health.CodeRecordMissing || set>>i&1 == 1) {
					t.Fatalf("records %06b: the first blocker is %+v, want a missing record", set, p)
				}
			}
		})
	}
}

// A policy is missed exactly if a check has seen one for the present From names. It never stops mail.
func TestLostPolicyNeedsRepair(t *testing.T) {
	first := testenv.Get(t, 0)
	for seed := first; seed < first+6; seed++ {
		aroundVersion6(t, fmt.Sprint(seed), func(t *testing.T, f *fixture, isNew bool) {
			r := rand.New(rand.NewPCG(seed, 0))
			id := f.addCheckedDomain([]zone.Mode{zone.ModeCNAME, zone.ModeDelegated}[seed%2])
			hadPolicy, wasLost := false, false
			for step := range 25 {
				if name := f.domain(id).Name; r.IntN(6) == 0 && !wasLost {
					other, _ := name.Child(fmt.Sprint("n", step))
					f.mustApply(SetFromNames{id, []dnsdata.Name{name, other}})
					hadPolicy = false
				}
				seq, result := lastEventSeq(f.st), []health.Result{health.Good, health.Bad}[r.IntN(2)]
				f.mustApply(withPolicy(f.newDNSCheck(id), result))
				f.runFor([]int64{1, 2 * hour}[r.IntN(2)])
				hadPolicy = hadPolicy || result == health.Good
				isLost := isNew && hadPolicy && result == health.Bad
				wantStatus, wantEvents := health.Ready, 0
				if isLost {
					wantStatus = health.NeedsCustomer
				}
				if isLost && !wasLost {
					wantEvents = 1
				}
				d, events := f.domain(id), f.countEvents(api.EventDomainNeedsRepair, seq)
				// After a repair, a domain may still wait for caches.
				isStatusRight := d.Status() == wantStatus || !isLost && d.Status() == health.Waiting
				if d.NeedsRepair() != isLost || events != wantEvents || !isStatusRight {
					t.Fatalf("step %d: NeedsRepair() = %t with %d events, want %t with %d; problems: %v",
						step, d.NeedsRepair(), events, isLost, wantEvents, d.Problems())
				}
				if _, ok := d.Problems().About(health.Policy); ok != (isNew && result == health.Bad) {
					t.Fatalf("step %d: problems = %v after the result %d", step, d.Problems(), result)
				}
				f.checkSending("acme", "send.shop.test", "send")
				wasLost = isLost
			}
		})
	}
}

// The customer is not to blame if the operator removes a policy.
func TestOperatorsPolicyIsNotMissed(t *testing.T) {
	setPool := func(policy string) Command {
		spec := testPoolSpec()
		spec.DMARC = policy
		return platform.PutPool{ID: "default", Spec: spec}
	}
	setDomain := func(policy string) Command { return PatchDomain{ID: testID(1), DMARC: &policy} }
	for _, tc := range []struct {
		mode zone.Mode
		set  func(string) Command
	}{{zone.ModeDelegated, setPool}, {zone.ModeDelegated, setDomain}, {zone.ModeCNAME, setDomain}} {
		f := newFixtureRequiringVerification(t)
		id := f.addCheckedDomain(tc.mode)
		for _, step := range []struct {
			policy string
			found  health.Result
		}{{"v=DMARC1; p=none", health.Good}, {"", health.Bad}} {
			f.mustApply(tc.set(step.policy))
			f.settle()
			f.mustApply(withPolicy(f.newDNSCheck(id), step.found))
			if d := f.domain(id); d.Status() != health.Ready || d.NeedsRepair() {
				t.Errorf("%T with %q: problems = %v, want only tips", tc.set(""), step.policy, d.Problems())
			}
		}
	}
}

// Anyone can claim a name that has a policy, so it shows nothing about the claim.
func TestPolicyIsNoRecordOfClaim(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	id := f.signUp("shop.test", zone.ModeCNAME, "acme")
	f.mustApply(withPolicy(f.newDNSCheck(id, health.Bad), health.Good))
	f.mustApply(DeleteDomain{ID: id})
	if d := f.domain(id); !d.isDisposable() || d.health.HasProof() {
		t.Errorf("isDisposable() = %t, HasProof() = %t; want true and false", d.isDisposable(), d.health.HasProof())
	}
}

// While a name server is silent, a first key waits as long as that server might deny it, and
// nobody is blamed for the wait.
func TestFirstKeyWaitsForSilentServer(t *testing.T) {
	const short, long = 20, 300
	signUp := func(mode zone.Mode) func(*fixture) ID {
		return func(f *fixture) ID { return f.signUp("a.send.shop.test", mode, "acme") }
	}
	after := func(prepare func(*fixture), mode zone.Mode) func(*fixture) ID {
		return func(f *fixture) ID {
			prepare(f)
			return signUp(mode)(f)
		}
	}
	addSecondary := func(f *fixture) {
		addresses := []netip.Addr{netip.MustParseAddr("203.0.113.1")}
		f.mustApply(platform.PutSecondary{Name: "backup", Addresses: addresses, Secret: fakeTSIGSecret("backup", 1)})
	}
	addParent := func(mode zone.Mode) func(*fixture) { return func(f *fixture) { f.addCheckedDomain(mode) } }
	for _, tc := range []struct {
		name string
		add  func(*fixture) ID
		wait int64
	}{
		{"CNAMEs", signUp(zone.ModeCNAME), short},
		{"delegation", signUp(zone.ModeDelegated), short},
		{"below CNAMEs", after(addParent(zone.ModeCNAME), zone.ModeDelegated), short},
		{"secondary", after(addSecondary, zone.ModeCNAME), long},
		{"nested zone", after(addParent(zone.ModeDelegated), zone.ModeDelegated), long},
	} {
		aroundVersion6(t, tc.name, func(t *testing.T, f *fixture, isNew bool) {
			id := tc.add(f)
			f.mustApply(f.newDNSCheck(id))
			f.mustApply(AdvanceDomain{ID: id, Keys: []keys.Key{fakeKey(keys.RSA, "first")}})
			want := map[bool]int64{false: long, true: tc.wait}[isNew]
			if got, wasBlamed := f.awaitKey(id, 0); got != want+1 || wasBlamed == isNew {
				t.Errorf("the key signs after %d s, with blame: %t; want %d s and %t", got, wasBlamed, want+1, !isNew)
			}
		})
	}
}

// A stale node denies the selectors of a new algorithm in a zone that it serves.
func TestAddedAlgorithmWaitsLongInDelegatedZone(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	id := f.addCheckedDomain(zone.ModeDelegated)
	spec := testPoolSpec()
	spec.RotationPolicy.Algorithms = []keys.Algorithm{keys.RSA, keys.Ed25519}
	f.mustApply(platform.PutPool{ID: "default", Spec: spec})
	f.mustApply(Reschedule{})
	f.mustApply(AdvanceDomain{ID: id, Keys: []keys.Key{fakeKey(keys.Ed25519, "first")}})
	if got, _ := f.awaitKey(id, 1); got < 300 {
		t.Errorf("the key signs after %d s, want at least 300", got)
	}
}

// awaitKey advances the domain whenever it is due, without a new watermark, until its ring has an
// active key. It returns how many seconds that took, and whether the operator was blamed meanwhile.
func (f *fixture) awaitKey(id ID, ring int) (seconds int64, wasBlamed bool) {
	f.t.Helper()
	start := f.now
	for f.domain(id).Rings[ring].Active() < 0 && f.now < start+day {
		wasBlamed = wasBlamed || f.domain(id).Status() == health.NeedsOperator
		f.now = max(f.now+1, f.st.NextTaskAt())
		f.mustApply(AdvanceDomain{ID: id})
	}
	return f.now - start, wasBlamed
}

// A restored domain waits for caches only while they can hold a record from before its last key ended.
func TestReturningCustomerSendsAtOnce(t *testing.T) {
	for name, mode := range map[string]zone.Mode{"cname": zone.ModeCNAME, "delegated": zone.ModeDelegated} {
		for _, tc := range []struct {
			away             int64
			raises           bool // the storage version, on the day before the return
			oldWait, newWait int64
		}{
			{away: 22*day + 4*60, oldWait: hour, newWait: hour + 60},
			{away: 31 * day, oldWait: hour},
			{away: 31 * day, raises: true},
		} {
			aroundVersion6(t, fmt.Sprint(name, tc), func(t *testing.T, f *fixture, isNew bool) {
				id := f.addCheckedDomain(mode)
				f.mustApply(DeleteDomain{ID: id})
				f.runFor(tc.away - day)
				if tc.raises {
					f.mustApply(SetStorageVersion{newestVersion})
				}
				f.runFor(day)
				f.mustApply(RestoreDomain{id})
				f.mustApply(f.newDNSCheck(id))
				start := f.now
				for f.settle(); !f.domain(id).CanSend() && f.now < start+day; {
					f.runFor(30)
					if d := f.domain(id); d.Status() == health.NeedsOperator {
						t.Fatalf("after %d s, problems = %v, want no blame", f.now-start, d.Problems())
					}
				}
				want := map[bool]int64{false: tc.oldWait, true: tc.newWait}[isNew]
				if got := f.now - start; got < want-60 || got > want+60 {
					t.Errorf("the domain sends after %d s, want about %d", got, want)
				}
			})
		}
	}
}

func TestApplicationPurgesOnlyEndedDomain(t *testing.T) {
	for _, tc := range []struct {
		name       string
		hasKeys    bool
		deletedFor int64 // or -1 if it is not deleted
		mayPurge   bool
	}{
		{"in use", true, -1, false},
		{"keyless", false, -1, false},
		{"keys are retired", true, 21 * day, false},
		{"keys have ended", true, 22*day + hour, true},
		{"keyless and just deleted", false, 16*day - 60, false},
		{"keyless for 16 days", false, 16 * day, true},
	} {
		aroundVersion6(t, tc.name, func(t *testing.T, f *fixture, isNew bool) {
			f.addToken("app", accounts.AccessToken{Role: accounts.RoleApp})
			id := testID(1)
			if tc.hasKeys {
				f.addCheckedDomain(zone.ModeCNAME)
			} else { // Its link host works, so it is kept for 60 days.
				add := newAddDomain(id, "shop.test", zone.ModeCNAME, "acme")
				add.Keys, add.Imported = nil, true
				f.mustApply(add)
				f.mustApply(f.newDNSCheck(id, health.Bad, health.Bad, health.Bad, health.Good))
			}
			if tc.deletedFor >= 0 {
				f.mustApply(DeleteDomain{ID: id})
				f.runFor(tc.deletedFor)
			}
			purge := DeleteDomain{ID: id, Immediate: true}
			if isNew && !tc.mayPurge {
				f.withActor("app", func() { f.mustReject(purge, apply.KindConflict, "domain", "16 days") })
			}
			f.withActor(map[bool]string{true: "app"}[tc.mayPurge || !isNew], func() {
				if !f.mustApply(purge).Changed {
					t.Error("the purge changed nothing")
				}
			})
		})
	}
}

func TestRestoreKeepsPinnedStorageVersion(t *testing.T) {
	for version := MinStorageVersion.Number; version <= MaxStorageVersion; version++ {
		for isPinned, want := range map[bool]uint16{true: version, false: MaxStorageVersion} {
			f := newFixtureAt(t, version)
			f.mustApply(SetSettings{Settings: Settings{ClusterID: "test", StorageVersionPinned: isPinned}})
			st := mustRestore(t, f.st, f.now)
			if got := st.StorageVersion().Number; got != want || st.Settings().StorageVersionPinned != isPinned {
				t.Errorf("a backup of version %d, pinned: %t, is restored with version %d, pinned: %t; want %d",
					version, isPinned, got, st.Settings().StorageVersionPinned, want)
			}
		}
	}
}

// The raise must do nothing to a random cluster that the passing of the same time would not do.
func TestRaiseFromVersion5ChangesNoSender(t *testing.T) {
	first := int(testenv.Get(t, 0))
	for seed := first; seed < first+testenv.Size(3, 60); seed++ {
		l := newDenseLog(t, seed, 5)
		for step := range stepsPerDenseLog {
			if l.step(); step%10 != 0 {
				continue
			}
			l.settle()
			observe := func(version uint16) (answers map[string]string, numRepairs int) {
				f := *l.fixture
				f.onBatch = nil
				f.mustApply(SetStorageVersion{StorageVersion{Number: version}})
				for f.st.IsRescheduling() {
					f.mustApply(Reschedule{})
				}
				answers = map[string]string{}
				for d := range f.st.Domains(ID{}) {
					for _, from := range d.FromNames {
						s := f.st.Sending().Decide(SendQuery{Tenant: d.Tenant, From: from}, f.now)
						answers[d.Tenant+" "+from.Host()] = fmt.Sprint(s.Action, s.OwnsDomain, s.Problem.Code,
							s.Problem.Subject, s.Problem.Responsible, s.Route.ReturnPathDomain, s.Route.TrackingDomain)
					}
				}
				return answers, f.countEvents(api.EventDomainNeedsRepair, lastEventSeq(l.st))
			}
			want, _ := observe(5)
			got, numRepairs := observe(MaxStorageVersion)
			if !maps.Equal(got, want) || numRepairs > 0 {
				t.Fatalf("AUTHD_SEED=%d, step %d: after the raise, %d domains need a repair, and senders get\n%q\nwant none, and\n%q",
					seed, step, numRepairs, slices.Sorted(maps.Values(got)), slices.Sorted(maps.Values(want)))
			}
		}
	}
}

// An emergency that was over stays over, and any other waits for the leader from then on.
func TestRaiseKeepsEndOfEmergency(t *testing.T) {
	for wait, wantOver := range map[int64]bool{60: false, 3 * hour: true} {
		f := newVerifyingFixtureAt(t, 5)
		id := f.addCheckedDomain(zone.ModeCNAME)
		f.runFor(3 * hour)
		rotation := f.startRotation(emergencyFor(id, StolenSigned))
		f.runFor(wait)
		check := func(when string, wantOver bool) {
			t.Helper()
			r, _ := f.st.Rotation(rotation)
			if got := f.st.KeyStatus().IsRevoking(r, f.now); r.FinishedAt == 0 || got == wantOver {
				t.Errorf("%d s after the start, %s: IsRevoking(%+v) = %t, want %t", wait, when, r, got, !wantOver)
			}
		}
		f.mustApply(RecordWatermarks{Servers: keys.Never})
		check("before the raise", wantOver)
		f.mustApply(SetStorageVersion{StorageVersion{Number: 6}})
		f.runFor(3 * hour)
		check("hours after the raise", wantOver)
		f.mustApply(ConfirmRevocation{rotation})
		f.runFor(hour)
		check("an hour after the confirmation", true)
	}
}

func TestPurgedDomainIsNotStuckInEmergency(t *testing.T) {
	aroundVersion6(t, "purge", func(t *testing.T, f *fixture, isNew bool) {
		id := f.addCheckedDomain(zone.ModeCNAME)
		f.runFor(3 * hour)
		rotation := f.startRotation(emergencyFor(id, StolenAll)) // waits an hour for a new key
		f.entryTemplate.Reason = "the customer has left"
		f.mustApply(DeleteDomain{ID: id, Immediate: true})
		f.settle()
		want := map[bool]Progress{false: {Total: 1, NeedCustomer: 1}, true: {Total: 1, Skipped: 1}}
		f.wantProgress(rotation, want[isNew], true)
	})
}
