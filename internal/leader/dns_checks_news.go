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
func intersectObservations(first, second state.RecordDNSCheck) state.RecordDNSCheck {
	agreed := second
	agreed.PointsToOtherTenant = first.PointsToOtherTenant && second.PointsToOtherTenant
	agreed.ScopeLabels = min(first.ScopeLabels, second.ScopeLabels)
	agreed.Records = make([]state.ObservedRecord, len(second.Records))
	isFailure := func(r state.ObservedRecord) bool {
		return r.Status == state.StatusMissing || r.Status == state.StatusWrong
	}
	for i := range min(len(first.Records), len(second.Records)) {
		a, b := first.Records[i], second.Records[i]
		if dnscheck.SameObservation(a, b) || isFailure(a) && isFailure(b) {
			agreed.Records[i] = b
		}
	}
	return agreed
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
		checked := CheckedRecord{Answer: r.Answer, Advice: r.Advice, Fix: r.Fix, Status: r.Status(), Name: r.Owner.Host(), Value: r.Value}
		if r.Observed.Status == state.StatusFound {
			checked = CheckedRecord{Status: state.StatusFound, Name: r.Owner.Host(), Value: r.Value}
		}
		s.Records = append(s.Records, checked)
	}
	return s
}

// wrong says whether there is something to tell.
func (s *DNSCheckStatus) hasProblem() bool {
	for _, r := range s.Records {
		if r.Status != state.StatusFound {
			return true
		}
	}
	return len(s.Records) == 0
}

// hosts asks customers' DNS, and notes which servers answer of those that were silent about some
// domain. So a dead domain is told apart from a dead DNS host, and from a dead line of ours.
type trackingProber struct {
	dnscheck.Prober
	now func() time.Time

	mu           sync.Mutex           // guards what follows
	tracked      map[netip.Addr]int64 // when each last answered; 0: it did not
	lastAnswerAt int64                // when any last answered
	isolatedAt   int64                // since when this node has had no answer, and another one had some; 0: it has answers
}

const (
	// maxHosts bounds the servers that are remembered.
	maxTrackedServers = 10_000
	// hostAnswers is for how long an answer shows that a server works, in seconds.
	serverAliveSeconds = 2 * 3600
)

// Trace implements dnscheck.Prober.
func (p *trackingProber) Trace(ctx context.Context, r dnsprobe.TraceRequest) ([]dnsprobe.Trace, error) {
	traces, err := p.Prober.Trace(ctx, r)
	if err != nil {
		return traces, err
	}
	now := p.now().Unix()
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, t := range traces {
		for _, v := range t.Views {
			p.lastAnswerAt, p.isolatedAt = now, 0
			if len(p.tracked) == 0 {
				return traces, nil
			}
			if a, ok := parseServerAddr(v.Server); ok {
				if _, tracked := p.tracked[a]; tracked {
					p.tracked[a] = now
				}
			}
		}
	}
	return traces, nil
}

// answersElsewhere notes that another node has answers where this one has none.
func (p *trackingProber) markIsolated() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.isolatedAt == 0 {
		p.isolatedAt = p.now().Unix()
	}
}

// blindSince is since when that has been so, without any answer to this node; 0: it is not.
func (p *trackingProber) isolatedSince() int64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.isolatedAt
}

// want begins to note whether servers answer.
func (p *trackingProber) trackServers(servers []netip.Addr) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.tracked == nil || len(p.tracked) > maxTrackedServers {
		p.tracked = make(map[netip.Addr]int64)
	}
	for _, a := range servers {
		if _, ok := p.tracked[a]; !ok {
			p.tracked[a] = 0
		}
	}
}

// answer says whether one of the servers answers for others. If none is known, or if they count as dead,
// the question is whether any server does.
func (p *trackingProber) serversAreAlive(servers []netip.Addr, presumedDead bool, now int64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, a := range servers {
		if p.tracked[a] >= now-serverAliveSeconds {
			return true
		}
	}
	return (len(servers) == 0 || presumedDead) && p.lastAnswerAt >= now-serverAliveSeconds
}

// addressIn is the address in "name/address", which may have a reason behind it.
func parseServerAddr(server string) (netip.Addr, bool) {
	server, _, _ = strings.Cut(server, ": ")
	_, text, _ := strings.Cut(server, "/")
	a, err := netip.ParseAddr(text)
	return a, err == nil
}

func parseServerAddrs(servers []string) (list []netip.Addr) {
	for _, s := range servers {
		if a, ok := parseServerAddr(s); ok {
			list = append(list, a)
		}
	}
	return list
}
