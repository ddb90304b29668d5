package state

import (
	"iter"
	"slices"

	"authd/api"
	"authd/keys"
	"authd/state/accounts"
	"authd/state/apply"
	"authd/state/health"
	"authd/zone/dnsdata"
)

// This file handles orders to replace keys ahead of their schedule, and tracks their progress.
//
// An order may cover a million domains, which one command cannot edit without delaying all others.
// And a domain may be unable to switch keys for hours or weeks. So an order only leaves a request
// in each domain, and [keys.Ring.Next] decides when the keys move. Suppose that an admin rotates
// all 266 domains of a cluster:
//
//   - [StartRotation] stores a [Rotation], and changes no domain.
//   - One [AdvanceRotations] visits 256 domains in order of ID, and a second one the other 10. Each
//     visit leaves a [rotationRequest], which makes the active keys due.
//   - The leader proposes an [AdvanceDomain] for each domain whose next key is ready. The domain
//     switches, and closeRequests removes its request.
//   - When no request is left, another AdvanceRotations finishes the rotation.
//
// That is a planned rotation. An emergency is a rotation for stolen keys, and its visit marks them
// as stolen. Neither kind waits until the old keys are revoked, so forged mail may still verify
// after an emergency has finished. [KeyStatus.RotationExposedUntil] says for how long.
//
// [RequestRotation] needs no Rotation. It leaves a request that belongs to the domain itself.

// A Rotation is an order to replace the keys of a set of domains. The set is fixed when the
// rotation starts: it omits a domain that is added later, and keeps one that leaves the selected
// pool. StartedAt and FinishedAt are in Unix seconds.
type Rotation struct {
	ID           ID `cbor:"1,keyasint"`
	RotationSpec `cbor:"2,keyasint"`
	Actor        string `cbor:"3,keyasint"`
	Reason       string `cbor:"4,keyasint"`
	StartedAt    int64  `cbor:"5,keyasint"`
	FinishedAt   int64  `cbor:"6,keyasint,omitempty"` // also set if it was canceled
	Canceled     bool   `cbor:"7,keyasint,omitempty"`
	// Before is the second after the start, as a [keys.Time]. A key that first becomes active from
	// then on is normally spared; see [State.IsStolen] for the exceptions.
	Before keys.Time `cbor:"8,keyasint"`
	// Marking is set while the domains from Cursor on have yet to be visited.
	Marking bool `cbor:"9,keyasint,omitempty"`
	Cursor  ID   `cbor:"10,keyasint"`
	// Counts covers only the visited domains. Waiting is normally counted from the open requests,
	// so it is 0 here unless the rotation was canceled. See [KeyStatus.RotationProgress].
	Counts Progress `cbor:"11,keyasint"`
	// Revoked is set by [ConfirmRevocation]. CachedUntil is the Unix time until which caches may hold
	// a key that was revoked late, or that a customer had pasted with a long TTL.
	Revoked     bool  `cbor:"12,keyasint,omitzero" since:"6"`
	CachedUntil int64 `cbor:"13,keyasint,omitzero" since:"6"`
}

// A RotationSpec holds the parameters of a [Rotation]: which domains it covers, and which keys are
// stolen, if any.
type RotationSpec struct {
	Scope      RotationScope `cbor:"1,keyasint"`
	StolenKeys StolenKeys    `cbor:"2,keyasint,omitempty"`
	Selector   string        `cbor:"3,keyasint,omitempty"` // for StolenOne, unless Scope has a Key
	// StopSigning retires stolen keys at once, even if mail must then wait for their successors.
	StopSigning bool `cbor:"4,keyasint,omitempty"`

	// These fields are unused. They stay because the commands of storage version 4 declare them.
	OldToken       *oldStolenToken  `cbor:"5,keyasint,omitempty"`
	OldOtherTokens []oldStolenToken `cbor:"6,keyasint,omitzero"`
}

// IsEmergency reports whether the rotation replaces stolen keys.
func (s *RotationSpec) IsEmergency() bool { return s.StolenKeys != StolenNone }

// A RotationScope selects the domains of a rotation. Exactly one field must be set.
type RotationScope struct {
	Tenant  string `cbor:"1,keyasint,omitempty"`
	Pool    string `cbor:"2,keyasint,omitempty"`
	Domains []ID   `cbor:"3,keyasint,omitempty"` // sorted, without duplicates
	All     bool   `cbor:"4,keyasint,omitempty"`
	// Key selects every domain that has this stolen key, or whose customer has pasted it.
	Key health.KeyHash `cbor:"6,keyasint,omitempty"`

	// This field is unused. It stays because the commands of storage version 4 declare it.
	OldKey string `cbor:"5,keyasint,omitempty"`
}

// A StolenKeys value says which keys of a domain an attacker may have. The values are stored in the
// log. A new one goes last, and needs a case in [State.IsStolen]. Check each use of StolenGenerated
// too, because some code treats it as the highest value.
type StolenKeys uint8

const (
	StolenNone      StolenKeys = iota // the rotation is planned
	StolenSigned                      // the keys that have been active, which mail servers could fetch
	StolenAll                         // next keys too, whose private keys only the nodes have
	StolenOne                         // one key
	StolenGenerated                   // like StolenSigned, but without imported keys
)

// EmergencyForTheft returns the emergency that follows the theft of a token for the keys of one
// tenant, or of all tenants if tenant is empty.
//
// The emergency for one tenant leaves out imported keys. A tenant's token can never fetch those, so
// the thief does not have them. Other customers may share such a key, and a tenant's false report
// must not revoke it for them.
func EmergencyForTheft(tenant string) RotationSpec {
	if tenant == "" {
		return RotationSpec{Scope: RotationScope{All: true}, StolenKeys: StolenSigned}
	}
	return RotationSpec{Scope: RotationScope{Tenant: tenant}, StolenKeys: StolenGenerated}
}

// Progress counts the domains of a rotation. Canceling the rotation freezes the counts: a domain
// that was waiting stays in Waiting, even if it switches keys later, and one that the rotation had
// not reached yet is left out.
type Progress struct {
	Total   int `cbor:"1,keyasint"`
	Waiting int `cbor:"2,keyasint"`
	// NeedCustomer counts the domains for which the rotation does not wait, because they lack a
	// record for another key. They switch when they get one. In an emergency, these are all domains
	// that are left without a good key, including deleted ones.
	NeedCustomer int `cbor:"3,keyasint"`
	// Skipped counts the domains that had no key to replace, such as pending ones, and those that were
	// purged before they switched. A planned rotation skips deleted ones too.
	Skipped int `cbor:"4,keyasint,omitzero" since:"5"`
}

// Rotations returns the unfinished and the most recent rotations, oldest first. The caller must not
// modify them.
func (st State) Rotations() []*Rotation { return st.rotations }

// Rotation returns the rotation with the given ID.
func (st State) Rotation(id ID) (*Rotation, bool) {
	r := st.rotations.find(id)
	return r, r != nil
}

// A rotationList holds the rotations in the order in which they started. Earlier states share the
// slice and its elements, so a command may modify only a Rotation that it has just created, or has
// got from the method edit. Do not keep such a pointer while storing a domain. That can call edit
// again, in closeRequests, which replaces the Rotation with a new copy, and a write through the
// older pointer is then lost.
type rotationList []*Rotation

func (l rotationList) find(id ID) *Rotation {
	for _, r := range slices.Backward(l) {
		if r.ID == id {
			return r
		}
	}
	return nil
}

// edit replaces the stored rotation id with a copy, and returns that for modification.
func (l *rotationList) edit(id ID) *Rotation {
	old := l.find(id)
	r := *old
	*l = slices.Clone(*l)
	(*l)[slices.Index(*l, old)] = &r
	return &r
}

func compareIDs(a, b ID) int { return slices.Compare(a[:], b[:]) }

// contains reports whether d is in s. It reads only the ID, tenant and pool of d, so the caller
// need not decode the rest. It ignores s.Key.
func (s *RotationScope) contains(d *Domain) bool {
	_, isListed := slices.BinarySearchFunc(s.Domains, d.ID, compareIDs)
	return s.All || isListed || d.Tenant == s.Tenant || d.Pool == s.Pool
}

func (s *RotationSpec) selects(d *Domain) bool {
	if s.Scope.Key != 0 {
		return d.selectorOfKey(s.Scope.Key) != ""
	}
	return s.Scope.contains(d)
}

// mustVisit reports whether d belongs to r, and r has yet to process it. A rotation goes through
// its domains in batches, in order of ID. A domain that was added, or joined the pool, after r
// started does not belong to r, unless that happened within the same second.
func (r *Rotation) mustVisit(d *Domain) bool {
	joinedPoolLater := r.Scope.Pool != "" && d.PoolChangedAt >= r.Before
	joinedLater := d.CreatedAt > r.StartedAt || joinedPoolLater
	return r.Marking && compareIDs(d.ID, r.Cursor) >= 0 && !joinedLater && r.selects(d)
}

// scanScope iterates over the domains in order of ID, starting at from. It yields each one that
// spec may select. For each other domain that it passes, it yields the ID with a nil domain, so
// that the caller can count those too, and limit its work.
func (st State) scanScope(spec *RotationSpec, from ID) iter.Seq2[ID, *Domain] {
	s := &spec.Scope
	return func(yield func(ID, *Domain) bool) {
		if len(s.Domains) > 0 {
			start, _ := slices.BinarySearchFunc(s.Domains, from, compareIDs)
			for _, id := range s.Domains[start:] {
				if d, _ := st.Domain(id); !yield(id, d) {
					return
				}
			}
			return
		}
		st.domains.Ascend(from.tableKey(), func(_ string, r storedDomain) bool {
			head := r.decodeBasicFields()
			// The basic fields have no keys, so a scope with a Key must decode every domain.
			if !s.contains(&head) && s.Key == 0 {
				return yield(head.ID, nil)
			}
			return yield(head.ID, st.decodeDomain(r))
		})
	}
}

// domainsWithRequest iterates over the domains that r has asked to replace their keys, and for
// which it still waits. It starts at the ID from.
func (st State) domainsWithRequest(r *Rotation, from ID) iter.Seq[ID] {
	if r.FinishedAt != 0 {
		return func(func(ID) bool) {}
	}
	return st.indexes[indexByRotation].scan(r.ID.tableKey(), from.tableKey())
}

func (st State) visitedProgress(r *Rotation) Progress {
	p := r.Counts
	if r.FinishedAt == 0 {
		n, _ := st.requestCounts.Get(r.ID.tableKey())
		p.Waiting += n
	}
	return p
}

// A rotationRequest asks one domain to replace its active keys. An emergency leaves such a request
// too, but only to record that it is waiting for the domain. That request makes no key due, because
// a ring replaces stolen keys without being asked.
type rotationRequest struct {
	rotation ID        // zero for the domain's own request
	before   keys.Time // keys that were activated earlier are due; 0 in an emergency
}

func (d *Domain) requestIndex(rotation ID) int {
	return slices.IndexFunc(d.requests, func(q rotationRequest) bool { return q.rotation == rotation })
}

// requestRotation adds a request to d on behalf of the given rotation, or updates it. The request
// asks to replace the active keys that were activated before the given time: all of them for
// [keys.Never], and none for 0.
//
// The keys that replace them must not be covered too. So the request does not store before itself,
// but the second after the activation of the newest key that it covers. For a key that has been
// active since 100, Never is thus stored as 101.
func (d *Domain) requestRotation(rotation ID, before keys.Time) {
	i := d.requestIndex(rotation)
	if i < 0 {
		i = len(d.requests)
		d.requests = append(d.requests, rotationRequest{rotation: rotation})
	}
	for s := range d.Slots() {
		if s.Stage == keys.Active && s.Since < before {
			d.requests[i].before = max(d.requests[i].before, s.Since+1)
		}
	}
}

// isOpen reports whether q still asks for new keys. It does not once its rotation has finished, was
// canceled, or has been dropped from the list. None of those edits the domains, so the request
// remains in each domain until that is next stored.
func (st State) isOpen(q rotationRequest) bool {
	if q.rotation == (ID{}) {
		return true
	}
	r := st.rotations.find(q.rotation)
	return r != nil && r.FinishedAt == 0
}

// closeRequests removes from d each [rotationRequest] that is settled, so that its rotation no
// longer waits for d. It runs whenever d is stored.
//
//   - An emergency's request stays while [State.isInEmergency] reports true. If the customer has
//     pasted a stolen key, that lasts until they delete it.
//   - The domain's own request, which belongs to no [Rotation], stays until no key that it covers
//     is active.
//   - So does a planned rotation's, unless no ring that is due can switch without the customer.
//
// Suppose that shop.example has a record only for its active key. Its owner may never add another,
// and the planned rotation would never finish. So the rotation counts the domain in NeedCustomer,
// and the request becomes the domain's own. The domain then switches once it has the record, even
// if the rotation has finished or was canceled.
func (w *writer) closeRequests(d *Domain) {
	var postponed keys.Time
	// The callback also adds to the counts. It does so only as it removes the request, so a
	// rotation counts d at most once.
	d.requests = slices.DeleteFunc(d.requests, func(q rotationRequest) bool {
		if !w.isOpen(q) {
			return true
		}
		order := w.rotations.find(q.rotation) // nil for the domain's own request
		if order != nil && order.IsEmergency() {
			if w.isInEmergency(d) {
				return false
			}
			isSkipped := !d.neededRing().Used && w.countSkipped(order.ID)
			if !isSkipped && !w.hasGoodKey(d, d.neededRing()) {
				w.rotations.edit(order.ID).Counts.NeedCustomer++
			}
			if d.StolenKeyCachedUntil > max(w.time, order.CachedUntil) && w.StoresEmergencyEnds() {
				w.rotations.edit(order.ID).CachedUntil = d.StolenKeyCachedUntil
			}
			return true
		}
		isDue, canRotate := false, false
		for i := range d.Rings {
			r := &d.Rings[i]
			if active := r.Active(); active >= 0 && r.Slots[active].Since < q.before {
				isDue = true
				canRotate = canRotate || !w.needsCustomer(d, r)
			}
		}
		if order != nil && isDue && !canRotate {
			postponed = max(postponed, q.before)
			w.rotations.edit(order.ID).Counts.NeedCustomer++
			return true
		}
		if order != nil && !isDue && len(d.SigningKeys()) == 0 {
			w.countSkipped(order.ID)
		}
		return !isDue
	})
	if postponed != 0 {
		d.requestRotation(ID{}, postponed)
	}
}

// countSkipped adds a domain to [Progress.Skipped] of the rotation id, and reports whether it did.
func (w *writer) countSkipped(id ID) bool {
	if w.version4SkipsNoDomain() {
		return false
	}
	w.rotations.edit(id).Counts.Skipped++
	return true
}

// abandonRequests updates the counts of each unfinished rotation that waits for d, which is about
// to be purged and so will never switch keys. It normally counts d as skipped.
func (w *writer) abandonRequests(d *Domain) {
	for _, q := range d.requests {
		switch r := w.rotations.find(q.rotation); {
		case r == nil || r.FinishedAt != 0:
		case r.IsEmergency() && w.version5CountsPurgedAsStuck():
			w.rotations.edit(r.ID).Counts.NeedCustomer++
		default:
			w.countSkipped(r.ID)
		}
	}
}

// RequestRotation is the command that asks one domain to replace its active keys ahead of schedule.
// The switch follows once the next key is ready.
type RequestRotation struct {
	Domain ID `cbor:"1,keyasint"`
}

func (RequestRotation) Code() apply.Code { return 50 }

// requestRotation makes the active keys of one domain due for rotation. It rejects a domain that is
// deleted or has no active key.
func (w *writer) requestRotation(c RequestRotation) Result {
	return w.editDomain(c.Domain, func(old, d *Domain) Result {
		switch name := apply.QuoteName(d.Name); {
		case d.State == DomainDeleting:
			return rejected(apply.Conflict("domain", "%s is scheduled for deletion and signs no mail: "+
				"restore it first. If a key was stolen, the operator must start an emergency", name))
		case len(d.SigningKeys()) == 0:
			return rejected(apply.TooEarly("domain", 0, "%s has no active key to replace: its problems say why", name))
		}
		d.requestRotation(ID{}, keys.Never)
		if slices.Equal(d.requests, old.requests) {
			return resultUnchanged
		}
		for _, s := range d.SigningKeys() {
			w.emitKey("", d, s, apply.Fields{}, apply.Fields{"rotation": "requested"})
		}
		return resultChanged
	}).Result
}

// StartRotation is the command that creates a [Rotation]. If the scope lists exactly one domain,
// the command processes that domain itself, so an emergency switches at once if the next key is
// ready. For any other scope, later [AdvanceRotations] commands process the domains in batches.
// Repeating the ID of a stored rotation changes nothing.
type StartRotation struct {
	ID           ID `cbor:"1,keyasint"`
	RotationSpec `cbor:"2,keyasint"`
}

func (StartRotation) Code() apply.Code { return 52 }

func (c StartRotation) target() target {
	t := target{effect: maintains} // A suspended tenant's keys can be stolen too.
	if len(c.Scope.Domains) == 1 {
		t.domain = c.Scope.Domains[0]
	}
	return t
}

func (w *writer) startRotation(c StartRotation) Result {
	if w.rotations.find(c.ID) != nil {
		return Result{ID: c.ID}
	}
	if r := w.checkStartRotation(c); r != nil {
		return rejected(r)
	}
	if r := w.rotations.makeRoom(c.IsEmergency()); r != nil {
		return rejected(r)
	}
	r := &Rotation{
		ID:           c.ID,
		RotationSpec: c.RotationSpec,
		Actor:        sanitizeText(w.entry.Actor, maxActorLen),
		Reason:       w.Reason(),
		StartedAt:    w.time,
		Before:       w.KeyTime() + 1,
		Marking:      len(c.Scope.Domains) != 1,
	}
	w.rotations = append(slices.Clip(w.rotations), r)
	w.emitRotation(api.EventRotationStarted, r)
	if !r.Marking {
		// No earlier state has r yet. Count before the visit, which may replace r with a copy.
		r.Counts.Total++
		w.visitDomain(r, c.Scope.Domains[0])
		w.finishRotations()
	}
	return Result{ID: c.ID, Changed: true}
}

// checkStartRotation rejects an invalid c. Only these combinations of StolenKeys and scope are
// valid:
//
//   - StolenOne with Scope.Key, and no Selector.
//   - Any other StolenKeys value with any other scope, and no Selector.
//   - StolenOne with a list of one domain, and a Selector.
func (w *writer) checkStartRotation(c StartRotation) *apply.Rejection {
	if r := w.checkRotationScope(&c.RotationSpec); r != nil {
		return r
	}
	switch {
	case c.ID == ID{}:
		return apply.Invalid("id", "a rotation needs an ID")
	case c.StolenKeys > StolenGenerated:
		return apply.Invalid("leaked", "unknown kind of theft %d", c.StolenKeys)
	case c.IsEmergency() && !w.actorIsAdminOrNode():
		// A stolen key signs until a next key is ready, and a new next key needs an hour. By
		// reporting each next key as stolen, a thief could keep the stolen key in use.
		return apply.Forbidden("", "only an admin can start an emergency")
	case c.StopSigning && !c.IsEmergency():
		return apply.Invalid("stop_signing", "only an emergency can stop signing")
	case c.Scope.Key != 0 && (c.StolenKeys != StolenOne || c.Selector != ""):
		return apply.Invalid("all_holders", "only an emergency for one key can select the domains that share it")
	case c.Scope.Key != 0, c.StolenKeys != StolenOne && c.Selector == "":
		// The first two combinations are accepted here, so a check for all three must go above.
		return nil
	case c.StolenKeys != StolenOne || len(c.Scope.Domains) != 1:
		return apply.Invalid("selector", "a selector applies only to an emergency for one key of one domain")
	}
	d, _ := w.Domain(c.Scope.Domains[0])
	// An empty slot is accepted if its last key signed, because the customer may have pasted that
	// key.
	if s, _ := d.SlotBySelector(c.Selector); s.Stage == keys.Empty && s.FirstSigned == 0 {
		return apply.NotFound("selector", "%s has no key %s", apply.QuoteName(d.Name), apply.Quote(c.Selector))
	}
	return nil
}

func (w *writer) checkRotationScope(spec *RotationSpec) *apply.Rejection {
	s := &spec.Scope
	numSet := 0
	for _, isSet := range []bool{s.Tenant != "", s.Pool != "", len(s.Domains) > 0, s.All, s.Key != 0} {
		if isSet {
			numSet++
		}
	}
	if numSet != 1 {
		const format = "specify exactly one of a tenant, a pool, a list of domains or all domains (got %d)"
		return apply.Invalid("", format, numSet)
	}
	// A tenant may be deleted before its token is reported as stolen, and restoring a backup can
	// bring its keys back. So the emergency for such a token accepts an unknown tenant.
	if _, ok := w.accounts.Tenant(s.Tenant); !ok && s.Tenant != "" && spec.StolenKeys != StolenGenerated {
		return apply.NotFound("tenant", "no tenant %s", apply.Quote(s.Tenant))
	}
	if _, ok := w.platformConfig.Pool(s.Pool); !ok && s.Pool != "" {
		return apply.NotFound("pool", "no pool %s", apply.Quote(s.Pool))
	}
	if len(s.Domains) > MaxRotationDomainList {
		const format = "got %d domains, but at most %d are allowed for a list: select a tenant or a pool instead"
		return apply.Invalid("domains", format, len(s.Domains), MaxRotationDomainList)
	}
	for i, id := range s.Domains {
		if _, ok := w.domains.Get(id.tableKey()); !ok {
			return apply.NotFound("domains", "no domain %s", id)
		}
		if i > 0 && compareIDs(id, s.Domains[i-1]) <= 0 {
			return apply.Invalid("domains", "domain %s is out of order: the list must be sorted and unique", id)
		}
	}
	return nil
}

// makeRoom prepares l for a new rotation, or rejects that. If l is full, it forgets the oldest
// finished rotation, or else the oldest emergency that has marked the stolen keys in all its
// domains. Planned rotations have a lower limit, so they cannot fill the list and keep an emergency
// out.
func (l *rotationList) makeRoom(isEmergency bool) *apply.Rejection {
	planned := 0
	for _, r := range *l {
		if r.FinishedAt == 0 && !r.IsEmergency() {
			planned++
		}
	}
	if planned >= maxPlannedRotations && !isEmergency {
		const format = "%d planned rotations are in progress, which is the limit: wait for one to finish, or cancel one"
		return apply.Conflict("", format, planned)
	}
	if len(*l) < MaxStoredRotations {
		return nil
	}
	i := slices.IndexFunc(*l, func(r *Rotation) bool { return r.FinishedAt != 0 })
	if i < 0 {
		// Once the keys are marked, an emergency is needed only to report progress.
		i = slices.IndexFunc(*l, func(r *Rotation) bool { return r.IsEmergency() && !r.Marking })
	}
	if i < 0 {
		return apply.Conflict("", "too many emergencies are still marking keys: try again in a minute")
	}
	*l = slices.Delete(slices.Clone(*l), i, i+1)
	return nil
}

// CancelRotation is the command that stops a [Rotation] that is not an emergency. The domains for
// which it was still waiting return to their normal schedule.
type CancelRotation struct {
	ID ID `cbor:"1,keyasint"`
}

func (CancelRotation) Code() apply.Code { return 54 }

func (w *writer) cancelRotation(c CancelRotation) Result {
	switch r := w.rotations.find(c.ID); {
	case r == nil:
		return rejected(apply.NotFound("id", "no rotation %s: only the last %d are retained", c.ID, MaxStoredRotations))
	case r.IsEmergency():
		const format = "rotation %s is an emergency, which cannot be canceled, because its keys stay stolen"
		return rejected(apply.Conflict("id", format, c.ID))
	case r.Canceled:
		return Result{ID: c.ID}
	case r.FinishedAt != 0:
		return rejected(apply.Conflict("id", "rotation %s has finished, so it cannot be canceled", c.ID))
	}
	r := w.rotations.edit(c.ID)
	r.Counts = w.visitedProgress(r)
	r.Canceled, r.Marking = true, false
	r.FinishedAt = w.time
	w.emitRotation(api.EventRotationFinished, r)
	return Result{ID: c.ID, Changed: true}
}

// AdvanceRotations is the command that passes one [Rotation] on to its next batch of domains, by
// making their keys due or marking them as stolen. Emergencies go first. It also finishes the
// rotations that no longer wait for any domain. The leader proposes it while
// [State.RotationsNeedAdvance] reports true.
type AdvanceRotations struct{}

func (AdvanceRotations) Code() apply.Code { return 53 }

// RotationsNeedAdvance reports whether [AdvanceRotations] would change anything.
func (st State) RotationsNeedAdvance() bool {
	return slices.ContainsFunc(st.rotations, func(r *Rotation) bool { return r.Marking || st.canFinish(r) })
}

func (w *writer) advanceRotations(AdvanceRotations) Result {
	result := Result{Changed: w.RotationsNeedAdvance()}
	i := slices.IndexFunc(w.rotations, func(r *Rotation) bool { return r.Marking && r.IsEmergency() })
	if i < 0 {
		i = slices.IndexFunc(w.rotations, func(r *Rotation) bool { return r.Marking })
	}
	if i >= 0 {
		w.visitBatch(w.rotations[i])
	}
	w.finishRotations()
	return result
}

// visitBatch applies r to the next batch of its domains, and moves the stored rotation's cursor
// past them. It does so in a copy of r. r itself keeps the old cursor, which mustVisit needs to
// recognize the domains of this batch.
func (w *writer) visitBatch(r *Rotation) {
	next := w.rotations.edit(r.ID)
	next.Marking = false
	var batch []ID
	scanned := 0
	for id, d := range w.scanScope(&r.RotationSpec, r.Cursor) {
		if len(batch) == maxDomainsStoredPerSweep || scanned == maxDomainsScannedPerSweep {
			next.Marking, next.Cursor = true, id
			break
		}
		scanned++
		if d != nil && r.mustVisit(d) {
			batch = append(batch, id)
		}
	}
	// Finish writing to next before the visits, which may replace it with a copy.
	next.Counts.Total += len(batch)
	for _, id := range batch {
		w.visitDomain(r, id)
	}
}

// visitDomain applies r to the domain id; see [writer.visit]. It ignores the result of editDomain,
// which cannot be a rejection: the callers have just found the domain, and a rotation changes no
// setting that could make its records invalid.
func (w *writer) visitDomain(r *Rotation, id ID) {
	w.editDomain(id, func(_, d *Domain) Result {
		w.visit(r, d)
		return resultChanged
	})
}

// visit applies r to d, which is being edited. An emergency marks the keys that it covers as
// stolen, and any other rotation makes the active keys due. Both leave a [rotationRequest] in d.
func (w *writer) visit(r *Rotation, d *Domain) {
	if !r.IsEmergency() {
		d.requestRotation(r.ID, r.Before)
		return
	}
	w.markStolen(r, d)
	w.rememberStolenKeys(r, d)
	d.requestRotation(r.ID, 0)
}

// visitBeforeLeaving is called when d replaces old. If d has moved to another pool, it applies to d
// each rotation of the old pool that has not reached it yet. For example, an operator may start an
// emergency for a pool, and move shop.example out before its batch comes up. Without this step, its
// stolen keys would never be marked.
func (w *writer) visitBeforeLeaving(old, d *Domain) {
	if d.Pool == old.Pool {
		return
	}
	for _, r := range w.rotations {
		if r.mustVisit(old) && !r.mustVisit(d) {
			w.rotations.edit(r.ID).Counts.Total++
			w.visit(r, d)
		}
	}
}

func (st State) canFinish(r *Rotation) bool {
	if r.FinishedAt != 0 || r.Marking {
		return false
	}
	return len(st.indexes[indexByRotation].withPrefix(r.ID.tableKey(), 1)) == 0
}

func (w *writer) finishRotations() {
	for _, r := range w.rotations {
		if w.canFinish(r) {
			r = w.rotations.edit(r.ID)
			r.FinishedAt = w.time
			w.emitRotation(api.EventRotationFinished, r)
		}
	}
}

type oldStolenToken struct {
	Token            accounts.AccessToken `cbor:"1,keyasint"`
	CosigningDomains []dnsdata.Name       `cbor:"2,keyasint,omitempty"`
}
