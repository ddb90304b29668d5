package state

import (
	"slices"

	"authd/keys"
)

// noticeShare is which part of a key's life is left when its customer is asked for the record of the next key: a month of
// three. Whoever is adding the first records is not asked for more.
const noticeShare = 3

// needsRecord says whether a verified domain's next key waits for its customer. In other states, the domain
// itself does.
func (d *Domain) needsRecord(ring keys.Ring) bool {
	return d.State == DomainVerified && len(d.AwaitedRecords(ring)) > 0
}

// WantsRecord says whether the customer should add a record for the next key by now. ring and p are the domain's.
func (d *Domain) IsRecordDue(ring keys.Ring, p keys.Policy, at int64) bool {
	soon := func(a keys.Algorithm) bool {
		return ring.NeedsCustomerRecord(a) && ring.RotationDueAt(a, p)-int64(p.Period.Seconds())/noticeShare <= at
	}
	return slices.ContainsFunc(d.Algorithms, soon) && d.needsRecord(ring)
}

// AsksForRecord says whether the next DNS check of a domain has its platform told that the customer should add a record. Time
// alone can bring that about.
func (m State) NeedsRecordReminder(d *Domain, at int64) bool {
	return d.RecordRequestedAt == 0 && d.IsRecordDue(d.Ring(), m.Policy(d), at)
}

// wantRecord notes since when the customer should add a record for the next key, and says whether that begins.
func (w *writer) wantRecord(old, d *Domain, was, ring keys.Ring) (begins bool) {
	wants := d.IsRecordDue(ring, w.policy(d), w.time)
	begins = wants && d.RecordRequestedAt == 0
	if begins {
		d.RecordRequestedAt = w.time
	} else if !wants {
		d.RecordRequestedAt = 0
	}
	return begins
}

// remind tells that a customer should add a record by now, if a DNS check has changed nothing else.
func (w *writer) remind(old *Domain) bool {
	d, ring := *old, old.Ring()
	if !w.wantRecord(old, &d, ring, ring) {
		return false
	}
	w.put(old, &d, ring)
	w.tellNeedsRecord(&d, ring)
	return true
}

// tellNeedsRecord tells that a domain's next key waits for its customer.
func (w *writer) tellNeedsRecord(d *Domain, ring keys.Ring) {
	names := OwnerNames(d.AwaitedRecords(ring))
	for _, a := range d.Algorithms {
		if ring.NeedsCustomerRecord(a) {
			k, _ := ring.ActiveKey(a)
			k.Algorithm = a
			f := w.factsOfKey("key.needs_record", d, k)
			f.AddStrings("missing", names)
			w.tellOf("key.needs_record", d, f)
			return
		}
	}
}
