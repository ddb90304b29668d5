package state

import (
	"fmt"
	"runtime"
	"testing"
	"time"

	"authd/internal/testenv"
	"authd/keys"
	"authd/state/platform"
	"authd/zone"
)

// TestZoneTransferCostWithManyDomains measures the cost of scanning a platform zone.
// 100,000 CNAME domains make 600,000 RRsets in two zones.
func TestZoneTransferCostWithManyDomains(t *testing.T) {
	domains := testenv.Size(1000, 100_000)
	f := newFixture(t)
	st := f.st
	payload := make([]byte, 392) // the length of a 2048-bit RSA key in base64
	for i := range payload {
		payload[i] = 'A'
	}
	for n := 0; n < domains; {
		var entries []Entry
		for ; len(entries) < MaxBatchCommands && n < domains; n++ {
			c := newAddDomain(testID(uint64(n)+1), fmt.Sprintf("send.customer%d.example", n), zone.ModeCNAME, "acme")
			standby := newStandby(c.ID)
			for i, list := range [][]keys.Key{c.Keys, standby.Keys} {
				list[0].Payload = fmt.Sprintf("v=DKIM1; k=rsa; p=%s%08d%d", payload[:383], n, i)
			}
			entries = append(entries, Entry{At: startTime, Command: c}, Entry{At: startTime, Command: standby})
		}
		next, results, _ := st.Apply(st.Index()+1, entries)
		for _, r := range results {
			if r.Rejection != nil {
				t.Fatal(r.Rejection)
			}
		}
		st = next
	}
	total := 0
	for p := range st.PlatformConfig().AllZones() {
		var before, after runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&before)
		start := time.Now()
		sets := 0
		peakHeap := uint64(0)
		for range st.PlatformZoneRecords(p) {
			sets++
			if sets%50_000 == 0 {
				runtime.ReadMemStats(&after)
				peakHeap = max(peakHeap, after.HeapAlloc)
			}
		}
		runtime.ReadMemStats(&after)
		total += sets
		t.Logf("%s: %d RRsets in %s, %d MiB allocated, peak heap growth %d MiB", p.Apex.Host(), sets, time.Since(start),
			(after.TotalAlloc-before.TotalAlloc)>>20, (max(peakHeap, before.HeapAlloc)-before.HeapAlloc)>>20)
	}
	if total < 5*domains {
		t.Errorf("got %d RRsets for %d domains, want at least five each", total, domains)
	}

	pool := testPoolSpec()
	pool.SPF = []string{"ip4:198.51.100.0/24"}
	changed, _, _ := st.Apply(st.Index()+1,
		[]Entry{{At: startTime, Actor: "admin", Command: platform.PutPool{ID: "default", Spec: pool}}})
	start := time.Now()
	if _, _, ok := changed.PlatformZoneChanges(st, mustName("p-dns.test")); ok {
		t.Error("PlatformZoneChanges returned a diff for a pool change, want a full transfer")
	}
	t.Logf("ZoneChanges for a pool change took %s", time.Since(start))
	policy := "v=DMARC1; p=none"
	changed, _, _ = st.Apply(st.Index()+1,
		[]Entry{{At: startTime, Actor: "admin", Command: PatchDomain{ID: testID(1), DMARC: &policy}}})
	start = time.Now()
	removed, added, ok := changed.PlatformZoneChanges(st, mustName("p-dns.test"))
	if !ok || len(removed) != 1 || len(added) != 2 {
		// One RRset in each list is the TXT record with the zone's serial.
		t.Errorf("PlatformZoneChanges for a new DMARC policy = %v, %v, %t; want 1 removed, 2 added, true",
			removed, added, ok)
	}
	t.Logf("ZoneChanges for a domain change took %s", time.Since(start))
}
