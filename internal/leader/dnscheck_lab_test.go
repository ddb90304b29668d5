package leader

import (
	"fmt"
	"maps"
	"net/netip"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"

	"authd/cluster/state"
	"authd/internal/dnsprobe"
	"authd/zone/zonetest"
)

// scanSizeEnvVar names the environment variable that sets the number of domains and makes the test
// report the cost of a check:
//
//	AUTHD_DNS_CHECKS=20000 go test ./internal/leader -run TestDailyScanAgainstRealNameServers -v
const scanSizeEnvVar = "AUTHD_DNS_CHECKS"

// These constants configure the lab.
const (
	labRootAddr     = "192.0.2.10"
	labResolverAddr = "192.0.2.100"
	// labConcurrentChecks is the number of checks that run at once.
	labConcurrentChecks = 64
)

// TestDailyScanAgainstRealNameServers checks each domain once, as the daily scan does, with real
// queries to real name servers. No customer's zone is cached beforehand. All records match the
// state, so nothing may be committed.
func TestDailyScanAgainstRealNameServers(t *testing.T) {
	domains, measure := 300, false
	if text := os.Getenv(scanSizeEnvVar); text != "" {
		var err error
		domains, err = strconv.Atoi(text)
		must(t, err)
		measure = true
	}
	lab := zonetest.EnterLab(t)
	if lab == nil {
		return
	}
	customerDNS := newFakeCustomerDNS(1)
	tc := newTestCluster(t, customerDNS, nil)
	tc.addDomains("acme", domains, true)
	startCustomerServers(lab, customerDNS)
	prober, err := dnsprobe.New(dnsprobe.Config{
		Resolvers:       []netip.AddrPort{netip.MustParseAddrPort(labResolverAddr + ":53")},
		AllowedNetworks: []netip.Prefix{netip.MustParsePrefix("198.18.0.0/15")},
	})
	must(t, err)
	tm := &term{Config: tc.leader.cfg, leader: tc.leader, ctx: t.Context()}
	tm.Prober = prober
	checker := newDNSChecker(tm)

	var memBefore, memAfter runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&memBefore)
	entries := tc.proposedCommandCount()
	start := time.Now()
	cpuBefore := processCPUTime(t)
	checked := runDailyScan(checker, tc.State())
	used := processCPUTime(t) - cpuBefore
	took := time.Since(start)
	runtime.GC()
	runtime.ReadMemStats(&memAfter)
	counts := checker.currentCounts()
	retried := counts.Unknown // on a busy machine, some checks time out and are repeated
	counts.Unknown = 0
	if checked != domains+int(retried) || counts != (DNSCheckCounts{Unchanged: uint64(domains)}) || tc.proposedCommandCount() != entries || len(checker.entries) != 0 {
		t.Errorf("%d checks of %d domains gave counts %+v, %d log entries and %d scheduler entries; want every domain unchanged and no entries", checked, domains, counts, tc.proposedCommandCount()-entries, len(checker.entries))
	}
	if measure {
		perCheck := used / time.Duration(checked)
		t.Logf("%d checks in %s: %s of CPU time each; a million a day use %.1f %% of a core; %d bytes of extra memory per domain",
			checked, took.Round(time.Millisecond), perCheck.Round(time.Microsecond), 100*perCheck.Seconds()*1e6/(24*3600), (int64(memAfter.HeapAlloc)-int64(memBefore.HeapAlloc))/int64(checked))
	}
}

// runDailyScan runs one day's scan as fast as the name servers answer, and returns the number of
// checks.
func runDailyScan(checker *dnsChecker, st state.State) (checked int) {
	sem := make(chan struct{}, labConcurrentChecks)
	var wg sync.WaitGroup
	start := time.Now().Truncate(allDomainsScanPeriod)
	for now := start.Add(newLeaderScanOverlap); !now.After(start.Add(allDomainsScanPeriod)); now = now.Add(dnsCheckRoundInterval) {
		for _, job := range checker.dueChecks(st, now) {
			checked++
			sem <- struct{}{}
			wg.Go(func() {
				checker.runCheck(job)
				<-sem
			})
		}
	}
	wg.Wait()
	return checked
}

// Each lab server has labZonesPerServer zones, because more would make it slow to start. It has
// labAddrsPerServer addresses, because each address gets at most ten queries a second.
const (
	labZonesPerServer = 2000
	labAddrsPerServer = 50
)

// startCustomerServers serves all customers' zones, and starts the parent zones and a resolver.
func startCustomerServers(lab *zonetest.Lab, customerDNS *fakeCustomerDNS) {
	lab.Helper()
	zones := map[string]string{}
	for owner, target := range customerDNS.cnameTargetByName {
		zones[registrableDomainOf(owner).String()] += fmt.Sprintf("%s CNAME %s\n", owner, target)
	}
	servers := 0
	var tldZone strings.Builder
	tldZone.WriteString("@ NS a.root.\n")
	for batch := range slices.Chunk(slices.Sorted(maps.Keys(zones)), labZonesPerServer) {
		network := fmt.Sprintf("198.18.%d.", servers)
		servers++
		lab.Run("ip", "addr", "add", network+"1/24", "dev", "lo")
		var addresses []string
		for i := range labAddrsPerServer {
			addresses = append(addresses, fmt.Sprint(network, i+1))
		}
		served := map[string]string{}
		for i, apex := range batch {
			records := ""
			for n := range 2 {
				records += fmt.Sprintf("%s NS ns%d.%s\nns%d.%s A %s\n", apex, n, apex, n, apex, addresses[(2*i+n)%labAddrsPerServer])
			}
			tldZone.WriteString(records)
			served[apex] = records + zones[apex]
		}
		lab.StartKnot("customers"+network, addresses, served)
	}
	startRootAndResolver(lab, tldZone.String())
}

// startRootAndResolver serves the root zone and the zone "test.", and starts a resolver.
func startRootAndResolver(lab *zonetest.Lab, tldZone string) {
	lab.Helper()
	lab.StartKnot("root", []string{labRootAddr}, map[string]string{".": ". NS a.root.\na.root. A " + labRootAddr + "\ntest. NS a.root.\n", "test.": tldZone}, "test.")
	r, err := zonetest.Query(labRootAddr+":53", "test.", dns.TypeDNSKEY)
	if err != nil || len(r.Answer) == 0 {
		lab.Fatalf("DNSKEY query for test. = %v, %v; want an answer", r, err)
	}
	lab.StartUnbound(labResolverAddr, ". NS a.root.\na.root. A "+labRootAddr+"\n", r.Answer[0].String())
}

// processCPUTime returns the user and system CPU time that this process has used.
func processCPUTime(t *testing.T) time.Duration {
	t.Helper()
	var u syscall.Rusage
	must(t, syscall.Getrusage(syscall.RUSAGE_SELF, &u))
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}
