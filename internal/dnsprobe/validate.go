package dnsprobe

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/miekg/dns"

	"authd/zone"
)

// Bogus says whether receivers that validate cannot resolve a name although its servers answer:
// a resolver fails, and no longer does with checking disabled (RFC 4035 section 3.2.2). For a
// question for DS records they are what makes it so: authd signs no zone. It fails where no
// resolver answers.
func (p *Prober) IsBogus(ctx context.Context, q zone.Question) (bool, error) {
	err := validateQuestion(q)
	if err == nil && p.isPrivateQuestion(q) {
		err = privateNameError(q.Name)
	}
	if err != nil {
		return false, fmt.Errorf("validating: %w", err)
	}
	if p.config.Stub.zoneOf(q.Name) != "" {
		return false, nil // resolvers do not know it
	}
	bogus, err := p.anyResolver(func(to netip.AddrPort) (bool, error) {
		return p.isBogusAt(ctx, query{to: to, name: q.Name, qtype: uint16(q.Type), recursionDesired: true})
	})
	if err != nil {
		return false, fmt.Errorf("validating %s: %w", q, err)
	}
	return bogus, nil
}

// bogusAt asks one resolver: checking, without checking, and once more, because a failure may
// have been of the moment.
func (p *Prober) isBogusAt(ctx context.Context, c query) (bool, error) {
	for _, c.checkingDisabled = range []bool{false, true, false} {
		m, err := p.exchange(ctx, c)
		if err != nil {
			return false, err
		}
		switch failed := m.Rcode == dns.RcodeServerFailure; {
		case !failed && m.Rcode != dns.RcodeSuccess && m.Rcode != dns.RcodeNameError:
			return false, fmt.Errorf("answers %s", rcodeName(m.Rcode))
		case failed && c.checkingDisabled:
			return false, errors.New("answers SERVFAIL, also without checking signatures")
		case !failed && !c.checkingDisabled:
			return c.qtype == dns.TypeDS && slices.ContainsFunc(m.Answer, func(rr dns.RR) bool { return rr.Header().Rrtype == dns.TypeDS }), nil
		}
	}
	return true, nil
}

// Validates says whether any resolver checks signatures: it says so of Config.Signed. It fails
// where no resolver answers.
func (p *Prober) HasValidatingResolver(ctx context.Context) (bool, error) {
	validates, err := p.anyResolver(func(to netip.AddrPort) (bool, error) {
		m, err := p.exchange(ctx, query{to: to, name: p.config.DNSSECTestName, qtype: dns.TypeSOA, recursionDesired: true})
		return err == nil && m.AuthenticatedData, err
	})
	if err != nil {
		return false, fmt.Errorf("asking whether a resolver validates: %w", err)
	}
	return validates, nil
}

// anyResolver asks one resolver after the other, until one says yes. It fails if none answers.
func (p *Prober) anyResolver(test func(to netip.AddrPort) (bool, error)) (bool, error) {
	resolvers, err := p.Resolvers()
	if err != nil {
		return false, err
	}
	if len(resolvers) == 0 {
		return false, errors.New("no resolver is set")
	}
	var errs []error
	for i, to := range resolvers {
		ok, err := test(to)
		if ok {
			return true, nil
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("resolver %d: %w", i+1, err))
		}
	}
	if len(errs) < len(resolvers) {
		return false, nil
	}
	return false, joinFirstErrors(errs)
}
