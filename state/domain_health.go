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
		Items:                st.healthItems(d),
		Scope:                d.SigningScopeLabelCount,
		LeakCachedUntil:      d.LeakCachedUntil,
	}
	env.ExcusesNewRecords = d.VerifiedAt != 0
	if timing != keys.DefaultTiming() {
		env.MaxTTL = int64(timing.Cache) // the demo shortens all waits
	}
	needed := d.neededRing()
	// KeyDueAt moves no key. It only delays blaming the operator if none signs, so we take the
	// latest time for which any slot may be waiting. A leaked key keeps its slot for the grace
	// period, and a standby waits for caches if receivers may have queried its name.
	for _, s := range needed.Slots {
		due := s.Since
		switch {
		case s.Stage == keys.Empty:
		case s.Leaked:
			due += timing.Grace
		case s.Stage == keys.Standby && needed.Used:
			due += timing.Cache
		}
		env.KeyDueAt = max(env.KeyDueAt, due)
	}
	if len(d.leakedKeys().Selectors) > 0 {
		env.LeakDeadline = st.UnixTime(d.exposedSince + timing.MaxExposure())
	}
	addTip := func(code string, until int64) {
		tip := health.OperatorProblem(code, health.Tip)
		tip.Until = until
		env.Tips = append(env.Tips, tip)
	}
	if i := needed.Active(); i >= 0 && needed.Slots[i].Key.Imported && needed.Slots[i].Key.IsShort() {
		addTip(health.CodeKeyShort, 0)
	}
	failingUntil := d.DMARCTotals.LastFailingDay + mailFailureTTL + secondsPerDay
	if _, ok := d.keyWithFailingMail(); ok && now < failingUntil {
		addTip(health.CodeDKIMFailing, failingUntil)
	}
	if env.VerificationDisabled {
		addTip(health.CodeVerificationDisabled, 0)
	}
	for _, from := range d.FromNames {
		if env.Verified && st.lacksReplyHost(d, from) {
			// A subject would make the tip look like the result of checking that name.
			tip := health.OperatorProblem(health.CodeRepliesUnrouted, health.Tip)
			tip.Args = health.NewArgs(map[string]string{"name": from.Host()})
			env.Tips = append(env.Tips, tip)
		}
	}
	// The new records could break names that the customer already uses. They may add the records
	// before a check has looked for such conflicts, so they get general tips until then.
	if d.State == DomainPending && d.Name != d.RegisteredDomain {
		env.UncheckedTips = []string{health.CodeWildcardUnchecked}
		if d.Mode == zone.ModeDelegated {
			env.UncheckedTips = append(env.UncheckedTips, health.CodeSubdomainsUnknown)
		}
	}
	return env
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
	needed := d.neededRing()
	signs := func(s keys.Slot) bool { return s.Stage == keys.Active && !s.Key.IsLost() }
	for i, server := range d.Servers {
		items = append(items, health.Item{
			Subject:     health.Delegation(i),
			MayBeCached: slices.ContainsFunc(d.Rings, func(r Ring) bool { return r.Used }),
			Needed:      true,
			KeySigns:    slices.ContainsFunc(needed.Slots, signs),
			ZoneDown:    st.isZoneDown(server.Platform),
		})
	}
	if d.Mode == zone.ModeCNAME {
		for i := range d.Rings {
			r := &d.Rings[i]
			for j, s := range r.Slots {
				target := d.TargetIndex(r, j)
				// An extra slot has no target, only the customer's copy. If they have deleted the
				// copy of a stolen key, calling that key active would ask them to paste it again.
				isWithdrawn := target < 0 && s.Leaked && !d.HasKeyCopy(r, j)
				items = append(items, health.Item{
					Subject:     d.keySubject(r, j),
					MayBeCached: r.Used,
					Key:         s.Key.Payload,
					Needed:      r == needed,
					KeySigns:    signs(s) && !isWithdrawn,
					KeyLeaked:   s.Leaked,
					KeyImported: s.Key.Imported,
					ExtraSlot:   target < 0,
					ZoneDown:    target >= 0 && st.isZoneDown(d.Targets.Keys[target].Platform),
				})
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
			items = append(items, health.Item{Subject: health.FromName(i), Refusal: st.fromNameRefusal(d, from)})
		}
	}
	return items
}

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
		target := d.TargetIndex(r, slot)
		// Only a TXT copy works without a target that resolves.
		if link != keys.Pasted && (target < 0 || st.isZoneDown(d.Targets.Keys[target].Platform)) {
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
// also updates d.isUnused and d.hosts, and leaves a change of problems or ownership for
// [writer.finishHealth].
func (w *writer) assess(old, d *Domain) {
	// If a DMARC policy that authd serves gains adkim=s, an earlier check of a From name no longer
	// shows that its mail passes. We drop that finding, which stops its mail until the next check.
	policies, affected := w.hashStrictPolicies(d)
	if old != nil && policies != d.strictPolicies {
		former := make([]int, len(d.FromNames))
		for i, from := range d.FromNames {
			former[i] = i
			if slices.Contains(affected, from) {
				former[i] = -1 // it must be checked again
			}
		}
		d.health.MoveFromNames(former)
	}
	d.strictPolicies = policies
	env := w.healthEnv(d, w.time)
	d.health.Assess(env)
	if old != nil && old.VerifiedAt != 0 {
		d.health.NoteBreakage(old.Problems(), old.VerifiedAt)
	}
	d.isUnused = d.isUnused && d.IsClaim() && !slices.ContainsFunc(env.Items, func(item health.Item) bool {
		return !item.Subject.IsFromName() && d.health.CountsAsWorking(item.Subject) || d.health.CopyAt(item.Subject) != 0
	})
	w.trackHosts(old, d)
	c := healthChange{old, d}
	if c.changesOwnership() || old.ShownProblems().Differs(d.ShownProblems()) {
		w.healthChanges = append(w.healthChanges, c)
	}
}

// changesOwnership reports whether c may change who can use a name. That includes every new or
// purged domain.
func (c healthChange) changesOwnership() bool {
	old, d := c.old, c.next
	return old == nil || d == nil || old.State != d.State ||
		old.health.HasProof() != d.health.HasProof() || old.SigningScope() != d.SigningScope()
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
	// No check has run, so the records would block the domain's mail. Without an import, the
	// customer has nothing to add. An import vouches only for what its mail already needs.
	//
	//	Item                               No import  Import
	//	active key's record or extra slot  trusted    assumed, marked
	//	other record                       trusted    unchecked, marked
	//	From name                          unchecked  assumed
	//
	// Trusted is as if a check had found it good. Assumed approves mail, but warns until a check.
	// Marked turns the customer's warning into a tip; see [health.Health.Excuse]. If
	// verification is off, the first assessment makes all unchecked and assumed items good.
	for _, item := range w.healthItems(d) {
		isFromName := item.Subject.IsFromName()
		switch {
		case !isImport && !isFromName:
			d.health.Trust(item.Subject)
		case item.ExtraSlot:
			d.health.Assume(item.Subject, health.HashKey(item.Key), w.time)
		case isImport && (item.KeySigns || isFromName):
			d.health.Assume(item.Subject, 0, w.time)
		}
		if isImport && !isFromName {
			d.health.Excuse(item.Subject)
		}
	}
	if isImport {
		d.health.Excuse(health.Servers)
	}
	return nil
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
	d.SigningScopeLabelCount = min(outcome.Scope, labels)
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
	if d.State == old.State && hasSameNames && with.Equal(&without) {
		return false, false
	}
	return true, outcome.ConfirmsFailure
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
		if d.State == DomainVerified && old.State != DomainVerified {
			if d.VerifiedAt == 0 {
				d.VerifiedAt, d.DeleteAt = w.time, 0
			}
			if d.Mode == zone.ModeDelegated {
				// The delegation now leads to d, which disproves three separate sets of domains:
				//
				//  1. Zones that other tenants own above or below d. We can ignore the ok result,
				//     because acceptsProof has checked it.
				//  2. Other tenants' domains at or below d's name that are in neither set 1 nor 3,
				//     such as news.send.shop.example in CNAME mode, if d is send.shop.example.
				//  3. Delegated domains with d's name, even its own tenant's.
				//
				// takeOverZone raises d's serial past those of set 3. It needs a nonzero VerifiedAt
				// both in d and in those domains. The sets exclude d, so the nested edits are safe.
				// editDomain cannot reject d after them, because a check changes no settings.
				displaced, _ := w.zonesDisplacedBy(d)
				w.unverifyDomains(displaced)
				w.unverifyOtherTenantsInZone(d)
				w.unverifyDomains(w.takeOverZone(d))
			}
		}
		return Result{Changed: changes}
	})
	w.emitScopeChange(e)
	return e.Result
}
