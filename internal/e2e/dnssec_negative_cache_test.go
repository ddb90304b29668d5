package e2e_test

import (
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"authd/zone/zonetest"
)

// TestANewDelegationWaitsForCachesThatDenyIt has customers whose zones Debian's Knot signs with NSEC. Before the customers delegate a
// name, a resolver that validates has learned that there is no such name, without being asked for it (RFC 8198).
func TestFirstKeyWaitsForAggressiveNSECCaches(t *testing.T) {
	l := enterLab(t)
	if l == nil {
		return
	}
	l.Setenv("AUTHD_LAB_CLOCK", filepath.Join(l.dir, "clock"))
	env := &internetEnv{cluster: l.startDev(l.buildAuthd("lab"))}
	for i := range 2 {
		address := fmt.Sprintf("192.0.2.3%d", i+1)
		env.startRelay(&env.queries, "platform", newRelayBackend(env.dnsAddr(i+1)), address)
		env.mustRequest(1, "PUT", fmt.Sprintf("/v1/servers/ns%d?force=true", i+1), map[string]any{"addresses": []string{address}}, nil)
	}
	env.createPoolsAndTenant("default")
	customers, resolver := env.startSignedCustomerZones("shop", "plain")
	env.restartWithLabResolver()
	env.mustRequest(1, "PATCH", "/v1/cluster/settings", map[string]any{"verification_off": false}, nil)

	trusted, plain := env.addDomain("send.shop.test", "delegated"), env.addDomain("send.plain.test", "delegated")
	for zone, d := range map[string]domainResponse{"shop.test.": trusted, "plain.test.": plain} {
		if err := customers.UpdateZone(zone, signedCustomerRecords+d.customerRecords()); err != nil {
			t.Fatal(err)
		}
		env.eventually(labSettleTimeout, "the new records of "+zone, func() error {
			r, err := queryDNS("udp", "192.0.2.21:53", d.Domain, dns.TypeNS)
			if err == nil && len(r.Ns) == 0 {
				err = errors.New("the name is not delegated yet")
			}
			return err
		})
		env.verifyDomain(d.ID, "verified")
	}

	env.activeKeyName(plain.Domain) // no resolver trusts this zone's signatures, so the key signs at once
	if r, err := queryDNS("udp", resolverAddress, "_domainkey."+trusted.Domain, dns.TypeTXT); err != nil || r.Rcode != dns.RcodeNameError {
		t.Fatalf("the resolver does not deny the new name: %v %v", r, err)
	}
	until := env.getVisibleAt(trusted.Domain)
	if wait := time.Until(until); wait < 4*time.Minute || wait > 10*time.Minute {
		t.Errorf("the key waits for %s, and the zone's negative TTL is 5 minutes", wait)
	}
	env.checkWaitIsShown(trusted.Domain, until)

	env.writeFile("clock", "600")
	name := env.activeKeyName(trusted.Domain)
	if err := resolver.FlushZone("shop.test"); err != nil { // as it does by itself at that time
		t.Fatal(err)
	}
	if texts, err := lookupTXT(name); err != nil || len(texts) != 1 {
		t.Errorf("receivers don't find %s: %q %v", name, texts, err)
	}
	if d := env.getVisibleAt(trusted.Domain); !d.IsZero() {
		t.Errorf("all receivers see the records, and visible_at is still %s", d)
	}
}

// signedCustomer is what a customer's zone has before the customer hears of the platform.
const signedCustomerRecords = "@ NS ns1\nns1 A 192.0.2.21\nwww A 192.0.2.80\n"

// signedCustomers has zones below test that are all signed. Only the first has a DS record above. The resolver has NSEC records of both.
func (env *internetEnv) startSignedCustomerZones(names ...string) (*zonetest.Knot, *zonetest.Unbound) {
	env.Helper()
	zones, delegations := map[string]string{}, nsRecords("p-dns", []string{"ns1.p-dns", "ns2.p-dns"})+"@ NS a.nic\na.nic A 192.0.2.11\nns1.p-dns A 192.0.2.31\nns2.p-dns A 192.0.2.32\n"
	var signed []string
	for _, name := range names {
		zones[name+".test."] = signedCustomerRecords
		signed = append(signed, name+".test.")
		delegations += fmt.Sprintf("%[1]s NS ns1.%[1]s\nns1.%[1]s A 192.0.2.21\n", name)
	}
	customers := env.zonetestLab().StartKnot("customers", []string{"192.0.2.21"}, zones, signed...)
	key := env.waitForDNSKEY("192.0.2.21:53", signed[0])
	delegations += key.ToDS(dns.SHA256).String() + "\n"
	env.zonetestLab().StartKnot("root", []string{"192.0.2.10"}, map[string]string{".": "@ NS a.root.\na.root. A 192.0.2.10\ntest. NS a.nic.test.\na.nic.test. A 192.0.2.11\n"})
	env.zonetestLab().StartKnot("test", []string{"192.0.2.11"}, map[string]string{"test.": delegations}, "test.")
	resolver := env.zonetestLab().StartUnbound("192.0.2.100", ". NS a.root.\na.root. A 192.0.2.10\n", env.waitForDNSKEY("192.0.2.11:53", "test.").String())
	for _, zone := range signed {
		r, err := queryDNS("udp", resolverAddress, "sender."+zone, dns.TypeA)
		if err != nil || r.Rcode != dns.RcodeNameError {
			env.Fatalf("%s: %v %v", zone, r, err)
		}
	}
	return customers, resolver
}

// keyOf waits for the key with which a server signs a zone.
func (env *internetEnv) waitForDNSKEY(server, apex string) (key *dns.DNSKEY) {
	env.Helper()
	env.eventually(labSettleTimeout, "the key of "+apex, func() error {
		r, err := queryDNS("tcp", server, apex, dns.TypeDNSKEY)
		if err != nil || len(r.Answer) == 0 {
			return fmt.Errorf("%v, error %v", r, err)
		}
		key = r.Answer[0].(*dns.DNSKEY)
		return nil
	})
	return key
}

// visibleAt is until when the API says that receivers may not find a domain's records.
func (env *internetEnv) getVisibleAt(domain string) time.Time {
	env.Helper()
	var d struct {
		VisibleAt time.Time `json:"visible_at"`
	}
	env.mustRequest(2, "GET", "/v1/domains/"+domain, nil, &d)
	return d.VisibleAt
}

// saysUntil checks that everybody who asks reads until when the key waits.
func (env *internetEnv) checkWaitIsShown(domain string, until time.Time) {
	env.Helper()
	timestamp := until.UTC().Format(time.RFC3339)
	for _, command := range [][]string{{"show", domain}, {"check", domain, "--records"}, {"check", "news@" + domain}} {
		if out, _ := env.runCLI(1, command...); !strings.Contains(out, timestamp) { // it ends with an error: the domain is not ready
			env.Errorf("authd %s does not say %s:\n%s", strings.Join(command, " "), timestamp, out)
		}
	}
	var link struct{ Secret string }
	env.mustRequest(1, "POST", "/v1/domains/"+domain+"/links", map[string]any{}, &link)
	resp, err := env.client.Get(fmt.Sprintf("https://127.0.0.1:%d/s/%s", labAPIPort+11, link.Secret)) // node-1's pages
	if err != nil {
		env.Fatal(err)
	}
	defer resp.Body.Close()
	page, err := io.ReadAll(resp.Body)
	if err != nil || !strings.Contains(string(page), `datetime="`+timestamp) || !strings.Contains(string(page), "still remember that they were not there") {
		env.Errorf("the set-up page does not say %s: %v\n%s", timestamp, err, page)
	}
}
