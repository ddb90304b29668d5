package leader

import (
	"context"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"authd/cluster/state"
	"authd/internal/dnscheck"
	"authd/internal/dnsprobe"
	"authd/internal/i18n"
)

// bothSaw is what two checks agree on. The rest is unknown, which changes nothing.
func bothSaw(first, second state.RecordDNSCheck) state.RecordDNSCheck {
	both := second
	both.PointsToOtherTenant = first.PointsToOtherTenant && second.PointsToOtherTenant
	both.ScopeLabels = min(first.ScopeLabels, second.ScopeLabels)
	both.Records = make([]state.ObservedRecord, len(second.Records))
	gone := func(r state.ObservedRecord) bool {
		return r.Status == state.StatusMissing || r.Status == state.StatusWrong
	}
	for i := range min(len(first.Records), len(second.Records)) {
		a, b := first.Records[i], second.Records[i]
		if dnscheck.SameObservation(a, b) || gone(a) && gone(b) {
			both.Records[i] = b
		}
	}
	return both
}

// DNSCheckState is what the leader knows of its DNS checks of one domain.
type DNSCheckStatus struct {
	// At and Next are the times of the last check and of the next one, in seconds since 1970; At is 0 if
	// this leader has found nothing wrong.
	CheckedAt   int64 `cbor:"1,keyasint"`
	NextCheckAt int64 `cbor:"2,keyasint"`
	// Silent are servers that gave no answer, and why.
	UnreachableServers []string `cbor:"3,keyasint"`
	// Records are in the order of Domain.CustomerRecords; none if nobody answered.
	Records []CheckedRecord `cbor:"4,keyasint"`
	// Notes are about other records that cause trouble, and why a domain is refused what its records ask for.
	Notes []i18n.Message `cbor:"6,keyasint,omitempty"`
	// SilentSince is since when nobody answers for the domain, in seconds since 1970; 0: somebody does.
	UnreachableSince int64 `cbor:"7,keyasint,omitempty"`
}

// CheckedRecord is what one check found in place of a record, and what to do about it. The machine may still
// have another status: it believes bad news only after a second check.
type CheckedRecord struct {
	Answer string             `cbor:"1,keyasint"`
	Fix    dnscheck.FixKind   `cbor:"2,keyasint"`
	Status state.RecordStatus `cbor:"3,keyasint"`
	// Name and Value are those of the record to add. If it has others by now, the check says nothing of it.
	Name   string       `cbor:"6,keyasint"`
	Value  string       `cbor:"4,keyasint"`
	Advice i18n.Message `cbor:"5,keyasint"`
}

// NewDNSCheckState keeps a report for those who ask later.
func NewDNSCheckStatus(report *dnscheck.Report, err error, now int64) *DNSCheckStatus {
	s := &DNSCheckStatus{CheckedAt: now, UnreachableServers: report.Failures, Notes: slices.Clone(report.Notes)}
	if err != nil {
		return s
	}
	for _, r := range report.Records {
		one := CheckedRecord{Answer: r.Answer, Advice: r.Advice, Fix: r.Fix, Status: r.Status(), Name: r.Owner.Host(), Value: r.Value}
		if r.Observed.Status == state.StatusFound {
			one = CheckedRecord{Status: state.StatusFound, Name: r.Owner.Host(), Value: r.Value}
		}
		s.Records = append(s.Records, one)
	}
	return s
}

// wrong says whether there is something to tell.
func (s *DNSCheckStatus) wrong() bool {
	for _, r := range s.Records {
		if r.Status != state.StatusFound {
			return true
		}
	}
	return len(s.Records) == 0
}

// hosts asks customers' DNS, and notes which servers answer of those that were silent about some
// domain. So a dead domain is told apart from a dead DNS host, and from a dead line of ours.
type hosts struct {
	dnscheck.Prober
	now func() time.Time

	mu       sync.Mutex           // guards what follows
	wanted   map[netip.Addr]int64 // when each last answered; 0: it did not
	answered int64                // when any last answered
	blind    int64                // since when this node has had no answer, and another one had some; 0: it has answers
}

const (
	// maxHosts bounds the servers that are remembered.
	maxHosts = 10_000
	// hostAnswers is for how long an answer shows that a server works, in seconds.
	hostAnswers = 2 * 3600
)

// Trace implements dnscheck.Prober.
func (h *hosts) Trace(ctx context.Context, r dnsprobe.TraceRequest) ([]dnsprobe.Trace, error) {
	traces, err := h.Prober.Trace(ctx, r)
	if err != nil {
		return traces, err
	}
	now := h.now().Unix()
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, t := range traces {
		for _, v := range t.Views {
			h.answered, h.blind = now, 0
			if len(h.wanted) == 0 {
				return traces, nil
			}
			if a, ok := addressIn(v.Server); ok {
				if _, wanted := h.wanted[a]; wanted {
					h.wanted[a] = now
				}
			}
		}
	}
	return traces, nil
}

// answersElsewhere notes that another node has answers where this one has none.
func (h *hosts) answersElsewhere() {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.blind == 0 {
		h.blind = h.now().Unix()
	}
}

// blindSince is since when that has been so, without any answer to this node; 0: it is not.
func (h *hosts) blindSince() int64 {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.blind
}

// want begins to note whether servers answer.
func (h *hosts) want(servers []netip.Addr) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.wanted == nil || len(h.wanted) > maxHosts {
		h.wanted = make(map[netip.Addr]int64)
	}
	for _, a := range servers {
		if _, is := h.wanted[a]; !is {
			h.wanted[a] = 0
		}
	}
}

// answer says whether one of the servers answers for others. If none is known, or if they count as dead,
// the question is whether any server does.
func (h *hosts) answer(servers []netip.Addr, dead bool, now int64) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, a := range servers {
		if h.wanted[a] >= now-hostAnswers {
			return true
		}
	}
	return (len(servers) == 0 || dead) && h.answered >= now-hostAnswers
}

// addressIn is the address in "name/address", which may have a reason behind it.
func addressIn(server string) (netip.Addr, bool) {
	server, _, _ = strings.Cut(server, ": ")
	_, text, _ := strings.Cut(server, "/")
	a, err := netip.ParseAddr(text)
	return a, err == nil
}

func addressesIn(servers []string) (list []netip.Addr) {
	for _, s := range servers {
		if a, ok := addressIn(s); ok {
			list = append(list, a)
		}
	}
	return list
}
