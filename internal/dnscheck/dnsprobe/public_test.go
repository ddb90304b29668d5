package dnsprobe

import (
	"errors"
	"net/netip"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/miekg/dns"

	"authd/zone"
)

func TestIsPublicAddr(t *testing.T) {
	for text, want := range map[string]bool{
		"1.1.1.1": true, "192.31.196.1": true, "100.63.255.255": true,
		"100.128.0.0": true, "172.32.0.1": true, "223.255.255.255": true,
		"2606:4700::1": true, "2a00:1450::1": true, "2001:200::1": true,
		"::ffff:1.1.1.1": true, "64:ff9b::101:101": true, "2002:101:101::1": true,

		"127.0.0.1": false, "127.255.255.254": false, "0.0.0.0": false, "0.1.2.3": false,
		"10.0.0.1": false, "172.16.0.1": false, "172.31.255.255": false, "192.168.1.1": false, "169.254.169.254": false,
		"100.64.0.1": false, "100.127.255.255": false, "192.0.0.8": false,
		"192.0.2.1": false, "198.18.0.1": false, "198.19.255.255": false,
		"224.0.0.251": false, "239.1.1.1": false, "240.0.0.1": false, "255.255.255.255": false,

		"::": false, "::1": false, "fe80::1": false, "fe80::1%eth0": false,
		"fec0::1": false, "fc00::1": false, "fd00:ec2::254": false,
		"ff02::fb": false, "2001:db8::1": false, "3fff::1": false, "100::1": false, "4000::1": false, "2001::1": false, // Teredo

		"::ffff:127.0.0.1": false, "::ffff:10.0.0.1": false, "::127.0.0.1": false, // IPv4-mapped and IPv4-compatible
		"64:ff9b::7f00:1": false, "64:ff9b::a00:1": false, "64:ff9b:1::101:101": false, // NAT64
		"2002:7f00:1::1": false, "2002:a9fe:a9fe::1": false, // 6to4
	} {
		if got := IsPublicAddr(netip.MustParseAddr(text)); got != want {
			t.Errorf("IsPublicAddr(%s) = %t, want %t", text, got, want)
		}
	}
	if IsPublicAddr(netip.Addr{}) {
		t.Error("IsPublicAddr(zero address) = true, want false")
	}
}

// A zone's NS records can point to any address, including one in the node's own network.
func TestPrivateAddressesAreNeverQueried(t *testing.T) {
	var queries atomic.Int64
	w := startServers(t, map[string]handler{
		"127.0.0.1": resolverHandler("customer.test. 60 IN NS a.dns.test.", "customer.test. 60 IN NS b.dns.test.",
			"a.dns.test. 60 IN A 127.0.0.2", "b.dns.test. 60 IN A 10.0.0.1"),
		"127.0.0.2": func(m *dns.Msg, q dns.Question, tcp bool) { queries.Add(1); m.Authoritative = true },
	})
	p := w.newProber(func(c *Config) { c.AllowedNetworks = nil })
	got := mustTrace(t, p, TraceRequest{Questions: []zone.Question{mustQuestion("TXT send.customer.test")}})[0]
	if len(got.Views) != 0 || !slices.Equal(got.ServerFailures, []string{errNotPublic.Error()}) {
		t.Errorf("Trace() views = %q, failures = %q, want only errNotPublic", got.viewSummaries(), got.ServerFailures)
	}
	if cuts, err := p.ZoneCuts(t.Context(), Requester{}, mustName("send.customer.test"),
		mustName("customer.test")); !errors.Is(err, errNotPublic) {
		t.Errorf("ZoneCuts() = %q, %v, want errNotPublic", cuts, err)
	}
	v, err := p.CheckDelegation(t.Context(), mustName("send.customer.test"))
	if err != nil || len(v.Servers) != 2 {
		t.Fatalf("CheckDelegation() = %+v, %v, want 2 servers", v, err)
	}
	if v.Servers[0].QueryProblem != errNotPublic.Error() || v.Servers[1].QueryProblem != errNotPublic.Error() {
		t.Errorf("servers = %+v, want errNotPublic for both", v.Servers)
	}
	if n := queries.Load(); n != 0 {
		t.Errorf("private server received %d queries, want 0", n)
	}
}

// The nodes' resolvers may know names in a private network. An attacker who lists such names as a
// zone's servers must not learn which of them exist.
func TestFailuresHidePrivateServerNames(t *testing.T) {
	w := startServers(t, map[string]handler{
		"127.0.0.1": resolverHandler("there.test. 60 IN NS db.corp.test.",
			"nowhere.test. 60 IN NS no.corp.test.", "db.corp.test. 60 IN A 10.0.0.1",
			"beside.test. 60 IN NS ns.dns.test.", "beside.test. 60 IN NS db.corp.test.",
			"alone.test. 60 IN NS ns.dns.test.", "alone.test. 60 IN NS no.corp.test.",
			"ns.dns.test. 60 IN A 127.0.0.2"),
		"127.0.0.2": func(m *dns.Msg, q dns.Question, tcp bool) { m.Rcode = dns.RcodeRefused },
	})
	p := w.newProber()
	failures := func(name string) []string {
		return mustTrace(t, p,
			TraceRequest{Questions: []zone.Question{mustQuestion("TXT send." + name)}})[0].ServerFailures
	}
	private := failures("there.test")
	nonexistent := failures("nowhere.test")
	if !slices.Equal(private, nonexistent) || !slices.Equal(private, []string{errNotPublic.Error()}) {
		t.Errorf("failures = %q for a private server and %q for a nonexistent one, want errNotPublic for both",
			private, nonexistent)
	}
	private = failures("beside.test")
	nonexistent = failures("alone.test")
	if !slices.Equal(private, nonexistent) || len(private) != 1 {
		t.Errorf("next to a public server, failures = %q for a private server and %q for a nonexistent one, want the same single failure", private, nonexistent)
	}
}
