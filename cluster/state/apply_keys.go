package state

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"authd/cluster/state/apply"
	"authd/keys"
	"authd/zone"
)

// stepKey performs one scheduled step in the life cycle of a domain's keys. It verifies that the
// step is still due, so that a duplicate or a proposal from a former leader has no effect.
func (w keyRules) stepKey(c StepKey) Result {
	old, r := w.requireDomain(c.Domain)
	if r != nil {
		return rejected(r)
	}
	result := Result{ID: c.Domain}
	ring, policy := old.Ring(), w.rotationPolicy(old)
	result.Rejection = w.checkStepDue(old, ring, policy, c.Step)
	if result.Rejection != nil {
		return result
	}
	step, r := w.discountTimeJumps(old, ring, c.Step)
	if r != nil {
		result.Rejection = r
		return result
	}
	next, err := ring.ApplyStep(step, w.time, policy, c.Material)
	if err != nil {
		result.Rejection = ringErrorRejection(old, "key", err)
		return result
	}
	result = w.storeRing(old, ring, next)
	if result.Changed && w.lagsPoolAlgorithms(old) {
		w.followPoolAlgorithms(old.ID)
	}
	return result
}

// checkStepDue rejects a step that is not due. If the pool's policy has postponed the step, it also
// moves the domain to its new position in the queue.
func (w keyRules) checkStepDue(d *Domain, ring keys.Ring, policy keys.Policy, step keys.Step) *apply.Rejection {
	for _, p := range ring.PlannedSteps(policy) {
		restored := step.KeyCreatedAt != 0 && step.KeyCreatedAt != p.KeyCreatedAt // after a restore, another key can have the same ID
		if p.Kind != step.Kind || p.Algorithm != step.Algorithm || p.KeyID != step.KeyID || restored {
			continue
		}
		if p.Due <= w.time {
			return nil
		}
		if due, _ := w.nextKeyStepDue(d, ring); due != d.NextKeyStepAt {
			next := *d
			w.scheduleAndStore(d, &next, ring)
		}
		return apply.TooEarly("key", p.Due, "key step %s of %s is not due yet", step.Kind, apply.QuoteName(d.Name))
	}
	return apply.Stale("key", "%s has no pending key step %s", apply.QuoteName(d.Name), step.Kind)
}

// rotateKeys performs a manual rotation, rollback or emergency rotation of one domain's keys.
func (w keyRules) rotateKeys(c RotateKeys) Result {
	old, r := w.requireDomain(c.Domain)
	if r != nil {
		return rejected(r)
	}
	w.eventCtx.emergency = c.To == RotateEmergency
	result, ring := Result{ID: c.Domain}, old.Ring()
	fromKey, found := findKeyBySelectorOrSlot(old, ring, c.FromSelector)
	switch {
	case c.To < RotateToNext || c.To > RotateEmergency:
		result.Rejection = apply.Invalid("", "unknown rotation type %d", c.To)
	case !w.eventCtx.emergency && old.State == DomainDeleting:
		result.Rejection = apply.Conflict("domain", "%s is scheduled for deletion and signs no mail: restore it first, or use an emergency rotation if a key was stolen", apply.QuoteName(old.Name))
	case !w.eventCtx.emergency && w.isDomainTenantSuspended(old):
		result.Rejection = apply.Conflict("domain", "tenant %s, which owns %s, is suspended: resume it first, or use an emergency rotation if a key was stolen", old.Tenant, apply.QuoteName(old.Name))
	case c.FromSelector != "" && !found:
		result.Rejection = apply.Invalid("expected_selector", "%s has no key with the selector %s: check its keys, or omit the expected selector", apply.QuoteName(old.Name), apply.Quote(c.FromSelector))
	case c.FromSelector != "" && fromKey.Stage == keys.Standby:
		result.Rejection = apply.Stale("expected_selector", "%s is the standby key of %s and has not signed mail: specify the active key, or revoke the standby key if it was stolen", apply.Quote(c.FromSelector), apply.QuoteName(old.Name))
	}
	if result.Rejection != nil {
		return result
	}
	next, rotated := ring, false
	algorithms := old.Algorithms
	if w.eventCtx.emergency && (c.KeyStoreCompromised || c.FromSelector != "" || old.State == DomainDeleting) {
		algorithms = old.publishedAlgorithms(ring)
	}
	for _, a := range algorithms {
		from := expectedKeyID(ring, c.ExpectedActiveKeyIDs, a)
		switch {
		case c.FromSelector == "" || c.KeyStoreCompromised && fromKey.Stage == keys.Active:
		case fromKey.Algorithm != a:
			continue
		default:
			from = fromKey.ID
		}
		after, replaced, err := w.rotateKey(next, a, from, w.rotationPolicy(old), &c)
		switch {
		case err == nil:
			next, rotated = after, true
			result.ReplacedKeys = append(result.ReplacedKeys, replaced)
		case result.Rejection == nil:
			result.Rejection = old.rotationRejection(ring, a, c.To, err)
		}
	}
	if result.Rejection != nil && !(rotated && c.To == RotateToPrevious) {
		// A rollback succeeds if at least one algorithm can be rolled back.
		return Result{ID: c.Domain, Rejection: result.Rejection}
	}
	if c.To == RotateToPrevious {
		next = w.rotateKeysAfterPoolChange(old, ring, next)
	}
	replaced := result.ReplacedKeys
	result = w.storeRingIfChanged(old, ring, next)
	result.ReplacedKeys = replaced
	return result
}

// expectedKeyID returns the ID in expected of the key with algorithm a, or 0 if there is none.
func expectedKeyID(ring keys.Ring, expected []uint32, a keys.Algorithm) uint32 {
	for _, id := range expected {
		if k, ok := ring.KeyByID(id); ok && k.Algorithm == a {
			return id
		}
	}
	return 0
}

// rotateKey applies c to the keys of one algorithm, and returns the new ring and a summary of the
// change. It replaces the key with the ID from, or the active key if from is 0.
func (w keyRules) rotateKey(ring keys.Ring, a keys.Algorithm, from uint32, p keys.Policy, c *RotateKeys) (keys.Ring, ReplacedKey, error) {
	active, _ := ring.ActiveKey(a)
	if from == 0 {
		from = active.ID
	}
	replaced := ReplacedKey{Algorithm: a, KeyID: from}
	switch c.To {
	case RotateToNext:
		next, err := ring.Rotate(a, from, w.time, p)
		return next, replaced, err
	case RotateToPrevious:
		next, err := ring.Rollback(a, from, w.time, p)
		return next, replaced, err
	}
	if ring.DeletingSince != 0 {
		return emergencyRotateDeletingDomain(ring, a, w.time, p, c)
	}
	detached := ring
	// Rolling back a bulk rotation must not undo a manual emergency rotation.
	detached.BulkRotation = 0
	old := c.OldKeyAction
	if pending := ring.PendingSwitch[a]; pending.IsEmergency() && old == keys.ActionRetire && !w.actorIsAdminOrNode() {
		old = pending.OldKeyAction // Only an admin may keep a key that is already due to be revoked.
	}
	next, err := scheduleEmergencyKeySwitch(detached, a, from, &RotationSpec{OldKeyAction: old, KeyStoreCompromised: c.KeyStoreCompromised}, w.time, p)
	if err != nil {
		return ring, replaced, err
	}
	if _, isPending := next.PendingSwitch[a]; from != active.ID || !isPending && len(next.PendingSwitch) > 0 {
		// The remaining pending switches still belong to the bulk rotation.
		next.BulkRotation = ring.BulkRotation
	}
	replaced.recordOtherAffectedKeys(c, ring, next)
	return next, replaced, nil
}

// emergencyRotateDeletingDomain performs an emergency rotation in a domain that is scheduled for
// deletion. No key signs there, so c.OldKeyAction applies to all retired keys.
func emergencyRotateDeletingDomain(ring keys.Ring, a keys.Algorithm, now int64, p keys.Policy, c *RotateKeys) (keys.Ring, ReplacedKey, error) {
	if c.OldKeyAction < keys.ActionRetire || c.OldKeyAction > keys.ActionRevokeAfterSignersSwitch {
		return ring, ReplacedKey{}, fmt.Errorf("unknown old key action: %s", c.OldKeyAction)
	}
	last, _ := ring.LastReplacedKey(a)
	next := ring.RevokeLeakedDuringDeletion(a, c.OldKeyAction, now, p)
	replaced := ReplacedKey{Algorithm: a, KeyID: last.ID}
	replaced.recordOtherAffectedKeys(&RotateKeys{OldKeyAction: c.OldKeyAction, KeyStoreCompromised: true}, ring, next)
	return next, replaced, nil
}

// recordOtherAffectedKeys records in rk how an emergency rotation from oldRing to ring affected the
// algorithm's other keys.
func (rk *ReplacedKey) recordOtherAffectedKeys(c *RotateKeys, oldRing, ring keys.Ring) {
	for _, k := range oldRing.Keys {
		after, ok := ring.KeyByID(k.ID)
		if k.Algorithm != rk.Algorithm || k.ID == rk.KeyID || !ok {
			continue
		}
		stolen := c.KeyStoreCompromised && k.Stage == keys.Retired
		if stolen {
			rk.CompromisedRetiredKeyIDs = append(rk.CompromisedRetiredKeyIDs, k.ID)
		}
		switch {
		case after.Stage != keys.Revoked:
		case c.KeyStoreCompromised && k.Stage == keys.Standby, stolen && c.OldKeyAction == keys.ActionRevoke:
			rk.OtherRevokedKeyIDs = append(rk.OtherRevokedKeyIDs, k.ID)
		case k.Stage == keys.Retired:
			rk.RevokedToFreeSlot = append(rk.RevokedToFreeSlot, k.ID)
		}
	}
}

// rotationRejection converts err, the failure to rotate the keys of algorithm a, to a rejection
// that explains the remedy.
func (d *Domain) rotationRejection(ring keys.Ring, a keys.Algorithm, to RotationTarget, err error) *apply.Rejection {
	_, published := ring.StandbyKey(a)
	missing := d.RecordsNeededForNextKey(ring)
	switch _, notReady := errors.AsType[*keys.NotReadyError](err); {
	case to == RotateToNext && !published && ring.NeedsCustomerRecord(a) && len(missing) > 0:
		return apply.Conflict("domain", "the next key of %s cannot be activated until the customer adds the DNS record %s. To see it, run: authd show %s",
			d.Name.Host(), strings.Join(OwnerNames(missing), " or "), d.Name.Host())
	case notReady && to == RotateToNext && d.State == DomainPending:
		return apply.TooEarly("domain", 0, "%s cannot sign mail until the customer adds its DNS records. To see them, run: authd show %s", d.Name.Host(), d.Name.Host())
	case notReady && to == RotateToNext && d.slotsFull(ring, a):
		return apply.TooEarly("key", 0, "all %d selectors of %s are in use, so no new key can be published until a retired key is revoked. To see when, run: authd key list %s",
			d.SlotsPerAlgorithm(), d.Name.Host(), d.Name.Host())
	case to == RotateToPrevious && !notReady:
		return apply.Conflict("domain", "%s: %s", apply.QuoteName(d.Name), d.replaceSlotLabelsWithSelectors(err.Error()))
	}
	return ringErrorRejection(d, "key", err)
}

// slotsFull reports whether every slot of algorithm a holds an active or a retired key.
func (d *Domain) slotsFull(ring keys.Ring, a keys.Algorithm) bool {
	used := 0
	for _, k := range ring.Keys {
		if k.Algorithm == a && (k.Stage == keys.Active || k.Stage == keys.Retired) {
			used++
		}
	}
	return d.Mode == zone.ModeCNAME && used == d.SlotsPerAlgorithm()
}

// scheduleEmergencyKeySwitch schedules the replacement of one key for as soon as receivers can see
// the next one. It serves both manual and bulk rotations.
func scheduleEmergencyKeySwitch(ring keys.Ring, a keys.Algorithm, from uint32, spec *RotationSpec, now int64, p keys.Policy) (keys.Ring, error) {
	switch {
	case spec.Drill:
		return ring.RotateDrill(a, from, now, p)
	case spec.KeyStoreCompromised:
		return ring.RotateAfterStoreCompromise(a, from, spec.OldKeyAction, now, p)
	}
	return ring.RotateEmergency(a, from, spec.OldKeyAction, now, p)
}

// isDomainTenantSuspended reports whether the tenant that owns d is suspended. Planned rotations
// are then rejected, but emergency rotations are not, because a leaked key is dangerous either way.
func (t *tables) isDomainTenantSuspended(d *Domain) bool {
	tenant, ok := t.accounts.Tenant(d.Tenant)
	return ok && tenant.Suspended
}

// revokeKey revokes a key immediately, so that its record has an empty p= tag.
func (w keyRules) revokeKey(c RevokeKey) Result {
	old, r := w.requireDomain(c.Domain)
	if r != nil {
		return rejected(r)
	}
	result := Result{ID: c.Domain}
	ring := old.Ring()
	key, ok := findKeyBySelectorOrSlot(old, ring, c.Selector)
	if !ok {
		result.Rejection = apply.NotFound("selector", "%s has no key %s", apply.QuoteName(old.Name), apply.Quote(c.Selector))
		return result
	}
	if key.Stage == keys.Revoked {
		return result
	}
	isNext := key.Stage == keys.Standby
	if isNext && ring.PendingSwitch[key.Algorithm].IsEmergency() && !w.actorIsAdminOrNode() {
		result.Rejection = apply.Forbidden("selector", "key %s is about to replace a compromised key of %s, so only an admin can revoke it", apply.Quote(c.Selector), apply.QuoteName(old.Name))
		return result
	}
	revoke := ring.Revoke
	if c.Force {
		revoke = ring.ForceRevoke
	}
	next, err := revoke(key.ID, w.time)
	if err != nil {
		result.Rejection = ringErrorRejection(old, "selector", err)
		return result
	}
	return w.storeRingIfChanged(old, ring, next)
}

// findKeyBySelectorOrSlot looks up a key by its DKIM selector, or else by its slot label. The
// selector takes precedence, because a customer may use k2 as the selector of the first slot.
func findKeyBySelectorOrSlot(d *Domain, ring keys.Ring, selector string) (keys.Key, bool) {
	if k, ok := d.KeyBySelector(ring, selector); ok {
		return k, true
	}
	return ring.KeyBySelector(selector)
}

// checkInitialKeys verifies that c has either no keys, or one active key and at most one standby
// for each of the algorithms.
func checkInitialKeys(c AddDomain, algorithms []keys.Algorithm) *apply.Rejection {
	count := func(list []keys.Material, a keys.Algorithm) (n int) {
		for _, m := range list {
			if m.Algorithm == a {
				n++
			}
		}
		return n
	}
	for _, a := range algorithms {
		if len(c.ActiveKeys)+len(c.StandbyKeys) == 0 {
			break // keys are generated later, so that a bulk import need not wait
		}
		if n := count(c.ActiveKeys, a); n != 1 {
			return apply.Invalid("keys", "found %d active %s keys; exactly one is required", n, a)
		}
		if n := count(c.StandbyKeys, a); n > 1 {
			return apply.Invalid("keys", "found %d standby %s keys; at most one is allowed", n, a)
		}
	}
	for _, list := range [][]keys.Material{c.ActiveKeys, c.StandbyKeys} {
		for _, m := range list {
			found := false
			for _, a := range algorithms {
				found = found || a == m.Algorithm
			}
			if !found {
				return apply.Invalid("keys", "the pool does not use the key algorithm %s", m.Algorithm)
			}
		}
	}
	return nil
}

// importKey adds an externally generated key to a domain's ring.
func (w keyRules) importKey(c ImportKey) Result {
	old, r := w.requireDomain(c.Domain)
	if r != nil {
		return rejected(r)
	}
	result := Result{ID: c.Domain}
	switch {
	case old.State == DomainDeleting:
		result.Rejection = apply.Conflict("domain", "%s is scheduled for deletion, so keys cannot be imported: restore it first", apply.QuoteName(old.Name))
	case !slices.Contains(old.Algorithms, c.Material.Algorithm):
		result.Rejection = apply.Invalid("key", "the key's algorithm is %s, which %s does not use", c.Material.Algorithm, apply.QuoteName(old.Name))
	case !c.Material.Imported:
		result.Rejection = apply.Invalid("key", "the key is not marked as imported")
	}
	if result.Rejection != nil {
		return result
	}
	ring := old.Ring()
	next, err := ring.Import(&c.Material, w.time)
	if err != nil {
		result.Rejection = keyImportRejection(old, err)
		return result
	}
	if old.RemovedSelectorCacheExpiry > w.time {
		next = next.DelayNewestKeyActivation(old.RemovedSelectorCacheExpiry)
	}
	return w.storeRingIfChanged(old, ring, next)
}

func keyImportRejection(d *Domain, err error) *apply.Rejection {
	var inUse *keys.DuplicateKeyError
	if errors.As(err, &inUse) {
		return domainConflict([]ID{d.ID}, "key", "%s already has this key at selector %s", apply.QuoteName(d.Name), apply.Quote(d.Selector(keys.Key{Selector: inUse.Selector})))
	}
	return ringErrorRejection(d, "key", err)
}

// storeRingIfChanged is like storeRing, but does nothing if ring equals oldRing.
func (w keyRules) storeRingIfChanged(old *Domain, oldRing, ring keys.Ring) Result {
	if sameKeyStages(oldRing, ring) && oldRing.BulkRotation == ring.BulkRotation && maps.Equal(oldRing.PendingSwitch, ring.PendingSwitch) && bytes.Equal(oldRing.AppendEncoded(nil), ring.AppendEncoded(nil)) {
		return Result{ID: old.ID}
	}
	return w.storeRing(old, oldRing, ring)
}

// storeRing stores the domain old with a new ring, and emits the resulting events.
func (w keyRules) storeRing(old *Domain, oldRing, ring keys.Ring) Result {
	d, result := *old, Result{ID: old.ID}
	ring = w.skipKeyCacheWaitInDemo(ring)
	if !sameKeyStages(oldRing, ring) {
		bumpDomainSerial(&d)
	}
	if slices.Equal(oldRing.Records(d.Algorithms), ring.Records(d.Algorithms)) {
		// The DNS records are unchanged, as when a standby is confirmed, so skip rendering.
		d.Answers = old.Answers.WithSerialAndAttachment(d.Serial, ring.AppendEncoded(make([]byte, 0, typicalRingSize)))
		w.storeRenderedDomain(old, &d, oldRing, ring)
	} else if r := w.renderAndStore(old, &d, oldRing, ring); r != nil {
		result.Rejection = r
		return result
	}
	w.emitVerifiedIfNewlyReady(old, &d, oldRing, ring)
	result.Changed = true
	return result
}

// sameKeyStages reports whether a and b have the same keys in the same stages, so that DNS queries
// cannot tell them apart.
func sameKeyStages(a, b keys.Ring) bool {
	return slices.EqualFunc(a.Keys, b.Keys, func(a, b keys.Key) bool { return a.ID == b.ID && a.Stage == b.Stage })
}

// renderAndStore validates the new keys in ring, renders the answers of d, and stores it. It stores
// nothing if it returns a rejection.
func (w *writer) renderAndStore(old, d *Domain, oldRing, ring keys.Ring) *apply.Rejection {
	if r := w.checkNewKeys(d, oldRing, ring, false); r != nil {
		return r
	}
	answers, err := w.renderAnswers(d, ring)
	if err != nil {
		return apply.Invalid("domain", "%v", err)
	}
	d.Answers = answers
	w.storeRenderedDomain(old, d, oldRing, ring)
	return nil
}

// storeRenderedDomain stores d, whose answers are already rendered and whose keys are validated. It
// updates the key index and the counters of bulk rotations, and emits key events.
func (w *writer) storeRenderedDomain(old, d *Domain, oldRing, ring keys.Ring) {
	ring.CustomerDNS = d.observedForRing(ring) // the active key may have changed
	w.updateKeyIndex(d.ID, oldRing, ring)
	w.updateTXTKeyCountsAndFinish(old, d, oldRing, ring)
	w.updateRotationCounts(oldRing, ring)
	w.updateRotationExposure(d, oldRing, ring)
	w.emitKeyEvents(d, oldRing, ring)
	if w.updateKeyRecordRequestTime(d, ring) {
		w.emitKeyNeedsRecord(d, ring)
	}
	w.scheduleAndStore(old, d, ring)
}

// ringErrorRejection converts an error from the ring of d to a rejection.
func ringErrorRejection(d *Domain, field string, err error) *apply.Rejection {
	text := d.replaceSlotLabelsWithSelectors(err.Error())
	var notReady *keys.NotReadyError
	if errors.As(err, &notReady) {
		return apply.TooEarly(field, notReady.ReadyAt, "%s", text)
	}
	return apply.Invalid(field, "%s", text)
}

// replaceSlotLabelsWithSelectors replaces the slot labels in an error message with the customer's
// selectors.
func (d *Domain) replaceSlotLabelsWithSelectors(text string) string {
	// Replace all labels in one pass, because one slot's selector may equal another slot's label.
	var pairs []string
	for i := range min(len(d.Targets.Keys), len(d.CustomerNames.DKIMSelectors)) {
		slot := d.slotLabelAt(i)
		selector := d.CustomerNames.DKIMSelectors[i]
		pairs = append(pairs, apply.Quote(slot), apply.Quote(selector), "("+slot+")", "("+selector+")", "slot "+slot, "slot "+selector)
	}
	return strings.NewReplacer(pairs...).Replace(text)
}
