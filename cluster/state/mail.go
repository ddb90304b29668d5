package state

import (
	"cmp"
	"math"
	"net/netip"
	"slices"

	"authd/cluster/state/apply"
	"authd/keys"
)

// Mail is what receivers said of a domain's mail in DMARC reports: a small sum, and no list of reports. All times are the
// beginnings of days.
type DMARCTotals struct {
	// Until is the last day of which a report told; 0: there was no report.
	LastReportDay int64
	// Keys are by ID, rising. They are in the domain's ring.
	Keys []KeyTotals
	// Failed is how many messages did not pass DMARC since FailedSince. These are also messages that others sent.
	Failed      uint32
	FailedSince int64
	// Sources sent most of them: the largest first.
	Sources []FailureSource
	// Passes and Fails have a bit for each large receiver: where mail passed once, and where it fails now.
	PassedReceivers, FailingReceivers uint32
	// FailsKey signs the mail that fails, from the day FailsSince to FailsUntil. All are 0 if Fails is.
	FailingKey                   uint32
	FailingSince, LastFailingDay int64
	// LastFailedKey is the newest key of which an event told that its mail fails.
	LastFailedKey uint32
	// counted has the reports that count already, countedSize bytes each: the end of the report's hash, and three bits of its last day.
	seenReports string
}

// KeyMail is how many messages were signed with a key.
type KeyTotals struct {
	Key            uint32 // its ID
	Since          int64
	Passed, Failed uint32 // math.MaxUint32: or more
}

// MailSource is a server from which messages came that did not pass DMARC.
type FailureSource struct {
	Address netip.Addr `cbor:"1,keyasint"`
	Failed  uint32     `cbor:"2,keyasint"`
}

const (
	// ReportCounts is for how long after its last day a report counts, in seconds. Receivers send a report within hours, and their mail
	// servers try for some days. So a domain remembers reports for no longer than this, and yet none counts twice.
	MaxReportAge = 5 * secondsPerDay
	// maxCounted bounds the reports that a domain remembers. Only the largest senders have as many in five days.
	maxSeenReports = 400
	// countedSize is for 21 bits of a hash, and 3 of the day. Of a hundred reports that a domain gets in a day, two have the same hash once a
	// year.
	seenReportSize = 3
	// failedFor is for how long failed messages are added up before the sum begins anew, in seconds.
	failureCountPeriod = 30 * secondsPerDay
	// MaxMailSources is how many servers a sum has.
	MaxFailureSources = 4
	// MaxReportDomains bounds the domains of one report. It is about one name and those below it.
	MaxReportDomains = 100

	secondsPerDay = 24 * 60 * 60
)

// CountReport adds a DMARC report to the sums of the domains in it, unless the domain has it already. It changes nothing that DNS or mail
// servers see. The node that read the report judges it, so each release may judge in another way.
type RecordDMARCReport struct {
	// Report is a hash of what tells the report from others.
	ReportHash uint32 `cbor:"1,keyasint"`
	// The mail arrived in this time.
	Begin   int64            `cbor:"2,keyasint"`
	End     int64            `cbor:"3,keyasint"`
	Domains []ReportedDomain `cbor:"4,keyasint"`
	// Sender is the address that sent the report, which is proven.
	Sender string `cbor:"5,keyasint"`
	// Receiver is the number of a large receiver, from 1 to 32: events tell what it says. 0: it is another one.
	Receiver uint8 `cbor:"6,keyasint,omitempty"`
}

// ReportedDomain is what a report says of one domain.
type ReportedDomain struct {
	Domain  ID              `cbor:"1,keyasint"`
	Keys    []ReportedKey   `cbor:"2,keyasint,omitempty"`
	Failed  uint32          `cbor:"3,keyasint,omitempty"`
	Sources []FailureSource `cbor:"4,keyasint,omitempty"`
}

// ReportedKey is what a report says of one key.
type ReportedKey struct {
	Key    uint32 `cbor:"1,keyasint"`
	Passed uint32 `cbor:"2,keyasint,omitempty"`
	Failed uint32 `cbor:"3,keyasint,omitempty"`
	// Others failed too, and came from servers that are not the platform's: mailing lists change messages, and anybody can make up a signature.
	FailedElsewhere uint32 `cbor:"4,keyasint,omitempty"`
	// Verdict is what Passed and Failed mean.
	Verdict Verdict `cbor:"5,keyasint,omitempty"`
}

// Verdict says how mail with a key does at a receiver.
type Verdict uint8

// The higher, the better.
const (
	VerdictUnclear       Verdict = iota
	VerdictFailing               // far too much of it
	VerdictMostlyPassing         // most passes: this ends a failure
	VerdictPassing               // nearly all: if mail fails there later, that is news
)

func (RecordDMARCReport) Code() apply.Code { return 57 }

// countReport leaves out domains that ended since, and keys that are gone.
func (w domainRules) recordDMARCReport(c RecordDMARCReport) Result {
	if c.Begin < 0 || c.End < c.Begin || c.End > w.time+secondsPerDay {
		return rejected(apply.Invalid("end", "the report is about a time to come, or ends before it begins"))
	}
	if len(c.Domains) > MaxReportDomains || slices.ContainsFunc(c.Domains, func(d ReportedDomain) bool { return !d.isValid() }) {
		return rejected(apply.Invalid("domains", "a report about %d domains, at most %d, and each with at most %d servers", len(c.Domains), MaxReportDomains, MaxFailureSources))
	}
	// Without a number, the bit is 0: Go shifts it out.
	reported, result := receiverReport{report: &c, bit: 1 << (c.Receiver - 1)}, resultUnchanged
	for i := range c.Domains {
		old, ok := w.find(c.Domains[i].Domain)
		if !ok || c.End < w.time-MaxReportAge {
			continue
		}
		d, ring := *old, old.Ring()
		reported.domain = &c.Domains[i]
		if !d.DMARCTotals.addCounts(&c, reported.domain, ring, w.time) {
			continue
		}
		failingKey := d.DMARCTotals.applyVerdicts(&reported, ring)
		w.storeDomain(old, &d)
		w.emitMailFailure(&d, &reported, failingKey)
		result = resultChanged
	}
	return result
}

func (d *ReportedDomain) isValid() bool {
	return len(d.Sources) <= MaxFailureSources && !slices.ContainsFunc(d.Sources, func(s FailureSource) bool { return !s.Address.IsValid() || s.Address.Zone() != "" })
}

// count adds what a report says. False: the report counts already.
func (m *DMARCTotals) addCounts(c *RecordDMARCReport, reported *ReportedDomain, ring keys.Ring, now int64) bool {
	if !m.markReportSeen(c, now) {
		return false
	}
	m.LastReportDay = max(m.LastReportDay, startOfDay(c.End))
	totals := make([]KeyTotals, 0, len(m.Keys)+len(reported.Keys))
	for i := range ring.Keys {
		k := &ring.Keys[i]
		total := KeyTotals{Key: k.ID}
		if pos, ok := slices.BinarySearchFunc(m.Keys, k.ID, func(s KeyTotals, id uint32) int { return cmp.Compare(s.Key, id) }); ok {
			total = m.Keys[pos]
		}
		for _, reportedItem := range reported.Keys {
			if reportedItem.Key == k.ID {
				total.add(reportedItem, startOfDay(min(max(c.Begin, k.CreatedAt), c.End)))
			}
		}
		if total.Since != 0 {
			totals = append(totals, total)
		}
	}
	slices.SortFunc(totals, func(a, b KeyTotals) int { return cmp.Compare(a.Key, b.Key) })
	m.Keys = totals
	m.addFailures(reported, startOfDay(c.Begin), now)
	return true
}

func (s *KeyTotals) add(reportedItem ReportedKey, since int64) {
	s.Passed, s.Failed = saturatingAdd(s.Passed, reportedItem.Passed), saturatingAdd(s.Failed, saturatingAdd(reportedItem.Failed, reportedItem.FailedElsewhere))
	if s.Since == 0 || since < s.Since {
		s.Since = since
	}
}

// countFailed adds messages that did not pass. A server that is smaller than the largest few is forgotten.
func (m *DMARCTotals) addFailures(reported *ReportedDomain, since, now int64) {
	if m.FailedSince < now-failureCountPeriod {
		m.Failed, m.FailedSince, m.Sources = 0, 0, nil
	}
	if reported.Failed == 0 {
		return
	}
	if m.FailedSince == 0 {
		m.FailedSince = max(since, startOfDay(now-failureCountPeriod)+secondsPerDay)
	}
	m.Failed = saturatingAdd(m.Failed, reported.Failed)
	sources := slices.Clone(m.Sources)
	for _, reportedItem := range reported.Sources {
		pos := slices.IndexFunc(sources, func(s FailureSource) bool { return s.Address == reportedItem.Address })
		if pos < 0 {
			sources = append(sources, reportedItem)
		} else {
			sources[pos].Failed = saturatingAdd(sources[pos].Failed, reportedItem.Failed)
		}
	}
	m.Sources = TopFailureSources(sources)
}

// LargestSources are those that a sum keeps, the largest first. It changes the list.
func TopFailureSources(list []FailureSource) []FailureSource {
	slices.SortFunc(list, func(a, b FailureSource) int {
		return cmp.Or(cmp.Compare(b.Failed, a.Failed), a.Address.Compare(b.Address))
	})
	return list[:min(len(list), MaxFailureSources)]
}

// remember notes a report, and forgets those that are too old to come again. False: it was noted before.
func (m *DMARCTotals) markReportSeen(c *RecordDMARCReport, now int64) bool {
	last, tomorrow := m.LastReportDay/secondsPerDay, now/secondsPerDay+1 // a report may end tomorrow, by the clock of its receiver
	hash := c.ReportHash<<3 | uint32(c.End/secondsPerDay)&7
	entry := string([]byte{byte(hash >> 16), byte(hash >> 8), byte(hash)})
	kept := make([]byte, 0, len(m.seenReports)+seenReportSize)
	for rest := m.seenReports; rest != ""; rest = rest[seenReportSize:] {
		day := last - (last-int64(rest[seenReportSize-1]))&7 // none was older than a week when the last one came
		if tomorrow-day > MaxReportAge/secondsPerDay+1 {
			continue
		}
		if rest[:seenReportSize] == entry {
			return false
		}
		kept = append(kept, rest[:seenReportSize]...)
	}
	kept = append(kept, entry...)
	m.seenReports = string(kept[max(0, len(kept)-maxSeenReports*seenReportSize):])
	return true
}

// HasReport says whether a report counts already for all domains in it.
func (st State) HasReport(c *RecordDMARCReport) bool {
	return !slices.ContainsFunc(c.Domains, func(reported ReportedDomain) bool {
		d, ok := st.Domain(reported.Domain)
		if !ok {
			return false
		}
		totals := d.DMARCTotals
		return totals.markReportSeen(c, st.Time())
	})
}

func startOfDay(t int64) int64 { return t - t%secondsPerDay }

// plus adds without an overflow.
func saturatingAdd(a, b uint32) uint32 { return a + min(b, math.MaxUint32-a) }

// mail is the last part of a record.
func (d *Domain) codeDMARCTotals(c *codec) {
	m := &d.DMARCTotals
	if c.day(&m.LastReportDay); m.LastReportDay == 0 {
		return
	}
	totals := codeSliceLen(c, &m.Keys)
	for i := range totals {
		k := &totals[i]
		c.uint32(&k.Key)
		c.dayBefore(m.LastReportDay, &k.Since)
		c.uint32(&k.Passed)
		c.uint32(&k.Failed)
	}
	if c.uint32(&m.Failed); m.Failed > 0 {
		c.dayBefore(m.LastReportDay, &m.FailedSince)
		sources := codeSliceLen(c, &m.Sources)
		for i := range sources {
			c.address(&sources[i].Address)
			c.uint32(&sources[i].Failed)
		}
	}
	c.uint32(&m.PassedReceivers)
	c.uint32(&m.LastFailedKey)
	if c.uint32(&m.FailingReceivers); m.FailingReceivers != 0 {
		c.uint32(&m.FailingKey)
		c.dayBefore(m.LastReportDay, &m.FailingSince)
		c.dayBefore(m.LastReportDay, &m.LastFailingDay)
	}
	c.string(&m.seenReports)
}

// day is a time that begins a day.
func (c *codec) day(v *int64) {
	n := uint32(*v / secondsPerDay)
	c.uint32(&n)
	*v = int64(n) * secondsPerDay
}

// before is a day that is not after another, or 0. Most are not long before it, and take one byte.
func (c *codec) dayBefore(until int64, v *int64) {
	n := uint32(0)
	if *v != 0 {
		n = uint32((until-*v)/secondsPerDay) + 1
	}
	if c.uint32(&n); c.decoding && n != 0 {
		*v = until - int64(n-1)*secondsPerDay
	}
}

func (c *codec) address(a *netip.Addr) {
	text := string(a.AsSlice())
	if c.string(&text); c.decoding {
		*a, _ = netip.AddrFromSlice([]byte(text))
	}
}

// soundMail says whether a domain's sums could have been made.
func (d *Domain) validDMARCTotals() bool {
	m := &d.DMARCTotals
	for i, k := range m.Keys {
		if k.Since <= 0 || i > 0 && m.Keys[i-1].Key >= k.Key {
			return false
		}
	}
	valid := !slices.ContainsFunc(m.Sources, func(s FailureSource) bool { return !s.Address.IsValid() })
	valid = valid && m.FailedSince >= 0 && m.FailingSince >= 0 && m.LastFailingDay >= 0
	return valid && len(m.Sources) <= MaxFailureSources && len(m.seenReports)%seenReportSize == 0 && len(m.seenReports) <= maxSeenReports*seenReportSize
}
