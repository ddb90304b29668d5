package leader

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/keys"
	"authd/state"
	"authd/state/platform"
)

const (
	// nodeCheckTimeout limits the wait for the nodes to confirm that they serve a change.
	nodeCheckTimeout = 2 * time.Second
	// maxPropagationWait is how long a name server may hold up new keys before that is an issue.
	maxPropagationWait = 30 * time.Second
)

// A watermarkJob records how far the name servers have followed the log. It does nothing unless a
// key is waiting for them.
type watermarkJob struct {
	*term

	mu           sync.Mutex // guards the fields below
	blocker      error      // why the servers' watermark does not move, or nil
	blockedSince time.Time
}

// record proposes the marks that st lacks, and returns the time until the next round.
func (j *watermarkJob) record(st state.State) time.Duration {
	marks := st.Watermarks()
	var servers, fastest keys.Time
	var blocker error
	if marks.ServersBehind() && st.KeyTime() > marks.Servers.UpTo() {
		servers, fastest, blocker = j.serversUpTo(st)
	}
	if servers > marks.Servers.UpTo() {
		blocker = nil
	}
	j.setBlocker(blocker)

	now := j.Now()
	if c, ok := nextMarks(st, servers, fastest, now); ok {
		j.propose(keyActor, c)
	} else if !marks.ServersBehind() {
		return j.MaxRoundInterval
	}
	// A server can be down for weeks, so ask less and less often.
	waited, _ := j.wait()
	return waited/10 + time.Second - time.Duration(now.Nanosecond())
}

// nextMarks returns the command that records the servers' progress, and whether a key needs it.
func nextMarks(st state.State, servers, fastest keys.Time, now time.Time) (state.RecordWatermarks, bool) {
	marks := st.Watermarks()
	serversMoved := servers > marks.Servers.UpTo()
	fastestMoved := fastest > marks.FastestServer.UpTo() && marks.FastestServer.UpTo() <= marks.LastPublished
	// A state vouches only for the seconds before its own, so the last change needs a later entry.
	needsTick := marks.ServersBehind() && st.KeyTime() <= marks.LastPublished
	canTick := st.KeyTimeAt(now.Unix()) > st.KeyTime()
	c := state.RecordWatermarks{Servers: servers, FastestServer: fastest}
	return c, serversMoved || fastestMoved || needsTick && canTick
}

// serversUpTo returns the key time before which all name servers have every change in st, and an
// error that names a server that is behind. If the nodes are hidden, it also returns that time for
// the best secondary.
func (t *term) serversUpTo(st state.State) (all, fastest keys.Time, blocker error) {
	if blocker = t.checkNodes(t.ctx, st); blocker == nil {
		all = st.KeyTime()
	}
	secondaries := t.secondaryMonitor.progress(st)
	hasDelegated := slices.ContainsFunc(secondaries, func(s secondaryProgress) bool { return s.ServesDelegatedZones })
	for _, s := range secondaries {
		// A later jump of the clock can only make the result earlier.
		upTo := max(0, st.KeyTimeAt(s.syncedUntil))
		if upTo < all {
			all = upTo
			blocker = fmt.Errorf("secondary %s has not transferred them", s.Name)
		}
		servesAllKeys := s.MayBeQueried() && s.ServesDelegatedZones == hasDelegated
		if servesAllKeys && st.PlatformConfig().NodesHidden() {
			fastest = max(fastest, upTo)
		}
	}
	return all, fastest, blocker
}

// checkNodes returns an error unless all nodes that are not marked down serve every change in st.
func (t *term) checkNodes(ctx context.Context, st state.State) error {
	ctx, cancel := context.WithTimeout(ctx, nodeCheckTimeout)
	defer cancel()
	members := t.Serving.List()
	errs := make([]error, len(members))
	var wg sync.WaitGroup
	for i, m := range members {
		wg.Go(func() {
			if err := t.Serving.CheckServed(ctx, m, st); err != nil {
				errs[i] = fmt.Errorf("%s: %w", m.ID, err)
			}
		})
	}
	wg.Wait()
	return cmp.Or(errs...)
}

// A secondaryProgress describes a secondary that resolvers may query now or soon. It has only the
// addresses that count.
type secondaryProgress struct {
	*platform.Secondary
	syncedUntil int64 // cluster time before which it has all changes, or 0
}

// progress returns the secondaries that keys must wait for. One that is moving may appear twice.
func (s *secondaryMonitor) progress(st state.State) (list []secondaryProgress) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for site, sec := range secondariesBySite(st) {
		w := s.watchers[site]
		isJoining := w != nil && w.aboutToJoinNS && !sec.MarkedDown
		if !sec.MayBeQueried() && !isJoining {
			continue
		}
		p := secondaryProgress{Secondary: w.effectiveSecondary(sec)}
		if w != nil {
			if st.PlatformConfig().NodesHidden() {
				p.ZonesNotYetLoaded = nil // a new zone has no other name servers
			}
			p.syncedUntil = w.allZonesSyncedUntil(st, p.Secondary)
		}
		list = append(list, p)
	}
	return list
}

// allZonesSyncedUntil returns the cluster time before which sec has all changes in st. It ignores
// delegated zones that sec rejects, or one customer could hold up the keys of all.
func (w *secondaryWatcher) allZonesSyncedUntil(st state.State, sec *platform.Secondary) int64 {
	until := st.Time()
	for p := range st.PlatformConfig().ZonesTransferredBy(sec) {
		switch z := w.zones[p.Apex]; {
		case sec.IsZonePending(p.Apex):
		case z == nil:
			return 0
		case z.Serial != p.Serial:
			until = min(until, z.SyncedUntil)
		}
	}
	if sec.ServesDelegatedZones {
		if w.staleZones == nil {
			return 0
		}
		until = min(until, w.lastDiffedState.Time())
		for _, z := range w.staleZones {
			isRejected := !w.catalogUnreachable && w.isIndividuallyStale(z) && w.isOverdue(z.staleSince)
			if !isRejected {
				until = min(until, z.syncedUntil)
			}
		}
	}
	return until
}

func (j *watermarkJob) setBlocker(err error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.blocker == nil {
		j.blockedSince = time.Now()
	}
	j.blocker = err
}

// wait returns for how long and why the servers' watermark has not moved although a key needs it.
func (j *watermarkJob) wait() (time.Duration, error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.blocker == nil {
		return 0, nil
	}
	return time.Since(j.blockedSince), j.blocker
}

func (j *watermarkJob) issues() []cluster.Issue {
	waited, blocker := j.wait()
	if waited < maxPropagationWait {
		return nil
	}
	return []cluster.Issue{{
		Kind:    api.IssueRotationStalled,
		Since:   j.Now().Add(-waited).Unix(),
		Message: "planned rotations wait until all name servers have the new keys: " + blocker.Error(),
	}}
}

// PropagationWait returns for how long a name server has held up new keys. It returns 0 unless this
// node is the leader.
func (l *Leader) PropagationWait() (waited time.Duration) {
	if t := l.term.Load(); t != nil {
		waited, _ = t.watermarkJob.wait()
	}
	return waited
}
