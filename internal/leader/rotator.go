package leader

import (
	"context"
	"sync"
	"time"

	"authd/cluster"
	"authd/cluster/fairqueue"
	"authd/cluster/keyusage"
	"authd/cluster/state"
	"authd/cluster/state/apply"
	"authd/keys"
)

const (
	// taskPageSize and maxTaskPages limit how many due tasks a round examines. Many of them may be
	// waiting for a node.
	taskPageSize = 256
	maxTaskPages = 64
	// maxTaskLookaheadPages is how many more pages a round examines once it has enough keys to
	// generate. After all keys have been compromised, other due tasks are queued behind thousands
	// of those.
	maxTaskLookaheadPages = 4
	// maxKeyStepsPerRound and maxKeysGeneratedPerRound limit the proposals of one round. The second
	// is small because each key may have to be generated first.
	maxKeyStepsPerRound      = 64
	maxKeysGeneratedPerRound = 16
	// maxTenantKeysPerRound is how many of a round's keys [fairqueue.Semaphore] grants to one
	// tenant, which leaves the rest for tasks queued behind its own. Any tenant can claim at any
	// time that the keys of all its domains were stolen.
	maxTenantKeysPerRound       = maxKeysGeneratedPerRound / 2
	maxKeyConfirmationsPerRound = 2048

	// minIdleRotatorPause is the shortest pause after a round that had nothing to do. Without it,
	// every applied log entry would start a round.
	minIdleRotatorPause = 100 * time.Millisecond
	// defaultMaxRoundInterval is the longest time between two rounds, and thus the longest delay of
	// a task that becomes due without a state change.
	defaultMaxRoundInterval = 10 * time.Second
	// proposeTimeout limits one Raft proposal.
	proposeTimeout = time.Minute
	// rotatorIdlePauseFactor is the pause after a round that had nothing to do, as a multiple of
	// the round's duration. After an import, a round examines many thousands of tasks.
	rotatorIdlePauseFactor = 9
	// commandPreparationTimeout limits how long a round prepares commands, so that a domain that
	// needs a key more urgently does not wait long for the next round.
	commandPreparationTimeout = 200 * time.Millisecond
	// keyGenTimeout limits how long a round waits for one key to be generated.
	keyGenTimeout = 5 * time.Second
	// propagationCheckTimeout limits how long the leader waits for the nodes' answers before it
	// starts over with a new list of keys to confirm.
	propagationCheckTimeout = 5 * time.Second
	// minPropagationBackoff is the initial delay before the leader rechecks nodes that have not
	// confirmed new keys. It doubles up to Config.MaxRotatorRoundInterval, because a node may be
	// down for weeks.
	minPropagationBackoff = 500 * time.Millisecond
	// defaultRejectedStepBackoff is how long a rejected step is postponed.
	defaultRejectedStepBackoff = 30 * time.Second
	// maxDuplicateKeyRetries is how many more keys a round tries if a new key is rejected as
	// already in use. That never happens with a good random source.
	maxDuplicateKeyRetries = 3
)

// A rotator proposes the life cycle steps of keys and domains when they are due. It makes no
// decisions: [state.State.DueTasksAfter] determines what is due, and the state machine validates
// each step again.
type rotator struct {
	term               *term
	wakeCh             chan struct{}
	propagationBatches chan taskBatch
	revocationBatches  chan taskBatch
	// The next round starts after taskCursor, and lookAhead continues after lookaheadCursor. Only
	// the goroutine of run uses them.
	taskCursor, lookaheadCursor state.DueTask

	// mu guards the fields below.
	mu                    sync.Mutex
	propagationProblem    string // what unconfirmed keys are waiting for, or ""
	keyUsageReportProblem string // which nodes have not reported key usage, or ""
	laggingSignersByKey   map[keyusage.KeyRef][]keyusage.SignerFetch
	postponedUntil        map[taskKey]time.Time
}

// A taskBatch is a list of tasks that need answers from all serving nodes before they can be
// proposed.
type taskBatch struct {
	tasks    []state.DueTask
	logIndex uint64 // log index of the state that had these tasks
}

// A taskKey identifies a task in the set of postponed tasks.
type taskKey struct {
	domain         state.ID
	step           keys.Step
	isDomainExpiry bool
}

// taskKeyOf returns the key of t, which ignores the key usage attached to its step.
func taskKeyOf(t state.DueTask) taskKey {
	t.Step.Usage = nil
	return taskKey{t.Domain, t.Step, t.IsDomainExpiry}
}

func newRotator(t *term) *rotator {
	return &rotator{
		term: t, wakeCh: make(chan struct{}, 1), propagationBatches: make(chan taskBatch), revocationBatches: make(chan taskBatch),
		postponedUntil: make(map[taskKey]time.Time), laggingSignersByKey: make(map[keyusage.KeyRef][]keyusage.SignerFetch),
	}
}

// wake makes the rotator start a round soon.
func (r *rotator) wake() {
	select {
	case r.wakeCh <- struct{}{}:
	default:
	}
}

// run proposes due tasks in rounds until the term ends.
func (r *rotator) run() {
	for {
		changed := r.term.Node.StateChanged()
		start := time.Now()
		if r.runRound() && r.term.ctx.Err() == nil {
			continue
		}
		if !r.term.sleep(max(minIdleRotatorPause, rotatorIdlePauseFactor*time.Since(start))) {
			return
		}
		select {
		case <-changed:
		case <-r.wakeCh:
		case <-time.After(r.term.MaxRotatorRoundInterval):
		case <-r.term.ctx.Done():
			return
		}
	}
}

// roundWork holds the due tasks of one round, grouped by what they need.
type roundWork struct {
	readySteps           []state.DueTask // can be proposed at once
	needNewKey           []state.DueTask // need a new key
	needPropagationCheck taskBatch       // need a propagation check
	needUsageCheck       taskBatch       // need key usage from all nodes
	// domainsNeedingKey holds the domains in needNewKey. A domain gets one key per round, because
	// each key is sealed for the next position in its ring.
	domainsNeedingKey map[state.ID]bool
	keyQuota          *fairqueue.Semaphore // divides needNewKey among tenants
	st                state.State
}

// runRound proposes the tasks that are due, and reports whether it made progress.
func (r *rotator) runRound() bool {
	material := r.term.Node.State()
	w := r.findWork(material)
	if len(w.needPropagationCheck.tasks) > 0 {
		select {
		case r.propagationBatches <- w.needPropagationCheck:
		default:
			// The previous batch is still being checked.
		}
	}
	if len(w.needUsageCheck.tasks) > 0 {
		select {
		case r.revocationBatches <- w.needUsageCheck:
		default:
		}
	}
	progressed := r.proposeTasks(w.readySteps, func(t state.DueTask) (state.Command, error) {
		if t.IsDomainExpiry {
			return state.ExpireDomain{ID: t.Domain}, nil
		}
		return state.StepKey{Domain: t.Domain, Step: t.Step}, nil
	})
	progressed = r.advancePlannedBulkRotations(material) || progressed
	progressed = r.renewDNSCookieSecret(material) || progressed
	progressed = r.ensureRootSecret(material) || progressed
	if material.IsRescheduling() {
		progressed = r.proposeCommands([]state.Command{state.Reschedule{}}) != nil || progressed
	}
	return r.publishKeys(w.needNewKey) || progressed
}

// publishKeys generates and publishes standby keys, and reports whether anything changed. If a key
// is rejected as already in use, it tries other keys before it postpones the step.
func (r *rotator) publishKeys(tasks []state.DueTask) bool {
	progressed := false
	for range maxDuplicateKeyRetries {
		changed, duplicates := r.proposeTasksWithRetry(tasks, r.newPublishCommand, isDuplicateKey)
		progressed = progressed || changed
		tasks = duplicates
		if len(tasks) == 0 {
			return progressed
		}
	}
	return r.proposeTasks(tasks, r.newPublishCommand) || progressed
}

// isDuplicateKey reports whether a publish step was rejected only because its key is already in
// use.
func isDuplicateKey(t state.DueTask, rejection *apply.Rejection) bool {
	return t.Step.Kind == keys.StepPublish && rejection.Kind == apply.KindConflict && rejection.Field == "keys"
}

// quotaBucketOf returns the bucket that tenant's use of scarce resources counts against, or "" if
// the tenant does not exist.
func quotaBucketOf(material state.State, tenant string) string {
	if t, ok := material.Accounts().Tenant(tenant); ok {
		return t.QuotaBucketKey()
	}
	return ""
}

// findWork collects the tasks for one round, skipping those that are only waiting.
func (r *rotator) findWork(material state.State) (w roundWork) {
	w.needPropagationCheck.logIndex, w.needUsageCheck.logIndex = material.Index(), material.Index()
	now := r.term.Now().Unix()
	w.domainsNeedingKey = make(map[state.ID]bool)
	w.keyQuota = fairqueue.NewSemaphore(maxKeysGeneratedPerRound)
	w.st = material
	last := r.taskCursor
	for range maxTaskPages {
		page := material.DueTasksAfter(last, taskPageSize, now)
		for _, t := range page {
			r.addTask(&w, t)
		}
		done := len(page) < taskPageSize || len(w.readySteps) >= maxKeyStepsPerRound
		if !done && len(w.needNewKey) >= maxTenantKeysPerRound {
			if last := page[len(page)-1]; !last.IsLowPriority() {
				// A low-priority task is followed only by more keys to generate.
				r.lookAhead(material, now, last, &w)
			}
			done = true
		}
		if done {
			r.taskCursor = state.DueTask{}
			return w
		}
		last = page[len(page)-1]
	}
	// There are more waiting tasks than one round examines. The next round continues after them.
	r.taskCursor = last
	return w
}

// lookAhead looks for tasks that are queued behind a long run of keys to generate. Those keys wait
// for the key generator, but the tasks behind them need not. The next round continues where this
// one stopped.
func (r *rotator) lookAhead(material state.State, now int64, last state.DueTask, w *roundWork) {
	if r.lookaheadCursor.IsQueuedAfter(last) {
		last = r.lookaheadCursor
	}
	for range maxTaskLookaheadPages {
		page := material.DueTasksAfter(last, taskPageSize, now)
		for _, t := range page {
			r.addTask(w, t)
		}
		if len(page) < taskPageSize {
			r.lookaheadCursor = state.DueTask{}
			return
		}
		last = page[len(page)-1]
		if len(w.readySteps) >= maxKeyStepsPerRound {
			break
		}
	}
	r.lookaheadCursor = last
}

// addTask adds t to the appropriate list of w, unless t must wait or the list is full.
func (r *rotator) addTask(w *roundWork, t state.DueTask) {
	switch {
	case r.isPostponed(t):
	case !r.dnsChecksAllowStep(t):
	case !t.IsDomainExpiry && t.Step.Kind == keys.StepRevoke:
		if len(w.needUsageCheck.tasks) < keyusage.MaxKeysPerRequest {
			w.needUsageCheck.tasks = append(w.needUsageCheck.tasks, t)
		}
	case !t.IsDomainExpiry && t.Step.Kind == keys.StepConfirm:
		if len(w.needPropagationCheck.tasks) < maxKeyConfirmationsPerRound {
			w.needPropagationCheck.tasks = append(w.needPropagationCheck.tasks, t)
		}
	case !t.IsDomainExpiry && t.Step.Kind == keys.StepPublish:
		// Low-priority keys get rounds of their own, because a round proposes its keys together.
		if !w.domainsNeedingKey[t.Domain] && (!t.IsLowPriority() || len(w.needNewKey) == 0 || w.needNewKey[0].IsLowPriority()) && w.keyQuota.TryAcquire(quotaBucketOf(w.st, t.Tenant), 1) {
			w.domainsNeedingKey[t.Domain] = true
			w.needNewKey = append(w.needNewKey, t)
		}
	default:
		w.readySteps = append(w.readySteps, t)
	}
}

// newPublishCommand generates a standby key and returns the command that publishes it.
func (r *rotator) newPublishCommand(t state.DueTask) (state.Command, error) {
	ctx, cancel := context.WithTimeout(r.term.ctx, keyGenTimeout)
	defer cancel()
	material, err := r.term.Keyring.GenerateNextKeys(ctx, fairqueue.Flow{Bucket: "rotator"}, t.Domain, []keys.Algorithm{t.Step.Algorithm})
	if err != nil {
		return nil, err
	}
	return state.StepKey{Domain: t.Domain, Step: t.Step, Material: &material[0]}, nil
}

// proposeTasks proposes a command for each task, and postpones the tasks that are rejected. It
// reports whether any command changed the state.
func (r *rotator) proposeTasks(tasks []state.DueTask, newCommand func(state.DueTask) (state.Command, error)) bool {
	progressed, _ := r.proposeTasksWithRetry(tasks, newCommand, func(state.DueTask, *apply.Rejection) bool { return false })
	return progressed
}

// proposeTasksWithRetry is like proposeTasks, but returns the rejected tasks for which shouldRetry
// is true instead of postponing them.
func (r *rotator) proposeTasksWithRetry(tasks []state.DueTask, newCommand func(state.DueTask) (state.Command, error), shouldRetry func(state.DueTask, *apply.Rejection) bool) (progressed bool, retry []state.DueTask) {
	var proposed []state.DueTask
	var commands []state.Command
	start := time.Now()
	for _, t := range tasks {
		if len(commands) > 0 && time.Since(start) > commandPreparationTimeout {
			break // the remaining tasks stay due
		}
		c, err := newCommand(t)
		if err != nil {
			r.term.Logger.Warn("cannot prepare rotation step", "id", t.Domain, "step", t.Step.Kind, "error", err)
			r.retryLater(t)
			continue
		}
		proposed = append(proposed, t)
		commands = append(commands, c)
	}
	if len(commands) == 0 {
		return false, nil
	}
	for i, result := range r.proposeCommands(commands) {
		if result.Rejection != nil {
			r.term.Logger.Info("rotation step rejected", "id", proposed[i].Domain, "step", proposed[i].Step.Kind, "reason", result.Rejection.Message)
			if shouldRetry(proposed[i], result.Rejection) {
				retry = append(retry, proposed[i])
			} else {
				r.retryLater(proposed[i])
			}
		}
		progressed = progressed || result.Changed
	}
	return progressed, retry
}

// proposeCommands proposes commands with the rotator as the actor. It returns nil if the proposal
// fails.
func (r *rotator) proposeCommands(commands []state.Command) []state.Result {
	return r.proposeWithReason("", commands)
}

// proposeWithReason is like proposeCommands, with a reason for the audit log.
func (r *rotator) proposeWithReason(reason string, commands []state.Command) []state.Result {
	ctx, cancel := context.WithTimeout(r.term.ctx, proposeTimeout)
	defer cancel()
	results, _, err := r.term.Node.Propose(ctx, cluster.Actor{ID: "key-rotator", Reason: reason}, commands...)
	if err != nil && r.term.ctx.Err() == nil {
		r.term.Logger.Info("rotation steps not committed; they stay due", "steps", len(commands), "error", err)
	}
	return results
}

// retryLater postpones a step that failed and records the wait. A step cannot be skipped, so the
// wait has no timeout.
func (r *rotator) retryLater(t state.DueTask) {
	if d, ok := r.term.Node.State().Domain(t.Domain); ok {
		r.term.waitExpired(d.Name.Host(), waitFailingKeyStep, 0)
	}
	r.postpone(t, r.term.RejectionBackoff)
}

// postpone excludes t from the rounds for the given delay.
func (r *rotator) postpone(t state.DueTask, delay time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := time.Now()
	for k, until := range r.postponedUntil {
		if now.After(until) {
			delete(r.postponedUntil, k)
		}
	}
	r.postponedUntil[taskKeyOf(t)] = now.Add(delay)
}

func (r *rotator) isPostponed(t state.DueTask) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	until, ok := r.postponedUntil[taskKeyOf(t)]
	return ok && time.Now().Before(until)
}

// runPropagationConfirmations checks whether published standby keys have propagated, and confirms
// those that have, until the term ends. It has its own goroutine so that an unreachable node delays
// only these keys.
func (r *rotator) runPropagationConfirmations() {
	backoff := minPropagationBackoff
	for {
		select {
		case batch := <-r.propagationBatches:
			ctx, cancel := context.WithTimeout(r.term.ctx, propagationCheckTimeout)
			passed := r.term.propagationChecker.checkKeys(ctx, batch)
			cancel()
			reason := r.term.propagationChecker.waitSummary()
			r.mu.Lock()
			changed := reason != r.propagationProblem
			r.propagationProblem = reason
			r.mu.Unlock()
			if changed && reason != "" {
				r.term.Logger.Warn("standby keys are not confirmed yet", "reason", reason)
			}
			if len(passed) == 0 {
				if !r.term.sleep(backoff) {
					return
				}
				backoff = max(min(2*backoff, r.term.MaxRotatorRoundInterval), minPropagationBackoff)
				r.wake()
				continue
			}
			backoff = minPropagationBackoff
			r.confirmPropagatedKeys(passed)
			r.wake()
		case <-r.term.ctx.Done():
			return
		}
	}
}

// confirmPropagatedKeys proposes the confirmation of keys that passed the propagation check. If an
// emergency rotation skips a secondary, the audit log records that.
func (r *rotator) confirmPropagatedKeys(passed map[string][]state.DueTask) {
	for skipped, tasks := range passed {
		if skipped == "" {
			r.proposeTasks(tasks, func(t state.DueTask) (state.Command, error) {
				return state.StepKey{Domain: t.Domain, Step: t.Step}, nil
			})
			continue
		}
		r.term.Logger.Error("emergency rotation continues although some secondaries do not serve the new keys; until they do, some receivers cannot verify mail", "skipped_secondaries", skipped, "keys", len(tasks))
		commands := make([]state.Command, len(tasks))
		for i, t := range tasks {
			commands[i] = state.StepKey{Domain: t.Domain, Step: t.Step}
		}
		r.proposeWithReason("the emergency rotation continues without "+skipped+", which did not serve the new key within ten minutes", commands)
	}
}

// problems returns the texts of the "rotation_blocked" issue.
func (r *rotator) problems() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	var list []string
	for _, p := range []string{r.propagationProblem, r.keyUsageReportProblem} {
		if p != "" {
			list = append(list, p)
		}
	}
	return list
}
