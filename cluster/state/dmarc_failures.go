package state

import (
	"encoding/binary"
	"fmt"
	"iter"
	"strconv"

	"authd/api"
	"authd/cluster/state/apply"
	"authd/keys"
)

// An event is emitted when mail fails at a receiver where it used to pass. Anyone with a domain can
// send authenticated reports with arbitrary contents, so only large receivers count. The node that
// reads a report decides which receivers are large and what counts as failing; see
// [RecordDMARCReport].

const (
	maxReportSenderLen = 320 // in bytes
	// keyCountsAsNewFor is how long a key counts as new after its activation, in seconds.
	keyCountsAsNewFor = 7 * secondsPerDay
	// mailFailureTTL is how long mail counts as failing after the last day on which a report showed
	// that, in seconds.
	mailFailureTTL = 14 * secondsPerDay
)

// A receiverReport is one receiver's report about one domain.
type receiverReport struct {
	report      *RecordDMARCReport
	domain      *DMARCReportDomain
	receiverBit uint32 // the large receiver's bit, or 0 for other receivers
}

// forKey returns the results for the key with the given ID, or the zero value if there are none.
func (r *receiverReport) forKey(key uint32) DMARCReportKey {
	for _, k := range r.domain.Keys {
		if k.KeyID == key {
			return k
		}
	}
	return DMARCReportKey{}
}

// applyVerdicts updates the failure status from one receiver's verdicts. It returns the key for
// which to emit an event, or the zero Slot. If messages are signed with two keys, it is enough that
// one passes, because some receivers cannot verify Ed25519.
func (m *DMARCTotals) applyVerdicts(reported *receiverReport, d *Domain, t *tables) (failing keys.Slot) {
	day := startOfDay(reported.report.End)
	passes := false
	if m.LastFailingDay < day-mailFailureTTL {
		m.FailingReceiverBits = 0
	}
	for k := range d.Slots() {
		v := reported.forKey(DMARCKeyID(k)).Verdict
		if v == VerdictPassing {
			m.PassedReceiverBits |= reported.receiverBit
		}
		if k.Stage != keys.Active && (m.FailingReceiverBits == 0 || DMARCKeyID(k) != m.FailingKeyID) {
			// Ignore inactive keys, for which reports keep arriving for a few days.
			continue
		}
		passes = passes || k.Stage == keys.Active && v >= VerdictMostlyPassing
		if v == VerdictFailing && k.FirstSigned > failing.FirstSigned {
			failing = k
		}
	}
	if passes || failing.Stage == keys.Empty || m.PassedReceiverBits&reported.receiverBit == 0 {
		if day > m.LastFailingDay {
			// A receiver may send several reports for one day, about different names.
			m.FailingReceiverBits &^= reported.receiverBit
		}
		if m.FailingReceiverBits == 0 {
			m.FailingKeyID = 0
			m.FailingKeyIsNew = false
			m.KeyFailingSince = 0
			m.LastFailingDay = 0
		}
		return keys.Slot{}
	}
	activatedAt := t.unixTime(failing.FirstSigned)
	isOtherReceiver := m.FailingReceiverBits&reported.receiverBit == 0
	if m.FailingReceiverBits == 0 || isOtherReceiver && m.KeyFailingSince < startOfDay(activatedAt) {
		// If the failure predates this key, it was another key's.
		m.KeyFailingSince = day
	}
	m.FailingReceiverBits |= reported.receiverBit
	m.FailingKeyID = DMARCKeyID(failing)
	m.FailingKeyIsNew = m.KeyFailingSince >= startOfDay(activatedAt) &&
		m.KeyFailingSince < activatedAt+keyCountsAsNewFor
	m.LastFailingDay = max(m.LastFailingDay, day)
	if failing.FirstSigned <= m.LastAlertedKey {
		return keys.Slot{}
	}
	m.LastAlertedKey = failing.FirstSigned
	return failing
}

// keyWithFailingMail returns the key whose mail fails, and reports whether there is one and it is
// still active.
func (d *Domain) keyWithFailingMail() (key keys.Slot, ok bool) {
	if d.DMARCTotals.FailingReceiverBits == 0 {
		return key, false
	}
	for s := range d.Slots() {
		if DMARCKeyID(s) == d.DMARCTotals.FailingKeyID {
			return s, s.Stage == keys.Active
		}
	}
	return key, false
}

// KeyWithFailingMail returns the active key of d whose mail fails at a large receiver, and whether
// the failure began with that key. If no mail fails, ok is false.
func (st State) KeyWithFailingMail(d *Domain) (key keys.Slot, isNew, ok bool) {
	key, ok = d.keyWithFailingMail()
	if !ok || d.DMARCTotals.LastFailingDay < startOfDay(st.Time())-mailFailureTTL {
		return keys.Slot{}, false, false
	}
	return key, d.DMARCTotals.FailingKeyIsNew, true
}

// These are the key prefixes of the index indexByFailingMail. It has two keys for each domain: one
// ordered by ID, and one by whether the key is new and then by the last failing day.
const failingMailPrefixByID, failingMailPrefixNewKey, failingMailPrefixOldKey = "i", "n", "o"

func failingIndexPrefix(kind string, until int64) string {
	return string(binary.BigEndian.AppendUint64([]byte(kind), uint64(until)))
}

// failingIndexPrefixes returns the keys of d in the index indexByFailingMail, without the trailing
// ID.
func (d *Domain) failingIndexPrefixes() []string {
	_, ok := d.keyWithFailingMail()
	if !ok {
		return nil
	}
	kind := failingMailPrefixOldKey
	if d.DMARCTotals.FailingKeyIsNew {
		kind = failingMailPrefixNewKey
	}
	return []string{failingMailPrefixByID, failingIndexPrefix(kind, d.DMARCTotals.LastFailingDay)}
}

// DomainsWithFailingMail iterates over the domains whose mail fails in order of ID, starting at
// from. It includes failures that have expired; [State.KeyWithFailingMail] filters those out.
func (st State) DomainsWithFailingMail(from ID) iter.Seq[*Domain] {
	return st.indexedDomains(indexByFailingMail, failingMailPrefixByID, from.tableKey())
}

// CountDomainsWithFailingMail returns the number of domains whose mail fails, up to limit. It
// counts either the failures that began with a new key, or the others.
func (st State) CountDomainsWithFailingMail(isNew bool, limit int) (n int) {
	kind := failingMailPrefixOldKey
	if isNew {
		kind = failingMailPrefixNewKey
	}
	from := failingIndexPrefix("", max(0, startOfDay(st.Time())-mailFailureTTL))
	for range st.tables().indexes[indexByFailingMail].scan(kind, from) {
		if n == limit {
			break
		}
		n++
	}
	return n
}

func (w *writer) emitMailFailure(d *Domain, reported *receiverReport, k keys.Slot) {
	if k.Stage == keys.Empty {
		return
	}
	counts := reported.forKey(DMARCKeyID(k))
	w.auditDomain(api.ObjectDKIMFailure, d, nil, apply.Fields{
		"selector":        k.Selector,
		"key_is_new":      strconv.FormatBool(d.DMARCTotals.FailingKeyIsNew),
		"receiver":        sanitizeText(reported.report.Sender, maxReportSenderLen),
		"passed_messages": fmt.Sprint(counts.Passed),
		"failed_messages": fmt.Sprint(counts.Failed),
	})
}
