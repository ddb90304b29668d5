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
	"authd/internal/leader/job"
	"authd/internal/leader/nameservers"
	"authd/internal/parallel"
	"authd/keys"
	"authd/state"
)

// This file finds out when all name servers have a new key.
//
// A key that signs before a name server has it fails at the receivers that ask that server. But the
// state machine, which activates keys, cannot query servers. So the leader asks the nodes and the
// secondaries, and writes the answer to the log as a mark: "all servers now have every change made
// before this time". A [keys.Watermark] is the history of such marks.
//
// Suppose that shop.example publishes its next key in second 100, in an otherwise idle cluster:
//
//  1. The state's time is that of its last log entry, so it is 100. More keys may follow in the
//     same second, so a server with this state is only known to have the changes before 100.
//  2. In second 101, the leader proposes a tick: an entry whose purpose is to advance that time.
//  3. Once all servers have the new state, the leader records a mark up to 101. That covers the
//     key, whose wait for caches begins. The job then rests until another key is published.
//
//	After step  st.KeyTime  LastPublished  Servers.UpTo  ServersBehind (UpTo <= LastPublished)
//	1           100         100            at most 100   true
//	2           101         100            at most 100   true
//	3           101         100            101           false
//
// If a server is down, step 3 waits until it returns or the operator marks it as down. So do the
// planned rotations to all keys that no mark covers. After 30 seconds, the leader reports an issue.
// First keys and emergencies wait for that server for at most five minutes.
//
// The nodes can be hidden, so that resolvers query only secondaries. Even those urgent keys must
// then reach one secondary. A second watermark, FastestServer, follows the one furthest ahead.
//
// The tests are in keys_test.go, such as TestServerWatermarkWaitsForSecondary.

const (
	// nodeCheckTimeout limits the wait for the nodes to confirm that they serve a change.
	nodeCheckTimeout = 2 * time.Second
	// maxPropagationWait is how long a name server may hold up new keys before that is an issue.
	maxPropagationWait = 30 * time.Second
)

// A watermarkJob asks the name servers up to which time they have every change, and records that
// time, the watermark, in the replicated state. A new key normally signs only once the watermark
// has passed its publication. The job does nothing unless a key is waiting for that.
type watermarkJob struct {
	term    *job.Term
	servers serverProgress

	mu           sync.Mutex // guards the fields below
	blocker      error      // why the servers' watermark does not move, or nil
	blockedSince time.Time
}

// record runs one round of the job. If a new key waits for the name servers, it asks them up to
// which time they have every change, and proposes a command that stores any progress. It returns
// the time until the next round.
func (j *watermarkJob) record(st state.State) time.Duration {
	marks := st.Watermarks()
	var servers, fastest keys.Time
	var blocker error
	// Ask the servers only if the watermark has not passed the newest key, and their answer could move
	// it. The watermark cannot be later than the state's time. Once it has reached that time, a
	// command must first advance the state's time, which is called a tick.
	if marks.ServersBehind() && st.KeyTime() > marks.Servers.UpTo() {
		servers, fastest, blocker = j.servers.upTo(j.term.Context(), st)
	}
	if servers > marks.Servers.UpTo() {
		blocker = nil // a server that lags, but makes progress, is no issue
	}
	j.setBlocker(blocker)

	now := j.term.Now()
	if c, ok := nextMarks(st, servers, fastest, now); ok {
		j.term.Propose(keyActor, c)
	} else if !marks.ServersBehind() {
		return j.term.MaxRoundInterval
	}
	// Continue at the start of the next second, when a tick is possible. A server can be down for
	// weeks, so add a tenth of the wait so far. [job.Term.Repeat] caps that at MaxRoundInterval.
	waited, _ := j.wait()
	return waited/10 + time.Second - time.Duration(now.Nanosecond())
}

// nextMarks returns the command that records up to which time all name servers, and the fastest
// secondary, have every change. It also reports whether the job should propose the command, because
// a key waits for it.
//
// The state's time moves only with a command, and the recorded times cannot pass it. So the job may
// also propose the command without any progress, as a tick that only advances the state's time. The
// state machine ignores a time that shows no progress, such as 0.
func nextMarks(st state.State, servers, fastest keys.Time, now time.Time) (state.RecordWatermarks, bool) {
	marks := st.Watermarks()
	serversMoved := servers > marks.Servers.UpTo()
	// While one secondary is down, the fastest keeps advancing. Each mark is a log entry, which gives
	// that secondary more to catch up with, so the job would write forever. It therefore records the
	// fastest's progress only until that covers the newest key.
	fastestMoved := fastest > marks.FastestServer.UpTo() && marks.FastestServer.UpTo() <= marks.LastPublished
	// No mark can cover the newest key while the state is still in the second of its publication. A
	// tick helps only once the clock has left that second.
	needsTick := marks.ServersBehind() && st.KeyTime() <= marks.LastPublished
	canTick := st.KeyTimeAt(now.Unix()) > st.KeyTime()
	shouldTick := needsTick && canTick
	c := state.RecordWatermarks{Servers: servers, FastestServer: fastest}
	return c, serversMoved || fastestMoved || shouldTick
}

// A serverProgress finds out how far the name servers, both nodes and secondaries, have followed
// the log.
type serverProgress struct {
	serving     ServingNodes
	secondaries *nameservers.SecondaryMonitor
}

// upTo finds out how far the name servers have caught up with st. Its times are those of
// [state.State.KeyTime], which is cluster time without its jumps.
//
// all is the time before which every name server has every change in st. It is 0 if a node does not
// confirm st, or if nothing is known about a secondary yet. If a server is behind, blocker names
// it. If resolvers query only the secondaries, fastest is the same time for the secondary that is
// furthest ahead. Otherwise it is 0.
func (p serverProgress) upTo(ctx context.Context, st state.State) (all, fastest keys.Time, blocker error) {
	if blocker = checkNodes(ctx, p.serving, st, p.serving.List()); blocker == nil {
		all = st.KeyTime()
	}
	secondaries := p.secondaries.Progress(st)
	hasDelegated := slices.ContainsFunc(secondaries, func(s nameservers.SecondaryProgress) bool {
		return s.ServesDelegatedZones
	})
	for _, s := range secondaries {
		// KeyTimeAt subtracts all jumps of cluster time, even those after SyncedUntilUnix. The result
		// can thus be too early, which is safe: keys only wait longer.
		upTo := max(0, st.KeyTimeAt(s.SyncedUntilUnix))
		if upTo < all {
			all = upTo
			blocker = fmt.Errorf("secondary %s has not transferred them", s.Name)
		}
		// Once the fastest secondary has a key, urgent keys of any domain may sign. So a secondary
		// qualifies only if resolvers already query it. And if any secondary serves the zones that
		// customers have delegated, this one must serve them too.
		servesAllKeys := s.MayBeQueried() && s.ServesDelegatedZones == hasDelegated
		if servesAllKeys && st.PlatformConfig().NodesHidden() {
			fastest = max(fastest, upTo)
		}
	}
	return all, fastest, blocker
}

// checkNodes returns an error unless all members serve every change in st.
func checkNodes(ctx context.Context, serving ServingNodes, st state.State, members []cluster.Member) error {
	ctx, cancel := context.WithTimeout(ctx, nodeCheckTimeout)
	defer cancel()
	errs := parallel.Map(members, func(m cluster.Member) error {
		if err := serving.CheckServed(ctx, m, st); err != nil {
			return fmt.Errorf("%s: %w", m.ID, err)
		}
		return nil
	})
	return cmp.Or(errs...)
}

func (j *watermarkJob) setBlocker(err error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.blocker == nil {
		j.blockedSince = time.Now()
	}
	j.blocker = err
}

// wait returns for how long a name server that makes no progress has kept a new key waiting, and an
// error that names the server. It returns 0 and nil if no server does.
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
		Since:   j.term.Now().Add(-waited).Unix(),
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
