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

// manyOf has n live domains of acme, whose standbys are confirmed, in both modes.
func manyOf(t testing.TB, n int) *world {
	t.Helper()
	w := newWorld(t)
	var entries []Entry
	add := func(c Command) { entries = append(entries, Entry{At: w.at, Actor: "admin-1", Command: c}) }
	for i := range n {
		id, mode := tok(uint64(i+1)), zone.ModeDelegated
		if i%2 == 1 {
			mode = zone.ModeCNAME
		}
		add(domainOf(id, fmt.Sprintf("c%d.customer.test", i), mode, "acme"))
		add(StepKey{Domain: id, Step: keys.Step{Kind: keys.StepConfirm, Algorithm: keys.RSA2048, KeyID: 2}})
	}
	w.all(entries)
	return w
}

// all applies many commands at once.
func (w *world) all(entries []Entry) {
	w.t.Helper()
	w.index++
	next, results, _ := w.m.Apply(w.index, entries)
	for i, r := range results {
		if r.Rejection != nil {
			w.t.Fatalf("%T refused: %s", entries[i].Command, r.Rejection.Message)
		}
	}
	w.m = next
}

// dueAll takes the steps that are due for many domains.
func (w *world) dueAll() {
	w.t.Helper()
	var entries []Entry
	for _, task := range w.m.Due(10_000, w.at) {
		entries = append(entries, Entry{At: w.at, Actor: "rotator", Command: w.stepOf(task)})
	}
	if len(entries) > 0 {
		w.all(entries)
	}
}

func (w *world) rotation() *BulkRotation {
	w.t.Helper()
	r, ok := w.m.Rotations().Get(tok(99))
	if !ok {
		w.t.Fatal("no rotation")
	}
	return r
}

// advance does what the leader does, until nothing is due.
func (w *world) advance() *BulkRotation {
	w.t.Helper()
	for range 10_000 {
		due := w.m.Rotations().DueIDs(w.at)
		if len(due) == 0 {
			return w.rotation()
		}
		w.must(AdvanceRotation{due[0]})
	}
	w.t.Fatal("it never ends")
	return nil
}

// refill publishes and confirms what domains lack.
func (w *world) refill() {
	w.t.Helper()
	for range 3 {
		w.dueAll()
	}
}

func start1(spec RotationSpec) StartRotation {
	if spec.OldKeyAction == 0 {
		spec.OldKeyAction = keys.ActionRetire
	}
	return StartRotation{ID: tok(99), RotationSpec: spec}
}

func TestEmergencyOfAFleetSwitchesEveryDomainInEntriesOfBoundedWork(t *testing.T) {
	const n = 2*rotateShare + 10
	w := manyOf(t, n)
	w.must(start1(RotationSpec{Scope: RotationScope{Tenant: "acme"}, Emergency: true, OldKeyAction: keys.ActionRevoke, Total: n}))
	entries := 0
	for len(w.m.Rotations().DueIDs(w.at)) > 0 {
		before := w.rotation().Started
		w.must(AdvanceRotation{tok(99)})
		if did := w.rotation().Started - before; did > rotateShare {
			t.Fatalf("one entry rotated %d domains", did)
		}
		entries++
	}
	r := w.rotation()
	if r.State != RotationDone || r.Switched != n || r.Started != n || r.Refilling != n || entries != 3 {
		t.Fatalf("%d entries, %+v", entries, r)
	}
	for d := range w.m.Domains(ID{}) {
		if w.stageOf(d.ID, 1) != keys.Revoked || w.stageOf(d.ID, 2) != keys.Active || r.Outcome(d) != OutcomeSwitched {
			t.Fatalf("%s: %s and %s, %s", d.Name.Host(), w.stageOf(d.ID, 1), w.stageOf(d.ID, 2), r.Outcome(d))
		}
	}
	told := 0
	for e := range w.m.AuditLog().EventsOfDomain(tok(1).String()) {
		if e.Type == "key.activated" && strings.Contains(string(e.Data), `"rotation":"`+tok(99).String()+`"`) {
			told++
		}
	}
	if told != 1 {
		t.Errorf("%d entries in a domain's own history", told)
	}
	w.later(3 * 3600)
	w.refill()
	if r = w.rotation(); r.Refilled != n || r.Refilling != 0 {
		t.Errorf("refilled %d of %d, %d still lack a standby", r.Refilled, n, r.Refilling)
	}
	w.checkIndexes()
}

// TestTwoAdvancesInOneEntryShareItsBound, however many a leader proposed at once.
func TestTwoAdvancesInOneEntryShareItsBound(t *testing.T) {
	w := manyOf(t, rotateShare+5)
	w.must(start1(RotationSpec{Scope: RotationScope{All: true}, Emergency: true, Total: rotateShare + 5}))
	one := Entry{At: w.at, Actor: "rotator", Command: AdvanceRotation{tok(99)}}
	m, _, _ := w.m.Apply(w.index+1, []Entry{one, one})
	if r, _ := m.Rotations().Get(tok(99)); r.Started != rotateShare {
		t.Errorf("one log entry rotated %d domains", r.Started)
	}
}

// publishing is a domain's step of publication that is due.
func (w *world) publishing(id ID) DueTask {
	w.t.Helper()
	for _, task := range w.m.Due(10_000, w.at) {
		if task.Domain == id && task.Step.Kind == keys.StepPublish {
			return task
		}
	}
	w.t.Fatalf("domain %s publishes nothing", id)
	return DueTask{}
}

func TestPlainRotationWaitsForPublishSafetyAndLeavesSuspendedTenantsAlone(t *testing.T) {
	w := manyOf(t, 4)
	w.must(domainOf(tok(50), "suspended.test", zone.ModeCNAME, "zeta"))
	w.must(accounts.PatchTenant{ID: "zeta", Suspended: new(true)})
	w.must(DeleteDomain{ID: tok(2)})
	w.must(start1(RotationSpec{Scope: RotationScope{All: true}, Total: 5}))
	r := w.advance()
	if r.Waiting != 3 || r.Skipped != 2 || r.Switched != 0 {
		t.Fatalf("%+v", r)
	}
	w.later(day + 1)
	w.dueAll()
	if r = w.rotation(); r.State != RotationDone || r.Switched != 3 {
		t.Errorf("%+v", r)
	}
	if d, _ := w.m.Domain(tok(50)); r.Outcome(d) != OutcomeSkipped {
		t.Errorf("suspended: %s", r.Outcome(d))
	}
}

func TestCanaryStagesHoldAndGoOnByHandOrByThemselves(t *testing.T) {
	for _, pause := range []int64{0, 600} {
		w := manyOf(t, 20)
		w.must(start1(RotationSpec{Scope: RotationScope{All: true}, Emergency: true, Drill: true, OldKeyAction: keys.ActionRevoke, CanaryStages: []uint8{1, 10, 100}, PauseDuration: pause, Total: 20}))
		for stage, want := range []uint32{1, 2, 20} {
			r := w.advance()
			if r.Started != want || int(r.Stage) != stage || (r.State == RotationPaused) != (want < 20) {
				t.Fatalf("pause %d, stage %d: %+v", pause, stage, r)
			}
			if w.later(pause + 1); pause == 0 && want < 20 {
				if w.advance().Started != want {
					t.Fatal("it went on by itself")
				}
				w.must(ControlRotation{tok(99), VerbResume})
			}
		}
		if r := w.rotation(); r.State != RotationDone || r.Switched != 20 {
			t.Fatalf("%+v", r)
		}
		if w.stageOf(tok(1), 1) != keys.Retired {
			t.Errorf("a drill made the old key %s", w.stageOf(tok(1), 1))
		}
	}
}

func TestRotationIsPausedAbortedAndTakenBack(t *testing.T) {
	w := manyOf(t, 20)
	w.must(start1(RotationSpec{Scope: RotationScope{All: true}, Emergency: true, CanaryStages: []uint8{50, 100}, Total: 20}))
	w.must(ControlRotation{tok(99), VerbPause})
	if r := w.advance(); r.Started != 0 || r.State != RotationPaused {
		t.Fatalf("paused: %+v", r)
	}
	w.must(ControlRotation{tok(99), VerbResume})
	if r := w.advance(); r.Started != 10 {
		t.Fatalf("%+v", r)
	}
	w.must(ControlRotation{tok(99), VerbAbort})
	w.refuse(ControlRotation{tok(99), VerbResume}, apply.KindConflict, "id", "aborted")
	if r := w.advance(); r.Started != 10 || r.State != RotationAborted {
		t.Fatalf("aborted: %+v", r)
	}
	w.later(3600)
	w.must(ControlRotation{tok(99), VerbRollback})
	r := w.advance()
	if r.State != RotationDone || !r.RollingBack || r.RolledBack != 10 || r.NotRolledBack != 0 {
		t.Fatalf("taken back: %+v", r)
	}
	back, rest := 0, 0
	for d := range w.m.Domains(ID{}) {
		switch r.Outcome(d) {
		case OutcomeRolledBack:
			back++
		case OutcomeOutstanding:
			rest++
		}
		if w.stageOf(d.ID, 1) != keys.Active {
			t.Fatalf("%s: the first key is %s", d.Name.Host(), w.stageOf(d.ID, 1))
		}
	}
	if back != 10 || rest != 10 {
		t.Errorf("%d taken back, %d never begun", back, rest)
	}
	w.checkIndexes()
}

func TestRollbackOfAFleetAfterTheWindowKeepsTheNewKeys(t *testing.T) {
	w := manyOf(t, 3)
	w.must(start1(RotationSpec{Scope: RotationScope{All: true}, Emergency: true, Total: 3}))
	w.advance()
	w.later(2 * day)
	w.must(ControlRotation{tok(99), VerbRollback})
	if r := w.advance(); r.NotRolledBack != 3 || r.RolledBack != 0 || r.State != RotationDone {
		t.Errorf("%+v", r)
	}
	w.must(DeleteDomain{ID: tok(1)})
	if got := w.outcomeOf(tok(1)); got == OutcomeReplaced {
		t.Errorf("the key of a domain that leaves is %s", got)
	}
}

// outcomeOf is what a rotation came to for one domain.
func (w *world) outcomeOf(id ID) string {
	w.t.Helper()
	return w.rotation().Outcome(w.domain(id))
}

// TestRollbackOfAFleetLeavesDomainsThatWereRotatedSince, as what it brought signs no more.
func TestRollbackOfAFleetLeavesDomainsThatWereRotatedSince(t *testing.T) {
	w := manyOf(t, 3)
	w.must(start1(RotationSpec{Scope: RotationScope{All: true}, Emergency: true, Total: 3}))
	w.advance()
	w.refill()
	w.later(3 * 3600)
	w.must(RotateKeys{Domain: tok(1), To: RotateEmergency, OldKeyAction: keys.ActionRetire})
	if w.stageOf(tok(1), 3) != keys.Active || w.outcomeOf(tok(1)) != OutcomeSwitched {
		t.Fatalf("the emergency did not switch: %s, %s", w.stageOf(tok(1), 3), w.outcomeOf(tok(1)))
	}
	w.must(ControlRotation{tok(99), VerbRollback})
	if r := w.advance(); r.State != RotationDone || r.RolledBack != 2 || r.NotRolledBack != 1 {
		t.Errorf("%+v", r)
	}
	if w.stageOf(tok(1), 3) != keys.Active || w.outcomeOf(tok(1)) != OutcomeReplaced || w.outcomeOf(tok(2)) != OutcomeRolledBack {
		t.Errorf("the key of the later emergency is %s; outcomes %s and %s", w.stageOf(tok(1), 3), w.outcomeOf(tok(1)), w.outcomeOf(tok(2)))
	}
	w.checkIndexes()
}

func TestDomainsThatAreAddedLaterAreInNoRotation(t *testing.T) {
	for what, scope := range map[string]RotationScope{"all": {All: true}, "tenant": {Tenant: "acme"}, "pool": {Pool: "default"}} {
		w := manyOf(t, 2)
		w.must(start1(RotationSpec{Scope: scope, Emergency: true, CanaryStages: []uint8{50, 100}, Total: 2}))
		w.advance()
		w.later(60)
		w.prove(w.claim(7, "late.customer.test", "acme"))
		w.must(StepKey{Domain: tok(7), Step: keys.Step{Kind: keys.StepConfirm, Algorithm: keys.RSA2048, KeyID: 2}})
		w.must(ControlRotation{tok(99), VerbResume})
		if r := w.advance(); r.State != RotationDone || r.Started != 2 || w.stageOf(tok(7), 1) != keys.Active {
			t.Errorf("%s: the first key of the domain that came later is %s; %+v", what, w.stageOf(tok(7), 1), r)
		}
	}
}

// TestDomainsStayInTheRotationOfThePoolThatTheyLeave, before their turn and after, and those
// that come to the pool meanwhile have no part in it.
func TestDomainsStayInTheRotationOfThePoolThatTheyLeave(t *testing.T) {
	w := manyOf(t, 6)
	w.must(platform.PutPool{ID: "other", Spec: spec()})
	move := func(n uint64, pool string) { w.must(PatchDomain{ID: tok(n), Pool: &pool}) }
	move(6, "other")
	w.later(60)
	w.must(start1(RotationSpec{Scope: RotationScope{Pool: "default"}, Emergency: true, CanaryStages: []uint8{20, 100}, Total: 5}))
	w.advance()
	w.later(60)
	move(6, "default")
	for n := range uint64(4) { // one has had its turn at most
		move(n+1, "other")
	}
	move(4, "default") // and comes back
	again, err := ReadSnapshot(bytes.NewReader(snapshot(t, w.m)))
	if err != nil {
		t.Fatal(err)
	}
	w.m = again
	w.must(ControlRotation{tok(99), VerbResume})
	if r := w.advance(); r.State != RotationDone || r.Switched != 5 || r.Started != 5 {
		t.Errorf("%+v", r)
	}
	walked := 0
	for d := range w.m.DomainsInRotation(w.rotation(), ID{}, &walked) {
		if d.ID == tok(6) || w.outcomeOf(d.ID) != OutcomeSwitched {
			t.Errorf("%s: %s", d.Name.Host(), w.outcomeOf(d.ID))
		}
	}
	if w.stageOf(tok(6), 1) != keys.Active {
		t.Error("a domain that came later was rotated")
	}
	w.must(ControlRotation{tok(99), VerbRollback})
	if r := w.advance(); r.RolledBack != 5 || r.NotRolledBack != 0 {
		t.Errorf("taken back: %+v", r)
	}
	w.checkIndexes()
}

func TestRotationsThatCannotBeAreRefused(t *testing.T) {
	w := manyOf(t, 2)
	all := RotationScope{All: true}
	for says, c := range map[string]struct {
		spec  RotationSpec
		kind  apply.RejectionKind
		field string
	}{
		"0 are given":               {RotationSpec{}, apply.KindInvalid, "scope"},
		"2 are given":               {RotationSpec{Scope: RotationScope{All: true, Pool: "default"}}, apply.KindInvalid, "scope"},
		"no tenant":                 {RotationSpec{Scope: RotationScope{Tenant: "nobody"}}, apply.KindNotFound, "scope.tenant"},
		"no pool":                   {RotationSpec{Scope: RotationScope{Pool: "nowhere"}}, apply.KindNotFound, "scope.pool"},
		"no domain":                 {RotationSpec{Scope: RotationScope{Domains: []ID{tok(77)}}}, apply.KindNotFound, "scope.domains"},
		"in order":                  {RotationSpec{Scope: RotationScope{Domains: []ID{tok(1), tok(1)}}}, apply.KindInvalid, "scope.domains"},
		"at most 5000":              {RotationSpec{Scope: RotationScope{Domains: make([]ID, maxRotationList+1)}}, apply.KindInvalid, "scope.domains"},
		"only in an emergency: set": {RotationSpec{Scope: all, OldKeyAction: keys.ActionRevoke}, apply.KindInvalid, "old"},
		"only in an emergency, and": {RotationSpec{Scope: all, StoreCompromised: true}, apply.KindInvalid, "compromised"},
		"not in a drill":            {RotationSpec{Scope: all, StoreCompromised: true, Drill: true}, apply.KindInvalid, "compromised"},
		"the last of them 100":      {RotationSpec{Scope: all, CanaryStages: []uint8{1, 10}}, apply.KindInvalid, "canary"},
		"rise to 100":               {RotationSpec{Scope: all, CanaryStages: []uint8{10, 1, 100}}, apply.KindInvalid, "canary"},
		"want 0 to":                 {RotationSpec{Scope: all, PauseDuration: -1}, apply.KindInvalid, "pause"},
	} {
		w.refuse(start1(c.spec), c.kind, c.field, says)
	}
	w.refuse(ControlRotation{tok(99), VerbPause}, apply.KindNotFound, "id")
	for i := range maxPlainRotations {
		w.must(StartRotation{tok(uint64(200 + i)), RotationSpec{Scope: all, OldKeyAction: keys.ActionRetire}})
		w.must(ControlRotation{tok(uint64(200 + i)), VerbPause})
	}
	w.refuse(start1(RotationSpec{Scope: all}), apply.KindConflict, "scope", "let one end, or abort it")
	w.must(start1(RotationSpec{Scope: all, Emergency: true}))
	w.must(ControlRotation{tok(99), VerbAbort})
	w.must(ControlRotation{tok(99), VerbAbort}) // again
	for i := range 2 * MaxRotations {
		id := tok(uint64(300 + i))
		w.must(StartRotation{id, RotationSpec{Scope: all, Emergency: true, OldKeyAction: keys.ActionRetire}})
		w.must(ControlRotation{id, VerbAbort})
	}
	kept := 0
	for range w.m.Rotations().All() {
		kept++
	}
	if _, ok := w.m.Rotations().Get(tok(200)); kept != MaxRotations || !ok {
		t.Errorf("%d are kept; one under way among them: %t", kept, ok)
	}
}

// A tenant's token can neither pause all places, so that an emergency of everybody's is
// refused, nor push out the rotations of others.
func TestTenantHoldsNoPlacesOfOthersRotations(t *testing.T) {
	w := manyOf(t, 1)
	for i, scope := range []accounts.Scope{"tenant:acme", "tenant:acme", "tenant:zeta"} {
		w.must(accounts.AddAccessToken{Token: accounts.AccessToken{ID: fmt.Sprint("t", i), Hash: [32]byte{byte(i + 1)}, Scope: scope}})
	}
	all := RotationSpec{Scope: RotationScope{All: true}, Emergency: true, OldKeyAction: keys.ActionRetire}
	own := RotationSpec{Scope: RotationScope{Tenant: "acme"}, Emergency: true, OldKeyAction: keys.ActionRetire, CanaryStages: []uint8{1, 100}}
	w.must(StartRotation{tok(200), all})
	w.must(ControlRotation{tok(200), VerbAbort})
	for i := range maxTenantRotations {
		w.who.Actor = fmt.Sprint("t", i%2)
		w.must(StartRotation{tok(uint64(300 + i)), own})
	}
	w.refuse(StartRotation{tok(400), own}, apply.KindConflict, "scope", `tenant "acme"`, "at most 4", "abort it")
	w.who.Actor = "t2"
	w.must(StartRotation{tok(401), all})
	w.who.Actor = "t0"
	for i := range 2 * MaxRotations {
		w.must(ControlRotation{tok(uint64(300 + i)), VerbAbort})
		w.must(StartRotation{tok(uint64(300 + i + maxTenantRotations)), own})
	}
	w.who.Actor = "an admin's"
	w.must(StartRotation{tok(402), all})
	for _, id := range []ID{tok(200), tok(401), tok(402)} {
		if _, ok := w.m.Rotations().Get(id); !ok {
			t.Errorf("rotation %s of somebody else is forgotten", id)
		}
	}
	kept := 0
	for range w.m.Rotations().All() {
		kept++
	}
	if kept != 3+maxTenantRotations {
		t.Errorf("%d rotations are kept", kept)
	}
}

// Many accounts together neither keep the platform from an emergency, nor push out its rotations.
func TestManyTenantsHoldNoPlacesOfThePlatformsRotations(t *testing.T) {
	w := manyOf(t, 1)
	everybody := RotationSpec{Scope: RotationScope{All: true}, OldKeyAction: keys.ActionRetire}
	w.must(StartRotation{tok(200), everybody})
	w.must(ControlRotation{tok(200), VerbAbort})
	start := func(i, n int, total uint32) StartRotation {
		tenant := fmt.Sprint("free", i)
		return StartRotation{tok(uint64(1000 + 10*i + n)), RotationSpec{Scope: RotationScope{Tenant: tenant}, Emergency: n > 0, OldKeyAction: keys.ActionRetire, CanaryStages: []uint8{1, 100}, Total: total}}
	}
	account := func(i int) {
		tenant := fmt.Sprint("free", i)
		w.who.Actor = ""
		w.must(accounts.AddTenant{ID: tenant})
		w.must(accounts.AddAccessToken{Token: accounts.AccessToken{ID: tenant, Hash: [32]byte{byte(i + 1)}, Scope: accounts.Scope("tenant:" + tenant)}})
		w.who.Actor = tenant
	}
	account(0)
	large := w.must(start(0, 1, 300))
	for i := 1; i < MaxRotations; i++ {
		account(i)
		for n := range maxTenantRotations {
			c := start(i, n, 2)
			if r := w.do(c); r.Rejection == nil && i%2 == 0 {
				w.must(ControlRotation{c.ID, VerbAbort})
			}
		}
	}
	account(MaxRotations)
	w.must(start(MaxRotations, 1, 1)) // one with little left to do made way
	if r, ok := w.m.Rotations().Get(large.ID); !ok || r.HasEnded() {
		t.Error("the rotation of an agency ended because strangers have many")
	}
	w.who.Actor = ""
	for i := range MaxRotations + 1 {
		w.must(accounts.RevokeAccessToken{ID: fmt.Sprint("free", i)})
	}
	w.who.Actor = "an admin's"
	for i := range maxPlainRotations {
		w.must(StartRotation{tok(uint64(300 + i)), everybody})
	}
	everybody.Emergency = true
	w.must(StartRotation{tok(400), everybody})
	for _, id := range []ID{tok(200), tok(300), tok(400)} {
		if _, ok := w.m.Rotations().Get(id); !ok {
			t.Errorf("the platform's rotation %s is forgotten", id)
		}
	}
}

// Two accounts that pause emergencies for ever keep nobody from a planned rotation.
func TestPausedEmergenciesOfStrangersLeavePlacesForPlannedRotations(t *testing.T) {
	w := manyOf(t, 1)
	const strangers = MaxRotations / maxTenantRotations
	for i := range strangers + 1 {
		tenant := fmt.Sprint("free", i)
		w.who.Actor = ""
		w.must(accounts.AddTenant{ID: tenant})
		w.must(accounts.AddAccessToken{Token: accounts.AccessToken{ID: tenant, Hash: [32]byte{byte(i + 1)}, Scope: accounts.Scope("tenant:" + tenant)}})
		w.who.Actor = tenant
		spec := RotationSpec{Scope: RotationScope{Tenant: tenant}, Emergency: i < strangers, OldKeyAction: keys.ActionRetire, CanaryStages: []uint8{1, 100}}
		for n := range maxTenantRotations {
			c := StartRotation{tok(uint64(1000 + 10*i + n)), spec}
			w.must(c)
			if i < strangers {
				w.must(ControlRotation{c.ID, VerbPause})
			}
		}
	}
	open := 0
	for r := range w.m.Rotations().All() {
		if !r.HasEnded() {
			open++
		}
	}
	if open > MaxRotations/2 {
		t.Errorf("tenants have %d of %d places", open, MaxRotations)
	}
}

// TestRotationSumsUntilWhenOldKeysAreExposed says the latest time that any domain
// alone would have been told.
func TestRotationSumsUntilWhenOldKeysAreExposed(t *testing.T) {
	policy := spec().Policy
	retires := int64((policy.SignerCacheTTL + policy.RetireInterval) / time.Second)
	for action, after := range map[keys.OldKeyAction]int64{keys.ActionRevoke: 0, keys.ActionRevokeWhenSwitched: int64(keys.DefaultPolicy().EmergencyTimeout.Seconds()), keys.ActionRetire: retires} {
		w := manyOf(t, 4)
		w.must(start1(RotationSpec{Scope: RotationScope{All: true}, Emergency: true, OldKeyAction: action, CanaryStages: []uint8{50, 100}, Total: 4}))
		first := w.at
		if r := w.advance(); r.ExposedUntil != first+after+keys.TTLLong {
			t.Errorf("%s: exposed until %d, want %d", action, r.ExposedUntil, first+after+keys.TTLLong)
		}
		w.later(600)
		w.must(ControlRotation{tok(99), VerbResume})
		w.advance()
		latest := int64(0)
		for d := range w.m.Domains(ID{}) {
			latest = max(latest, d.Ring().ExposedUntil(1, policy))
		}
		if r := w.rotation(); r.ExposedUntil != w.at+after+keys.TTLLong || r.ExposedUntil != latest {
			t.Errorf("%s: exposed until %d, the latest domain until %d", action, r.ExposedUntil, latest)
		}
	}
}

func TestKeyThatIsPutOffExposesItsRotationForLonger(t *testing.T) {
	for what, scope := range map[string]RotationScope{"all": {All: true}, "tenant": {Tenant: "acme"}, "list": {Domains: []ID{tok(1)}}} {
		w := manyOf(t, 2)
		w.must(start1(RotationSpec{Scope: scope, Emergency: true, OldKeyAction: keys.ActionRetire, Total: 2}))
		planned := w.advance().ExposedUntil
		w.later(planned - keys.TTLLong - w.at)
		w.must(StepKey{Domain: tok(1), Step: keys.Step{
			Kind: keys.StepRevoke, Algorithm: keys.RSA2048, KeyID: 1, Usage: &keys.Usage{Complete: true, LastQueryAt: w.at - 60},
		}})
		k, _ := w.domain(tok(1)).Ring().KeyByID(1)
		if r := w.rotation(); k.InUseUntil <= w.at || r.ExposedUntil != k.InUseUntil+keys.TTLLong {
			t.Errorf("%s: is retired until %d, exposed until %d, planned %d", what, k.InUseUntil, r.ExposedUntil, planned)
		}
	}
}

func TestRotationCountsOlderKeysRevokedForTheirSlots(t *testing.T) {
	w := manyOf(t, 4) // two in slots
	w.must(start1(RotationSpec{Scope: RotationScope{All: true}, Emergency: true, OldKeyAction: keys.ActionRetire, Total: 4}))
	w.advance()
	w.later(3 * 3600)
	w.refill()
	w.later(3 * 3600)
	w.refill()
	second := StartRotation{tok(98), RotationSpec{Scope: RotationScope{All: true}, Emergency: true, OldKeyAction: keys.ActionRetire, Total: 4}}
	w.must(second)
	w.must(AdvanceRotation{tok(98)})
	r, _ := w.m.Rotations().Get(tok(98))
	if w.rotation().RevokedForSlot != 0 || r.RevokedForSlot != 2 || w.stageOf(tok(2), 1) != keys.Revoked || w.stageOf(tok(1), 1) != keys.Retired {
		t.Errorf("%d older keys revoked, first rotation %d; %s and %s", r.RevokedForSlot, w.rotation().RevokedForSlot, w.stageOf(tok(2), 1), w.stageOf(tok(1), 1))
	}
}

func BenchmarkRotationApply(b *testing.B) {
	w := manyOf(b, rotateShare)
	w.must(start1(RotationSpec{Scope: RotationScope{All: true}, Emergency: true, OldKeyAction: keys.ActionRevoke, Total: rotateShare}))
	one := []Entry{{At: w.at, Actor: "rotator", Command: AdvanceRotation{tok(99)}}}
	b.ReportAllocs()
	for b.Loop() {
		w.m.Apply(w.index+1, one)
	}
	b.ReportMetric(float64(b.Elapsed().Microseconds())/float64(b.N)/rotateShare, "µs/domain")
}

// A stage holds and goes on by itself after a while, unless somebody says to stop.
func TestPauseEndsTheHoldBetweenStages(t *testing.T) {
	w := manyOf(t, 20)
	w.must(start1(RotationSpec{Scope: RotationScope{All: true}, Emergency: true, CanaryStages: []uint8{10, 100}, PauseDuration: 600, Total: 20}))
	if r := w.advance(); r.Started != 2 || r.PausedAt == 0 {
		t.Fatalf("%+v", r)
	}
	w.must(ControlRotation{tok(99), VerbPause})
	w.later(day)
	if r := w.advance(); r.Started != 2 || r.State != RotationPaused {
		t.Fatalf("paused: %+v", r)
	}
	w.must(ControlRotation{tok(99), VerbResume})
	if r := w.advance(); r.Started != 20 || r.State != RotationDone {
		t.Errorf("resumed: %+v", r)
	}
}

// TestWayBackThatWasAbortedGoesOn when it is asked for again.
func TestWayBackThatWasAbortedGoesOn(t *testing.T) {
	w := manyOf(t, 3)
	w.must(start1(RotationSpec{Scope: RotationScope{All: true}, Emergency: true, Total: 3}))
	w.advance()
	w.must(ControlRotation{tok(99), VerbRollback})
	w.must(ControlRotation{tok(99), VerbAbort})
	if r := w.advance(); r.State != RotationAborted || r.RolledBack != 0 {
		t.Fatalf("%+v", r)
	}
	w.must(ControlRotation{tok(99), VerbRollback})
	if r := w.advance(); r.State != RotationDone || r.RolledBack != 3 {
		t.Errorf("%+v", r)
	}
}

// An emergency that revokes has no way back.
func TestRotationThatRevokedIsNotRolledBack(t *testing.T) {
	w := manyOf(t, 3)
	w.who.Reason = "leaked"
	w.must(start1(RotationSpec{Emergency: true, OldKeyAction: keys.ActionRevoke, Scope: RotationScope{All: true}}))
	w.refuse(ControlRotation{tok(99), VerbRollback}, apply.KindConflict, "id", "revoked key never signs again")
}
