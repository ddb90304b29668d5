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
	"authd/api/english"
	"authd/cluster"
	"authd/internal/leader/checks"
	"authd/internal/leader/job"
	"authd/internal/leader/nameservers"
	"authd/state"
	"authd/zone"
)

// This file decides in which order, and how fast, the keys of all domains move.
//
// The state machine has no timer and cannot generate keys. It only queues each domain for the time
// at which a step of its keys is due. A due entry of such a [state.Queue] is a task. The leader
// proposes [state.AdvanceDomain] for it, and the state machine then chooses the steps. One such
// step is the switch, in which the next key starts to sign.
//
// An import or an emergency can make 100,000 domains due at once, and generating their keys takes
// hours. That must not delay a switch away from a stolen key, or a new customer. So two goroutines
// divide the queues, and work in short rounds, with at most one log entry for each queue:
//
//   - takeSteps needs no fresh keys. It serves QueueUrgent (as for a stolen key), QueueRotation
//     (planned switches) and QueueRoutine (first switches, ordinary revocations and deadlines).
//   - publishKeys generates keys. It serves QueueFirstKey (new customers) and QueueUrgentKey (other
//     domains without a good key). QueueKey (ordinary next keys) gets the time that is left.
//
// When shop.example is due for a planned rotation, takeSteps has its DNS checked, and proposes the
// switch in a later round. The domain then lacks a next key, which publishKeys supplies. If its key
// is stolen instead, the switch comes first, and the DNS check afterward.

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
	// A round handles minTasksPerRound tasks even after keyBatchTimeout. Otherwise, on a slow machine,
	// the first tenant in the queue would get the only key of every round.
	minTasksPerRound = 2

	// Mail servers must fetch the new key after each switch. A stolen key is revoked ten minutes
	// later, so a mail server that falls further behind signs mail that fails. The job does not ask
	// the mail servers, but assumes that they need switchInterval for each key. It lets them fall
	// behind by maxSwitchBurst switches, or about two minutes. After that burst, it makes 200 switches
	// a second.
	switchInterval = time.Second / 200
	maxSwitchBurst = 25_000

	// The job retries a failed task after a tenth of the time for which the task has been failing, but
	// at least every maxTaskBackoff. After maxTaskFailure, it reports an issue.
	maxTaskBackoff = time.Minute
	maxTaskFailure = time.Hour

	// If a domain's mail has waited maxKeyWait for a key, the job reports an issue. That issue must
	// exist within a minute, because the domain's own problem then sends the reader to the cluster's
	// status. The job counts at most maxCountedWaits such domains.
	maxKeyWait      = 30 * time.Second
	maxCountedWaits = 10_000
)

// A keyJob moves keys through their life cycle, by proposing [state.AdvanceDomain] for each domain
// whose next step is due. Its fields only set the pace, so a new leader loses nothing by starting
// without them.
type keyJob struct {
	term        *job.Term
	keyring     Keyring
	dnsChecker  *checks.Checker
	secondaries *nameservers.SecondaryMonitor

	// cursors holds, for each queue, the task after which the next round continues, or zero to start
	// at the head. Only one goroutine uses each queue.
	cursors [state.NumQueues]state.Task
	// mailServersBusyUntil estimates when mail servers will have fetched the keys of all switches so
	// far. Only the goroutine of takeSteps uses it.
	mailServersBusyUntil time.Time
	// hasUrgentBacklog is set while QueueUrgent fills whole rounds. publishKeys then skips QueueKey,
	// so that ordinary next keys do not compete with urgent switches. The flag is clear while the
	// switches pause for the mail servers, so QueueKey can use that time.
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

func newKeyJob(
	t *job.Term, keyring Keyring, dnsChecker *checks.Checker, secondaries *nameservers.SecondaryMonitor,
) *keyJob {
	return &keyJob{
		term:        t,
		keyring:     keyring,
		dnsChecker:  dnsChecker,
		secondaries: secondaries,
		failures:    make(map[failedTask]taskFailure),
	}
}

// takeSteps runs one round of the key steps that need no newly generated key, such as a switch to
// the next key or a revocation. It also continues bulk rotations. It returns the time until the
// next round.
func (j *keyJob) takeSteps(st state.State) time.Duration {
	// A bulk rotation or a change of policy can affect too many domains for one command. So each of
	// these commands, called a sweep, visits the next batch of domains, and the job repeats it until
	// none is left.
	var sweeps []state.Command
	if st.RotationsNeedAdvance() {
		sweeps = append(sweeps, state.AdvanceRotations{})
	}
	if st.IsRescheduling() {
		sweeps = append(sweeps, state.Reschedule{})
	}
	swept := len(j.term.Propose(keyActor, sweeps...)) > 0
	advanced := 0
	hasBacklog := false
	// While the mail servers are maxSwitchBurst switches behind, these two queues pause, even for the
	// revocation of a stolen key. QueueRoutine goes on, so a new customer can still start to sign.
	if time.Until(j.mailServersBusyUntil) < maxSwitchBurst*switchInterval {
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
		return time.Second // the proposal failed
	}
	return j.untilNextTask(st)
}

// publishKeys runs one round of generating keys for the domains that need new ones, and proposes
// the commands that publish them. It returns the time until the next round.
func (j *keyJob) publishKeys(st state.State) time.Duration {
	// Each round serves both of these queues, because mail waits for both, and either can take hours
	// to drain.
	if j.advance(state.QueueFirstKey)+j.advance(state.QueueUrgentKey) > 0 {
		return 0
	}
	if !j.hasUrgentBacklog.Load() && j.advance(state.QueueKey) > 0 {
		return 0
	}
	return j.untilNextTask(st)
}

// untilNextTask returns the time until the next task, a step for some domain's keys, is due. A task
// that is due already is waiting for something else, such as a DNS check, so the job looks again at
// the next second.
func (j *keyJob) untilNextTask(st state.State) time.Duration {
	at := st.NextTaskAt()
	if at == 0 {
		return j.term.MaxRoundInterval
	}
	now := j.term.Now()
	return time.Unix(max(at, now.Unix()+1), 0).Sub(now)
}

// advance takes a batch of the domains in the queue q whose next key step is due, generates any
// keys that they need, and proposes their steps. It returns the number of domains that changed.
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
	for i, result := range j.term.Propose(keyActor, commands...) {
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
		// d is the domain before the command, and the result does not say which steps it took. So any
		// urgent step during the replacement of a stolen key counts as a switch.
		isEmergency := q == state.QueueUrgent && slices.ContainsFunc(d.Rings, isReplacingStolenKey)
		if isEmergency || proposed[i].Rotate {
			backlog := max(0, j.mailServersBusyUntil.Sub(start))
			j.mailServersBusyUntil = start.Add(backlog + switchInterval)
		}
		if isEmergency {
			// The switch of an emergency does not wait for a DNS check, although the customer may have
			// deleted the new key's record. So the leader checks afterward.
			j.dnsChecker.CheckSoon(d.ID)
		}
	}
	return changed
}

// isReplacingStolenKey reports whether r, a domain's keys of one algorithm, signs with a stolen
// key, or may have stopped signing because of one. The second case cannot be read from r: a new key
// may already have overwritten the stolen one, and its mark Stolen with it. So the function also
// returns true whenever r has signed before and has no active key now.
func isReplacingStolenKey(r state.Ring) bool {
	if active := r.Active(); active >= 0 {
		return r.Slots[active].Stolen
	}
	return r.Used
}

// readyTasks returns the tasks of q, each a domain whose next key step is due, for one round,
// normally the oldest first. It skips those that must wait, and requests the DNS checks that they
// need.
//
// Fresh keys are scarce, so tenants take turns. Tenants that share a quota bucket, as new ones may,
// also share a turn. Each bucket gets one task before any gets a second. If an agency needs 500
// keys, and shop.example is queued behind them for one, shop.example goes first.
func (j *keyJob) readyTasks(q state.Queue) (ready []state.Task) {
	st := j.term.State()
	now := j.term.Now().Unix()
	after := j.cursors[q]
	j.cursors[q] = state.Task{}
	keysByBucket := make(map[string]int)
	var moreKeys []state.Task // tasks after their bucket's first
	examined := 0
	for task := range st.Tasks(q, after, now) {
		mustWait := j.holdBack(st, q, task, now)
		switch {
		case mustWait:
		case len(task.Algorithms) == 0:
			// The task needs no fresh key, so it need not take turns.
			ready = append(ready, task)
		default:
			bucket := st.Accounts().QuotaBucket(task.Domain.Tenant)
			keysByBucket[bucket]++
			if keysByBucket[bucket] == 1 {
				ready = append(ready, task)
			} else if len(moreKeys) < maxKeysPerRound {
				moreKeys = append(moreKeys, task)
			}
		}
		examined++
		// The next call normally starts at the head of the queue. After maxTasksExamined tasks that
		// all wait, it continues from here instead, or it would never see past them. It also does
		// so if the last task needs keys, because one tenant's demand may hide other tenants.
		mayHideOthers := len(ready) == 0 || len(task.Algorithms) > 0
		if examined == maxTasksExamined && mayHideOthers {
			j.cursors[q] = task
		}
		if examined == maxTasksExamined || len(ready) == maxStepsPerRound || len(keysByBucket) == maxKeysPerRound {
			break
		}
	}
	// A round may end after minTasksPerRound keys, so the tenants that need the fewest go first.
	numKeys := func(t state.Task) int { return keysByBucket[st.Accounts().QuotaBucket(t.Domain.Tenant)] }
	slices.SortStableFunc(ready, func(a, b state.Task) int { return cmp.Compare(numKeys(a), numKeys(b)) })
	ready = append(ready, moreKeys...)
	return ready[:min(len(ready), maxStepsPerRound)]
}

// holdBack reports whether a task of the queue q must wait for a later round. If the task waits for a
// secondary that is behind, holdBack postpones it. If it waits for a DNS check, holdBack requests one.
func (j *keyJob) holdBack(st state.State, q state.Queue, task state.Task, nowUnix int64) bool {
	d := task.Domain
	if j.isPostponed(q, d) {
		return true
	}
	if task.Rotate && j.awaitsSecondary(st, d) {
		return true
	}
	// Two steps need a recent DNS check. Before a planned switch, the customer may have deleted the
	// next key's record. And before a pending domain expires, they may have added its records at the
	// last moment.
	isExpiring := d.State == state.DomainPending && d.DeleteAt != 0 && d.DeleteAt <= nowUnix
	needsCheck := task.Rotate || isExpiring
	return needsCheck && !j.dnsChecker.CheckedRecently(d)
}

// awaitsSecondary reports whether a secondary name server may lack the next key of d, so that the
// planned switch to that key must wait. Normally the state machine decides that, from the recorded
// time up to which all name servers have every change. But that time ignores a delegated zone that
// a secondary rejects (see [nameservers.SecondaryMonitor.Progress]), so the leader must check such
// a zone itself. If the secondary is known to be behind, awaitsSecondary also records the domain's
// task as failed, which leads to an issue.
func (j *keyJob) awaitsSecondary(st state.State, d *state.Domain) bool {
	if d.Mode != zone.ModeDelegated {
		return false
	}
	areCurrent, behind := j.secondaries.CheckCopies(st, d.Name)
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
	ctx, cancel := context.WithTimeout(j.term.Context(), keyGenTimeout)
	defer cancel()
	// No mail waits for an ordinary next key, so it is generated on idle CPUs. All other keys are
	// urgent.
	c.Keys, err = j.keyring.GenerateKeys(ctx, d.ID, task.Algorithms, q != state.QueueKey)
	return c, err
}

// postpone records that a task has failed, so that rounds skip it for a while and it does not block
// its queue. It logs only the first failure of a series.
func (j *keyJob) postpone(q state.Queue, d *state.Domain, reason string) {
	if j.term.Context().Err() != nil {
		return
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	now := time.Now()
	key := failedTask{q, d.ID}
	f := j.failures[key]
	if f.hasEnded(now) {
		f.since = now
		j.term.Logger.Warn("cannot advance keys", "domain", d.Name.Host(), "error", reason)
	}
	f.retryAt = now.Add(min(time.Second+now.Sub(f.since)/10, maxTaskBackoff))
	f.message = fmt.Sprintf("the keys of %s cannot advance: %s", d.Name.Host(), reason)
	j.failures[key] = f
}

// hasEnded reports whether the series of failures is over, because the task has not failed again
// long after its retry was due. The job does not always see a success: a task also leaves its queue
// when its domain is purged. For the zero taskFailure, hasEnded returns true.
func (f taskFailure) hasEnded(now time.Time) bool { return now.Sub(f.retryAt) > 10*maxTaskBackoff }

func (j *keyJob) isPostponed(q state.Queue, d *state.Domain) bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	return time.Now().Before(j.failures[failedTask{q, d.ID}].retryAt)
}

// backlogIssues reports the domains whose mail waits because they need keys faster than the leader
// generates them.
func (j *keyJob) backlogIssues() []cluster.Issue {
	n := j.term.State().CountDomainsAwaitingKeys(j.term.Now().Add(-maxKeyWait).Unix(), maxCountedWaits)
	if n == 0 {
		return nil
	}
	return []cluster.Issue{{
		Kind:    api.IssueRotationStalled,
		Subject: api.SubjectKeyBacklog,
		Cause:   cluster.CauseKeyBacklog,
		Message: "the leader has yet to generate keys for at least " + english.Count(n, "domain") + ", whose mail may wait",
	}}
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
