package state

import (
	"slices"

	"github.com/cespare/xxhash/v2"

	"authd/keys"
	"authd/state/apply"
	"authd/state/health"
	"authd/zone"
	"authd/zone/dnsdata"
)

// This file keeps a domain's list of problems current. Package health computes that list, but knows
// only what DNS checks saw. Whether a missing record stops mail also depends on the keys, the pool
// and the platform zones. So data flows both ways:
//
//   - [writer.recordDNSCheck] stores a check, which may make the domain verified or lost.
//   - [State.links] tells package keys which slots receivers can reach through the customer's DNS.
//   - [writer.assess] has the problems computed, from what [State.healthEnv] says about the domain.
//
// Suppose that a check confirms that shop.example has deleted the CNAME of its active key. One
// command then takes all three steps. It stores the failure. The slot has now lost its link, so the
// next key takes over, if it is ready. The assessment comes last, and so finds only a warning.
//
// A domain is assessed when it is stored, not when it is read. A command that changes an input of
// healthEnv must therefore store the domains concerned, or their problems go stale. If there are
// many, it queues a sweep with [writer.queueReschedule], which stores them in batches.
// TestHealthAfterRandomCommands looks for stale problems.

// Health returns what DNS checks have found out about d. The caller must not modify it.
func (d *Domain) Health() *health.Health { return &d.health }

// Problems returns what is wrong with the DNS and keys of d. The caller must not modify the list.
func (d *Domain) Problems() health.Problems { return d.health.Problems() }

// ShownProblems returns the problems of d that users see, which include a suspension. Decisions must
// read [Domain.Problems] instead, so that a suspension changes nothing that outlasts it.
func (d *Domain) ShownProblems() health.Problems { return d.health.ShownProblems() }

// Status returns the summary of [Domain.ShownProblems].
func (d *Domain) Status() health.Status { return d.ShownProblems().Status() }

// CanSend reports whether mail from at least one of the From names of d is approved. A name that
// awaits its first check, or has a problem of its own, thus does not speak for the others.
func (d *Domain) CanSend() bool {
	problems := d.ShownProblems()
	for i := range d.FromNames {
		if _, isBlocked := problems.Blocker(health.FromName(i)); !isBlocked {
			return true
		}
	}
	return false
}

// NeedsRepair reports whether the customer should be asked to repair d.
func (d *Domain) NeedsRepair() bool { return d.health.NeedsRepair() }

// maxResolverCacheTTL is the longest that resolvers are assumed to cache an answer, in seconds. It
// matches BIND's default of a week.
const maxResolverCacheTTL = 7 * 24 * 3600

// healthEnv returns what package health must know about d at the Unix time now.
func (st State) healthEnv(d *Domain, now int64) *health.Env {
	timing := st.KeyTiming()
	env := &health.Env{
		Now:                  now,
		KeyNow:               st.KeyTimeAt(now),
		MaxTTL:               maxResolverCacheTTL,
		Verified:             d.State == DomainVerified,
		Deleting:             d.State == DomainDeleting,
		DeleteAt:             d.DeleteAt,
		Suspended:            st.isDomainTenantSuspended(d),
		VerificationDisabled: !st.Settings().RequiresVerification(d),
		Keyless:              !d.hasKeys(),
		ExcusesNewRecords:    d.VerifiedAt != 0,
		Items:                st.healthItems(d),
		ScopeLabelCount:      d.SigningScopeLabelCount,
		KeyDueAt:             d.neededRing().keyDueAt(timing),
		LeakCachedUntil:      d.LeakCachedUntil,
		OperatorTips:         st.operatorTips(d, now),
		UncheckedTips:        d.uncheckedTips(),
	}
	if timing != keys.DefaultTiming() {
		env.MaxTTL = int64(timing.Cache) // the demo shortens all waits
	}
	if len(d.leakedKeys().Selectors) > 0 {
		env.LeakDeadline = st.UnixTime(d.exposedSince + timing.MaxExposure())
	}
	return env
}

// keyDueAt returns when all waits of the keys in r are over.
//
// While no key signs, the domain's mail waits, and that becomes the operator's problem once a key
// is late. But a key may be waiting rightly: a leaked one keeps its slot for the grace period, and
// a standby waits for caches if receivers may have queried its name. The result moves no key, and
// only delays the blame, so we simply take the latest wait of any slot.
func (r *Ring) keyDueAt(timing keys.Timing) (due keys.Time) {
	for _, s := range r.Slots {
		var wait keys.Time
		switch {
		case s.Stage != keys.Empty && s.Leaked:
			wait = timing.Grace
		case s.Stage == keys.Standby && r.Used:
			wait = timing.Cache
		}
		due = max(due, s.Since+wait)
	}
	return due
}

// operatorTips returns the tips for the operator of d at the Unix time now.
func (st State) operatorTips(d *Domain, now int64) (tips []health.Problem) {
	addTip := func(code string, args health.Args, until int64) {
		advice := health.Advice{Code: code, Args: args}
		tips = append(tips, health.Problem{Advice: advice, Responsible: health.Operator, Until: until})
	}
	needed := d.neededRing()
	if i := needed.Active(); i >= 0 && needed.Slots[i].Key.Imported && needed.Slots[i].Key.IsShort() {
		addTip(health.CodeKeyShort, "", 0)
	}
	failingUntil := d.DMARCTotals.LastFailingDay + mailFailureTTL + secondsPerDay
	if _, ok := d.keyWithFailingMail(); ok && now < failingUntil {
		addTip(health.CodeDKIMFailing, "", failingUntil)
	}
	if !st.Settings().RequiresVerification(d) {
		addTip(health.CodeVerificationDisabled, "", 0)
	}
	for _, from := range d.FromNames {
		if d.State == DomainVerified && st.lacksReplyHost(d, from) {
			// A subject would make the tip look like the result of checking that name.
			addTip(health.CodeRepliesUnrouted, health.NewArgs(map[string]string{"name": from.Host()}), 0)
		}
	}
	return tips
}

// uncheckedTips returns [health.Env.UncheckedTips]. The new records of a subdomain could break names
// that the customer already uses. They may add the records before a check has looked for such
// conflicts, so they get general tips until then.
func (d *Domain) uncheckedTips() []string {
	switch {
	case d.State != DomainPending || d.Name == d.RegisteredDomain:
		return nil
	case d.Mode == zone.ModeDelegated:
		return []string{health.CodeWildcardUnchecked, health.CodeSubdomainsUnknown}
	}
	return []string{health.CodeWildcardUnchecked}
}

// lacksReplyHost reports whether from is in the delegated zone of d, and the operator has chosen no
// host for its replies. The pool's bounce hosts do not count, because they usually refuse replies.
func (st State) lacksReplyHost(d *Domain, from dnsdata.Name) bool {
	if d.Mode != zone.ModeDelegated || !from.In(d.Name) || d.HasOwnMX(from) {
		return false
	}
	pool, _ := st.platformConfig.Pool(d.Pool)
	return from != d.Name || pool.ReplyHost == ""
}

// HasOwnMX reports whether an extra record of d names the mail hosts of name. At the apex, such a
// record replaces the pool's.
func (d *Domain) HasOwnMX(name dnsdata.Name) bool {
	return slices.ContainsFunc(d.Records, func(s dnsdata.RRset) bool {
		return s.Owner == name && s.Type == dnsdata.TypeMX
	})
}

// healthItems returns what checks must look at for d: its records, and then its From names. A
// delegated domain has an item for each NS record, which leads to all keys. In CNAME mode, each
// slot has its own. The domain's own name needs no item, because its signature is always aligned.
func (st State) healthItems(d *Domain) []health.Item {
	const typicalCount = 6
	items := make([]health.Item, 0, typicalCount)
	for i, server := range d.Servers {
		items = append(items, health.Item{
			Subject:     health.Delegation(i),
			MayBeCached: slices.ContainsFunc(d.Rings, func(r Ring) bool { return r.Used }),
			Needed:      true,
			ZoneDown:    st.isZoneDown(server.Platform),
			KeySigns:    slices.ContainsFunc(d.neededRing().Slots, slotSigns),
		})
	}
	if d.Mode == zone.ModeCNAME {
		for i := range d.Rings {
			for slot := range d.Rings[i].Slots {
				items = append(items, st.keyRecordItem(d, &d.Rings[i], slot))
			}
		}
		for _, s := range [...]health.Subject{health.Bounce, health.Tracking, health.DMARC} {
			if st.requiresRecord(d, s) {
				items = append(items, health.Item{Subject: s, MayBeCached: d.VerifiedAt != 0 && s != health.DMARC})
			}
		}
	}
	for i, from := range d.FromNames {
		if from != d.Name {
			items = append(items, health.Item{Subject: health.FromName(i), OutsideScope: !from.In(d.SigningScope())})
		}
	}
	return items
}

// keyRecordItem returns the item for a slot of r in CNAME mode.
func (st State) keyRecordItem(d *Domain, r *Ring, slot int) health.Item {
	s := r.Slots[slot]
	isExtra := d.isExtraSlot(s.Selector)
	// An extra slot has only the customer's copy. If they have deleted the copy of a stolen key,
	// saying that this key signs would ask them to paste it again.
	isWithdrawn := isExtra && s.Leaked && !d.HasKeyCopy(r, slot)
	return health.Item{
		Subject:     d.keySubject(r, slot),
		MayBeCached: r.Used,
		Needed:      r == d.neededRing(),
		ExtraSlot:   isExtra,
		ZoneDown:    st.isTargetZoneDown(d, r, slot),
		Key:         s.Key.Payload,
		KeySigns:    slotSigns(s) && !isWithdrawn,
		KeyImported: s.Key.Imported,
		KeyLeaked:   s.Leaked,
	}
}

func slotSigns(s keys.Slot) bool { return s.Stage == keys.Active && !s.Key.IsLost() }

// neededRing returns the ring on which delivery depends. Most receivers ignore Ed25519, so it
// counts only if the domain does not sign with RSA, or is just adding it.
func (d *Domain) neededRing() *Ring {
	// There are one or two rings. With one, both variables point to it, whatever its algorithm.
	rsa, other := &d.Rings[0], &d.Rings[len(d.Rings)-1]
	if other.Algorithm == keys.RSA {
		rsa, other = other, rsa
	}
	hasSigned := slices.ContainsFunc(rsa.Slots, func(s keys.Slot) bool { return s.FirstSigned != 0 })
	isAdding := d.Mode == zone.ModeDelegated && !hasSigned && other.Active() >= 0
	if rsa.Active() < 0 && (rsa.Dropped || isAdding) {
		return other
	}
	return rsa
}

func (st State) isZoneDown(number uint32) bool {
	p, ok := st.platformConfig.ZoneByNumber(number)
	return ok && p.UnresolvableSince != 0
}

func (st State) isTargetZoneDown(d *Domain, r *Ring, slot int) bool {
	i := d.TargetIndex(r, slot)
	return i >= 0 && st.isZoneDown(d.Targets.Keys[i].Platform)
}

// keySubject returns the subject for the record of a slot in CNAME mode. Subjects are numbered like
// the targets. An import's extra slot has no target, so the last two numbers are reserved for those
// slots, one for each algorithm.
func (d *Domain) keySubject(r *Ring, slot int) health.Subject {
	switch i := d.TargetIndex(r, slot); {
	case i >= 0:
		return health.KeyRecord(i)
	case r.Algorithm == keys.RSA:
		return health.KeyRecord(health.MaxKeyRecords - 2)
	}
	return health.KeyRecord(health.MaxKeyRecords - 1)
}

// HasKeyCopy reports whether the customer's DNS has a TXT copy of a key at a slot of r.
func (d *Domain) HasKeyCopy(r *Ring, slot int) bool {
	return d.Mode == zone.ModeCNAME && d.health.CopyAt(d.keySubject(r, slot)) != 0
}

// links returns the link of each slot of r, and the next time at which one changes by itself, or
// [keys.Never]. A link says whether the customer's DNS leads receivers to the slot. It is
// [keys.Missing] while it waits for caches to drop an old answer, or if d is not verified.
func (st State) links(d *Domain, r *Ring, now keys.Time) (links []keys.Link, next keys.Time) {
	links, next = make([]keys.Link, len(r.Slots)), keys.Never
	if d.State != DomainVerified {
		return links, next
	}
	isLinkedSoon := false
	for i := range r.Slots {
		link, from := st.link(d, r, i, r.Slots[i].Stage)
		if from <= now {
			links[i] = link
			continue
		}
		isLinkedSoon = isLinkedSoon || link == keys.Linked
		next = min(next, from)
	}
	for i := range links {
		// A ring that urgently needs a key accepts a slot that only some of the customer's servers
		// lead to. If a better slot is only waiting for caches, we hide the partial one. Mail that
		// waits for the better slot is only late, but mail that fails DKIM may be lost.
		if isLinkedSoon && links[i] == keys.Partial && i != r.Active() {
			links[i] = keys.Missing
		}
	}
	return links, next
}

// link returns the link of a slot for a key in the given stage, as [health.Health.Link] does. If a
// platform zone is down, the CNAMEs into it lose their links, so a key in another zone can take
// over. NS records keep theirs, since all slots share them.
func (st State) link(d *Domain, r *Ring, slot int, stage keys.Stage) (link keys.Link, from keys.Time) {
	s := &r.Slots[slot]
	if d.Mode == zone.ModeCNAME {
		link, from = d.health.Link(d.keySubject(r, slot), stage, s.Key.Payload)
		needsCopy := d.isExtraSlot(s.Selector) || st.isTargetZoneDown(d, r, slot)
		if needsCopy && link != keys.Pasted {
			return keys.Missing, 0
		}
		return link, from
	}
	// Each NS record leads to all slots, so the best link counts, and among equals the earliest.
	for i := range d.Servers {
		l, at := d.health.Link(health.Delegation(i), stage, "")
		isBetter := link == keys.Missing || link == keys.Partial && l == keys.Linked
		isSooner := l == link && at < from
		if isBetter || isSooner {
			link, from = l, at
		}
	}
	return link, from
}

// A healthChange holds two versions of a domain that differ in problems or ownership. For a new
// domain old is nil, and for a purged one next is nil.
type healthChange struct{ old, next *Domain }

// assess updates the problems of d, which is about to replace old. For a new domain, old is nil. It
// also updates d.isUnused and d.hosts, which follow from the findings.
func (w *writer) assess(old, d *Domain) {
	w.recheckAfterPolicyChange(old, d)
	env := w.healthEnv(d, w.time)
	d.health.Assess(env)
	if old != nil && old.VerifiedAt != 0 {
		d.health.NoteRegression(old.Problems(), old.VerifiedAt)
	}
	isPublished := func(item health.Item) bool {
		s := item.Subject
		return !s.IsFromName() && d.health.CountsAsWorking(s) || d.health.CopyAt(s) != 0
	}
	d.isUnused = d.isUnused && d.IsClaim() && !slices.ContainsFunc(env.Items, isPublished)
	w.trackHosts(old, d)
	w.noteHealthChange(old, d)
}

// recheckAfterPolicyChange updates d.strictPolicies. If a DMARC policy that authd serves gains
// adkim=s, an earlier check of a From name no longer shows that its mail passes. We then drop that
// finding, which stops its mail until the next check.
func (w *writer) recheckAfterPolicyChange(old, d *Domain) {
	policies, affected := w.hashStrictPolicies(d)
	if old != nil && policies != d.strictPolicies {
		for _, from := range affected {
			d.health.Discard(health.FromName(slices.Index(d.FromNames, from)))
		}
	}
	d.strictPolicies = policies
}

// noteHealthChange leaves work for [writer.finishHealth] if d is new, or differs from old in its
// problems or in anything that decides who can use a name.
func (w *writer) noteHealthChange(old, d *Domain) {
	changesOwnership := old == nil || old.State != d.State ||
		old.health.HasProof() != d.health.HasProof() || old.SigningScope() != d.SigningScope()
	if changesOwnership || old.ShownProblems().Differs(d.ShownProblems()) {
		w.healthChanges = append(w.healthChanges, healthChange{old, d})
	}
}

// finishHealth ends a command. A command may store a domain several times, and webhooks should not
// see the steps in between. So the events compare each domain's first version with its last. A
// purged domain gets none.
func (w *writer) finishHealth() {
	last := map[ID]*Domain{}
	for _, c := range w.healthChanges {
		if c.next != nil {
			last[c.next.ID] = c.next
		} else {
			delete(last, c.old.ID)
		}
	}
	// The domains may belong to other tenants than the actor's.
	w.withoutActor(func() {
		for _, c := range w.healthChanges {
			if c.next != nil && last[c.next.ID] != nil {
				w.emitHealthEvents(c.old, last[c.next.ID])
				delete(last, c.next.ID)
			}
		}
	})
}

// maxReassessedAtOnce limits the domains that one change reassesses without a sweep.
const maxReassessedAtOnce = 1000

// reassess stores those of the given domains whose problems have changed, as after a suspension. If
// it is given too many, it queues a sweep of all domains instead.
func (w *writer) reassess(ids []ID) {
	if len(ids) > maxReassessedAtOnce {
		w.queueReschedule(rescheduleAllPools)
		return
	}
	for _, old := range w.findDomains(ids) {
		next := old.health
		next.Assess(w.healthEnv(old, w.time))
		if next.ShownProblems().Differs(old.ShownProblems()) {
			w.refreshDomain(old.ID)
		}
	}
}

// initHealth sets the From names of a new domain. It marks the domain as verified if it needs no
// DNS check: an admin imports it, verification is off, or authd serves the parent zone for its
// tenant. [writer.insertDomain] then displaces the former owners of a delegated zone.
func (w *writer) initHealth(d *Domain, c AddDomain) *apply.Rejection {
	d.FromNames = []dnsdata.Name{d.Name}
	if len(c.FromNames) > 0 {
		if r := d.checkFromNames(c.FromNames); r != nil {
			return r
		}
		d.FromNames = slices.Clone(c.FromNames)
	}
	isImport := len(c.ImportedKeys) > 0
	scope := d.Name
	switch {
	case isImport && c.SigningScope != "":
		scope = c.SigningScope
		if r := checkAncestor("signing_scope", scope, d.Name); r != nil {
			return r
		}
	case isImport:
		// The admin named no scope, so it stays the domain's own name.
	case !w.Settings().RequiresVerification(d):
		scope = d.CustomerZoneApex()
	case !w.tenantOwnsParentZone(d):
		// This is the usual case. The domain stays pending until a check finds its records.
		return nil
	}
	if d.Mode == zone.ModeDelegated {
		if r := w.checkZoneOwnershipConflict(d); r != nil {
			return r
		}
	}
	d.State = DomainVerified
	d.VerifiedAt = w.time
	d.DeleteAt = 0
	d.SigningScopeLabelCount = uint8(scope.NumLabels())
	w.vouchForItems(d, isImport)
	return nil
}

// vouchForItems keeps the records of d, which no check has seen, from blocking its mail. Without an
// import, the customer has nothing to add. An import vouches only for what its mail already needs.
//
//	Item                                No import  Import
//	signing key's record or extra slot  trusted    assumed, excused
//	other record                        trusted    unseen, excused
//	From name                           unseen     assumed
//
// Trusted is as if a check had found it good. Assumed approves mail, but warns until a check.
// Excused turns the customer's warning into a tip. If verification is off, the first assessment
// makes all unseen and assumed items good.
func (w *writer) vouchForItems(d *Domain, isImport bool) {
	for _, item := range w.healthItems(d) {
		s := item.Subject
		switch {
		case s.IsFromName():
			if isImport {
				d.health.Assume(s, 0, w.time)
			}
		case !isImport:
			d.health.Trust(s)
		case item.ExtraSlot:
			d.health.Assume(s, health.HashKey(item.Key), w.time)
			d.health.Excuse(s)
		case item.KeySigns:
			d.health.Assume(s, 0, w.time)
			d.health.Excuse(s)
		default:
			d.health.Excuse(s)
		}
	}
	if isImport {
		d.health.Excuse(health.Servers) // so that silence from the start is no regression
	}
}

// RecordDNSCheck is the command that stores what a check saw in a customer's DNS. The leader
// proposes it only if [State.PreviewDNSCheck] reports a change, so stable domains add nothing to
// the log.
type RecordDNSCheck struct {
	ID ID `cbor:"1,keyasint"`
	// Basis is a hash of the names and policies on which the check was based.
	Basis uint64       `cbor:"2,keyasint"`
	Check health.Check `cbor:"3,keyasint"`
}

func (RecordDNSCheck) Code() apply.Code { return 39 }

// checkBasis returns the [RecordDNSCheck.Basis] for d. A domain can be edited while its check runs,
// and findings refer to records and From names only by number. Without this hash, a finding about
// one name could approve the name that has replaced it. See also [State.RebaseDNSCheck].
func (d *Domain) checkBasis() uint64 {
	var names []byte
	for _, r := range d.CustomerRecords() {
		names = append(append(names, r.Owner...), r.Target...)
		// A rename sets RequiresCNAME for good. The type is only a marker for that flag.
		if d.RequiresCNAME(r.Subject) { // The host may have been renamed, and renamed back.
			names = append(names, r.Type...)
		}
	}
	for _, from := range d.FromNames {
		names = append(names, from...)
	}
	return xxhash.Sum64(names) + uint64(d.strictPolicies)
}

// applyDNSCheck applies check to d, a clone of old. It reports whether d must be stored, and
// whether the check confirms a failure. [State.PreviewDNSCheck] calls it too, so it changes only d.
// It decides d.State, but leaves VerifiedAt and other domains to [writer.recordDNSCheck].
func (st State) applyDNSCheck(old, d *Domain, check *health.Check, now int64) (changes, confirmsFailure bool) {
	env := st.healthEnv(d, now)
	outcome := d.health.Record(check, env)

	labels := uint8(d.Name.NumLabels())
	d.SigningScopeLabelCount = min(outcome.ScopeLabelCount, labels)
	if n := min(check.ZoneApexLabelCount, labels); n != 0 && int(n) != d.CustomerZoneApex().NumLabels() {
		d.ZoneApexLabelCount = n
	}
	awaitsProof := d.State == DomainPending || d.State == DomainLost
	switch {
	case d.State == DomainVerified && outcome.EndsOwnership:
		d.State = DomainLost
	case awaitsProof && outcome.ProvesOwnership && st.acceptsProof(d):
		d.State = DomainVerified
	}
	if d.State == DomainPending || d.State == DomainLost {
		d.SigningScopeLabelCount = 0 // the next proof may come from another zone
	}

	// Problems also change as time passes, which is no reason to log a check. So we assess the
	// domain at the same moment with the check and without it, and compare the results. env still
	// has the old state and scope. That is harmless: if either changed, we store d anyway. Both
	// results are discarded, and [writer.assess] builds a new env.
	with, without := d.health, old.health
	with.Assess(env)
	without.Assess(env)
	hasSameNames := d.SigningScopeLabelCount == old.SigningScopeLabelCount &&
		d.ZoneApexLabelCount == old.ZoneApexLabelCount
	changes = d.State != old.State || !hasSameNames || !with.Equal(&without)
	return changes, changes && outcome.ConfirmsFailure
}

// recordDNSCheck stores a check. TestPreviewDNSCheckAgreesWithApply keeps it in line with the
// preview.
func (w *writer) recordDNSCheck(c RecordDNSCheck) Result {
	e := w.editDomain(c.ID, func(old, d *Domain) Result {
		switch name := apply.QuoteName(d.Name); {
		case !c.Check.Valid():
			return rejected(apply.Invalid("check", "the DNS check of %s is malformed", name))
		case c.Basis != d.checkBasis():
			return rejected(apply.Stale("domain", "%s changed during its DNS check: check again", name))
		}
		changes, _ := w.applyDNSCheck(old, d, &c.Check, w.time)
		isNewlyVerified := d.State == DomainVerified && old.State != DomainVerified
		if isNewlyVerified && d.VerifiedAt == 0 {
			d.VerifiedAt, d.DeleteAt = w.time, 0
		}
		if isNewlyVerified && d.Mode == zone.ModeDelegated {
			w.unverifyDisproved(d)
		}
		return Result{Changed: changes}
	})
	w.emitScopeChange(e)
	return e.Result
}

// unverifyDisproved is called when a check has found the delegation of d. That disproves three
// separate sets of other domains:
//
//  1. Zones that other tenants own above or below d.
//  2. Other tenants' domains at or below d's name that are in neither set 1 nor 3, such as
//     news.send.shop.example in CNAME mode, if d is send.shop.example.
//  3. Delegated domains with d's name, even its own tenant's.
//
// The caller must have set d.VerifiedAt, because takeOverZone needs it to raise the serial of d
// past those of set 3. The sets exclude d, so the caller may be in the middle of editing it.
func (w *writer) unverifyDisproved(d *Domain) {
	aboveOrBelow, _ := w.zonesDisplacedBy(d) // acceptsProof has checked the second result
	w.unverifyDomains(aboveOrBelow)
	w.unverifyOtherTenantsInZone(d)
	sameName := w.takeOverZone(d)
	w.unverifyDomains(sameName)
}
