package main

import (
	"fmt"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/miekg/dns"
)

// customerNameServerSubnet holds the addresses of the customers' name servers (RFC 2544). Each
// customer has its own address, because a node sends at most ten queries per real second to one
// server, which would be too few in accelerated time. This process answers at all of them.
const customerNameServerSubnet = "198.18.0.0/15"

// dnsCheckConfigSection is the part of a node's configuration that directs its DNS checks to
// fakeDNS.
const dnsCheckConfigSection = "\n[dns_checks]\nresolvers = [\"" + hostAddress +
	":53\"]\nallowed_private_networks = [\"192.0.2.0/24\", \"" + customerNameServerSubnet + "\"]\ntimeout = \"500ms\"\n"

const (
	// nodeQPSPerNameServer is a node's rate limit for queries to one name server, in real time.
	// Diagnosing eight records takes more than fifty queries.
	nodeQPSPerNameServer = 10
	// maxDNSCheckDuration is the longest real time that all the checks needed to detect a change
	// may take.
	maxDNSCheckDuration = 30 * time.Second
)

// A fakeDNS serves the customers' zones, their parent zone "test" and the root zone. It also acts
// as the nodes' resolver, for queries with the RD bit. It is safe for concurrent use.
type fakeDNS struct {
	clock *scaledClock

	mu             sync.Mutex          // guards the following fields and all customerZones
	recordsByOwner map[string][]dns.RR // by owner name
	zones          map[string]*customerZone
	numQueries     int // queries to customers' name servers
}

// A customerZone is a customer's DNS zone, with the records that authd requires in it.
type customerZone struct {
	apex               string
	records            []requiredRecord
	serverFailureMode  serverFailure
	numDNSChecks       int // queries for its first record, which approximate DNS checks
	queriesSinceChange int // queries to its name server since its records last changed
	// allRecordsBrokenAt is when all its records were removed or changed at once, and repairedAt is
	// when they were restored.
	allRecordsBrokenAt, repairedAt time.Time
}

// A requiredRecord is a record that authd asked the customer to add.
type requiredRecord struct {
	dns.RR
	missingSince time.Time // when it was removed or changed; zero while it is correct
	restoredAt   time.Time
}

// A serverFailure is the failure mode of a customer's name server.
type serverFailure uint8

const (
	failureNone serverFailure = iota
	failureTimeout
	failureServfail
)

// startFakeDNS routes customerNameServerSubnet to this process and serves DNS on port 53 until the
// program exits.
func startFakeDNS(clock *scaledClock) (*fakeDNS, error) {
	steps := [][]string{{"route", "add", "local", customerNameServerSubnet, "dev", "lo"}}
	for i := 1; i <= numNodes; i++ {
		steps = append(steps,
			[]string{"-n", netnsName(i), "route", "add", customerNameServerSubnet, "via", hostAddress})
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

// newFakeDNS returns a fakeDNS with the root zone, the zone "test" and the delegation of the
// platform zone.
func newFakeDNS(clock *scaledClock) *fakeDNS {
	c := &fakeDNS{clock: clock, recordsByOwner: map[string][]dns.RR{}, zones: map[string]*customerZone{}}
	c.addRecord(". 3600 SOA ns.test. hostmaster.test. 1 3600 600 86400 300")
	c.addRecord(". 3600 NS ns.test.")
	c.addZone("test.", "198.18.0.1")
	c.addRecord("p-dns.test. 3600 NS ns1.p-dns.test.")
	for i := 1; i <= numNodes; i++ {
		c.addRecord("ns1.p-dns.test. 3600 A %s", clientFacingAddr(i))
	}
	return c
}

// addRecord adds a record given in zone file syntax. It panics if the record is invalid.
func (f *fakeDNS) addRecord(format string, args ...any) {
	rr, err := dns.NewRR(fmt.Sprintf(format, args...))
	if err != nil {
		panic(err)
	}
	f.recordsByOwner[rr.Header().Name] = append(f.recordsByOwner[rr.Header().Name], rr)
}

// addZone adds a zone with one name server at address, and a negative TTL of five minutes.
func (f *fakeDNS) addZone(apex, address string) {
	f.addRecord("%s 3600 SOA ns.%s hostmaster.test. 1 3600 600 86400 300", apex, apex)
	f.addRecord("%s 3600 NS ns.%s", apex, apex)
	f.addRecord("ns.%s 3600 A %s", apex, address)
}

// addCustomer adds the zone of the i'th customer, with the records that authd requires.
func (f *fakeDNS) addCustomer(i int, required []apiRecord) (*customerZone, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	z := &customerZone{apex: customerZoneName(i)}
	f.addZone(z.apex, net.IPv4(198, 18, byte(1+i>>8), byte(i)).String())
	f.addRecord("%s 3600 MX 10 mx.%s", z.apex, z.apex)
	f.addRecord("_dmarc.%s 3600 TXT \"v=DMARC1; p=none\"", z.apex)
	for _, r := range required {
		rr, err := dns.NewRR(fmt.Sprintf("%s 300 %s %s", r.ownerFQDN(), r.Type, fqdn(r.Value)))
		if err != nil {
			return nil, fmt.Errorf("parse required record: %w", err)
		}
		z.records = append(z.records, requiredRecord{RR: rr})
		f.recordsByOwner[rr.Header().Name] = []dns.RR{rr}
	}
	f.zones[z.apex] = z
	return z, nil
}

func customerZoneName(i int) string { return fmt.Sprintf("c%d.test.", i) }

// ServeDNS implements [dns.Handler].
func (f *fakeDNS) ServeDNS(w dns.ResponseWriter, query *dns.Msg) {
	if m := f.buildReply(query); m != nil {
		_ = w.WriteMsg(m) // the client retries if the reply is lost
	}
}

// buildReply returns the reply to query, or nil if the name server is simulating a timeout.
func (f *fakeDNS) buildReply(query *dns.Msg) *dns.Msg {
	m := new(dns.Msg).SetReply(query)
	q := query.Question[0]
	name := strings.ToLower(q.Name)
	f.mu.Lock()
	defer f.mu.Unlock()
	apex := f.enclosingZone(name)
	if z := f.zones[apex]; z != nil && !query.RecursionDesired {
		f.numQueries++
		z.queriesSinceChange++
		if first := z.records[0]; name == first.Header().Name && (q.Qtype == dns.TypeTXT || q.Qtype == dns.TypeDS) {
			z.numDNSChecks++
		}
		switch z.serverFailureMode {
		case failureTimeout:
			return nil
		case failureServfail:
			m.Rcode = dns.RcodeServerFailure
			return m
		}
	}
	// As a resolver, it claims to validate DNSSEC, although no zone is signed.
	m.Authoritative = !query.RecursionDesired
	m.RecursionAvailable = query.RecursionDesired
	m.AuthenticatedData = query.RecursionDesired
	for _, rr := range f.recordsByOwner[name] {
		if t := rr.Header().Rrtype; t == q.Qtype || t == dns.TypeCNAME {
			m.Answer = append(m.Answer, rr)
		}
	}
	if cut := f.findZoneCut(name, apex); cut != nil && q.Qtype != dns.TypeDS && m.Authoritative { // a referral
		m.Authoritative = false
		m.Answer = nil
		m.Ns = cut
		for _, rr := range cut {
			m.Extra = append(m.Extra, f.recordsByOwner[rr.(*dns.NS).Ns]...)
		}
		return m
	}
	if len(m.Answer) == 0 {
		m.Ns = f.recordsByOwner[apex][:1] // the SOA record
		if len(f.recordsByOwner[name]) == 0 {
			m.Rcode = dns.RcodeNameError
		}
	}
	return m
}

// enclosingZone returns the apex of the closest zone that contains name.
func (f *fakeDNS) enclosingZone(name string) string {
	labels := dns.SplitDomainName(name)
	for i := range labels {
		owner := dns.Fqdn(strings.Join(labels[i:], "."))
		if rrs := f.recordsByOwner[owner]; len(rrs) > 0 && rrs[0].Header().Rrtype == dns.TypeSOA {
			return owner
		}
	}
	return "."
}

// findZoneCut returns the NS records of a delegation below apex that covers name, or nil if there
// is none.
func (f *fakeDNS) findZoneCut(name, apex string) []dns.RR {
	for owner := name; owner != apex; {
		if rrs := f.recordsByOwner[owner]; len(rrs) > 0 && rrs[0].Header().Rrtype == dns.TypeNS {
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

// breakZone removes the customer's records at the given indexes, or replaces them with wrong ones
// if useWrongValue is set. If indexes is nil, the name server times out instead, or returns
// SERVFAIL if useWrongValue is set.
func (f *fakeDNS) breakZone(z *customerZone, indexes []int, useWrongValue bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	z.queriesSinceChange = 0
	if indexes == nil {
		z.serverFailureMode = failureTimeout
		if useWrongValue {
			z.serverFailureMode = failureServfail
		}
		return
	}
	now := f.clock.now()
	z.allRecordsBrokenAt = (time.Time{})
	z.repairedAt = (time.Time{})
	if len(indexes) == len(z.records) {
		z.allRecordsBrokenAt = now
	}
	for _, i := range indexes {
		r := &z.records[i]
		name := r.Header().Name
		r.missingSince = now
		delete(f.recordsByOwner, name)
		switch _, isNS := r.RR.(*dns.NS); {
		case useWrongValue && isNS:
			f.addRecord("%s 300 NS ns.test.", name)
		case useWrongValue:
			f.addRecord("%s 300 CNAME old.%s", name, z.apex)
		}
	}
}

// repairZone undoes breakZone.
func (f *fakeDNS) repairZone(z *customerZone) {
	f.mu.Lock()
	defer f.mu.Unlock()
	z.repairedAt = f.clock.now()
	z.serverFailureMode = failureNone
	z.queriesSinceChange = 0
	for i := range z.records {
		r := &z.records[i]
		if !r.missingSince.IsZero() {
			r.restoredAt = z.repairedAt
		}
		r.missingSince = time.Time{}
		f.recordsByOwner[r.Header().Name] = []dns.RR{r.RR}
	}
}

// keyRecord returns the record that leads receivers to a selector.
func (z *customerZone) keyRecord(selector string) requiredRecord {
	for _, r := range z.records {
		if strings.HasPrefix(r.Header().Name, selector+"._domainkey.") {
			return r
		}
	}
	return z.records[0] // in a delegated domain, the NS record covers all selectors
}

// wasMissingAfter reports whether the record of a selector has been missing at any time after t.
func (f *fakeDNS) wasMissingAfter(z *customerZone, selector string, t time.Time) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	r := z.keyRecord(selector)
	return !r.missingSince.IsZero() || r.restoredAt.After(t)
}

// selectorsMissingSince returns the time since which the records of all the given selectors have
// been missing. It returns the zero time if at least one is correct.
func (f *fakeDNS) selectorsMissingSince(z *customerZone, selectors []string) (since time.Time) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, s := range selectors {
		r := z.keyRecord(s)
		if r.missingSince.IsZero() {
			return time.Time{}
		}
		if r.missingSince.After(since) {
			since = r.missingSince
		}
	}
	return since
}

// lastAllRecordsOutage returns when the latest breakZone broke all of the customer's records, and
// when they were repaired. Either time is zero if that has not happened.
func (f *fakeDNS) lastAllRecordsOutage(z *customerZone) (since, repairedAt time.Time) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return z.allRecordsBrokenAt, z.repairedAt
}

// maxRateLimitDelay returns the real time that queries to the customer's name server may have
// waited for the nodes' rate limiters since its records last changed.
func (f *fakeDNS) maxRateLimitDelay(z *customerZone) time.Duration {
	f.mu.Lock()
	defer f.mu.Unlock()
	return min(time.Duration(z.queriesSinceChange)*time.Second/nodeQPSPerNameServer, maxDNSCheckDuration)
}

// checkAndQueryCounts returns the number of DNS checks and the number of queries that customers'
// name servers have received.
func (f *fakeDNS) checkAndQueryCounts() (numChecks, numQueries int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, z := range f.zones {
		numChecks += z.numDNSChecks
	}
	return numChecks, f.numQueries
}
