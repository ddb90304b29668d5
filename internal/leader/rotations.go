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
	fleetFlight = 3
	// fleetPause is how long a rotation rests whose entries are not committed.
	fleetPause = 200 * time.Millisecond
)

// runFleet carries rotations of many domains forward, except planned ones. It
// has a goroutine of its own, because an emergency must not wait behind a round
// that makes keys. All it decides is when to propose: how many domains an entry
// rotates, and where a stage ends, the machine says.
func (r *rotator) runFleet() {
	for {
		changed := r.term.Node.Changed()
		if r.advanceAll() && r.term.ctx.Err() == nil {
			continue
		}
		pause := r.term.MaxRoundInterval
		if len(r.term.Node.State().Rotations().DueIDs(math.MaxInt64)) > 0 {
			pause = max(fleetPause, r.term.MinRoundInterval) // what is due later is due by time alone
		}
		select {
		case <-changed:
		case <-time.After(pause):
		case <-r.term.ctx.Done():
			return
		}
	}
}

// advanceAll moves every rotation that is due by some entries, the oldest first,
// and says whether any was.
func (r *rotator) advanceAll() bool {
	moved := false
	for rotation := range r.term.Node.State().Rotations().All() {
		if !r.fleetDue(rotation.ID) {
			continue
		}
		if !r.advance(rotation.ID) {
			r.term.sleep(fleetPause)
			return false
		}
		moved = true
	}
	return moved
}

// fleetDue says whether a rotation goes on now. While no clock serves an emergency does,
// at machine time, as one of a single domain: standbys that are ready are ready.
func (r *rotator) fleetDue(id state.ID) bool {
	m := r.term.Node.State()
	rotation, ok := m.Rotations().Get(id)
	if !ok || rotation.IsPlanned() {
		return false
	}
	if r.term.Node.ClockTrusted() {
		return rotation.IsDue(max(r.term.Now().Unix(), m.Time()))
	}
	return rotation.Emergency && !rotation.Drill && rotation.IsDue(m.Time())
}

// advance proposes entries side by side until the rotation is no longer due: one
// too many does nothing. It says whether all were committed.
func (r *rotator) advance(id state.ID) bool {
	if before, ok := r.term.Node.State().Rotations().Get(id); ok {
		defer r.checkAgain(before)
	}
	var flight sync.WaitGroup
	var mu sync.Mutex
	good := true
	for range fleetFlight {
		flight.Go(func() {
			for r.term.ctx.Err() == nil {
				if !r.fleetDue(id) {
					return
				}
				ctx, cancel := context.WithTimeout(r.term.ctx, writeTime)
				_, _, err := r.term.Node.Propose(ctx, cluster.Actor{ID: "rotator"}, state.AdvanceRotation{ID: id})
				cancel()
				if err != nil {
					mu.Lock()
					good = false
					mu.Unlock()
					return
				}
			}
		})
	}
	flight.Wait()
	return good
}

// beginPlanned lets planned rotations begin with more domains, and says whether any did. Each switch waits for
// a check. So they begin with no more while enough switches wait: find has counted these a moment ago.
func (r *rotator) beginPlanned(m state.State) bool {
	if r.term.checksDNS(m) && r.term.dnsChecks.crowded() {
		return false
	}
	var next []state.Command
	for rotation := range m.Rotations().All() {
		if rotation.IsPlanned() && rotation.IsDue(max(r.term.Now().Unix(), m.Time())) {
			next = append(next, state.AdvanceRotation{ID: rotation.ID})
		}
	}
	return len(next) > 0 && slices.ContainsFunc(r.send(next), func(result state.Result) bool { return result.Changed })
}

// checkAgain checks the domains that a rotation has handled since: they went by their last checks.
func (r *rotator) checkAgain(since *state.BulkRotation) {
	m := r.term.Node.State()
	now, ok := m.Rotations().Get(since.ID)
	if !ok || now.RollingBack != since.RollingBack || !r.term.checksDNS(m) {
		return
	}
	var list []state.ID
	walked := 0
	for d := range m.DomainsInRotation(now, since.LastDomainID(), &walked) {
		if last := now.LastDomainID(); !now.ScanDone && string(d.ID[:]) > string(last[:]) {
			break
		}
		list = append(list, d.ID)
	}
	r.term.dnsChecks.again(list)
}
