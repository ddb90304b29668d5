package state

import (
	"github.com/cespare/xxhash/v2"

	"authd/cluster/state/apply"
	"authd/cluster/state/health"
	"authd/zone"
)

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

// NewDNSCheck returns the command that records a check of d.
func NewDNSCheck(d *Domain, check health.Check) RecordDNSCheck {
	return RecordDNSCheck{ID: d.ID, Basis: d.checkBasis(), Check: check}
}

func (d *Domain) checkBasis() uint64 {
	var names []byte
	for _, r := range d.CustomerRecords() {
		names = append(append(names, r.Owner...), r.Target...)
	}
	for _, from := range d.FromNames {
		names = append(names, from...)
	}
	return xxhash.Sum64(names) + uint64(d.strictPolicies)
}

// PreviewDNSCheck reports whether c would change its domain at the Unix time now, and whether it
// would confirm a failure.
func (st State) PreviewDNSCheck(c RecordDNSCheck, now int64) (changes, confirmsFailure bool) {
	old, ok := st.Domain(c.ID)
	if !ok || c.Basis != old.checkBasis() {
		return false, false
	}
	d, confirmsFailure := st.tables().afterDNSCheck(old, &c.Check, max(now, st.Time()))
	return d != nil, confirmsFailure
}

// afterDNSCheck returns a copy of old with check applied, or nil if it would not differ.
func (t *tables) afterDNSCheck(old *Domain, check *health.Check, now int64) (d *Domain, confirmsFailure bool) {
	d = old.clone()
	env := t.healthEnv(d, now)
	outcome := d.health.Record(check, env)

	labels := uint8(d.Name.NumLabels())
	d.SigningScopeLabelCount = min(outcome.Scope, labels)
	if n := min(check.ZoneApexLabelCount, labels); n != 0 && int(n) != d.CustomerZoneApex().NumLabels() {
		d.ZoneApexLabelCount = n
	}
	awaitsProof := d.State == DomainPending || d.State == DomainLost
	switch {
	case d.State == DomainVerified && outcome.Gone:
		d.State = DomainLost
	case awaitsProof && outcome.Proven && t.acceptsProof(d, now):
		d.State = DomainVerified
	}
	if d.State == DomainPending || d.State == DomainLost {
		d.SigningScopeLabelCount = 0 // the next proof may come from another zone
	}

	// What the passing of time alone changes is no reason to write.
	with, without := d.health, old.health
	with.Assess(env)
	without.Assess(env)
	hasSameNames := d.SigningScopeLabelCount == old.SigningScopeLabelCount &&
		d.ZoneApexLabelCount == old.ZoneApexLabelCount
	if d.State == old.State && hasSameNames && with.Equal(&without) {
		return nil, false
	}
	return d, outcome.ConfirmsFailure
}

// recordDNSCheck stores a check. A newly verified delegation may displace other tenants' domains.
func (w *writer) recordDNSCheck(c RecordDNSCheck) Result {
	old, r := w.requireDomain(c.ID)
	switch {
	case r != nil:
		return rejected(r)
	case !c.Check.Valid():
		r = apply.Invalid("check", "the DNS check of %s is malformed", apply.QuoteName(old.Name))
	case c.Basis != old.checkBasis():
		r = apply.Stale("domain", "%s changed during its DNS check: check again", apply.QuoteName(old.Name))
	}
	if r != nil {
		return rejected(r)
	}
	d, _ := w.afterDNSCheck(old, &c.Check, w.time)
	if d == nil {
		return Result{ID: c.ID}
	}
	if d.State == DomainVerified && old.State != DomainVerified {
		if d.VerifiedAt == 0 {
			d.VerifiedAt, d.DeleteAt = w.time, 0
		}
		if d.Mode == zone.ModeDelegated {
			displaced, _ := w.zonesDisplacedBy(d)
			w.unverifyDomains(displaced)
			w.unverifyOtherTenantsInZone(d)
			w.unverifyDomains(w.takeOverZone(d))
		}
	}
	w.storeDomain(old, d)
	if d.State == old.State && d.SigningScope() != old.SigningScope() {
		w.emitDomainUpdated(old, d)
	}
	return Result{ID: c.ID, Changed: true}
}
