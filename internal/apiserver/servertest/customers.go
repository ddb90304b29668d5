package servertest

import (
	"cmp"
	"context"
	"time"

	"authd/internal/dnsprobe"
	"authd/zone"
)

// Customers is a customer's DNS that says what a test wants.
type Customers struct {
	NS  []zone.Name // to which the customer delegates
	Err error       // nobody answers
	// Replaced: nobody answers, because the whole domain has the name servers in ns.
	Replaced bool
	// Server is who answers; empty: somebody unknown.
	Server string
	// Aliases are the customer's CNAMEs, by name.
	Aliases map[string]string
	// MX is the mail host of all names; empty: there is none.
	MX zone.Name
	// Texts are the TXT records of names; nil: there are none.
	Texts func(name string) []string
	// Ends: nobody answers where the CNAMEs lead.
	Ends bool
}

func (p *Customers) Trace(_ context.Context, r dnsprobe.Request) ([]dnsprobe.Trace, error) {
	traces := make([]dnsprobe.Trace, len(r.Questions))
	for i, q := range r.Questions {
		t := &traces[i]
		t.Question, t.Zone = q, q.Name
		for t.Zone.Labels() > 2 {
			t.Zone = t.Zone.Parent()
		}
		if p.Err != nil && !(p.Replaced && q.Type == zone.TypeNS && q.Name.Labels() == 2) {
			t.Silent = []string{p.Err.Error()}
			continue
		}
		v := dnsprobe.View{Server: cmp.Or(p.Server, "a.nic.example") + "/192.0.2.1", Outcome: dnsprobe.NXDomain, TTL: 300}
		if target := cmp.Or(p.Aliases[q.Name.Host()], p.Aliases["*."+q.Name.Parent().Host()]); target != "" {
			v.Aliases, v.Outcome, v.Synthesized = []zone.Name{MustName(target)}, dnsprobe.Ours, p.Aliases[q.Name.Host()] == ""
		}
		if q.Type == zone.TypeNS {
			for _, n := range p.NS {
				v.Outcome, v.Records = dnsprobe.Records, append(v.Records, dnsprobe.RR{Type: q.Type, Name: n, Value: n.String()})
			}
		}
		if q.Type == zone.TypeMX && p.MX != "" {
			v.Outcome, v.Records = dnsprobe.Records, []dnsprobe.RR{{Type: q.Type, Name: p.MX, Value: "10 " + p.MX.String()}}
		}
		if q.Type == zone.TypeTXT && p.Texts != nil {
			for _, text := range p.Texts(q.Name.Host()) {
				v.Outcome, v.Records = dnsprobe.Records, append(v.Records, dnsprobe.RR{Type: q.Type, Strings: []string{text}})
			}
		}
		if p.Ends {
			v.Aliases, v.Outcome, v.Records = []zone.Name{MustName("silent.example")}, dnsprobe.Unknown, nil
		}
		t.Views = []dnsprobe.View{v}
	}
	return traces, nil
}

func (p *Customers) Cuts(context.Context, dnsprobe.Party, zone.Name, zone.Name) ([]zone.Name, error) {
	return nil, p.Err
}

func (p *Customers) Bogus(context.Context, zone.Question) (bool, error) { return false, p.Err }

// Denial implements dnscheck.Prober.
func (*Customers) Denial(context.Context, dnsprobe.Party, zone.Name, zone.Name) (time.Duration, error) {
	return 0, nil
}
