package e2e_test

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/miekg/dns"

	"authd/zone/zonetest"
)

// maxSecondaryPropagationDelay limits the 99th percentile of the time that a change takes to reach
// a secondary.
const maxSecondaryPropagationDelay = 5 * time.Second

// TestChangesReachSecondariesQuickly measures the time from an API write until each secondary
// serves it.
//
//	AUTHD_SECONDARY_CHANGES=100 go test ./internal/e2e -run ChangesReachSecondaries -v -timeout 30m
func TestChangesReachSecondariesQuickly(t *testing.T) {
	changes, err := strconv.Atoi(os.Getenv("AUTHD_SECONDARY_CHANGES"))
	if err != nil {
		t.Skip("takes minutes; set AUTHD_SECONDARY_CHANGES, for example to 100")
	}
	zonetest.RequirePrograms(t, zonetest.SecondaryPrograms...)
	l := enterLab(t)
	if l == nil {
		return
	}
	f := startWithSecondaries(l)
	f.waitPlatformZonesInSync("the initial transfer")
	took := make([][]time.Duration, len(f.secondaries))
	for n := range changes {
		time.Sleep(time.Duration(f.random.IntN(1000)) * time.Millisecond) // avoid synchronizing with any server's timer
		text := fmt.Sprintf("key %d", n)
		start := time.Now()
		f.mustRequest(1, "PATCH", "/v1/records/p-dns.test", txtRecordBody("k1.selector", 300, text), nil)
		var wg sync.WaitGroup
		for i, s := range f.secondaries {
			wg.Go(func() {
				for time.Since(start) < time.Minute {
					r, err := queryDNS("udp", s.Address+":53", "k1.selector.p-dns.test", dns.TypeTXT)
					if err == nil && len(r.Answer) == 1 && strings.Contains(r.Answer[0].String(), text) {
						break
					}
					time.Sleep(10 * time.Millisecond)
				}
				took[i] = append(took[i], time.Since(start))
			})
		}
		wg.Wait()
	}
	for i, s := range f.secondaries {
		slices.Sort(took[i])
		p99 := took[i][(changes*99+99)/100-1]
		t.Logf("%s: median %s, p99 %s, longest %s", s.software, took[i][changes/2].Round(time.Millisecond),
			p99.Round(time.Millisecond), took[i][changes-1].Round(time.Millisecond))
		if p99 > maxSecondaryPropagationDelay {
			t.Errorf("%s: p99 latency = %s, want at most %s", s.software, p99, maxSecondaryPropagationDelay)
		}
	}
}
