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
	pageTasks = 256
	maxPages  = 64
	// beyondPages is how many more pages a round looks at when it has enough keys to make.
	// After a theft of all keys, other due tasks stand behind thousands of keys to be made.
	beyondPages = 4
	// roundSteps and roundKeys bound what one round proposes. Few keys at a time,
	// because each may have to be made first.
	roundSteps = 64
	roundKeys  = 16
	// shareKeys is how many of them are one tenant's: fairqueue.Room leaves the others for tasks behind its own. Anybody can say at any time that
	// the keys of all their domains were stolen.
	shareKeys     = roundKeys / 2
	roundConfirms = 2048

	// minPause is the shortest time between rounds that had nothing to do. Without it, every
	// applied log entry would start a round.
	minPause = 100 * time.Millisecond
	// longestSleep is the longest time between two rounds. A task that becomes due by time
	// alone waits that long.
	longestSleep = 10 * time.Second
	// writeTime bounds a write.
	writeTime = time.Minute
	// restShare: after a round that had nothing to do, the rotator rests this many times as
	// long as the round took. After an import, a round looks at many thousands of tasks.
	restShare = 9
	// roundTime is how long a round prepares steps, so that a domain that needs a key more urgently
	// does not wait long for the next round.
	roundTime = 200 * time.Millisecond
	// keyTime is how long a round waits for a key to be made.
	keyTime = 5 * time.Second
	// confirmTime is how long the leader waits for the members' answers before it makes a new
	// list of keys to confirm.
	confirmTime = 5 * time.Second
	// propagationPause is the pause before the leader asks nodes again that have not confirmed new
	// keys. It doubles up to longestSleep, because a node may be away for weeks.
	propagationPause = 500 * time.Millisecond
	// refusedRest is how long a refused step is postponed.
	refusedRest = 30 * time.Second
	// otherKeys is how many more keys a round tries if a new key is refused because it is
	// already in use. With good random numbers, that never happens.
	otherKeys = 3
)

// rotator proposes the steps of keys and domains that are due. It decides nothing:
// state.Machine.DueAfter says what is due, and Apply checks that again.
type rotator struct {
	term    *term
	kick    chan struct{}
	confirm chan confirmation
	retire  chan confirmation
	// Only run's goroutine uses these: the task behind which the next round begins, and the
	// one behind which findBeyond goes on.
	from, beyond state.DueTask

	// mu guards what follows.
	mu      sync.Mutex
	waiting string // what confirmations wait for; empty: nothing
	silent  string // whose key usage is missing; empty: nobody's
	lagging map[keyusage.KeyRef][]keyusage.SignerFetch
	resting map[rest]time.Time
}

// confirmation is a list of tasks that need answers of all serving nodes first.
type confirmation struct {
	tasks []state.DueTask
	index uint64 // of the machine that had these tasks
}

// rest identifies a step that was refused.
type rest struct {
	domain state.ID
	step   keys.Step
	expire bool
}

// restOf identifies a task whatever its key usage.
func restOf(t state.DueTask) rest {
	t.Step.Usage = nil
	return rest{t.Domain, t.Step, t.Expire}
}

func newRotator(t *term) *rotator {
	return &rotator{
		term: t, kick: make(chan struct{}, 1), confirm: make(chan confirmation), retire: make(chan confirmation),
		resting: make(map[rest]time.Time), lagging: make(map[keyusage.KeyRef][]keyusage.SignerFetch),
	}
}

// wake starts a round soon.
func (r *rotator) wake() {
	select {
	case r.kick <- struct{}{}:
	default:
	}
}

// run is the rotator's goroutine.
func (r *rotator) run() {
	for {
		changed := r.term.Node.Changed()
		began := time.Now()
		if r.round() && r.term.ctx.Err() == nil {
			continue
		}
		if !r.term.sleep(max(minPause, restShare*time.Since(began))) {
			return
		}
		select {
		case <-changed:
		case <-r.kick:
		case <-time.After(r.term.MaxRoundInterval):
		case <-r.term.ctx.Done():
			return
		}
	}
}

// work is what a round found to do.
type work struct {
	steps    []state.DueTask // need nothing from outside
	publish  []state.DueTask // need a key
	confirms confirmation    // need the members
	retires  confirmation    // need what the members saw
	// busy are the domains in publish: one key at a time, since each is sealed for the
	// next place in its ring.
	busy map[state.ID]bool
	room *fairqueue.Semaphore // for publish
	m    state.State
}

// round proposes what is due and says whether there was anything.
func (r *rotator) round() bool {
	m := r.term.Node.State()
	if !r.term.Node.ClockTrusted() {
		return false
	}
	w := r.find(m)
	if len(w.confirms.tasks) > 0 {
		select {
		case r.confirm <- w.confirms:
		default: // earlier ones are waited for
		}
	}
	if len(w.retires.tasks) > 0 {
		select {
		case r.retire <- w.retires:
		default:
		}
	}
	did := r.propose(w.steps, func(t state.DueTask) (state.Command, error) {
		if t.Expire {
			return state.ExpireDomain{ID: t.Domain}, nil
		}
		return state.StepKey{Domain: t.Domain, Step: t.Step}, nil
	})
	did = r.beginPlanned(m) || did
	did = r.cookieSecret(m) || did
	did = r.rootSecret(m) || did
	if m.IsRescheduling() {
		did = r.send([]state.Command{state.Reschedule{}}) != nil || did
	}
	return r.publishAll(w.publish) || did
}

// publishAll publishes standby keys. If a key is refused because it is in use, it tries
// another key before it postpones the step.
func (r *rotator) publishAll(tasks []state.DueTask) bool {
	did := false
	for range otherKeys {
		changed, taken := r.proposeEach(tasks, r.publish, keyTaken)
		did = did || changed
		if tasks = taken; len(tasks) == 0 {
			return did
		}
	}
	return r.propose(tasks, r.publish) || did
}

// keyTaken says whether a publication was refused for its key alone.
func keyTaken(t state.DueTask, refusal *apply.Rejection) bool {
	return t.Step.Kind == keys.StepPublish && refusal.Kind == apply.KindConflict && refusal.Field == "keys"
}

// shareOf says whose part of something scarce a tenant uses.
func shareOf(m state.State, tenant string) string {
	if t, ok := m.Accounts().Tenant(tenant); ok {
		return t.QuotaBucket()
	}
	return ""
}

// find draws up what there is to do, past tasks that only wait.
func (r *rotator) find(m state.State) (w work) {
	w.confirms.index, w.retires.index = m.Index(), m.Index()
	now := r.term.Now().Unix()
	w.busy, w.room, w.m = make(map[state.ID]bool), fairqueue.NewSemaphore(roundKeys), m
	last := r.from
	for range maxPages {
		page := m.DueTasksAfter(last, pageTasks, now)
		for _, t := range page {
			r.sort(&w, t)
		}
		done := len(page) < pageTasks || len(w.steps) >= roundSteps
		if !done && len(w.publish) >= shareKeys {
			if last := page[len(page)-1]; !last.IsLowPriority() { // behind it are only more keys
				r.findBeyond(m, now, last, &w)
			}
			done = true
		}
		if done {
			r.from = state.DueTask{}
			return w
		}
		last = page[len(page)-1]
	}
	// More wait than one round looks at: the next goes on behind them.
	r.from = last
	return w
}

// findBeyond looks for tasks behind a long list of keys to be made. Those keys wait for the
// key generator, but the tasks behind them need not. The next round goes on where this one
// stopped.
func (r *rotator) findBeyond(m state.State, now int64, last state.DueTask, w *work) {
	if r.beyond.IsQueuedAfter(last) {
		last = r.beyond
	}
	for range beyondPages {
		page := m.DueTasksAfter(last, pageTasks, now)
		for _, t := range page {
			r.sort(w, t)
		}
		if len(page) < pageTasks {
			r.beyond = state.DueTask{}
			return
		}
		if last = page[len(page)-1]; len(w.steps) >= roundSteps {
			break
		}
	}
	r.beyond = last
}

// sort puts a task where it belongs, if there is room for it.
func (r *rotator) sort(w *work, t state.DueTask) {
	switch {
	case r.rests(t):
	case !r.mayStep(t):
	case !t.Expire && t.Step.Kind == keys.StepRevoke:
		if len(w.retires.tasks) < keyusage.MaxKeysPerRequest {
			w.retires.tasks = append(w.retires.tasks, t)
		}
	case !t.Expire && t.Step.Kind == keys.StepConfirm:
		if len(w.confirms.tasks) < roundConfirms {
			w.confirms.tasks = append(w.confirms.tasks, t)
		}
	case !t.Expire && t.Step.Kind == keys.StepPublish:
		// Keys that can wait get rounds of their own: a round proposes its keys together.
		if !w.busy[t.Domain] && (!t.IsLowPriority() || len(w.publish) == 0 || w.publish[0].IsLowPriority()) && w.room.TryAcquire(shareOf(w.m, t.Tenant), 1) {
			w.busy[t.Domain] = true
			w.publish = append(w.publish, t)
		}
	default:
		w.steps = append(w.steps, t)
	}
}

// publish makes the key of a standby.
func (r *rotator) publish(t state.DueTask) (state.Command, error) {
	ctx, cancel := context.WithTimeout(r.term.ctx, keyTime)
	defer cancel()
	m, err := r.term.Keyring.GenerateNextKeys(ctx, fairqueue.Flow{Bucket: "rotator"}, t.Domain, []keys.Algorithm{t.Step.Algorithm})
	if err != nil {
		return nil, err
	}
	return state.StepKey{Domain: t.Domain, Step: t.Step, Material: &m[0]}, nil
}

// propose turns tasks into commands and proposes them. Those that are refused
// rest for a while. It says whether any changed something.
func (r *rotator) propose(tasks []state.DueTask, command func(state.DueTask) (state.Command, error)) bool {
	did, _ := r.proposeEach(tasks, command, func(state.DueTask, *apply.Rejection) bool { return false })
	return did
}

// proposeEach is propose for callers that retry some refused tasks themselves. It returns
// the tasks for which again says so, and does not postpone them.
func (r *rotator) proposeEach(tasks []state.DueTask, command func(state.DueTask) (state.Command, error), again func(state.DueTask, *apply.Rejection) bool) (did bool, back []state.DueTask) {
	var of []state.DueTask
	var commands []state.Command
	began := time.Now()
	for _, t := range tasks {
		if len(commands) > 0 && time.Since(began) > roundTime {
			break // the others are still due
		}
		c, err := command(t)
		if err != nil {
			r.term.Logger.Warn("rotation step cannot be prepared", "id", t.Domain, "step", t.Step.Kind, "error", err)
			r.failed(t)
			continue
		}
		of, commands = append(of, t), append(commands, c)
	}
	if len(commands) == 0 {
		return false, nil
	}
	for i, result := range r.send(commands) {
		if result.Rejection != nil {
			r.term.Logger.Info("rotation step refused", "id", of[i].Domain, "step", of[i].Step.Kind, "reason", result.Rejection.Message)
			if again(of[i], result.Rejection) {
				back = append(back, of[i])
			} else {
				r.failed(of[i])
			}
		}
		did = did || result.Changed
	}
	return did, back
}

// send proposes as the rotator; nil where it did not work.
func (r *rotator) send(commands []state.Command) []state.Result { return r.sendFor("", commands) }

// sendFor is send with a reason for the audit.
func (r *rotator) sendFor(reason string, commands []state.Command) []state.Result {
	ctx, cancel := context.WithTimeout(r.term.ctx, writeTime)
	defer cancel()
	results, _, err := r.term.Node.Propose(ctx, cluster.Actor{ID: "rotator", Reason: reason}, commands...)
	if err != nil && r.term.ctx.Err() == nil {
		r.term.Logger.Info("rotation steps not committed; they stay due", "steps", len(commands), "error", err)
	}
	return results
}

// failed has a step tried again later. No step can be left out, so this wait has no deadline.
func (r *rotator) failed(t state.DueTask) {
	if d, ok := r.term.Node.State().Domain(t.Domain); ok {
		r.term.over(d.Name.Host(), failingStep, 0)
	}
	r.postpone(t, r.term.RejectionBackoff)
}

// postpone keeps a task out of the next rounds, for a time.
func (r *rotator) postpone(t state.DueTask, rested time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := time.Now()
	for k, until := range r.resting {
		if now.After(until) {
			delete(r.resting, k)
		}
	}
	r.resting[restOf(t)] = now.Add(rested)
}

func (r *rotator) rests(t state.DueTask) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	until, ok := r.resting[restOf(t)]
	return ok && time.Now().Before(until)
}

// runConfirm asks the nodes whether they answer with published standby keys. If a node
// cannot be reached, these keys wait, and nothing else does.
func (r *rotator) runConfirm() {
	pause := propagationPause
	for {
		select {
		case c := <-r.confirm:
			ctx, cancel := context.WithTimeout(r.term.ctx, confirmTime)
			passed := r.term.propagation.pass(ctx, c)
			cancel()
			reason := r.term.propagation.reason()
			r.mu.Lock()
			news := reason != r.waiting
			r.waiting = reason
			r.mu.Unlock()
			if news && reason != "" {
				r.term.Logger.Warn("standby keys are not confirmed yet", "reason", reason)
			}
			if len(passed) == 0 {
				if !r.term.sleep(pause) {
					return
				}
				pause = max(min(2*pause, r.term.MaxRoundInterval), propagationPause)
				r.wake()
				continue
			}
			pause = propagationPause
			r.confirmed(passed)
			r.wake()
		case <-r.term.ctx.Done():
			return
		}
	}
}

// confirmed proposes that keys are confirmed. If an emergency goes on without a secondary, the audit says so.
func (r *rotator) confirmed(passed map[string][]state.DueTask) {
	for without, tasks := range passed {
		if without == "" {
			r.propose(tasks, func(t state.DueTask) (state.Command, error) {
				return state.StepKey{Domain: t.Domain, Step: t.Step}, nil
			})
			continue
		}
		r.term.Logger.Error("an emergency continues, although not all secondaries answer the new keys: until they do, some receivers cannot verify mail", "without", without, "keys", len(tasks))
		commands := make([]state.Command, len(tasks))
		for i, t := range tasks {
			commands[i] = state.StepKey{Domain: t.Domain, Step: t.Step}
		}
		r.sendFor("the emergency continues without "+without+", which did not answer the new key within ten minutes", commands)
	}
}

// problems are what the check "rotation" says.
func (r *rotator) problems() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	var list []string
	for _, p := range []string{r.waiting, r.silent} {
		if p != "" {
			list = append(list, p)
		}
	}
	return list
}
