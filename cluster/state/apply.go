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

// Apply gives the machine after the entries of one log entry, with a result
// each, and what changed. It depends on nothing but its arguments. An entry
// that cannot be applied at all (a defect or a divergence) panics.
func (st State) Apply(index uint64, entries []Entry) (State, []Result, Delta) {
	a := st.NewApplier()
	results := a.Apply(index, entries)
	next, delta := a.Finish()
	return next, results, delta
}

// Applier applies several log entries one after the other, as Apply would, and
// makes one machine of them: they share the paths of the tables that they copy.
type Applier struct{ w *writer }

// Applier begins after a machine, which stays as it is.
func (st State) NewApplier() *Applier {
	return &Applier{&writer{tables: st.tables().fork()}}
}

// Apply applies the entries of one log entry.
func (a *Applier) Apply(index uint64, entries []Entry) []Result {
	w := a.w
	w.index, w.numRotated = index, 0
	w.beginEntry()
	results := make([]Result, len(entries))
	for i, e := range entries {
		results[i] = w.apply(e)
	}
	w.raiseSerials()
	return results
}

// Machine ends the applier: it gives the machine after all entries, and what they
// changed together.
func (a *Applier) Finish() (State, Delta) {
	w := a.w
	a.w = nil
	return State{t: w.tables}, w.delta
}

// Index is that of the last entry.
func (a *Applier) Index() uint64 { return a.w.index }

// Checks says whether nodes compare their machines after the last entry.
func (a *Applier) ConsistencyCheckRequested() bool { return a.w.delta.checkRequested }

// writer is a fork of the machine's tables while one batch is applied. Each
// method named for a command checks everything first and then writes, so that a
// refused command leaves no trace.
type writer struct {
	*tables
	delta    Delta
	entry    Entry
	baseline entryBaseline
	eventCtx eventContext // of what happens to keys now
	// rotated is how many domains of rotations this log entry has dealt with.
	numRotated int
	// keysWas and keysAre are memory for reindex.
	oldIndexKeys, newIndexKeys indexKeys
	loadedChain                *audit.Chain // of a snapshot that is read
}

// Each command is applied by the rules of its subject. What the rules of several subjects need is the writer's: the
// tables, the indexes, and the events.
type (
	clusterRules struct{ *writer } // settings of the whole cluster, the key-encryption key, and serials
	domainRules  struct{ *writer } // domains, from the claim to the end
	recordRules  struct{ *writer } // records that operators and customers add to their zones
	keyRules     struct{ *writer } // keys, and rotations of one domain or of many
)

// in makes a rule of a subject one that the table of commands can have.
func bindRule[R ~struct{ *writer }, C Command](rule func(R, C) Result) func(*writer, C) Result {
	return func(w *writer, c C) Result { return rule(R{w}, c) }
}

// ofAccounts, ofNodes and ofZones make a rule of a subject with a package of its own one that the table of commands can have.
func accountsRule[C Command](apply func(*accounts.Accounts, apply.Writer, C) (bool, *apply.Rejection)) func(*writer, C) Result {
	return func(w *writer, c C) Result {
		changed, r := apply(&w.accounts, w, c)
		return Result{Changed: changed, Rejection: r}
	}
}

func nodesRule[C Command](apply func(*nodes.Nodes, apply.Writer, C) (bool, *apply.Rejection)) func(*writer, C) Result {
	return func(w *writer, c C) Result {
		changed, r := apply(&w.nodes, w, c)
		return Result{Changed: changed, Rejection: r}
	}
}

func platformRule[C Command](apply func(*platform.Config, platform.Writer, C) (bool, *apply.Rejection)) func(*writer, C) Result {
	return func(w *writer, c C) Result {
		changed, r := apply(&w.platformConfig, w, c)
		return Result{Changed: changed, Rejection: r}
	}
}

// telling has a rule tell an event with the settings of the cluster, if it changes something.
func withClusterEvent[C Command](eventType string, apply func(*writer, C) Result) func(*writer, C) Result {
	return func(w *writer, c C) Result {
		result := apply(w, c)
		if result.Changed {
			w.emitClusterEvent(eventType)
		}
		return result
	}
}

// done and same are the results of commands that concern no domain.
var (
	resultChanged   = Result{Changed: true}
	resultUnchanged = Result{}
)

func rejected(r *apply.Rejection) Result { return Result{Rejection: r} }

// apply carries out one command, unless the same request was done already, and keeps the
// result for a repeated request. What changes something tells its events itself.
func (w *writer) apply(e Entry) Result {
	if e.At > w.time {
		w.time = e.At
	}
	if previous, ok := w.previousResult(e.Idempotency); ok {
		return previous
	}
	info, ok := lookupCommand(e.Command.Code())
	if !ok {
		panic(fmt.Sprintf("log index %d holds a command of type %T that this program can't apply: install the release that the other nodes run", w.index, e.Command))
	}
	w.entry, w.eventCtx = e, eventContext{}
	if r := w.checkActor(); r != nil {
		return rejected(r)
	}
	if r := w.checkCondition(e.If, info, e.Command); r != nil {
		return rejected(r)
	}
	result := info.apply(w, e.Command)
	if result.Rejection != nil {
		return result
	}
	w.baseline.at = w.time
	result.ETag = w.etagAfter(info, e.Command)
	w.cacheResult(e.Idempotency, result)
	return result
}

// checkState marks the place at which nodes compare their machines.
func (w clusterRules) checkConsistency(CheckConsistency) Result {
	w.delta.checkRequested = true
	return resultUnchanged
}

// put stores a domain whose branch is made, and when the rotator has to look at
// it. old is the domain as it was, nil for a new one; ring is its keys.
func (w *writer) scheduleAndStore(old, d *Domain, ring keys.Ring) {
	d.DueAt, d.Priority = w.dueAt(d, ring)
	d.exposureRank = w.rankExposure(d, ring)
	w.storeDomain(old, d)
}

// store is put where the keys stay as they are, and with them DueAt.
func (w *writer) storeDomain(old, d *Domain) {
	w.updateVendorCounts(old, d)
	r := encodeDomain(d)
	prev := w.setDomain(r)
	w.accounts.AdjustTenantUsage(d.Tenant, 0, r.excessSize()-prev.excessSize())
	w.reindex(old, d)
	w.updateGroupCounts(old, d)
	if old == nil || old.Answers != d.Answers {
		w.delta.addDomain(d.ID)
		setIfAbsent(w.baseline.answers, d.ID, prev.answers)
	}
}

// wakeAt is when the rotator has to look at a domain: the earlier of its ring's
// next step and its own end; 0: never.
func (d *Domain) dueQueueTime() int64 {
	if d.DeleteAt != 0 && (d.DueAt == 0 || d.DeleteAt < d.DueAt) {
		return d.DeleteAt
	}
	return d.DueAt + int64(d.Priority)*priorityOffset
}

// touched advances a domain's own counter, for a visible change. With its pool's, it makes the serial of a
// delegated zone.
func bumpSerial(d *Domain) { d.Serial++ }

// platformNumbers lists the platform zones that hold names of a domain, each once.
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

// firstSerial is where a counter begins: at the time, so that an object that
// comes after another of the same name begins past where that one ended.
func (w *writer) initialSerial() uint32 { return uint32(w.time) }
