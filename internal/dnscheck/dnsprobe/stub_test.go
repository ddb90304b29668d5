package dnsprobe

import (
	"net/netip"
	"testing"

	"github.com/miekg/dns"

	"authd/zone/dnsdata"
)

// All queries for a stub zone go to its configured server, and none to a resolver.
func TestStubZonesBypassResolvers(t *testing.T) {
	w := startServers(t, map[string]handler{
		"127.0.0.1": func(m *dns.Msg, q dns.Question, tcp bool) {
			t.Errorf("unexpected resolver query for %s", q.Name)
		},
		"127.0.0.2": authoritativeHandler("customer.test."+soaTextAfterOwner,
			"k1.customer.test. 60 IN CNAME k1.p-dns.example.", "customer.test. 60 IN MX 10 mx.customer.test."),
	})
	p := w.newProber(func(c *Config) {
		c.AllowedNetworks = nil
		c.Stub = Stub{mustName("test"), mustName("ns.host.test"), netip.MustParseAddrPort("127.0.0.2:53")}
	})
	r := TraceRequest{UnqueriedZones: []dnsdata.Name{mustName("p-dns.example")}}
	for _, q := range []string{"TXT k1.customer.test", "NS k2.customer.test", "MX customer.test"} {
		r.Questions = append(r.Questions, mustQuestion(q))
	}
	want := []string{"k1.p-dns.example. → ours", "NXDOMAIN", "records MX 10 mx.customer.test."}
	for i, got := range mustTrace(t, p, r) {
		views := got.viewSummaries()
		if len(views) != 1 || views[0] != want[i] || got.Views[0].Server != "ns.host.test./127.0.0.2" {
			t.Errorf("Trace(%s) views = %q (failures %q), want %q from the stub server",
				got.Question, views, got.ServerFailures, want[i])
		}
	}
	if bogus, err := p.IsBogus(t.Context(), r.Questions[0]); bogus || err != nil {
		t.Errorf("IsBogus() = %t, %v, want false, nil", bogus, err)
	}
	if cuts, err := p.ZoneCuts(t.Context(), Requester{}, mustName("k1.customer.test"),
		mustName("customer.test")); len(cuts) != 0 || err != nil {
		t.Errorf("ZoneCuts() = %v, %v, want none", cuts, err)
	}
}
