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
