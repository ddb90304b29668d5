package e2e_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/miekg/dns"
)

// serveWithResolver stops authd dev and starts its nodes with "authd serve",
// their configuration naming the lab's resolver.
func (c *cluster) serveWithResolver() {
	c.Helper()
	c.dev.SignalAndWait(syscall.SIGTERM)
	for i := 1; i <= labNodes; i++ {
		path := filepath.Join(c.dir, fmt.Sprintf("node-%d.toml", i))
		text, err := os.ReadFile(path)
		if err != nil {
			c.Fatal(err)
		}
		if strings.Contains(string(text), "[verify]") {
			c.Fatalf("%s has a [verify] table already", path)
		}
		text = append(text, fmt.Sprintf("\n[verify]\nresolvers = [%q]\nallow = [\"192.0.2.0/24\", \"2001:db8::/32\"]\n", resolverAddress)...)
		if err := os.WriteFile(path, text, 0o600); err != nil {
			c.Fatal(err)
		}
	}
	for i := 1; i <= labNodes; i++ {
		c.serve(i)
	}
	c.leader(1, 2, 3)
}

// TestVerifyThroughParent verifies domains by what the customer's own name servers say, and no others.
// An unproven zone is refused. Of two domains in mode cname, only the one signs to which the customer's
// CNAMEs lead.
func TestVerifyThroughParent(t *testing.T) {
	l := enterLab(t)
	if l == nil {
		return
	}
	w := startWorld(l.startDev(l.build("")))
	w.serveWithResolver()
	w.call(1, "PATCH", "/v1/cluster/settings", map[string]any{"verification_off": false}, nil)
	domain := w.add(delegatedDomain, "delegated")
	if domain.State != "pending" {
		l.Fatalf("a domain that nobody proved is %s, not pending", domain.State)
	}
	w.call(1, "POST", "/v1/tenants?wait=served", map[string]any{"id": "rival", "name": "Rival"}, nil)
	var rival domainReply
	w.call(1, "POST", "/v1/domains?wait=served", map[string]any{"tenant": "rival", "domain": delegatedDomain, "mode": "delegated", "pool": "default"}, &rival)
	var squatter domainReply
	w.call(1, "POST", "/v1/domains?wait=served", map[string]any{"tenant": "rival", "domain": cnameDomain, "mode": "cname", "pool": "default"}, &squatter)
	aliased := w.add(cnameDomain, "cname")
	w.customers(domain.customerRecords(), aliased.customerRecords())
	w.resolve()

	w.mustRefuse(delegatedDomain)
	w.verifyDomain(rival.ID, "pending") // the parent does not show its ID
	w.mustRefuse(delegatedDomain)
	w.verifyDomain(domain.ID, "verified")
	w.caughtUp(1, 2, 3)
	all := w.answersOf(domain.ID)
	l.mustAnswer("proven by its parent", all, w.dns(1), w.dns(2), w.dns(3))
	w.verifyDomain(rival.ID, "pending") // another owns its name

	w.verifyDomain(squatter.ID, "pending") // no CNAME leads to its keys
	w.verifyDomain(aliased.ID, "verified")
	w.keyName(aliased.ID) // it has one
	w.caughtUp(1, 2, 3)
	mine := strings.TrimSuffix(aliased.Records[0].Name, "._domainkey."+cnameDomain)
	if keys := w.signingKeys(2, cnameDomain); len(keys) != 1 || keys[0].Selector != mine {
		l.Fatalf("%s is signed for with %d keys, not with %s alone", cnameDomain, len(keys), mine)
	}
}

// verifyDomain asks node 3 to check the customer's DNS, and wants the domain to have a state then. On a busy machine, name servers may
// answer too late: then it checks again.
func (w *world) verifyDomain(id, want string) {
	w.Helper()
	type result struct {
		Detail string      `json:"detail"`
		Silent []string    `json:"silent"`
		Domain domainReply `json:"domain"`
	}
	var said result
	w.eventually(labSettle, "a DNS check of "+id, func() error {
		said = result{}
		w.call(3, "POST", "/v1/domains/"+id+"/verify?wait=served", nil, &said)
		if said.Domain.State != want && len(said.Silent) > 0 {
			return fmt.Errorf("%q were silent", said.Silent)
		}
		return nil
	})
	w.Logf("verify: %s: %s", said.Domain.State, said.Detail)
	if said.Domain.State != want {
		w.Fatalf("%s is %s, want %s", said.Domain.Domain, said.Domain.State, want)
	}
}

// mustRefuse checks that every node refuses a zone.
func (w *world) mustRefuse(apex string) {
	w.Helper()
	for i := 1; i <= labNodes; i++ {
		r, err := ask("udp", w.dns(i), apex, dns.TypeSOA)
		if err != nil || r.Rcode != dns.RcodeRefused {
			w.Fatalf("node %d on the unproven zone %s: %v %v, not REFUSED", i, apex, r, err)
		}
	}
}

// answersOf is what a domain must be answered with.
func (w *world) answersOf(token string) []answer {
	w.Helper()
	return w.answers(1, "/v1/domains/"+token+"/records?served=true")
}

// TestResolverFollowsBothModes asks a strictly minimising resolver for every kind
// of name of both modes, by the names that mail receivers ask for.
func TestResolverFollowsBothModes(t *testing.T) {
	l := enterLab(t)
	if l == nil {
		return
	}
	w := startWorld(l.startDev(l.build("lab")))
	delegated, cname := w.add(delegatedDomain, "delegated"), w.add(cnameDomain, "cname")
	w.call(1, "PATCH", "/v1/domains/"+cnameDomain, map[string]any{"dmarc": "v=DMARC1; p=reject"}, nil)
	cname = w.domain(1, cnameDomain)
	w.call(1, "PUT", "/v1/domains/"+delegatedDomain+"/records/a.b.deep/TXT?wait=served", map[string]any{"ttl": 300, "values": []string{"extra"}}, nil)
	w.customers(delegated.customerRecords(), cname.customerRecords())
	w.resolve()

	asked := 0
	w.settled(2)
	all := w.answersOf(delegated.ID)
	platform := w.answers(1, "/v1/zones/p-dns.test/records?served=true")
	for _, a := range append(all, platform...) {
		w.resolves(a.owner, a.qtype, a.wanted)
		asked++
	}
	// In CNAME mode the receiver asks for the customer's names.
	targets := w.answersOf(cname.ID)
	for _, record := range cname.Records {
		if record.Type != "CNAME" {
			l.Fatalf("a customer in CNAME mode is asked for a record of type %s", record.Type)
		}
		found := false
		for _, a := range targets {
			if a.owner == dns.CanonicalName(record.Value) {
				found = true
				w.resolves(record.Name, a.qtype, a.wanted)
				asked++
			}
		}
		if !found {
			l.Fatalf("nothing is served at %s, the target of %s", record.Value, record.Name)
		}
	}
	for name, want := range map[string]int{
		"_domainkey." + delegatedDomain:                dns.RcodeSuccess,   // an empty non-terminal (RFC 8020)
		"b.deep." + delegatedDomain:                    dns.RcodeSuccess,   //
		"none._domainkey." + delegatedDomain:           dns.RcodeNameError, //
		"_dmarc." + delegatedDomain:                    dns.RcodeNameError, // inherited from the parent's policy
		"nobody.dkim.p-dns.test":                       dns.RcodeNameError, //
		strings.ToLower(cname.ID) + ".dkim.p-dns.test": dns.RcodeSuccess,
	} {
		r, err := ask("udp", resolverAddress, name, dns.TypeTXT)
		if err != nil || r.Rcode != want || len(r.Answer) != 0 {
			l.Fatalf("%s TXT through unbound: %v %v, not an empty %s", name, r, err, dns.RcodeToString[want])
		}
		asked++
	}
	t.Logf("unbound with strict QNAME minimisation got %d names of both modes right", asked)
}

// resolves checks what the resolver finds at a name; TTLs may have gone down.
func (w *world) resolves(name string, qtype uint16, wanted string) {
	w.Helper()
	network := "udp"
	for {
		r, err := ask(network, resolverAddress, name, qtype)
		if err != nil {
			w.Fatalf("%s %s through unbound: %v", name, dns.TypeToString[qtype], err)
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
		if got, want := withoutTTL(canonical(rrs)), withoutTTL(wanted); r.Rcode != dns.RcodeSuccess || got != want {
			w.Fatalf("%s %s through unbound: %s\n got %s\nwant %s", name, dns.TypeToString[qtype], dns.RcodeToString[r.Rcode], got, want)
		}
		return
	}
}

// withoutTTL drops the second field of every line that canonical wrote.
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
