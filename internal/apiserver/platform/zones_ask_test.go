package platform_test

import (
	"net/http"
	"net/netip"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
)

// An operator who wants to remove a dead name server may type the name of the other one.
func TestTheLastNameServerThatAnswersStays(t *testing.T) {
	h := newHouse(t)
	broken := netip.MustParseAddr("2001:db8::54") // only one of its addresses
	h.MustDo(http.StatusOK, "PUT", "/v1/servers/ns2", `{"addresses":["192.0.2.54","2001:db8::54"]}`)
	h.UnreachableAddrs = []netip.Addr{netip.MustParseAddr("192.0.2.53"), netip.MustParseAddr("2001:db8::53"), broken}
	if a := h.Do("DELETE", "/v1/servers/ns2", ""); a.Code != http.StatusConflict || !strings.Contains(a.Problem.Detail, "ns2 is the only name server that answers resolvers") {
		t.Errorf("%d %s", a.Code, a.Body)
	}
	h.MustDo(http.StatusNoContent, "DELETE", "/v1/servers/ns1", "")
}

// A typing error in a name server's address is refused. Addresses that it has already are not asked again, and an
// operator who knows better says so.
func TestANameServerMustAnswerAtItsNewAddress(t *testing.T) {
	h := newHouse(t)
	h.UnreachableAddrs = []netip.Addr{netip.MustParseAddr("192.0.2.35"), netip.MustParseAddr("192.0.2.53")}
	const typo = `{"addresses":["192.0.2.35","2001:db8::53"]}`
	a := h.Do("PUT", "/v1/servers/ns1", typo)
	if a.Code != http.StatusUnprocessableEntity || a.Problem.Field != "addresses" || !strings.Contains(a.Problem.Detail, "no name server answers at 192.0.2.35") {
		t.Fatalf("%d %s", a.Code, a.Body)
	}
	if s := servertest.Decode[api.NameServer](h, h.MustDo(http.StatusOK, "GET", "/v1/servers/ns1", "")); s.Addresses[0] != "192.0.2.53" {
		t.Errorf("it has %v all the same", s.Addresses)
	}
	h.MustDo(http.StatusOK, "PUT", "/v1/servers/ns1", `{"addresses":["192.0.2.53"]}`)
	h.MustDo(http.StatusOK, "PUT", "/v1/servers/ns1?force=true", typo)
}

func TestTheFirstTwoZonesAreForCustomers(t *testing.T) {
	h := newHouse(t)
	for _, c := range []struct {
		zone, body string
		customers  bool
	}{
		{"2.0.192.in-addr.arpa", `{}`, false},
		{"p-dns.test", `{}`, true}, // the first one is there
		{"q-dns.test", `{}`, true},
		{"old.test", `{}`, false},
		{"more.test", `{"customers":true}`, true},
		{"more.test", `{"contact":"dns@more.test"}`, true}, // as it was
		{"q-dns.test", `{"customers":false}`, false},
	} {
		if z := servertest.Decode[api.Zone](h, h.MustDo(http.StatusOK, "PUT", "/v1/zones/"+c.zone, c.body)); z.ForCustomers != c.customers {
			t.Errorf("%s with %s: %t", c.zone, c.body, z.ForCustomers)
		}
	}
}
