package main

import (
	"fmt"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/miekg/dns"
)

// customersNetwork has a name server for each customer (RFC 2544), because a node asks no server more than
// ten times a second, and time goes fast. One program answers at all of its addresses.
const customersNetwork = "198.18.0.0/15"

// verification has the nodes ask the customers' DNS of a run.
const verification = "\n[verify]\nresolvers = [\"" + ownAddress + ":53\"]\nallow = [\"192.0.2.0/24\", \"" + customersNetwork + "\"]\ntimeout = \"500ms\"\n"

const (
	// askedPerSecond is how many questions a node asks a name server in a second of ours. To find out what is wrong
	// with eight records takes more than fifty, and another node asks them once more.
	askedPerSecond = 10
	// mostBusy is how long all DNS checks take at most that are needed to know what is so.
	mostBusy = 30 * time.Second
)

// customersDNS is the DNS of all customers: their zones, the zone test above them, the root, and the resolver
// of the nodes. A question with the RD bit is for the resolver. Safe for concurrent use.
type customersDNS struct {
	clock *scaled

	mu        sync.Mutex          // guards what follows, and the customers
	names     map[string][]dns.RR // by owner
	zones     map[string]*customer
	questions int // to customers' name servers
}

// customer is a customer's zone, with what authd asked the customer to add to it.
type customer struct {
	apex    string
	records []asked
	fails   failure
	checks  int  // how often somebody asked for its first record
	asked   int  // questions to its name server since its records changed last
	spoilt  bool // ever
	// emptied is when all its records vanished at once, and mended when they came back.
	emptied, mended time.Time
}

// asked is a record that authd asked for.
type asked struct {
	dns.RR
	gone time.Time // since when something else is there, or nothing; zero: it is there
}

// failure is how a name server fails.
type failure uint8

const (
	works failure = iota
	silent
	servfail
)

// startCustomers answers from now on at all customers' name servers. The servers end with the program.
func startCustomers(clock *scaled) (*customersDNS, error) {
	steps := [][]string{{"route", "add", "local", customersNetwork, "dev", "lo"}}
	for i := 1; i <= nodeCount; i++ {
		steps = append(steps, []string{"-n", netns(i), "route", "add", customersNetwork, "via", ownAddress})
	}
	for _, s := range steps {
		if err := run("ip", s...); err != nil {
			return nil, err
		}
	}
	c := newCustomers(clock)
	packets, err := net.ListenPacket("udp4", "0.0.0.0:53")
	if err != nil {
		return nil, err
	}
	streams, err := net.Listen("tcp4", "0.0.0.0:53")
	if err != nil {
		return nil, err
	}
	for _, s := range []*dns.Server{{PacketConn: packets}, {Listener: streams}} {
		s.Handler = c
		go s.ActivateAndServe()
	}
	return c, nil
}

// newCustomers has the zones above the customers', with the platform's delegation.
func newCustomers(clock *scaled) *customersDNS {
	c := &customersDNS{clock: clock, names: map[string][]dns.RR{}, zones: map[string]*customer{}}
	c.put(". 3600 SOA ns.test. hostmaster.test. 1 3600 600 86400 300")
	c.put(". 3600 NS ns.test.")
	c.zone("test.", "198.18.0.1")
	c.put("p-dns.test. 3600 NS ns1.p-dns.test.")
	for i := 1; i <= nodeCount; i++ {
		c.put("ns1.p-dns.test. 3600 A %s", address(i))
	}
	return c
}

// put adds a record. The program wrote its text.
func (c *customersDNS) put(format string, args ...any) {
	rr, err := dns.NewRR(fmt.Sprintf(format, args...))
	if err != nil {
		panic(err)
	}
	c.names[rr.Header().Name] = append(c.names[rr.Header().Name], rr)
}

// zone makes a zone with a name server. All its negative answers may be kept for five minutes.
func (c *customersDNS) zone(apex, address string) {
	c.put("%s 3600 SOA ns.%s hostmaster.test. 1 3600 600 86400 300", apex, apex)
	c.put("%s 3600 NS ns.%s", apex, apex)
	c.put("ns.%s 3600 A %s", apex, address)
}

// add makes the zone of customer number i, with the records that authd asks for.
func (c *customersDNS) add(i int, wanted []recordView) (*customer, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	z := &customer{apex: customerZone(i)}
	c.zone(z.apex, net.IPv4(198, 18, byte(1+i>>8), byte(i)).String())
	c.put("%s 3600 MX 10 mx.%s", z.apex, z.apex)
	c.put("_dmarc.%s 3600 TXT \"v=DMARC1; p=none\"", z.apex)
	for _, r := range wanted {
		rr, err := dns.NewRR(fmt.Sprintf("%s 300 %s %s", r.owner(), r.Type, fqdn(r.Value)))
		if err != nil {
			return nil, fmt.Errorf("a record that a customer cannot add: %w", err)
		}
		z.records = append(z.records, asked{RR: rr})
		c.names[rr.Header().Name] = []dns.RR{rr}
	}
	c.zones[z.apex] = z
	return z, nil
}

func customerZone(i int) string { return fmt.Sprintf("c%d.test.", i) }

// ServeDNS implements dns.Handler.
func (c *customersDNS) ServeDNS(w dns.ResponseWriter, question *dns.Msg) {
	if m := c.reply(question); m != nil {
		_ = w.WriteMsg(m) // whoever gets no answer asks again
	}
}

// reply is the answer to a question; nil: there is none.
func (c *customersDNS) reply(question *dns.Msg) *dns.Msg {
	m := new(dns.Msg).SetReply(question)
	q := question.Question[0]
	name := strings.ToLower(q.Name)
	c.mu.Lock()
	defer c.mu.Unlock()
	apex := c.apexOf(name)
	if z := c.zones[apex]; z != nil && !question.RecursionDesired {
		c.questions++
		z.asked++
		if first := z.records[0]; name == first.Header().Name && (q.Qtype == dns.TypeTXT || q.Qtype == dns.TypeDS) {
			z.checks++
		}
		switch z.fails {
		case silent:
			return nil
		case servfail:
			m.Rcode = dns.RcodeServerFailure
			return m
		}
	}
	// The resolver says that it checks signatures: there are none.
	m.Authoritative, m.RecursionAvailable, m.AuthenticatedData = !question.RecursionDesired, question.RecursionDesired, question.RecursionDesired
	for _, rr := range c.names[name] {
		if t := rr.Header().Rrtype; t == q.Qtype || t == dns.TypeCNAME {
			m.Answer = append(m.Answer, rr)
		}
	}
	if cut := c.cutAbove(name, apex); cut != nil && q.Qtype != dns.TypeDS && m.Authoritative { // a referral
		m.Authoritative, m.Answer, m.Ns = false, nil, cut
		for _, rr := range cut {
			m.Extra = append(m.Extra, c.names[rr.(*dns.NS).Ns]...)
		}
		return m
	}
	if len(m.Answer) == 0 {
		m.Ns = c.names[apex][:1] // the SOA record
		if len(c.names[name]) == 0 {
			m.Rcode = dns.RcodeNameError
		}
	}
	return m
}

// apexOf is the zone that a name lies in.
func (c *customersDNS) apexOf(name string) string {
	labels := dns.SplitDomainName(name)
	for i := range labels {
		at := dns.Fqdn(strings.Join(labels[i:], "."))
		if all := c.names[at]; len(all) > 0 && all[0].Header().Rrtype == dns.TypeSOA {
			return at
		}
	}
	return "."
}

// cutAbove are the NS records of a zone of another's that a name lies in; nil: it lies in none.
func (c *customersDNS) cutAbove(name, apex string) []dns.RR {
	for at := name; at != apex; {
		if all := c.names[at]; len(all) > 0 && all[0].Header().Rrtype == dns.TypeNS {
			return all
		}
		next, end := dns.NextLabel(at, 0)
		if end {
			break
		}
		at = at[next:]
	}
	return nil
}

// spoil takes some of a customer's records away, or puts something wrong in their place. None: its name
// server fails.
func (c *customersDNS) spoil(z *customer, which []int, wrong bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	z.spoilt, z.asked = true, 0
	if which == nil {
		z.fails = silent
		if wrong {
			z.fails = servfail
		}
		return
	}
	now := c.clock.now()
	if z.emptied, z.mended = (time.Time{}), (time.Time{}); len(which) == len(z.records) {
		z.emptied = now
	}
	for _, i := range which {
		r := &z.records[i]
		name := r.Header().Name
		r.gone = now
		delete(c.names, name)
		switch _, delegation := r.RR.(*dns.NS); {
		case wrong && delegation:
			c.put("%s 300 NS ns.test.", name)
		case wrong:
			c.put("%s 300 CNAME old.%s", name, z.apex)
		}
	}
}

// mend puts everything right again.
func (c *customersDNS) mend(z *customer) {
	c.mu.Lock()
	defer c.mu.Unlock()
	z.mended, z.fails, z.asked = c.clock.now(), works, 0
	for i := range z.records {
		r := &z.records[i]
		r.gone = time.Time{}
		c.names[r.Header().Name] = []dns.RR{r.RR}
	}
}

// gone is since when receivers find none of some selectors, and nodes can know that; zero: they find one.
func (c *customersDNS) gone(z *customer, selectors []string) (since time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, s := range selectors {
		r := z.records[0] // the delegation
		for _, one := range z.records {
			if strings.HasPrefix(one.Header().Name, s+"._domainkey.") {
				r = one
			}
		}
		if r.gone.IsZero() {
			return time.Time{}
		}
		if r.gone.After(since) {
			since = r.gone
		}
	}
	return since
}

// bare is when all of a customer's records vanished at once the last time, and when they came back; zero: they
// did not.
func (c *customersDNS) bare(z *customer) (since, mended time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return z.emptied, z.mended
}

// busy is for how long, in our time, questions to a customer's name server may have waited for their turns since the
// records changed last.
func (c *customersDNS) busy(z *customer) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	return min(time.Duration(z.asked)*time.Second/askedPerSecond, mostBusy)
}

// touched says whether a customer's records were ever others than authd asked for, or nobody could be asked.
func (c *customersDNS) touched(z *customer) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return z.spoilt
}

// checks is how often nodes checked customers' records, and how many questions they asked.
func (c *customersDNS) checks() (checks, questions int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, z := range c.zones {
		checks += z.checks
	}
	return checks, c.questions
}
