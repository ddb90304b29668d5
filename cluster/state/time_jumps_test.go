package state

import (
	"testing"

	"authd/cluster/state/apply"
	"authd/keys"
	"authd/zone"
)

// jump makes cluster time jump forward by the given number of seconds.
func (f *fixture) jump(seconds int64) {
	f.mustApply(AdvanceTime{To: f.now + seconds})
	f.now = f.st.Time()
}

func TestTimeJumpDoesNotShortenDeletion(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
	f.mustApply(DeleteDomain{ID: testID(1)})
	f.jump(100 * day)
	f.mustApply(ExpireDomain{ID: testID(1)})
	if remaining := f.domain(testID(1)).DeleteAt - f.now; remaining < 16*day-60 || remaining > 16*day {
		t.Errorf("after a jump, the domain is deleted in %d s, want 16 days", remaining)
	}
}

func TestTimeJumpDoesNotActivateFreshStandby(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
	f.confirmKeysPropagated(testID(1))
	f.mustApply(RotateKeys{Domain: testID(1), To: RotateToNext})
	f.mustApply(f.commandForTask(f.duePublishTask(testID(1))))
	f.confirmKeysPropagated(testID(1))
	standby, _ := f.domain(testID(1)).Ring().StandbyKey(keys.RSA2048)
	activate := StepKey{Domain: testID(1), Step: keys.Step{Kind: keys.StepActivate, Algorithm: keys.RSA2048, KeyID: standby.ID}}
	f.jump(200 * day)
	f.mustReject(activate, apply.KindTooEarly, "key", "the clock has jumped")
	f.advanceClock(standby.PublishInterval)
	f.mustApply(activate)
}

func TestRecordedTimeJumpsAreBounded(t *testing.T) {
	f := newFixture(t)
	start := f.now
	for range 3 * maxTimeJumps {
		f.jump(100)
	}
	if n, seconds := len(f.st.tables().timeJumps), f.st.UnmeasuredSince(start); n != maxTimeJumps || seconds != 300*maxTimeJumps {
		t.Errorf("state has %d jumps of %d s in total, want %d of %d s", n, seconds, maxTimeJumps, 300*maxTimeJumps)
	}
	f.advanceClock(timeJumpRetention + 1)
	f.jump(100)
	if n := len(f.st.tables().timeJumps); n != 1 {
		t.Errorf("after the retention period, state has %d jumps, want 1", n)
	}
}

// The clock of a new cluster may be ahead, so the age of a backup must not shorten any wait.
func TestBackupAgeIsUnmeasuredInNewCluster(t *testing.T) {
	withHistory := func(st State, entryID uint64) State {
		tables := st.tables().fork()
		tables.position = LogPosition{Index: 1, Term: 1, EntryID: entryID, TermID: entryID}
		return State{t: tables}
	}
	f := newFixture(t)
	start := f.now
	f.jump(day)
	backup := withHistory(f.st, 1)
	f.advanceClock(100 * day)
	f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
	for entryID, wantDays := range map[uint64]int64{1: 1, 2: 101} {
		live := withHistory(f.st, entryID)
		if days := mustRestore(t, backup, live, live).UnmeasuredSince(start) / day; days != wantDays {
			t.Errorf("after restoring history 1 into history %d, %d days are unmeasured, want %d", entryID, days, wantDays)
		}
	}
}
