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
	if result.Refusal = w.checkDue(old, ring, policy, c.Step); result.Refusal != nil {
		return result
	}
	next, err := ring.Take(c.Step, w.time, policy, c.Material)
	if err != nil {
		result.Refusal = keyRefusal(old, "key", err)
		return result
	}
	return w.keepRing(old, ring, next)
}

// checkDue refuses a step that is not due. If the pool's policy became slower in the meantime, the
// domain also moves to its new place in the queue.
func (w keyRules) checkDue(d *Domain, ring keys.Ring, policy keys.Policy, step keys.Step) *apply.Refusal {
	for _, p := range ring.Plan(policy) {
		restored := step.CreatedAt != 0 && step.CreatedAt != p.CreatedAt // another key has its ID since a backup was restored
		if p.Kind != step.Kind || p.Algorithm != step.Algorithm || p.Key != step.Key || restored {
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
	w.cause.emergency = c.To == ToNextInEmergency
	result, ring := Result{ID: c.Domain}, old.Ring()
	named, known := findKey(old, ring, c.From)
	switch {
	case c.To < ToNext || c.To > ToNextInEmergency:
		result.Refusal = apply.Invalid("", "the way to rotate has the unknown number %d", c.To)
	case !w.cause.emergency && old.State == Leaving:
		result.Refusal = apply.Conflict("domain", "%s was removed and signs no mail; restore it first, or use an emergency rotation if a key was stolen", apply.QuoteName(old.Name))
	case !w.cause.emergency && w.suspended(old):
		result.Refusal = apply.Conflict("domain", "tenant %s of %s is suspended: resume it first; for a leaked key make it an emergency, which is carried out all the same", old.Tenant, apply.QuoteName(old.Name))
	case c.From != "" && !known:
		result.Refusal = apply.Invalid("from", "%s has no key with the selector %s: look at its keys, or leave from out", apply.QuoteName(old.Name), apply.Quote(c.From))
	case c.From != "" && named.Stage == keys.Standby:
		result.Refusal = apply.Stale("from", "%s is standby for %s and has signed nothing: name the key that signs; if the standby leaked, revoke it instead", apply.Quote(c.From), apply.QuoteName(old.Name))
	}
	if result.Refusal != nil {
		return result
	}
	next, turned := ring, false
	for _, a := range old.Algorithms {
		from := seenSigning(ring, c.Saw, a)
		switch {
		case c.From == "" || c.Store && named.Stage == keys.Active:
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
		case result.Refusal == nil:
			result.Refusal = old.notRotated(ring, a, c.To, err)
		}
	}
	if result.Refusal != nil && !(turned && c.To == ToPrevious) { // each algorithm that can goes back
		return Result{ID: c.Domain, Refusal: result.Refusal}
	}
	if c.To == ToPrevious {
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
		if k, ok := ring.ByID(id); ok && k.Algorithm == a {
			return id
		}
	}
	return 0
}

// rotateKey is RotateKeys for one algorithm. It also returns what it did. from is the key that the caller saw; 0: any.
func (w keyRules) rotateKey(ring keys.Ring, a keys.Algorithm, from uint32, p keys.Policy, c *RotateKeys) (keys.Ring, ReplacedKey, error) {
	active, _ := ring.Active(a)
	if from == 0 {
		from = active.ID
	}
	did := ReplacedKey{Algorithm: a, Key: from}
	switch c.To {
	case ToNext:
		next, err := ring.Rotate(a, from, w.time, p)
		return next, did, err
	case ToPrevious:
		next, err := ring.Back(a, from, w.time, p)
		return next, did, err
	}
	if ring.LeftAt != 0 {
		return rotateRemoved(ring, a, w.time, p, c)
	}
	alone := ring
	alone.Rotation = 0 // what is asked for alone the way back of a rotation does not undo
	old := c.Old
	if pending := ring.PendingSwitch[a]; pending.Serious() && old == keys.ActionRetire && !w.actorIsAdmin() {
		old = pending.Old // Only an admin may keep a key that is already due to be revoked.
	}
	next, err := inEmergency(alone, a, from, &RotationSpec{Old: old, Store: c.Store}, w.time, p)
	if err != nil {
		return ring, did, err
	}
	if _, waits := next.PendingSwitch[a]; from != active.ID || !waits && len(next.PendingSwitch) > 0 {
		next.Rotation = ring.Rotation // what else waits is part of it still
	}
	did.others(c, ring, next)
	return next, did, nil
}

// rotateRemoved is an emergency rotation in a removed domain. No key signs there, so c.Old applies
// to all retired keys.
func rotateRemoved(ring keys.Ring, a keys.Algorithm, at int64, p keys.Policy, c *RotateKeys) (keys.Ring, ReplacedKey, error) {
	if c.Old < keys.ActionRetire || c.Old > keys.ActionSwitch {
		return ring, ReplacedKey{}, fmt.Errorf("%s is unknown", c.Old)
	}
	last, _ := ring.LastReplaced(a)
	next := ring.RevokeCompromisedLeaving(a, c.Old, at, p)
	did := ReplacedKey{Algorithm: a, Key: last.ID}
	did.others(&RotateKeys{Old: c.Old, Store: true}, ring, next)
	return next, did, nil
}

// others adds what an emergency did to other keys of the algorithm.
func (out *ReplacedKey) others(c *RotateKeys, was, ring keys.Ring) {
	for _, k := range was.Keys {
		is, there := ring.ByID(k.ID)
		if k.Algorithm != out.Algorithm || k.ID == out.Key || !there {
			continue
		}
		stolen := c.Store && k.Stage == keys.Retired && !k.PublicOnly
		if stolen {
			out.Stolen = append(out.Stolen, k.ID)
		}
		switch {
		case is.Stage != keys.Revoked:
		case c.Store && k.Stage == keys.Standby, stolen && c.Old == keys.ActionRevoke:
			out.Revoked = append(out.Revoked, k.ID)
		case k.Stage == keys.Retired:
			out.ForSlot = append(out.ForSlot, k.ID)
		}
	}
}

// notRotated is why an algorithm cannot do what RotateKeys wants.
func (d *Domain) notRotated(ring keys.Ring, a keys.Algorithm, to RotationTo, err error) *apply.Refusal {
	_, published := ring.Standby(a)
	missing := d.Awaited(ring)
	switch _, early := errors.AsType[*keys.NotReady](err); {
	case to == ToNext && !published && ring.NeedsRecord(a) && len(missing) > 0:
		return apply.Conflict("domain", "the next key of %s cannot sign before its customer adds the DNS record %s: authd show %s prints it",
			d.Name.Host(), strings.Join(Owners(missing), " or "), d.Name.Host())
	case early && to == ToNext && d.State == Pending:
		return apply.TooEarly("domain", 0, "%s signs no mail yet: its customer has to add the DNS records first, and authd show %s prints them", d.Name.Host(), d.Name.Host())
	case early && to == ToNext && d.slotsFull(ring, a):
		return apply.TooEarly("key", 0, "all %d selectors of %s hold a key that mail may still need, so there is no next key until a retired one is revoked: authd key list %s says when",
			d.Slots(), d.Name.Host(), d.Name.Host())
	case to == ToPrevious && !early:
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
	return d.Mode == zone.CNAME && used == d.Slots()
}

// inEmergency replaces one key as soon as receivers can see the next one, for one domain or in a rotation of many.
func inEmergency(ring keys.Ring, a keys.Algorithm, from uint32, how *RotationSpec, at int64, p keys.Policy) (keys.Ring, error) {
	switch {
	case how.Drill:
		return ring.Drill(a, from, at, p)
	case how.Store:
		return ring.RevokeCompromised(a, from, how.Old, at, p)
	}
	return ring.Emergency(a, from, how.Old, at, p)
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
		result.Refusal = apply.NotFound("selector", "%s has no key %s", apply.QuoteName(old.Name), apply.Quote(c.Selector))
		return result
	}
	if key.Stage == keys.Revoked {
		return result
	}
	isNext := key.Stage == keys.Standby && !key.PublicOnly
	if isNext && ring.PendingSwitch[key.Algorithm].Serious() && !w.actorIsAdmin() {
		result.Refusal = apply.Forbidden("selector", "key %s is about to replace a compromised key of %s, so only an admin can revoke it", apply.Quote(c.Selector), apply.QuoteName(old.Name))
		return result
	}
	revoke := ring.Revoke
	if c.Force {
		revoke = ring.RevokeAnyway
	}
	next, err := revoke(key.ID, w.time)
	if err != nil {
		result.Refusal = keyRefusal(old, "selector", err)
		return result
	}
	return w.turn(old, ring, next)
}

// findKey finds a key by the selector that signers use, or by its slot. The selector comes first: a
// customer may call the first slot k2.
func findKey(d *Domain, ring keys.Ring, selector string) (keys.Key, bool) {
	if k, ok := d.KeyAt(ring, selector); ok {
		return k, true
	}
	return ring.BySelector(selector)
}

// checkFirstKeys checks that a domain brings one active key an algorithm of its
// pool, and at most one standby.
func checkFirstKeys(c AddDomain, algorithms []keys.Algorithm) *apply.Refusal {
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
func (w keyRules) bringKey(c BringKey) Result {
	old, r := w.existing(c.Domain)
	if r != nil {
		return refused(r)
	}
	result := Result{ID: c.Domain}
	switch {
	case old.State == Leaving:
		result.Refusal = apply.Conflict("domain", "%s is leaving and takes no keys: restore it first", apply.QuoteName(old.Name))
	case !slices.Contains(old.Algorithms, c.Material.Algorithm):
		result.Refusal = apply.Invalid("key", "it is of %s, and %s signs with other algorithms", c.Material.Algorithm, apply.QuoteName(old.Name))
	case !c.Material.Imported:
		result.Refusal = apply.Invalid("key", "it is not marked as one that an operator brought")
	}
	if result.Refusal != nil {
		return result
	}
	ring := old.Ring()
	next, err := ring.Bring(&c.Material, w.time)
	if err != nil {
		result.Refusal = bringRefusal(old, err)
		return result
	}
	if old.KeysClearAt > w.time {
		next = next.AfterCaches(old.KeysClearAt)
	}
	return w.turn(old, ring, next)
}

func bringRefusal(d *Domain, err error) *apply.Refusal {
	var used *keys.InUse
	if errors.As(err, &used) {
		return inTheWay([]ID{d.ID}, "key", "%s has this key already, at selector %s", apply.QuoteName(d.Name), apply.Quote(d.Selector(keys.Key{Selector: used.Selector})))
	}
	return keyRefusal(d, "key", err)
}

// turn stores a domain whose keys may be others now.
func (w keyRules) turn(old *Domain, was, ring keys.Ring) Result {
	if sameStages(was, ring) && was.Rotation == ring.Rotation && maps.Equal(was.PendingSwitch, ring.PendingSwitch) && bytes.Equal(was.Append(nil), ring.Append(nil)) {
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
		d.Branch = old.Branch.With(d.Serial, ring.Append(make([]byte, 0, usualRing)))
		w.keepBranch(old, &d, was, ring)
	} else if result.Refusal = w.keep(old, &d, was, ring); result.Refusal != nil {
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
func (w *writer) keep(old, d *Domain, was, ring keys.Ring) *apply.Refusal {
	if r := w.checkMaterial(d, was, ring, false); r != nil {
		return r
	}
	branch, err := w.render(d, ring)
	if err != nil {
		return apply.Invalid("domain", "%v", err)
	}
	d.Branch = branch
	w.keepBranch(old, d, was, ring)
	return nil
}

// keepBranch is keep of a domain whose branch is made, with no key that it did not
// have.
func (w *writer) keepBranch(old, d *Domain, was, ring keys.Ring) {
	ring.Seen = d.seenByKeys(ring) // another key may sign now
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
func keyRefusal(d *Domain, field string, err error) *apply.Refusal {
	text := d.withSelectors(err.Error())
	var early *keys.NotReady
	if errors.As(err, &early) {
		return apply.TooEarly(field, early.At, "%s", text)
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
