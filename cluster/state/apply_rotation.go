package state

import (
	"cmp"

	"authd/cluster/state/apply"
	"authd/keys"
)

// A RotationVerb is what a [ControlRotation] does to a bulk rotation.
type RotationVerb uint8

// These values are stored in the log and must not change.
const (
	VerbPause    RotationVerb = 1
	VerbResume   RotationVerb = 2 // also advances to the next stage without waiting
	VerbAbort    RotationVerb = 3
	VerbRollback RotationVerb = 4
)

// startRotation creates a bulk rotation. [AdvanceRotation] commands then carry it out.
func (w keyRules) startRotation(c StartRotation) Result {
	if _, exists := w.rotations.Get(c.ID); exists {
		return Result{ID: c.ID}
	}
	if r := w.checkRotation(c); r != nil {
		return rejected(r)
	}
	if r := w.reserveRotationSlot(c); r != nil {
		return rejected(r)
	}
	w.rotations.last++
	spec := c.RotationSpec
	if spec.Drill {
		spec.OldKeyAction = keys.ActionRetire
	}
	if len(spec.CanaryStages) == 0 {
		spec.CanaryStages = []uint8{100}
	}
	rotation := &BulkRotation{
		ID: c.ID, Number: w.rotations.last, RotationSpec: spec,
		Actor: sanitizeText(w.entry.Actor, maxActorLen), Reason: sanitizeText(w.entry.Reason, apply.MaxReasonLen),
		StartedAt: w.time, State: RotationRunning, Tenant: w.scopeTenant(&spec.Scope), StartedByTenant: w.accounts.TenantOfToken(w.entry.Actor),
		MarkingCompromised: spec.Emergency && !spec.Drill,
	}
	w.rotations.byNumber.Set(rotation.Number, rotation)
	w.emitRotationEvent("rotation.started", rotation)
	return Result{ID: c.ID, Changed: true}
}

// scopeTenant returns the tenant to which all domains in s belong, or "" if the scope is not
// limited to one tenant.
func (w keyRules) scopeTenant(s *RotationScope) (owner string) {
	for i, id := range s.Domains {
		d, ok := w.find(id)
		if !ok || i > 0 && d.Tenant != owner {
			return ""
		}
		owner = d.Tenant
	}
	return s.Tenant + owner // at most one of the two is nonempty
}

func (w keyRules) checkRotation(c StartRotation) *apply.Rejection {
	if r := w.checkRotationScope(&c.Scope); r != nil {
		return r
	}
	emergency := c.Emergency || c.Drill
	switch {
	case c.OldKeyAction < keys.ActionRetire || c.OldKeyAction > keys.ActionRevokeWhenSwitched:
		return apply.Invalid("old", "%s is unknown, want retire, revoke or revoke_when_switched", c.OldKeyAction)
	case !emergency && c.OldKeyAction != keys.ActionRetire:
		return apply.Invalid("old", "%s is possible only in an emergency: set emergency, or leave this field out: then the old keys stay until all mail that they signed has arrived", c.OldKeyAction)
	case c.CompromisedToken != nil && (!c.Emergency || c.Drill || c.StoreCompromised || c.OldKeyAction != keys.ActionRevokeWhenSwitched || len(c.Scope.Domains) > 0):
		return apply.Invalid("compromised", "a rotation for a stolen token must be a plain emergency")
	case c.StoreCompromised && (!emergency || c.Drill):
		return apply.Invalid("compromised", "store is possible only in an emergency, and not in a drill")
	case len(c.CanaryStages) > maxCanaryStages || len(c.CanaryStages) > 0 && c.CanaryStages[len(c.CanaryStages)-1] != 100:
		return apply.Invalid("canary", "want at most %d stages in percent, rising, the last of them 100", maxCanaryStages)
	case c.PauseDuration < 0 || c.PauseDuration > maxPauseDuration:
		return apply.Invalid("pause", "%d s, want 0 to %d", c.PauseDuration, maxPauseDuration)
	}
	for i, percent := range c.CanaryStages {
		if percent == 0 || percent > 100 || i > 0 && percent <= c.CanaryStages[i-1] {
			return apply.Invalid("canary", "stage %d is %d %%: want percents that rise to 100", i+1, percent)
		}
	}
	return nil
}

func (w keyRules) checkRotationScope(s *RotationScope) *apply.Rejection {
	numSet := 0
	for _, isSet := range []bool{s.Tenant != "", s.Pool != "", len(s.Domains) > 0, s.All} {
		if isSet {
			numSet++
		}
	}
	if numSet != 1 {
		return apply.Invalid("scope", "choose one: a tenant, a pool, a list of domains, or all domains. %d are given", numSet)
	}
	if s.Tenant != "" {
		if _, ok := w.accounts.Tenant(s.Tenant); !ok {
			return apply.NotFound("scope.tenant", "no tenant %s", apply.Quote(s.Tenant))
		}
	}
	if s.Pool != "" {
		if _, ok := w.platformConfig.Pool(s.Pool); !ok {
			return apply.NotFound("scope.pool", "no pool %s", apply.Quote(s.Pool))
		}
	}
	if len(s.Domains) > maxRotationDomainList {
		return apply.Invalid("scope.domains", "%d domains, at most %d in a list: use a tenant or a pool", len(s.Domains), maxRotationDomainList)
	}
	for i, id := range s.Domains {
		if _, ok := w.domains.Get(id.key()); !ok {
			return apply.NotFound("scope.domains", "no domain %s", id)
		}
		if i > 0 && id.key() <= s.Domains[i-1].key() {
			return apply.Invalid("scope.domains", "domain %s is not behind the one before: want them in order, each once", id)
		}
	}
	return nil
}

// reserveRotationSlot makes room for the bulk rotation c, or rejects it if too many are running. If
// too many are stored, it deletes the oldest finished one, preferring the same tenant's, and then
// any tenant's.
//
// Accounts are free, so all tenants' own tokens together get only half of the slots, and never one
// that the platform needs for an emergency. Emergency and planned rotations have separate slots,
// because an attacker can pause an emergency indefinitely. If tenants hold all their slots of one
// kind, the rotation with the fewest unstarted domains is aborted. The domains that it has started
// still finish.
func (w keyRules) reserveRotationSlot(c StartRotation) *apply.Rejection {
	limit := MaxRotations
	tenantLimit := (MaxRotations - maxPlannedRotations) / 2
	if !c.Emergency {
		limit = maxPlannedRotations
		tenantLimit = maxPlannedRotations / 2
	}
	all := rotationCounts{}
	tenants := rotationCounts{}
	own := rotationCounts{}
	tenant := w.accounts.TenantOfToken(w.entry.Actor)
	numSameKind := 0         // tenants' unfinished rotations of the same kind as c
	var victim *BulkRotation // the one among them with the fewest unstarted domains
	w.rotations.byNumber.Scan(func(number uint32, r *BulkRotation) bool {
		all.add(number, r)
		if r.StartedByTenant != "" {
			tenants.add(number, r)
			if !r.HasEnded() && r.Emergency == c.Emergency {
				numSameKind++
				if victim == nil || r.numUnstarted() < victim.numUnstarted() {
					victim = r
				}
			}
		}
		if tenant != "" && r.StartedByTenant == tenant {
			own.add(number, r)
		}
		return true
	})
	running := all.open
	if !c.Emergency {
		running -= tenants.open
	}
	if c.Emergency && !w.actorIsAdmin() {
		running = all.open - tenants.open
		limit = maxNonAdminRotations
	}
	switch {
	case own.open >= maxTenantRotations:
		return apply.Conflict("scope", "%d rotations of tenant %s are under way, at most %d at a time: let one end, or abort it", own.open, apply.Quote(tenant), maxTenantRotations)
	case tenant == "" && running >= limit:
		return apply.Conflict("scope", "%d rotations are under way, at most %d at a time: let one end, or abort it", running, limit)
	case tenant != "" && numSameKind >= tenantLimit:
		w.withoutActor(func() { w.abortRotation(victim) })
		tenants.oldestEnded = cmp.Or(tenants.oldestEnded, victim.Number)
	}
	switch {
	case own.total >= maxTenantRotations:
		w.rotations.byNumber.Delete(own.oldestEnded)
	case tenants.oldestEnded != 0 && (all.total >= MaxRotations || tenant != "" && tenants.total >= MaxRotations/2):
		w.rotations.byNumber.Delete(tenants.oldestEnded)
	case all.total >= MaxRotations:
		w.rotations.byNumber.Delete(all.oldestEnded)
	}
	return nil
}

// abortRotation ends r, so that it starts no more domains.
func (w keyRules) abortRotation(r *BulkRotation) {
	next := *r
	next.State, next.EndedAt = RotationAborted, w.time
	w.rotations.byNumber.Set(next.Number, &next)
	w.emitRotationEvent("rotation.aborted", &next)
}

// rotationCounts counts stored bulk rotations.
type rotationCounts struct {
	total, open int
	oldestEnded uint32 // number of the oldest finished rotation, or 0
}

func (c *rotationCounts) add(number uint32, r *BulkRotation) {
	c.total++
	if !r.HasEnded() {
		c.open++
	} else if c.oldestEnded == 0 {
		c.oldestEnded = number
	}
}

// controlRotation pauses, resumes, aborts or rolls back a bulk rotation.
func (w keyRules) controlRotation(c ControlRotation) Result {
	old, ok := w.rotations.Get(c.ID)
	if !ok {
		return rejected(apply.NotFound("id", "no rotation %s: it never existed, or %d newer ones replaced it", c.ID, MaxRotations))
	}
	next, result := *old, Result{ID: c.ID}
	endedRejection := apply.Conflict("id", "rotation %s is %s: it starts no more domains", c.ID, old.State)
	mayStop := !old.Emergency || old.Drill || old.Actor == w.entry.Actor || w.actorIsAdmin()
	switch {
	case c.Verb != VerbResume && !mayStop:
		result.Rejection = apply.Forbidden("state", "rotation %s is an emergency, so only an admin or the token that started it can stop it", c.ID)
	case c.Verb == VerbPause && old.HasEnded(), c.Verb == VerbResume && old.HasEnded():
		result.Rejection = endedRejection
	case c.Verb == VerbPause:
		// Clear PausedAt, or a pause between stages would end on its own.
		next.State, next.PausedAt = RotationPaused, 0
	case c.Verb == VerbResume:
		next.resume()
	case c.Verb == VerbAbort && old.State == RotationDone:
		result.Rejection = apply.Conflict("id", "rotation %s is done: roll it back instead", c.ID)
	case c.Verb == VerbAbort:
		next.State = RotationAborted
		if next.EndedAt == 0 {
			next.EndedAt = w.time
		}
	case c.Verb == VerbRollback:
		result.Rejection = next.startRollback()
	default:
		result.Rejection = apply.Invalid("verb", "verb %d is unknown", c.Verb)
	}
	if result.Rejection != nil || sameControlState(&next, old) {
		return result
	}
	w.rotations.byNumber.Set(next.Number, &next)
	w.emitRotationEvent(eventTypeOfVerb(c.Verb), &next)
	w.finishStageIfDone(next.Number)
	result.Changed = true
	return result
}

func eventTypeOfVerb(verb RotationVerb) string {
	switch verb {
	case VerbPause:
		return "rotation.paused"
	case VerbResume:
		return "rotation.resumed"
	case VerbAbort:
		return "rotation.aborted"
	}
	return "rotation.rolled_back"
}

// sameControlState reports whether a and b agree in all fields that a ControlRotation can change.
func sameControlState(a, b *BulkRotation) bool {
	return a.State == b.State && a.PausedAt == b.PausedAt && a.Stage == b.Stage && a.RollingBack == b.RollingBack
}

// resume sets r running. It advances to the next stage if the current one has started all its
// domains.
func (r *BulkRotation) resume() {
	stageOver := r.PausedAt != 0 || r.numProcessed() >= r.stageLimit() && (r.State == RotationRunning || r.BlockingCount() == 0)
	if stageOver && int(r.Stage)+1 < len(r.CanaryStages) {
		r.Stage++
	}
	r.State, r.PausedAt = RotationRunning, 0
}

// startRollback begins to roll back the domains that r has started, or resumes an aborted rollback.
func (r *BulkRotation) startRollback() *apply.Rejection {
	switch {
	case r.RollingBack && r.State == RotationAborted:
		r.State, r.EndedAt = RotationRunning, 0 // continue from the cursor
		return nil
	case r.RollingBack:
		return nil
	case r.StoreCompromised:
		return apply.Conflict("id", "the keys before rotation %s are in the leaked store: there is no way back to them", r.ID)
	case r.Emergency && !r.Drill && r.OldKeyAction != keys.ActionRetire:
		return apply.Conflict("id", "rotation %s revokes the old keys, and a revoked key never signs again: rotate forward instead", r.ID)
	}
	r.RollingBack = true
	r.State = RotationRunning
	r.PausedAt = 0
	r.EndedAt = 0
	if !r.ScanDone {
		r.RollbackEnd = r.Cursor
		if r.RollbackEnd == "" {
			// No domain was started, so the range to roll back is empty.
			r.RollbackEnd = "\x00"
		}
	}
	r.Cursor, r.ScanDone = "", false
	return nil
}

// editRotation applies change to a copy of the bulk rotation with the given number and stores it.
// It does nothing if there is no such rotation.
func (w *writer) editRotation(number uint32, change func(*BulkRotation)) {
	if old, ok := w.rotations.byNumber.Get(number); ok {
		next := *old
		change(&next)
		w.rotations.byNumber.Set(number, &next)
	}
}

// finishStageIfDone pauses a bulk rotation at the end of a stage, or marks it done after the last
// one, once it has nothing left to wait for.
func (w *writer) finishStageIfDone(number uint32) {
	r, ok := w.rotations.byNumber.Get(number)
	if !ok || r.State != RotationRunning || r.BlockingCount() > 0 && !r.RollingBack {
		return
	}
	switch {
	case r.ScanDone && r.RemainingTXTKeys > 0 && !r.RollingBack: // not done: an attacker can still sign with the pasted keys
	case r.ScanDone:
		w.editRotation(number, func(r *BulkRotation) { r.State, r.EndedAt = RotationDone, w.time })
		w.emitRotationByNumber("rotation.done", number)
	case r.numProcessed() >= r.stageLimit():
		w.editRotation(number, func(r *BulkRotation) { r.State, r.PausedAt = RotationPaused, max(w.time, 1) })
		w.emitRotationByNumber("rotation.paused", number)
	}
}

// emitRotationByNumber emits an event with the current status of the bulk rotation with the given
// number.
func (w *writer) emitRotationByNumber(eventType string, number uint32) {
	if r, ok := w.rotations.byNumber.Get(number); ok {
		w.emitRotationEvent(eventType, r)
	}
}
