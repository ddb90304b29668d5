package state

import (
	"slices"

	"authd/keys"
)

// noticeShare is which part of a key's life is left when its customer is asked for the record of the next key: a month of
// three. Whoever is adding the first records is not asked for more.
const recordNoticeDivisor = 3

// needsRecord says whether a verified domain's next key waits for its customer. In other states, the domain
// itself does.
func (d *Domain) nextKeyNeedsRecord(ring keys.Ring) bool {
	return d.State == DomainVerified && len(d.AwaitedRecords(ring)) > 0
}

// WantsRecord says whether the customer should add a record for the next key by now. ring and p are the domain's.
func (d *Domain) IsRecordDue(ring keys.Ring, p keys.Policy, at int64) bool {
	isDueSoon := func(a keys.Algorithm) bool {
		return ring.NeedsCustomerRecord(a) && ring.RotationDueAt(a, p)-int64(p.Period.Seconds())/recordNoticeDivisor <= at
	}
	return slices.ContainsFunc(d.Algorithms, isDueSoon) && d.nextKeyNeedsRecord(ring)
}

// AsksForRecord says whether the next DNS check of a domain has its platform told that the customer should add a record. Time
// alone can bring that about.
func (st State) NeedsRecordReminder(d *Domain, at int64) bool {
	return d.RecordRequestedAt == 0 && d.IsRecordDue(d.Ring(), st.Policy(d), at)
}

// wantRecord notes since when the customer should add a record for the next key, and says whether that begins.
func (w *writer) updateRecordRequest(old, d *Domain, oldRing, ring keys.Ring) (isNew bool) {
	isDue := d.IsRecordDue(ring, w.policy(d), w.time)
	isNew = isDue && d.RecordRequestedAt == 0
	if isNew {
		d.RecordRequestedAt = w.time
	} else if !isDue {
		d.RecordRequestedAt = 0
	}
	return isNew
}

// remind tells that a customer should add a record by now, if a DNS check has changed nothing else.
func (w *writer) remindIfRecordDue(old *Domain) bool {
	d, ring := *old, old.Ring()
	if !w.updateRecordRequest(old, &d, ring, ring) {
		return false
	}
	w.scheduleAndStore(old, &d, ring)
	w.emitNeedsRecord(&d, ring)
	return true
}

// tellNeedsRecord tells that a domain's next key waits for its customer.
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
