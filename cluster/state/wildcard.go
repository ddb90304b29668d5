package state

import (
	"authd/cluster/state/platform"
	"authd/zone"
)

// wildcardTargetLabel is the first label of the name that serves a domain's external key in CNAME
// mode. The name exists only while there is such a key, so it costs other domains no memory.
const wildcardTargetLabel = "ext"

// NeedsWildcard reports whether [Domain.CustomerRecords] includes *._domainkey. It does in CNAME
// mode if the domain's current pool asks for the record, or if an external key may verify.
func (d *Domain) NeedsWildcard() bool {
	if k := d.WildcardKey(); k != nil && (k.isPublished() || d.HasCustomerTXTCopy(*k)) {
		return true
	}
	return d.Mode == zone.ModeCNAME && d.poolNeedsDKIMWildcard
}

// DKIMWildcardRecord returns the CNAME record *._domainkey, through which receivers find an external
// key under any selector. A CNAME with the same target at the key's selector works too. The result
// is false if the domain is delegated, and does not depend on [Domain.NeedsWildcard].
func (d *Domain) DKIMWildcardRecord() (CustomerRecord, bool) {
	if d.Mode != zone.ModeCNAME {
		return CustomerRecord{}, false
	}
	owner, err := d.Name.Child("*", domainKeyLabel)
	if err != nil { // Not reached: AddDomain checks that the longer selectors fit.
		return CustomerRecord{}, false
	}
	target, err := d.wildcardTarget()
	return CustomerRecord{
		Owner: owner, Type: "CNAME", Value: target.String(), TTL: CustomerRecordTTL,
		Purpose: PurposeWildcard, Target: target, ObservedIndex: d.numRecordsWithoutWildcard(),
	}, err == nil
}

func (d *Domain) wildcardTarget() (zone.Name, error) {
	id := d.ID.label()
	return id.generatedName(d.wildcardZone, wildcardTargetLabel, platform.DKIMSubtreeLabel)
}

func (d *Domain) setWildcardZone(t *tables) {
	if len(d.Targets.Keys) == 0 {
		return
	}
	if p, ok := t.platformConfig.ZoneByNumber(d.Targets.Keys[0].Platform); ok {
		d.wildcardZone = p.Apex
	}
}

// WildcardKey returns the external key, possibly revoked, that the wildcard's target serves, or
// nil. DNS checks query its selector.
func (d *Domain) WildcardKey() *ExternalKey {
	if d.Mode != zone.ModeCNAME || len(d.External) == 0 {
		return nil
	}
	return &d.External[len(d.External)-1]
}

func (d *Domain) isWildcardKey(k ExternalKey) bool {
	served := d.WildcardKey()
	return served != nil && *served == k
}

func (d *Domain) wildcardObservation() ObservedRecord {
	return d.Observation(CustomerRecord{ObservedIndex: d.numRecordsWithoutWildcard()})
}

// HasCustomerTXTCopy reports whether the last DNS check found k in a TXT record of the customer's,
// which authd cannot revoke.
func (d *Domain) HasCustomerTXTCopy(k ExternalKey) bool {
	return d.isWildcardKey(k) && d.wildcardObservation().TXTKeyChecksum != 0
}

// poolAsksForDKIMWildcard reports whether the pool with the given ID asks customers for
// *._domainkey.
func (t *tables) poolAsksForDKIMWildcard(id string) bool {
	pool, ok := t.platformConfig.Pool(id)
	return ok && pool.AskForDKIMWildcard
}
