package dnsprobe

import (
	"context"
	"errors"

	"github.com/miekg/dns"

	"authd/zone"
)

// Lookup resolves q through the recursive resolvers and returns what a mail receiver would see. An
// error means that the result is unknown, because the resolvers did not respond or failed to
// resolve the name.
func (p *Prober) Lookup(ctx context.Context, q zone.Question) (ServerView, error) {
	m, err := p.queryResolvers(ctx, query{name: q.Name, qtype: uint16(q.Type)})
	if err != nil {
		return ServerView{}, err
	}
	m.Authoritative = true // treat the resolver as authoritative for all names
	a := responseParser{Question: q, apex: zone.Root, prober: p}.parse(m)
	switch {
	// Some resolvers omit the SOA record from a negative answer at the end of an alias chain.
	case a.nextHop == nil:
	case m.Rcode == dns.RcodeNameError:
		a.view.Outcome = OutcomeNXDomain
	case !m.RecursionAvailable || a.nextHop.childZone != "":
		return ServerView{}, errors.New("server is not a recursive resolver")
	default:
		a.view.Outcome = OutcomeNoData
	}
	return a.view, a.err
}
