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
	maxSender = 320 // bytes of an address
	// newKeyFor is for how long after its switch a key is new, in seconds.
	newKeyFor = 7 * oneDay
	// failsFor is for how long mail fails after the last day of which a report said so, in seconds.
	failsFor = 14 * oneDay
)

// opinion is what a receiver says of a domain.
type opinion struct {
	report *RecordDMARCReport
	domain *ReportedDomain
	bit    uint32 // that of a large receiver; 0: it is another one
}

// of is what it says of a key.
func (o *opinion) of(key uint32) ReportedKey {
	for _, k := range o.domain.Keys {
		if k.Key == key {
			return k
		}
	}
	return ReportedKey{}
}

// addReport takes what a receiver says of the keys. fails is the key of an event; zero: there is nothing to tell. If a message has signatures of two
// keys, one that passes is enough: some receivers cannot verify Ed25519.
func (m *DMARCTotals) addReport(reported *opinion, ring keys.Ring) (fails keys.Key) {
	day, passes := dayOf(reported.report.End), false
	if m.LastFailingDay < day-failsFor {
		m.FailingReceivers = 0
	}
	for _, k := range ring.Keys {
		v := reported.of(k.ID).Verdict
		if v == VerdictPassing {
			m.PassedReceivers |= reported.bit
		}
		if k.Stage != keys.Active && (m.FailingReceivers == 0 || k.ID != m.FailingKey) { // of the key before, reports come for some days
			continue
		}
		passes = passes || k.Stage == keys.Active && v >= VerdictMostlyPassing
		if v == VerdictFailing && k.ID > fails.ID {
			fails = k
		}
	}
	if passes || fails.ID == 0 || m.PassedReceivers&reported.bit == 0 {
		if day > m.LastFailingDay { // a receiver may send several reports of one day, about several names
			m.FailingReceivers &^= reported.bit
		}
		if m.FailingReceivers == 0 {
			m.FailingKey, m.FailingSince, m.LastFailingDay = 0, 0, 0
		}
		return keys.Key{}
	}
	if m.FailingReceivers == 0 || m.FailingReceivers&reported.bit == 0 && m.FailingSince < dayOf(fails.ActivatedAt) { // what failed before was another key
		m.FailingSince = day
	}
	m.FailingReceivers, m.FailingKey, m.LastFailingDay = m.FailingReceivers|reported.bit, fails.ID, max(m.LastFailingDay, day)
	if fails.ID <= m.LastFailedKey {
		return keys.Key{}
	}
	m.LastFailedKey = fails.ID
	return fails
}

// mailFails is the key with which the domain's mail fails, if that key still signs.
func (d *Domain) mailFails() (key keys.Key, ok bool) {
	if d.DMARCTotals.FailingReceivers == 0 {
		return key, false
	}
	key, _ = d.Ring().KeyByID(d.DMARCTotals.FailingKey)
	return key, key.Stage == keys.Active
}

// failsNew says whether mail fails since the key is new: it did not fail with the key before.
func (m *DMARCTotals) failsNew(k keys.Key) bool {
	return m.FailingSince >= dayOf(k.ActivatedAt) && m.FailingSince < k.ActivatedAt+newKeyFor
}

// MailFails is the key with which a domain's mail fails, and whether it fails since the key is new. False: no mail fails.
func (m State) FailingKey(d *Domain) (key keys.Key, isNew, ok bool) {
	key, ok = d.mailFails()
	if !ok || d.DMARCTotals.LastFailingDay < dayOf(m.Time())-failsFor {
		return keys.Key{}, false, false
	}
	return key, d.DMARCTotals.failsNew(key), true
}

// The index of domains whose mail fails has each twice: by ID, and by whether the key is new and the last day of which a report said it.
const failsByID, failsNew, failsOld = "i", "n", "o"

func failsKey(kind string, until int64) string {
	return string(binary.BigEndian.AppendUint64([]byte(kind), uint64(until)))
}

// failing are a domain's keys in that index.
func (d *Domain) failing() []string {
	key, ok := d.mailFails()
	if !ok {
		return nil
	}
	kind := failsOld
	if d.DMARCTotals.failsNew(key) {
		kind = failsNew
	}
	return []string{failsByID, failsKey(kind, d.DMARCTotals.LastFailingDay)}
}

// WhoseMailFails walks the domains whose mail fails in order of ID, from an ID on. Those of which no report said it for failsFor are among them.
func (m State) DomainsWithFailingMail(from ID) iter.Seq[*Domain] {
	return m.listed(&m.tables().indexes[byFailing], failsByID, from)
}

// CountMailFails is how many domains' mail fails, since their key is new or not, and most if there are more.
func (m State) CountFailingMail(isNew bool, most int) (n int) {
	kind := failsOld
	if isNew {
		kind = failsNew
	}
	m.tables().indexes[byFailing].Ascend(failsKey(kind, max(0, dayOf(m.Time())-failsFor)), func(key string, _ struct{}) bool {
		if n == most || key[:1] != kind {
			return false
		}
		n++
		return true
	})
	return n
}

func (w *writer) tellMail(d *Domain, reported *opinion, k keys.Key) {
	if k.ID == 0 {
		return
	}
	sum, f := reported.of(k.ID), apply.NewEventData()
	f.AddString("selector", d.Selector(k))
	f.AddBool("new_key", d.DMARCTotals.failsNew(k))
	f.AddString("receiver", plain(reported.report.Sender, maxSender))
	f.AddInt("passed", int64(sum.Passed))
	f.AddInt("failed", int64(sum.Failed))
	w.tellOf("domain.mail_fails", d, f)
}
