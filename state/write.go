package state

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"authd/state/accounts"
	"authd/state/apply"
	"authd/state/nodes"
	"authd/state/platform"
	"authd/zone/dnsdata"
)

// Apply applies entries, the commands of the Raft log entry at index. It returns the new state, one
// result for each command, and the changes to publish. The outcome depends only on st and the
// arguments. Apply panics if a command can be neither applied nor rejected, which indicates a bug
// or that this node's data differs from the others'.
func (st State) Apply(index uint64, entries []Entry) (State, []Result, AnswersDelta) {
	a := st.NewApplier()
	results := a.Apply(index, entries)
	next, delta := a.Finish()
	return next, results, delta
}

// An Applier applies several Raft log entries in sequence and produces a single new State. That is
// cheaper than calling [State.Apply] for each, because tree nodes are copied only once.
type Applier struct {
	w *writer // a fork of saved that has taken the steps in redo
	// saved has taken all earlier steps, and delta holds their changes.
	saved *writer
	delta AnswersDelta
	redo  []func(*writer) Result
}

// NewApplier returns an Applier that starts from st. It does not modify st.
func (st State) NewApplier() *Applier {
	saved := st.fork()
	return &Applier{w: saved.fork(), saved: saved}
}

// Apply applies the commands of the Raft log entry at index, and returns their results. The caller
// must not modify the commands afterward.
func (a *Applier) Apply(index uint64, entries []Entry) []Result {
	a.do(func(w *writer) { w.beginEntry(index) })
	results := make([]Result, len(entries))
	for i, e := range entries {
		a.do(func(w *writer) { w.time = max(w.time, e.At) }) // even if the command is rejected
		results[i] = a.transact(func(w *writer) Result { return w.apply(e) })
	}
	a.do((*writer).raiseChangedZoneSerials)
	return results
}

// transact runs step, which is usually one command, and discards all that it wrote if it returns a
// rejection.
//
// All steps write to one shared copy of the state, because a copy for each would duplicate the same
// tree nodes many times. After a rejection, transact therefore drops that copy, runs the earlier
// steps again on the last saved version, and saves the result. So no step runs more than twice.
func (a *Applier) transact(step func(*writer) Result) Result {
	result := step(a.w)
	switch {
	case result.Rejection != nil:
		for _, earlier := range a.redo {
			earlier(a.saved)
		}
		a.save(a.saved)
	case len(a.redo) == maxRedoSteps:
		a.save(a.w)
	default:
		a.redo = append(a.redo, step)
	}
	return result
}

// maxRedoSteps limits the steps that an Applier keeps in memory in order to run them again after a
// rejection. When it has this many, as while it replays a long log, it saves their result and
// forgets them.
const maxRedoSteps = 4096

// save makes w the saved version of the state, to which the Applier falls back if a later command
// is rejected. Further steps write to a fork of w.
func (a *Applier) save(w *writer) {
	a.delta.Merge(w.delta)
	w.delta = AnswersDelta{}
	a.saved, a.w, a.redo = w, w.fork(), nil
}

// do is like transact, for a step that cannot be rejected.
func (a *Applier) do(step func(*writer)) {
	a.transact(func(w *writer) Result {
		step(w)
		return resultUnchanged
	})
}

// Finish returns the resulting state and the combined changes of all entries. The Applier must not
// be used afterward.
func (a *Applier) Finish() (State, AnswersDelta) {
	w, delta := a.w, a.delta
	*a = Applier{}
	delta.Merge(w.delta)
	return w.State, delta
}

// Index returns the Raft index of the last entry applied.
func (a *Applier) Index() uint64 { return a.w.raftIndex }

// ConsistencyCheckRequested reports whether a [CheckConsistency] command has been applied.
func (a *Applier) ConsistencyCheckRequested() bool {
	return a.delta.consistencyCheckRequested || a.w.delta.consistencyCheckRequested
}

// A writer is a mutable copy of a state, to which commands are applied. A command's code may write
// before it validates, because [Applier.transact] discards what a rejected command wrote.
type writer struct {
	State
	delta       AnswersDelta // the changes since the fork
	beforeEntry versionsBeforeEntry

	// These fields describe the current command.
	entry         Entry
	target        target
	healthChanges []healthChange // left for finishHealth

	// oldIndexKeys and newIndexKeys are scratch buffers for reindex.
	oldIndexKeys, newIndexKeys indexKeys
}

// fork returns a writer that continues after the last command of w, and leaves w unchanged.
func (w *writer) fork() *writer {
	next := w.State.fork()
	next.beforeEntry = w.beforeEntry.clone()
	return next
}

func (w *writer) beginEntry(index uint64) {
	w.raftIndex = index
	w.beforeEntry.reset()
}

// These are the results of successful commands that do not concern a domain.
var (
	resultChanged   = Result{Changed: true}
	resultUnchanged = Result{}
)

func newResult(changed bool, r *apply.Rejection) Result {
	return Result{Changed: changed, Rejection: r}
}

func rejected(r *apply.Rejection) Result { return Result{Rejection: r} }

// apply applies one command. If its idempotency key has been seen before, it returns the earlier
// result instead. The command's method is responsible for emitting events.
func (w *writer) apply(e Entry) Result {
	if previous, ok := w.idempotentResults.lookup(e.Idempotency, w.time); ok {
		return previous
	}
	info, ok := lookupCommand(e.Command.Code())
	if !ok {
		panic(fmt.Sprintf("apply log index %d: unsupported command type %T: "+
			"install the release that the other nodes run", w.raftIndex, e.Command))
	}
	w.entry, w.target = e, info.target(e.Command)
	w.healthChanges = w.healthChanges[:0]
	if r := cmp.Or(w.authorize(), w.checkPrecondition()); r != nil {
		return rejected(r)
	}
	result := info.apply(w, e.Command)
	if result.Rejection != nil {
		return result
	}
	w.finishHealth()
	w.beforeEntry.lastCommandAt = w.time
	if w.target.etag != nil {
		result.ETag = w.target.etag(w.State)
	}
	w.idempotentResults.store(e.Idempotency, result, w.raftIndex, w.time)
	return result
}

// CheckConsistency is the command that makes all nodes compare the checksums of their states after
// the log entry that contains it. It changes nothing.
type CheckConsistency struct{}

func (CheckConsistency) Code() apply.Code { return 3 }

// requestConsistencyCheck marks the current log entry as one after which the nodes compare their
// checksums.
func (w *writer) requestConsistencyCheck(CheckConsistency) Result {
	w.delta.consistencyCheckRequested = true
	return resultUnchanged
}

// A domainEdit is the outcome of [writer.editDomain].
type domainEdit struct {
	Result
	old, next *Domain // the domain before and after a change
}

// editDomain calls edit with a clone of the domain id. If edit reports a change, editDomain stores
// the clone and does all that follows from the change. It rejects a domain that does not exist, or
// whose records can no longer be served.
func (w *writer) editDomain(id ID, edit func(old, d *Domain) Result) domainEdit {
	old, r := w.requireDomain(id)
	if r != nil {
		return domainEdit{Result: rejected(r)}
	}
	d := old.clone()
	e := domainEdit{edit(old, d), old, d}
	e.ID = id
	if !e.Changed {
		return e
	}
	if r := w.checkEditRenders(old, d); r != nil {
		return domainEdit{Result: rejected(r)}
	}
	if d.Pool != old.Pool {
		d.Serial = serialAfterPoolMove(&w.platformConfig, old, d.Pool)
		d.PoolChangedAt = w.KeyTime()
	}
	w.visitBeforeLeaving(old, d)
	if old.VerifiedAt == 0 && d.VerifiedAt != 0 {
		w.restartNextKeys(d)
	}
	// Other domains wait for an AdvanceDomain, because the leader must limit switches to a rate
	// that mail servers can follow.
	if id == w.target.domain || d.VerifiedAt != old.VerifiedAt {
		w.stepKeys(d, nil, false)
	}
	e.Changed = w.storeDomain(old, d)
	return e
}

// storeDomain stores d in place of old with all that is derived from it: answers, serial, problems,
// due times and key events. It reports whether anything changed. For a new domain, old is nil, and
// the caller renders the answers.
func (w *writer) storeDomain(old, d *Domain) (changed bool) {
	if old != nil {
		d.wasVerified = d.VerifiedAt == 0 && !old.WasNeverVerified()
	}
	w.updateExposure(old, d)
	w.updateRings(d)
	w.closeRequests(d)
	w.forgetUse(d)
	for i := range d.Rings {
		w.watermarks.noteWaits(&d.Rings[i])
	}
	if old != nil && !d.rendersLike(old) {
		if d.Serial == old.Serial {
			d.Serial++
		}
		var err error
		if d.Answers, err = w.renderAnswers(d); err != nil {
			panic("render domain " + d.ID.String() + ": " + err.Error() +
				": this is a bug: stop this node and report it")
		}
	}
	w.assess(old, d)
	d.due, _ = w.dueTimes(d, w.KeyTime())

	if !w.replace(old, d) {
		return false
	}
	if old != nil && w.entry.Command != nil { // A restore is no command, and has one event for all.
		w.emitKeyEvents(old, d)
	}
	return true
}

// replace is the only way to change the domain table. It swaps old for d, either of which may be
// nil, in the table, the indexes, the counters and the changes to publish. It reports whether
// anything changed.
func (w *writer) replace(old, d *Domain) (changed bool) {
	id := cmp.Or(d, old).ID
	prev, _ := w.domains.Get(id.tableKey())
	var next storedDomain
	if d == nil {
		w.domains.drop(id)
	} else if next = encodeDomain(d); next == prev {
		return false
	} else {
		w.domains.set(next)
	}
	if d != nil && !d.WasNeverVerified() {
		w.accounts.MarkRegisteredDomainVerified(d.Tenant, cmp.Or(d.PurchasedDomain, d.RegisteredDomain, d.Name))
	}
	w.recount(old, d)
	w.reindex(old, d)
	if prev.answers != next.answers {
		w.delta.addDomain(id)
		setIfAbsent(w.beforeEntry.answers, id, prev.answers)
	}
	return true
}

// platformZoneNumbers returns the distinct numbers of the platform zones in which d has names.
func (d *Domain) platformZoneNumbers() (numbers []uint32) {
	add := func(number uint32) {
		if number != 0 && !slices.Contains(numbers, number) {
			numbers = append(numbers, number)
		}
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

// The following methods implement [apply.Writer] for the subpackages.

func (w *writer) Time() int64 { return w.time }

func (w *writer) StorageVersion() uint16 { return w.storageVersion() }

func (w *writer) Reason() string { return sanitizeText(w.entry.Reason, apply.MaxReasonLen) }

func (w *writer) LastEventSeq() uint64 {
	last, _ := w.audit.Head()
	return last
}

// The following methods implement [platform.Writer].

func (w *writer) Secrets() *nodes.Nodes { return &w.nodes }

func (w *writer) IsDomainID(label string) bool {
	_, err := ParseID(label)
	return err == nil
}

func (w *writer) OverlappingDomains(apex dnsdata.Name) []string {
	ids := w.indexes[indexByName].inSubtree(apex, 1)
	for parent := range apex.Parent().Suffixes() {
		if ids != nil {
			break
		}
		ids = w.indexes[indexByName].lookupN(parent, maxDomainsPerName)
	}
	return idStrings(ids)
}

func (w *writer) DomainsBoundTo(n dnsdata.Name, includeBelow bool) []string {
	if includeBelow {
		return idStrings(w.indexes[indexByBoundTarget].inSubtree(n, 1))
	}
	return idStrings(w.indexes[indexByBoundTarget].lookup(n))
}

func (w *writer) WasBound(n dnsdata.Name) bool {
	return w.tombstones.names.Has(truncatedSHA256(string(n)))
}

// ZoneChanged notes that a platform zone was added, changed or removed, so that its answers are
// published. If the zone has ceased or begun to resolve, it also has the problems and due times of
// all domains recomputed.
func (w *writer) ZoneChanged(old, next *platform.Zone) {
	switch {
	case old == nil:
		w.delta.addZone(next.Number, true)
	case next == nil:
		w.delta.addZone(old.Number, true)
	case old.Answers() != next.Answers():
		w.delta.addZone(next.Number, true)
		setIfAbsent(w.beforeEntry.zones, next.Number, old.Answers())
	}
	if old != nil && next != nil && old.UnresolvableSince != next.UnresolvableSince {
		w.queueReschedule(rescheduleAllPools)
	}
}

// PoolChanged notes that a pool was added, changed or removed, so that its answers are published.
// If the change affects when its domains rotate, or which problems they have, it also has those
// recomputed.
func (w *writer) PoolChanged(old, next *platform.Pool) {
	if next == nil {
		w.delta.addPool(old.Number, old.ID)
		w.cancelReschedule(old.Number)
		return
	}
	w.delta.addPool(next.Number, next.ID)
	if old == nil {
		return
	}
	setIfAbsent(w.beforeEntry.pools, next.Number, old)
	isSamePolicy := old.RotationPolicy.Period == next.RotationPolicy.Period &&
		slices.Equal(old.RotationPolicy.Algorithms, next.RotationPolicy.Algorithms)
	hasSameHosts := usesBounceHost(old) == usesBounceHost(next) && usesTrackingHost(old) == usesTrackingHost(next)
	isSameAlignment := slices.Equal(AlignmentTags(old.DMARC), AlignmentTags(next.DMARC))
	isSameForReplies := (old.ReplyHost == "") == (next.ReplyHost == "")
	if next.DomainCount() > 0 && !(isSamePolicy && hasSameHosts && isSameAlignment && isSameForReplies) {
		w.queueReschedule(next.Number)
	}
}

// sanitizeText truncates s to limit bytes and replaces invalid UTF-8, so that it survives a round
// trip through JSON.
func sanitizeText(s string, limit int) string {
	return strings.ToValidUTF8(s[:min(len(s), limit)], "?")
}

// domainConflict returns a rejection for a conflict with the domain id.
func domainConflict(id ID, field, format string, args ...any) *apply.Rejection {
	return apply.DomainConflict([]string{id.String()}, field, format, args...)
}

func idStrings(ids []ID) (list []string) {
	for _, id := range ids {
		list = append(list, id.String())
	}
	return list
}

// authorize enforces the permissions that depend on the state. The API's handler cannot do that,
// because the leader may order a revocation or a suspension before a write that another node has
// already accepted.
//
//   - A revoked token changes nothing. Expiry is left to the API, so that a wrong cluster time
//     cannot block every write.
//   - Only an admin can affect the platform's own tenants.
//   - A suspended tenant gains no new way to send, even from an admin.
func (w *writer) authorize() *apply.Rejection {
	if w.entry.ActorKind == ActorToken && w.actorRole() == "" {
		const format = "token %s was revoked before this change was applied; ask the operator for a new token"
		return apply.Forbidden("", format, apply.Quote(w.entry.Actor))
	}
	if w.target.effect == maintains {
		return nil
	}
	owner, _ := w.domains.basicFields(w.target.domain)
	id := cmp.Or(w.target.tenant, owner.Tenant)
	tenant, ok := w.accounts.Tenant(id)
	switch {
	case !ok:
	case !w.actorIsAdminOrNode() && w.isPlatformTenant(id):
		return apply.Forbidden("tenant", "tenant %s owns the domain of a pool's fallback address or second "+
			"signature, so only an admin can change it or its domains", id)
	case tenant.Suspended && w.target.effect == enablesSending:
		r := apply.Conflict("tenant", "tenant %s is suspended: lift the suspension first, "+
			"or have the operator start an emergency if a key was stolen", id)
		r.Kind = apply.KindSuspended
		return r
	}
	return nil
}

// isPlatformTenant reports whether a tenant owns a fallback or cosigning domain, on which the mail
// of a whole pool depends.
func (st State) isPlatformTenant(id string) bool {
	for p := range st.platformConfig.Pools() {
		if p.Fallback.Owner == id || p.CosigningTenant == id {
			return true
		}
	}
	return false
}

// actorRole returns the role of the current entry's actor. A node acts as an admin. A setup link
// and a revoked token have the empty role.
func (w *writer) actorRole() accounts.Role {
	switch w.entry.ActorKind {
	case ActorNode:
		return accounts.RoleAdmin
	case ActorToken:
		if t, ok := w.accounts.Token(w.entry.Actor); ok {
			return t.Role
		}
	}
	return ""
}

func (w *writer) actorIsAdminOrNode() bool { return w.actorRole() == accounts.RoleAdmin }

// A Precondition is a precondition on the object that a command changes, as in If-Match and
// If-None-Match (RFC 9110, section 13.1). It is evaluated when the command is applied, because
// concurrent writes are ordered only there. The zero Precondition always holds.
type Precondition struct {
	_ struct{} `cbor:",toarray"`
	// Exists requires the object to exist.
	Exists bool
	// Absent requires the object not to exist.
	Absent bool
	// ETags, if not empty, must contain the object's current ETag.
	ETags []apply.ETag
	// Base, if not nil, is the ETag of the version from which the command was built, or 0 if the
	// object did not exist. On a node that lags, it is older than the version that the client read.
	Base *apply.ETag
}

// MaxPreconditionETags is the maximum number of ETags in a Precondition.
const MaxPreconditionETags = 16

func (p Precondition) isSet() bool { return p.Exists || p.Absent || len(p.ETags) > 0 || p.Base != nil }

// These are the values of [apply.Rejection.Field] for a failed Precondition.
const (
	IfMatchField     = "If-Match"
	IfNoneMatchField = "If-None-Match"
	BaseField        = "base"
)

// checkPrecondition rejects the current command if its precondition does not hold. If the object is
// missing and the command cannot create it, the command is left to reject that itself.
func (w *writer) checkPrecondition() *apply.Rejection {
	c := w.entry.Precondition
	if !c.isSet() {
		return nil
	}
	if w.target.etag == nil {
		return apply.Invalid(IfMatchField, "this operation does not support conditional requests: omit the header")
	}
	current := w.target.etag(w.State)
	switch {
	case current != 0 && c.Absent:
		return apply.PreconditionFailed(IfNoneMatchField, "the resource already exists: get it, then update it")
	case current == 0 && (c.Exists || len(c.ETags) > 0) && w.target.creates:
		return apply.PreconditionFailed(IfMatchField, "the resource does not exist or has been deleted")
	case current != 0 && len(c.ETags) > 0 && !slices.Contains(c.ETags, current):
		return apply.PreconditionFailed(IfMatchField, "the resource has changed since you read it: read it again and retry")
	case c.Base != nil && *c.Base != current:
		return apply.PreconditionFailed(BaseField, "the resource has changed since the node read it")
	}
	return nil
}

// ETag returns the ETag of the object that c changes, or 0 if that object does not exist or has no
// ETag.
func (st State) ETag(c Command) apply.ETag {
	if etag := commandsByCode[c.Code()].target(c).etag; etag != nil {
		return etag(st)
	}
	return 0
}

// The following functions provide the etag of a [target].

func settingsETag(st State) apply.ETag { return st.Settings().ETag() }

func zoneETag(apex dnsdata.Name) func(State) apply.ETag {
	return func(st State) apply.ETag { return etagOf(st.PlatformConfig().ZoneByApex(apex)) }
}

func nameServerETag(label string) func(State) apply.ETag {
	return func(st State) apply.ETag { return etagOf(st.PlatformConfig().NameServer(label)) }
}

func secondaryETag(name string) func(State) apply.ETag {
	return func(st State) apply.ETag { return etagOf(st.PlatformConfig().Secondary(name)) }
}

func poolETag(id string) func(State) apply.ETag {
	return func(st State) apply.ETag { return etagOf(st.PlatformConfig().Pool(id)) }
}

func tenantETag(id string) func(State) apply.ETag {
	return func(st State) apply.ETag { return etagOf(st.Accounts().Tenant(id)) }
}

func domainETag(id ID) func(State) apply.ETag {
	return func(st State) apply.ETag { return etagOf(st.Domain(id)) }
}

func etagOf(object interface{ ETag() apply.ETag }, exists bool) apply.ETag {
	if !exists {
		return 0
	}
	return object.ETag()
}

// extraRecords returns the operator's records in the platform zone apex or, if apex is empty, the
// extra records of the domain id.
func (st State) extraRecords(apex dnsdata.Name, id ID) []dnsdata.RRset {
	if apex == "" {
		if d, ok := st.Domain(id); ok {
			return d.Records
		}
		return nil
	}
	if p, ok := st.platformConfig.ZoneByApex(apex); ok {
		return p.Records
	}
	return nil
}

// ETag returns the ETag of d. It covers all that an edit can set, including the extra records,
// because deleting the domain removes them too.
func (d *Domain) ETag() apply.ETag {
	return apply.HashETag([]any{
		d.ID, d.Name, d.Mode, d.Tenant, d.Pool, d.DMARC, d.ScopeLimitLabelCount, d.FromNames,
		d.CustomerNames.Bounce, d.CustomerNames.Tracking, d.Records, d.DeletingSince,
	})
}
