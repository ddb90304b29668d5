package leader

import (
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"authd/cluster/state"
	"authd/internal/dnscheck/dnsprobe"
	"authd/zone/zonetest"
)

// importSizeEnvVar names the environment variable that enables the import test and sets its number
// of domains. The test takes about a quarter of an hour, most of it waiting:
//
//	AUTHD_IMPORT=400 go test ./internal/leader -run TestImportAgainstRealNameServers -v -timeout 40m
const importSizeEnvVar = "AUTHD_IMPORT"

// TestImportAgainstRealNameServers is like TestImportAtOneProvider, but with a
// real resolver and real name servers, in real time. Each of the provider's two addresses gets ten
// queries a second.
func TestImportAgainstRealNameServers(t *testing.T) {
	text := os.Getenv(importSizeEnvVar)
	if text == "" {
		t.Skip("skipping measurement that takes minutes; set " + importSizeEnvVar)
	}
	domains, err := strconv.Atoi(text)
	must(t, err)
	lab := zonetest.EnterLab(t)
	if lab == nil {
		return
	}
	customerDNS := newFakeCustomerDNS(1)
	tc := newTestCluster(t, customerDNS)
	ids := tc.addDomains("acme", domains, false)
	for _, id := range ids {
		tc.addCustomerRecords(id)
	}
	startProviderServer(lab, customerDNS)
	prober, err := dnsprobe.New(dnsprobe.Config{
		Resolvers:       []netip.AddrPort{netip.MustParseAddrPort(labResolverAddr + ":53")},
		AllowedNetworks: []netip.Prefix{netip.MustParsePrefix("198.18.0.0/15")},
	})
	must(t, err)
	tc.leader.cfg.Prober = prober
	start := time.Now()
	timeout := 5*time.Minute + time.Duration(domains)*5*time.Second/2
	tc.startTerm()
	defer tc.endTerm()
	var latencies []time.Duration
	for n := 0; tc.State().DomainCountInState(state.DomainVerified) < domains; n++ {
		if time.Since(start) > timeout {
			t.Fatalf("only %d of %d domains verified after %s, want all; counts: %+v",
				tc.State().DomainCountInState(state.DomainVerified), domains, timeout, tc.leader.DNSCheckStats())
		}
		time.Sleep(time.Second)
		pending := slices.IndexFunc(ids, func(id state.ID) bool { return tc.stateOf(id) == state.DomainPending })
		if n%20 != 0 || pending < 0 {
			continue
		}
		took, complete := tc.interactiveCheck(ids[pending])
		latencies = append(latencies, took)
		if !complete {
			t.Errorf("after %s, an interactive check was incomplete", time.Since(start))
		}
	}
	took := time.Since(start)
	slices.Sort(latencies)
	t.Logf("verified %d domains in %s; %d interactive checks took %s (median) and %s (maximum); %+v",
		domains, took.Round(time.Second), len(latencies), latencies[len(latencies)/2].Round(time.Millisecond),
		latencies[len(latencies)-1].Round(time.Millisecond), tc.leader.DNSCheckStats())
}

// startProviderServer serves all customers' zones at the two addresses of one DNS provider, and
// starts the parent zones and a resolver.
func startProviderServer(lab *zonetest.Lab, customerDNS *fakeCustomerDNS) {
	lab.Helper()
	addresses := []string{"198.18.0.1", "198.18.0.2"}
	lab.Run("ip", "addr", "add", "198.18.0.1/24", "dev", "lo")
	const nsFormat = "%s NS ns1.host.test.\n%[1]s NS ns2.host.test.\n"
	glue := fmt.Sprintf("ns1.host.test. A %s\nns2.host.test. A %s\n", addresses[0], addresses[1])
	zones := map[string]string{"host.test.": fmt.Sprintf(nsFormat, "host.test.") + glue}
	for owner, target := range customerDNS.cnameTargetByName {
		apex := registrableDomainOf(owner).String()
		if zones[apex] == "" {
			zones[apex] = fmt.Sprintf(nsFormat, apex)
		}
		zones[apex] += fmt.Sprintf("%s CNAME %s\n", owner, target)
	}
	var tldZone strings.Builder
	tldZone.WriteString("@ NS a.root.\n" + glue)
	for apex := range zones {
		fmt.Fprintf(&tldZone, nsFormat, apex)
	}
	lab.StartKnot("host", addresses, zones)
	startRootAndResolver(lab, tldZone.String())
}
