package reports

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"math"
	"net/netip"
	"slices"
	"strings"
	"time"

	"golang.org/x/net/publicsuffix"

	"authd/api"
	"authd/internal/apiserver/request"
	"authd/internal/mail/dmarc"
	"authd/keys"
	"authd/state"
	"authd/zone/dnsdata"
)

// recordReportCommand returns the command that adds r to the DMARC totals of the domains in it,
// and reports whether it omits some domains because there are too many.
func recordReportCommand(st state.State, r *api.DMARCReport) (c state.RecordDMARCReport, isPartial bool) {
	domains, isPartial := reportedDomains(st, r)
	c = state.RecordDMARCReport{
		ReportHash: reportHash(r), Begin: r.Begin.Unix(), End: r.End.Unix(), Domains: domains,
		Sender: r.Sender.Address, LargeReceiverNumber: largeReceiverID(r.Sender.Address),
	}
	assignVerdicts(&c)
	return c, isPartial
}

// A reportOutcome says what became of a report.
type reportOutcome struct {
	result reportResult
	reason string // why the report was not counted, or "" if it was
}

// countReport adds a DMARC report to the totals of its domains, and returns whether it was counted,
// or why not. Just before counting, it calls save, which stores the report's message and reports
// whether it could. After an error, the sender must retry.
func (a *API) countReport(ctx context.Context, c state.RecordDMARCReport, save func() bool) (reportOutcome, error) {
	duplicate := reportOutcome{reportDuplicate, "the report was already counted"}
	st := request.FromContext(ctx).State
	now := st.Time()
	switch {
	case len(c.Domains) == 0:
		return reportOutcome{reportNoVerifiedDomain, "the report covers no verified domain"}, nil
	case c.End < now-state.MaxDMARCReportAge:
		day := time.Unix(c.End, 0).UTC().Format("2 January 2006")
		return reportOutcome{reportTooOld, fmt.Sprintf(
			"the report covers %s, and reports older than %d days are ignored",
			day, state.MaxDMARCReportAge/(24*60*60))}, nil
	case st.HasCountedDMARCReport(&c):
		// Anyone can replay a genuine report.
		return duplicate, nil
	}
	if wait := a.chargeReportToSender(st, c.Sender); wait > 0 {
		return reportOutcome{}, request.TooManyRequests(wait,
			"%s has sent too many reports; resubmit this one later", request.TruncateInput(c.Sender))
	}
	// Save the message before the write. If the leader changes now, the outcome is unknown, and a
	// second delivery may be dropped as a duplicate.
	saved := save()
	result, err := a.Write(ctx, request.WaitParam{}, "", c)
	switch {
	case isTemporary(err):
		return reportOutcome{}, err
	case err != nil:
		return reportOutcome{reportUnreadable, err.Error()}, nil
	case !result.Changed:
		return duplicate, nil
	case !saved:
		return reportOutcome{result: reportCountedNotSaved}, nil
	}
	return reportOutcome{result: reportCounted}, nil
}

// These constants limit the reports per hour. Anyone with a registered domain can send
// authenticated reports, and each report becomes a log entry.
const (
	minHourlyReportLimit = 100
	// maxSmallSenderReportsPerHour caps the limit of an address that is not a large receiver. All
	// such addresses in one registered domain together get the limit of
	// addressLimitsPerSenderDomain addresses.
	maxSmallSenderReportsPerHour = 1000
	addressLimitsPerSenderDomain = 10
)

// hourlyReportLimit returns the number of reports that one address may send per hour. A genuine
// receiver sends about one report a day for each verified domain, possibly all within an hour. Only
// large receivers have mail from that many domains, so the limit for other senders is capped.
func hourlyReportLimit(verified int, isLarge bool) int {
	limit := max(minHourlyReportLimit, 2*verified)
	if !isLarge {
		return min(limit, maxSmallSenderReportsPerHour)
	}
	return limit
}

// chargeReportToSender charges one report to the sender's address and returns zero, or returns how
// long the sender must wait.
func (a *API) chargeReportToSender(st state.State, address string) time.Duration {
	isLarge := largeReceiverID(address) != 0
	limit := hourlyReportLimit(st.Lists().DomainCountInState(state.DomainVerified), isLarge)
	if !isLarge {
		key := "reports at " + registryDomainOf(address)
		if wait := a.limiter.Spend(key, addressLimitsPerSenderDomain*limit, a.now()); wait > 0 {
			return wait
		}
	}
	return a.limiter.Spend("reports of "+address, limit, a.now())
}

// registryDomainOf returns the part of an address's domain that must be bought from a registry.
func registryDomainOf(address string) string {
	domain := address[strings.LastIndexByte(address, '@')+1:]
	if n, err := dnsdata.ParseHost(domain); err == nil {
		return request.DomainBoughtFromRegistry(n).Host()
	}
	return domain
}

// reportHash returns a hash that identifies r. It covers more than the report ID, which some
// receivers omit.
func reportHash(r *api.DMARCReport) uint32 {
	sum := sha256.Sum256(fmt.Appendf(nil, "%q %q %q %d %d %d", r.Sender.Address, r.ID, r.Domain, r.Begin.Unix(),
		r.End.Unix(), r.MessageCount))
	return binary.BigEndian.Uint32(sum[:])
}

// reportedDomains returns what r adds to the totals of each domain. A domain that was never
// verified gets nothing. It ignores a report about a public suffix such as co.uk, which would cover
// the customers of many tenants.
func reportedDomains(st state.State, r *api.DMARCReport) (domains []state.DMARCReportDomain, isPartial bool) {
	policy, err := dnsdata.ParseHost(r.Domain)
	if _, suffixErr := publicsuffix.EffectiveTLDPlusOne(r.Domain); err != nil || suffixErr != nil {
		return nil, false
	}
	t := &reportTotals{
		st:                   st,
		policyDomain:         policy,
		domainsByName:        map[string][]*state.Domain{},
		signingDomainsByFrom: map[string]*state.Domain{},
		failuresBySource:     map[failingSource]uint64{},
		keyPositions:         map[api.DMARCReportKeyCounts]keyTotalsPosition{},
	}
	for _, k := range r.Keys {
		t.addKey(&k, r.End.Unix())
	}
	for i := range r.Rows {
		t.addRow(&r.Rows[i])
	}
	for source, n := range t.failuresBySource {
		totals := t.totalsFor(source.domain)
		totals.Sources = append(totals.Sources, state.DMARCFailureSource{
			Address: source.address,
			Failed:  clampUint32(n),
		})
	}
	for i := range t.domains {
		t.domains[i].Sources = state.TopFailureSources(t.domains[i].Sources)
	}
	return t.domains, t.hasDiscarded
}

// A reportTotals accumulates the numbers in one report by domain.
type reportTotals struct {
	st                   state.State
	policyDomain         dnsdata.Name               // the domain whose DMARC record requested the report
	domainsByName        map[string][]*state.Domain // candidates for the d= tag of a signature
	signingDomainsByFrom map[string]*state.Domain   // by From domain; nil if no domain signs for it
	failuresBySource     map[failingSource]uint64
	keyPositions         map[api.DMARCReportKeyCounts]keyTotalsPosition // keyed by domain and selector only
	domains              []state.DMARCReportDomain
	hasDiscarded         bool
	discardedTotals      state.DMARCReportDomain // discarded totals of domains beyond state.MaxDomainsPerDMARCReport
}

// A keyTotalsPosition locates a key's totals by domain and by index in that domain's list of keys.
type keyTotalsPosition struct {
	domain *state.Domain
	index  int
}

// A failingSource identifies a server whose mail for a domain failed DMARC.
type failingSource struct {
	domain  *state.Domain
	address netip.Addr
}

func (t *reportTotals) totalsFor(d *state.Domain) *state.DMARCReportDomain {
	i := slices.IndexFunc(t.domains, func(totals state.DMARCReportDomain) bool { return totals.Domain == d.ID })
	if i < 0 && len(t.domains) == state.MaxDomainsPerDMARCReport {
		t.hasDiscarded = true
		return &t.discardedTotals
	}
	if i < 0 {
		i = len(t.domains)
		t.domains = append(t.domains, state.DMARCReportDomain{Domain: d.ID})
	}
	return &t.domains[i]
}

// addKey adds the signature counts of one key to its domain's totals. It ignores keys of domains
// unrelated to the report's policy domain, such as a platform domain that cosigns the mail of all
// customers.
func (t *reportTotals) addKey(k *api.DMARCReportKeyCounts, end int64) {
	domains, cached := t.domainsByName[k.Domain]
	if !cached {
		if n, err := dnsdata.ParseHost(k.Domain); err == nil && (n.In(t.policyDomain) || t.policyDomain.In(n)) {
			domains = slices.DeleteFunc(t.st.OnceVerifiedDomainsNamed(n),
				func(d *state.Domain) bool { return !t.st.Sending().CanSign(d) })
			slices.SortStableFunc(domains, func(a, b *state.Domain) int {
				return cmp.Compare(verifiableRank(b), verifiableRank(a))
			})
		}
		t.domainsByName[k.Domain] = domains
	}
	for _, d := range domains {
		if id := signingKeyID(t.st, d, k.Selector, end); id != 0 {
			totals := t.totalsFor(d)
			index := slices.IndexFunc(totals.Keys, func(key state.DMARCReportKey) bool { return key.KeyID == id })
			if index < 0 {
				// The key may already have totals if the report spells its name in several ways.
				index = len(totals.Keys)
				totals.Keys = append(totals.Keys, state.DMARCReportKey{KeyID: id})
			}
			key := &totals.Keys[index]
			key.Passed = clampUint32(uint64(key.Passed) + k.Passed)
			key.Failed = clampUint32(uint64(key.Failed) + k.Failed)
			name := api.DMARCReportKeyCounts{Domain: k.Domain, Selector: k.Selector}
			t.keyPositions[name] = keyTotalsPosition{d, index}
			return
		}
	}
}

func verifiableRank(d *state.Domain) int {
	if d.SignaturesVerifiable() {
		return 1
	}
	return 0
}

// signingKeyID returns the ID of the key with the given selector, or 0 if it had not signed by the
// Unix time end. Successive keys reuse a selector.
func signingKeyID(st state.State, d *state.Domain, selector string, end int64) uint32 {
	s, _ := d.SlotBySelector(selector)
	if s.Stage < keys.Active || st.UnixTime(s.FirstSigned) > end {
		return 0
	}
	return state.DMARCKeyID(s)
}

// addRow adds a row's failed messages to the totals of the domain that signs for its From domain.
func (t *reportTotals) addRow(row *api.DMARCReportRow) {
	d, cached := t.signingDomainsByFrom[row.FromDomain]
	if !cached {
		if n, err := dnsdata.ParseHost(row.FromDomain); err == nil && n.In(t.policyDomain) {
			c := t.st.Sending().ChooseDomain(n, state.AllDomainsFilter())
			if d = c.Signer; d == nil && c.Awaited != nil && t.st.Sending().CanSign(c.Awaited) {
				d = c.Awaited // it does not list the name
			}
			if d != c.Signer && !slices.ContainsFunc(d.ProvenNames(), n.In) {
				d = nil // the tenant may see the totals, and an unlisted or unverified parent is not its own
			}
		}
		t.signingDomainsByFrom[row.FromDomain] = d
	}
	t.reclassifyUnalignedFailures(row)
	source, err := netip.ParseAddr(row.SourceIP)
	if d == nil || err != nil {
		return
	}
	totals := t.totalsFor(d)
	if row.PassesDMARC() {
		return
	}
	totals.Failed = clampUint32(uint64(totals.Failed) + row.MessageCount)
	t.failuresBySource[failingSource{d, source}] += row.MessageCount
}

// reclassifyUnalignedFailures moves the row's failed signatures from Failed to
// FailedFromOtherServers in their keys' totals, unless the mail passed SPF for the customer's
// domain. Mailing lists modify messages, and an attacker can copy a customer's signature into a
// message and send it to their own mailbox.
func (t *reportTotals) reclassifyUnalignedFailures(row *api.DMARCReportRow) {
	for name, passed := range dmarc.DKIMResultsByKey(row) {
		pos, ok := t.keyPositions[name]
		if passed || !ok || row.SPFAligns {
			continue
		}
		k := &t.totalsFor(pos.domain).Keys[pos.index]
		n := min(k.Failed, clampUint32(row.MessageCount))
		k.Failed -= n
		k.FailedFromOtherServers += n
	}
}

// clampUint32 converts a message count to uint32, saturating on overflow.
func clampUint32(n uint64) uint32 { return uint32(min(n, math.MaxUint32)) }

// largeReceivers lists the report senders of the largest mailbox providers. No third party can have
// a mailbox at these addresses. The state refers to a receiver by its position, so entries must
// only be appended, and there can be at most 32.
var largeReceivers = []string{
	"noreply-dmarc-support@google.com",
	"dmarcreport@microsoft.com",
	"noreply@dmarc.yahoo.com",
	"noreply-dmarc@sicher.gmx.net",
	"dmarc_support@corp.mail.ru",
	"reports@fastmaildmarc.com",
}

// largeReceiverID returns the 1-based position of address in largeReceivers, or 0 if it is not
// listed.
func largeReceiverID(address string) uint8 { return uint8(slices.Index(largeReceivers, address) + 1) }

// Anyone can send an authenticated report with arbitrary contents. These constants decide how far a
// report is believed. They are here and not in package state, so that any release can change them.
const (
	// maxSmallSenderMessages limits what one report can add to each total unless it comes from a
	// large receiver. Totals cannot be reduced afterwards.
	maxSmallSenderMessages = 100_000
	// A key is passing at a receiver if at most one message in passingMaxFailureDivisor fails, and
	// failing if at least one in failingMinFailureDivisor does.
	passingMaxFailureDivisor, failingMinFailureDivisor = 20, 4
	// minFailuresForFailingVerdict is the number of failed messages that a report needs for a
	// failing verdict. A few messages always fail.
	minFailuresForFailingVerdict = 10
)

// assignVerdicts judges each key in the DMARC report c by how many of its signatures passed and
// failed. Anyone can send a report, so it then caps the report's counts, unless the sender is one
// of the largest mailbox providers.
func assignVerdicts(c *state.RecordDMARCReport) {
	for i := range c.Domains {
		d := &c.Domains[i]
		for j := range d.Keys {
			d.Keys[j].Verdict = keyVerdict(uint64(d.Keys[j].Passed), uint64(d.Keys[j].Failed))
		}
		if c.LargeReceiverNumber == 0 {
			clampTotals(d, maxSmallSenderMessages)
		}
	}
}

func keyVerdict(passed, failed uint64) state.DKIMPassVerdict {
	total := passed + failed
	switch {
	case passed > 0 && failed*passingMaxFailureDivisor <= total:
		return state.VerdictPassing
	case failed >= minFailuresForFailingVerdict && failed*failingMinFailureDivisor >= total:
		return state.VerdictFailing
	case passed > failed:
		return state.VerdictMostlyPassing
	}
	return state.VerdictUnclear
}

// clampTotals caps every count in d at limit.
func clampTotals(d *state.DMARCReportDomain, limit uint32) {
	d.Failed = min(d.Failed, limit)
	for i := range d.Keys {
		k := &d.Keys[i]
		k.Passed = min(k.Passed, limit)
		k.Failed = min(k.Failed, limit)
		k.FailedFromOtherServers = min(k.FailedFromOtherServers, limit-k.Failed)
	}
	for i := range d.Sources {
		d.Sources[i].Failed = min(d.Sources[i].Failed, limit)
	}
}
