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

// wireEnv is the number of domains of the long form, which measures what a check costs:
//
//	AUTHD_DNS_CHECKS=20000 go test ./internal/leader -run TestQuietDayOnTheWire -v
const wireEnv = "AUTHD_DNS_CHECKS"

// Addresses of the servers.
const (
	wireRoot     = "192.0.2.10"
	wireResolver = "192.0.2.100"
	// wireAtOnce is how many checks are under way at once.
	wireAtOnce = 64
)

// TestQuietDayOnTheWire checks each domain once, as the daily walk does, with real questions to real name servers.
// Each customer has a zone that nobody asked for before. All is as the machine has it, so nothing is written down.
func TestQuietDayOnTheWire(t *testing.T) {
	domains, long := 300, false
	if text := os.Getenv(wireEnv); text != "" {
		var err error
		domains, err = strconv.Atoi(text)
		must(t, err)
		long = true
	}
	lab := zonetest.EnterLab(t)
	if lab == nil {
		return
	}
	played := newCustomers(1)
	p := newPlatform(t, played, nil)
	p.add("acme", domains, true)
	startCustomers(lab, played)
	prober, err := dnsprobe.New(dnsprobe.Config{
		Resolvers:       []netip.AddrPort{netip.MustParseAddrPort(wireResolver + ":53")},
		AllowedNetworks: []netip.Prefix{netip.MustParsePrefix("198.18.0.0/15")},
	})
	must(t, err)
	of := &term{Config: p.leader.c, leader: p.leader, ctx: t.Context()}
	of.Prober = prober
	l := newDNSChecks(of)

	var memory, after runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&memory)
	entries, began, before := p.entryCount(), time.Now(), processorTime(t)
	checked := checkAll(l, p.State())
	used, took := processorTime(t)-before, time.Since(began)
	runtime.GC()
	runtime.ReadMemStats(&after)
	n := l.counted()
	again := n.Unknown // on a busy machine, name servers answer too late for some checks, and authd checks again
	n.Unknown = 0
	if checked != domains+int(again) || n != (DNSCheckCounts{Unchanged: uint64(domains)}) || p.entryCount() != entries || len(l.known) != 0 {
		t.Errorf("%d checks of %d domains found %+v, and wrote %d log entries; %d domains are remembered", checked, domains, n, p.entryCount()-entries, len(l.known))
	}
	if long {
		each := used / time.Duration(checked)
		t.Logf("%d checks in %s: %s of processor time each; a million a day take %.1f %% of a core; %d bytes of memory more for each domain",
			checked, took.Round(time.Millisecond), each.Round(time.Microsecond), 100*each.Seconds()*1e6/(24*3600), (int64(after.HeapAlloc)-int64(memory.HeapAlloc))/int64(checked))
	}
}

// checkAll walks through a day, as fast as the name servers answer.
func checkAll(l *dnsChecks, m state.State) (checked int) {
	turn := make(chan struct{}, wireAtOnce)
	var flight sync.WaitGroup
	begin := time.Now().Truncate(dailyWalk)
	for now := begin.Add(walkBack); !now.After(begin.Add(dailyWalk)); now = now.Add(checkTick) {
		for _, v := range l.round(m, now) {
			checked++
			turn <- struct{}{}
			flight.Go(func() {
				l.check(v)
				<-turn
			})
		}
	}
	flight.Wait()
	return checked
}

// zonesEach is how many zones a server has, and hostsEach at how many addresses: each gets ten questions a second at
// most. A server with more zones would take long to start.
const (
	zonesEach = 2000
	hostsEach = 50
)

// startCustomers serves the zones of all customers, and those above.
func startCustomers(lab *zonetest.Lab, played *customers) {
	lab.Helper()
	zones := map[string]string{}
	for owner, target := range played.leads {
		zones[zoneOf(owner).String()] += fmt.Sprintf("%s CNAME %s\n", owner, target)
	}
	servers := 0
	var test strings.Builder
	test.WriteString("@ NS a.root.\n")
	for some := range slices.Chunk(slices.Sorted(maps.Keys(zones)), zonesEach) {
		network := fmt.Sprintf("198.18.%d.", servers)
		servers++
		lab.Run("ip", "addr", "add", network+"1/24", "dev", "lo")
		var addresses []string
		for i := range hostsEach {
			addresses = append(addresses, fmt.Sprint(network, i+1))
		}
		served := map[string]string{}
		for at, apex := range some {
			records := ""
			for n := range 2 {
				records += fmt.Sprintf("%s NS ns%d.%s\nns%d.%s A %s\n", apex, n, apex, n, apex, addresses[(2*at+n)%hostsEach])
			}
			test.WriteString(records)
			served[apex] = records + zones[apex]
		}
		lab.StartKnot("customers"+network, addresses, served)
	}
	startAbove(lab, test.String())
}

// startAbove serves the root and test., and starts a resolver.
func startAbove(lab *zonetest.Lab, test string) {
	lab.Helper()
	lab.StartKnot("root", []string{wireRoot}, map[string]string{".": ". NS a.root.\na.root. A " + wireRoot + "\ntest. NS a.root.\n", "test.": test}, "test.")
	r, err := zonetest.Query(wireRoot+":53", "test.", dns.TypeDNSKEY)
	if err != nil || len(r.Answer) == 0 {
		lab.Fatalf("asking for the key of test.: %v, %v", r, err)
	}
	lab.StartUnbound(wireResolver, ". NS a.root.\na.root. A "+wireRoot+"\n", r.Answer[0].String())
}

// processorTime is what this process has used.
func processorTime(t *testing.T) time.Duration {
	t.Helper()
	var u syscall.Rusage
	must(t, syscall.Getrusage(syscall.RUSAGE_SELF, &u))
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}
