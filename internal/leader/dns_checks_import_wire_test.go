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
	"authd/internal/dnsprobe"
	"authd/zone/zonetest"
)

// importEnv is how many customers a platform moves in with, in the long form. It takes a quarter of an hour, and
// waits most of the time:
//
//	AUTHD_IMPORT=5000 go test ./internal/leader -run TestImportOnTheWire -v -timeout 40m
const importEnv = "AUTHD_IMPORT"

// TestImportOnTheWire is TestImportAtOneDNSHostIsVerifiedWithinMinutes at real name servers, in real time: a resolver
// finds them, and each of the DNS host's two addresses gets ten questions a second.
func TestImportOnTheWire(t *testing.T) {
	text := os.Getenv(importEnv)
	if text == "" {
		t.Skip("measures for minutes: set " + importEnv)
	}
	domains, err := strconv.Atoi(text)
	must(t, err)
	lab := zonetest.EnterLab(t)
	if lab == nil {
		return
	}
	played := newCustomers(1)
	p := newPlatform(t, played, nil)
	ids := p.add("acme", domains, false)
	for _, id := range ids {
		p.point(id)
	}
	startHost(lab, played)
	ask, err := dnsprobe.New(dnsprobe.Config{
		Resolvers:       []netip.AddrPort{netip.MustParseAddrPort(wireResolver + ":53")},
		AllowedNetworks: []netip.Prefix{netip.MustParsePrefix("198.18.0.0/15")},
	})
	must(t, err)
	p.leader.c.Prober = ask
	began, most := time.Now(), 5*time.Minute+time.Duration(domains)*time.Second/5
	p.lead()
	defer p.fall()
	var checks []time.Duration
	for n := 0; p.State().StateCount(state.DomainVerified) < domains; n++ {
		if time.Since(began) > most {
			t.Fatalf("%d of %d domains are verified after %s: %+v", p.State().StateCount(state.DomainVerified), domains, most, p.leader.DNSCheckCounts())
		}
		time.Sleep(time.Second)
		waits := slices.IndexFunc(ids, func(id state.ID) bool { return p.stateOf(id) == state.DomainPending })
		if n%20 != 0 || waits < 0 {
			continue
		}
		took, complete := p.checkNow(ask, ids[waits])
		if checks = append(checks, took); !complete {
			t.Errorf("after %s, a person learns nothing", time.Since(began))
		}
	}
	took := time.Since(began)
	slices.Sort(checks)
	t.Logf("the last of %d domains was verified after %s; %d times a person checked a domain, and waited for %s (median), %s at most; %+v",
		domains, took.Round(time.Second), len(checks), checks[len(checks)/2].Round(time.Millisecond), checks[len(checks)-1].Round(time.Millisecond), p.leader.DNSCheckCounts())
}

// startHost serves the zones of all customers at the two addresses of one DNS host, and those above.
func startHost(lab *zonetest.Lab, played *customers) {
	lab.Helper()
	addresses := []string{"198.18.0.1", "198.18.0.2"}
	lab.Run("ip", "addr", "add", "198.18.0.1/24", "dev", "lo")
	const servers = "%s NS ns1.host.test.\n%[1]s NS ns2.host.test.\n"
	addressed := fmt.Sprintf("ns1.host.test. A %s\nns2.host.test. A %s\n", addresses[0], addresses[1])
	zones := map[string]string{"host.test.": fmt.Sprintf(servers, "host.test.") + addressed}
	for owner, target := range played.leads {
		apex := zoneOf(owner).String()
		if zones[apex] == "" {
			zones[apex] = fmt.Sprintf(servers, apex)
		}
		zones[apex] += fmt.Sprintf("%s CNAME %s\n", owner, target)
	}
	var test strings.Builder
	test.WriteString("@ NS a.root.\n" + addressed)
	for apex := range zones {
		fmt.Fprintf(&test, servers, apex)
	}
	lab.StartKnot("host", addresses, zones)
	startAbove(lab, test.String())
}
