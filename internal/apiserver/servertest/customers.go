package servertest

import (
	"cmp"
	"context"
	"time"

	"authd/internal/dnsprobe"
	"authd/zone"
)

// Customers is a customer's DNS that says what a test wants.
type FakeCustomerDNS struct {
	NS  []zone.Name // to which the customer delegates
	Err error       // nobody answers
	// Replaced: nobody answers, because the whole domain has the name servers in ns.
	ApexDelegated bool
	// Server is who answers; empty: somebody unknown.
	Server string
	// Aliases are the customer's CNAMEs, by name.
	CNAMEs map[string]string
	// MX is the mail host of all names; empty: there is none.
	MX zone.Name
	// Texts are the TXT records of names; nil: there are none.
	TXT func(name string) []string
	// Ends: nobody answers where the CNAMEs lead.
	TargetsUnreachable bool
}

func (d *FakeCustomerDNS) Trace(_ context.Context, r dnsprobe.TraceRequest) ([]dnsprobe.Trace, error) {
	traces := make([]dnsprobe.Trace, len(r.Questions))
	for i, q := range r.Questions {
		t := &traces[i]
		t.Question, t.Zone = q, q.Name
		for t.Zone.NumLabels() > 2 {
			t.Zone = t.Zone.Parent()
		}
		if d.Err != nil && !(d.ApexDelegated && q.Type == zone.TypeNS && q.Name.NumLabels() == 2) {
			t.Failures = []string{d.Err.Error()}
			continue
		}
		v := dnsprobe.ServerView{Server: cmp.Or(d.Server, "a.nic.example") + "/192.0.2.1", Outcome: dnsprobe.OutcomeNXDomain, TTL: 300}
		if target := cmp.Or(d.CNAMEs[q.Name.Host()], d.CNAMEs["*."+q.Name.Parent().Host()]); target != "" {
			v.Aliases, v.Outcome, v.Synthesized = []zone.Name{MustName(target)}, dnsprobe.OutcomeOwnZone, d.CNAMEs[q.Name.Host()] == ""
		}
		if q.Type == zone.TypeNS {
			for _, n := range d.NS {
				v.Outcome, v.Records = dnsprobe.OutcomeRecords, append(v.Records, dnsprobe.RR{Type: q.Type, Name: n, Value: n.String()})
			}
		}
		if q.Type == zone.TypeMX && d.MX != "" {
			v.Outcome, v.Records = dnsprobe.OutcomeRecords, []dnsprobe.RR{{Type: q.Type, Name: d.MX, Value: "10 " + d.MX.String()}}
		}
		if q.Type == zone.TypeTXT && d.TXT != nil {
			for _, text := range d.TXT(q.Name.Host()) {
				v.Outcome, v.Records = dnsprobe.OutcomeRecords, append(v.Records, dnsprobe.RR{Type: q.Type, Strings: []string{text}})
			}
		}
		if d.TargetsUnreachable {
			v.Aliases, v.Outcome, v.Records = []zone.Name{MustName("silent.example")}, dnsprobe.OutcomeUnknown, nil
		}
		t.Views = []dnsprobe.ServerView{v}
	}
	return traces, nil
}

func (d *FakeCustomerDNS) ZoneCuts(context.Context, dnsprobe.Requester, zone.Name, zone.Name) ([]zone.Name, error) {
	return nil, d.Err
}

func (d *FakeCustomerDNS) IsBogus(context.Context, zone.Question) (bool, error) { return false, d.Err }

// Denial implements dnscheck.Prober.
func (*FakeCustomerDNS) NSECDenialTTL(context.Context, dnsprobe.Requester, zone.Name, zone.Name) (time.Duration, error) {
	return 0, nil
}
