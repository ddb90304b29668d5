package leader

import (
	"context"
	"math"
	"slices"
	"sync"
	"time"

	"authd/cluster"
	"authd/cluster/state"
)

const (
	// maxBulkRotationProposals is how many log entries of a bulk rotation are proposed
	// concurrently, so that one is replicated while another is applied.
	maxBulkRotationProposals = 3
	// bulkRotationRetryDelay is the delay after a bulk rotation's entries have failed to commit.
	bulkRotationRetryDelay = 200 * time.Millisecond
)

// runBulkRotations advances all bulk rotations except planned ones, until the term ends. It has its
// own goroutine, because an emergency must not wait behind a round that generates keys. It only
// decides when to propose. The state machine decides how many domains an entry rotates and where a
// stage ends.
func (r *rotator) runBulkRotations() {
	for {
		changed := r.term.Node.StateChanged()
		if r.advanceBulkRotations() && r.term.ctx.Err() == nil {
			continue
		}
		delay := r.term.MaxRotatorRoundInterval
		if len(r.term.Node.State().Rotations().DueIDs(math.MaxInt64)) > 0 {
			delay = max(bulkRotationRetryDelay, r.term.minRoundInterval) // poll, because a rotation can become due without a state change
		}
		select {
		case <-changed:
		case <-time.After(delay):
		case <-r.term.ctx.Done():
			return
		}
	}
}

// advanceBulkRotations advances every bulk rotation that is due, oldest first. It reports whether
// there was one and all proposals were committed.
func (r *rotator) advanceBulkRotations() bool {
	advanced := false
	for rotation := range r.term.Node.State().Rotations().All() {
		if !r.isBulkRotationDue(rotation.ID) {
			continue
		}
		if !r.advanceBulkRotation(rotation.ID) {
			r.term.sleep(bulkRotationRetryDelay)
			return false
		}
		advanced = true
	}
	return advanced
}

// isBulkRotationDue reports whether an unplanned bulk rotation can advance now.
func (r *rotator) isBulkRotationDue(id state.ID) bool {
	st := r.term.Node.State()
	rotation, ok := st.Rotations().Get(id)
	if !ok || rotation.IsPlanned() {
		return false
	}
	return rotation.IsDue(max(r.term.Now().Unix(), st.Time()))
}

// advanceBulkRotation proposes entries concurrently until the rotation is no longer due. A surplus
// entry has no effect. It reports whether all entries were committed.
func (r *rotator) advanceBulkRotation(id state.ID) bool {
	if before, ok := r.term.Node.State().Rotations().Get(id); ok {
		defer r.recheckRotatedDomains(before)
	}
	var wg sync.WaitGroup
	var mu sync.Mutex
	committed := true
	for range maxBulkRotationProposals {
		wg.Go(func() {
			for r.term.ctx.Err() == nil {
				if !r.isBulkRotationDue(id) {
					return
				}
				ctx, cancel := context.WithTimeout(r.term.ctx, proposeTimeout)
				_, _, err := r.term.Node.Propose(ctx, cluster.Actor{ID: "key-rotator"}, state.AdvanceRotation{ID: id})
				cancel()
				if err != nil {
					mu.Lock()
					committed = false
					mu.Unlock()
					return
				}
			}
		})
	}
	wg.Wait()
	return committed
}

// advancePlannedBulkRotations starts more domains in each planned bulk rotation that is due, and
// reports whether anything changed. Every key switch waits for a DNS check, so it does nothing
// while there is a backlog of switches, which findWork has just counted.
func (r *rotator) advancePlannedBulkRotations(st state.State) bool {
	if r.term.dnsChecksEnabled(st) && r.term.dnsChecker.hasKeySwitchBacklog() {
		return false
	}
	var commands []state.Command
	for rotation := range st.Rotations().All() {
		if rotation.IsPlanned() && rotation.IsDue(max(r.term.Now().Unix(), st.Time())) {
			commands = append(commands, state.AdvanceRotation{ID: rotation.ID})
		}
	}
	return len(commands) > 0 && slices.ContainsFunc(r.proposeCommands(commands), func(result state.Result) bool { return result.Changed })
}

// recheckRotatedDomains schedules a DNS check of each domain that a bulk rotation has processed
// since before, because the rotation relied on their last checks.
func (r *rotator) recheckRotatedDomains(before *state.BulkRotation) {
	st := r.term.Node.State()
	after, ok := st.Rotations().Get(before.ID)
	if !ok || after.RollingBack != before.RollingBack || !r.term.dnsChecksEnabled(st) {
		return
	}
	var list []state.ID
	scanned := 0
	for d := range st.DomainsInRotation(after, before.LastScannedDomainID(), &scanned) {
		if last := after.LastScannedDomainID(); !after.ScanDone && string(d.ID[:]) > string(last[:]) {
			break
		}
		list = append(list, d.ID)
	}
	r.term.dnsChecker.scheduleRechecks(list)
}
