package state

import (
	"slices"

	"authd/cluster/state/apply"
	"authd/cluster/state/platform"
	"authd/keys"
	"authd/zone"
)

// Which key signs, and for whom, depends on the customer's DNS. The leader does DNS checks, and
// proposes what it found if that changes something. So a million quiet domains cost no log.

// RecordStatus is what stands in the customer's DNS in place of a record that the customer has to
// add. Values are kept in the log.
type RecordStatus uint8

const (
	Unknown RecordStatus = 0 // nobody has checked, or nobody could be asked
	Found   RecordStatus = 1 // who resolves the name gets what authd serves
	Missing RecordStatus = 2 // the name or the type does not exist
	Wrong   RecordStatus = 3 // something else is there
)

// String is the status's name in the API.
func (s RecordStatus) String() string {
	switch s {
	case Found:
		return "found"
	case Missing:
		return "missing"
	case Wrong:
		return "wrong"
	}
	return "unknown"
}

// Mistake says whether a customer who sets up a domain did something wrong. Values are kept in the log.
type Mistake uint8

const (
	MistakeUnknown Mistake = 0 // a DNS check does not say
	MistakeNone    Mistake = 1 // what is missing was not added yet
	MistakeMade    Mistake = 2 // such as a record at a wrong name
)

// SeenRecord is one record in the customer's DNS, as the last DNS check that changed something found it.
type SeenRecord struct {
	_      struct{} `cbor:",toarray"`
	Status RecordStatus
	// Proves: the record leads here through a name that only this domain has, or has a key whose private key only its tenant
	// has. So the customer let the tenant in.
	Proves bool
	// Partly: the record was found, and some of the customer's name servers no longer show it. A key
	// that signs goes on, but signing does not move there. Of a delegation: some of its NS records are missing.
	Partly bool
	// Key is the ID of the key whose public key the customer pasted; 0: an alias leads here. Sum
	// tells the pasted text from others, also when the ring has forgotten it.
	Key, Sum uint32
	// Caches is for how many seconds caches keep what stands there. Of an alias that leads here it
	// does not matter: 0.
	Caches uint32
	// Since is when a DNS check first found the record so; a record that is missing and then wrong was
	// never found in between, so its Since stays. 0: no check has, see Unseen. ClearAt is when the last cache
	// forgets what stood there before. Both are seconds since 1970, and Apply sets them.
	Since, ClearAt int64
}

// then is a record after a DNS check that found it as is.
func (s SeenRecord) then(is SeenRecord, at int64) SeenRecord {
	if is.Status == Unknown {
		return s
	}
	is.Caches, is.Since, is.ClearAt = min(is.Caches, maxCaches), s.Since, s.ClearAt
	switch {
	case is.Partly: // what the other servers say instead, the DNS check does not tell
		is.Caches = max(is.Caches, unknownCaches)
	case is.Status == Found && is.Sum == 0 && is.Key == 0:
		is.Caches = 0
	}
	if s.Status == is.Status && s.Proves == is.Proves && s.Partly == is.Partly && s.Key == is.Key && s.Sum == is.Sum {
		is.Caches = max(is.Caches, s.Caches)
		return is
	}
	if s.Status == Unknown {
		s.Caches = unknownCaches
	}
	if s.Caches > 0 {
		is.ClearAt = max(s.ClearAt, at+int64(s.Caches)+keys.ClockMargin)
	}
	if !s.bad() || !is.bad() {
		is.Since = at
	}
	return is
}

// bad says whether the record is known not to work.
func (s SeenRecord) bad() bool { return s.Status == Missing || s.Status == Wrong }

const (
	// lostAfter is how long, in seconds, all records that can prove a domain must have been gone
	// until it is lost. Customers move to another DNS provider at weekends.
	lostAfter = 72 * 3600
	// silentFor is how long, in seconds, nobody can be asked about a domain until it is degraded.
	silentFor = 24 * 3600
	// maxCaches bounds how long, in seconds, an answer may wait in a cache: a week, as BIND has it.
	maxCaches = 7 * 24 * 3600
	// unknownCaches is for how many seconds caches may keep what stood there before the first DNS check:
	// most likely nothing, for as long as most zones say.
	unknownCaches = 3600
	// maxDenied bounds Domain.Denied, in seconds: by default, no resolver keeps for longer that there is no such name.
	maxDenied = 3 * 3600
)

// Slots is how many slots each algorithm has, in mode cname: 2 or 3.
func (d *Domain) Slots() int {
	if len(d.Algorithms) == 0 || len(d.Targets.Keys) == 0 {
		return platform.UsualSlots
	}
	return len(d.Targets.Keys) / len(d.Algorithms)
}

// SeenCount is how many records Seen has, once somebody has checked.
func (d *Domain) SeenCount() int {
	if d.NeedsWildcard() {
		return d.minSeenCount() + 1
	}
	return d.minSeenCount()
}

// minSeenCount returns the number of records in Seen without the wildcard, which is last. After a
// change of the pool, Seen may lack the wildcard's entry or keep one that is no longer used.
func (d *Domain) minSeenCount() int {
	if d.Mode == zone.CNAME {
		return len(d.Targets.Keys) + 2 // the bounce and the click host
	}
	return 1
}

// proofs are the records that can prove the domain: the delegation, or those of keys.
func (d *Domain) proofs() []SeenRecord {
	return d.Seen[:min(len(d.Seen), max(1, len(d.Targets.Keys)))]
}

// Unseen says whether the domain is verified only because somebody imported it with its key. No DNS check has found its records yet.
func (d *Domain) Unseen() bool {
	return slices.ContainsFunc(d.proofs(), func(s SeenRecord) bool { return s.Status == Found && s.Since == 0 })
}

// shown says whether the customer's DNS shows that the domain's tenant may use the name.
func (d *Domain) shown() bool {
	return slices.ContainsFunc(d.proofs(), func(s SeenRecord) bool { return s.Status == Found && s.Proves })
}

// FoundForeign says whether the customer's DNS has keys for the domain, and none of them shows that its tenant may use the name: the
// private keys are elsewhere, or the keys have ended.
func (d *Domain) FoundForeign() bool {
	return !d.shown() && slices.ContainsFunc(d.proofs(), func(s SeenRecord) bool { return s.Status == Found })
}

// VisibleAt is from when on all receivers see the records that prove the domain, in seconds since 1970; 0: since they are
// there. Until then, no key signs, and the domain is not ready.
func (d *Domain) VisibleAt() (at int64) {
	for _, s := range d.proofs() {
		if visible := d.visibleAt(s); s.Status == Found && s.Proves && (at == 0 || visible < at) {
			at = visible
		}
	}
	return at
}

// visibleAt is when the last cache forgets that there was no such name; 0: no cache says that without having asked.
func (d *Domain) visibleAt(s SeenRecord) int64 {
	if d.Denied == 0 || s.Status != Found {
		return 0
	}
	return s.Since + int64(d.Denied) + keys.ClockMargin
}

// badSince is since when none of the records that can prove the domain is found; 0: one is.
func (d *Domain) badSince() (since int64) {
	for _, s := range d.proofs() {
		if !s.bad() {
			return 0
		}
		since = max(since, s.Since)
	}
	return since
}

// seenByKeys is what the keys in the domain's ring go by.
func (d *Domain) seenByKeys(ring keys.Ring) keys.Seen {
	seen := keys.Seen{Known: true}
	for _, s := range d.Seen {
		seen.At = max(seen.At, s.Since)
	}
	of := func(s SeenRecord) keys.SeenRecord {
		return keys.SeenRecord{Found: s.Status == Found, Pasted: s.Key, ClearAt: s.ClearAt, VisibleAt: d.visibleAt(s)}
	}
	if d.Mode != zone.CNAME {
		if len(d.Seen) > 0 {
			seen.Records[0][0] = of(d.Seen[0])
		}
		return seen
	}
	slots := d.Slots()
	seen.Slots = uint8(slots)
	for _, p := range d.down {
		seen.At = max(seen.At, p.DownSince)
	}
	for i := range min(len(d.Seen), len(d.Targets.Keys)) {
		row := 0
		if d.Algorithms[i/slots] == keys.Ed25519 {
			row = 1
		}
		r := of(d.Seen[i])
		if k, ok := ring.Active(d.Algorithms[i/slots]); d.Seen[i].Partly && (!ok || k.Selector != d.slotLabel(i)) {
			r.Found = false
		}
		// A pasted key stands in the customer's DNS, and leads nowhere.
		if r.Pasted == 0 && slices.ContainsFunc(d.down, func(p *platform.Platform) bool { return p.Number == d.Targets.Keys[i].Platform }) {
			r = keys.SeenRecord{Down: r.Found}
		}
		seen.Records[row][i%slots] = r
	}
	return seen
}

// allFound is Seen of a domain whose records all count as found.
func (d *Domain) allFound(at int64) []SeenRecord {
	seen := make([]SeenRecord, d.SeenCount())
	for i := range seen {
		seen[i] = SeenRecord{Status: Found, Proves: i < max(1, len(d.Targets.Keys)), Since: at}
	}
	return seen
}

// noteDNSCheck takes in what a DNS check found, and what follows for the domain.
func (w domainRules) noteDNSCheck(c NoteDNSCheck) Result {
	old, r := w.existing(c.ID)
	if r != nil {
		return refused(r)
	}
	result := Result{ID: c.ID}
	if slices.ContainsFunc(c.Records, func(s SeenRecord) bool { return s.Status > Wrong }) || c.Mistake > MistakeMade {
		result.Refusal = apply.Invalid("records", "a record of %s has a status that this version does not know", apply.QuoteName(old.Name))
		return result
	}
	if len(c.Records) != old.SeenCount() {
		result.Refusal = apply.Stale("domain", "%s has %d records by now, not %d: check again", apply.QuoteName(old.Name), old.SeenCount(), len(c.Records))
		return result
	}
	w.cause.asked = c.Servers
	d, changed := old.checked(c, w.time)
	if !changed {
		result.Changed = w.remind(old)
		return result
	}
	result.Refusal = w.keepChecked(old, d)
	result.Changed = result.Refusal == nil
	return result
}

// DNSCheckChanges says whether a DNS check that is committed at a time would change something.
func (d *Domain) DNSCheckChanges(c NoteDNSCheck, at int64) bool {
	if len(c.Records) != d.SeenCount() {
		return false
	}
	_, changed := d.checked(c, at)
	return changed
}

// StateAfter is the domain's state after a DNS check that is committed at a time.
func (d *Domain) StateAfter(c NoteDNSCheck, at int64) DomainState {
	if len(c.Records) != d.SeenCount() {
		return d.State
	}
	next, _ := d.checked(c, at)
	return next.State
}

// checked is the domain after a DNS check.
func (d *Domain) checked(c NoteDNSCheck, at int64) (*Domain, bool) {
	next, seen := *d, make([]SeenRecord, len(c.Records))
	copy(seen, d.Seen)
	for i, is := range c.Records {
		now := seen[i].then(is, at)
		if seen[i].Since == 0 && seen[i].Status == Found && is.Status == Found { // it was there when the domain was imported
			now.Since = d.CreatedAt - 1
		}
		if now != seen[i] {
			seen[i], next.Seen = now, seen
		}
	}
	answered := slices.ContainsFunc(c.Records, func(s SeenRecord) bool { return s.Status != Unknown })
	switch {
	case c.SilentSince != 0 && d.SilentSince == 0:
		next.SilentSince = min(c.SilentSince, at)
	case c.SilentSince == 0 && answered:
		next.SilentSince = 0
	}
	if c.Reach != 0 {
		next.Reach = min(c.Reach, uint8(d.Name.Labels()))
	}
	if c.Zone != 0 {
		next.ZoneLabels = min(c.Zone, uint8(d.Name.Labels()))
	}
	if c.Denied != 0 {
		next.Denied = min(c.Denied, maxDenied)
	}
	next.settle(c.Elsewhere, at)
	if next.State != Pending {
		next.Mistaken = false
	} else if c.Mistake != MistakeUnknown {
		next.Mistaken = c.Mistake == MistakeMade
	}
	return &next, next.State != d.State || next.SilentSince != d.SilentSince || next.Reach != d.Reach || next.ZoneLabels != d.ZoneLabels || next.Denied != d.Denied || next.Mistaken != d.Mistaken ||
		!slices.Equal(next.Seen, d.Seen)
}

// Unresolvable says whether the domain is degraded and nobody can be asked about it.
func (d *Domain) Unresolvable() bool { return d.State == Degraded && d.SilentSince != 0 }

// settle gives the domain the state that follows from what was seen.
func (d *Domain) settle(elsewhere bool, at int64) {
	silent := d.SilentSince != 0 && d.SilentSince+silentFor <= at
	switch {
	case d.State == Leaving:
	case d.shown() && !silent:
		d.State = Verified
	case d.State == Verified:
		d.State = Degraded
	}
	if bad := d.badSince(); d.State == Degraded && bad != 0 && (elsewhere || bad+lostAfter <= at) {
		d.State = Lost
	}
}

// keepChecked stores a domain after a DNS check. A delegated one that is verified now may take its zone
// from another tenant's.
func (w domainRules) keepChecked(old, d *Domain) *apply.Refusal {
	var losers []*Domain
	if d.State == Verified && !old.owns() {
		if d.Mode == zone.Delegated {
			overruled, r := w.overruled(d)
			if r != nil {
				return r
			}
			w.disownAll(overruled)
			w.disownForeign(d)
		} else if old.State == Pending || old.State == Lost {
			if r := w.checkFreshProof(d); r != nil {
				return r
			}
		}
		if d.ProvenAt == 0 {
			d.ProvenAt, d.GoneAt = w.time, 0
		}
		losers = w.takeZone(d)
	}
	if d.Mode == zone.Delegated && d.ProvenAt != 0 && old.State == Pending {
		// A cache that denies the delegation finds neither this key nor the next one. So the next one need not wait for it.
		// With CNAMEs, each key has a record of its own: a cache may deny one and have the other.
		d.Seen = []SeenRecord{d.Seen[0]}
		d.Seen[0].ClearAt = 0
	}
	d.Seen = w.skipRecordCacheWait(d.Seen)
	was, is := old.Ring(), d.Ring()
	if old.ProvenAt == 0 && d.ProvenAt != 0 {
		if d.Mode == zone.Delegated {
			is = is.Unasked()
		}
		is = w.visibleFirst(d, w.copiedFirst(d, is, 0))
	}
	if d.State == Verified {
		is = w.renewShared(is.Begin(w.time, w.policy(d)))
		is = w.skipKeyCacheWait(is)
	}
	if !sameStages(was, is) || d.Mode == zone.Delegated && d.ProvenAt != old.ProvenAt {
		touched(d)
		branch, err := w.render(d, is)
		if err != nil {
			return apply.Invalid("domain", "%v", err)
		}
		d.Branch = branch
		is.Seen = d.seenByKeys(is)
	} else if len(was.PendingSwitch) != len(is.PendingSwitch) {
		d.Branch = old.Branch.With(d.Serial, is.Append(make([]byte, 0, usualRing)))
	}
	w.disownAll(losers)
	w.trackKeys(d.ID, was, is)
	w.countPasted(old, d, was, is)
	w.tally(was, is)
	w.exposure(d, was, is)
	asks := w.wantRecord(old, d, was, is)
	w.put(old, d, is)
	w.tellDomain(checkEvent(old, d, was, is), d)
	w.tellKeys(d, was, is)
	if asks {
		w.tellNeedsRecord(d, is)
	}
	return nil
}

// renewShared replaces an imported key that other domains have too as soon as the customer's DNS lets another one sign: whoever steals
// it can sign for all of them.
func (w domainRules) renewShared(ring keys.Ring) keys.Ring {
	for _, k := range ring.Signing() {
		if !k.Imported || ring.NeedsRecord(k.Algorithm) || w.keys.next(hashOfKey(k.Payload)) == "" {
			continue
		}
		if next, err := ring.Renew(k.Algorithm); err == nil {
			ring = next
		}
	}
	return ring
}

// visibleFirst has the key of a delegated domain wait until all receivers see the delegation. With CNAMEs, no key signs yet.
func (w domainRules) visibleFirst(d *Domain, ring keys.Ring) keys.Ring {
	if d.Mode != zone.Delegated || d.VisibleAt() <= w.time || !signs(ring) {
		return ring
	}
	if len(ring.PendingSwitch) > 0 { // the key was to be replaced, perhaps because it was stolen: the next one signs first
		return ring.Reconfirm(0, w.time)
	}
	return ring.Reconfirm(d.CreatedAt, w.time)
}

// checkEvent is the type of the event that tells of a DNS check.
func checkEvent(old, d *Domain, was, ring keys.Ring) string {
	switch {
	case !old.ready(was) && d.ready(ring):
		return "domain.verified"
	case old.State == d.State, d.State == Verified: // "domain.verified" follows with the first key that can sign
		return "domain.dns_changed"
	case d.State == Degraded:
		return "domain.degraded"
	}
	return "domain.lost"
}

// ready says whether mail from a domain with these keys can be signed and verified. Programs wait for that moment, however it comes.
// So whatever changes a domain's state or its keys tells "domain.verified" then: with checkEvent, or with tellReady.
func (d *Domain) ready(ring keys.Ring) bool { return d != nil && d.State == Verified && signs(ring) }

// tellReady tells that a domain is ready, if it was not with its old state and keys. old is nil for a tenant that did not have it.
func (w *writer) tellReady(old, d *Domain, was, ring keys.Ring) {
	if !old.ready(was) && d.ready(ring) {
		w.tellDomain("domain.verified", d)
	}
}

// signs says whether a key of a ring signs.
func signs(ring keys.Ring) bool {
	return slices.ContainsFunc(ring.Keys, func(k keys.Key) bool { return k.Stage == keys.Active })
}
