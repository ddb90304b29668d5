package platform_test

import (
	"net/http"
	"net/netip"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
)

// An operator who wants to remove a dead name server may mistakenly name the working one.
func TestCannotDeleteLastReachableNameServer(t *testing.T) {
	env := newTestEnv(t)
	broken := netip.MustParseAddr("2001:db8::54") // only one of ns2's two addresses
	env.MustDo(http.StatusOK, "PATCH", "/v1/nameservers/ns2", `{"addresses":["192.0.2.54","2001:db8::54"]}`)
	env.UnreachableAddrs = []netip.Addr{netip.MustParseAddr("192.0.2.53"), netip.MustParseAddr("2001:db8::53"), broken}
	if resp := env.Do("DELETE", "/v1/nameservers/ns2", ""); resp.Code != http.StatusConflict || !strings.Contains(resp.Problem.Detail, "ns2 is the only reachable name server") {
		t.Errorf("DELETE ns2 = %d %s, want 409 because it is the only reachable server", resp.Code, resp.Body)
	}
	env.MustDo(http.StatusNoContent, "DELETE", "/v1/nameservers/ns1", "")
}

// A typo in a name server's address is rejected. Existing addresses are not probed again, and force
// skips the check.
func TestNameServerMustAnswerAtNewAddress(t *testing.T) {
	env := newTestEnv(t)
	env.UnreachableAddrs = []netip.Addr{netip.MustParseAddr("192.0.2.35"), netip.MustParseAddr("192.0.2.53")}
	const typo = `{"addresses":["192.0.2.35","2001:db8::53"]}`
	resp := env.Do("PATCH", "/v1/nameservers/ns1", typo)
	if resp.Code != http.StatusUnprocessableEntity || resp.Problem.Field != "addresses" || !strings.Contains(resp.Problem.Detail, "no name server answers at 192.0.2.35") {
		t.Fatalf("PATCH with an unreachable address = %d %s, want 422 naming the address", resp.Code, resp.Body)
	}
	if s := servertest.Decode[api.NameServer](env, env.MustDo(http.StatusOK, "GET", "/v1/nameservers/ns1", "")); s.Addresses[0] != "192.0.2.53" {
		t.Errorf("addresses after the rejected PATCH = %v, want 192.0.2.53 first", s.Addresses)
	}
	env.MustDo(http.StatusOK, "PATCH", "/v1/nameservers/ns1", `{"addresses":["192.0.2.53"]}`)
	env.MustDo(http.StatusOK, "PATCH", "/v1/nameservers/ns1?force=true", typo)
}

func TestFirstTwoZonesDefaultToCustomerUse(t *testing.T) {
	env := newTestEnv(t)
	for _, c := range []struct {
		zone, body       string
		wantForCustomers bool
	}{
		{"2.0.192.in-addr.arpa", `{}`, false},
		{"p-dns.test", `{}`, true}, // the existing first zone
		{"q-dns.test", `{}`, true},
		{"old.test", `{}`, false},
		{"more.test", `{"used_for_new_domains":true}`, true},
		{"more.test", `{"contact":"dns@more.test"}`, true}, // keeps its setting
		{"q-dns.test", `{"used_for_new_domains":false}`, false},
	} {
		if z := servertest.Decode[api.Zone](env, env.MustDo(http.StatusOK, "PATCH", "/v1/zones/"+c.zone, c.body)); z.UsedForNewDomains != c.wantForCustomers {
			t.Errorf("PUT %s %s: UsedForNewDomains = %t, want %t", c.zone, c.body, z.UsedForNewDomains, c.wantForCustomers)
		}
	}
}
