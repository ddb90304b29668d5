package e2e_test

import (
	"fmt"
	"net"
	"strings"

	"github.com/miekg/dns"

	"authd/api"
	"authd/test/testnet"
)

// An internetEnv is a miniature internet around a cluster. It has a root zone, two top-level
// domains with one platform zone each, the customers' name servers, and relays that forward the
// platform's public addresses to the nodes.
type internetEnv struct {
	*cluster
	relayedQueries queryLog
	// platformNSBackends select the servers behind the public addresses of ns1 and ns2.
	platformNSBackends [2]*dnsRelayBackend
	// tldBackends select the servers for the top-level domains test and example.
	tldBackends [2]*dnsRelayBackend
}

// These are the domains of the two default customers. The first is delegated to the platform, and
// the second uses CNAME mode.
const (
	delegatedDomain = "send.customer.test"
	cnameDomain     = "customer2.test"
)

// A domainResponse holds the fields of GET /v1/domains/{domain} that lab tests use.
type domainResponse struct {
	Domain  string          `json:"name"`
	ID      string          `json:"id"`
	State   api.DomainState `json:"state"`
	Records []struct {
		Name  string `json:"name"`
		Type  string `json:"type"`
		Value string `json:"value"`
		TTL   uint32 `json:"ttl"`
	} `json:"records"`
	Keys []keyResponse `json:"keys"`
}

type keyResponse struct {
	Selector  string       `json:"selector"`
	Algorithm string       `json:"algorithm"`
	Stage     api.KeyStage `json:"stage"`
}

// customerRecords returns the records that the customer must add, in master file format.
func (d *domainResponse) customerRecords() (text string) {
	for _, r := range d.Records {
		text += fmt.Sprintf("%s %d %s %s\n", dns.Fqdn(r.Name), r.TTL, r.Type, dns.Fqdn(r.Value))
	}
	return text
}

// startInternetEnv starts everything except the resolver and the customers' name servers, whose
// zones depend on the records that the platform will ask for. Each of extraZones is a label below
// test that is also delegated to the customers' name servers.
func startInternetEnv(c *cluster, extraZones ...string) *internetEnv {
	c.Helper()
	env := &internetEnv{cluster: c}
	delegation := nsRecords("p-dns", []string{"ns1.p-dns", "ns2.p-dns"}) +
		hostAddressRecords("ns1.p-dns", 31) + hostAddressRecords("ns2.p-dns", 32)
	example := soaRecord + "@ NS a.nic\na.nic A 192.0.2.12\na.nic AAAA 2001:db8::12\n" + delegation
	test := soaRecord + "@ NS a.nic\na.nic A 192.0.2.11\na.nic AAAA 2001:db8::11\n" + delegation
	for _, z := range append([]string{"customer", "customer2"}, extraZones...) {
		test += nsRecords(z, []string{"ns1." + z, "ns2." + z}) +
			hostAddressRecords("ns1."+z, 21) + hostAddressRecords("ns2."+z, 22)
	}
	env.startKnot("root", "127.0.0.10:5353", map[string]string{".": soaRecord + rootZone})
	env.startKnot("tld-test", "127.0.0.11:5353", map[string]string{"test.": test})
	env.startKnot("tld-example", "127.0.0.12:5353", map[string]string{"example.": example})
	env.startDNSRelay(&env.relayedQueries, "root", newDNSRelayBackend("127.0.0.10:5353"), "192.0.2.10", "2001:db8::10")
	env.tldBackends = [2]*dnsRelayBackend{newDNSRelayBackend("127.0.0.11:5353"), newDNSRelayBackend("127.0.0.12:5353")}
	env.startDNSRelay(&env.relayedQueries, "test.", env.tldBackends[0], "192.0.2.11", "2001:db8::11")
	env.startDNSRelay(&env.relayedQueries, "example.", env.tldBackends[1], "192.0.2.12", "2001:db8::12")
	env.startDNSRelay(&env.relayedQueries, "customer", newDNSRelayBackend("127.0.0.21:5353"),
		"192.0.2.21", "192.0.2.22", "2001:db8::21", "2001:db8::22")
	env.platformNSBackends = [2]*dnsRelayBackend{newDNSRelayBackend(c.dnsAddr(1)), newDNSRelayBackend(c.dnsAddr(2))}
	env.startDNSRelay(&env.relayedQueries, "platform", env.platformNSBackends[0], "192.0.2.31", "2001:db8::31")
	env.startDNSRelay(&env.relayedQueries, "platform", env.platformNSBackends[1], "192.0.2.32", "2001:db8::32")
	env.configurePublicPlatform()
	return env
}

// configurePublicPlatform creates two name servers with public addresses, a second platform zone,
// the default pool and a tenant.
func (c *cluster) configurePublicPlatform() {
	c.Helper()
	for i := range 2 {
		c.mustRequest(1, "PATCH", fmt.Sprintf("/v1/nameservers/ns%d?force=true", i+1), map[string]any{
			"addresses": []string{fmt.Sprintf("192.0.2.3%d", i+1), fmt.Sprintf("2001:db8::3%d", i+1)},
		}, nil)
	}
	c.mustRequest(1, "PATCH", "/v1/zones/p-dns.example?wait=propagated",
		map[string]any{"contact": "hostmaster.p-dns.example"}, nil)
	c.createPoolsAndTenant("default")
}

// createPoolsAndTenant creates the named pools and the tenant acme, which the domains of lab tests
// use.
func (c *cluster) createPoolsAndTenant(pools ...string) {
	c.Helper()
	for i, pool := range pools {
		c.mustRequest(1, "PATCH", "/v1/pools/"+pool+"?wait=propagated", map[string]any{
			"spf": []string{fmt.Sprintf("ip4:198.51.100.%d", 16*i), "ip6:2001:db8:25::/48"}, "spf_all": "~all",
			"mx":       []string{"10 mx1.p-dns.test."},
			"tracking": []string{"192.0.2.80", "2001:db8::80"},
		}, nil)
	}
	c.mustRequest(1, "POST", "/v1/tenants?wait=propagated", map[string]any{"id": "acme", "name": "Acme"}, nil)
}

// addDomain adds a domain for the tenant acme and returns the API's response. If verification is
// disabled, it waits until the first key signs.
func (c *cluster) addDomain(domain, mode string) (d domainResponse) {
	c.Helper()
	c.mustRequest(1, "POST", "/v1/domains?wait=propagated",
		map[string]any{"tenant": "acme", "from": domain, "mode": mode, "pool": "default"}, &d)
	if d.State == api.DomainVerified {
		c.waitActiveKeyRecordName(d.ID)
		c.waitForReplication(1, 2, 3)
	}
	return d
}

// getDomain fetches a domain from the API of the given node.
func (c *cluster) getDomain(node int, name string) (d domainResponse) {
	c.Helper()
	c.mustRequest(node, "GET", "/v1/domains/"+name, nil, &d)
	return d
}

// startDefaultCustomerZones serves the zones of the two default customers. The arguments are the
// records that the platform asked each of them to add.
func (env *internetEnv) startDefaultCustomerZones(delegated, cnames string) {
	env.Helper()
	env.startCustomerZones(map[string]string{"customer.test.": delegated, "customer2.test.": cnames})
}

// startCustomerZones starts the customers' name server. The records map holds the customer's added
// records for each zone apex.
func (env *internetEnv) startCustomerZones(records map[string]string) {
	env.Helper()
	zones := map[string]string{}
	for apex, added := range records {
		zones[apex] = soaRecord + nsRecords("@", []string{"ns1", "ns2"}) +
			hostAddressRecords("ns1", 21) + hostAddressRecords("ns2", 22) + added
	}
	env.startKnot("customers", "127.0.0.21:5353", zones)
}

// startResolver starts a resolver with a cold cache and strict QNAME minimization (RFC 9156).
func (env *internetEnv) startResolver() *testnet.Process {
	return env.startUnbound(rootHints, "qname-minimisation: yes", "qname-minimisation-strict: yes")
}

// lookupTXT queries the lab's resolver for the TXT records of name. DKIM verifiers use it to find
// keys.
func lookupTXT(name string) ([]string, error) { return lookupTXTAt(resolverAddress, name) }

func lookupTXTAt(server, name string) ([]string, error) {
	r, err := queryDNS("udp", server, name, dns.TypeTXT)
	if err == nil && r.Truncated {
		r, err = queryDNS("tcp", server, name, dns.TypeTXT)
	}
	if err != nil {
		return nil, err
	}
	if r.Rcode != dns.RcodeSuccess {
		// SERVFAIL is a temporary error, after which receivers retry (RFC 6376, section 6.1.2).
		return nil, &net.DNSError{
			Err:         dns.RcodeToString[r.Rcode],
			Name:        name,
			IsTemporary: r.Rcode == dns.RcodeServerFailure,
			IsNotFound:  r.Rcode == dns.RcodeNameError,
		}
	}
	var texts []string
	for _, rr := range r.Answer {
		if txt, ok := rr.(*dns.TXT); ok {
			texts = append(texts, strings.Join(txt.Txt, ""))
		}
	}
	return texts, nil
}

// txtRecordBody returns a request body that sets the TXT records at name, or deletes them if there
// are no values.
func txtRecordBody(name string, ttl int, values ...string) map[string]any {
	return map[string]any{
		"items": []map[string]any{{"name": name, "type": "TXT", "ttl": ttl, "values": append([]string{}, values...)}},
	}
}
