package e2e_test

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"authd/api"
)

// coldCacheRounds returns how often each case is measured with a new resolver, and whether to
// measure all candidate layouts. Counts vary because unbound chooses servers at random. Unless
// AUTHD_COLD_ROUNDS is set, only authd is measured, once, as a regression test.
func coldCacheRounds() (n int, allLayouts bool) {
	if n, err := strconv.Atoi(os.Getenv("AUTHD_COLD_ROUNDS")); err == nil && n > 0 {
		return n, true
	}
	return 1, false
}

// maxColdCacheQueries limits the queries that a resolver may send to resolve one customer's key. It
// is twice the highest median that was measured for authd.
const maxColdCacheQueries = 42

// A delegationLayout is one way to name the platform's name servers.
type delegationLayout struct {
	title string
	// nsTargetFormats holds the targets of the customers' NS records, with "%s" for the domain's
	// ID. It is nil for CNAME mode.
	nsTargetFormats []string
	// hasCrossZoneNS is set if each platform zone lists a name server in the other one, for which
	// its parent has no in-domain glue (RFC 9471, section 2).
	hasCrossZoneNS bool
}

// candidateDelegationLayouts are the layouts that authd is compared with. In the titles, P1 is
// p-dns.test and P2 is p-dns.example.
var candidateDelegationLayouts = []delegationLayout{
	{"delegated, ID names in P1 and P2", []string{"%s.ns1.p-dns.test.", "%s.ns2.p-dns.example."}, false},
	{"delegated, ID names in P1 alone", []string{"%s.ns1.p-dns.test.", "%s.ns2.p-dns.test."}, false},
	{"delegated, shared names in P1 and P2", []string{"ns1.p-dns.test.", "ns2.p-dns.example."}, false},
	{"delegated, shared names in P1 alone", []string{"ns1.p-dns.test.", "ns2.p-dns.test."}, false},
	{"CNAME, target in P1", nil, false},
	{"delegated, ID names in P1 and P2", []string{"%s.ns1.p-dns.test.", "%s.ns2.p-dns.example."}, true},
	{"delegated, shared names in P1 and P2", []string{"ns1.p-dns.test.", "ns2.p-dns.example."}, true},
	{"CNAME, target in P1", nil, true},
}

// coldCacheDomainIDs are the domain IDs of [coldCacheCustomers].
var coldCacheDomainIDs = []string{"aaaaaaaaaaaaaaaaaaaaaaaaaa", "bbbbbbbbbbbbbbbbbbbbbbbbbb"}

var coldCacheCustomers = []string{"customer.test.", "customer2.test."}

// TestColdResolverUpstreamQueries counts the queries that unbound sends, with an empty cache, to
// resolve a DKIM TXT record in each mode. It prints a table of the results.
func TestColdResolverUpstreamQueries(t *testing.T) {
	l := enterLab(t)
	if l == nil {
		return
	}
	var table strings.Builder
	fmt.Fprintf(&table, "| Layout | glue of P | QNAME minimisation | first customer: until answered | in all | by server | second customer: until answered | in all | by server |\n")
	fmt.Fprintf(&table, "|---|---|---|---|---|---|---|---|---|\n")
	rounds, allLayouts := coldCacheRounds()
	for i, layout := range candidateDelegationLayouts {
		if !allLayouts {
			break
		}
		l.Run(fmt.Sprint(i), func(t *testing.T) {
			w := startColdCacheBench(&lab{T: t, dir: t.TempDir()}, layout)
			for _, strict := range []string{"no", "yes"} {
				w.measureLayout(&table, layout, strict)
			}
		})
	}
	l.Run("authd", func(t *testing.T) { measureAuthdColdCache(&lab{T: t, dir: t.TempDir()}, &table) })
	t.Logf("upstream queries of a cold unbound for one DKIM TXT; median (min–max) of %d rounds\n%s",
		rounds, table.String())
}

// measureAuthdColdCache measures authd itself in both modes, with the records that it asks
// customers to publish.
func measureAuthdColdCache(l *lab, table *strings.Builder) {
	binary := l.buildAuthd("lab")
	for _, mode := range []string{"delegated", "cname"} {
		l.Run(mode, func(t *testing.T) {
			world := startInternetEnv((&lab{T: t, dir: t.TempDir()}).startAuthdDev(binary))
			layout := delegationLayout{title: "authd, " + mode}
			w := &coldCacheBench{lab: world.lab, log: &world.relayedQueries}
			var zones []string
			for _, c := range coldCacheCustomers {
				domain := strings.TrimSuffix(c, ".")
				if mode == "delegated" {
					domain = "send." + domain
				}
				d := world.addDomain(domain, mode)
				zones = append(zones, d.customerRecords())
				w.keyRecordNames = append(w.keyRecordNames, world.waitActiveKeyRecordName(domain))
			}
			world.startDefaultCustomerZones(zones[0], zones[1])
			world.waitForReplication(1, 2, 3)
			for _, strict := range []string{"no", "yes"} {
				if maxQueries := w.measureLayout(table, layout, strict); maxQueries > maxColdCacheQueries {
					t.Errorf("resolver sent %d queries for one customer, want at most %d",
						maxQueries, maxColdCacheQueries)
				}
				if _, allLayouts := coldCacheRounds(); !allLayouts {
					break
				}
			}
		})
	}
}

// waitActiveKeyRecordName waits until domain has an active key, which can take a while on a busy
// machine, and returns the DNS name of its TXT record.
func (c *cluster) waitActiveKeyRecordName(domain string) (name string) {
	c.Helper()
	c.eventually(labSettleTimeout, "a key of "+domain, func() error {
		for _, k := range c.getDomain(1, domain).Keys {
			if k.Stage == api.KeyActive {
				name = k.Selector + "._domainkey." + domain + "."
				return nil
			}
		}
		return errors.New("the domain has no active key")
	})
	return name
}

// A coldCacheBench is the set of name servers for one layout, with a log of the queries that they
// receive.
type coldCacheBench struct {
	*lab
	log            *queryLog
	keyRecordNames []string // one per customer
}

func startColdCacheBench(l *lab, layout delegationLayout) *coldCacheBench {
	w := &coldCacheBench{lab: l, log: new(queryLog)}
	tld := map[string]string{
		"test.":    soaRecord + "@ NS a.nic\na.nic A 192.0.2.11\na.nic AAAA 2001:db8::11\n",
		"example.": soaRecord + "@ NS a.nic\na.nic A 192.0.2.12\na.nic AAAA 2001:db8::12\n",
	}
	platform := map[string]string{}
	for i, p := range []string{"p-dns.test.", "p-dns.example."} {
		_, parent, _ := strings.Cut(p, ".")
		ns := []string{"ns1." + p, "ns2." + p}
		if layout.hasCrossZoneNS {
			ns = []string{"ns1.p-dns.test.", "ns2.p-dns.example."}
		}
		platform[p] = soaRecord + nsRecords("@", ns) + hostAddressRecords("ns1", 31) + hostAddressRecords("ns2", 32)
		tld[parent] += nsRecords(p, ns)
		for n, name := range ns {
			if strings.HasSuffix(name, p) {
				tld[parent] += hostAddressRecords(name, 31+n)
			}
		}
		for _, id := range coldCacheDomainIDs {
			platform[p] += hostAddressRecords(id+".ns1", 31) + hostAddressRecords(id+".ns2", 32)
			if i == 0 {
				platform[p] += fmt.Sprintf("k1.%s.dkim TXT \"v=DKIM1; k=ed25519; p=AAAA\"\n", id)
			}
		}
	}
	customers := map[string]string{}
	for i, c := range coldCacheCustomers {
		w.keyRecordNames = append(w.keyRecordNames, "k1._domainkey."+c)
		tld["test."] += nsRecords(c, []string{"ns1." + c, "ns2." + c}) +
			hostAddressRecords("ns1."+c, 21) + hostAddressRecords("ns2."+c, 22)
		customers[c] = soaRecord + nsRecords("@", []string{"ns1", "ns2"}) +
			hostAddressRecords("ns1", 21) + hostAddressRecords("ns2", 22)
		if layout.nsTargetFormats == nil {
			customers[c] += fmt.Sprintf("k1._domainkey CNAME k1.%s.dkim.p-dns.test.\n", coldCacheDomainIDs[i])
			continue
		}
		w.keyRecordNames[i] = "k1._domainkey.send." + c
		var ns []string
		for _, pattern := range layout.nsTargetFormats {
			ns = append(ns, strings.ReplaceAll(pattern, "%s", coldCacheDomainIDs[i]))
		}
		customers[c] += nsRecords("send", ns)
		platform["send."+c] = soaRecord + nsRecords("@", ns) + "k1._domainkey TXT \"v=DKIM1; k=ed25519; p=AAAA\"\n"
	}
	w.startKnot("root", "127.0.0.10:5353", map[string]string{".": soaRecord + rootZone})
	w.startKnot("tld-test", "127.0.0.11:5353", map[string]string{"test.": tld["test."]})
	w.startKnot("tld-example", "127.0.0.12:5353", map[string]string{"example.": tld["example."]})
	w.startKnot("customers", "127.0.0.21:5353", customers)
	w.startKnot("platform", "127.0.0.31:5353", platform)
	w.startDNSRelay(w.log, "root", newDNSRelayBackend("127.0.0.10:5353"), "192.0.2.10", "2001:db8::10")
	w.startDNSRelay(w.log, "test.", newDNSRelayBackend("127.0.0.11:5353"), "192.0.2.11", "2001:db8::11")
	w.startDNSRelay(w.log, "example.", newDNSRelayBackend("127.0.0.12:5353"), "192.0.2.12", "2001:db8::12")
	w.startDNSRelay(w.log, "customer", newDNSRelayBackend("127.0.0.21:5353"),
		"192.0.2.21", "192.0.2.22", "2001:db8::21", "2001:db8::22")
	w.startDNSRelay(w.log, "platform", newDNSRelayBackend("127.0.0.31:5353"),
		"192.0.2.31", "192.0.2.32", "2001:db8::31", "2001:db8::32")
	return w
}

// rootZone is the lab's root zone without its SOA record. It delegates two top-level domains.
const rootZone = `@ NS a.root.example.
a.root.example. A 192.0.2.10
a.root.example. AAAA 2001:db8::10
test. NS a.nic.test.
a.nic.test. A 192.0.2.11
a.nic.test. AAAA 2001:db8::11
example. NS a.nic.example.
a.nic.example. A 192.0.2.12
a.nic.example. AAAA 2001:db8::12
`

// rootHints is the root hints file for the lab's resolvers.
const rootHints = `. 3600 NS a.root.example.
a.root.example. 3600 A 192.0.2.10
a.root.example. 3600 AAAA 2001:db8::10
`

// nsRecords returns an NS RRset with a TTL of one day, in zone file format.
func nsRecords(owner string, targets []string) (text string) {
	for _, t := range targets {
		text += fmt.Sprintf("%s 86400 NS %s\n", owner, t)
	}
	return text
}

// hostAddressRecords returns A and AAAA records for host number n in the lab's networks, in zone
// file format.
func hostAddressRecords(owner string, n int) string {
	return fmt.Sprintf("%s A 192.0.2.%d\n%s AAAA 2001:db8::%d\n", owner, n, owner, n)
}

// An upstreamQueryCount is the number of upstream queries for one lookup. The total includes those
// that the resolver sends in the background after it has answered.
type upstreamQueryCount struct {
	untilAnswer, total int
	byServer           map[string]int // breakdown of total
}

// measureLayout adds a row to table. It resolves the first customer's key with an empty cache, and
// then the second customer's with the same resolver. It returns the highest number of queries that
// preceded an answer.
func (w *coldCacheBench) measureLayout(table *strings.Builder,
	layout delegationLayout, strict string) (maxQueries int) {
	w.Helper()
	var first, second []upstreamQueryCount
	rounds, _ := coldCacheRounds()
	for range rounds {
		resolver := w.startUnbound(rootHints, "qname-minimisation: yes", "qname-minimisation-strict: "+strict)
		first = append(first, w.countUpstreamQueries(layout, 0))
		second = append(second, w.countUpstreamQueries(layout, 1))
		resolver.SignalAndWait(9)
	}
	glue := "in-domain"
	if layout.hasCrossZoneNS {
		glue = "none for the second"
	}
	minimisation := map[string]string{"no": "default", "yes": "strict"}[strict]
	fmt.Fprintf(table, "| %s | %s | %s | %s | %s |\n",
		layout.title, glue, minimisation, formatCountCells(first), formatCountCells(second))
	for _, c := range append(first, second...) {
		maxQueries = max(maxQueries, c.untilAnswer)
	}
	return maxQueries
}

// countUpstreamQueries resolves one customer's DKIM record and counts the queries that the resolver
// sends.
func (w *coldCacheBench) countUpstreamQueries(layout delegationLayout, customer int) upstreamQueryCount {
	w.Helper()
	w.log.reset()
	name := w.keyRecordNames[customer]
	r, err := queryDNS("udp", resolverAddress, name, dns.TypeTXT)
	if err != nil {
		w.Fatalf("querying unbound for %s: %v", name, err)
	}
	c := upstreamQueryCount{untilAnswer: len(w.log.snapshot()), byServer: map[string]int{}}
	if !slices.ContainsFunc(r.Answer, func(rr dns.RR) bool { return rr.Header().Rrtype == dns.TypeTXT }) {
		w.Fatalf("reply for %s has no TXT record:\n%s\nupstream queries: %v", name, r, w.log.snapshot())
	}
	w.log.waitUntilIdle(200 * time.Millisecond)
	queries := w.log.snapshot()
	for _, a := range queries {
		c.byServer[a.relayName]++
	}
	c.total = len(queries)
	if testing.Verbose() {
		w.Logf("%s, customer %d: %d until answered: %v", layout.title, customer+1, c.untilAnswer, queries)
	}
	return c
}

// formatCountCells returns the three table cells for one customer.
func formatCountCells(counts []upstreamQueryCount) string {
	slices.SortFunc(counts, func(a, b upstreamQueryCount) int { return a.total - b.total })
	medianCount := counts[len(counts)/2]
	var perServer []string
	for _, s := range []string{"root", "test.", "example.", "customer", "platform"} {
		if n := medianCount.byServer[s]; n > 0 {
			perServer = append(perServer, fmt.Sprintf("%s %d", s, n))
		}
	}
	return fmt.Sprintf("%s | %s | %s",
		formatMedianRange(counts, func(c upstreamQueryCount) int { return c.untilAnswer }),
		formatMedianRange(counts, func(c upstreamQueryCount) int { return c.total }), strings.Join(perServer, ", "))
}

// formatMedianRange formats the selected values of counts as "median (min–max)".
func formatMedianRange(counts []upstreamQueryCount, value func(upstreamQueryCount) int) string {
	var values []int
	for _, c := range counts {
		values = append(values, value(c))
	}
	slices.Sort(values)
	return fmt.Sprintf("%d (%d–%d)", values[len(values)/2], values[0], values[len(values)-1])
}
