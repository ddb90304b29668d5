// Package fakedns lets the DNS checks of a simulation reach authd's own answers, as they do for a
// domain inside a delegated one.
package fakedns

import (
	"cmp"
	"context"
	"time"

	"github.com/miekg/dns"

	"authd/internal/dnscheck/dnsprobe"
	"authd/zone"
	"authd/zone/dnsdata"
)

// TraceAtAuthd returns what a prober sees if the delegation of apex leads the NS or DS question
// q to authd. The function serve returns authd's reply to a query in wire format.
func TraceAtAuthd(serve func(query []byte) []byte, apex dnsdata.Name, q zone.Question) dnsprobe.Trace {
	query, err := new(dns.Msg).SetQuestion(q.Name.String(), uint16(q.Type)).Pack()
	var reply dns.Msg
	if err := cmp.Or(err, reply.Unpack(serve(query))); err != nil {
		panic(err)
	}
	trace := dnsprobe.Trace{Question: q, Zone: apex}
	// The customer can give authd's servers any name, and a secondary may have any address.
	v := dnsprobe.ServerView{Server: "ns.unknown.example./203.0.113.53", Outcome: dnsprobe.OutcomeNoData}
	if !reply.Authoritative {
		trace.ServerFailures = []string{v.Server + ": is not authoritative"}
		return trace
	}
	if reply.Rcode == dns.RcodeNameError {
		v.Outcome = dnsprobe.OutcomeNXDomain
	}
	for _, rr := range reply.Ns {
		if soa, ok := rr.(*dns.SOA); ok {
			v.Primary, v.TTL = mustName(soa.Ns), soa.Minttl
		}
	}
	for _, rr := range reply.Answer {
		target := dns.Field(rr, 1)
		v.Outcome = dnsprobe.OutcomeRecords
		v.Authoritative = true
		v.TTL = rr.Header().Ttl
		v.Records = append(v.Records, dnsprobe.RR{Type: q.Type, Value: target, TargetName: mustName(target)})
	}
	trace.Views = []dnsprobe.ServerView{v}
	return trace
}

func mustName(text string) dnsdata.Name {
	n, err := dnsdata.ParseName(text)
	if err != nil {
		panic(err)
	}
	return n
}

// A Delegation is a prober for a customer's DNS that has only one NS record, which leads to authd.
type Delegation struct {
	Apex, Server dnsdata.Name // the record's owner and target
	Authd        *zone.Responder
}

// Trace asks authd about the delegations below d.Apex.
func (d Delegation) Trace(_ context.Context, r dnsprobe.TraceRequest) (traces []dnsprobe.Trace, _ error) {
	serve := func(query []byte) []byte { return d.Authd.Reply(nil, query, true) }
	for _, q := range r.Questions {
		if q.Name.Parent().In(d.Apex) && (q.Type == dnsdata.TypeNS || q.Type == dnsdata.TypeDS) {
			traces = append(traces, TraceAtAuthd(serve, d.Apex, q))
			continue
		}
		v := dnsprobe.ServerView{Server: "ns.provider.example./192.0.2.1", Outcome: dnsprobe.OutcomeNoData}
		if q.Name == d.Apex && q.Type == dnsdata.TypeNS {
			v.Outcome = dnsprobe.OutcomeRecords
			v.Records = []dnsprobe.RR{{Type: q.Type, Value: d.Server.String(), TargetName: d.Server}}
		}
		traces = append(traces, dnsprobe.Trace{Question: q, Zone: d.Apex.Parent(), Views: []dnsprobe.ServerView{v}})
	}
	return traces, nil
}

// StartAtTLD returns ctx.
func (Delegation) StartAtTLD(ctx context.Context, _ dnsprobe.Requester, _ dnsdata.Name) (context.Context, error) {
	return ctx, nil
}

// ZoneCuts returns no zone cuts.
func (Delegation) ZoneCuts(context.Context, dnsprobe.Requester, dnsdata.Name, dnsdata.Name) ([]dnsdata.Name, error) {
	return nil, nil
}

// IsBogus returns false.
func (Delegation) IsBogus(context.Context, zone.Question) (bool, error) { return false, nil }

// ResolveTXT finds nothing.
func (Delegation) ResolveTXT(context.Context, dnsdata.Name) []dnsprobe.RR { return nil }

// NSECDenialTTL returns zero.
func (Delegation) NSECDenialTTL(context.Context, dnsprobe.Requester, dnsdata.Name, dnsdata.Name) (time.Duration, error) {
	return 0, nil
}
