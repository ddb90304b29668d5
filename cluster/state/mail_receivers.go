package state

import (
	"encoding/binary"
	"iter"

	"authd/cluster/state/apply"
	"authd/keys"
)

// Events tell if mail fails at a receiver where it passed before. But anybody who has a domain can send reports that are proven, and write
// into them what they like. So only large receivers count for that. The node that reads a report decides who they are, and what fails (see
// CountReport).

const (
	maxReportSenderLen = 320 // bytes of an address
	// newKeyFor is for how long after its switch a key is new, in seconds.
	newKeyPeriod = 7 * secondsPerDay
	// failsFor is for how long mail fails after the last day of which a report said so, in seconds.
	failureTTL = 14 * secondsPerDay
)

// opinion is what a receiver says of a domain.
type receiverReport struct {
	report *RecordDMARCReport
	domain *ReportedDomain
	bit    uint32 // that of a large receiver; 0: it is another one
}

// of is what it says of a key.
func (r *receiverReport) forKey(key uint32) ReportedKey {
	for _, k := range r.domain.Keys {
		if k.Key == key {
			return k
		}
	}
	return ReportedKey{}
}

// addReport takes what a receiver says of the keys. fails is the key of an event; zero: there is nothing to tell. If a message has signatures of two
// keys, one that passes is enough: some receivers cannot verify Ed25519.
func (m *DMARCTotals) applyVerdicts(reported *receiverReport, ring keys.Ring) (failing keys.Key) {
	day, passes := startOfDay(reported.report.End), false
	if m.LastFailingDay < day-failureTTL {
		m.FailingReceivers = 0
	}
	for _, k := range ring.Keys {
		v := reported.forKey(k.ID).Verdict
		if v == VerdictPassing {
			m.PassedReceivers |= reported.bit
		}
		if k.Stage != keys.Active && (m.FailingReceivers == 0 || k.ID != m.FailingKey) { // of the key before, reports come for some days
			continue
		}
		passes = passes || k.Stage == keys.Active && v >= VerdictMostlyPassing
		if v == VerdictFailing && k.ID > failing.ID {
			failing = k
		}
	}
	if passes || failing.ID == 0 || m.PassedReceivers&reported.bit == 0 {
		if day > m.LastFailingDay { // a receiver may send several reports of one day, about several names
			m.FailingReceivers &^= reported.bit
		}
		if m.FailingReceivers == 0 {
			m.FailingKey, m.FailingSince, m.LastFailingDay = 0, 0, 0
		}
		return keys.Key{}
	}
	if m.FailingReceivers == 0 || m.FailingReceivers&reported.bit == 0 && m.FailingSince < startOfDay(failing.ActivatedAt) { // what failed before was another key
		m.FailingSince = day
	}
	m.FailingReceivers, m.FailingKey, m.LastFailingDay = m.FailingReceivers|reported.bit, failing.ID, max(m.LastFailingDay, day)
	if failing.ID <= m.LastFailedKey {
		return keys.Key{}
	}
	m.LastFailedKey = failing.ID
	return failing
}

// mailFails is the key with which the domain's mail fails, if that key still signs.
func (d *Domain) failingKey() (key keys.Key, ok bool) {
	if d.DMARCTotals.FailingReceivers == 0 {
		return key, false
	}
	key, _ = d.Ring().KeyByID(d.DMARCTotals.FailingKey)
	return key, key.Stage == keys.Active
}

// failsNew says whether mail fails since the key is new: it did not fail with the key before.
func (m *DMARCTotals) beganWithKey(k keys.Key) bool {
	return m.FailingSince >= startOfDay(k.ActivatedAt) && m.FailingSince < k.ActivatedAt+newKeyPeriod
}

// MailFails is the key with which a domain's mail fails, and whether it fails since the key is new. False: no mail fails.
func (st State) FailingKey(d *Domain) (key keys.Key, isNew, ok bool) {
	key, ok = d.failingKey()
	if !ok || d.DMARCTotals.LastFailingDay < startOfDay(st.Time())-failureTTL {
		return keys.Key{}, false, false
	}
	return key, d.DMARCTotals.beganWithKey(key), true
}

// The index of domains whose mail fails has each twice: by ID, and by whether the key is new and the last day of which a report said it.
const failingByID, failingNewKey, failingOldKey = "i", "n", "o"

func failingIndexPrefix(kind string, until int64) string {
	return string(binary.BigEndian.AppendUint64([]byte(kind), uint64(until)))
}

// failing are a domain's keys in that index.
func (d *Domain) failingIndexPrefixes() []string {
	key, ok := d.failingKey()
	if !ok {
		return nil
	}
	kind := failingOldKey
	if d.DMARCTotals.beganWithKey(key) {
		kind = failingNewKey
	}
	return []string{failingByID, failingIndexPrefix(kind, d.DMARCTotals.LastFailingDay)}
}

// WhoseMailFails walks the domains whose mail fails in order of ID, from an ID on. Those of which no report said it for failsFor are among them.
func (st State) DomainsWithFailingMail(from ID) iter.Seq[*Domain] {
	return st.domainsWithPrefix(&st.tables().indexes[byFailingMail], failingByID, from)
}

// CountMailFails is how many domains' mail fails, since their key is new or not, and most if there are more.
func (st State) CountFailingMail(isNew bool, limit int) (n int) {
	kind := failingOldKey
	if isNew {
		kind = failingNewKey
	}
	st.tables().indexes[byFailingMail].Ascend(failingIndexPrefix(kind, max(0, startOfDay(st.Time())-failureTTL)), func(key string, _ struct{}) bool {
		if n == limit || key[:1] != kind {
			return false
		}
		n++
		return true
	})
	return n
}

func (w *writer) emitMailFailure(d *Domain, reported *receiverReport, k keys.Key) {
	if k.ID == 0 {
		return
	}
	counts, data := reported.forKey(k.ID), apply.NewEventData()
	data.AddString("selector", d.Selector(k))
	data.AddBool("new_key", d.DMARCTotals.beganWithKey(k))
	data.AddString("receiver", sanitizeText(reported.report.Sender, maxReportSenderLen))
	data.AddInt("passed", int64(counts.Passed))
	data.AddInt("failed", int64(counts.Failed))
	w.emitForDomain("domain.mail_fails", d, data)
}
