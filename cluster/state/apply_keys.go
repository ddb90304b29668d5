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

// stepKey takes one step of a domain's ring. It checks again that the step is due. So a step happens
// only once, even if it is proposed twice, or by an old leader.
func (w keyRules) stepKey(c StepKey) Result {
	old, r := w.existing(c.Domain)
	if r != nil {
		return refused(r)
	}
	result := Result{ID: c.Domain}
	ring, policy := old.Ring(), w.policy(old)
	if result.Rejection = w.checkDue(old, ring, policy, c.Step); result.Rejection != nil {
		return result
	}
	next, err := ring.ApplyStep(c.Step, w.time, policy, c.Material)
	if err != nil {
		result.Rejection = keyRefusal(old, "key", err)
		return result
	}
	return w.keepRing(old, ring, next)
}

// checkDue refuses a step that is not due. If the pool's policy became slower in the meantime, the
// domain also moves to its new place in the queue.
func (w keyRules) checkDue(d *Domain, ring keys.Ring, policy keys.Policy, step keys.Step) *apply.Rejection {
	for _, p := range ring.PlannedSteps(policy) {
		restored := step.CreatedAt != 0 && step.CreatedAt != p.CreatedAt // another key has its ID since a backup was restored
		if p.Kind != step.Kind || p.Algorithm != step.Algorithm || p.KeyID != step.KeyID || restored {
			continue
		}
		if p.Due <= w.time {
			return nil
		}
		if due, _ := w.dueAt(d, ring); due != d.DueAt {
			next := *d
			w.put(d, &next, ring)
		}
		return apply.TooEarly("key", p.Due, "%s of a key of %s is not due yet", step.Kind, apply.QuoteName(d.Name))
	}
	return apply.Stale("key", "the keys of %s do not wait for that step (%s) now", apply.QuoteName(d.Name), step.Kind)
}

// rotateKeys has other keys sign for a domain, because somebody asked for it.
func (w keyRules) rotateKeys(c RotateKeys) Result {
	old, r := w.existing(c.Domain)
	if r != nil {
		return refused(r)
	}
	w.cause.emergency = c.To == RotateEmergency
	result, ring := Result{ID: c.Domain}, old.Ring()
	named, known := findKey(old, ring, c.FromSelector)
	switch {
	case c.To < RotateToNext || c.To > RotateEmergency:
		result.Rejection = apply.Invalid("", "the way to rotate has the unknown number %d", c.To)
	case !w.cause.emergency && old.State == DomainDeleting:
		result.Rejection = apply.Conflict("domain", "%s was removed and signs no mail; restore it first, or use an emergency rotation if a key was stolen", apply.QuoteName(old.Name))
	case !w.cause.emergency && w.suspended(old):
		result.Rejection = apply.Conflict("domain", "tenant %s of %s is suspended: resume it first; for a leaked key make it an emergency, which is carried out all the same", old.Tenant, apply.QuoteName(old.Name))
	case c.FromSelector != "" && !known:
		result.Rejection = apply.Invalid("from", "%s has no key with the selector %s: look at its keys, or leave from out", apply.QuoteName(old.Name), apply.Quote(c.FromSelector))
	case c.FromSelector != "" && named.Stage == keys.Standby:
		result.Rejection = apply.Stale("from", "%s is standby for %s and has signed nothing: name the key that signs; if the standby leaked, revoke it instead", apply.Quote(c.FromSelector), apply.QuoteName(old.Name))
	}
	if result.Rejection != nil {
		return result
	}
	next, turned := ring, false
	for _, a := range old.Algorithms {
		from := seenSigning(ring, c.ExpectedKeys, a)
		switch {
		case c.FromSelector == "" || c.StoreCompromised && named.Stage == keys.Active:
		case named.Algorithm != a:
			continue
		default:
			from = named.ID
		}
		after, did, err := w.rotateKey(next, a, from, w.policy(old), &c)
		switch {
		case err == nil:
			next, turned = after, true
			result.Replaced = append(result.Replaced, did)
		case result.Rejection == nil:
			result.Rejection = old.notRotated(ring, a, c.To, err)
		}
	}
	if result.Rejection != nil && !(turned && c.To == RotateToPrevious) { // each algorithm that can goes back
		return Result{ID: c.Domain, Rejection: result.Rejection}
	}
	if c.To == RotateToPrevious {
		next = renewAfterPoolChange(old, ring, next)
	}
	did := result.Replaced
	result = w.turn(old, ring, next)
	result.Replaced = did
	return result
}

// seenSigning is the ID of the key of an algorithm that signed when somebody asked; 0: they did not say.
func seenSigning(ring keys.Ring, saw []uint32, a keys.Algorithm) uint32 {
	for _, id := range saw {
		if k, ok := ring.KeyByID(id); ok && k.Algorithm == a {
			return id
		}
	}
	return 0
}

// rotateKey is RotateKeys for one algorithm. It also returns what it did. from is the key that the caller saw; 0: any.
func (w keyRules) rotateKey(ring keys.Ring, a keys.Algorithm, from uint32, p keys.Policy, c *RotateKeys) (keys.Ring, ReplacedKey, error) {
	active, _ := ring.ActiveKey(a)
	if from == 0 {
		from = active.ID
	}
	did := ReplacedKey{Algorithm: a, Key: from}
	switch c.To {
	case RotateToNext:
		next, err := ring.Rotate(a, from, w.time, p)
		return next, did, err
	case RotateToPrevious:
		next, err := ring.Rollback(a, from, w.time, p)
		return next, did, err
	}
	if ring.DeletingSince != 0 {
		return rotateRemoved(ring, a, w.time, p, c)
	}
	alone := ring
	alone.BulkRotation = 0 // what is asked for alone the way back of a rotation does not undo
	old := c.OldKeyAction
	if pending := ring.PendingSwitch[a]; pending.IsEmergency() && old == keys.ActionRetire && !w.actorIsAdmin() {
		old = pending.OldKeyAction // Only an admin may keep a key that is already due to be revoked.
	}
	next, err := inEmergency(alone, a, from, &RotationSpec{OldKeyAction: old, StoreCompromised: c.StoreCompromised}, w.time, p)
	if err != nil {
		return ring, did, err
	}
	if _, waits := next.PendingSwitch[a]; from != active.ID || !waits && len(next.PendingSwitch) > 0 {
		next.BulkRotation = ring.BulkRotation // what else waits is part of it still
	}
	did.others(c, ring, next)
	return next, did, nil
}

// rotateRemoved is an emergency rotation in a removed domain. No key signs there, so c.Old applies
// to all retired keys.
func rotateRemoved(ring keys.Ring, a keys.Algorithm, at int64, p keys.Policy, c *RotateKeys) (keys.Ring, ReplacedKey, error) {
	if c.OldKeyAction < keys.ActionRetire || c.OldKeyAction > keys.ActionRevokeWhenSwitched {
		return ring, ReplacedKey{}, fmt.Errorf("%s is unknown", c.OldKeyAction)
	}
	last, _ := ring.LastReplacedKey(a)
	next := ring.RevokeCompromisedWhileDeleting(a, c.OldKeyAction, at, p)
	did := ReplacedKey{Algorithm: a, Key: last.ID}
	did.others(&RotateKeys{OldKeyAction: c.OldKeyAction, StoreCompromised: true}, ring, next)
	return next, did, nil
}

// others adds what an emergency did to other keys of the algorithm.
func (out *ReplacedKey) others(c *RotateKeys, was, ring keys.Ring) {
	for _, k := range was.Keys {
		is, there := ring.KeyByID(k.ID)
		if k.Algorithm != out.Algorithm || k.ID == out.Key || !there {
			continue
		}
		stolen := c.StoreCompromised && k.Stage == keys.Retired && !k.PublicOnly
		if stolen {
			out.AlsoCompromised = append(out.AlsoCompromised, k.ID)
		}
		switch {
		case is.Stage != keys.Revoked:
		case c.StoreCompromised && k.Stage == keys.Standby, stolen && c.OldKeyAction == keys.ActionRevoke:
			out.Revoked = append(out.Revoked, k.ID)
		case k.Stage == keys.Retired:
			out.RevokedForSlot = append(out.RevokedForSlot, k.ID)
		}
	}
}

// notRotated is why an algorithm cannot do what RotateKeys wants.
func (d *Domain) notRotated(ring keys.Ring, a keys.Algorithm, to RotationTarget, err error) *apply.Rejection {
	_, published := ring.StandbyKey(a)
	missing := d.AwaitedRecords(ring)
	switch _, early := errors.AsType[*keys.NotReadyError](err); {
	case to == RotateToNext && !published && ring.NeedsCustomerRecord(a) && len(missing) > 0:
		return apply.Conflict("domain", "the next key of %s cannot sign before its customer adds the DNS record %s: authd show %s prints it",
			d.Name.Host(), strings.Join(OwnerNames(missing), " or "), d.Name.Host())
	case early && to == RotateToNext && d.State == DomainPending:
		return apply.TooEarly("domain", 0, "%s signs no mail yet: its customer has to add the DNS records first, and authd show %s prints them", d.Name.Host(), d.Name.Host())
	case early && to == RotateToNext && d.slotsFull(ring, a):
		return apply.TooEarly("key", 0, "all %d selectors of %s hold a key that mail may still need, so there is no next key until a retired one is revoked: authd key list %s says when",
			d.SlotCount(), d.Name.Host(), d.Name.Host())
	case to == RotateToPrevious && !early:
		return apply.Conflict("domain", "%s: %s", apply.QuoteName(d.Name), d.withSelectors(err.Error()))
	}
	return keyRefusal(d, "key", err)
}

// slotsFull reports whether every slot of algorithm a holds an active or a retired key.
func (d *Domain) slotsFull(ring keys.Ring, a keys.Algorithm) bool {
	used := 0
	for _, k := range ring.Keys {
		if k.Algorithm == a && (k.Stage == keys.Active || k.Stage == keys.Retired) {
			used++
		}
	}
	return d.Mode == zone.ModeCNAME && used == d.SlotCount()
}

// inEmergency replaces one key as soon as receivers can see the next one, for one domain or in a rotation of many.
func inEmergency(ring keys.Ring, a keys.Algorithm, from uint32, how *RotationSpec, at int64, p keys.Policy) (keys.Ring, error) {
	switch {
	case how.Drill:
		return ring.RotateDrill(a, from, at, p)
	case how.StoreCompromised:
		return ring.RotateAfterStoreCompromise(a, from, how.OldKeyAction, at, p)
	}
	return ring.RotateEmergency(a, from, how.OldKeyAction, at, p)
}

// suspended says whether a domain's tenant is.
//
// A planned rotation is refused then. An emergency is not: the leak is real, whether the bill is
// paid or not.
func (t *tables) suspended(d *Domain) bool {
	tenant, ok := t.accounts.Tenant(d.Tenant)
	return ok && tenant.Suspended || t.senderSuspended(d)
}

// revokeKey answers a key with an empty p= at once.
func (w keyRules) revokeKey(c RevokeKey) Result {
	old, r := w.existing(c.Domain)
	if r != nil {
		return refused(r)
	}
	result := Result{ID: c.Domain}
	ring := old.Ring()
	key, ok := findKey(old, ring, c.Selector)
	if !ok {
		result.Rejection = apply.NotFound("selector", "%s has no key %s", apply.QuoteName(old.Name), apply.Quote(c.Selector))
		return result
	}
	if key.Stage == keys.Revoked {
		return result
	}
	isNext := key.Stage == keys.Standby && !key.PublicOnly
	if isNext && ring.PendingSwitch[key.Algorithm].IsEmergency() && !w.actorIsAdmin() {
		result.Rejection = apply.Forbidden("selector", "key %s is about to replace a compromised key of %s, so only an admin can revoke it", apply.Quote(c.Selector), apply.QuoteName(old.Name))
		return result
	}
	revoke := ring.Revoke
	if c.Force {
		revoke = ring.ForceRevoke
	}
	next, err := revoke(key.ID, w.time)
	if err != nil {
		result.Rejection = keyRefusal(old, "selector", err)
		return result
	}
	return w.turn(old, ring, next)
}

// findKey finds a key by the selector that signers use, or by its slot. The selector comes first: a
// customer may call the first slot k2.
func findKey(d *Domain, ring keys.Ring, selector string) (keys.Key, bool) {
	if k, ok := d.KeyBySelector(ring, selector); ok {
		return k, true
	}
	return ring.KeyBySelector(selector)
}

// checkFirstKeys checks that a domain brings one active key an algorithm of its
// pool, and at most one standby.
func checkFirstKeys(c AddDomain, algorithms []keys.Algorithm) *apply.Rejection {
	count := func(list []keys.Material, a keys.Algorithm) (n int) {
		for _, m := range list {
			if m.Algorithm == a {
				n++
			}
		}
		return n
	}
	for _, a := range algorithms {
		if len(c.Active)+len(c.Standby) == 0 {
			break // they are made later, so that an import need not wait
		}
		if n := count(c.Active, a); n != 1 {
			return apply.Invalid("keys", "%d active keys of %s: want one", n, a)
		}
		if n := count(c.Standby, a); n > 1 {
			return apply.Invalid("keys", "%d standby keys of %s: want at most one", n, a)
		}
	}
	for _, list := range [][]keys.Material{c.Active, c.Standby} {
		for _, m := range list {
			known := false
			for _, a := range algorithms {
				known = known || a == m.Algorithm
			}
			if !known {
				return apply.Invalid("keys", "a key of %s: the pool signs with other algorithms", m.Algorithm)
			}
		}
	}
	return nil
}

// bringKey puts a key that an operator brought into a domain's ring.
func (w keyRules) bringKey(c ImportKey) Result {
	old, r := w.existing(c.Domain)
	if r != nil {
		return refused(r)
	}
	result := Result{ID: c.Domain}
	switch {
	case old.State == DomainDeleting:
		result.Rejection = apply.Conflict("domain", "%s is leaving and takes no keys: restore it first", apply.QuoteName(old.Name))
	case !slices.Contains(old.Algorithms, c.Material.Algorithm):
		result.Rejection = apply.Invalid("key", "it is of %s, and %s signs with other algorithms", c.Material.Algorithm, apply.QuoteName(old.Name))
	case !c.Material.Imported:
		result.Rejection = apply.Invalid("key", "it is not marked as one that an operator brought")
	}
	if result.Rejection != nil {
		return result
	}
	ring := old.Ring()
	next, err := ring.Import(&c.Material, w.time)
	if err != nil {
		result.Rejection = bringRefusal(old, err)
		return result
	}
	if old.SelectorCacheExpiry > w.time {
		next = next.DelayNewestKey(old.SelectorCacheExpiry)
	}
	return w.turn(old, ring, next)
}

func bringRefusal(d *Domain, err error) *apply.Rejection {
	var used *keys.DuplicateKeyError
	if errors.As(err, &used) {
		return inTheWay([]ID{d.ID}, "key", "%s has this key already, at selector %s", apply.QuoteName(d.Name), apply.Quote(d.Selector(keys.Key{Selector: used.Selector})))
	}
	return keyRefusal(d, "key", err)
}

// turn stores a domain whose keys may be others now.
func (w keyRules) turn(old *Domain, was, ring keys.Ring) Result {
	if sameStages(was, ring) && was.BulkRotation == ring.BulkRotation && maps.Equal(was.PendingSwitch, ring.PendingSwitch) && bytes.Equal(was.AppendEncoded(nil), ring.AppendEncoded(nil)) {
		return Result{ID: old.ID}
	}
	return w.keepRing(old, was, ring)
}

// keepRing stores a domain whose keys are others now.
func (w keyRules) keepRing(old *Domain, was, ring keys.Ring) Result {
	d, result := *old, Result{ID: old.ID}
	ring = w.skipKeyCacheWait(ring)
	if !sameStages(was, ring) {
		touched(&d)
	}
	if slices.Equal(was.Records(d.Algorithms), ring.Records(d.Algorithms)) {
		// As when a standby is confirmed: what is answered stays as it is.
		d.Answers = old.Answers.WithSerialAndAttachment(d.Serial, ring.AppendEncoded(make([]byte, 0, usualRing)))
		w.keepBranch(old, &d, was, ring)
	} else if result.Rejection = w.keep(old, &d, was, ring); result.Rejection != nil {
		return result
	}
	w.tellReady(old, &d, was, ring)
	result.Changed = true
	return result
}

// sameStages says whether no query can tell two rings of a domain apart.
func sameStages(a, b keys.Ring) bool {
	return slices.EqualFunc(a.Keys, b.Keys, func(a, b keys.Key) bool { return a.ID == b.ID && a.Stage == b.Stage })
}

// keep renders and stores a domain whose ring was another; a refusal stores
// nothing.
func (w *writer) keep(old, d *Domain, was, ring keys.Ring) *apply.Rejection {
	if r := w.checkMaterial(d, was, ring, false); r != nil {
		return r
	}
	branch, err := w.render(d, ring)
	if err != nil {
		return apply.Invalid("domain", "%v", err)
	}
	d.Answers = branch
	w.keepBranch(old, d, was, ring)
	return nil
}

// keepBranch is keep of a domain whose branch is made, with no key that it did not
// have.
func (w *writer) keepBranch(old, d *Domain, was, ring keys.Ring) {
	ring.Observed = d.seenByKeys(ring) // another key may sign now
	w.trackKeys(d.ID, was, ring)
	w.countPasted(old, d, was, ring)
	w.tally(was, ring)
	w.exposure(d, was, ring)
	w.tellKeys(d, was, ring)
	if w.wantRecord(old, d, was, ring) {
		w.tellNeedsRecord(d, ring)
	}
	w.put(old, d, ring)
}

// keyRefusal makes a refusal of what the ring of a domain says.
func keyRefusal(d *Domain, field string, err error) *apply.Rejection {
	text := d.withSelectors(err.Error())
	var early *keys.NotReadyError
	if errors.As(err, &early) {
		return apply.TooEarly(field, early.ReadyAt, "%s", text)
	}
	return apply.Invalid(field, "%s", text)
}

// withSelectors puts the customer's selectors in place of the slots that a ring names.
func (d *Domain) withSelectors(text string) string {
	var pairs []string // all at once: a customer may call the first slot k2
	for i := range min(len(d.Targets.Keys), len(d.Names.DKIM)) {
		slot, selector := d.slotLabel(i), d.Names.DKIM[i]
		pairs = append(pairs, apply.Quote(slot), apply.Quote(selector), "("+slot+")", "("+selector+")", "slot "+slot, "slot "+selector)
	}
	return strings.NewReplacer(pairs...).Replace(text)
}
