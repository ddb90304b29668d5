package dnscheck_test

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/sync/errgroup"

	"authd/internal/dnscheck"
	"authd/internal/dnscheck/dnsprobe"
	"authd/state"
	"authd/state/health"
	"authd/test/testnet"
	"authd/zone/dnsdata"
)

// These servers can host a customer's zone in TestApprovalFollowsCustomersNSRecords.
const (
	providerAddress  = "192.0.2.21"
	secondaryAddress = "192.0.2.22" // also has a copy of each delegated zone
)

// A faultyProvider is a proxy of the provider that gives a delegation's NS records as an
// authoritative answer, and mishandles DS queries.
type faultyProvider struct {
	address    string
	rcode      int  // of its answers for DS
	inventsSOA bool // those answers have an SOA record at the query name
	hidesCut   bool // at a delegated name, every type but NS gets that answer
}

var faultyProviders = []faultyProvider{
	{address: "192.0.2.30", rcode: dns.RcodeServerFailure},
	{address: "192.0.2.31", rcode: dns.RcodeNameError},
	{address: "192.0.2.32", rcode: dns.RcodeNameError, hidesCut: true},
	{address: "192.0.2.33", rcode: dns.RcodeSuccess, inventsSOA: true},
}

// belowSecondary is the first label of a customer's subzone whose parent is hosted at the secondary.
const belowSecondary = "branch"

// A nestedCustomer has the delegated domain "send" in its zone, and three more inside that one. The
// tenant "stranger" has a claim of "send".
type nestedCustomer struct {
	*simulation
	apex    dnsdata.Name // of the zone
	address string       // of its server
	records []string
}

// TestApprovalFollowsCustomersNSRecords combines the places of a customer's zone, its NS records,
// and the fates of the outer domain. authd and a secondary keep answering for the domains in all of
// them. The customer's zone file decides which domains may send, and Unbound must find their keys.
func TestApprovalFollowsCustomersNSRecords(t *testing.T) {
	if l := testnet.EnterLab(t); l != nil {
		customers := listNestedCustomers(t)
		serveNestedCustomers(l, customers, "")
		checkNestedCustomers(t, customers)
	}
}

func TestSecondaryMayRewriteMNAME(t *testing.T) {
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	var customers []*nestedCustomer
	for _, records := range []string{"", "{outer}", "send NS dns\ndns A " + secondaryAddress + "\n"} {
		for _, address := range []string{providerAddress, secondaryAddress} {
			for _, fate := range []string{"kept", "purged"} {
				apex := fmt.Sprintf("%s%d.test", fate, len(customers))
				customers = append(customers, newNestedCustomer(t, apex, address, records, fate))
			}
		}
	}
	serveNestedCustomers(l, customers, "ns.vendor.example.")
	checkNestedCustomers(t, customers)
}

func listNestedCustomers(t *testing.T) []*nestedCustomer {
	addresses := []string{providerAddress, secondaryAddress}
	for _, p := range faultyProviders {
		addresses = append(addresses, p.address)
	}
	var customers []*nestedCustomer
	for _, records := range []string{
		"",
		"{outer}",
		"{inner}",
		"{stranger}",
		"{outer}{stranger}",
		"send NS ns1.letters.test.\n",
		"send NS dns\ndns A " + authdServerAddress + "\n",
		"send NS dns\ndns A " + secondaryAddress + "\n",
		"send TXT left\n",
		"www.send A 192.0.2.80\n",
		"send CNAME www\nwww A 192.0.2.80\n",
	} {
		for _, address := range addresses {
			for _, fate := range []string{"kept", "deleted", "purged"} {
				prefixes := []string{"", "dept."}
				if address == providerAddress {
					prefixes = append(prefixes, belowSecondary+".")
				}
				for _, prefix := range prefixes {
					apex := fmt.Sprintf("%s%s%d.test", prefix, fate, len(customers))
					customers = append(customers, newNestedCustomer(t, apex, address, records, fate))
				}
			}
		}
	}
	return customers
}

func checkNestedCustomers(t *testing.T, customers []*nestedCustomer) {
	var g errgroup.Group
	g.SetLimit(24) // the checks mostly wait for their rate limits
	for _, c := range customers {
		g.Go(func() error {
			for _, n := range []int{4, 3, 2, 0} { // the outer domain last, so that its result cannot help
				if d := c.domain(n); d != nil && d.State != state.DomainDeleting {
					if err := c.checkApproval(t.Context(), d); err != nil {
						t.Errorf("%s, with %q at %s: %v", d.Name, c.records, c.address, err)
					}
				}
			}
			return nil
		})
	}
	g.Wait()
}

func newNestedCustomer(t *testing.T, apex, address, records, fate string) *nestedCustomer {
	c := &nestedCustomer{simulation: newSimulation(apex), apex: mustName(apex), address: address}
	for _, text := range []string{
		"send shop", "send stranger", "in.send shop", "deep.in.send shop", "far.below.send shop",
	} {
		label, tenant, _ := strings.Cut(text, " ")
		name := label + "." + apex
		if err := c.addDomain([]string{name, "delegated", tenant, "from", name}); err != nil {
			t.Fatal(err)
		}
	}
	for n, placeholder := range []string{"{outer}", "{stranger}", "{inner}"} {
		text := ""
		for _, r := range c.domain(n).CustomerRecords() {
			text += r.Owner.RelativeHost(c.apex) + " NS " + r.Value + "\n"
		}
		records = strings.ReplaceAll(records, placeholder, text)
	}
	c.records = slices.Collect(strings.Lines(records))
	c.advanceTime(6 * time.Hour)
	if fate != "kept" {
		c.mustApply(state.DeleteDomain{ID: c.domains[0], Immediate: fate == "purged"})
	}
	return c
}

// delegatesTo reports whether the zone file has an NS record at or above name with the ID of an
// existing domain of the tenant.
func (c *nestedCustomer) delegatesTo(tenant string, name dnsdata.Name) bool {
	for d := range c.st.DomainsOfTenant(tenant, state.ID{}) {
		if name.In(d.Name) && strings.Contains(strings.Join(c.records, ""), d.ID.String()) {
			return true
		}
	}
	return false
}

func (c *nestedCustomer) checkApproval(ctx context.Context, d *state.Domain) error {
	want := c.delegatesTo("shop", d.Name)
	looksDelegated := len(c.records) > 0 && !strings.Contains(c.records[0], " CNAME ")
	if !want && looksDelegated && c.address == secondaryAddress && c.domain(0) != nil {
		return nil // docs/reference/guarantees.md: the secondary's copy of the outer zone hides those records
	}
	prober := newProber()
	check, err := dnscheck.Check(ctx, prober, c.st, d, state.ID{})
	if err != nil {
		return err
	}
	check.CountsAtOnce = true
	c.mustApply(state.NewDNSCheck(d, check))
	d, _ = c.st.Domain(d.ID)
	if check.Blind || check.Findings[0].Result != health.Good {
		c.advanceTime(25 * time.Hour) // a lame delegation is silence, which ends approval after a day
		c.mustApply(state.NewDNSCheck(d, check))
		d, _ = c.st.Domain(d.ID)
	}
	if got := d.Problems().CanSend(); got != want {
		return fmt.Errorf("approved = %t, want %t; problems = %v", got, want, d.Problems())
	}
	if !want {
		if c.delegatesTo("stranger", d.Name) && d.State != state.DomainLost {
			return fmt.Errorf("the domain is %s, want lost", d.State)
		}
		return nil
	}
	key := d.SigningKeys()[0].Selector + "._domainkey." + d.Name.Host()
	if m, err := testnet.Query(resolverAddress+":53", key, dns.TypeTXT); err != nil || len(m.Answer) == 0 {
		return fmt.Errorf("resolve %s = %v, %v, want the key", key, m, err)
	}
	if check, err = dnscheck.Check(ctx, withoutTLD{newProber()}, c.st, d, state.ID{}); err != nil {
		return err
	}
	check.CountsAtOnce = true
	c.mustApply(state.NewDNSCheck(d, check))
	if d, _ = c.st.Domain(d.ID); !d.Problems().CanSend() {
		return fmt.Errorf("without the TLD, problems = %v, want none that stops mail", d.Problems())
	}
	return nil
}

// withoutTLD is a prober that must find the customer's servers through the resolver.
type withoutTLD struct{ dnscheck.Prober }

func (withoutTLD) StartAtTLD(ctx context.Context, _ dnsprobe.Requester, _ dnsdata.Name) (context.Context, error) {
	return ctx, dnsprobe.ErrTLDUnreachable
}

// serveNestedCustomers starts all name servers and the resolver. If mname is not empty, the secondary
// puts it into the SOA records of authd's zones.
func serveNestedCustomers(l *testnet.Lab, customers []*nestedCustomer, mname string) {
	authd := &labServers{lab: l}
	authd.startAuthd()
	delegate := func(apex dnsdata.Name, address string) string {
		return fmt.Sprintf("%s NS ns.%[1]s\nns.%[1]s A %s\n", apex, address)
	}
	tld := delegate(mustName("test"), tldAddress) + "letters NS ns1.letters\nns1.letters A " + authdServerAddress + "\n"
	atProvider, atSecondary, atRegistrar := map[string]string{}, map[string]string{}, map[string]string{}
	const registrarAddress = "192.0.2.24" // has the zones above those of departments
	for _, c := range customers {
		authd.updateAuthdAnswers(baseState(), c.st, c.deltaFromBase)
		delegation := delegate(c.apex, c.address)
		zones := atProvider
		if c.address == secondaryAddress {
			zones = atSecondary
		}
		zones[c.apex.String()] = delegation + strings.Join(c.records, "")
		if registered := c.apex.Suffix(2); registered != c.apex {
			parents, address := atRegistrar, registrarAddress
			if c.apex.FirstLabel() == belowSecondary {
				parents, address = atSecondary, secondaryAddress
			}
			parents[registered.String()] = delegate(registered, address) + delegation
			delegation = delegate(registered, address)
		}
		tld += delegation
		for d := range c.st.DomainsOfTenant("shop", state.ID{}) {
			soa, sets, ok := c.st.Transfers().DelegatedZone(d.Name)
			if !ok {
				l.Fatalf("authd does not serve %s", d.Name)
			}
			for _, set := range append([]dnsdata.RRset{soa}, sets...) {
				for _, value := range set.Values() {
					if set.Type == dnsdata.TypeSOA && mname != "" {
						value = mname + value[strings.Index(value, " "):]
					}
					atSecondary[d.Name.String()] += fmt.Sprintln(set.Owner, set.Type, value)
				}
			}
		}
	}
	hints := ". NS a.root.\na.root. A " + rootAddress + "\n"
	root := hints + delegate(mustName("test"), tldAddress) + "letters.example. NS ns1.letters.test.\n"
	l.StartKnot("root", []string{rootAddress}, map[string]string{".": root})
	l.StartKnot("tld", []string{tldAddress}, map[string]string{"test.": tld})
	l.StartKnot("registrar", []string{registrarAddress}, atRegistrar)
	l.StartKnot("provider", []string{providerAddress}, atProvider)
	l.StartKnot("secondary", []string{secondaryAddress}, atSecondary)
	for _, p := range faultyProviders {
		p.start(l)
	}
	l.StartUnbound(resolverAddress, hints, "")
}

func (p faultyProvider) start(l *testnet.Lab) {
	in, err := net.ListenPacket("udp", p.address+":53")
	if err != nil {
		l.Fatal(err)
	}
	server := &dns.Server{PacketConn: in, Handler: dns.HandlerFunc(func(w dns.ResponseWriter, m *dns.Msg) {
		client, q := dns.Client{Timeout: time.Minute}, m.Question[0]
		r, _, err := client.Exchange(m, providerAddress+":53")
		isAtCut := err == nil && !r.Authoritative && len(r.Ns) > 0 && r.Ns[0].Header().Name == q.Name
		switch {
		case err != nil:
			r = new(dns.Msg).SetRcode(m, dns.RcodeServerFailure)
		case q.Qtype == dns.TypeNS && isAtCut:
			r.Authoritative = true
			r.Answer, r.Ns = r.Ns, nil
		case q.Qtype == dns.TypeDS, p.hidesCut && isAtCut:
			r = new(dns.Msg).SetRcode(m, p.rcode)
			r.Authoritative = true
			if p.inventsSOA {
				header := dns.RR_Header{Name: q.Name, Rrtype: dns.TypeSOA, Class: dns.ClassINET}
				r.Ns = []dns.RR{&dns.SOA{Hdr: header, Ns: "ns.vendor.example.", Mbox: "dns.vendor.example."}}
			}
		}
		w.WriteMsg(r)
	})}
	l.Cleanup(func() { server.Shutdown() })
	go server.ActivateAndServe()
}
