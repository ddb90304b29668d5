package checks

import (
	"fmt"
	"maps"
	"net/netip"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"

	"authd/internal/dnscheck"
	"authd/internal/dnscheck/dnsprobe"
	"authd/internal/leader/leadertest"
	"authd/internal/testenv"
	"authd/state"
	"authd/test/testnet"
)

// These constants configure the lab.
const (
	labRootAddr     = "192.0.2.10"
	labResolverAddr = "192.0.2.100"
)

// TestRoutineChecksAgainstRealNameServers checks each domain once, with real
// queries to real name servers. No customer's zone is cached beforehand. All records match the
// state, so no full check may be needed.
func TestRoutineChecksAgainstRealNameServers(t *testing.T) {
	domains := testenv.Size(300, 3000)
	lab := testnet.EnterLab(t)
	if lab == nil {
		return
	}
	tc := leadertest.NewCluster(t)
	tc.AddDomains("acme", domains, true)
	startCustomerServers(lab, tc.CustomerDNS)
	prober, err := dnsprobe.New(dnsprobe.Config{
		Resolvers:       []netip.AddrPort{netip.MustParseAddrPort(labResolverAddr + ":53")},
		Timeout:         10 * time.Second,
		AllowedNetworks: []netip.Prefix{netip.MustParsePrefix("198.18.0.0/15")},
	})
	must(t, err)

	var memBefore, memAfter runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&memBefore)
	start := time.Now()
	cpuBefore := processCPUTime(t)
	for d := range tc.State().Domains(state.ID{}) {
		if !dnscheck.CheckQuick(t.Context(), prober, tc.State(), d) {
			t.Errorf("CheckQuick(%s) = false, want true", d.Name)
		}
	}
	used := processCPUTime(t) - cpuBefore
	took := time.Since(start)
	runtime.GC()
	runtime.ReadMemStats(&memAfter)
	if testenv.IsLong() {
		perCheck := used / time.Duration(domains)
		t.Logf("%d checks in %s: %s of CPU time each; 100,000 an hour use %.1f %% of a core; %d bytes of extra memory per domain",
			domains, took.Round(time.Millisecond), perCheck.Round(time.Microsecond), 100*perCheck.Seconds()*1e5/3600,
			(int64(memAfter.HeapAlloc)-int64(memBefore.HeapAlloc))/int64(domains))
	}
}

// Each lab server has labZonesPerServer zones, because more would make it slow to start. It has
// labAddrsPerServer addresses, because the queries to each address are limited.
const (
	labZonesPerServer = 2000
	labAddrsPerServer = 50
)

// startCustomerServers serves all customers' zones, and starts the parent zones and a resolver.
func startCustomerServers(lab *testnet.Lab, customerDNS *leadertest.CustomerDNS) {
	lab.Helper()
	zones := map[string]string{}
	for owner, target := range customerDNS.CnameTargetByName {
		zones[leadertest.RegistrableDomainOf(owner).String()] += fmt.Sprintf("%s CNAME %s\n", owner, target)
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
				records += fmt.Sprintf("%s NS ns%d.%s\nns%d.%s A %s\n",
					apex, n, apex, n, apex, addresses[(2*i+n)%labAddrsPerServer])
			}
			tldZone.WriteString(records)
			served[apex] = records + zones[apex] + "_dmarc." + apex + ` TXT "v=DMARC1; p=none"` + "\n"
		}
		lab.StartKnot("customers"+network, addresses, served)
	}
	startRootAndResolver(lab, tldZone.String())
}

// startRootAndResolver serves the root zone and the zone "test.", and starts a resolver.
func startRootAndResolver(lab *testnet.Lab, tldZone string) {
	lab.Helper()
	lab.StartKnot("root", []string{labRootAddr}, map[string]string{
		".":     ". NS a.root.\na.root. A " + labRootAddr + "\ntest. NS a.root.\n",
		"test.": tldZone,
	}, "test.")
	r, err := testnet.Query(labRootAddr+":53", "test.", dns.TypeDNSKEY)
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
