package state

import (
	"authd/cluster/state/apply"
	"authd/keys"
)

// A RotationVerb is what a [ControlRotation] does to a bulk rotation.
type RotationVerb uint8

// These values are stored in the log and must not change.
const (
	RotationVerbPause    RotationVerb = 1
	RotationVerbResume   RotationVerb = 2 // also advances to the next stage without waiting
	RotationVerbAbort    RotationVerb = 3
	RotationVerbRollback RotationVerb = 4
)

// startRotation creates a bulk rotation. [AdvanceRotation] commands then carry it out.
func (w keyRules) startRotation(c StartRotation) Result {
	if _, exists := w.rotations.Get(c.ID); exists {
		return Result{ID: c.ID}
	}
	if r := w.checkStartRotation(c); r != nil {
		return rejected(r)
	}
	if r := w.makeRoomForRotation(c); r != nil {
		return rejected(r)
	}
	w.rotations.lastNumber++
	spec := c.RotationSpec
	if spec.Drill {
		spec.OldKeyAction = keys.ActionRetire
	}
	if len(spec.CanaryStagePercents) == 0 {
		spec.CanaryStagePercents = []uint8{100}
	}
	rotation := &BulkRotation{
		ID: c.ID, Number: w.rotations.lastNumber, RotationSpec: spec,
		Actor: sanitizeText(w.entry.Actor, maxActorLen), Reason: sanitizeText(w.entry.Reason, apply.MaxReasonLen),
		StartedAt: w.time, State: RotationRunning, Tenant: w.soleTenantInScope(&spec.Scope),
		MarkingCompromised: spec.Emergency && !spec.Drill,
	}
	w.rotations.byNumber.Set(rotation.Number, rotation)
	w.emitRotationEvent("rotation.started", rotation)
	return Result{ID: c.ID, Changed: true}
}

// soleTenantInScope returns the tenant to which all domains in s belong, or "" if the scope is not
// limited to one tenant.
func (w keyRules) soleTenantInScope(s *RotationScope) (owner string) {
	for i, id := range s.Domains {
		d, ok := w.findDomain(id)
		if !ok || i > 0 && d.Tenant != owner {
			return ""
		}
		owner = d.Tenant
	}
	return s.Tenant + owner // at most one of the two is nonempty
}

func (w keyRules) checkStartRotation(c StartRotation) *apply.Rejection {
	if r := w.checkRotationScope(&c.Scope); r != nil {
		return r
	}
	emergency := c.Emergency || c.Drill
	switch {
	case c.OldKeyAction < keys.ActionRetire || c.OldKeyAction > keys.ActionRevokeAfterSignersSwitch:
		return apply.Invalid("old_key_action", "unknown action %s: use retire, revoke or revoke_when_switched", c.OldKeyAction)
	case !emergency && c.OldKeyAction != keys.ActionRetire:
		return apply.Invalid("old_key_action", "%s requires an emergency rotation: set emergency, or omit this field to keep the old keys published until the mail that they signed has been delivered", c.OldKeyAction)
	case c.CompromisedToken != nil && (!c.Emergency || c.Drill || c.KeyStoreCompromised || c.OldKeyAction != keys.ActionRevokeAfterSignersSwitch || len(c.Scope.Domains) > 0):
		return apply.Invalid("compromise_scope", "a rotation for a stolen token must be an emergency that revokes the old keys once signers have switched, and cannot be a drill or cover the whole key store")
	case c.KeyStoreCompromised && (!emergency || c.Drill):
		return apply.Invalid("compromise_scope", "a compromise of the whole key store requires an emergency rotation that is not a drill")
	case len(c.CanaryStagePercents) > maxCanaryStages || len(c.CanaryStagePercents) > 0 && c.CanaryStagePercents[len(c.CanaryStagePercents)-1] != 100:
		return apply.Invalid("canary_percentages", "specify at most %d increasing percentages, ending with 100", maxCanaryStages)
	case c.StagePauseSeconds < 0 || c.StagePauseSeconds > maxCanaryPauseSeconds:
		return apply.Invalid("pause_between_stages", "%ds is out of range: use 0 to %d seconds", c.StagePauseSeconds, maxCanaryPauseSeconds)
	}
	for i, percent := range c.CanaryStagePercents {
		if percent == 0 || percent > 100 || i > 0 && percent <= c.CanaryStagePercents[i-1] {
			return apply.Invalid("canary_percentages", "stage %d is %d%%, but the percentages must increase from at least 1 to 100", i+1, percent)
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
		return apply.Invalid("scope", "specify exactly one of a tenant, a pool, a list of domains or all domains (got %d)", numSet)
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
		return apply.Invalid("scope.domains", "got %d domains, but at most %d are allowed for a list: select a tenant or a pool instead", len(s.Domains), maxRotationDomainList)
	}
	for i, id := range s.Domains {
		if _, ok := w.domains.Get(id.tableKey()); !ok {
			return apply.NotFound("scope.domains", "no domain %s", id)
		}
		if i > 0 && id.tableKey() <= s.Domains[i-1].tableKey() {
			return apply.Invalid("scope.domains", "domain %s is out of order: the list must be sorted and unique", id)
		}
	}
	return nil
}

// makeRoomForRotation makes room for the bulk rotation c, or rejects it if too many are running. If
// too many are stored, it deletes the oldest finished one.
func (w keyRules) makeRoomForRotation(c StartRotation) *apply.Rejection {
	limit := MaxStoredBulkRotations
	if !c.Emergency {
		limit = maxPlannedRotations
	} else if !w.actorIsAdminOrNode() {
		limit = maxNonAdminRotations
	}
	running := 0
	var oldestEnded uint32
	for r := range w.rotations.All() {
		if !r.HasEnded() {
			running++
		} else if oldestEnded == 0 {
			oldestEnded = r.Number
		}
	}
	if running >= limit {
		return apply.Conflict("scope", "%d bulk rotations are in progress, and at most %d are allowed: wait for one to finish, or abort one", running, limit)
	}
	if w.rotations.byNumber.Len() >= MaxStoredBulkRotations {
		w.rotations.byNumber.Delete(oldestEnded)
	}
	return nil
}

// controlRotation pauses, resumes, aborts or rolls back a bulk rotation.
func (w keyRules) controlRotation(c ControlRotation) Result {
	old, ok := w.rotations.Get(c.ID)
	if !ok {
		return rejected(apply.NotFound("id", "no bulk rotation %s: only the last %d are retained", c.ID, MaxStoredBulkRotations))
	}
	next, result := *old, Result{ID: c.ID}
	endedRejection := apply.Conflict("id", "bulk rotation %s is %s, so it cannot be paused or resumed", c.ID, old.State)
	mayStop := !old.Emergency || old.Drill || old.Actor == w.entry.Actor || w.actorIsAdminOrNode()
	switch {
	case c.Verb != RotationVerbResume && !mayStop:
		result.Rejection = apply.Forbidden("state", "rotation %s is an emergency, so only an admin or the token that started it can stop it", c.ID)
	case c.Verb == RotationVerbPause && old.HasEnded(), c.Verb == RotationVerbResume && old.HasEnded():
		result.Rejection = endedRejection
	case c.Verb == RotationVerbPause:
		// Clear StagePauseStartedAt, or a pause between stages would end on its own.
		next.State, next.StagePauseStartedAt = RotationPaused, 0
	case c.Verb == RotationVerbResume:
		next.resume()
	case c.Verb == RotationVerbAbort && old.State == RotationDone:
		result.Rejection = apply.Conflict("id", "bulk rotation %s has finished and cannot be aborted: roll it back instead", c.ID)
	case c.Verb == RotationVerbAbort:
		next.State = RotationAborted
		if next.EndedAt == 0 {
			next.EndedAt = w.time
		}
	case c.Verb == RotationVerbRollback:
		result.Rejection = next.startRollback()
	default:
		result.Rejection = apply.Invalid("verb", "unknown action %d", c.Verb)
	}
	if result.Rejection != nil || sameRotationControlFields(&next, old) {
		return result
	}
	w.rotations.byNumber.Set(next.Number, &next)
	w.emitRotationEvent(rotationVerbEventType(c.Verb), &next)
	w.finishCanaryStageIfDone(next.Number)
	result.Changed = true
	return result
}

func rotationVerbEventType(verb RotationVerb) string {
	switch verb {
	case RotationVerbPause:
		return "rotation.paused"
	case RotationVerbResume:
		return "rotation.resumed"
	case RotationVerbAbort:
		return "rotation.aborted"
	}
	return "rotation.rollback_started"
}

// sameRotationControlFields reports whether a and b agree in all fields that a ControlRotation can
// change.
func sameRotationControlFields(a, b *BulkRotation) bool {
	return a.State == b.State && a.StagePauseStartedAt == b.StagePauseStartedAt && a.CanaryStageIndex == b.CanaryStageIndex && a.RollingBack == b.RollingBack
}

// resume sets r running. It advances to the next stage if the current one has started all its
// domains.
func (r *BulkRotation) resume() {
	stageOver := r.StagePauseStartedAt != 0 || r.numProcessed() >= r.domainCountAtStageEnd() && (r.State == RotationRunning || r.NumDomainsBlockingStage() == 0)
	if stageOver && int(r.CanaryStageIndex)+1 < len(r.CanaryStagePercents) {
		r.CanaryStageIndex++
	}
	r.State, r.StagePauseStartedAt = RotationRunning, 0
}

// startRollback begins to roll back the domains that r has started, or resumes an aborted rollback.
func (r *BulkRotation) startRollback() *apply.Rejection {
	switch {
	case r.RollingBack && r.State == RotationAborted:
		r.State, r.EndedAt = RotationRunning, 0 // continue from the cursor
		return nil
	case r.RollingBack:
		return nil
	case r.KeyStoreCompromised:
		return apply.Conflict("id", "bulk rotation %s cannot be rolled back, because the previous keys were in the compromised key store", r.ID)
	case r.Emergency && !r.Drill && r.OldKeyAction != keys.ActionRetire:
		return apply.Conflict("id", "bulk rotation %s cannot be rolled back, because it revokes the old keys: start a new rotation instead", r.ID)
	}
	r.RollingBack = true
	r.State = RotationRunning
	r.StagePauseStartedAt = 0
	r.EndedAt = 0
	if !r.ScanDone {
		r.RollbackEndCursor = r.Cursor
		if r.RollbackEndCursor == "" {
			// No domain was started, so the range to roll back is empty.
			r.RollbackEndCursor = "\x00"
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

// finishCanaryStageIfDone pauses a bulk rotation at the end of a stage, or marks it done after the
// last one, once it has nothing left to wait for.
func (w *writer) finishCanaryStageIfDone(number uint32) {
	r, ok := w.rotations.byNumber.Get(number)
	if !ok || r.State != RotationRunning || r.NumDomainsBlockingStage() > 0 && !r.RollingBack {
		return
	}
	switch {
	case r.ScanDone && r.NumOldTXTKeysPublished > 0 && !r.RollingBack: // not done: an attacker can still sign with the pasted keys
	case r.ScanDone:
		w.editRotation(number, func(r *BulkRotation) { r.State, r.EndedAt = RotationDone, w.time })
		w.emitRotationEventByNumber("rotation.completed", number)
	case r.numProcessed() >= r.domainCountAtStageEnd():
		w.editRotation(number, func(r *BulkRotation) { r.State, r.StagePauseStartedAt = RotationPaused, max(w.time, 1) })
		w.emitRotationEventByNumber("rotation.paused", number)
	}
}

// emitRotationEventByNumber emits an event with the current status of the bulk rotation with the
// given number.
func (w *writer) emitRotationEventByNumber(eventType string, number uint32) {
	if r, ok := w.rotations.byNumber.Get(number); ok {
		w.emitRotationEvent(eventType, r)
	}
}
