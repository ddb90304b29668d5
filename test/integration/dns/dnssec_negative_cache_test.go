package dns

import (
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"authd/api"
	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// TestFirstKeyWaitsForAggressiveNSECCaches uses customer zones that Knot signs with NSEC. Before a
// customer delegates a name, a validating resolver has cached an NSEC record from which it infers
// that the name does not exist (RFC 8198). The domain's first key must not sign until that record
// has expired.
func TestFirstKeyWaitsForAggressiveNSECCaches(t *testing.T) {
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	l.Setenv("AUTHD_LAB_CLOCK", filepath.Join(l.Dir, "clock"))
	env := testbed.StartCluster(l, testbed.Build(l, "lab"))
	for i := range 2 {
		address := fmt.Sprintf("192.0.2.3%d", i+1)
		testbed.StartRelay(env.Lab, env.DNSAddr(i+1), address)
		env.Request(1, "PATCH", fmt.Sprintf("/v1/nameservers/ns%d?force=true", i+1),
			map[string]any{"addresses": []string{address}}, nil)
	}
	env.AddPoolsAndTenant("default")
	customers, resolver := startSignedCustomerZones(env, "shop", "plain")
	env.RestartWithResolver()
	env.Request(1, "PATCH", "/v1/settings", map[string]any{"verification_disabled": false}, nil)

	trusted := env.AddDomain("send.shop.test", "delegated")
	plain := env.AddDomain("send.plain.test", "delegated")
	for zone, d := range map[string]api.Domain{"shop.test.": trusted, "plain.test.": plain} {
		if err := customers.UpdateZone(zone, signedCustomerRecords+testbed.CustomerRecords(d)); err != nil {
			t.Fatal(err)
		}
		env.Eventually(testbed.Timeout, "the new records of "+zone, func() error {
			r, err := testbed.Query("udp", "192.0.2.21:53", d.Name, dns.TypeNS)
			if err == nil && len(r.Ns) == 0 {
				err = errors.New("name is not delegated yet")
			}
			return err
		})
		env.VerifyDomain(d.ID, api.DomainVerified)
	}

	// This zone has no chain of trust, so its key signs immediately.
	env.WaitForActiveKey(plain.Name)
	if r, err := testbed.Query("udp", testbed.ResolverAddress, "_domainkey."+trusted.Name, dns.TypeTXT); err != nil ||
		r.Rcode != dns.RcodeNameError {
		t.Fatalf("query for the new name = %v, %v; want NXDOMAIN from the resolver's cache", r, err)
	}
	until := fetchRecordsVisibleAt(env, trusted.Name)
	if wait := time.Until(until); wait < 4*time.Minute || wait > 10*time.Minute {
		t.Errorf("key waits for %s, want 4m to 10m for a negative TTL of 5m", wait)
	}
	checkKeyWaitDeadlineShown(env, trusted.Name, until)

	env.WriteFile("clock", "600")
	name := env.WaitForActiveKey(trusted.Name)
	if err := resolver.FlushZone("shop.test"); err != nil {
		// Simulate the expiry of the cached NSEC records.
		t.Fatal(err)
	}
	if texts, err := testbed.LookupTXT(name); err != nil || len(texts) != 1 {
		t.Errorf("lookupTXT(%s) = %q, %v; want one record", name, texts, err)
	}
	env.WaitForReplication(1, 2, 3)
	if d := fetchRecordsVisibleAt(env, trusted.Name); !d.IsZero() {
		t.Errorf("until = %s after the caches expired, want it unset", d)
	}
}

// signedCustomerRecords are the records of a customer's zone before the customer joins the
// platform.
const signedCustomerRecords = "@ NS ns1\nns1 A 192.0.2.21\nwww A 192.0.2.80\n"

// startSignedCustomerZones serves a signed zone below test for each name, with a DS record for the
// first zone only. It also starts a validating resolver and primes its cache with NSEC records of
// every zone.
func startSignedCustomerZones(env *testbed.Cluster, names ...string) (*testnet.Knot, *testnet.Unbound) {
	env.Helper()
	zones := map[string]string{}
	delegations := testbed.NSRecords("p-dns", []string{"ns1.p-dns", "ns2.p-dns"}) +
		"@ NS a.nic\na.nic A 192.0.2.11\nns1.p-dns A 192.0.2.31\nns2.p-dns A 192.0.2.32\n"
	var signed []string
	for _, name := range names {
		zones[name+".test."] = signedCustomerRecords
		signed = append(signed, name+".test.")
		delegations += fmt.Sprintf("%[1]s NS ns1.%[1]s\nns1.%[1]s A 192.0.2.21\n", name)
	}
	customers := env.StartKnot("customers", []string{"192.0.2.21"}, zones, signed...)
	key := waitForDNSKEY(env, "192.0.2.21:53", signed[0])
	delegations += key.ToDS(dns.SHA256).String() + "\n"
	env.StartKnot("root", []string{"192.0.2.10"},
		map[string]string{".": "@ NS a.root.\na.root. A 192.0.2.10\ntest. NS a.nic.test.\na.nic.test. A 192.0.2.11\n"})
	env.StartKnot("test", []string{"192.0.2.11"}, map[string]string{"test.": delegations}, "test.")
	resolver := env.StartUnbound("192.0.2.100",
		". NS a.root.\na.root. A 192.0.2.10\n", waitForDNSKEY(env, "192.0.2.11:53", "test.").String())
	for _, zone := range signed {
		r, err := testbed.Query("udp", testbed.ResolverAddress, "sender."+zone, dns.TypeA)
		if err != nil || r.Rcode != dns.RcodeNameError {
			env.Fatalf("query for a nonexistent name in %s = %v, %v; want NXDOMAIN", zone, r, err)
		}
	}
	return customers, resolver
}

// waitForDNSKEY waits until server publishes a DNSKEY record at apex, and returns the first one.
func waitForDNSKEY(env *testbed.Cluster, server, apex string) (key *dns.DNSKEY) {
	env.Helper()
	env.Eventually(testbed.Timeout, "the DNSKEY of "+apex, func() error {
		r, err := testbed.Query("tcp", server, apex, dns.TypeDNSKEY)
		if err != nil || len(r.Answer) == 0 {
			return fmt.Errorf("DNSKEY query = %v, %v; want an answer", r, err)
		}
		key = r.Answer[0].(*dns.DNSKEY)
		return nil
	})
	return key
}

// fetchRecordsVisibleAt returns the time until which, according to the API, receivers may not find
// the domain's records. It returns the zero time if they can find them now.
func fetchRecordsVisibleAt(env *testbed.Cluster, domain string) time.Time {
	env.Helper()
	var d api.Domain
	env.Request(2, "GET", "/v1/domains/"+domain, nil, &d)
	if d.CanSend || d.Problems[0].Until == nil {
		return time.Time{}
	}
	return *d.Problems[0].Until
}

// checkKeyWaitDeadlineShown checks that the CLI and the setup page both show until when the
// domain's key waits.
func checkKeyWaitDeadlineShown(env *testbed.Cluster, domain string, until time.Time) {
	env.Helper()
	timestamp := until.UTC().Format(time.RFC3339)
	for _, command := range [][]string{
		{"domain", "show", domain},
		{"domain", "verify", domain},
		{"mail", "check", "news@" + domain},
	} {
		if out, _ := env.TryCLI(1, command...); !strings.Contains(out, timestamp) {
			// The command may fail, because the domain is not ready.
			env.Errorf("output of authd %s does not contain %s:\n%s", strings.Join(command, " "), timestamp, out)
		}
	}
	var link struct{ Secret string }
	env.Request(1, "POST", "/v1/domains/"+domain+"/setup-links", map[string]any{}, &link)
	// Port 8311 serves the web pages of node 1.
	resp, err := env.Client.Get("https://127.0.0.1:8311/s/" + link.Secret)
	if err != nil {
		env.Fatal(err)
	}
	defer resp.Body.Close()
	page, err := io.ReadAll(resp.Body)
	if err != nil || !strings.Contains(string(page), `datetime="`+timestamp) ||
		!strings.Contains(string(page), "is not ready yet") {
		env.Errorf("setup page does not explain the wait until %s (error: %v):\n%s", timestamp, err, page)
	}
}
