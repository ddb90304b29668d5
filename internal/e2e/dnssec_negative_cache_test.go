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
func TestANewDelegationWaitsForCachesThatDenyIt(t *testing.T) {
	l := enterLab(t)
	if l == nil {
		return
	}
	l.Setenv("AUTHD_LAB_CLOCK", filepath.Join(l.dir, "clock"))
	w := &world{cluster: l.startDev(l.build("lab"))}
	for i := range 2 {
		address := fmt.Sprintf("192.0.2.3%d", i+1)
		w.relay(&w.g, "platform", newBackend(w.dns(i+1)), address)
		w.call(1, "PUT", fmt.Sprintf("/v1/servers/ns%d?force=true", i+1), map[string]any{"addresses": []string{address}}, nil)
	}
	w.platform("default")
	customers, resolver := w.signedCustomers("shop", "plain")
	w.serveWithResolver()
	w.call(1, "PATCH", "/v1/cluster/settings", map[string]any{"verification_off": false}, nil)

	trusted, plain := w.add("send.shop.test", "delegated"), w.add("send.plain.test", "delegated")
	for zone, d := range map[string]domainReply{"shop.test.": trusted, "plain.test.": plain} {
		if err := customers.UpdateZone(zone, signedCustomer+d.customerRecords()); err != nil {
			t.Fatal(err)
		}
		w.eventually(labSettle, "the new records of "+zone, func() error {
			r, err := ask("udp", "192.0.2.21:53", d.Domain, dns.TypeNS)
			if err == nil && len(r.Ns) == 0 {
				err = errors.New("the name is not delegated yet")
			}
			return err
		})
		w.verifyDomain(d.ID, "verified")
	}

	w.keyName(plain.Domain) // no resolver trusts this zone's signatures, so the key signs at once
	if r, err := ask("udp", resolverAddress, "_domainkey."+trusted.Domain, dns.TypeTXT); err != nil || r.Rcode != dns.RcodeNameError {
		t.Fatalf("the resolver does not deny the new name: %v %v", r, err)
	}
	until := w.visibleAt(trusted.Domain)
	if wait := time.Until(until); wait < 4*time.Minute || wait > 10*time.Minute {
		t.Errorf("the key waits for %s, and the zone's negative TTL is 5 minutes", wait)
	}
	w.saysUntil(trusted.Domain, until)

	w.write("clock", "600")
	name := w.keyName(trusted.Domain)
	if err := resolver.FlushZone("shop.test"); err != nil { // as it does by itself at that time
		t.Fatal(err)
	}
	if texts, err := lookupTXT(name); err != nil || len(texts) != 1 {
		t.Errorf("receivers don't find %s: %q %v", name, texts, err)
	}
	if d := w.visibleAt(trusted.Domain); !d.IsZero() {
		t.Errorf("all receivers see the records, and visible_at is still %s", d)
	}
}

// signedCustomer is what a customer's zone has before the customer hears of the platform.
const signedCustomer = "@ NS ns1\nns1 A 192.0.2.21\nwww A 192.0.2.80\n"

// signedCustomers has zones below test that are all signed. Only the first has a DS record above. The resolver has NSEC records of both.
func (w *world) signedCustomers(names ...string) (*zonetest.Knot, *zonetest.Unbound) {
	w.Helper()
	zones, delegations := map[string]string{}, nsRecords("p-dns", []string{"ns1.p-dns", "ns2.p-dns"})+"@ NS a.nic\na.nic A 192.0.2.11\nns1.p-dns A 192.0.2.31\nns2.p-dns A 192.0.2.32\n"
	var signed []string
	for _, name := range names {
		zones[name+".test."] = signedCustomer
		signed = append(signed, name+".test.")
		delegations += fmt.Sprintf("%[1]s NS ns1.%[1]s\nns1.%[1]s A 192.0.2.21\n", name)
	}
	customers := w.in().StartKnot("customers", []string{"192.0.2.21"}, zones, signed...)
	key := w.keyOf("192.0.2.21:53", signed[0])
	delegations += key.ToDS(dns.SHA256).String() + "\n"
	w.in().StartKnot("root", []string{"192.0.2.10"}, map[string]string{".": "@ NS a.root.\na.root. A 192.0.2.10\ntest. NS a.nic.test.\na.nic.test. A 192.0.2.11\n"})
	w.in().StartKnot("test", []string{"192.0.2.11"}, map[string]string{"test.": delegations}, "test.")
	resolver := w.in().StartUnbound("192.0.2.100", ". NS a.root.\na.root. A 192.0.2.10\n", w.keyOf("192.0.2.11:53", "test.").String())
	for _, zone := range signed {
		r, err := ask("udp", resolverAddress, "sender."+zone, dns.TypeA)
		if err != nil || r.Rcode != dns.RcodeNameError {
			w.Fatalf("%s: %v %v", zone, r, err)
		}
	}
	return customers, resolver
}

// keyOf waits for the key with which a server signs a zone.
func (w *world) keyOf(server, apex string) (key *dns.DNSKEY) {
	w.Helper()
	w.eventually(labSettle, "the key of "+apex, func() error {
		r, err := ask("tcp", server, apex, dns.TypeDNSKEY)
		if err != nil || len(r.Answer) == 0 {
			return fmt.Errorf("%v, error %v", r, err)
		}
		key = r.Answer[0].(*dns.DNSKEY)
		return nil
	})
	return key
}

// visibleAt is until when the API says that receivers may not find a domain's records.
func (w *world) visibleAt(domain string) time.Time {
	w.Helper()
	var d struct {
		VisibleAt time.Time `json:"visible_at"`
	}
	w.call(2, "GET", "/v1/domains/"+domain, nil, &d)
	return d.VisibleAt
}

// saysUntil checks that everybody who asks reads until when the key waits.
func (w *world) saysUntil(domain string, until time.Time) {
	w.Helper()
	moment := until.UTC().Format(time.RFC3339)
	for _, command := range [][]string{{"show", domain}, {"check", domain, "--records"}, {"check", "news@" + domain}} {
		if out, _ := w.cli(1, command...); !strings.Contains(out, moment) { // it ends with an error: the domain is not ready
			w.Errorf("authd %s does not say %s:\n%s", strings.Join(command, " "), moment, out)
		}
	}
	var link struct{ Secret string }
	w.call(1, "POST", "/v1/domains/"+domain+"/links", map[string]any{}, &link)
	reply, err := w.client.Get(fmt.Sprintf("https://127.0.0.1:%d/s/%s", labAPIPort+11, link.Secret)) // node-1's pages
	if err != nil {
		w.Fatal(err)
	}
	defer reply.Body.Close()
	page, err := io.ReadAll(reply.Body)
	if err != nil || !strings.Contains(string(page), `datetime="`+moment) || !strings.Contains(string(page), "still remember that they were not there") {
		w.Errorf("the set-up page does not say %s: %v\n%s", moment, err, page)
	}
}
