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
	// pageTasks and maxPages bound how many due tasks a round looks at. Many of them may wait
	// for a node.
	taskPageSize = 256
	maxTaskPages = 64
	// beyondPages is how many more pages a round looks at when it has enough keys to make.
	// After a theft of all keys, other due tasks stand behind thousands of keys to be made.
	maxLookaheadPages = 4
	// roundSteps and roundKeys bound what one round proposes. Few keys at a time,
	// because each may have to be made first.
	maxStepsPerRound = 64
	maxKeysPerRound  = 16
	// shareKeys is how many of them are one tenant's: fairqueue.Room leaves the others for tasks behind its own. Anybody can say at any time that
	// the keys of all their domains were stolen.
	maxTenantKeysPerRound = maxKeysPerRound / 2
	maxConfirmsPerRound   = 2048

	// minPause is the shortest time between rounds that had nothing to do. Without it, every
	// applied log entry would start a round.
	minRoundDelay = 100 * time.Millisecond
	// longestSleep is the longest time between two rounds. A task that becomes due by time
	// alone waits that long.
	defaultMaxRoundInterval = 10 * time.Second
	// writeTime bounds a write.
	proposeTimeout = time.Minute
	// restShare: after a round that had nothing to do, the rotator rests this many times as
	// long as the round took. After an import, a round looks at many thousands of tasks.
	idlePauseFactor = 9
	// roundTime is how long a round prepares steps, so that a domain that needs a key more urgently
	// does not wait long for the next round.
	prepareTimeout = 200 * time.Millisecond
	// keyTime is how long a round waits for a key to be made.
	keyGenTimeout = 5 * time.Second
	// confirmTime is how long the leader waits for the members' answers before it makes a new
	// list of keys to confirm.
	propagationTimeout = 5 * time.Second
	// propagationPause is the pause before the leader asks nodes again that have not confirmed new
	// keys. It doubles up to longestSleep, because a node may be away for weeks.
	minPropagationBackoff = 500 * time.Millisecond
	// refusedRest is how long a refused step is postponed.
	defaultRejectionBackoff = 30 * time.Second
	// otherKeys is how many more keys a round tries if a new key is refused because it is
	// already in use. With good random numbers, that never happens.
	maxDuplicateKeyRetries = 3
)

// rotator proposes the steps of keys and domains that are due. It decides nothing:
// state.Machine.DueAfter says what is due, and Apply checks that again.
type rotator struct {
	term      *term
	wakeCh    chan struct{}
	confirmCh chan taskBatch
	revokeCh  chan taskBatch
	// Only run's goroutine uses these: the task behind which the next round begins, and the
	// one behind which findBeyond goes on.
	cursor, lookaheadCursor state.DueTask

	// mu guards what follows.
	mu                 sync.Mutex
	propagationProblem string // what confirmations wait for; empty: nothing
	usageProblem       string // whose key usage is missing; empty: nobody's
	lagging            map[keyusage.KeyRef][]keyusage.SignerFetch
	postponedUntil     map[taskKey]time.Time
}

// confirmation is a list of tasks that need answers of all serving nodes first.
type taskBatch struct {
	tasks []state.DueTask
	index uint64 // of the machine that had these tasks
}

// rest identifies a step that was refused.
type taskKey struct {
	domain state.ID
	step   keys.Step
	expire bool
}

// restOf identifies a task whatever its key usage.
func taskKeyOf(t state.DueTask) taskKey {
	t.Step.Usage = nil
	return taskKey{t.Domain, t.Step, t.Expire}
}

func newRotator(t *term) *rotator {
	return &rotator{
		term: t, wakeCh: make(chan struct{}, 1), confirmCh: make(chan taskBatch), revokeCh: make(chan taskBatch),
		postponedUntil: make(map[taskKey]time.Time), lagging: make(map[keyusage.KeyRef][]keyusage.SignerFetch),
	}
}

// wake starts a round soon.
func (r *rotator) wake() {
	select {
	case r.wakeCh <- struct{}{}:
	default:
	}
}

// run is the rotator's goroutine.
func (r *rotator) run() {
	for {
		changed := r.term.Node.Changed()
		start := time.Now()
		if r.runRound() && r.term.ctx.Err() == nil {
			continue
		}
		if !r.term.sleep(max(minRoundDelay, idlePauseFactor*time.Since(start))) {
			return
		}
		select {
		case <-changed:
		case <-r.wakeCh:
		case <-time.After(r.term.MaxRoundInterval):
		case <-r.term.ctx.Done():
			return
		}
	}
}

// work is what a round found to do.
type roundWork struct {
	steps   []state.DueTask // need nothing from outside
	publish []state.DueTask // need a key
	confirm taskBatch       // need the members
	revoke  taskBatch       // need what the members saw
	// busy are the domains in publish: one key at a time, since each is sealed for the
	// next place in its ring.
	publishing map[state.ID]bool
	keyQuota   *fairqueue.Semaphore // for publish
	material   state.State
}

// round proposes what is due and says whether there was anything.
func (r *rotator) runRound() bool {
	material := r.term.Node.State()
	if !r.term.Node.ClockTrusted() {
		return false
	}
	w := r.findWork(material)
	if len(w.confirm.tasks) > 0 {
		select {
		case r.confirmCh <- w.confirm:
		default: // earlier ones are waited for
		}
	}
	if len(w.revoke.tasks) > 0 {
		select {
		case r.revokeCh <- w.revoke:
		default:
		}
	}
	progressed := r.proposeTasks(w.steps, func(t state.DueTask) (state.Command, error) {
		if t.Expire {
			return state.ExpireDomain{ID: t.Domain}, nil
		}
		return state.StepKey{Domain: t.Domain, Step: t.Step}, nil
	})
	progressed = r.advancePlannedRotations(material) || progressed
	progressed = r.renewCookieSecret(material) || progressed
	progressed = r.ensureRootSecret(material) || progressed
	if material.IsRescheduling() {
		progressed = r.proposeCommands([]state.Command{state.Reschedule{}}) != nil || progressed
	}
	return r.publishKeys(w.publish) || progressed
}

// publishAll publishes standby keys. If a key is refused because it is in use, it tries
// another key before it postpones the step.
func (r *rotator) publishKeys(tasks []state.DueTask) bool {
	progressed := false
	for range maxDuplicateKeyRetries {
		changed, duplicates := r.proposeTasksWithRetry(tasks, r.newPublishCommand, isDuplicateKey)
		progressed = progressed || changed
		if tasks = duplicates; len(tasks) == 0 {
			return progressed
		}
	}
	return r.proposeTasks(tasks, r.newPublishCommand) || progressed
}

// keyTaken says whether a publication was refused for its key alone.
func isDuplicateKey(t state.DueTask, rejection *apply.Rejection) bool {
	return t.Step.Kind == keys.StepPublish && rejection.Kind == apply.KindConflict && rejection.Field == "keys"
}

// shareOf says whose part of something scarce a tenant uses.
func quotaBucketOf(material state.State, tenant string) string {
	if t, ok := material.Accounts().Tenant(tenant); ok {
		return t.QuotaBucket()
	}
	return ""
}

// find draws up what there is to do, past tasks that only wait.
func (r *rotator) findWork(material state.State) (w roundWork) {
	w.confirm.index, w.revoke.index = material.Index(), material.Index()
	now := r.term.Now().Unix()
	w.publishing, w.keyQuota, w.material = make(map[state.ID]bool), fairqueue.NewSemaphore(maxKeysPerRound), material
	last := r.cursor
	for range maxTaskPages {
		page := material.DueTasksAfter(last, taskPageSize, now)
		for _, t := range page {
			r.addTask(&w, t)
		}
		done := len(page) < taskPageSize || len(w.steps) >= maxStepsPerRound
		if !done && len(w.publish) >= maxTenantKeysPerRound {
			if last := page[len(page)-1]; !last.IsLowPriority() { // behind it are only more keys
				r.lookAhead(material, now, last, &w)
			}
			done = true
		}
		if done {
			r.cursor = state.DueTask{}
			return w
		}
		last = page[len(page)-1]
	}
	// More wait than one round looks at: the next goes on behind them.
	r.cursor = last
	return w
}

// findBeyond looks for tasks behind a long list of keys to be made. Those keys wait for the
// key generator, but the tasks behind them need not. The next round goes on where this one
// stopped.
func (r *rotator) lookAhead(material state.State, now int64, last state.DueTask, w *roundWork) {
	if r.lookaheadCursor.IsQueuedAfter(last) {
		last = r.lookaheadCursor
	}
	for range maxLookaheadPages {
		page := material.DueTasksAfter(last, taskPageSize, now)
		for _, t := range page {
			r.addTask(w, t)
		}
		if len(page) < taskPageSize {
			r.lookaheadCursor = state.DueTask{}
			return
		}
		if last = page[len(page)-1]; len(w.steps) >= maxStepsPerRound {
			break
		}
	}
	r.lookaheadCursor = last
}

// sort puts a task where it belongs, if there is room for it.
func (r *rotator) addTask(w *roundWork, t state.DueTask) {
	switch {
	case r.isPostponed(t):
	case !r.isReadyForStep(t):
	case !t.Expire && t.Step.Kind == keys.StepRevoke:
		if len(w.revoke.tasks) < keyusage.MaxKeysPerRequest {
			w.revoke.tasks = append(w.revoke.tasks, t)
		}
	case !t.Expire && t.Step.Kind == keys.StepConfirm:
		if len(w.confirm.tasks) < maxConfirmsPerRound {
			w.confirm.tasks = append(w.confirm.tasks, t)
		}
	case !t.Expire && t.Step.Kind == keys.StepPublish:
		// Keys that can wait get rounds of their own: a round proposes its keys together.
		if !w.publishing[t.Domain] && (!t.IsLowPriority() || len(w.publish) == 0 || w.publish[0].IsLowPriority()) && w.keyQuota.TryAcquire(quotaBucketOf(w.material, t.Tenant), 1) {
			w.publishing[t.Domain] = true
			w.publish = append(w.publish, t)
		}
	default:
		w.steps = append(w.steps, t)
	}
}

// publish makes the key of a standby.
func (r *rotator) newPublishCommand(t state.DueTask) (state.Command, error) {
	ctx, cancel := context.WithTimeout(r.term.ctx, keyGenTimeout)
	defer cancel()
	material, err := r.term.Keyring.GenerateNextKeys(ctx, fairqueue.Flow{Bucket: "rotator"}, t.Domain, []keys.Algorithm{t.Step.Algorithm})
	if err != nil {
		return nil, err
	}
	return state.StepKey{Domain: t.Domain, Step: t.Step, Material: &material[0]}, nil
}

// propose turns tasks into commands and proposes them. Those that are refused
// rest for a while. It says whether any changed something.
func (r *rotator) proposeTasks(tasks []state.DueTask, newCommand func(state.DueTask) (state.Command, error)) bool {
	progressed, _ := r.proposeTasksWithRetry(tasks, newCommand, func(state.DueTask, *apply.Rejection) bool { return false })
	return progressed
}

// proposeEach is propose for callers that retry some refused tasks themselves. It returns
// the tasks for which again says so, and does not postpone them.
func (r *rotator) proposeTasksWithRetry(tasks []state.DueTask, newCommand func(state.DueTask) (state.Command, error), shouldRetry func(state.DueTask, *apply.Rejection) bool) (progressed bool, retry []state.DueTask) {
	var proposed []state.DueTask
	var commands []state.Command
	start := time.Now()
	for _, t := range tasks {
		if len(commands) > 0 && time.Since(start) > prepareTimeout {
			break // the others are still due
		}
		c, err := newCommand(t)
		if err != nil {
			r.term.Logger.Warn("rotation step cannot be prepared", "id", t.Domain, "step", t.Step.Kind, "error", err)
			r.retryLater(t)
			continue
		}
		proposed, commands = append(proposed, t), append(commands, c)
	}
	if len(commands) == 0 {
		return false, nil
	}
	for i, result := range r.proposeCommands(commands) {
		if result.Rejection != nil {
			r.term.Logger.Info("rotation step refused", "id", proposed[i].Domain, "step", proposed[i].Step.Kind, "reason", result.Rejection.Message)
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

// send proposes as the rotator; nil where it did not work.
func (r *rotator) proposeCommands(commands []state.Command) []state.Result {
	return r.proposeWithReason("", commands)
}

// sendFor is send with a reason for the audit.
func (r *rotator) proposeWithReason(reason string, commands []state.Command) []state.Result {
	ctx, cancel := context.WithTimeout(r.term.ctx, proposeTimeout)
	defer cancel()
	results, _, err := r.term.Node.Propose(ctx, cluster.Actor{ID: "rotator", Reason: reason}, commands...)
	if err != nil && r.term.ctx.Err() == nil {
		r.term.Logger.Info("rotation steps not committed; they stay due", "steps", len(commands), "error", err)
	}
	return results
}

// failed has a step tried again later. No step can be left out, so this wait has no deadline.
func (r *rotator) retryLater(t state.DueTask) {
	if d, ok := r.term.Node.State().Domain(t.Domain); ok {
		r.term.waitExpired(d.Name.Host(), waitFailingStep, 0)
	}
	r.postpone(t, r.term.RejectionBackoff)
}

// postpone keeps a task out of the next rounds, for a time.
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

// runConfirm asks the nodes whether they answer with published standby keys. If a node
// cannot be reached, these keys wait, and nothing else does.
func (r *rotator) runConfirmations() {
	backoff := minPropagationBackoff
	for {
		select {
		case batch := <-r.confirmCh:
			ctx, cancel := context.WithTimeout(r.term.ctx, propagationTimeout)
			passed := r.term.propagation.checkKeys(ctx, batch)
			cancel()
			reason := r.term.propagation.waitSummary()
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
				backoff = max(min(2*backoff, r.term.MaxRoundInterval), minPropagationBackoff)
				r.wake()
				continue
			}
			backoff = minPropagationBackoff
			r.confirmKeys(passed)
			r.wake()
		case <-r.term.ctx.Done():
			return
		}
	}
}

// confirmed proposes that keys are confirmed. If an emergency goes on without a secondary, the audit says so.
func (r *rotator) confirmKeys(passed map[string][]state.DueTask) {
	for skipped, tasks := range passed {
		if skipped == "" {
			r.proposeTasks(tasks, func(t state.DueTask) (state.Command, error) {
				return state.StepKey{Domain: t.Domain, Step: t.Step}, nil
			})
			continue
		}
		r.term.Logger.Error("an emergency continues, although not all secondaries answer the new keys: until they do, some receivers cannot verify mail", "without", skipped, "keys", len(tasks))
		commands := make([]state.Command, len(tasks))
		for i, t := range tasks {
			commands[i] = state.StepKey{Domain: t.Domain, Step: t.Step}
		}
		r.proposeWithReason("the emergency continues without "+skipped+", which did not answer the new key within ten minutes", commands)
	}
}

// problems are what the check "rotation" says.
func (r *rotator) problems() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	var list []string
	for _, p := range []string{r.propagationProblem, r.usageProblem} {
		if p != "" {
			list = append(list, p)
		}
	}
	return list
}
