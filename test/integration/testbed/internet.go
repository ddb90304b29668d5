package testbed

import (
	"fmt"
	"strings"
	"sync"

	"github.com/miekg/dns"
)

// An Internet is a miniature internet around a cluster. It has a root zone, two top-level
// domains with one platform zone each, the customers' name servers, and relays that forward the
// platform's public addresses to the nodes.
type Internet struct {
	*Cluster
	NameServers [2]*Relay // at the public addresses of ns1 and ns2
	TLDs        [2]*Relay // at those of the top-level domains test and example

	mu      sync.Mutex // guards queries
	queries []string
}

// These are the domains of the two default customers. The first is delegated to the platform, and
// the second uses CNAME mode.
const (
	DelegatedDomain = "send.customer.test"
	CNAMEDomain     = "customer2.test"
)

// StartInternet starts everything except the resolver and the customers' name servers, whose
// zones depend on the records that the platform will ask for. Each of extraZones is a label below
// test that is also delegated to the customers' name servers.
func StartInternet(c *Cluster, extraZones ...string) *Internet {
	c.Helper()
	env := &Internet{Cluster: c}
	delegation := NSRecords("p-dns", []string{"ns1.p-dns", "ns2.p-dns"}) +
		AddressRecords("ns1.p-dns", 31) + AddressRecords("ns2.p-dns", 32)
	example := SOA + "@ NS a.nic\na.nic A 192.0.2.12\na.nic AAAA 2001:db8::12\n" + delegation
	test := SOA + "@ NS a.nic\na.nic A 192.0.2.11\na.nic AAAA 2001:db8::11\n" + delegation
	for _, z := range append([]string{"customer", "customer2"}, extraZones...) {
		test += NSRecords(z, []string{"ns1." + z, "ns2." + z}) +
			AddressRecords("ns1."+z, 21) + AddressRecords("ns2."+z, 22)
	}
	StartNameServer(env.Lab, "root", "127.0.0.10:5353", map[string]string{".": SOA + RootZone})
	StartNameServer(env.Lab, "tld-test", "127.0.0.11:5353", map[string]string{"test.": test})
	StartNameServer(env.Lab, "tld-example", "127.0.0.12:5353", map[string]string{"example.": example})
	env.startRelay("root", "127.0.0.10:5353", 10)
	env.TLDs[0] = env.startRelay("test.", "127.0.0.11:5353", 11)
	env.TLDs[1] = env.startRelay("example.", "127.0.0.12:5353", 12)
	env.startRelay("customer", "127.0.0.21:5353", 21, 22)
	env.NameServers[0] = env.startRelay("platform", c.DNSAddr(1), 31)
	env.NameServers[1] = env.startRelay("platform", c.DNSAddr(2), 32)
	env.Configure()
	return env
}

// startRelay starts a relay at the IPv4 and IPv6 addresses of the given hosts, and logs its queries
// under the name server.
func (env *Internet) startRelay(server, backend string, hosts ...int) *Relay {
	env.Helper()
	var addresses []string
	for _, host := range hosts {
		addresses = append(addresses, fmt.Sprint("192.0.2.", host), fmt.Sprint("2001:db8::", host))
	}
	observe := func(message []byte) {
		question := "?"
		var m dns.Msg
		if err := m.Unpack(message); err == nil && len(m.Question) == 1 {
			question = dns.TypeToString[m.Question[0].Qtype] + " " + strings.ToLower(m.Question[0].Name)
		}
		env.mu.Lock()
		defer env.mu.Unlock()
		env.queries = append(env.queries, server+" "+question)
	}
	return startRelay(env.Lab, observe, backend, addresses...)
}

// TakeQueries returns the queries that the name servers have received since the last call. Each
// has the form "SERVER TYPE NAME", where SERVER is root, test., example., customer or platform.
func (env *Internet) TakeQueries() []string {
	env.mu.Lock()
	defer env.mu.Unlock()
	queries := env.queries
	env.queries = nil
	return queries
}

// Configure gives the cluster two name servers with public addresses, a second platform zone, the
// default pool and a tenant. A test calls it only after it has replaced the cluster.
func (env *Internet) Configure() {
	env.Helper()
	for i := range 2 {
		env.Request(1, "PATCH", fmt.Sprintf("/v1/nameservers/ns%d?force=true", i+1), map[string]any{
			"addresses": []string{fmt.Sprintf("192.0.2.3%d", i+1), fmt.Sprintf("2001:db8::3%d", i+1)},
		}, nil)
	}
	env.Request(1, "PATCH", "/v1/zones/p-dns.example?wait=propagated",
		map[string]any{"contact": "hostmaster.p-dns.example"}, nil)
	env.AddPoolsAndTenant("default")
}

// ServeCustomerZones starts the customers' name server. The records map holds the customer's added
// records for each zone apex.
func (env *Internet) ServeCustomerZones(records map[string]string) {
	env.Helper()
	zones := map[string]string{}
	for apex, added := range records {
		zones[apex] = SOA + NSRecords("@", []string{"ns1", "ns2"}) +
			AddressRecords("ns1", 21) + AddressRecords("ns2", 22) + added
	}
	StartNameServer(env.Lab, "customers", "127.0.0.21:5353", zones)
}
