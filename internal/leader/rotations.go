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
	// fleetFlight is how many entries of a rotation of many domains are under way at
	// once: while one is applied the next is replicated.
	maxBulkProposalsInFlight = 3
	// fleetPause is how long a rotation rests whose entries are not committed.
	bulkRetryDelay = 200 * time.Millisecond
)

// runFleet carries rotations of many domains forward, except planned ones. It
// has a goroutine of its own, because an emergency must not wait behind a round
// that makes keys. All it decides is when to propose: how many domains an entry
// rotates, and where a stage ends, the machine says.
func (r *rotator) runBulkRotations() {
	for {
		changed := r.term.Node.Changed()
		if r.advanceBulkRotations() && r.term.ctx.Err() == nil {
			continue
		}
		delay := r.term.MaxRoundInterval
		if len(r.term.Node.State().Rotations().DueIDs(math.MaxInt64)) > 0 {
			delay = max(bulkRetryDelay, r.term.MinRoundInterval) // what is due later is due by time alone
		}
		select {
		case <-changed:
		case <-time.After(delay):
		case <-r.term.ctx.Done():
			return
		}
	}
}

// advanceAll moves every rotation that is due by some entries, the oldest first,
// and says whether any was.
func (r *rotator) advanceBulkRotations() bool {
	advanced := false
	for rotation := range r.term.Node.State().Rotations().All() {
		if !r.isBulkRotationDue(rotation.ID) {
			continue
		}
		if !r.advanceBulkRotation(rotation.ID) {
			r.term.sleep(bulkRetryDelay)
			return false
		}
		advanced = true
	}
	return advanced
}

// fleetDue says whether a rotation goes on now. While no clock serves an emergency does,
// at machine time, as one of a single domain: standbys that are ready are ready.
func (r *rotator) isBulkRotationDue(id state.ID) bool {
	st := r.term.Node.State()
	rotation, ok := st.Rotations().Get(id)
	if !ok || rotation.IsPlanned() {
		return false
	}
	if r.term.Node.ClockTrusted() {
		return rotation.IsDue(max(r.term.Now().Unix(), st.Time()))
	}
	return rotation.Emergency && !rotation.Drill && rotation.IsDue(st.Time())
}

// advance proposes entries side by side until the rotation is no longer due: one
// too many does nothing. It says whether all were committed.
func (r *rotator) advanceBulkRotation(id state.ID) bool {
	if before, ok := r.term.Node.State().Rotations().Get(id); ok {
		defer r.recheckRotatedDomains(before)
	}
	var wg sync.WaitGroup
	var mu sync.Mutex
	committed := true
	for range maxBulkProposalsInFlight {
		wg.Go(func() {
			for r.term.ctx.Err() == nil {
				if !r.isBulkRotationDue(id) {
					return
				}
				ctx, cancel := context.WithTimeout(r.term.ctx, proposeTimeout)
				_, _, err := r.term.Node.Propose(ctx, cluster.Actor{ID: "rotator"}, state.AdvanceRotation{ID: id})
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

// beginPlanned lets planned rotations begin with more domains, and says whether any did. Each switch waits for
// a check. So they begin with no more while enough switches wait: find has counted these a moment ago.
func (r *rotator) advancePlannedRotations(st state.State) bool {
	if r.term.dnsChecksEnabled(st) && r.term.dnsChecker.hasSwitchBacklog() {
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

// checkAgain checks the domains that a rotation has handled since: they went by their last checks.
func (r *rotator) recheckRotatedDomains(before *state.BulkRotation) {
	st := r.term.Node.State()
	after, ok := st.Rotations().Get(before.ID)
	if !ok || after.RollingBack != before.RollingBack || !r.term.dnsChecksEnabled(st) {
		return
	}
	var list []state.ID
	scanned := 0
	for d := range st.DomainsInRotation(after, before.LastDomainID(), &scanned) {
		if last := after.LastDomainID(); !after.ScanDone && string(d.ID[:]) > string(last[:]) {
			break
		}
		list = append(list, d.ID)
	}
	r.term.dnsChecker.recheck(list)
}
