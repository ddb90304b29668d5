package dnscheck

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/miekg/dns"

	"authd/internal/dnscheck/dnsprobe"
	"authd/state"
	"authd/test/testnet"
)

// The operator's resolver and firewall must not be held against the customer.
func TestCheckStartsAtTLD(t *testing.T) {
	const resolver, tld, current, former, private = "192.0.2.1", "192.0.2.2", "192.0.2.3", "192.0.2.4", "10.1.1.1"
	const soa = " 60 SOA ns.test. hostmaster.test. 1 60 60 60 60"
	st, d := newTestDomain(t)
	key := d.CustomerRecords()[0]
	delegation := func(address string) []string {
		return []string{
			"test." + soa, "test. 60 NS ns.test.", "ns.test. 60 A " + tld,
			"customer.test. 60 NS ns.customer.test.", "ns.customer.test. 60 A " + address,
		}
	}
	for name, tt := range map[string]struct {
		cached, glue string
		silent       []string
		want         string // the advice for the servers or the first key
	}{
		"stale resolver":     {former, current, nil, ""},
		"stale records":      {current, former, nil, "record-missing"},
		"internal view":      {private, current, nil, ""},
		"private server":     {private, private, nil, "nameservers-unreachable"},
		"silent customer":    {current, current, []string{current}, "nameservers-unreachable"},
		"silent TLD":         {current, current, []string{tld}, ""},
		"firewall":           {current, current, []string{tld, current}, "blind"},
		"resolvers are down": {current, current, []string{resolver}, "blind"},
	} {
		recordsByServer := map[string][]string{
			resolver: append(delegation(tt.cached), "customer.test."+soa),
			tld:      delegation(tt.glue),
			current:  {"customer.test." + soa, key.Owner.String() + " 60 CNAME " + key.Value},
			former:   {"customer.test." + soa},
		}
		synctest.Test(t, func(t *testing.T) {
			prober, err := dnsprobe.New(dnsprobe.Config{
				Resolvers:       []netip.AddrPort{netip.MustParseAddrPort(resolver + ":53")},
				AllowedNetworks: []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")},
				Exchange: func(_ context.Context, _ string, q *dns.Msg, to netip.AddrPort) (*dns.Msg, error) {
					if slices.Contains(tt.silent, to.Addr().String()) {
						return nil, errors.New("timeout")
					}
					m := new(dns.Msg).SetReply(q)
					testnet.AuthoritativeHandler(recordsByServer[to.Addr().String()]...)(m, q.Question[0], false)
					return m, nil
				},
			})
			if err != nil {
				t.Fatal(err)
			}
			check, err := Check(t.Context(), prober, st, d, state.ID{})
			if err != nil {
				t.Fatal(err)
			}
			got := "blind"
			if !check.Blind {
				got = check.Findings[min(1, len(check.Findings)-1)].Advice.Code
			}
			if got != tt.want {
				t.Errorf("%s: Check() = %+v, want %q", name, check, tt.want)
			}
		})
	}
}

// checkWithResponses checks a pending domain whose records are right. edit may change each response
// of a name server. It returns the advice for the servers or the first key, or "blind".
func checkWithResponses(t *testing.T, edit func(query, response *dns.Msg, isTLD bool)) (advice string, queries int) {
	const resolver, tld, customer = "192.0.2.1", "192.0.2.2", "192.0.2.3"
	const soa = " 60 SOA ns.test. hostmaster.test. 1 60 60 60 60"
	st, d := newTestDomain(t)
	key := d.CustomerRecords()[0]
	delegation := []string{
		"test." + soa, "test. 60 NS ns.test.", "ns.test. 60 A " + tld,
		"customer.test. 60 NS ns.customer.test.", "ns.customer.test. 60 A " + customer,
	}
	recordsByServer := map[string][]string{
		resolver: append(delegation, "customer.test."+soa),
		tld:      delegation,
		customer: {"customer.test." + soa, key.Owner.String() + " 60 CNAME " + key.Value},
	}
	synctest.Test(t, func(t *testing.T) {
		prober, err := dnsprobe.New(dnsprobe.Config{
			Resolvers:       []netip.AddrPort{netip.MustParseAddrPort(resolver + ":53")},
			AllowedNetworks: []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")},
			Exchange: func(_ context.Context, _ string, q *dns.Msg, to netip.AddrPort) (*dns.Msg, error) {
				m := new(dns.Msg).SetReply(q)
				testnet.AuthoritativeHandler(recordsByServer[to.Addr().String()]...)(m, q.Question[0], false)
				if to.Addr().String() != resolver {
					edit(q, m, to.Addr().String() == tld)
				}
				return m, nil
			},
		})
		if err != nil {
			t.Fatal(err)
		}
		ctx, budget := dnsprobe.WithQueryBudget(t.Context(), dnsprobe.PriorityProvenInteractive)
		defer budget.Release()
		check, err := Check(ctx, prober, st, d, state.ID{})
		if err != nil {
			t.Fatal(err)
		}
		advice, queries = "blind", budget.QueriesUsed()
		if !check.Blind {
			advice = check.Findings[min(1, len(check.Findings)-1)].Advice.Code
		}
	})
	return advice, queries
}

// A resolver's responses are the operator's fault only if they also come from the top-level domain.
func TestCheckBlamesInterceptedQueriesOnOperator(t *testing.T) {
	for name, tt := range map[string]struct {
		tld, customer bool // a resolver answers
		want          string
	}{
		"router":                  {true, true, "blind"},
		"customer names resolver": {false, true, "nameservers-unreachable"},
		"TLD offers recursion":    {true, false, ""},
	} {
		got, _ := checkWithResponses(t, func(_, m *dns.Msg, isTLD bool) {
			if isTLD && tt.tld || !isTLD && tt.customer {
				m.Authoritative, m.RecursionAvailable = false, true
			}
		})
		if got != tt.want {
			t.Errorf("%s: Check() = %q, want %q", name, got, tt.want)
		}
	}
}

func TestCheckRepeatsQueryWithoutEDNS(t *testing.T) {
	_, usual := checkWithResponses(t, func(_, _ *dns.Msg, _ bool) {})
	for want, rejectsAll := range map[string]bool{"": false, "nameservers-unreachable": true} {
		got, queries := checkWithResponses(t, func(q, m *dns.Msg, isTLD bool) {
			if !isTLD && (rejectsAll || q.IsEdns0() != nil) {
				*m = dns.Msg{MsgHdr: dns.MsgHdr{Id: q.Id, Response: true, Rcode: dns.RcodeFormatError}}
			}
		})
		if got != want {
			t.Errorf("server rejects all queries = %t: Check() = %q, want %q", rejectsAll, got, want)
		}
		// One more finds out, and each of the two that ask for signatures is repeated.
		if !rejectsAll && queries > usual+3 {
			t.Errorf("Check() sent %d queries, want at most %d", queries, usual+3)
		}
	}
}
