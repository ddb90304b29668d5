package state

import (
	"authd/api"
	"authd/cluster/state/apply"
	"authd/keys"
	"authd/zone"
)

// A SendAsGrant is a key or an extra record that may let a party outside the nodes pass DMARC as a
// domain. Exactly one field is set.
//
// Every extra record is a grant, whatever its name and type. With relaxed alignment (RFC 9989), a
// key or an SPF record at any name in the zone counts, and a wildcard or a CNAME can hide either.
//
// Only an admin may import a key or change an extra record. [Domain.Grants] lists grants,
// [State.CanUseKey] decides who may use one, and endGrants ends them.
type SendAsGrant struct {
	DKIMKey     *keys.Slot
	ExtraRecord *zone.RRset
}

// Grants returns the grants of d. Together with the pool's records and the standby keys, which have
// never left the nodes, they are everything that authd serves for d.
//
// An empty slot is still a grant while the customer's DNS has a copy of its last key.
func (d *Domain) Grants() (grants []SendAsGrant) {
	for i := range d.Rings {
		r := &d.Rings[i]
		for j, s := range r.Slots {
			if s.FirstSigned != 0 && (s.Stage != keys.Empty || d.HasKeyCopy(r, j)) {
				grants = append(grants, SendAsGrant{DKIMKey: &r.Slots[j]})
			}
		}
	}
	for i := range d.Records {
		grants = append(grants, SendAsGrant{ExtraRecord: &d.Records[i]})
	}
	return grants
}

// endGrants marks the keys of d that have signed as leaked, and removes its extra records.
func (w *writer) endGrants(d *Domain) {
	w.leak(d, false)
	if len(d.Records) == 0 {
		return
	}
	for _, s := range d.Records {
		// The record may hold a key, and caches may keep it for longer than any key of ours.
		d.LeakCachedUntil = max(d.LeakCachedUntil, w.time+int64(s.TTL), w.goneFromCaches(w.time))
	}
	w.auditDomain(api.ObjectRecords, d, apply.RecordFields(d.Records, nil), nil)
	d.Records = nil
}
