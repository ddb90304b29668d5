package leader

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/state"
	"authd/zone"
)

const (
	// maxTasksExamined limits the tasks of one queue that a round looks at, and maxStepsPerRound
	// those that it proposes.
	maxTasksExamined = 1024
	maxStepsPerRound = state.MaxBatchCommands
	// maxKeysPerRound and keyBatchTimeout keep a round short if it generates keys, so that a more
	// urgent domain does not wait long for the next. keyGenTimeout limits the wait for one domain.
	maxKeysPerRound = 16
	keyBatchTimeout = 200 * time.Millisecond
	keyGenTimeout   = 5 * time.Second
	// minTasksPerRound gives a second tenant its turn even if one key takes the whole time.
	minTasksPerRound = 2

	// Signers must fetch each new key within the grace period of the one that it replaces. One that
	// needs switchInterval for each is about two minutes behind after a burst.
	switchInterval = time.Second / 200
	maxSwitchBurst = 25_000

	// A failed task is retried after a tenth of the time for which it has been failing, but at least
	// every maxTaskBackoff. After maxTaskFailure, it is an issue.
	maxTaskBackoff = time.Minute
	maxTaskFailure = time.Hour
)

// A keyJob proposes [state.AdvanceDomain] for the domains that are due. It only sets the pace: the
// state machine decides which steps a domain takes.
//
// Tasks that need fresh keys have a goroutine of their own, so that no switch waits for the key
// generator.
type keyJob struct {
	*term
	// cursors holds the task after which each queue continues. Only one goroutine uses each queue.
	cursors [state.NumQueues]state.Task
	// signersBusyUntil is when a signer has all switches so far. Only takeSteps uses it.
	signersBusyUntil time.Time
	// hasUrgentBacklog is set while urgent steps fill whole rounds. Routine keys then wait.
	hasUrgentBacklog atomic.Bool

	mu       sync.Mutex // guards failures
	failures map[failedTask]taskFailure
}

type failedTask struct {
	queue  state.Queue
	domain state.ID
}

type taskFailure struct {
	since, retryAt time.Time
	message        string
}

func newKeyJob(t *term) *keyJob {
	return &keyJob{term: t, failures: make(map[failedTask]taskFailure)}
}

// takeSteps advances bulk rotations, and the domains that need no fresh key. It returns the time
// until the next round.
func (j *keyJob) takeSteps(st state.State) time.Duration {
	var sweeps []state.Command
	if st.RotationsNeedAdvance() {
		sweeps = append(sweeps, state.AdvanceRotations{})
	}
	if st.IsRescheduling() {
		sweeps = append(sweeps, state.Reschedule{})
	}
	swept := len(j.propose(keyActor, sweeps...)) > 0
	advanced, hasBacklog := 0, false
	if time.Until(j.signersBusyUntil) < maxSwitchBurst*switchInterval {
		advanced = j.advance(state.QueueUrgent)
		hasBacklog = advanced == maxStepsPerRound
		if !hasBacklog {
			advanced += j.advance(state.QueueRotation)
		}
	}
	j.hasUrgentBacklog.Store(hasBacklog)
	advanced += j.advance(state.QueueRoutine)
	switch {
	case swept || advanced > 0:
		return 0
	case len(sweeps) > 0:
		return time.Second
	}
	return j.untilNextTask(st)
}

// publishKeys advances the domains that need fresh keys. It returns the time until the next round.
func (j *keyJob) publishKeys(st state.State) time.Duration {
	// These queues alternate, because mail waits for both, and either can take hours to drain.
	if j.advance(state.QueueFirstKey)+j.advance(state.QueueUrgentKey) > 0 {
		return 0
	}
	if !j.hasUrgentBacklog.Load() && j.advance(state.QueueKey) > 0 {
		return 0
	}
	return j.untilNextTask(st)
}

// untilNextTask returns the time until a task is due, or until the next second if one is already.
func (j *keyJob) untilNextTask(st state.State) time.Duration {
	at := st.NextTaskAt()
	if at == 0 {
		return j.MaxRoundInterval
	}
	now := j.Now()
	return time.Unix(max(at, now.Unix()+1), 0).Sub(now)
}

// advance proposes one batch from the queue q, and returns the number of domains that changed.
func (j *keyJob) advance(q state.Queue) (changed int) {
	var proposed []state.Task
	var commands []state.Command
	tasks := j.readyTasks(q)
	start := time.Now()
	for i, task := range tasks {
		if i >= minTasksPerRound && time.Since(start) > keyBatchTimeout {
			break
		}
		command, err := j.newCommand(q, task)
		if err != nil {
			j.postpone(q, task.Domain, err.Error())
			continue
		}
		proposed = append(proposed, task)
		commands = append(commands, command)
	}
	for i, result := range j.propose(keyActor, commands...) {
		d := proposed[i].Domain
		if result.Rejection != nil {
			j.postpone(q, d, result.Rejection.Message)
			continue
		}
		if !result.Changed {
			continue
		}
		changed++
		j.mu.Lock()
		delete(j.failures, failedTask{q, d.ID})
		j.mu.Unlock()
		isEmergency := q == state.QueueUrgent && slices.ContainsFunc(d.Rings, isReplacingLeakedKey)
		if isEmergency || proposed[i].Rotate {
			backlog := max(0, j.signersBusyUntil.Sub(start))
			j.signersBusyUntil = start.Add(backlog + switchInterval)
		}
		if isEmergency {
			j.dnsChecker.checkSoon(d.ID) // the switch has relied on the last check
		}
	}
	return changed
}

// isReplacingLeakedKey reports whether r signs with a leaked key, or has stopped signing because of
// one. It may have been revoked by now, which leaves only a ring that has been used.
func isReplacingLeakedKey(r state.Ring) bool {
	if active := r.Active(); active >= 0 {
		return r.Slots[active].Leaked
	}
	return r.Used
}

// readyTasks returns the first tasks in q that need not wait. If all that it examines must wait,
// the next call continues after them.
func (j *keyJob) readyTasks(q state.Queue) (ready []state.Task) {
	st := j.Node.State()
	now := j.Now().Unix()
	after := j.cursors[q]
	j.cursors[q] = state.Task{}
	keysByBucket := make(map[string]int)
	var moreKeys []state.Task
	examined := 0
	for task := range st.Tasks(q, after, now) {
		d := task.Domain
		// The customer may have just removed the next key's record, or added those of a claim.
		isExpiring := d.State == state.DomainPending && d.DeleteAt != 0 && d.DeleteAt <= now
		needsCheck := task.Rotate || isExpiring
		switch {
		case j.isPostponed(q, d):
		case task.Rotate && j.awaitsSecondary(st, d):
		case needsCheck && !j.dnsChecker.checkedRecently(d):
		case len(task.Algorithms) == 0:
			ready = append(ready, task)
		default:
			// Each tenant gets a key before any gets two, so that a flood delays no one else.
			bucket := st.Accounts().QuotaBucket(d.Tenant)
			keysByBucket[bucket]++
			if keysByBucket[bucket] == 1 {
				ready = append(ready, task)
			} else if len(moreKeys) < maxKeysPerRound {
				moreKeys = append(moreKeys, task)
			}
		}
		examined++
		if examined == maxTasksExamined && (len(ready) == 0 || len(task.Algorithms) > 0) {
			j.cursors[q] = task // for keys too, to reach other tenants
		}
		if examined == maxTasksExamined || len(ready) == maxStepsPerRound || len(keysByBucket) == maxKeysPerRound {
			break
		}
	}
	// A round may end after two keys, so the tenants that need the fewest go first.
	numKeys := func(t state.Task) int { return keysByBucket[st.Accounts().QuotaBucket(t.Domain.Tenant)] }
	slices.SortStableFunc(ready, func(a, b state.Task) int { return cmp.Compare(numKeys(a), numKeys(b)) })
	ready = append(ready, moreKeys...)
	return ready[:min(len(ready), maxStepsPerRound)]
}

// awaitsSecondary reports whether a secondary may lack the next key of d. The watermark does not show
// that, because it ignores a delegated zone that a secondary rejects.
func (j *keyJob) awaitsSecondary(st state.State, d *state.Domain) bool {
	if d.Mode != zone.ModeDelegated {
		return false
	}
	areCurrent, behind := j.secondaryMonitor.checkCopies(st, d.Name)
	if behind != "" {
		j.postpone(state.QueueRotation, d, "secondary "+behind+" may not have the current zone")
	}
	return !areCurrent
}

// newCommand returns the command for a task of the queue q, with the fresh keys that it needs.
func (j *keyJob) newCommand(q state.Queue, task state.Task) (c state.AdvanceDomain, err error) {
	d := task.Domain
	c = state.AdvanceDomain{ID: d.ID, Rotate: task.Rotate}
	if len(task.Algorithms) == 0 {
		return c, nil
	}
	ctx, cancel := context.WithTimeout(j.ctx, keyGenTimeout)
	defer cancel()
	c.Keys, err = j.Keyring.GenerateKeys(ctx, d.ID, task.Algorithms, q != state.QueueKey)
	return c, err
}

// postpone keeps a task that has failed from blocking its queue.
func (j *keyJob) postpone(q state.Queue, d *state.Domain, reason string) {
	if j.ctx.Err() != nil {
		return
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	now := time.Now()
	key := failedTask{q, d.ID}
	f := j.failures[key]
	if f.hasEnded(now) {
		f.since = now
		j.Logger.Warn("cannot advance keys", "domain", d.Name.Host(), "error", reason)
	}
	f.retryAt = now.Add(min(time.Second+now.Sub(f.since)/10, maxTaskBackoff))
	f.message = fmt.Sprintf("the keys of %s cannot advance: %s", d.Name.Host(), reason)
	j.failures[key] = f
}

// hasEnded reports whether the task has had time to fail again, and has not.
func (f taskFailure) hasEnded(now time.Time) bool { return now.Sub(f.retryAt) > 10*maxTaskBackoff }

func (j *keyJob) isPostponed(q state.Queue, d *state.Domain) bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	return time.Now().Before(j.failures[failedTask{q, d.ID}].retryAt)
}

// issues reports the task that has been failing longest, and forgets the failures that have ended.
func (j *keyJob) issues() []cluster.Issue {
	j.mu.Lock()
	defer j.mu.Unlock()
	now := time.Now()
	maps.DeleteFunc(j.failures, func(_ failedTask, f taskFailure) bool { return f.hasEnded(now) })
	oldest := taskFailure{since: now}
	for _, f := range j.failures {
		if f.since.Before(oldest.since) {
			oldest = f
		}
	}
	if now.Sub(oldest.since) < maxTaskFailure {
		return nil
	}
	return []cluster.Issue{{
		Kind:    api.IssueRotationStalled,
		Cause:   cluster.CauseUnexpected,
		Since:   oldest.since.Unix(),
		Message: oldest.message,
	}}
}
