package reports

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"math"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"time"

	"golang.org/x/net/publicsuffix"

	"authd/api"
	"authd/cluster/state"
	"authd/internal/apiserver/request"
	"authd/internal/dmarc"
	"authd/zone"
)

const countedBefore = "it was counted before"

// reportAdds is what a report adds to the sums of the domains in it.
func reportAdds(m state.State, r *api.DMARCReport) state.RecordDMARCReport {
	c := state.RecordDMARCReport{
		ReportHash: reportHash(r), Begin: r.Begin.Unix(), End: r.End.Unix(), Domains: reportedDomains(m, r),
		Sender: r.Sender.Address, Receiver: largeReceiver(r.Sender.Address),
	}
	judge(&c)
	return c
}

// count adds a report to the sums of the domains in it. If it does not count, why says it for people.
func (h *API) count(ctx context.Context, r readReport, message []byte) (is reportResult, why string, err error) {
	m := request.FromContext(ctx).State
	now := m.Time()
	switch {
	case r.sender.Retryable:
		return reportLater, "", request.Errorf(http.StatusBadGateway, api.CodeUpstreamDNSFailure, "", "DNS does not say now who sent this report: send it again later").WithHeader("Retry-After", "600")
	case !r.sender.Authenticated:
		return reportUnproven, "anybody could have written it: " + r.sender.Reason, nil
	case len(r.adds.Domains) == 0:
		return reportElsewhere, "no mail in it is of a domain that is verified here", nil
	case r.adds.End < now-state.MaxReportAge:
		day := time.Unix(r.adds.End, 0).UTC().Format("2 January 2006")
		return reportOld, fmt.Sprintf("it is about mail of %s, and reports count for %d days", day, state.MaxReportAge/(24*60*60)), nil
	case m.HasReport(&r.adds): // anybody can send a true report again and again
		return reportAgain, countedBefore, nil
	}
	if wait := h.room(m, r.sender.Address); wait > 0 {
		return reportLater, "", request.Errorf(http.StatusTooManyRequests, api.CodeTooManyRequests, "", "%s has sent too many reports: send this one again later", request.Truncate(r.sender.Address)).WithHeader("Retry-After", fmt.Sprint(int(wait.Seconds())))
	}
	// It is saved first: if the leader changes now, nobody knows whether the report counts, and it counts no second time.
	saved := h.saved(message)
	result, err := h.Write(ctx, request.WaitParam{}, "", r.adds)
	switch {
	case err != nil:
		return reportUnreadable, "", err
	case !result.Changed:
		return reportAgain, countedBefore, nil
	case !saved:
		return reportUnsaved, "", nil
	}
	return reportCounted, "", nil
}

// Reports an hour. Whoever has a registered domain can send reports that are proven, and each is an entry in the log.
const (
	fewReports = 100
	// strangersReports is for an address that is no large receiver. Ten of them at the same organisation have no more together.
	strangersReports   = 1000
	strangersAddresses = 10
)

// reportsHourly is for one address. A true receiver sends about one report a day for each domain here, perhaps all of them within an hour. Only
// a large one has as many: what strangers may send does not grow with the platform.
func reportsHourly(verified int, large bool) int {
	each := max(fewReports, 2*verified)
	if !large {
		return min(each, strangersReports)
	}
	return each
}

// room says how long reports from an address have to wait.
func (h *API) room(m state.State, address string) time.Duration {
	large := largeReceiver(address) != 0
	each := reportsHourly(m.StateCount(state.DomainVerified), large)
	if !large {
		if wait := h.allowed.Spend("reports at "+payerOf(address), strangersAddresses*each, 1, false, h.now()); wait > 0 {
			return wait
		}
	}
	return h.allowed.Spend("reports of "+address, each, 1, false, h.now())
}

// payerOf is the domain in an address for which somebody pays a registry.
func payerOf(address string) string {
	domain := address[strings.LastIndexByte(address, '@')+1:]
	if n, err := zone.ParseHost(domain); err == nil {
		return request.RegistryDomain(n).Host()
	}
	return domain
}

// reportHash tells a report from all others. Some receivers give their reports no ID.
func reportHash(r *api.DMARCReport) uint32 {
	sum := sha256.Sum256(fmt.Appendf(nil, "%q %q %q %d %d %d", r.Sender.Address, r.ID, r.Domain, r.Begin.Unix(), r.End.Unix(), r.Messages))
	return binary.BigEndian.Uint32(sum[:])
}

// reportedDomains says what a report adds to which domains. Claims that were never proven learn nothing. A report about a public suffix,
// such as co.uk, would be about the customers of many.
func reportedDomains(m state.State, r *api.DMARCReport) []state.ReportedDomain {
	policy, err := zone.ParseHost(r.Domain)
	if _, suffix := publicsuffix.EffectiveTLDPlusOne(r.Domain); err != nil || suffix != nil {
		return nil
	}
	s := &reportSums{
		m: m, policy: policy, named: map[string][]*state.Domain{}, signers: map[string]*state.Domain{}, sources: map[reportSource]uint64{},
		keys: map[api.ReportKey]reportPlace{},
	}
	for _, k := range r.Keys {
		s.key(&k, r.End.Unix())
	}
	for i := range r.Rows {
		s.row(&r.Rows[i])
	}
	for from, n := range s.sources {
		one := s.of(from.domain)
		one.Sources = append(one.Sources, state.FailureSource{Address: from.address, Failed: messages(n)})
	}
	for i := range s.all {
		s.all[i].Sources = state.TopFailureSources(s.all[i].Sources)
	}
	return s.all
}

type reportSums struct {
	m       state.State
	policy  zone.Name                  // whose DMARC record asked for the report
	named   map[string][]*state.Domain // by the d= of signatures
	signers map[string]*state.Domain   // by the domain in From:. nil: none
	sources map[reportSource]uint64
	keys    map[api.ReportKey]reportPlace // by domain and selector alone
	all     []state.ReportedDomain
	rest    state.ReportedDomain // of all domains that have no place
}

// reportPlace is where a key's sum is: its place in a domain's.
type reportPlace struct {
	domain *state.Domain
	at     int
}

// reportSource is a server whose mail failed.
type reportSource struct {
	domain  *state.Domain
	address netip.Addr
}

func (s *reportSums) of(d *state.Domain) *state.ReportedDomain {
	i := slices.IndexFunc(s.all, func(one state.ReportedDomain) bool { return one.Domain == d.ID })
	if i < 0 && len(s.all) == state.MaxReportDomains {
		return &s.rest
	}
	if i < 0 {
		i = len(s.all)
		s.all = append(s.all, state.ReportedDomain{Domain: d.ID})
	}
	return &s.all[i]
}

// key counts the signatures of one key. The platform's own domain may sign the mail of all customers too. What their reports say of it
// is left out.
func (s *reportSums) key(k *api.ReportKey, end int64) {
	domains, known := s.named[k.Domain]
	if !known {
		if n, err := zone.ParseHost(k.Domain); err == nil && (n.In(s.policy) || s.policy.In(n)) {
			domains = slices.DeleteFunc(s.m.DomainsNamed(n), func(d *state.Domain) bool { return !s.m.CanSign(d) })
			slices.SortStableFunc(domains, func(a, b *state.Domain) int { return cmp.Compare(verifiable(b), verifiable(a)) })
		}
		s.named[k.Domain] = domains
	}
	for _, d := range domains {
		if id := keyAt(d, k.Selector, end); id != 0 {
			one := s.of(d)
			at := slices.IndexFunc(one.Keys, func(sum state.ReportedKey) bool { return sum.Key == id })
			if at < 0 { // otherwise the report writes its name in several ways
				at = len(one.Keys)
				one.Keys = append(one.Keys, state.ReportedKey{Key: id})
			}
			sum := &one.Keys[at]
			sum.Passed, sum.Failed = messages(uint64(sum.Passed)+k.Passed), messages(uint64(sum.Failed)+k.Failed)
			s.keys[api.ReportKey{Domain: k.Domain, Selector: k.Selector}] = reportPlace{d, at}
			return
		}
	}
}

func verifiable(d *state.Domain) int {
	if d.IsVerifiable() {
		return 1
	}
	return 0
}

// keyAt is the ID of the key that signed with a selector; 0: none did. With CNAMEs, keys take turns at a selector.
func keyAt(d *state.Domain, selector string, end int64) (id uint32) {
	last := int64(0)
	for _, k := range d.Ring().Keys {
		if k.ActivatedAt > last && k.ActivatedAt <= end && d.Selector(k) == selector {
			id, last = k.ID, k.ActivatedAt
		}
	}
	return id
}

// row counts messages for the domain that signs mail From: their address.
func (s *reportSums) row(row *api.ReportRow) {
	d, known := s.signers[row.From]
	if !known {
		if n, err := zone.ParseHost(row.From); err == nil && n.In(s.policy) {
			d = s.m.BestSigningDomain(n, state.AnySender())
		}
		s.signers[row.From] = d
	}
	s.setApart(row)
	source, err := netip.ParseAddr(row.Source)
	if d == nil || err != nil {
		return
	}
	one := s.of(d)
	if row.PassesDMARC() {
		return
	}
	one.Failed = messages(uint64(one.Failed) + row.Count)
	s.sources[reportSource{d, source}] += row.Count
}

// setApart takes failed signatures out of the sums of their keys, unless the mail passed SPF as the customer. Mailing lists change
// messages, and anybody can put a customer's signature into a message of their own, and send it to themselves.
func (s *reportSums) setApart(row *api.ReportRow) {
	for name, passed := range dmarc.DKIMResultsByKey(row) {
		place, ok := s.keys[name]
		if passed || !ok || row.SPFAligns {
			continue
		}
		k := &s.of(place.domain).Keys[place.at]
		n := min(k.Failed, messages(row.Count))
		k.Failed, k.FailedElsewhere = k.Failed-n, k.FailedElsewhere+n
	}
}

// messages is a number as sums have it.
func messages(n uint64) uint32 { return uint32(min(n, math.MaxUint32)) }
