package e2e_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/miekg/dns"

	"authd/api"
)

// restartWithLabResolver stops "authd dev" and restarts its nodes with "authd serve", configured to
// use the lab's resolver for DNS checks, and then any others.
func (c *cluster) restartWithLabResolver(others ...string) {
	c.Helper()
	resolvers := strings.Join(append([]string{resolverAddress}, others...), `", "`)
	c.authdDevProcess.SignalAndWait(syscall.SIGTERM)
	for i := 1; i <= numLabNodes; i++ {
		path := filepath.Join(c.dir, fmt.Sprintf("node-%d.toml", i))
		text, err := os.ReadFile(path)
		if err != nil {
			c.Fatal(err)
		}
		if strings.Contains(string(text), "[dns_checks]") {
			c.Fatalf("%s already has a [dns_checks] table", path)
		}
		text = append(text, fmt.Sprintf("\n[dns_checks]\nresolvers = [\"%s\"]\nallowed_private_networks = [\"192.0.2.0/24\", \"2001:db8::/32\"]\n", resolvers)...)
		if err := os.WriteFile(path, text, 0o600); err != nil {
			c.Fatal(err)
		}
	}
	for i := 1; i <= numLabNodes; i++ {
		c.startNodeAndWait(i)
	}
	c.waitForLeader(1, 2, 3)
}

// TestVerificationUsesCustomerNameServers checks that only the records on the customer's own name
// servers verify a domain. Queries for an unproven zone get REFUSED. If two tenants claim a domain
// in CNAME mode, only the claim to which the customer's CNAME records point may sign.
func TestVerificationUsesCustomerNameServers(t *testing.T) {
	l := enterLab(t)
	if l == nil {
		return
	}
	env := startInternetEnv(l.startAuthdDev(l.buildAuthd("")))
	env.restartWithLabResolver()
	env.mustRequest(1, "PATCH", "/v1/settings", map[string]any{"verification_disabled": false}, nil)
	domain := env.addDomain(delegatedDomain, "delegated")
	if domain.State != api.DomainPending {
		l.Fatalf("state of an unproven domain = %s, want pending", domain.State)
	}
	env.mustRequest(1, "POST", "/v1/tenants?wait=propagated", map[string]any{"id": "rival", "name": "Rival"}, nil)
	var rival domainResponse
	env.mustRequest(1, "POST", "/v1/domains?wait=propagated",
		map[string]any{"tenant": "rival", "from": delegatedDomain, "mode": "delegated", "pool": "default"}, &rival)
	var squatter domainResponse
	env.mustRequest(1, "POST", "/v1/domains?wait=propagated",
		map[string]any{"tenant": "rival", "from": cnameDomain, "mode": "cname", "pool": "default"}, &squatter)
	cname := env.addDomain(cnameDomain, "cname")
	// The leader checks a new domain within a second, which could verify it too early. This check
	// has no resolver yet, and postpones the next one by a minute.
	env.mustRequest(1, "POST", "/v1/domains/"+domain.ID+"/verify", nil, nil)
	env.startDefaultCustomerZones(domain.customerRecords(), cname.customerRecords())
	env.startResolver()

	env.requireNodesAnswerRefused(delegatedDomain)
	env.verifyDomain(rival.ID, api.DomainPending) // the delegation does not contain the rival's ID
	env.requireNodesAnswerRefused(delegatedDomain)
	env.verifyDomain(domain.ID, api.DomainVerified)
	env.waitForStandbyOf(domain.ID) // publishing it changes the answers
	env.waitForReplication(1, 2, 3)
	answers := env.expectedDomainAnswers(domain.ID)
	l.requireAnswers("after verification", answers, env.dnsAddr(1), env.dnsAddr(2), env.dnsAddr(3))
	env.verifyDomain(rival.ID, api.DomainPending) // another tenant now owns the name

	env.verifyDomain(squatter.ID, api.DomainPending) // no CNAME record points to its keys
	env.verifyDomain(cname.ID, api.DomainVerified)
	env.waitActiveKeyRecordName(cname.ID) // wait for an active key
	env.waitForReplication(1, 2, 3)
	selector := strings.TrimSuffix(cname.Records[0].Name, "._domainkey."+cnameDomain)
	if keys := env.fetchSigningKeys(2, cnameDomain); len(keys) != 1 || keys[0].Selector != selector {
		l.Fatalf("%s has %d signing keys, want only selector %s", cnameDomain, len(keys), selector)
	}
}

// verifyDomain has node 3 check the customer's DNS, and requires the domain to be in the state want
// afterwards. It repeats the check if name servers did not respond in time, which can happen on a
// busy machine.
func (env *internetEnv) verifyDomain(id string, want api.DomainState) {
	env.Helper()
	var got api.Domain
	env.eventually(labSettleTimeout, "a DNS check of "+id, func() error {
		got = api.Domain{}
		env.mustRequest(3, "POST", "/v1/domains/"+id+"/verify?wait=propagated", nil, &got)
		if got.HasProblem("nameservers_unreachable") || got.HasProblem("outbound_dns_blocked") {
			return fmt.Errorf("problems = %+v", got.Problems)
		}
		return nil
	})
	if got.State != want {
		env.Fatalf("state of %s = %s, want %s: %+v", got.Name, got.State, want, got.Problems)
	}
}

// requireNodesAnswerRefused checks that every node answers a query for apex with REFUSED.
func (env *internetEnv) requireNodesAnswerRefused(apex string) {
	env.Helper()
	for i := 1; i <= numLabNodes; i++ {
		r, err := queryDNS("udp", env.dnsAddr(i), apex, dns.TypeSOA)
		if err != nil || r.Rcode != dns.RcodeRefused {
			env.Fatalf("node %d: SOA query for the unproven zone %s = %v, %v; want REFUSED", i, apex, r, err)
		}
	}
}

// expectedDomainAnswers returns the RRsets that the nodes must serve for the domain with the given
// ID.
func (env *internetEnv) expectedDomainAnswers(id string) []expectedAnswer {
	env.Helper()
	return env.servedRRsets(1, "/v1/records/"+id+"?include_generated=true")
}

// TestResolverResolvesDelegatedAndCNAMEDomains resolves every record of a delegated domain and of a
// domain in CNAME mode, under the names that mail receivers query. The resolver uses strict QNAME
// minimization.
func TestResolverResolvesDelegatedAndCNAMEDomains(t *testing.T) {
	l := enterLab(t)
	if l == nil {
		return
	}
	env := startInternetEnv(l.startAuthdDev(l.buildAuthd("lab")))
	delegated := env.addDomain(delegatedDomain, "delegated")
	cname := env.addDomain(cnameDomain, "cname")
	env.mustRequest(1, "PATCH", "/v1/domains/"+cnameDomain, map[string]any{"dmarc_policy": "v=DMARC1; p=reject"}, nil)
	cname = env.getDomain(1, cnameDomain)
	env.mustRequest(1, "PATCH", "/v1/records/"+delegatedDomain+"?wait=propagated",
		txtRecordBody("a.b.deep", 300, "extra"), nil)
	env.startDefaultCustomerZones(delegated.customerRecords(), cname.customerRecords())
	env.startResolver()

	numQueries := 0
	env.waitForStandbyKeys(2)
	answers := env.expectedDomainAnswers(delegated.ID)
	platform := env.servedRRsets(1, "/v1/records/p-dns.test?include_generated=true")
	for _, a := range append(answers, platform...) {
		env.requireResolves(a.owner, a.qtype, a.records)
		numQueries++
	}
	// In CNAME mode, receivers query the names in the customer's zone.
	targets := env.expectedDomainAnswers(cname.ID)
	for _, record := range cname.Records {
		if record.Type != "CNAME" {
			l.Fatalf("required record in CNAME mode has type %s, want CNAME", record.Type)
		}
		found := false
		for _, a := range targets {
			if a.owner == dns.CanonicalName(record.Value) {
				found = true
				env.requireResolves(record.Name, a.qtype, a.records)
				numQueries++
			}
		}
		if !found {
			l.Fatalf("nothing is served at %s, the target of %s", record.Value, record.Name)
		}
	}
	for name, want := range map[string]int{
		"_domainkey." + delegatedDomain:                dns.RcodeSuccess, // an empty non-terminal (RFC 8020)
		"b.deep." + delegatedDomain:                    dns.RcodeSuccess,
		"none._domainkey." + delegatedDomain:           dns.RcodeNameError,
		"_dmarc." + delegatedDomain:                    dns.RcodeNameError, // the parent domain's policy applies
		"nobody.dkim.p-dns.test":                       dns.RcodeNameError,
		strings.ToLower(cname.ID) + ".dkim.p-dns.test": dns.RcodeSuccess,
	} {
		r, err := queryDNS("udp", resolverAddress, name, dns.TypeTXT)
		if err != nil || r.Rcode != want || len(r.Answer) != 0 {
			l.Fatalf("%s TXT through unbound = %v, %v; want %s with no answer", name, r, err, dns.RcodeToString[want])
		}
		numQueries++
	}
	t.Logf("unbound with strict QNAME minimization resolved %d names correctly", numQueries)
}

// requireResolves checks that the resolver returns the given records for name. It ignores TTLs,
// which decrease in a cache.
func (env *internetEnv) requireResolves(name string, qtype uint16, records string) {
	env.Helper()
	network := "udp"
	for {
		r, err := queryDNS(network, resolverAddress, name, qtype)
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
		got, want := withoutTTL(canonicalRRset(rrs)), withoutTTL(records)
		if r.Rcode != dns.RcodeSuccess || got != want {
			env.Fatalf("%s %s through unbound: %s\n got %s\nwant %s",
				name, dns.TypeToString[qtype], dns.RcodeToString[r.Rcode], got, want)
		}
		return
	}
}

// withoutTTL removes the TTL from each line of canonicalRRset's output.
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
