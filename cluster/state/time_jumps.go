package state

import (
	"slices"

	"authd/cluster/state/apply"
	"authd/keys"
)

// Cluster time normally advances with the leader's monotonic clock. It jumps when the cluster
// follows its wall clocks across an interval that no node has measured, such as an outage of all
// nodes. The wall clocks may be wrong, so such an interval never counts toward the waits that keep
// mail verifiable.

// AdvanceTime is the command that makes cluster time jump forward to To, in Unix seconds. It
// changes nothing if that time has been reached.
type AdvanceTime struct {
	To int64 `cbor:"1,keyasint"`
}

func (AdvanceTime) Code() apply.Code { return 62 }

// A timeJump is an unmeasured interval of the given length that ended at End, in Unix seconds.
type timeJump struct {
	End     int64 `cbor:"1,keyasint"`
	Seconds int64 `cbor:"2,keyasint"`
}

const (
	// maxTimeJumps limits the recorded jumps. Beyond it, the two oldest are merged, which can only
	// lengthen a wait.
	maxTimeJumps = 64
	// timeJumpRetention is the measured time, in seconds, after which a jump is forgotten. It is
	// longer than any wait that a policy allows.
	timeJumpRetention = 70 * 24 * 3600
)

// advanceTime records a jump and sets cluster time to its end.
func (w clusterRules) advanceTime(c AdvanceTime) Result {
	if c.To <= w.time {
		return resultUnchanged
	}
	w.recordTimeJump(timeJump{End: c.To, Seconds: c.To - w.time})
	w.time = c.To
	return resultChanged
}

// recordTimeJump adds jump to the recorded ones, and forgets those that no longer matter.
func (w *writer) recordTimeJump(jump timeJump) {
	jumps := slices.DeleteFunc(slices.Clone(w.timeJumps), func(j timeJump) bool {
		return w.time-j.End-w.unmeasuredSince(j.End) > timeJumpRetention
	})
	if len(jumps) == maxTimeJumps {
		jumps[1].Seconds += jumps[0].Seconds
		jumps = jumps[1:]
	}
	w.timeJumps = append(jumps, jump)
}

// carryOverTimeJumps records in w, a backup, the unmeasured time between it and live. Unless the
// backup is from the history of live, only a wall clock vouches for its age.
func (w *writer) carryOverTimeJumps(live State) {
	switch {
	case w.position.Index <= live.LogPosition().Index && !live.Contradicts(w.position):
		w.timeJumps = live.tables().timeJumps
	case live.Time() > w.time:
		w.recordTimeJump(timeJump{End: live.Time(), Seconds: live.Time() - w.time})
	}
}

// UnmeasuredSince returns the number of seconds that cluster time has jumped since the Unix time at.
func (st State) UnmeasuredSince(at int64) int64 { return st.tables().unmeasuredSince(at) }

func (t *tables) unmeasuredSince(at int64) (seconds int64) {
	for _, j := range t.timeJumps {
		if j.End > at {
			seconds += j.Seconds
		}
	}
	return seconds
}

// discountTimeJumps keeps a scheduled step from relying on unmeasured time. It rejects the
// activation of a standby whose record caches may not have yet, and returns a revocation with the
// information that postpones it.
func (t *tables) discountTimeJumps(d *Domain, ring keys.Ring, step keys.Step) (keys.Step, *apply.Rejection) {
	k, _ := ring.KeyByID(step.KeyID)
	switch {
	case step.Kind == keys.StepActivate && k.Stage == keys.Standby:
		unmeasured := t.unmeasuredSince(k.ServedByAllAt)
		if ready := k.ServedByAllAt + k.PublishInterval + unmeasured; unmeasured > 0 && ready > t.time {
			return step, apply.TooEarly("key", ready, "the clock has jumped, so resolvers may not see key %s of %s yet", apply.Quote(k.Selector), apply.QuoteName(d.Name))
		}
	case step.Kind == keys.StepRevoke && step.Usage != nil:
		usage := *step.Usage
		usage.UnmeasuredSeconds = t.unmeasuredSince(k.RetiredAt)
		step.Usage = &usage
	}
	return step, nil
}

// measuredDeletionTime returns the earliest time at which the keys of d, which is scheduled for
// deletion, have been published for long enough in measured time. It returns 0 if cluster time has
// not jumped since the deletion began.
func (t *tables) measuredDeletionTime(d *Domain) int64 {
	ring := d.Ring()
	unmeasured := t.unmeasuredSince(ring.DeletingSince)
	if ring.DeletingSince == 0 || unmeasured == 0 {
		return 0
	}
	return ring.AllRevocableAt(t.rotationPolicy(d)) + unmeasured
}
