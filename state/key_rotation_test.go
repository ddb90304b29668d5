package state

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"authd/state/accounts"
	"authd/state/apply"
	"authd/state/health"
	"authd/state/platform"
	"authd/zone"
)

// newFixtureWithDomains returns a fixture in which acme has n verified domains with visible
// standbys. The domains alternate between delegated and CNAME mode.
func newFixtureWithDomains(t testing.TB, n int) *fixture {
	t.Helper()
	f := newFixture(t)
	var list []Command
	for i := range uint64(n) {
		mode := []zone.Mode{zone.ModeDelegated, zone.ModeCNAME}[i%2]
		list = append(list, newAddDomain(testID(i+1), fmt.Sprintf("c%d.customer.test", i), mode, "acme"))
	}
	f.mustApplyAll(list...)
	f.applyTasks(dueTasks(f.st, f.now))
	f.recordWatermarks()
	f.advanceClock(2 * hour)
	return f
}

// mustApplyAll applies commands as one log entry, without the checks of mustApply.
func (f *fixture) mustApplyAll(commands ...Command) {
	f.t.Helper()
	var entries []Entry
	for _, c := range commands {
		entries = append(entries, Entry{At: f.now, Actor: "admin-1", Command: c})
	}
	f.mustApplyBatch(entries)
}

// mustApplyBatch applies entries as one log entry and fails the test if any is rejected.
func (f *fixture) mustApplyBatch(entries []Entry) {
	f.t.Helper()
	f.raftIndex++
	next, results, _ := f.st.Apply(f.raftIndex, entries)
	for i, r := range results {
		if r.Rejection != nil {
			f.t.Fatalf("%T was rejected: %s", entries[i].Command, r.Rejection.Message)
		}
	}
	f.st = next
}

func (f *fixture) applyTasks(tasks []Task) {
	f.t.Helper()
	for batch := range slices.Chunk(tasks, MaxBatchCommands) {
		var list []Command
		for _, task := range batch {
			list = append(list, newAdvance(task, f.raftIndex))
		}
		f.mustApplyAll(list...)
	}
}

func emergencyFor(id ID, leak StolenKeys) RotationSpec {
	return RotationSpec{Scope: RotationScope{Domains: []ID{id}}, StolenKeys: leak}
}

func rotationOfAll(leak StolenKeys) RotationSpec {
	return RotationSpec{Scope: RotationScope{All: true}, StolenKeys: leak}
}

func (f *fixture) startRotation(spec RotationSpec) ID {
	f.t.Helper()
	return f.mustApply(StartRotation{testID(1<<40 + f.raftIndex), spec}).ID
}

func (f *fixture) wantProgress(id ID, want Progress, isFinished bool) {
	f.t.Helper()
	r, _ := f.st.Rotation(id)
	if got := f.st.KeyStatus().RotationProgress(r); got != want || isFinished != (r.FinishedAt != 0) {
		f.t.Fatalf("progress = %+v, FinishedAt = %d; want %+v, finished = %t", got, r.FinishedAt, want, isFinished)
	}
}

// wantSwitched checks how many domains sign with another key than that of newAddDomain.
func (f *fixture) wantSwitched(want int) {
	f.t.Helper()
	got := 0
	for d := range f.st.Domains(ID{}) {
		if list := d.SigningKeys(); len(list) > 0 && !strings.Contains(list[0].Key.Payload, "AAAA") {
			got++
		}
	}
	if got != want {
		f.t.Fatalf("%d domains have switched, want %d", got, want)
	}
}

func TestPurgedDomainIsSkippedInPlannedRotation(t *testing.T) {
	f := newFixtureWithDomains(t, 1)
	id := f.startRotation(rotationOfAll(StolenNone))
	f.mustApply(AdvanceRotations{})
	f.entryTemplate.Reason = "the customer has left"
	f.mustApply(DeleteDomain{ID: testID(1), Immediate: true})
	f.mustApply(AdvanceRotations{})
	f.wantProgress(id, Progress{Total: 1, Skipped: 1}, true)
}

// A client polls the progress during a theft, so counting must decode no domain.
func TestRotationProgressDoesNotAllocate(t *testing.T) {
	f := newFixtureWithDomains(t, maxDomainsStoredPerSweep+10)
	id := f.startRotation(rotationOfAll(StolenAll))
	for range 3 {
		r, _ := f.st.Rotation(id)
		if n := testing.AllocsPerRun(1, func() { f.st.KeyStatus().RotationProgress(r) }); n > 5 {
			t.Errorf("RotationProgress allocates %.0f times with Marking = %t, want a few", n, r.Marking)
		}
		f.mustApply(AdvanceRotations{})
	}
}

func TestRotationCountsItsDomains(t *testing.T) {
	const n = maxDomainsStoredPerSweep + 10
	for _, leak := range []StolenKeys{StolenNone, StolenSigned} {
		f := newFixtureWithDomains(t, n)
		id := f.startRotation(rotationOfAll(leak))
		for _, wantDue := range []int{maxDomainsStoredPerSweep, n} {
			f.wantProgress(id, Progress{Total: n, Waiting: n}, false)
			f.mustApply(AdvanceRotations{})
			f.reloadFromSnapshot()
			if got := len(dueTasks(f.st, f.now)); got != wantDue {
				t.Fatalf("leak %d: %d domains are due, want %d", leak, got, wantDue)
			}
		}
		f.wantSwitched(0) // The leader sets the rate.
		f.applyTasks(dueTasks(f.st, f.now)[:100])
		f.wantProgress(id, Progress{Total: n, Waiting: n - 100}, false)
		f.applyTasks(dueTasks(f.st, f.now))
		f.mustApply(AdvanceRotations{})
		f.wantProgress(id, Progress{Total: n}, true)
		f.wantSwitched(n)
		r, _ := f.st.Rotation(id)
		got, want := f.st.KeyStatus().RotationExposedUntil(r, f.now), f.st.KeyStatus().SummarizeExposures(f.now, n).Until
		if r.IsEmergency() && got != want {
			t.Errorf("RotationExposedUntil() = %d, want %d as for its last domain", got, want)
		}
	}
}

// Changes share a second, and the new key must not count as older than the order.
func TestRotationSwitchesOnce(t *testing.T) {
	f := newFixtureWithDomains(t, 1)
	f.startRotation(emergencyFor(testID(1), StolenNone))
	f.applyTasks(dueTasks(f.st, f.now))
	want := f.signingKey(testID(1)).Selector
	f.runFor(day)
	f.wantSwitched(1)
	if got := f.signingKey(testID(1)).Selector; got != want {
		t.Errorf("%s signs a day later, want %s", got, want)
	}
}

func TestCancelWithdrawsOnlyItsOwnRequests(t *testing.T) {
	f := newFixtureWithDomains(t, 4)
	id := f.startRotation(rotationOfAll(StolenNone))
	f.mustApply(AdvanceRotations{})
	f.mustApply(RequestRotation{testID(1)})
	emergency := f.startRotation(emergencyFor(testID(2), StolenAll))
	f.mustReject(CancelRotation{emergency}, apply.KindConflict, "id", "emergency")
	f.mustApply(CancelRotation{id})
	f.runFor(day)
	f.wantSwitched(2)
	f.wantProgress(id, Progress{Total: 4, Waiting: 4}, true)
	f.mustReject(CancelRotation{testID(1)}, apply.KindNotFound, "id")
}

func TestOnlyEmergenciesWaitForCustomers(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	f.mustApply(asImport(newAddDomain(testID(1), "customer.test", zone.ModeCNAME, "acme"), "old"))
	f.wantProgress(f.startRotation(emergencyFor(testID(1), StolenNone)), Progress{Total: 1, NeedCustomer: 1}, true)
	f.verifyDomain(testID(1))
	f.runFor(day)
	f.wantSwitched(1)

	id := f.startRotation(rotationOfAll(StolenSigned))
	f.runFor(day)
	f.wantProgress(id, Progress{Total: 1}, false) // it has switched, but its copy remains
	if s, n := f.st.KeyStatus().SummarizeExposures(f.now, 10), countStolenCopies(f.st); s.Exposed() || n != 1 {
		t.Errorf("SummarizeExposures() = %+v, with %d copies, want only one copy", s, n)
	}
}

// A stolen key signs until its successor is ready, even if one check cannot see the successor's
// record. The theft ends in time, even if no check ever settles the doubt.
func TestStolenKeyOutlastsOneFailedCheck(t *testing.T) {
	const minute = 60
	for _, mode := range []zone.Mode{zone.ModeCNAME, zone.ModeDelegated} {
		for _, isRepeated := range []bool{true, false} {
			f := newFixtureRequiringVerification(t)
			id := f.mustApply(newAddDomain(testID(1), "send.customer.test", mode, "acme")).ID
			f.verifyDomain(id)
			f.runFor(2 * minute) // the standby is published, and needs an hour
			stolen := f.signingKey(id)
			f.startRotation(emergencyFor(id, StolenSigned))
			reportedAt := f.now
			f.runFor(minute)

			failed := f.newDNSCheck(id, health.Good, health.Bad)
			if mode == zone.ModeDelegated {
				failed = f.newDNSCheck(id, health.Bad)
			}
			failed.Check.CountsAtOnce = false
			f.mustApply(failed)
			f.runFor(minute)
			if isRepeated {
				f.mustApply(f.newDNSCheck(id))
			}
			for f.now < reportedAt+85*minute {
				elapsed := f.now - reportedAt
				if len(f.domain(id).SigningKeys()) == 0 && (isRepeated || elapsed < 60*minute) {
					t.Fatalf("mode %v, repeated %t: no key signs %d s after the report", mode, isRepeated, elapsed)
				}
				f.runFor(minute)
			}
			if slot, _ := f.domain(id).SlotBySelector(stolen.Selector); slot.Key.Payload == stolen.Key.Payload {
				t.Errorf("mode %v, repeated %t: the stolen key is still served after 85 minutes", mode, isRepeated)
			}
		}
	}
}

func TestSummaryHasEndDespitePastedKey(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	f.mustApply(asImport(newAddDomain(testID(1), "customer.test", zone.ModeCNAME, "acme"), "old"))
	f.verifyDomain(f.mustApply(newImport(2, "acme", "OTHER")).ID)
	f.startRotation(rotationOfAll(StolenSigned))
	f.mustApply(AdvanceRotations{})
	want := f.st.Exposure(f.domain(testID(2)), f.now).Until
	s := f.st.KeyStatus().SummarizeExposures(f.now, 10)
	if countStolenCopies(f.st) == 0 || s.Until != want || want == 0 {
		t.Errorf("SummarizeExposures() = %+v, want a copy, and the other domain's end %d", s, want)
	}
}

// countStolenCopies returns the number of domains whose customers publish a leaked key.
func countStolenCopies(st State) int {
	return len(slices.Collect(st.Lists().DomainsPublishingStolenKeys(ID{})))
}

func TestRotationSelectsItsDomainsWhenItStarts(t *testing.T) {
	for _, leak := range []StolenKeys{StolenNone, StolenSigned, StolenAll} {
		f := newFixtureWithDomains(t, 2)
		f.mustApply(platform.PutPool{ID: "other", Spec: testPoolSpec()})
		outside := newAddDomain(testID(3), "outside.test", zone.ModeCNAME, "acme")
		outside.Pool = "other"
		f.mustApply(outside)
		id := f.startRotation(RotationSpec{Scope: RotationScope{Pool: "default"}, StolenKeys: leak})
		f.advanceClock(1)
		f.mustApply(PatchDomain{ID: testID(1), Pool: new("other")})
		f.mustApply(PatchDomain{ID: testID(3), Pool: new("default")})
		f.addDelegatedDomain(4, "send.later.test", "acme")
		f.runFor(day)
		f.wantProgress(id, Progress{Total: 2}, true)
		for n := uint64(1); n <= 4; n++ {
			if got, want := f.servesText(testID(n), "AAAA"), leak == StolenNone || n > 2; got != want {
				t.Errorf("leak %d: the first key of domain %d is served = %t, want %t", leak, n, got, want)
			}
		}
	}
}

func TestEmergencyMarksKeysAsOfItsStart(t *testing.T) {
	f := newFixtureWithDomains(t, 1)
	id := testID(1)
	want := []string{f.signingKey(id).Selector}
	f.startRotation(rotationOfAll(StolenSigned))
	f.advanceClock(1)
	f.mustApplyAll(RequestRotation{id}, AdvanceDomain{ID: id, Rotate: true})
	for _, when := range []string{"before", "after"} {
		if got := f.st.Exposure(f.domain(id), f.now).Selectors; !slices.Equal(got, want) {
			t.Errorf("%s the cursor's visit, %v have leaked, want %v", when, got, want)
		}
		f.mustApply(AdvanceRotations{})
	}
	f.entryTemplate.Reason = "gone"
	f.mustApply(DeleteDomain{ID: id, Immediate: true})
	if got := f.st.KeyStatus().SummarizeExposures(f.now, 1).Until - f.now; got != 65*60 {
		t.Errorf("the key of the purged domain verifies for %d s, want 65 minutes", got)
	}
}

// An operator may well move customers out of a pool right after starting its emergency.
func TestPoolEmergencyCoversMembersAtItsStart(t *testing.T) {
	f := newFixtureWithDomains(t, 4)
	stays, leftBefore, leaves, joins := testID(1), testID(2), testID(3), testID(4)
	f.mustApply(platform.PutPool{ID: "other", Spec: testPoolSpec()})
	f.mustApply(PatchDomain{ID: leftBefore, Pool: new("other")})
	f.mustApply(PatchDomain{ID: joins, Pool: new("other")})
	id := f.startRotation(RotationSpec{Scope: RotationScope{Pool: "default"}, StolenKeys: StolenSigned})
	f.now++
	f.mustApply(PatchDomain{ID: leaves, Pool: new("other")})
	f.mustApply(PatchDomain{ID: joins, Pool: new("default")})
	f.runFor(day)
	f.wantProgress(id, Progress{Total: 2}, true)
	for d, want := range map[ID]bool{stays: false, leftBefore: true, leaves: false, joins: true} {
		if got := f.servesText(d, "AAAA"); got != want {
			t.Errorf("the first key of %s is served = %t, want %t", f.domain(d).Name, got, want)
		}
	}
}

// newFixtureWithSharedKey returns a fixture in which domain 1 of acme and domain 2 of zeta sign
// with the same imported key.
func newFixtureWithSharedKey(t *testing.T) *fixture {
	f := newFixture(t)
	f.verifyDomain(f.mustApply(newImport(1, "acme", "SHARED")).ID)
	f.verifyDomain(f.mustApply(newImport(2, "zeta", "SHARED")).ID)
	return f
}

func TestTenantTokenLeaksNoSharedKey(t *testing.T) {
	f := newFixtureWithSharedKey(t)
	f.startRotation(EmergencyForTheft("acme"))
	f.mustApply(AdvanceRotations{})
	if f.domain(testID(1)).stolenKeys().Exposed() || f.domain(testID(2)).stolenKeys().Exposed() {
		t.Error("the shared key has leaked")
	}
	f.wantSharingStolenKey()
}

func TestStopSigningCoversSharedKey(t *testing.T) {
	f := newFixtureWithSharedKey(t)
	spec := RotationSpec{Scope: RotationScope{Key: health.HashKey(f.signingKey(testID(1)).Key.Payload)}, StolenKeys: StolenOne}
	for _, spec.StopSigning = range []bool{false, true} {
		f.startRotation(spec)
		f.mustApply(AdvanceRotations{})
		if stopped := len(f.domain(testID(2)).SigningKeys()) == 0; stopped != spec.StopSigning {
			t.Errorf("the other domain has stopped signing = %t, want %t", stopped, spec.StopSigning)
		}
	}
}

func TestEmergencyRemembersSharedKeyOfLeavingDomain(t *testing.T) {
	f := newFixtureWithSharedKey(t)
	f.mustApply(platform.PutPool{ID: "bulk", Spec: testPoolSpec()})
	f.mustApply(PatchDomain{ID: testID(1), Pool: new("bulk")})
	f.startRotation(RotationSpec{Scope: RotationScope{Pool: "bulk"}, StolenKeys: StolenSigned})
	f.mustApply(PatchDomain{ID: testID(1), Pool: new("default")})
	f.mustApply(AdvanceRotations{})
	f.wantSharingStolenKey(testID(2))
}

// An emergency leaves other domains to the operator, who must be able to find them long after.
func TestEmergencyRemembersSharedKey(t *testing.T) {
	for _, scope := range []RotationScope{{Tenant: "acme"}, {Domains: []ID{testID(1)}}} {
		f := newFixtureWithSharedKey(t)
		id := f.startRotation(RotationSpec{Scope: scope, StolenKeys: StolenSigned})
		f.runFor(day)
		f.wantProgress(id, Progress{Total: 1}, true)
		if f.servesText(testID(1), "SHARED") || !f.servesText(testID(2), "SHARED") {
			t.Errorf("scope %+v: want the key revoked in the first domain, and only there", scope)
		}
		f.wantSharingStolenKey(testID(2))
		f.reloadFromSnapshot()
		f.wantSharingStolenKey(testID(2))
		f.st = mustRestore(t, f.st, f.now)
		f.wantSharingStolenKey(testID(2))
		f.mustReject(newImport(3, "zeta", "SHARED"), apply.KindConflict, "keys", "stolen")
	}
}

// wantSharingStolenKey checks which domains have a leaked key that no emergency covers there.
func (f *fixture) wantSharingStolenKey(want ...ID) {
	f.t.Helper()
	var got []ID
	for key := range f.st.KeyStatus().StolenSharedKeys() {
		for d := range f.st.KeyStatus().DomainsSharingKey(key) {
			got = append(got, d.ID)
		}
	}
	if !slices.Equal(got, want) {
		f.t.Errorf("domains that share a leaked key = %v, want %v", got, want)
	}
}

// The thief may have added another token, and revoked the stolen one.
func TestStolenTokenLeaksKeysFromAfterItsRevocation(t *testing.T) {
	f := newFixtureWithDomains(t, 1)
	f.addToken("other", accounts.AccessToken{Role: accounts.RoleAdmin})
	id := f.addToken("t", accounts.AccessToken{Role: accounts.RoleAdmin})
	f.mustApply(accounts.RevokeAccessToken{ID: id})
	f.mustApply(RequestRotation{testID(1)})
	f.runFor(day)
	f.wantSwitched(1)
	token, _ := f.st.Accounts().RevokedToken(id)
	f.startRotation(EmergencyForTheft(token.Tenant))
	f.mustApply(AdvanceRotations{})
	if !f.signingKey(testID(1)).Stolen {
		t.Error("the active key has not leaked")
	}
}

func TestStartRotationValidation(t *testing.T) {
	f := newFixtureWithDomains(t, 1)
	one, all := RotationScope{Domains: []ID{testID(1)}}, RotationScope{All: true}
	for want, spec := range map[string]RotationSpec{
		"(got 0)":            {},
		"(got 2)":            {Scope: RotationScope{All: true, Tenant: "acme"}},
		"no tenant":          {Scope: RotationScope{Tenant: "nobody"}},
		"no pool":            {Scope: RotationScope{Pool: "nowhere"}},
		"no domain":          emergencyFor(testID(9), StolenAll),
		"out of order":       {Scope: RotationScope{Domains: []ID{testID(1), testID(1)}}},
		"at most 5000":       {Scope: RotationScope{Domains: make([]ID, MaxRotationDomainList+1)}},
		"unknown kind":       {Scope: all, StolenKeys: 9},
		"only an emergency":  {Scope: all, StopSigning: true},
		"of one domain":      {Scope: all, StolenKeys: StolenOne, Selector: "k1"},
		"domains that share": {Scope: RotationScope{Key: 1}, StolenKeys: StolenAll},
		"has no key":         {Scope: one, StolenKeys: StolenOne, Selector: "nope"},
	} {
		if got := f.apply(StartRotation{testID(99), spec}).describe(); !strings.Contains(got, want) {
			t.Errorf("StartRotation: got %q, want a rejection with %q", got, want)
		}
	}
	f.withActor(f.addToken("app", accounts.AccessToken{Role: accounts.RoleApp}), func() {
		f.mustReject(StartRotation{testID(99), emergencyFor(testID(1), StolenAll)}, apply.KindForbidden, "", "admin")
	})
}

func TestThereIsAlwaysRoomForAnEmergency(t *testing.T) {
	f := newFixtureWithDomains(t, 1)
	for range maxPlannedRotations {
		f.startRotation(rotationOfAll(StolenNone))
	}
	f.mustReject(StartRotation{testID(99), rotationOfAll(StolenNone)}, apply.KindConflict, "", "cancel one")
	for range MaxStoredRotations {
		f.startRotation(emergencyFor(testID(1), StolenAll))
	}
	if n := len(f.st.Rotations()); n != MaxStoredRotations {
		t.Errorf("%d rotations are stored, want %d", n, MaxStoredRotations)
	}
	f.checkInvariants()
}

// BenchmarkEmergency measures the state machine's part in switching 10,000 domains.
func BenchmarkEmergency(b *testing.B) {
	start := newFixtureWithDomains(b, 10_000)
	for b.Loop() {
		f := *start
		f.mustApplyAll(StartRotation{testID(1 << 40), rotationOfAll(StolenSigned)})
		for f.st.RotationsNeedAdvance() {
			f.mustApplyAll(AdvanceRotations{})
			f.applyTasks(slices.Collect(f.st.Tasks(QueueUrgent, Task{}, f.now)))
		}
		f.wantProgress(testID(1<<40), Progress{Total: 10_000}, true)
	}
}

func TestEmergencyByKeyCoversEveryDomain(t *testing.T) {
	const n = 70
	f := newFixtureWithDomains(t, 1)
	for i := range uint64(n) {
		f.mustApplyAll(newImport(i+2, "acme", "SHARED"))
	}
	key := f.signingKey(testID(2)).Key.Payload
	numStolen := func() (count int) {
		for d := range f.st.Domains(ID{}) {
			count += len(d.stolenKeys().Selectors)
		}
		return count
	}
	f.startRotation(emergencyFor(testID(2), StolenSigned))
	f.startRotation(emergencyFor(testID(3), StolenSigned))
	if got := numStolen(); got != 2 {
		t.Errorf("two emergencies for one domain each marked %d keys, want 2", got)
	}
	id := f.startRotation(RotationSpec{Scope: RotationScope{Key: health.HashKey(key)}, StolenKeys: StolenOne})
	f.reloadFromSnapshot()
	f.mustApply(AdvanceRotations{})
	if got := numStolen(); got != n {
		t.Errorf("the emergency by key marked %d keys, want %d", got, n)
	}
	f.runFor(day)
	f.wantProgress(id, Progress{Total: n}, true)
	for d := range f.st.Domains(ID{}) {
		if f.servesText(d.ID, "SHARED") {
			t.Errorf("%s still publishes the key", d.Name)
		}
	}
}

// A domain that has rotated long ago is still exposed if its customer has kept the copy.
func TestEmergencyByKeyCoversCopies(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	f.mustApply(asImport(newAddDomain(testID(1), "customer.test", zone.ModeCNAME, "acme"), "old"))
	key := f.signingKey(testID(1)).Key.Payload
	f.verifyDomain(testID(1))
	f.mustApply(RequestRotation{testID(1)})
	f.runFor(30 * day)
	if f.domain(testID(1)).slotWithKey(key) != nil {
		t.Fatal("the imported key is not revoked")
	}
	f.startRotation(RotationSpec{Scope: RotationScope{Key: health.HashKey(key)}, StolenKeys: StolenOne})
	f.mustApply(AdvanceRotations{})
	if e := f.domain(testID(1)).stolenKeys(); len(e.Selectors) > 0 || !slices.Equal(e.Pasted, []string{"old"}) {
		t.Errorf("leaked keys = %+v, want only the copy", e)
	}
}
