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
const customerNetwork = "198.18.0.0/15"

// verification has the nodes ask the customers' DNS of a run.
const verifyConfigSection = "\n[verify]\nresolvers = [\"" + hostAddress + ":53\"]\nallow = [\"192.0.2.0/24\", \"" + customerNetwork + "\"]\ntimeout = \"500ms\"\n"

const (
	// askedPerSecond is how many questions a node asks a name server in a second of ours. To find out what is wrong
	// with eight records takes more than fifty, and another node asks them once more.
	nodeQueriesPerSecond = 10
	// mostBusy is how long all DNS checks take at most that are needed to know what is so.
	maxDNSCheckDuration = 30 * time.Second
)

// customersDNS is the DNS of all customers: their zones, the zone test above them, the root, and the resolver
// of the nodes. A question with the RD bit is for the resolver. Safe for concurrent use.
type fakeDNS struct {
	clock *scaledClock

	mu         sync.Mutex          // guards what follows, and the customers
	records    map[string][]dns.RR // by owner
	zones      map[string]*customerZone
	numQueries int // to customers' name servers
}

// customer is a customer's zone, with what authd asked the customer to add to it.
type customerZone struct {
	apex               string
	records            []requiredRecord
	failure            serverFailure
	numChecks          int  // how often somebody asked for its first record
	queriesSinceChange int  // questions to its name server since its records changed last
	everBroken         bool // ever
	// emptied is when all its records vanished at once, and mended when they came back.
	allBrokenAt, repairedAt time.Time
}

// asked is a record that authd asked for.
type requiredRecord struct {
	dns.RR
	missingSince time.Time // since when something else is there, or nothing; zero: it is there
}

// failure is how a name server fails.
type serverFailure uint8

const (
	failureNone serverFailure = iota
	failureTimeout
	failureServfail
)

// startCustomers answers from now on at all customers' name servers. The servers end with the program.
func startFakeDNS(clock *scaledClock) (*fakeDNS, error) {
	steps := [][]string{{"route", "add", "local", customerNetwork, "dev", "lo"}}
	for i := 1; i <= numNodes; i++ {
		steps = append(steps, []string{"-n", netnsName(i), "route", "add", customerNetwork, "via", hostAddress})
	}
	for _, s := range steps {
		if err := runCommand("ip", s...); err != nil {
			return nil, err
		}
	}
	c := newFakeDNS(clock)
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
func newFakeDNS(clock *scaledClock) *fakeDNS {
	c := &fakeDNS{clock: clock, records: map[string][]dns.RR{}, zones: map[string]*customerZone{}}
	c.addRecord(". 3600 SOA ns.test. hostmaster.test. 1 3600 600 86400 300")
	c.addRecord(". 3600 NS ns.test.")
	c.addZone("test.", "198.18.0.1")
	c.addRecord("p-dns.test. 3600 NS ns1.p-dns.test.")
	for i := 1; i <= numNodes; i++ {
		c.addRecord("ns1.p-dns.test. 3600 A %s", clientFacingAddr(i))
	}
	return c
}

// put adds a record. The program wrote its text.
func (c *fakeDNS) addRecord(format string, args ...any) {
	rr, err := dns.NewRR(fmt.Sprintf(format, args...))
	if err != nil {
		panic(err)
	}
	c.records[rr.Header().Name] = append(c.records[rr.Header().Name], rr)
}

// zone makes a zone with a name server. All its negative answers may be kept for five minutes.
func (c *fakeDNS) addZone(apex, address string) {
	c.addRecord("%s 3600 SOA ns.%s hostmaster.test. 1 3600 600 86400 300", apex, apex)
	c.addRecord("%s 3600 NS ns.%s", apex, apex)
	c.addRecord("ns.%s 3600 A %s", apex, address)
}

// add makes the zone of customer number i, with the records that authd asks for.
func (c *fakeDNS) addCustomer(i int, required []apiRecord) (*customerZone, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	z := &customerZone{apex: customerZoneName(i)}
	c.addZone(z.apex, net.IPv4(198, 18, byte(1+i>>8), byte(i)).String())
	c.addRecord("%s 3600 MX 10 mx.%s", z.apex, z.apex)
	c.addRecord("_dmarc.%s 3600 TXT \"v=DMARC1; p=none\"", z.apex)
	for _, r := range required {
		rr, err := dns.NewRR(fmt.Sprintf("%s 300 %s %s", r.owner(), r.Type, fqdn(r.Value)))
		if err != nil {
			return nil, fmt.Errorf("a record that a customer cannot add: %w", err)
		}
		z.records = append(z.records, requiredRecord{RR: rr})
		c.records[rr.Header().Name] = []dns.RR{rr}
	}
	c.zones[z.apex] = z
	return z, nil
}

func customerZoneName(i int) string { return fmt.Sprintf("c%d.test.", i) }

// ServeDNS implements dns.Handler.
func (c *fakeDNS) ServeDNS(w dns.ResponseWriter, query *dns.Msg) {
	if m := c.buildReply(query); m != nil {
		_ = w.WriteMsg(m) // whoever gets no answer asks again
	}
}

// reply is the answer to a question; nil: there is none.
func (c *fakeDNS) buildReply(query *dns.Msg) *dns.Msg {
	m := new(dns.Msg).SetReply(query)
	q := query.Question[0]
	name := strings.ToLower(q.Name)
	c.mu.Lock()
	defer c.mu.Unlock()
	apex := c.enclosingZone(name)
	if z := c.zones[apex]; z != nil && !query.RecursionDesired {
		c.numQueries++
		z.queriesSinceChange++
		if first := z.records[0]; name == first.Header().Name && (q.Qtype == dns.TypeTXT || q.Qtype == dns.TypeDS) {
			z.numChecks++
		}
		switch z.failure {
		case failureTimeout:
			return nil
		case failureServfail:
			m.Rcode = dns.RcodeServerFailure
			return m
		}
	}
	// The resolver says that it checks signatures: there are none.
	m.Authoritative, m.RecursionAvailable, m.AuthenticatedData = !query.RecursionDesired, query.RecursionDesired, query.RecursionDesired
	for _, rr := range c.records[name] {
		if t := rr.Header().Rrtype; t == q.Qtype || t == dns.TypeCNAME {
			m.Answer = append(m.Answer, rr)
		}
	}
	if cut := c.findZoneCut(name, apex); cut != nil && q.Qtype != dns.TypeDS && m.Authoritative { // a referral
		m.Authoritative, m.Answer, m.Ns = false, nil, cut
		for _, rr := range cut {
			m.Extra = append(m.Extra, c.records[rr.(*dns.NS).Ns]...)
		}
		return m
	}
	if len(m.Answer) == 0 {
		m.Ns = c.records[apex][:1] // the SOA record
		if len(c.records[name]) == 0 {
			m.Rcode = dns.RcodeNameError
		}
	}
	return m
}

// apexOf is the zone that a name lies in.
func (c *fakeDNS) enclosingZone(name string) string {
	labels := dns.SplitDomainName(name)
	for i := range labels {
		owner := dns.Fqdn(strings.Join(labels[i:], "."))
		if rrs := c.records[owner]; len(rrs) > 0 && rrs[0].Header().Rrtype == dns.TypeSOA {
			return owner
		}
	}
	return "."
}

// cutAbove are the NS records of a zone of another's that a name lies in; nil: it lies in none.
func (c *fakeDNS) findZoneCut(name, apex string) []dns.RR {
	for owner := name; owner != apex; {
		if rrs := c.records[owner]; len(rrs) > 0 && rrs[0].Header().Rrtype == dns.TypeNS {
			return rrs
		}
		next, end := dns.NextLabel(owner, 0)
		if end {
			break
		}
		owner = owner[next:]
	}
	return nil
}

// spoil takes some of a customer's records away, or puts something wrong in their place. None: its name
// server fails.
func (c *fakeDNS) breakZone(z *customerZone, indexes []int, useWrongValue bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	z.everBroken, z.queriesSinceChange = true, 0
	if indexes == nil {
		z.failure = failureTimeout
		if useWrongValue {
			z.failure = failureServfail
		}
		return
	}
	now := c.clock.now()
	if z.allBrokenAt, z.repairedAt = (time.Time{}), (time.Time{}); len(indexes) == len(z.records) {
		z.allBrokenAt = now
	}
	for _, i := range indexes {
		r := &z.records[i]
		name := r.Header().Name
		r.missingSince = now
		delete(c.records, name)
		switch _, isNS := r.RR.(*dns.NS); {
		case useWrongValue && isNS:
			c.addRecord("%s 300 NS ns.test.", name)
		case useWrongValue:
			c.addRecord("%s 300 CNAME old.%s", name, z.apex)
		}
	}
}

// mend puts everything right again.
func (c *fakeDNS) repairZone(z *customerZone) {
	c.mu.Lock()
	defer c.mu.Unlock()
	z.repairedAt, z.failure, z.queriesSinceChange = c.clock.now(), failureNone, 0
	for i := range z.records {
		r := &z.records[i]
		r.missingSince = time.Time{}
		c.records[r.Header().Name] = []dns.RR{r.RR}
	}
}

// gone is since when receivers find none of some selectors, and nodes can know that; zero: they find one.
func (c *fakeDNS) missingSince(z *customerZone, selectors []string) (since time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, s := range selectors {
		r := z.records[0] // the delegation
		for _, candidate := range z.records {
			if strings.HasPrefix(candidate.Header().Name, s+"._domainkey.") {
				r = candidate
			}
		}
		if r.missingSince.IsZero() {
			return time.Time{}
		}
		if r.missingSince.After(since) {
			since = r.missingSince
		}
	}
	return since
}

// bare is when all of a customer's records vanished at once the last time, and when they came back; zero: they
// did not.
func (c *fakeDNS) lastTotalOutage(z *customerZone) (since, repairedAt time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return z.allBrokenAt, z.repairedAt
}

// busy is for how long, in our time, questions to a customer's name server may have waited for their turns since the
// records changed last.
func (c *fakeDNS) maxQueueDelay(z *customerZone) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	return min(time.Duration(z.queriesSinceChange)*time.Second/nodeQueriesPerSecond, maxDNSCheckDuration)
}

// touched says whether a customer's records were ever others than authd asked for, or nobody could be asked.
func (c *fakeDNS) wasEverBroken(z *customerZone) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return z.everBroken
}

// checks is how often nodes checked customers' records, and how many questions they asked.
func (c *fakeDNS) queryCounts() (queryCounts, numQueries int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, z := range c.zones {
		queryCounts += z.numChecks
	}
	return queryCounts, c.numQueries
}
