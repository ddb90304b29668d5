package state

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"math"
	"net/netip"
	"slices"
	"strconv"

	"authd/api"
	"authd/keys"
	"authd/state/apply"
	"authd/state/internal/codec"
)

// This file keeps totals of receivers' DMARC reports. A DNS check shows that a key is published,
// but not that mail signed with it verifies. Reports show that, but storing them would take too
// much memory. So a domain keeps counts, a short hash of each recent report, and one failing key.
//
// Suppose that a large receiver has reported that the mail of shop.example passes. After a
// rotation, it reports that most mail with the new key fails. That causes one failure event, and
// further reports about this key cause no other. The failure ends when that receiver's report for a
// later day no longer shows it, or when no report has shown it for two weeks. No report stops mail
// or moves a key.

// DMARCTotals summarizes the DMARC aggregate reports about a domain. The reports themselves are not
// stored. All times are in Unix seconds, rounded down to the start of a UTC day.
type DMARCTotals struct {
	// LastReportDay is the last day that any report covered, or 0 if there has been none.
	LastReportDay int64
	// Keys holds the totals for the domain's keys, sorted by key ID.
	Keys []DMARCKeyTotals
	// Failed is the number of messages that failed DMARC since FailedCountSince, including messages
	// from other senders.
	Failed           uint32
	FailedCountSince int64
	// TopFailureSources lists the servers that sent most of the failed messages, largest first.
	TopFailureSources []DMARCFailureSource
	// PassedReceiverBits and FailingReceiverBits have one bit for each large receiver. They record
	// where mail has ever passed, and where it fails now.
	PassedReceiverBits, FailingReceiverBits uint32
	// FailingKeyID is the ID of the key whose mail has failed from KeyFailingSince to
	// LastFailingDay. All three are 0 if FailingReceiverBits is.
	FailingKeyID                    uint32
	KeyFailingSince, LastFailingDay int64
	// FailingKeyIsNew is set if the failure began with that key, so that the previous one had worked.
	FailingKeyIsNew bool
	// LastAlertedKey is the [keys.Slot.FirstSigned] of the newest key that had a failure event.
	LastAlertedKey keys.Time
	// countedReportHashes identifies the reports already counted. Each takes reportHashEntrySize
	// bytes: the low bits of its hash, and three bits of its last day.
	countedReportHashes string
}

// DMARCKeyID returns the nonzero number that identifies the key of s in a domain's [DMARCTotals],
// once the key has signed. The selector alone would not do: the slot later holds another key, whose
// counts must start at zero.
func DMARCKeyID(s keys.Slot) uint32 {
	return max(crc32.Update(uint32(s.FirstSigned), castagnoli, []byte(s.Selector)), 1)
}

// DMARCKeyTotals holds the reported numbers of messages that were signed with one key.
type DMARCKeyTotals struct {
	KeyID          uint32 // see DMARCKeyID
	Since          int64
	Passed, Failed uint32 // saturating at math.MaxUint32
}

// A DMARCFailureSource is a server that sent messages that failed DMARC.
type DMARCFailureSource struct {
	Address netip.Addr `cbor:"1,keyasint"`
	Failed  uint32     `cbor:"2,keyasint"`
}

const (
	// MaxDMARCReportAge is how long after the end of its period a report is still counted, in
	// seconds. Receivers send reports within hours, and their mail servers retry for a few days. A
	// domain needs to remember a report only this long to avoid counting it twice.
	MaxDMARCReportAge = 5 * secondsPerDay
	// maxRememberedDMARCReports limits the reports that a domain remembers. Only the largest
	// senders get this many in five days.
	maxRememberedDMARCReports = 400
	// reportHashEntrySize is the size of an entry in countedReportHashes, in bytes: 21 bits of hash
	// and 3 bits of day. At a hundred reports a day, a domain has about one collision a year.
	reportHashEntrySize = 3
	// dmarcFailureCountPeriod is how long failed messages are accumulated before the count is
	// reset, in seconds.
	dmarcFailureCountPeriod = 30 * secondsPerDay
	// MaxDMARCFailureSources is the maximum length of [DMARCTotals.TopFailureSources].
	MaxDMARCFailureSources = 4
	// MaxDomainsPerDMARCReport limits the domains in one report, which covers one name and its
	// subdomains.
	MaxDomainsPerDMARCReport = 100

	secondsPerDay = 24 * 60 * 60
)

// RecordDMARCReport is the command that adds a DMARC aggregate report to the totals of its domains,
// unless they have already counted it. It affects neither DNS nor signing. The node that parsed the
// report judges whether each key's mail passes or fails, and puts that verdict into the command. So
// a release can change those rules, and all nodes still store the same result.
type RecordDMARCReport struct {
	// ReportHash is a hash of the fields that identify the report.
	ReportHash uint32 `cbor:"1,keyasint"`
	// Begin and End delimit the period that the report covers, in Unix seconds.
	Begin   int64               `cbor:"2,keyasint"`
	End     int64               `cbor:"3,keyasint"`
	Domains []DMARCReportDomain `cbor:"4,keyasint"`
	// Sender is the authenticated email address that sent the report.
	Sender string `cbor:"5,keyasint"`
	// LargeReceiverNumber identifies a large receiver, from 1 to 32, whose verdicts can cause
	// events. It is 0 for all others.
	LargeReceiverNumber uint8 `cbor:"6,keyasint,omitempty"`
}

// A DMARCReportDomain is the part of a DMARC report that concerns one domain.
type DMARCReportDomain struct {
	Domain  ID                   `cbor:"1,keyasint"`
	Keys    []DMARCReportKey     `cbor:"2,keyasint,omitempty"`
	Failed  uint32               `cbor:"3,keyasint,omitempty"`
	Sources []DMARCFailureSource `cbor:"4,keyasint,omitempty"`
}

// A DMARCReportKey is the part of a DMARC report that concerns one key.
type DMARCReportKey struct {
	KeyID  uint32 `cbor:"1,keyasint"`
	Passed uint32 `cbor:"2,keyasint,omitempty"`
	Failed uint32 `cbor:"3,keyasint,omitempty"`
	// FailedFromOtherServers counts the failed messages that did not come from the platform's
	// servers. They do not affect Verdict, because mailing lists modify messages and anyone can
	// forge a signature.
	FailedFromOtherServers uint32 `cbor:"4,keyasint,omitempty"`
	// Verdict is the assessment of Passed and Failed.
	Verdict DKIMPassVerdict `cbor:"5,keyasint,omitempty"`
}

// A DKIMPassVerdict is an assessment of how well a key's signatures verify at one receiver.
type DKIMPassVerdict uint8

// Higher verdicts are better.
const (
	VerdictUnclear       DKIMPassVerdict = iota
	VerdictFailing                       // far too many messages fail
	VerdictMostlyPassing                 // most messages pass, which ends a failure
	VerdictPassing                       // nearly all pass, so a later failure at this receiver causes an event
)

func (RecordDMARCReport) Code() apply.Code { return 57 }

// recordDMARCReport adds a report to the totals of its domains. It ignores domains and keys that no
// longer exist.
func (w *writer) recordDMARCReport(c RecordDMARCReport) Result {
	if c.Begin < 0 || c.End < c.Begin || c.End > w.time+secondsPerDay {
		return rejected(apply.Invalid("end", "the report's period ends in the future or before it begins"))
	}
	if len(c.Domains) > MaxDomainsPerDMARCReport || slices.ContainsFunc(c.Domains, DMARCReportDomain.isMalformed) {
		return rejected(apply.Invalid("domains",
			"the report is invalid or too large: it may cover at most %[2]d domains (got %[1]d), "+
				"each with at most %[3]d failing sources",
			len(c.Domains), MaxDomainsPerDMARCReport, MaxDMARCFailureSources))
	}
	// If LargeReceiverNumber is 0, the shift count wraps to 255 and the bit is 0.
	reported := receiverReport{report: &c, receiverBit: 1 << (c.LargeReceiverNumber - 1)}
	result := resultUnchanged
	if c.End < w.time-MaxDMARCReportAge {
		return result
	}
	for i := range c.Domains {
		reported.domain = &c.Domains[i]
		var failingKey keys.Slot
		e := w.editDomain(reported.domain.Domain, func(_, d *Domain) Result {
			if !d.DMARCTotals.addCounts(&c, reported.domain, d, w.State) {
				return resultUnchanged
			}
			failingKey = d.DMARCTotals.applyVerdicts(&reported, d, w.State)
			return resultChanged
		})
		if e.Changed {
			w.emitMailFailure(e.next, &reported, failingKey)
			result = resultChanged
		}
	}
	return result
}

func (d DMARCReportDomain) isMalformed() bool { return !validFailureSources(d.Sources) }

func validFailureSources(list []DMARCFailureSource) bool {
	isBad := func(s DMARCFailureSource) bool { return !s.Address.IsValid() || s.Address.Zone() != "" }
	return len(list) <= MaxDMARCFailureSources && !slices.ContainsFunc(list, isBad)
}

// addCounts adds the message counts in reported to m. It reports false if the report was already
// counted.
func (m *DMARCTotals) addCounts(c *RecordDMARCReport, reported *DMARCReportDomain, d *Domain, st State) bool {
	now := st.time
	if !m.markReportSeen(c, now) {
		return false
	}
	m.LastReportDay = max(m.LastReportDay, startOfDay(c.End))
	totals := make([]DMARCKeyTotals, 0, len(m.Keys)+len(reported.Keys))
	for k := range d.Slots() {
		id := DMARCKeyID(k)
		total := DMARCKeyTotals{KeyID: id}
		compareID := func(s DMARCKeyTotals, id uint32) int { return cmp.Compare(s.KeyID, id) }
		if pos, ok := slices.BinarySearchFunc(m.Keys, id, compareID); ok {
			total = m.Keys[pos]
		}
		for _, reportedItem := range reported.Keys {
			if reportedItem.KeyID == id {
				total.add(reportedItem, startOfDay(min(max(c.Begin, st.UnixTime(k.FirstSigned)), c.End)))
			}
		}
		if total.Since != 0 {
			totals = append(totals, total)
		}
	}
	slices.SortFunc(totals, func(a, b DMARCKeyTotals) int { return cmp.Compare(a.KeyID, b.KeyID) })
	m.Keys = slices.CompactFunc(totals, func(a, b DMARCKeyTotals) bool { return a.KeyID == b.KeyID })
	m.addFailures(reported, startOfDay(c.Begin), now)
	return true
}

func (t *DMARCKeyTotals) add(reportedItem DMARCReportKey, since int64) {
	t.Passed = saturatingAdd(t.Passed, reportedItem.Passed)
	t.Failed = saturatingAdd(t.Failed, saturatingAdd(reportedItem.Failed, reportedItem.FailedFromOtherServers))
	if t.Since == 0 || since < t.Since {
		t.Since = since
	}
}

// addFailures adds the messages that failed DMARC. Only the largest sources are kept.
func (m *DMARCTotals) addFailures(reported *DMARCReportDomain, since, now int64) {
	if m.FailedCountSince < now-dmarcFailureCountPeriod {
		m.Failed = 0
		m.FailedCountSince = 0
		m.TopFailureSources = nil
	}
	if reported.Failed == 0 {
		return
	}
	if m.FailedCountSince == 0 {
		m.FailedCountSince = max(since, startOfDay(now-dmarcFailureCountPeriod)+secondsPerDay)
	}
	m.Failed = saturatingAdd(m.Failed, reported.Failed)
	sources := slices.Clone(m.TopFailureSources)
	for _, reportedItem := range reported.Sources {
		pos := slices.IndexFunc(sources, func(s DMARCFailureSource) bool { return s.Address == reportedItem.Address })
		if pos < 0 {
			sources = append(sources, reportedItem)
		} else {
			sources[pos].Failed = saturatingAdd(sources[pos].Failed, reportedItem.Failed)
		}
	}
	m.TopFailureSources = TopFailureSources(sources)
}

// TopFailureSources sorts list in place by failures, largest first, and returns at most
// MaxDMARCFailureSources of them.
func TopFailureSources(list []DMARCFailureSource) []DMARCFailureSource {
	slices.SortFunc(list, func(a, b DMARCFailureSource) int {
		return cmp.Or(cmp.Compare(b.Failed, a.Failed), a.Address.Compare(b.Address))
	})
	return list[:min(len(list), MaxDMARCFailureSources)]
}

// markReportSeen remembers the report c, and forgets those that are too old to be counted again. It
// reports false if c was already seen.
func (m *DMARCTotals) markReportSeen(c *RecordDMARCReport, now int64) bool {
	last := m.LastReportDay / secondsPerDay
	tomorrow := now/secondsPerDay + 1 // by the receiver's clock, a report may end tomorrow
	hash := c.ReportHash<<3 | uint32(c.End/secondsPerDay)&7
	entry := string([]byte{byte(hash >> 16), byte(hash >> 8), byte(hash)})
	kept := make([]byte, 0, len(m.countedReportHashes)+reportHashEntrySize)
	for rest := m.countedReportHashes; rest != ""; rest = rest[reportHashEntrySize:] {
		// An entry has only its day modulo 8. None was older than a week at the last report, so its
		// day is the latest one up to last that has those three bits.
		day := last - (last-int64(rest[reportHashEntrySize-1]))&7
		if tomorrow-day > MaxDMARCReportAge/secondsPerDay+1 {
			continue
		}
		if rest[:reportHashEntrySize] == entry {
			return false
		}
		kept = append(kept, rest[:reportHashEntrySize]...)
	}
	kept = append(kept, entry...)
	m.countedReportHashes = string(kept[max(0, len(kept)-maxRememberedDMARCReports*reportHashEntrySize):])
	return true
}

func startOfDay(t int64) int64 { return t - t%secondsPerDay }

// saturatingAdd returns a+b, or math.MaxUint32 if that would overflow.
func saturatingAdd(a, b uint32) uint32 { return a + min(b, math.MaxUint32-a) }

// dmarcTotals encodes or decodes m.
func (c *domainCodec) dmarcTotals(m *DMARCTotals) {
	c.day(&m.LastReportDay)
	if m.LastReportDay == 0 {
		return
	}
	totals := codec.Slice(&c.Codec, &m.Keys)
	for i := range totals {
		k := &totals[i]
		c.Uint32(&k.KeyID)
		c.dayRelativeTo(m.LastReportDay, &k.Since)
		c.Uint32(&k.Passed)
		c.Uint32(&k.Failed)
	}
	c.Uint32(&m.Failed)
	if m.Failed > 0 {
		c.dayRelativeTo(m.LastReportDay, &m.FailedCountSince)
		sources := codec.Slice(&c.Codec, &m.TopFailureSources)
		for i := range sources {
			c.address(&sources[i].Address)
			c.Uint32(&sources[i].Failed)
		}
	}
	c.Uint32(&m.PassedReceiverBits)
	c.keyTime(&m.LastAlertedKey)
	c.Uint32(&m.FailingReceiverBits)
	if m.FailingReceiverBits != 0 {
		c.Uint32(&m.FailingKeyID)
		c.Flags(&m.FailingKeyIsNew)
		c.dayRelativeTo(m.LastReportDay, &m.KeyFailingSince)
		c.dayRelativeTo(m.LastReportDay, &m.LastFailingDay)
	}
	c.String(&m.countedReportHashes)
}

// day encodes or decodes the start of a day as a day number.
func (c *domainCodec) day(v *int64) {
	n := uint32(*v / secondsPerDay)
	c.Uint32(&n)
	*v = int64(n) * secondsPerDay
}

// dayRelativeTo encodes or decodes *v, which is 0 or a day no later than until, relative to until.
// That usually takes one byte.
func (c *domainCodec) dayRelativeTo(until int64, v *int64) {
	n := uint32(0)
	if *v != 0 {
		n = uint32((until-*v)/secondsPerDay) + 1
	}
	c.Uint32(&n)
	if c.Decoding() && n != 0 {
		*v = until - int64(n-1)*secondsPerDay
	}
}

func (c *domainCodec) address(a *netip.Addr) {
	text := string(a.AsSlice())
	c.String(&text)
	if c.Decoding() {
		*a, _ = netip.AddrFromSlice([]byte(text))
	}
}

// isValid reports whether decoded totals are well formed.
func (m *DMARCTotals) isValid() bool {
	for i, k := range m.Keys {
		isOutOfOrder := i > 0 && m.Keys[i-1].KeyID >= k.KeyID
		if k.Since <= 0 || isOutOfOrder {
			return false
		}
	}
	size := len(m.countedReportHashes)
	validHashes := size%reportHashEntrySize == 0 && size <= maxRememberedDMARCReports*reportHashEntrySize
	validDays := min(m.FailedCountSince, m.KeyFailingSince, m.LastFailingDay) >= 0
	return validHashes && validDays && validFailureSources(m.TopFailureSources)
}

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

// applyVerdicts updates whether the mail of d counts as failing, from one receiver's DMARC report.
// It returns the key whose failure the caller must announce with an event, or the zero Slot if no
// event is needed. If messages are signed with two keys, it is enough that one passes, because some
// receivers cannot verify Ed25519.
func (m *DMARCTotals) applyVerdicts(reported *receiverReport, d *Domain, st State) (failing keys.Slot) {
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
		isActiveAndPassing := k.Stage == keys.Active && v >= VerdictMostlyPassing
		passes = passes || isActiveAndPassing
		if v == VerdictFailing && k.FirstSigned > failing.FirstSigned {
			failing = k
		}
	}
	// A failure counts only where mail has passed before, and we track that only for large
	// receivers.
	if passes || failing.Stage == keys.Empty || m.PassedReceiverBits&reported.receiverBit == 0 {
		if day > m.LastFailingDay {
			// A receiver may send several reports for one day, about different names. So only a
			// report for a later day ends its failure.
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
	activatedAt := st.UnixTime(failing.FirstSigned)
	isOtherReceiver := m.FailingReceiverBits&reported.receiverBit == 0
	predatesKey := m.KeyFailingSince < startOfDay(activatedAt)
	if m.FailingReceiverBits == 0 || (isOtherReceiver && predatesKey) {
		// A failure begins. One that merely continues at the same receiver keeps its date, so that
		// a new key is not blamed for it. But a failure from before this key must not hide that the
		// key now fails at a further receiver.
		m.KeyFailingSince = day
	}
	m.FailingReceiverBits |= reported.receiverBit
	m.FailingKeyID = DMARCKeyID(failing)
	m.FailingKeyIsNew = m.KeyFailingSince >= startOfDay(activatedAt) &&
		m.KeyFailingSince < activatedAt+keyCountsAsNewFor
	m.LastFailingDay = max(m.LastFailingDay, day)
	// Each key causes at most one failure event.
	if failing.FirstSigned <= m.LastAlertedKey {
		return keys.Slot{}
	}
	m.LastAlertedKey = failing.FirstSigned
	return failing
}

// keyWithFailingMail returns the key whose signatures fail according to DMARC reports. It reports
// true only if there is such a key, and it is still active.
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

// These are the prefixes of the entries in indexByFailingMail, which lists the domains whose
// signatures fail according to DMARC reports. Each domain has two entries. The first is ordered by
// ID. The prefix of the second says whether the failure began with a new DKIM key, and it is
// ordered by the last day with a failure.
const failingMailPrefixByID, failingMailPrefixNewKey, failingMailPrefixOldKey = "i", "n", "o"

func failingIndexPrefix(kind string, until int64) string {
	return string(binary.BigEndian.AppendUint64([]byte(kind), uint64(until)))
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
