//go:build lab

package state

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"os"
	"runtime"
	"runtime/debug"
	"strconv"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"authd/cluster/state/accounts"
)

// newLabState returns a state and its snapshot. The state has 100,000 domains, or AUTHD_LAB_DOMAINS
// if that is set, in the same mix as TestMillionDomains.
func newLabState(t *testing.T, seed byte) (State, []byte) {
	t.Helper()
	domains := 100_000
	if n, err := strconv.Atoi(os.Getenv("AUTHD_LAB_DOMAINS")); err == nil {
		domains = n
	}
	base := newFixture(t)
	base.mustApply(SetSettings{Settings: Settings{ClusterID: "test", VerificationDisabled: true}})
	w := base.st.fork()
	w.entry = Entry{At: startTime}
	for n := range 10_000 {
		w.accounts.AddTenant(w, accounts.AddTenant{ID: fmt.Sprintf("tenant-%d", n)})
	}
	random := rand.NewChaCha8([32]byte{seed})
	for n := range domains {
		if n >= domains*7/10 {
			n += numLabCNAMEDomains // makes the domain delegated
		}
		addLabDomain(t, w, random, n)
	}
	st := w.State
	var b bytes.Buffer
	if err := st.WriteSnapshot(&b); err != nil {
		t.Fatal(err)
	}
	return st, b.Bytes()
}

// logCost calls fn and logs its wall time, allocations and CPU time, including that of the garbage
// collector.
func logCost(t *testing.T, desc string, fn func()) {
	t.Helper()
	runtime.GC()
	cpuUsed := func() time.Duration {
		var u unix.Rusage
		if err := unix.Getrusage(unix.RUSAGE_SELF, &u); err != nil {
			t.Fatal(err)
		}
		return time.Duration(u.Utime.Nano() + u.Stime.Nano())
	}
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	start, cpu := time.Now(), cpuUsed()
	fn()
	wall, spent := time.Since(start), cpuUsed()-cpu
	runtime.ReadMemStats(&after)
	t.Logf("%s: %s, %s of CPU time, %d MiB allocated, %d collections", desc,
		wall.Round(time.Millisecond), spent.Round(time.Millisecond),
		(after.TotalAlloc-before.TotalAlloc)>>20, after.NumGC-before.NumGC)
}

// TestLabRestore measures the cost of loading a backup, and the time for which finishing the
// restore blocks other commands:
//
//	go test -tags lab -run LabRestore -v ./cluster/state
func TestLabRestore(t *testing.T) {
	debug.SetGCPercent(gcPercent)
	own, snapshot := newLabState(t, 1)
	_, foreign := newLabState(t, 2)
	random := rand.New(rand.NewPCG(1, 2))
	patchDomains := func(st State, n int) State {
		entries := make([]Entry, n)
		for k := range entries {
			policy := fmt.Sprint("v=DMARC1; p=none; x=", st.Index(), k)
			entries[k] = Entry{
				At:      startTime + 200,
				Command: PatchDomain{ID: randomDomainID(st, random), DMARC: &policy},
			}
		}
		st, _, _ = st.Apply(st.Index()+1, entries)
		return st
	}
	for desc, c := range map[string]struct {
		backup []byte
		from   State
	}{
		"same cluster":                  {snapshot, own},
		"same cluster, a tenth changed": {snapshot, patchDomains(own, own.DomainCount()/10)},
		"another cluster":               {foreign, own},
		"empty cluster":                 {snapshot, Empty()},
	} {
		var restore *PendingRestore
		logCost(t, desc+", LoadRestore", func() {
			var err error
			if restore, err = PrepareRestore(bytes.NewReader(c.backup), c.from, startTime+600, true); err != nil {
				t.Fatal(err)
			}
		})
		current := c.from
		if current.DomainCount() > 0 {
			current = patchDomains(current, 1000)
		}
		logCost(t, desc+", Finish after 1,000 more changes", func() { restore.Finish(current) })
	}
}

// TestLabStart measures the startup cost of loading a snapshot and building the index:
//
//	go test -tags lab -run LabStart -v ./cluster/state
func TestLabStart(t *testing.T) {
	_, snapshot := newLabState(t, 1)
	for range 3 {
		var st State
		logCost(t, "LoadSnapshot", func() {
			var err error
			if st, err = LoadTrustedSnapshot(bytes.NewReader(snapshot), Empty()); err != nil {
				t.Fatal(err)
			}
		})
		logCost(t, "BuildIndex", func() { st.BuildDNSIndex() })
	}
}
