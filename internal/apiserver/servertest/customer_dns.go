package servertest

import (
	"cmp"
	"context"
	"time"

	"authd/internal/dnscheck/dnsprobe"
	"authd/zone"
	"authd/zone/dnsdata"
)

// A FakeCustomerDNS is a fake prober whose fields determine what the customers' name servers
// answer.
type FakeCustomerDNS struct {
	NS  []dnsdata.Name // the answer to every NS query
	Err error          // if not nil, no name server responds
	// Blocked makes the top-level domains silent too, as a firewall around the node does.
	Blocked bool
	// Zone is the zone that answers. It defaults to the last two labels of the name.
	Zone dnsdata.Name
	// ApexDelegated makes the NS query for the registered domain succeed despite Err, as if the
	// customer had delegated the whole domain to NS.
	ApexDelegated bool
	// RespondingServer is the name of the responding server. It defaults to one of an unknown
	// provider.
	RespondingServer string
	// CNAMEs maps names, which may be wildcards, to their targets.
	CNAMEs map[string]string
	// MX, if not empty, is the mail exchanger of every name.
	MX dnsdata.Name
	// TXT, if not nil, returns the TXT records of a name.
	TXT func(name string) []string
	// ResolvedTXT maps names to the TXT record that a resolver finds despite Err.
	ResolvedTXT map[string]string
	// CNAMETargetsUnreachable makes every name a CNAME whose target does not respond.
	CNAMETargetsUnreachable bool
}

// StartAtTLD returns ctx, with an error if d.Blocked is set.
func (d *FakeCustomerDNS) StartAtTLD(
	ctx context.Context, _ dnsprobe.Requester, _ dnsdata.Name,
) (context.Context, error) {
	if d.Blocked {
		return ctx, dnsprobe.ErrTLDUnreachable
	}
	return ctx, nil
}

// Trace answers each question from the fields of d.
func (d *FakeCustomerDNS) Trace(_ context.Context, r dnsprobe.TraceRequest) ([]dnsprobe.Trace, error) {
	traces := make([]dnsprobe.Trace, len(r.Questions))
	for i, q := range r.Questions {
		t := &traces[i]
		t.Question, t.Zone = q, q.Name.Suffix(2)
		if d.Zone != "" {
			t.Zone = d.Zone
		}
		if d.Blocked {
			continue
		}
		if d.Err != nil && !(d.ApexDelegated && q.Type == dnsdata.TypeNS && q.Name.NumLabels() == 2) {
			t.ServerFailures = []string{d.Err.Error()}
			continue
		}
		v := dnsprobe.ServerView{
			Server:  cmp.Or(d.RespondingServer, "a.nic.example") + "/192.0.2.1",
			Outcome: dnsprobe.OutcomeNXDomain,
			TTL:     300,
		}
		if target := cmp.Or(d.CNAMEs[q.Name.Host()], d.CNAMEs["*."+q.Name.Parent().Host()]); target != "" {
			v.Aliases = []dnsdata.Name{MustName(target)}
			v.Outcome = dnsprobe.OutcomeUnqueriedZone
			v.FromWildcardOrDNAME = d.CNAMEs[q.Name.Host()] == ""
		}
		if q.Type == dnsdata.TypeNS {
			for _, n := range d.NS {
				v.Outcome = dnsprobe.OutcomeRecords
				v.Records = append(v.Records, dnsprobe.RR{Type: q.Type, TargetName: n, Value: n.String()})
			}
		}
		if q.Type == dnsdata.TypeMX && d.MX != "" {
			v.Outcome = dnsprobe.OutcomeRecords
			v.Records = []dnsprobe.RR{{Type: q.Type, TargetName: d.MX, Value: "10 " + d.MX.String()}}
		}
		var texts []string
		if d.TXT != nil {
			texts = d.TXT(q.Name.Host())
		}
		if v.Outcome == dnsprobe.OutcomeNXDomain && len(texts) > 0 {
			v.Outcome = dnsprobe.OutcomeNoData // the name exists
		}
		if q.Type == dnsdata.TypeTXT {
			for _, text := range texts {
				v.Outcome = dnsprobe.OutcomeRecords
				v.Records = append(v.Records, dnsprobe.RR{Type: q.Type, TXTStrings: []string{text}})
			}
		}
		if d.CNAMETargetsUnreachable {
			v.Aliases = []dnsdata.Name{MustName("silent.example")}
			v.Outcome = dnsprobe.OutcomeUnknown
			v.Records = nil
		}
		t.Views = []dnsprobe.ServerView{v}
	}
	return traces, nil
}

// ZoneCuts returns no zone cuts, and d.Err.
func (d *FakeCustomerDNS) ZoneCuts(
	context.Context, dnsprobe.Requester, dnsdata.Name, dnsdata.Name,
) ([]dnsdata.Name, error) {
	return nil, d.Err
}

// IsBogus returns false and d.Err.
func (d *FakeCustomerDNS) IsBogus(context.Context, zone.Question) (bool, error) { return false, d.Err }

// ResolveTXT answers from d.ResolvedTXT.
func (d *FakeCustomerDNS) ResolveTXT(_ context.Context, name dnsdata.Name) []dnsprobe.RR {
	if text, ok := d.ResolvedTXT[name.Host()]; ok {
		return []dnsprobe.RR{{Type: dnsdata.TypeTXT, TXTStrings: []string{text}}}
	}
	return nil
}

// NSECDenialTTL always returns zero.
func (*FakeCustomerDNS) NSECDenialTTL(context.Context,
	dnsprobe.Requester, dnsdata.Name, dnsdata.Name) (time.Duration, error) {
	return 0, nil
}
