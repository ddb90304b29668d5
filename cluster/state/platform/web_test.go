package platform

import (
	"net/netip"
	"testing"

	"authd/cluster/state/apply"
	"authd/cluster/state/nodes"
	"authd/zone"
)

func TestSetupAndAPIHostsResolveToNodes(t *testing.T) {
	f := newFixture(t)
	s := f.cfg.Settings()
	expect := func(step, owner string, typ zone.Type, want string) {
		t.Helper()
		if got := f.lookup("p-dns.test", owner, typ); got != want {
			t.Errorf("%s: records of %s = %q, want %q", step, owner, got, want)
		}
	}
	expect("without a CA", "api.p-dns.test", zone.TypeA, "")
	s.ACMEDirectoryURL = "https://ca.example/directory"
	f.MustApply(s)
	for _, host := range []string{"setup.p-dns.test", "api.p-dns.test"} {
		expect("with two name servers", host, zone.TypeA, "192.0.2.53 198.51.100.53")
		expect("with two name servers", host, zone.TypeAAAA, "2001:db8::53")
	}
	f.MustApply(PutNameServer{Label: "ns2", Addresses: mustAddresses("192.0.2.53")})
	expect("two name servers with one address", "api.p-dns.test", zone.TypeA, "192.0.2.53")
	f.MustApply(putRecordsCommand{mustName("p-dns.test"), []zone.RRset{
		{Owner: mustName("setup.p-dns.test"), Type: zone.TypeA, TTL: 300, Data: [][]byte{{192, 0, 2, 80}}},
		{Owner: mustName("api.p-dns.test"), Type: zone.TypeTXT, TTL: 300, Data: [][]byte{[]byte("\x04text")}},
	}})
	expect("an operator's address", "setup.p-dns.test", zone.TypeA, "192.0.2.80")
	expect("an operator's address", "setup.p-dns.test", zone.TypeAAAA, "")
	expect("an operator's TXT record", "api.p-dns.test", zone.TypeA, "192.0.2.53")
	f.checkSnapshotRoundTrip()
	s.ACMEDirectoryURL = ""
	f.MustApply(s)
	expect("without a CA again", "api.p-dns.test", zone.TypeA, "")
	expect("without a CA again", "setup.p-dns.test", zone.TypeA, "192.0.2.80")
}

func TestSecondaryCannotUseSetupOrAPIHostName(t *testing.T) {
	f := newFixture(t)
	secret := &nodes.Secret{Name: SecondarySecretName("api"), Sealed: make([]byte, 64)}
	f.MustReject(PutSecondary{Name: "api", Addresses: []netip.Addr{netip.MustParseAddr("203.0.113.1")}, Secret: secret}, apply.KindInvalid, "name", "addresses of the nodes")
}
