package state

import (
	"slices"

	"authd/keys"
)

// A customer is asked to add the record for the next key when 1/recordNoticeDivisor of the rotation
// period remains, such as one month of three. That avoids asking a customer who has only just added
// the first records.
const recordNoticeDivisor = 3

// nextKeyNeedsRecord reports whether d is verified and its next key is waiting for the customer to
// add a record.
func (d *Domain) nextKeyNeedsRecord(ring keys.Ring) bool {
	return d.State == DomainVerified && len(d.AwaitedRecords(ring)) > 0
}

// IsRecordDue reports whether, at the given time, the customer should be asked to add a record for
// the next key. The ring and the policy p must be those of d.
func (d *Domain) IsRecordDue(ring keys.Ring, p keys.Policy, at int64) bool {
	isDueSoon := func(a keys.Algorithm) bool {
		return ring.NeedsCustomerRecord(a) && ring.RotationDueAt(a, p)-int64(p.Period.Seconds())/recordNoticeDivisor <= at
	}
	return slices.ContainsFunc(d.Algorithms, isDueSoon) && d.nextKeyNeedsRecord(ring)
}

// NeedsRecordReminder reports whether a [RecordDNSCheck] for d would emit the event
// key.needs_record at the given time, even if the check found no change.
func (st State) NeedsRecordReminder(d *Domain, at int64) bool {
	return d.RecordRequestedAt == 0 && d.IsRecordDue(d.Ring(), st.Policy(d), at)
}

// updateRecordRequest sets or clears d.RecordRequestedAt, and reports whether it was newly set.
func (w *writer) updateRecordRequest(d *Domain, ring keys.Ring) (isNew bool) {
	isDue := d.IsRecordDue(ring, w.policy(d), w.time)
	isNew = isDue && d.RecordRequestedAt == 0
	if isNew {
		d.RecordRequestedAt = w.time
	} else if !isDue {
		d.RecordRequestedAt = 0
	}
	return isNew
}

// remindIfRecordDue emits key.needs_record if it has become due, and reports whether it did. It is
// called after a DNS check that changed nothing else.
func (w *writer) remindIfRecordDue(old *Domain) bool {
	d, ring := *old, old.Ring()
	if !w.updateRecordRequest(&d, ring) {
		return false
	}
	w.scheduleAndStore(old, &d, ring)
	w.emitNeedsRecord(&d, ring)
	return true
}

// emitNeedsRecord emits the event that the next key of d is waiting for the customer to add a
// record.
func (w *writer) emitNeedsRecord(d *Domain, ring keys.Ring) {
	names := OwnerNames(d.AwaitedRecords(ring))
	for _, a := range d.Algorithms {
		if ring.NeedsCustomerRecord(a) {
			k, _ := ring.ActiveKey(a)
			k.Algorithm = a
			data := w.keyEventData("key.needs_record", d, k)
			data.AddStrings("missing", names)
			w.emitForDomain("key.needs_record", d, data)
			return
		}
	}
}
