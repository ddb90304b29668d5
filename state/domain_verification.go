package state

import (
	"slices"

	"github.com/cespare/xxhash/v2"

	"authd/state/apply"
	"authd/state/health"
	"authd/zone"
	"authd/zone/dnsdata"
)

// This file makes a domain verified or lost. Normally a DNS check does that, through
// [RecordDNSCheck]. A few domains are verified when they are added; see [writer.initHealth].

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

// checkBasis returns a hash of the record names, From names and DMARC tags of d that a DNS check
// relies on. [RecordDNSCheck] carries it, and is rejected if it no longer matches. A domain can be
// edited while its check runs, and findings refer to records and From names only by number. Without
// this hash, a finding about one name could approve the name that has replaced it. See also
// [State.RebaseDNSCheck].
func (d *Domain) checkBasis() uint64 {
	var names []byte
	for _, r := range d.CustomerRecords() {
		names = append(append(names, r.Owner...), r.Target...)
		// A host that is renamed, and renamed back, has its old name. But RequiresCNAME stays set, so
		// the hash must differ by that flag. Any bytes would do for that, and we use the type.
		if d.RequiresCNAME(r.Subject) {
			names = append(names, r.Type...)
		}
	}
	for _, from := range d.FromNames {
		names = append(names, from...)
	}
	return xxhash.Sum64(names) + uint64(d.strictPolicies)
}

// applyDNSCheck applies check to d, a clone of old. It reports whether d must be stored, and
// whether the check confirms a failure that an earlier one saw. [State.PreviewDNSCheck] calls it
// too, so it changes only d. It decides d.State, but leaves VerifiedAt and other domains to
// [writer.recordDNSCheck].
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

// recordDNSCheck stores the findings of a DNS check, which may make the domain verified or lost. It
// must agree with [State.PreviewDNSCheck], as TestPreviewDNSCheckAgreesWithApply verifies.
func (w *writer) recordDNSCheck(c RecordDNSCheck) Result {
	e := w.editDomain(c.ID, func(old, d *Domain) Result {
		switch name := apply.QuoteName(d.Name); {
		case !c.Check.Valid():
			return rejected(apply.Invalid("check", "the DNS check of %s is malformed", name))
		case c.Basis != d.checkBasis():
			return rejected(apply.PreconditionFailed("domain", "%s changed during its DNS check: check again", name))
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

// initHealth sets the From names of a new domain. It marks the domain as verified if it needs no
// DNS check: an admin imports it, verification is off, or authd serves the parent zone for its
// tenant. [writer.insertDomain] then displaces the former owners of a delegated zone.
func (w *writer) initHealth(d *Domain, c AddDomain) *apply.Rejection {
	d.FromNames = []dnsdata.Name{d.Name}
	if len(c.FromNames) > 0 {
		if r := w.checkFromNames(d, c.FromNames); r != nil {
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

// vouchForItems lets d, a new domain that is verified without a DNS check, send mail although no
// check has seen its records.
//
// If d is not an import, the customer has nothing to add, so each record counts as if a check had
// found it correct. From names still await their check.
//
// For an import, only what its mail already needs is assumed to work: the record of the signing
// key, a pasted key, and the From names. That approves mail, with a warning until the first check.
// The customer was never asked for authd's records, so one that is missing gives only a tip; see
// [health.Health.Excuse].
//
// If verification is off, the first assessment then counts all records and From names as correct.
func (w *writer) vouchForItems(d *Domain, isImport bool) {
	for _, item := range w.healthItems(d) {
		s := item.Subject
		switch {
		case s == health.Policy: // Only a check can tell whether there is one.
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
