package state

import (
	"slices"

	"authd/keys"
)

// A customer is asked to add the record for the next key when 1/recordNoticePeriodDivisor of the
// rotation period remains, such as one month of three. That avoids asking a customer who has only
// just added the first records.
const recordNoticePeriodDivisor = 3

// nextKeyNeedsRecord reports whether d is verified and its next key is waiting for the customer to
// add a record.
func (d *Domain) nextKeyNeedsRecord(ring keys.Ring) bool {
	return d.State == DomainVerified && len(d.RecordsNeededForNextKey(ring)) > 0
}

// IsNextKeyRecordDue reports whether, at the given time, the customer should be asked to add a
// record for the next key. The ring and the policy p must be those of d.
func (d *Domain) IsNextKeyRecordDue(ring keys.Ring, p keys.Policy, at int64) bool {
	isDueSoon := func(a keys.Algorithm) bool {
		return ring.NeedsCustomerRecord(a) && ring.RotationDueAt(a, p)-int64(p.Period.Seconds())/recordNoticePeriodDivisor <= at
	}
	return slices.ContainsFunc(d.Algorithms, isDueSoon) && d.nextKeyNeedsRecord(ring)
}

// NeedsRecordReminder reports whether a [RecordDNSCheck] for d would emit the event
// key.dns_record_required at the given time, even if the check found no change.
func (st State) NeedsRecordReminder(d *Domain, at int64) bool {
	return d.NextKeyRecordRequestedAt == 0 && d.IsNextKeyRecordDue(d.Ring(), st.RotationPolicy(d), at)
}

// updateKeyRecordRequestTime sets or clears d.NextKeyRecordRequestedAt, and reports whether it was
// newly set.
func (w *writer) updateKeyRecordRequestTime(d *Domain, ring keys.Ring) (isNew bool) {
	isDue := d.IsNextKeyRecordDue(ring, w.rotationPolicy(d), w.time)
	isNew = isDue && d.NextKeyRecordRequestedAt == 0
	if isNew {
		d.NextKeyRecordRequestedAt = w.time
	} else if !isDue {
		d.NextKeyRecordRequestedAt = 0
	}
	return isNew
}

// remindIfRecordDue emits key.dns_record_required if it has become due, and reports whether it did. It is
// called after a DNS check that changed nothing else.
func (w *writer) remindIfRecordDue(old *Domain) bool {
	d, ring := *old, old.Ring()
	if !w.updateKeyRecordRequestTime(&d, ring) {
		return false
	}
	w.scheduleAndStore(old, &d, ring)
	w.emitKeyNeedsRecord(&d, ring)
	return true
}

// emitKeyNeedsRecord emits the event that the next key of d is waiting for the customer to add a
// record.
func (w *writer) emitKeyNeedsRecord(d *Domain, ring keys.Ring) {
	names := OwnerNames(d.RecordsNeededForNextKey(ring))
	for _, a := range d.Algorithms {
		if ring.NeedsCustomerRecord(a) {
			k, _ := ring.ActiveKey(a)
			k.Algorithm = a
			data := w.keyEventData("key.dns_record_required", d, k)
			data.AddStrings("missing_record_names", names)
			w.emitDataForDomain("key.dns_record_required", d, data)
			return
		}
	}
}
