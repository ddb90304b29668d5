package dig

import (
	"slices"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"authd/api"
	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// TestVerificationUsesCustomerNameServers checks that only the records on the customer's own name
// servers verify a domain. Queries for an unproven zone get REFUSED. If two tenants claim a domain
// in CNAME mode, only the claim to which the customer's CNAME records point may sign.
func TestVerificationUsesCustomerNameServers(t *testing.T) {
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	env := testbed.StartInternet(testbed.StartCluster(l, testbed.Build(l, "")))
	env.RestartWithResolver()
	env.Request(1, "PATCH", "/v1/settings", map[string]any{"verification_disabled": false}, nil)
	domain := env.AddDomain(testbed.DelegatedDomain, "delegated")
	if domain.State != api.DomainPending {
		l.Fatalf("state of an unproven domain = %s, want pending", domain.State)
	}
	env.Request(1, "POST", "/v1/tenants?wait=propagated", map[string]any{"id": "rival", "name": "Rival"}, nil)
	var rival api.Domain
	env.Request(1, "POST", "/v1/domains?wait=propagated",
		map[string]any{"tenant": "rival", "from": testbed.DelegatedDomain, "mode": "delegated", "pool": "default"},
		&rival)
	var squatter api.Domain
	env.Request(1, "POST", "/v1/domains?wait=propagated",
		map[string]any{"tenant": "rival", "from": testbed.CNAMEDomain, "mode": "cname", "pool": "default"}, &squatter)
	cname := env.AddDomain(testbed.CNAMEDomain, "cname")
	// The leader checks a new domain within a second, which could verify it too early. This check
	// has no resolver yet, and postpones the next one by a minute.
	env.Request(1, "POST", "/v1/domains/"+domain.ID+"/verify", nil, nil)
	env.ServeCustomerZones(map[string]string{
		"customer.test.":  testbed.CustomerRecords(domain),
		"customer2.test.": testbed.CustomerRecords(cname),
	})
	testbed.StartResolver(env.Lab)

	requireNodesAnswerRefused(env, testbed.DelegatedDomain)
	env.VerifyDomain(rival.ID, api.DomainPending) // the delegation does not contain the rival's ID
	requireNodesAnswerRefused(env, testbed.DelegatedDomain)
	env.VerifyDomain(domain.ID, api.DomainVerified)
	env.WaitForStandby(domain.ID) // publishing it changes the answers
	env.WaitForReplication(1, 2, 3)
	answers := expectedDomainAnswers(env, domain.ID)
	requireAnswers(l, "after verification", answers, env.DNSAddr(1), env.DNSAddr(2), env.DNSAddr(3))
	env.VerifyDomain(rival.ID, api.DomainPending) // another tenant now owns the name

	env.VerifyDomain(squatter.ID, api.DomainPending) // no CNAME record points to its keys
	env.VerifyDomain(cname.ID, api.DomainVerified)
	env.WaitForActiveKey(cname.ID) // wait for an active key
	env.WaitForReplication(1, 2, 3)
	selector := strings.TrimSuffix(cname.Records[0].Name, "._domainkey."+testbed.CNAMEDomain)
	if keys := env.SigningKeys(2, testbed.CNAMEDomain); len(keys) != 1 || keys[0].Selector != selector {
		l.Fatalf("%s has %d signing keys, want only selector %s", testbed.CNAMEDomain, len(keys), selector)
	}
}

// requireNodesAnswerRefused checks that every node answers a query for apex with REFUSED.
func requireNodesAnswerRefused(env *testbed.Internet, apex string) {
	env.Helper()
	for i := 1; i <= testbed.NumNodes; i++ {
		r, err := testbed.Query("udp", env.DNSAddr(i), apex, dns.TypeSOA)
		if err != nil || r.Rcode != dns.RcodeRefused {
			env.Fatalf("node %d: SOA query for the unproven zone %s = %v, %v; want REFUSED", i, apex, r, err)
		}
	}
}

// expectedDomainAnswers returns the RRsets that the nodes must serve for the domain with the given
// ID.
func expectedDomainAnswers(env *testbed.Internet, id string) []expectedAnswer {
	env.Helper()
	return servedRRsets(env.Cluster, 1, "/v1/records/"+id+"?include_generated=true")
}

// TestResolverResolvesDelegatedAndCNAMEDomains resolves every record of a delegated domain and of a
// domain in CNAME mode, under the names that mail receivers query. The resolver uses strict QNAME
// minimization.
func TestResolverResolvesDelegatedAndCNAMEDomains(t *testing.T) {
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	env := testbed.StartInternet(testbed.StartCluster(l, testbed.Build(l, "lab")))
	delegated := env.AddDomain(testbed.DelegatedDomain, "delegated")
	env.AddDomain(testbed.CNAMEDomain, "cname")
	env.Request(1, "PATCH", "/v1/domains/"+testbed.CNAMEDomain,
		map[string]any{"dmarc_policy": "v=DMARC1; p=reject"}, nil)
	cname := env.GetDomain(1, testbed.CNAMEDomain)
	env.Request(1, "PATCH", "/v1/records/"+testbed.DelegatedDomain+"?wait=propagated",
		testbed.SetTXTBody("a.b.deep", 300, "extra"), nil)
	env.ServeCustomerZones(map[string]string{
		"customer.test.":  testbed.CustomerRecords(delegated),
		"customer2.test.": testbed.CustomerRecords(cname),
	})
	testbed.StartResolver(env.Lab)

	numQueries := 0
	env.WaitForAllStandbys(2)
	answers := expectedDomainAnswers(env, delegated.ID)
	platform := servedRRsets(env.Cluster, 1, "/v1/records/p-dns.test?include_generated=true")
	for _, a := range append(answers, platform...) {
		requireResolves(env, a.owner, a.qtype, a.records)
		numQueries++
	}
	// In CNAME mode, receivers query the names in the customer's zone.
	targets := expectedDomainAnswers(env, cname.ID)
	requireAnswers(l, "at the node", slices.Concat(answers, targets), env.DNSAddr(1))
	for _, record := range cname.Records {
		if record.Type != "CNAME" {
			l.Fatalf("required record in CNAME mode has type %s, want CNAME", record.Type)
		}
		found := false
		for _, a := range targets {
			if a.owner == dns.CanonicalName(record.Value) {
				found = true
				requireResolves(env, record.Name, a.qtype, a.records)
				numQueries++
			}
		}
		if !found {
			l.Fatalf("nothing is served at %s, the target of %s", record.Value, record.Name)
		}
	}
	for name, want := range map[string]int{
		"_domainkey." + testbed.DelegatedDomain:        dns.RcodeSuccess, // an empty non-terminal (RFC 8020)
		"b.deep." + testbed.DelegatedDomain:            dns.RcodeSuccess,
		"none._domainkey." + testbed.DelegatedDomain:   dns.RcodeNameError,
		"_dmarc." + testbed.DelegatedDomain:            dns.RcodeNameError, // the parent domain's policy applies
		"nobody.dkim.p-dns.test":                       dns.RcodeNameError,
		strings.ToLower(cname.ID) + ".dkim.p-dns.test": dns.RcodeSuccess,
	} {
		r, err := testbed.Query("udp", testbed.ResolverAddress, name, dns.TypeTXT)
		if err != nil || r.Rcode != want || len(r.Answer) != 0 {
			l.Fatalf("%s TXT through unbound = %v, %v; want %s with no answer", name, r, err, dns.RcodeToString[want])
		}
		numQueries++
	}
	t.Logf("unbound with strict QNAME minimization resolved %d names correctly", numQueries)
}

// requireResolves checks that the resolver returns the given records for name. It ignores TTLs,
// which decrease in a cache.
func requireResolves(env *testbed.Internet, name string, qtype uint16, records string) {
	env.Helper()
	network := "udp"
	for {
		r, err := testbed.Query(network, testbed.ResolverAddress, name, qtype)
		if err != nil {
			env.Fatalf("%s %s through unbound: %v", name, dns.TypeToString[qtype], err)
		}
		if r.Truncated {
			network = "tcp"
			continue
		}
		var rrs []dns.RR
		for _, rr := range r.Answer {
			if rr.Header().Rrtype == qtype {
				rrs = append(rrs, rr)
			}
		}
		got, want := withoutTTL(testbed.FormatRRset(rrs)), withoutTTL(records)
		if r.Rcode != dns.RcodeSuccess || got != want {
			env.Fatalf("%s %s through unbound: %s\n got %s\nwant %s",
				name, dns.TypeToString[qtype], dns.RcodeToString[r.Rcode], got, want)
		}
		return
	}
}

// withoutTTL removes the TTL from each line of testbed.FormatRRset's output.
func withoutTTL(text string) string {
	var lines []string
	for line := range strings.SplitSeq(text, "\n") {
		fields := strings.SplitN(line, " ", 3)
		if len(fields) == 3 {
			line = fields[0] + " " + fields[2]
		}
		lines = append(lines, line)
	}
	return strings.Join(lines, "\n")
}
