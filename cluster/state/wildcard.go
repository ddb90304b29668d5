package state

import (
	"slices"

	"authd/cluster/state/platform"
	"authd/keys"
	"authd/zone"
)

// NeedsWildcard reports whether [Domain.CustomerRecords] includes *._domainkey. The domain's
// current pool decides, so the answer changes when the domain moves or the pool's settings change.
func (d *Domain) NeedsWildcard() bool { return d.poolNeedsDKIMWildcard && d.wildcardSlot() >= 0 }

// DKIMWildcardRecord returns the CNAME record *._domainkey, through which a mail vendor finds its
// key under a selector of its own choice. It does so even if the pool does not ask for the record.
// The result is false if the domain is delegated or has only two slots.
func (d *Domain) DKIMWildcardRecord() (CustomerRecord, bool) {
	slot := d.wildcardSlot()
	if slot < 0 {
		return CustomerRecord{}, false
	}
	owner, err := d.Name.Child("*", domainKeyLabel)
	if err != nil { // Not reached: AddDomain checks that the longer selectors fit.
		return CustomerRecord{}, false
	}
	target := d.Targets.Keys[slot].Name
	return CustomerRecord{
		Owner: owner, Type: "CNAME", Value: target.String(), TTL: CustomerRecordTTL,
		Purpose: PurposeWildcard, Target: target, ObservedIndex: d.numRecordsWithoutWildcard(),
	}, true
}

// wildcardSlot returns the index in Targets.Keys of the wildcard's target, or -1 if there is none.
// The target is the third slot, which leaves two for authd's own keys. With two algorithms it is
// the third RSA slot, because mail vendors use RSA.
func (d *Domain) wildcardSlot() int {
	if d.Mode != zone.ModeCNAME || len(d.Targets.Keys) == 0 || d.SlotsPerAlgorithm() != platform.DefaultSlotCount {
		return -1
	}
	algorithm := max(0, slices.Index(d.Algorithms, keys.RSA2048))
	return (algorithm+1)*platform.DefaultSlotCount - 1
}

// poolAsksForDKIMWildcard reports whether the pool with the given ID asks customers for
// *._domainkey.
func (t *tables) poolAsksForDKIMWildcard(id string) bool {
	pool, ok := t.platformConfig.Pool(id)
	return ok && pool.NeedsWildcard()
}
