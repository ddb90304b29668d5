//go:build lab

package state

import (
	"bufio"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"path/filepath"
	"runtime"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"authd/cluster/state/accounts"
	"authd/zone"
)

// TestMillionDMARCTotals measures the cost of DMARC totals for a million domains:
//
//	go test -tags lab -run MillionDMARCTotals -timeout 30m -v ./cluster/state
func TestMillionDMARCTotals(t *testing.T) {
	const domains = 1_000_000
	base := newFixture(t)
	w := base.st.fork()
	for n := range 10_000 {
		w.accounts.AddTenant(w, accounts.AddTenant{ID: fmt.Sprintf("tenant-%d", n)})
	}
	random := rand.NewChaCha8([32]byte{1})
	for n := range domains {
		addLabDomain(t, w, random, n*(numLabCNAMEDomains+numLabDelegatedDomains)/domains)
		w = forkWriterAfterBatch(w, n)
	}
	logStateSize(t, "without totals", w.State)
	totals := typicalDMARCTotals(t)
	var all []ID
	for d := range w.State.Domains(ID{}) {
		all = append(all, d.ID)
	}
	for n, id := range all {
		w.editDomain(id, func(_, d *Domain) Result {
			d.DMARCTotals = totals
			return resultChanged
		})
		w = forkWriterAfterBatch(w, n)
	}
	logStateSize(t, "with totals", w.State)
}

// forkWriterAfterBatch returns a new writer after every 10,000 domains, as for a new log entry.
// Otherwise it returns w.
func forkWriterAfterBatch(w *writer, n int) *writer {
	if n%10_000 != 9_999 {
		return w
	}
	return w.fork()
}

// typicalDMARCTotals returns the totals of a domain with two reports a day, two keys and some
// forged mail.
func typicalDMARCTotals(t *testing.T) DMARCTotals {
	f := newFixture(t)
	f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
	for n := range uint32(40) {
		c := f.newDMARCReport(n*7919, testID(1), 5000, 20)
		second := f.dmarcKeyID(testID(1), 2)
		c.Domains[0].Keys = append(c.Domains[0].Keys, DMARCReportKey{KeyID: second, Passed: 5000, Failed: 20})
		if n%10 == 0 {
			c.Domains[0].Failed = 7
			c.Domains[0].Sources = []DMARCFailureSource{{netip.AddrFrom4([4]byte{203, 0, 113, byte(n)}), 7}}
		}
		f.mustApply(c)
		f.advanceClock(day / 2)
	}
	return f.domain(testID(1)).DMARCTotals
}

// logStateSize logs the heap size, the size of a snapshot of st, and the time to load that
// snapshot.
func logStateSize(t *testing.T, desc string, st State) {
	t.Helper()
	var memory runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&memory)
	path := filepath.Join(t.TempDir(), "snapshot")
	file, err := os.Create(path)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	if err := st.WriteSnapshot(file); err != nil {
		t.Fatal(err)
	}
	size, _ := file.Seek(0, 1)
	if _, err := file.Seek(0, 0); err != nil {
		t.Fatal(err)
	}
	cpu, start := processCPUTime(t), time.Now()
	st, err = LoadTrustedSnapshot(bufio.NewReader(file), Empty())
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("%s: %d MiB of memory, a snapshot of %d MiB, loaded in %s with %s of CPU time",
		desc, memory.HeapAlloc>>20, size>>20,
		time.Since(start).Round(100*time.Millisecond), (processCPUTime(t) - cpu).Round(100*time.Millisecond))
	runtime.KeepAlive(st)
}

func processCPUTime(t *testing.T) time.Duration {
	var now unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_PROCESS_CPUTIME_ID, &now); err != nil {
		t.Fatal(err)
	}
	return time.Duration(now.Nano())
}
