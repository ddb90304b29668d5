package state

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
	"time"

	"authd/cluster/state/accounts"
	"authd/cluster/state/apply"
	"authd/cluster/state/platform"
	"authd/keys"
	"authd/zone"
)

// newFixtureWithDomains returns a fixture in which acme has n verified domains with confirmed
// standby keys. The domains alternate between delegated and CNAME mode.
func newFixtureWithDomains(t testing.TB, n int) *fixture {
	t.Helper()
	f := newFixture(t)
	var entries []Entry
	add := func(c Command) { entries = append(entries, Entry{At: f.now, Actor: "admin-1", Command: c}) }
	for i := range n {
		id := testID(uint64(i + 1))
		mode := zone.ModeDelegated
		if i%2 == 1 {
			mode = zone.ModeCNAME
		}
		add(newAddDomain(id, fmt.Sprintf("c%d.customer.test", i), mode, "acme"))
		add(StepKey{Domain: id, Step: keys.Step{Kind: keys.StepConfirm, Algorithm: keys.RSA2048, KeyID: 2}})
	}
	f.mustApplyBatch(entries)
	return f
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

// applyDueStepsInOneBatch applies the key steps that are currently due, in a single batch.
func (f *fixture) applyDueStepsInOneBatch() {
	f.t.Helper()
	var entries []Entry
	for _, task := range f.st.Due(10_000, f.now) {
		entries = append(entries, Entry{At: f.now, Actor: "rotator", Command: f.commandForTask(task)})
	}
	if len(entries) > 0 {
		f.mustApplyBatch(entries)
	}
}

func (f *fixture) bulkRotation() *BulkRotation {
	f.t.Helper()
	r, ok := f.st.Rotations().Get(testID(99))
	if !ok {
		f.t.Fatal("bulk rotation not found")
	}
	return r
}

// advanceDueRotations advances bulk rotations until none is due, as the leader would. It returns
// the one that newStartRotation started.
func (f *fixture) advanceDueRotations() *BulkRotation {
	f.t.Helper()
	for range 10_000 {
		due := f.st.Rotations().DueIDs(f.now)
		if len(due) == 0 {
			return f.bulkRotation()
		}
		f.mustApply(AdvanceRotation{due[0]})
	}
	f.t.Fatal("a bulk rotation is still due after 10000 advances")
	return nil
}

// refillStandbyKeys publishes and confirms the standby keys that domains are missing.
func (f *fixture) refillStandbyKeys() {
	f.t.Helper()
	for range 3 {
		f.applyDueStepsInOneBatch()
	}
}

func newStartRotation(spec RotationSpec) StartRotation {
	if spec.OldKeyAction == 0 {
		spec.OldKeyAction = keys.ActionRetire
	}
	return StartRotation{ID: testID(99), RotationSpec: spec}
}

func TestBulkEmergencySwitchesAllDomainsInBatches(t *testing.T) {
	const n = 2*maxDomainsRotatedPerEntry + 10
	f := newFixtureWithDomains(t, n)
	f.mustApply(newStartRotation(RotationSpec{Scope: RotationScope{Tenant: "acme"}, Emergency: true, OldKeyAction: keys.ActionRevoke, Total: n}))
	entries := 0
	for len(f.st.Rotations().DueIDs(f.now)) > 0 {
		before := f.bulkRotation().NumDomainsStarted
		f.mustApply(AdvanceRotation{testID(99)})
		if started := f.bulkRotation().NumDomainsStarted - before; started > maxDomainsRotatedPerEntry {
			t.Fatalf("one log entry rotated %d domains, want at most %d", started, maxDomainsRotatedPerEntry)
		}
		entries++
	}
	r := f.bulkRotation()
	if r.State != RotationDone || r.Switched != n || r.NumDomainsStarted != n || r.NumAwaitingNewStandby != n || entries != 3 {
		t.Fatalf("after %d log entries, rotation = %+v; want all domains switched in 3", entries, r)
	}
	for d := range f.st.Domains(ID{}) {
		if f.keyStage(d.ID, 1) != keys.Revoked || f.keyStage(d.ID, 2) != keys.Active || r.Outcome(d) != RotationOutcomeSwitched {
			t.Fatalf("%s: key stages = %s, %s, outcome = %s; want revoked, active, switched", d.Name.Host(), f.keyStage(d.ID, 1), f.keyStage(d.ID, 2), r.Outcome(d))
		}
	}
	events := 0
	for e := range f.st.AuditLog().EventsOfDomain(testID(1).String()) {
		if e.Type == "key.activated" && strings.Contains(string(e.Data), `"bulk_rotation_id":"`+testID(99).String()+`"`) {
			events++
		}
	}
	if events != 1 {
		t.Errorf("domain has %d key.activated events for the rotation, want 1", events)
	}
	f.advanceClock(3 * 3600)
	f.refillStandbyKeys()
	r = f.bulkRotation()
	if r.NumWithNewStandby != n || r.NumAwaitingNewStandby != 0 {
		t.Errorf("NumWithNewStandby = %d, NumAwaitingNewStandby = %d; want %d, 0", r.NumWithNewStandby, r.NumAwaitingNewStandby, n)
	}
	f.checkInvariants()
}

// The limit on rotated domains applies to a whole log entry, however many AdvanceRotation commands
// it contains.
func TestAdvanceRotationLimitIsPerLogEntry(t *testing.T) {
	f := newFixtureWithDomains(t, maxDomainsRotatedPerEntry+5)
	f.mustApply(newStartRotation(RotationSpec{Scope: RotationScope{All: true}, Emergency: true, Total: maxDomainsRotatedPerEntry + 5}))
	entry := Entry{At: f.now, Actor: "rotator", Command: AdvanceRotation{testID(99)}}
	st, _, _ := f.st.Apply(f.raftIndex+1, []Entry{entry, entry})
	if r, _ := st.Rotations().Get(testID(99)); r.NumDomainsStarted != maxDomainsRotatedPerEntry {
		t.Errorf("one log entry rotated %d domains, want %d", r.NumDomainsStarted, maxDomainsRotatedPerEntry)
	}
}

// duePublishTask returns the domain's StepPublish task, which must be due.
func (f *fixture) duePublishTask(id ID) DueTask {
	f.t.Helper()
	for _, task := range f.st.Due(10_000, f.now) {
		if task.Domain == id && task.Step.Kind == keys.StepPublish {
			return task
		}
	}
	f.t.Fatalf("domain %s has no publish step due", id)
	return DueTask{}
}

func TestPlannedRotationWaitsAndSkipsSuspendedTenants(t *testing.T) {
	f := newFixtureWithDomains(t, 4)
	f.mustApply(newAddDomain(testID(50), "suspended.test", zone.ModeCNAME, "zeta"))
	f.mustApply(accounts.PatchTenant{ID: "zeta", Suspended: new(true)})
	f.mustApply(DeleteDomain{ID: testID(2)})
	f.mustApply(newStartRotation(RotationSpec{Scope: RotationScope{All: true}, Total: 5}))
	r := f.advanceDueRotations()
	if r.Waiting != 3 || r.Skipped != 2 || r.Switched != 0 {
		t.Fatalf("rotation = %+v, want Waiting 3, Skipped 2, Switched 0", r)
	}
	f.advanceClock(day + 1)
	f.applyDueStepsInOneBatch()
	r = f.bulkRotation()
	if r.State != RotationDone || r.Switched != 3 {
		t.Errorf("rotation a day later = %+v, want done with Switched 3", r)
	}
	if d, _ := f.st.Domain(testID(50)); r.Outcome(d) != RotationOutcomeSkipped {
		t.Errorf("outcome for the suspended tenant's domain = %s, want skipped", r.Outcome(d))
	}
}

func TestCanaryStagesResumeManuallyOrAfterPause(t *testing.T) {
	for _, pause := range []int64{0, 600} {
		f := newFixtureWithDomains(t, 20)
		f.mustApply(newStartRotation(RotationSpec{Scope: RotationScope{All: true}, Emergency: true, Drill: true, OldKeyAction: keys.ActionRevoke, CanaryStagePercents: []uint8{1, 10, 100}, StagePauseSeconds: pause, Total: 20}))
		for stage, want := range []uint32{1, 2, 20} {
			r := f.advanceDueRotations()
			if r.NumDomainsStarted != want || int(r.CanaryStageIndex) != stage || (r.State == RotationPaused) != (want < 20) {
				t.Fatalf("pause %d, stage %d: rotation = %+v, want Started %d and paused unless the stage is the last", pause, stage, r, want)
			}
			f.advanceClock(pause + 1)
			if pause == 0 && want < 20 {
				if f.advanceDueRotations().NumDomainsStarted != want {
					t.Fatal("rotation without a pause duration resumed automatically")
				}
				f.mustApply(ControlRotation{testID(99), RotationVerbResume})
			}
		}
		if r := f.bulkRotation(); r.State != RotationDone || r.Switched != 20 {
			t.Fatalf("rotation = %+v, want done with Switched 20", r)
		}
		if f.keyStage(testID(1), 1) != keys.Retired {
			t.Errorf("stage of the old key after a drill = %s, want retired", f.keyStage(testID(1), 1))
		}
	}
}

func TestBulkRotationPauseAbortRollback(t *testing.T) {
	f := newFixtureWithDomains(t, 20)
	f.mustApply(newStartRotation(RotationSpec{Scope: RotationScope{All: true}, Emergency: true, CanaryStagePercents: []uint8{50, 100}, Total: 20}))
	f.mustApply(ControlRotation{testID(99), RotationVerbPause})
	if r := f.advanceDueRotations(); r.NumDomainsStarted != 0 || r.State != RotationPaused {
		t.Fatalf("rotation after pause = %+v, want paused with Started 0", r)
	}
	f.mustApply(ControlRotation{testID(99), RotationVerbResume})
	if r := f.advanceDueRotations(); r.NumDomainsStarted != 10 {
		t.Fatalf("rotation after resume = %+v, want Started 10", r)
	}
	f.mustApply(ControlRotation{testID(99), RotationVerbAbort})
	f.mustReject(ControlRotation{testID(99), RotationVerbResume}, apply.KindConflict, "id", "aborted")
	if r := f.advanceDueRotations(); r.NumDomainsStarted != 10 || r.State != RotationAborted {
		t.Fatalf("rotation after abort = %+v, want aborted with Started 10", r)
	}
	f.advanceClock(3600)
	f.mustApply(ControlRotation{testID(99), RotationVerbRollback})
	r := f.advanceDueRotations()
	if r.State != RotationDone || !r.RollingBack || r.RolledBack != 10 || r.NotRolledBack != 0 {
		t.Fatalf("rotation after rollback = %+v, want done with RolledBack 10, NotRolledBack 0", r)
	}
	rolledBack, outstanding := 0, 0
	for d := range f.st.Domains(ID{}) {
		switch r.Outcome(d) {
		case RotationOutcomeRolledBack:
			rolledBack++
		case RotationOutcomeNotStarted:
			outstanding++
		}
		if f.keyStage(d.ID, 1) != keys.Active {
			t.Fatalf("%s: stage of the first key = %s, want active", d.Name.Host(), f.keyStage(d.ID, 1))
		}
	}
	if rolledBack != 10 || outstanding != 10 {
		t.Errorf("%d domains rolled back and %d outstanding, want 10 and 10", rolledBack, outstanding)
	}
	f.checkInvariants()
}

func TestLateBulkRollbackKeepsNewKeys(t *testing.T) {
	f := newFixtureWithDomains(t, 3)
	f.mustApply(newStartRotation(RotationSpec{Scope: RotationScope{All: true}, Emergency: true, Total: 3}))
	f.advanceDueRotations()
	f.advanceClock(2 * day)
	f.mustApply(ControlRotation{testID(99), RotationVerbRollback})
	if r := f.advanceDueRotations(); r.NotRolledBack != 3 || r.RolledBack != 0 || r.State != RotationDone {
		t.Errorf("rotation = %+v, want done with NotRolledBack 3, RolledBack 0", r)
	}
	f.mustApply(DeleteDomain{ID: testID(1)})
	if got := f.rotationOutcome(testID(1)); got == RotationOutcomeRotatedAgain {
		t.Errorf("outcome for a domain scheduled for deletion = %s, want any other", got)
	}
}

// rotationOutcome returns the bulk rotation's outcome for the domain.
func (f *fixture) rotationOutcome(id ID) string {
	f.t.Helper()
	return f.bulkRotation().Outcome(f.domain(id))
}

// A rollback skips a domain that has been rotated again, because the key that the bulk rotation
// activated no longer signs.
func TestBulkRollbackSkipsDomainsRotatedSince(t *testing.T) {
	f := newFixtureWithDomains(t, 3)
	f.mustApply(newStartRotation(RotationSpec{Scope: RotationScope{All: true}, Emergency: true, Total: 3}))
	f.advanceDueRotations()
	f.refillStandbyKeys()
	f.advanceClock(3 * 3600)
	f.mustApply(RotateKeys{Domain: testID(1), To: RotateEmergency, OldKeyAction: keys.ActionRetire})
	if f.keyStage(testID(1), 3) != keys.Active || f.rotationOutcome(testID(1)) != RotationOutcomeSwitched {
		t.Fatalf("after the emergency: key stage = %s, outcome = %s; want active, switched", f.keyStage(testID(1), 3), f.rotationOutcome(testID(1)))
	}
	f.mustApply(ControlRotation{testID(99), RotationVerbRollback})
	if r := f.advanceDueRotations(); r.State != RotationDone || r.RolledBack != 2 || r.NotRolledBack != 1 {
		t.Errorf("rotation = %+v, want done with RolledBack 2, NotRolledBack 1", r)
	}
	if f.keyStage(testID(1), 3) != keys.Active || f.rotationOutcome(testID(1)) != RotationOutcomeRotatedAgain || f.rotationOutcome(testID(2)) != RotationOutcomeRolledBack {
		t.Errorf("emergency key stage = %s, outcomes = %s, %s; want active, replaced, rolled back", f.keyStage(testID(1), 3), f.rotationOutcome(testID(1)), f.rotationOutcome(testID(2)))
	}
	f.checkInvariants()
}

func TestBulkRotationExcludesDomainsAddedLater(t *testing.T) {
	for name, scope := range map[string]RotationScope{"all": {All: true}, "tenant": {Tenant: "acme"}, "pool": {Pool: "default"}} {
		f := newFixtureWithDomains(t, 2)
		f.mustApply(newStartRotation(RotationSpec{Scope: scope, Emergency: true, CanaryStagePercents: []uint8{50, 100}, Total: 2}))
		f.advanceDueRotations()
		f.advanceClock(60)
		f.verifyDomain(f.addDelegatedDomain(7, "late.customer.test", "acme"))
		f.mustApply(StepKey{Domain: testID(7), Step: keys.Step{Kind: keys.StepConfirm, Algorithm: keys.RSA2048, KeyID: 2}})
		f.mustApply(ControlRotation{testID(99), RotationVerbResume})
		if r := f.advanceDueRotations(); r.State != RotationDone || r.NumDomainsStarted != 2 || f.keyStage(testID(7), 1) != keys.Active {
			t.Errorf("%s: newer domain's first key is %s, rotation = %+v; want active, and done with Started 2", name, f.keyStage(testID(7), 1), r)
		}
	}
}

// A domain that leaves the pool stays in the pool's rotation, whether or not it has been rotated
// yet. A domain that joins the pool after the start is not included.
func TestPoolRotationMembershipFixedAtStart(t *testing.T) {
	f := newFixtureWithDomains(t, 6)
	f.mustApply(platform.PutPool{ID: "other", Spec: testPoolSpec()})
	move := func(n uint64, pool string) { f.mustApply(PatchDomain{ID: testID(n), Pool: &pool}) }
	move(6, "other")
	f.advanceClock(60)
	f.mustApply(newStartRotation(RotationSpec{Scope: RotationScope{Pool: "default"}, Emergency: true, CanaryStagePercents: []uint8{20, 100}, Total: 5}))
	f.advanceDueRotations()
	f.advanceClock(60)
	move(6, "default")
	for n := range uint64(4) { // at most one of these has been rotated
		move(n+1, "other")
	}
	move(4, "default") // returns to the pool
	reloaded, err := ReadUntrustedSnapshot(bytes.NewReader(mustSnapshot(t, f.st)))
	if err != nil {
		t.Fatal(err)
	}
	f.st = reloaded
	f.mustApply(ControlRotation{testID(99), RotationVerbResume})
	if r := f.advanceDueRotations(); r.State != RotationDone || r.Switched != 5 || r.NumDomainsStarted != 5 {
		t.Errorf("rotation = %+v, want done with Started 5, Switched 5", r)
	}
	scanned := 0
	for d := range f.st.DomainsInRotation(f.bulkRotation(), ID{}, &scanned) {
		if d.ID == testID(6) || f.rotationOutcome(d.ID) != RotationOutcomeSwitched {
			t.Errorf("rotation lists %s with outcome %s, want only the original domains, all switched", d.Name.Host(), f.rotationOutcome(d.ID))
		}
	}
	if f.keyStage(testID(6), 1) != keys.Active {
		t.Error("domain that joined the pool later was rotated")
	}
	f.mustApply(ControlRotation{testID(99), RotationVerbRollback})
	if r := f.advanceDueRotations(); r.RolledBack != 5 || r.NotRolledBack != 0 {
		t.Errorf("rotation after rollback = %+v, want RolledBack 5, NotRolledBack 0", r)
	}
	f.checkInvariants()
}

func TestStartRotationValidation(t *testing.T) {
	f := newFixtureWithDomains(t, 2)
	all := RotationScope{All: true}
	for wantText, c := range map[string]struct {
		spec  RotationSpec
		kind  apply.RejectionKind
		field string
	}{
		"(got 0)":                             {RotationSpec{}, apply.KindInvalid, "scope"},
		"(got 2)":                             {RotationSpec{Scope: RotationScope{All: true, Pool: "default"}}, apply.KindInvalid, "scope"},
		"no tenant":                           {RotationSpec{Scope: RotationScope{Tenant: "nobody"}}, apply.KindNotFound, "scope.tenant"},
		"no pool":                             {RotationSpec{Scope: RotationScope{Pool: "nowhere"}}, apply.KindNotFound, "scope.pool"},
		"no domain":                           {RotationSpec{Scope: RotationScope{Domains: []ID{testID(77)}}}, apply.KindNotFound, "scope.domains"},
		"out of order":                        {RotationSpec{Scope: RotationScope{Domains: []ID{testID(1), testID(1)}}}, apply.KindInvalid, "scope.domains"},
		"at most 5000":                        {RotationSpec{Scope: RotationScope{Domains: make([]ID, maxRotationDomainList+1)}}, apply.KindInvalid, "scope.domains"},
		"requires an emergency rotation: set": {RotationSpec{Scope: all, OldKeyAction: keys.ActionRevoke}, apply.KindInvalid, "old_key_action"},
		"key store requires an emergency":     {RotationSpec{Scope: all, KeyStoreCompromised: true}, apply.KindInvalid, "compromise_scope"},
		"not a drill":                         {RotationSpec{Scope: all, KeyStoreCompromised: true, Drill: true}, apply.KindInvalid, "compromise_scope"},
		"ending with 100":                     {RotationSpec{Scope: all, CanaryStagePercents: []uint8{1, 10}}, apply.KindInvalid, "canary_percentages"},
		"must increase":                       {RotationSpec{Scope: all, CanaryStagePercents: []uint8{10, 1, 100}}, apply.KindInvalid, "canary_percentages"},
		"use 0 to":                            {RotationSpec{Scope: all, StagePauseSeconds: -1}, apply.KindInvalid, "pause_between_stages"},
	} {
		f.mustReject(newStartRotation(c.spec), c.kind, c.field, wantText)
	}
	f.mustReject(ControlRotation{testID(99), RotationVerbPause}, apply.KindNotFound, "id")
	for i := range maxPlannedRotations {
		f.mustApply(StartRotation{testID(uint64(200 + i)), RotationSpec{Scope: all, OldKeyAction: keys.ActionRetire}})
		f.mustApply(ControlRotation{testID(uint64(200 + i)), RotationVerbPause})
	}
	f.mustReject(newStartRotation(RotationSpec{Scope: all}), apply.KindConflict, "scope", "wait for one to finish, or abort one")
	f.mustApply(newStartRotation(RotationSpec{Scope: all, Emergency: true}))
	f.mustApply(ControlRotation{testID(99), RotationVerbAbort})
	f.mustApply(ControlRotation{testID(99), RotationVerbAbort}) // aborting is idempotent
	for i := range 2 * MaxStoredBulkRotations {
		id := testID(uint64(300 + i))
		f.mustApply(StartRotation{id, RotationSpec{Scope: all, Emergency: true, OldKeyAction: keys.ActionRetire}})
		f.mustApply(ControlRotation{id, RotationVerbAbort})
	}
	kept := 0
	for range f.st.Rotations().All() {
		kept++
	}
	if _, ok := f.st.Rotations().Get(testID(200)); kept != MaxStoredBulkRotations || !ok {
		t.Errorf("table has %d rotations, includes the paused one = %t; want %d, true", kept, ok, MaxStoredBulkRotations)
	}
}

// Tenants can make the application start rotations, which must not block an admin's emergency.
func TestAppCannotExhaustRotationTable(t *testing.T) {
	f := newFixtureWithDomains(t, 1)
	spec := RotationSpec{Scope: RotationScope{Tenant: "acme"}, Emergency: true, OldKeyAction: keys.ActionRetire}
	f.withActor(f.addToken("app", accounts.AccessToken{Scope: accounts.ScopeApp}), func() {
		for i := range uint64(maxNonAdminRotations) {
			f.mustApply(StartRotation{testID(300 + i), spec})
		}
		f.mustReject(StartRotation{testID(400), spec}, apply.KindConflict, "scope", "abort one")
	})
	f.mustApply(StartRotation{testID(400), spec})
}

// A bulk rotation's OldKeysCachedUntil is the maximum over its domains.
func TestBulkRotationReportsLatestExposure(t *testing.T) {
	policy := testPoolSpec().RotationPolicy
	retireDelay := int64((policy.SignerCacheTTL + policy.RetireInterval) / time.Second)
	for action, delay := range map[keys.OldKeyAction]int64{keys.ActionRevoke: 0, keys.ActionRevokeAfterSignersSwitch: int64(keys.DefaultPolicy().EmergencyTimeout.Seconds()), keys.ActionRetire: retireDelay} {
		f := newFixtureWithDomains(t, 4)
		f.mustApply(newStartRotation(RotationSpec{Scope: RotationScope{All: true}, Emergency: true, OldKeyAction: action, CanaryStagePercents: []uint8{50, 100}, Total: 4}))
		startedAt := f.now
		if r := f.advanceDueRotations(); r.OldKeysCachedUntil != startedAt+delay+keys.TTLLong {
			t.Errorf("%s: ExposedUntil = %d, want %d", action, r.OldKeysCachedUntil, startedAt+delay+keys.TTLLong)
		}
		f.advanceClock(600)
		f.mustApply(ControlRotation{testID(99), RotationVerbResume})
		f.advanceDueRotations()
		latest := int64(0)
		for d := range f.st.Domains(ID{}) {
			latest = max(latest, d.Ring().ExposedUntil(1, policy))
		}
		if r := f.bulkRotation(); r.OldKeysCachedUntil != f.now+delay+keys.TTLLong || r.OldKeysCachedUntil != latest {
			t.Errorf("%s: ExposedUntil = %d, want %d, the maximum over all domains", action, r.OldKeysCachedUntil, latest)
		}
	}
}

func TestPostponedRevocationExtendsRotationExposure(t *testing.T) {
	for name, scope := range map[string]RotationScope{"all": {All: true}, "tenant": {Tenant: "acme"}, "list": {Domains: []ID{testID(1)}}} {
		f := newFixtureWithDomains(t, 2)
		f.mustApply(newStartRotation(RotationSpec{Scope: scope, Emergency: true, OldKeyAction: keys.ActionRetire, Total: 2}))
		planned := f.advanceDueRotations().OldKeysCachedUntil
		f.advanceClock(planned - keys.TTLLong - f.now)
		f.mustApply(StepKey{Domain: testID(1), Step: keys.Step{
			Kind: keys.StepRevoke, Algorithm: keys.RSA2048, KeyID: 1, Usage: &keys.RetiredKeyUsage{AllNodesReported: true, LastDeliveryAt: f.now - 60},
		}})
		k, _ := f.domain(testID(1)).Ring().KeyByID(1)
		if r := f.bulkRotation(); k.RevocationPostponedUntil <= f.now || r.OldKeysCachedUntil != k.RevocationPostponedUntil+keys.TTLLong {
			t.Errorf("%s: RevocationPostponedUntil = %d, OldKeysCachedUntil = %d (was %d); want exposure until one TTL after RevocationPostponedUntil", name, k.RevocationPostponedUntil, r.OldKeysCachedUntil, planned)
		}
	}
}

func TestBulkRotationCountsKeysRevokedForSlots(t *testing.T) {
	f := newFixtureWithDomains(t, 4) // two are in CNAME mode
	f.mustApply(newStartRotation(RotationSpec{Scope: RotationScope{All: true}, Emergency: true, OldKeyAction: keys.ActionRetire, Total: 4}))
	f.advanceDueRotations()
	f.advanceClock(3 * 3600)
	f.refillStandbyKeys()
	f.advanceClock(3 * 3600)
	f.refillStandbyKeys()
	second := StartRotation{testID(98), RotationSpec{Scope: RotationScope{All: true}, Emergency: true, OldKeyAction: keys.ActionRetire, Total: 4}}
	f.mustApply(second)
	f.mustApply(AdvanceRotation{testID(98)})
	r, _ := f.st.Rotations().Get(testID(98))
	if f.bulkRotation().NumRevokedToFreeSlot != 0 || r.NumRevokedToFreeSlot != 2 || f.keyStage(testID(2), 1) != keys.Revoked || f.keyStage(testID(1), 1) != keys.Retired {
		t.Errorf("NumRevokedToFreeSlot = %d (first rotation: %d), key stages = %s, %s; want 2 (0), revoked, retired", r.NumRevokedToFreeSlot, f.bulkRotation().NumRevokedToFreeSlot, f.keyStage(testID(2), 1), f.keyStage(testID(1), 1))
	}
}

func BenchmarkRotationApply(b *testing.B) {
	f := newFixtureWithDomains(b, maxDomainsRotatedPerEntry)
	f.mustApply(newStartRotation(RotationSpec{Scope: RotationScope{All: true}, Emergency: true, OldKeyAction: keys.ActionRevoke, Total: maxDomainsRotatedPerEntry}))
	entries := []Entry{{At: f.now, Actor: "rotator", Command: AdvanceRotation{testID(99)}}}
	b.ReportAllocs()
	for b.Loop() {
		f.st.Apply(f.raftIndex+1, entries)
	}
	b.ReportMetric(float64(b.Elapsed().Microseconds())/float64(b.N)/maxDomainsRotatedPerEntry, "µs/domain")
}

// A rotation resumes automatically after the pause between canary stages, unless an operator pauses
// it.
func TestManualPauseCancelsAutomaticResume(t *testing.T) {
	f := newFixtureWithDomains(t, 20)
	f.mustApply(newStartRotation(RotationSpec{Scope: RotationScope{All: true}, Emergency: true, CanaryStagePercents: []uint8{10, 100}, StagePauseSeconds: 600, Total: 20}))
	if r := f.advanceDueRotations(); r.NumDomainsStarted != 2 || r.StagePauseStartedAt == 0 {
		t.Fatalf("rotation after the first stage = %+v, want Started 2 and StagePauseStartedAt set", r)
	}
	f.mustApply(ControlRotation{testID(99), RotationVerbPause})
	f.advanceClock(day)
	if r := f.advanceDueRotations(); r.NumDomainsStarted != 2 || r.State != RotationPaused {
		t.Fatalf("rotation after pause = %+v, want paused with Started 2", r)
	}
	f.mustApply(ControlRotation{testID(99), RotationVerbResume})
	if r := f.advanceDueRotations(); r.NumDomainsStarted != 20 || r.State != RotationDone {
		t.Errorf("rotation after resume = %+v, want done with Started 20", r)
	}
}

func TestAbortedRollbackCanBeRestarted(t *testing.T) {
	f := newFixtureWithDomains(t, 3)
	f.mustApply(newStartRotation(RotationSpec{Scope: RotationScope{All: true}, Emergency: true, Total: 3}))
	f.advanceDueRotations()
	f.mustApply(ControlRotation{testID(99), RotationVerbRollback})
	f.mustApply(ControlRotation{testID(99), RotationVerbAbort})
	if r := f.advanceDueRotations(); r.State != RotationAborted || r.RolledBack != 0 {
		t.Fatalf("rotation after abort = %+v, want aborted with RolledBack 0", r)
	}
	f.mustApply(ControlRotation{testID(99), RotationVerbRollback})
	if r := f.advanceDueRotations(); r.State != RotationDone || r.RolledBack != 3 {
		t.Errorf("rotation after the second rollback = %+v, want done with RolledBack 3", r)
	}
}

// An emergency rotation that revokes the old keys cannot be rolled back.
func TestRevokingRotationRejectsRollback(t *testing.T) {
	f := newFixtureWithDomains(t, 3)
	f.entryTemplate.Reason = "leaked"
	f.mustApply(newStartRotation(RotationSpec{Emergency: true, OldKeyAction: keys.ActionRevoke, Scope: RotationScope{All: true}}))
	f.mustReject(ControlRotation{testID(99), RotationVerbRollback}, apply.KindConflict, "id", "it revokes the old keys")
}
