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
func (m State) Apply(index uint64, entries []Entry) (State, []Result, Delta) {
	a := m.NewApplier()
	results := a.Apply(index, entries)
	next, delta := a.Finish()
	return next, results, delta
}

// Applier applies several log entries one after the other, as Apply would, and
// makes one machine of them: they share the paths of the tables that they copy.
type Applier struct{ w *writer }

// Applier begins after a machine, which stays as it is.
func (m State) NewApplier() *Applier {
	return &Applier{&writer{tables: m.tables().fork()}}
}

// Apply applies the entries of one log entry.
func (a *Applier) Apply(index uint64, entries []Entry) []Result {
	w := a.w
	w.index, w.rotated = index, 0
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
func (a *Applier) ConsistencyCheckRequested() bool { return a.w.delta.check }

// writer is a fork of the machine's tables while one batch is applied. Each
// method named for a command checks everything first and then writes, so that a
// refused command leaves no trace.
type writer struct {
	*tables
	delta  Delta
	entry  Entry
	before before
	cause  cause // of what happens to keys now
	// rotated is how many domains of rotations this log entry has dealt with.
	rotated int
	// keysWas and keysAre are memory for reindex.
	keysWas, keysAre indexKeys
	chain            *audit.Chain // of a snapshot that is read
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
func in[R ~struct{ *writer }, C Command](rule func(R, C) Result) func(*writer, C) Result {
	return func(w *writer, c C) Result { return rule(R{w}, c) }
}

// ofAccounts, ofNodes and ofZones make a rule of a subject with a package of its own one that the table of commands can have.
func ofAccounts[C Command](apply func(*accounts.Accounts, apply.Writer, C) (bool, *apply.Rejection)) func(*writer, C) Result {
	return func(w *writer, c C) Result {
		changed, r := apply(&w.accounts, w, c)
		return Result{Changed: changed, Rejection: r}
	}
}

func ofNodes[C Command](apply func(*nodes.Nodes, apply.Writer, C) (bool, *apply.Rejection)) func(*writer, C) Result {
	return func(w *writer, c C) Result {
		changed, r := apply(&w.nodes, w, c)
		return Result{Changed: changed, Rejection: r}
	}
}

func ofZones[C Command](apply func(*platform.Config, platform.Writer, C) (bool, *apply.Rejection)) func(*writer, C) Result {
	return func(w *writer, c C) Result {
		changed, r := apply(&w.zones, w, c)
		return Result{Changed: changed, Rejection: r}
	}
}

// telling has a rule tell an event with the settings of the cluster, if it changes something.
func telling[C Command](kind string, apply func(*writer, C) Result) func(*writer, C) Result {
	return func(w *writer, c C) Result {
		result := apply(w, c)
		if result.Changed {
			w.tellCluster(kind)
		}
		return result
	}
}

// done and same are the results of commands that concern no domain.
var (
	done = Result{Changed: true}
	same = Result{}
)

func refused(r *apply.Rejection) Result { return Result{Rejection: r} }

// apply carries out one command, unless the same request was done already, and keeps the
// result for a repeated request. What changes something tells its events itself.
func (w *writer) apply(e Entry) Result {
	if e.At > w.time {
		w.time = e.At
	}
	if first, ok := w.resultOf(e.Idempotency); ok {
		return first
	}
	kind, ok := commandOf(e.Command.Code())
	if !ok {
		panic(fmt.Sprintf("log index %d holds a command of type %T that this program can't apply: install the release that the other nodes run", w.index, e.Command))
	}
	w.entry, w.cause = e, cause{}
	if r := w.checkActor(); r != nil {
		return refused(r)
	}
	if r := w.meets(e.If, kind, e.Command); r != nil {
		return refused(r)
	}
	result := kind.apply(w, e.Command)
	if result.Rejection != nil {
		return result
	}
	w.before.at = w.time
	result.ETag = w.tagAfter(kind, e.Command)
	w.remember(e.Idempotency, result)
	return result
}

// checkState marks the place at which nodes compare their machines.
func (w clusterRules) checkState(CheckConsistency) Result {
	w.delta.check = true
	return same
}

// put stores a domain whose branch is made, and when the rotator has to look at
// it. old is the domain as it was, nil for a new one; ring is its keys.
func (w *writer) put(old, d *Domain, ring keys.Ring) {
	d.DueAt, d.Priority = w.dueAt(d, ring)
	d.exposureRank = w.rankExposure(d, ring)
	w.store(old, d)
}

// store is put where the keys stay as they are, and with them DueAt.
func (w *writer) store(old, d *Domain) {
	w.settleVendors(old, d)
	r := recordOf(d)
	was := w.setDomain(r)
	w.accounts.AdjustTenantUsage(d.Tenant, 0, r.unusual()-was.unusual())
	w.reindex(old, d)
	w.countListed(old, d)
	if old == nil || old.Answers != d.Answers {
		w.delta.domain(d.ID)
		keepFirst(w.before.branches, d.ID, was.branch)
	}
}

// wakeAt is when the rotator has to look at a domain: the earlier of its ring's
// next step and its own end; 0: never.
func (d *Domain) wakeAt() int64 {
	if d.DeleteAt != 0 && (d.DueAt == 0 || d.DeleteAt < d.DueAt) {
		return d.DeleteAt
	}
	return d.DueAt + int64(d.Priority)*turnAfter
}

// touched advances a domain's own counter, for a visible change. With its pool's, it makes the serial of a
// delegated zone.
func touched(d *Domain) { d.Serial++ }

// platformNumbers lists the platform zones that hold names of a domain, each once.
func (d *Domain) platformNumbers() (numbers []uint32) {
	add := func(number uint32) {
		if number == 0 {
			return
		}
		for _, have := range numbers {
			if have == number {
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
func (w *writer) firstSerial() uint32 { return uint32(w.time) }
