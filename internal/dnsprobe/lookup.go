package dnsprobe

import (
	"context"
	"errors"

	"github.com/miekg/dns"

	"authd/zone"
)

// Lookup asks the resolvers, and gives what a receiver of mail gets. An error says that nothing is known: they did not answer, or they
// found no answer.
func (p *Prober) Lookup(ctx context.Context, q zone.Question) (ServerView, error) {
	m, err := p.queryResolvers(ctx, query{name: q.Name, qtype: uint16(q.Type)})
	if err != nil {
		return ServerView{}, err
	}
	m.Authoritative = true // a resolver answers for all names
	a := responseParser{Question: q, apex: zone.Root, prober: p}.parse(m)
	switch { // some resolvers leave out the SOA record that says where the way ends
	case a.next == nil:
	case m.Rcode == dns.RcodeNameError:
		a.view.Outcome = OutcomeNXDomain
	case !m.RecursionAvailable || a.next.zone != "":
		return ServerView{}, errors.New("the server is no resolver: it leaves it to others to answer")
	default:
		a.view.Outcome = OutcomeNoData
	}
	return a.view, a.err
}
