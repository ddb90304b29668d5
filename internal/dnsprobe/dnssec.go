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

// IsBogus reports whether validating resolvers cannot resolve q even though its servers answer: a
// resolver returns SERVFAIL, but succeeds with checking disabled (RFC 4035, section 3.2.2). For a
// DS question it also reports true if DS records exist, because authd does not sign zones. It
// returns an error if no resolver answers.
func (p *Prober) IsBogus(ctx context.Context, q zone.Question) (bool, error) {
	err := validateQuestion(q)
	if err == nil && isPrivateQuestion(q) {
		err = privateNameError(q.Name)
	}
	if err != nil {
		return false, fmt.Errorf("check DNSSEC status: %w", err)
	}
	if p.config.Stub.zoneOf(q.Name) != "" {
		return false, nil // resolvers do not know stub zones
	}
	bogus, err := p.anyResolver(func(to netip.AddrPort) (bool, error) {
		return p.isBogusAt(ctx, query{serverAddr: to, name: q.Name, qtype: uint16(q.Type), recursionDesired: true})
	})
	if err != nil {
		return false, fmt.Errorf("check DNSSEC status of %s: %w", q, err)
	}
	return bogus, nil
}

// isBogusAt queries one resolver with validation, then without, and then with validation again in
// case the first failure was transient.
func (p *Prober) isBogusAt(ctx context.Context, c query) (bool, error) {
	for _, c.checkingDisabled = range []bool{false, true, false} {
		m, err := p.exchange(ctx, c)
		if err != nil {
			return false, err
		}
		switch failed := m.Rcode == dns.RcodeServerFailure; {
		case !failed && checkRcode(m) != nil:
			return false, checkRcode(m)
		case failed && c.checkingDisabled:
			return false, errors.New("answers SERVFAIL even with checking disabled")
		case !failed && !c.checkingDisabled:
			return c.qtype == dns.TypeDS && hasDS(m), nil
		}
	}
	return true, nil
}

// HasValidatingResolver reports whether any resolver sets the AD bit in its answer for
// [Config.DNSSECTestName]. It returns an error if no resolver answers.
func (p *Prober) HasValidatingResolver(ctx context.Context) (bool, error) {
	validates, err := p.anyResolver(func(to netip.AddrPort) (bool, error) {
		m, err := p.exchange(ctx, query{
			serverAddr:       to,
			name:             p.config.DNSSECTestName,
			qtype:            dns.TypeSOA,
			recursionDesired: true,
		})
		return err == nil && m.AuthenticatedData, err
	})
	if err != nil {
		return false, fmt.Errorf("check whether resolvers validate: %w", err)
	}
	return validates, nil
}

// anyResolver reports whether test returns true for any resolver, trying them in order. It returns
// an error if test fails for all of them.
func (p *Prober) anyResolver(test func(to netip.AddrPort) (bool, error)) (bool, error) {
	resolvers, err := p.Resolvers()
	if err != nil {
		return false, err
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

func hasDS(m *dns.Msg) bool {
	return slices.ContainsFunc(m.Answer, func(rr dns.RR) bool { return rr.Header().Rrtype == dns.TypeDS })
}
