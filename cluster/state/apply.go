package state

import (
	"fmt"

	"authd/cluster/state/accounts"
	"authd/cluster/state/apply"
	"authd/cluster/state/audit"
	"authd/cluster/state/nodes"
	"authd/cluster/state/platform"
	"authd/keys"
)

// Apply applies entries, the commands of the Raft log entry at index. It returns the new state, one
// result for each command, and the changes to publish. The outcome depends only on st and the
// arguments. Apply panics if a command can be neither applied nor rejected, which indicates a bug
// or a diverged replica.
func (st State) Apply(index uint64, entries []Entry) (State, []Result, AnswersDelta) {
	a := st.NewApplier()
	results := a.Apply(index, entries)
	next, delta := a.Finish()
	return next, results, delta
}

// An Applier applies several Raft log entries in sequence and produces a single new State. That is
// cheaper than calling [State.Apply] for each, because tree nodes are copied only once.
type Applier struct{ w *writer }

// NewApplier returns an Applier that starts from st. It does not modify st.
func (st State) NewApplier() *Applier {
	return &Applier{&writer{tables: st.tables().fork()}}
}

// Apply applies the commands of the Raft log entry at index, and returns their results.
func (a *Applier) Apply(index uint64, entries []Entry) []Result {
	w := a.w
	w.raftIndex, w.domainsRotatedInEntry = index, 0
	w.beginEntry()
	results := make([]Result, len(entries))
	for i, e := range entries {
		results[i] = w.apply(e)
	}
	w.raiseChangedZoneSerials()
	return results
}

// Finish returns the resulting state and the combined changes of all entries. The Applier must not
// be used afterward.
func (a *Applier) Finish() (State, AnswersDelta) {
	w := a.w
	a.w = nil
	return State{t: w.tables}, w.delta
}

// Index returns the Raft index of the last entry applied.
func (a *Applier) Index() uint64 { return a.w.raftIndex }

// ConsistencyCheckRequested reports whether a [CheckConsistency] command has been applied.
func (a *Applier) ConsistencyCheckRequested() bool { return a.w.delta.consistencyCheckRequested }

// A writer is a mutable fork of a state's tables to which commands are applied. Each command method
// validates before it writes, so that a rejected command changes nothing.
type writer struct {
	*tables
	delta       AnswersDelta
	entry       Entry
	beforeEntry versionsBeforeEntry
	eventCtx    eventContext // included in the events of the current command
	// replacedDomains holds the earlier versions of the domains that the current command has
	// stored, oldest first.
	replacedDomains []*Domain
	// domainsRotatedInEntry counts the domains that bulk rotations have processed in the current
	// log entry.
	domainsRotatedInEntry int
	// oldIndexKeys and newIndexKeys are scratch buffers for reindex.
	oldIndexKeys, newIndexKeys indexKeys
	snapshotAuditChain         *audit.ChainEnds // from the header of the snapshot being read
}

// These types group the command methods by topic. Shared helpers for the tables, indexes and events
// are methods of writer itself.
type (
	clusterRules struct{ *writer } // cluster settings, the KEK, and serials
	domainRules  struct{ *writer } // the life cycle of domains
	recordRules  struct{ *writer } // extra records in platform zones and delegated zones
	keyRules     struct{ *writer } // keys, and single and bulk rotations
)

// adaptRule adapts a command method of a type such as domainRules for the command table.
func adaptRule[R ~struct{ *writer }, C Command](rule func(R, C) Result) func(*writer, C) Result {
	return func(w *writer, c C) Result { return rule(R{w}, c) }
}

// adaptAccountsRule adapts a command method of package accounts for the command table.
// adaptNodesRule and adaptPlatformRule do the same for their packages.
func adaptAccountsRule[C Command](apply func(*accounts.Accounts, apply.Writer, C) (bool, *apply.Rejection)) func(*writer, C) Result {
	return func(w *writer, c C) Result {
		changed, r := apply(&w.accounts, w, c)
		return Result{Changed: changed, Rejection: r}
	}
}

func adaptNodesRule[C Command](apply func(*nodes.Nodes, apply.Writer, C) (bool, *apply.Rejection)) func(*writer, C) Result {
	return func(w *writer, c C) Result {
		changed, r := apply(&w.nodes, w, c)
		return Result{Changed: changed, Rejection: r}
	}
}

func adaptPlatformRule[C Command](apply func(*platform.Config, platform.Writer, C) (bool, *apply.Rejection)) func(*writer, C) Result {
	return func(w *writer, c C) Result {
		changed, r := apply(&w.platformConfig, w, c)
		return Result{Changed: changed, Rejection: r}
	}
}

// withClusterEvent wraps a command function so that it emits an event with the cluster's settings
// whenever it changes something.
func withClusterEvent[C Command](eventType string, apply func(*writer, C) Result) func(*writer, C) Result {
	return func(w *writer, c C) Result {
		result := apply(w, c)
		if result.Changed {
			w.emitClusterEvent(eventType)
		}
		return result
	}
}

// These are the results of successful commands that do not concern a domain.
var (
	resultChanged   = Result{Changed: true}
	resultUnchanged = Result{}
)

func rejected(r *apply.Rejection) Result { return Result{Rejection: r} }

// apply applies one command. If its idempotency key has been seen before, it returns the earlier
// result instead. The command's method is responsible for emitting events.
func (w *writer) apply(e Entry) Result {
	if e.At > w.time {
		w.time = e.At
	}
	if previous, ok := w.cachedIdempotentResult(e.Idempotency); ok {
		return previous
	}
	info, ok := lookupCommand(e.Command.Code())
	if !ok {
		panic(fmt.Sprintf("apply log index %d: unsupported command type %T: install the release that the other nodes run", w.raftIndex, e.Command))
	}
	w.entry, w.eventCtx = e, eventContext{}
	w.replacedDomains = w.replacedDomains[:0]
	if r := w.checkActorNotRevoked(); r != nil {
		return rejected(r)
	}
	if r := w.checkPrecondition(e.Precondition, info, e.Command); r != nil {
		return rejected(r)
	}
	result := info.apply(w, e.Command)
	if result.Rejection != nil {
		return result
	}
	w.emitSendingChanges()
	w.beforeEntry.lastCommandAt = w.time
	result.ETag = w.etagAfterCommand(info, e.Command)
	w.cacheResult(e.Idempotency, result)
	return result
}

// requestConsistencyCheck marks the current log entry as one after which the nodes compare their
// checksums.
func (w clusterRules) requestConsistencyCheck(CheckConsistency) Result {
	w.delta.consistencyCheckRequested = true
	return resultUnchanged
}

// scheduleAndStore computes the due time and exposure rank of d from its ring, and stores it. The
// answers of d must already be rendered. For a new domain, old is nil.
func (w *writer) scheduleAndStore(old, d *Domain, ring keys.Ring) {
	d.NextKeyStepAt, d.Priority = w.nextKeyStepDue(d, ring)
	d.exposureRank = w.computeExposureRank(d, ring)
	w.storeDomain(old, d)
}

// storeDomain stores d in place of old, and updates the indexes and counters. Callers that change
// the keys must use scheduleAndStore instead.
func (w *writer) storeDomain(old, d *Domain) {
	if old != nil {
		w.replacedDomains = append(w.replacedDomains, old)
	}
	prev := w.setDomain(encodeDomain(d))
	w.reindex(old, d)
	w.updateGroupCounts(old, d)
	if old == nil || old.Answers != d.Answers {
		w.delta.addDomain(d.ID)
		setIfAbsent(w.beforeEntry.answers, d.ID, prev.answers)
	}
}

// dueQueueTime returns the position of d in the queue of due tasks: its deletion time if that comes
// first, and otherwise the time of its next key step, offset by its priority. It returns 0 if
// nothing is scheduled.
func (d *Domain) dueQueueTime() int64 {
	if d.DeleteAt != 0 && (d.NextKeyStepAt == 0 || d.DeleteAt < d.NextKeyStepAt) {
		return d.DeleteAt
	}
	return d.NextKeyStepAt + int64(d.Priority)*queueTimeOffsetPerPriority
}

// bumpDomainSerial increments the serial of d after a change that is visible in DNS. The SOA serial
// of a delegated zone is the sum of the domain's serial and its pool's.
func bumpDomainSerial(d *Domain) { d.Serial++ }

// platformZoneNumbers returns the distinct numbers of the platform zones in which d has names.
func (d *Domain) platformZoneNumbers() (numbers []uint32) {
	add := func(number uint32) {
		if number == 0 {
			return
		}
		for _, existing := range numbers {
			if existing == number {
				return
			}
		}
		numbers = append(numbers, number)
	}
	for _, s := range d.Servers {
		add(s.Platform)
	}
	for _, t := range d.Targets.Keys {
		add(t.Platform)
	}
	add(d.Targets.Bounce.Platform)
	add(d.Targets.Tracking.Platform)
	add(d.Targets.DMARC.Platform)
	return numbers
}

// initialDomainSerial returns the serial for a new domain. Using the current time puts it past the
// serial of any earlier domain with the same name.
func (w *writer) initialDomainSerial() uint32 { return uint32(w.time) }
