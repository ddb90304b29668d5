//go:build lab

package state

import (
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"authd/cluster/state/accounts"
	"authd/keys"
	"authd/zone"
)

// These tests measure a State and a DNS index with a million domains:
//
//	go test -tags lab -run Million -timeout 30m -v ./cluster/state
const (
	numLabCNAMEDomains     = 700_000
	numLabDelegatedDomains = 300_000
	gcPercent              = 10 // about the value that a node chooses at this size
)

// realisticKey returns a key that has the size of a real key but cannot sign.
func realisticKey(random *rand.ChaCha8) keys.Key {
	public := make([]byte, 294)
	sealed := make([]byte, 128+keys.SealedOverhead)
	_, _ = random.Read(public)
	_, _ = random.Read(sealed)
	binary.BigEndian.PutUint16(sealed, 1) // all keys use one KEK version, as in a real cluster
	return keys.Key{SealedPrivateKey: sealed, Payload: "v=DKIM1; k=rsa; p=" + base64.StdEncoding.EncodeToString(public)}
}

// addLabDomain adds a domain with a retired, an active and a standby key.
func addLabDomain(t testing.TB, w *writer, random *rand.ChaCha8, n int) {
	var id ID
	_, _ = random.Read(id[:])
	c := AddDomain{ID: id, Tenant: fmt.Sprintf("tenant-%d", n%10_000), Pool: "default", Mode: zone.ModeCNAME}
	registered := mustName(fmt.Sprintf("customer-%d.test", n))
	c.Name = registered
	c.RegisteredDomain = registered
	if n >= numLabCNAMEDomains {
		c.Mode = zone.ModeDelegated
		c.Name = mustName(fmt.Sprintf("send.customer-%d.test", n))
	}
	c.Keys = []keys.Key{realisticKey(random)}
	d, r := w.newDomain(c)
	if r != nil {
		t.Fatal(r)
	}
	for _, step := range []keys.Step{
		{Slot: 1, To: keys.Standby},
		{Slot: 1, To: keys.Active},
		{Slot: 2, To: keys.Standby},
	} {
		d.Rings[0].Apply(step, realisticKey(random), startTime)
	}
	if r := w.insertDomain(d, c); r != nil {
		t.Fatal(r)
	}
	w.healthChanges = nil
}

// This is TestChangeCostIndependentOfDomainCount with a million domains:
//
//	go test -tags lab -run ChangeCostWithMillion -v ./cluster/state
func TestChangeCostWithMillionDomains(t *testing.T) { compareChangeCosts(t, 1_000_000, 1.28, 1.15) }

func TestMillionDomains(t *testing.T) {
	runtime.LockOSThread() // for threadCPUTime
	defer runtime.UnlockOSThread()
	debug.SetGCPercent(gcPercent)
	base := newFixture(t)
	base.mustApply(SetSettings{Settings: Settings{ClusterID: "test", VerificationDisabled: true}})
	w := base.st.fork()
	for n := range 10_000 {
		w.entry = Entry{At: startTime}
		w.accounts.AddTenant(w, accounts.AddTenant{ID: fmt.Sprintf("tenant-%d", n)})
	}
	random := rand.NewChaCha8([32]byte{1})
	start := time.Now()
	var index *zone.Index
	st := w.State
	published := Empty()
	var answerBytes, metaBytes int
	for n := range numLabCNAMEDomains + numLabDelegatedDomains {
		addLabDomain(t, w, random, n)
		if n%10_000 == 9_999 {
			st = w.State
			if index == nil {
				index = st.BuildDNSIndex()
			} else {
				e := index.Edit()
				st.PublishChangesToIndex(e, published, w.delta)
				e.Commit()
			}
			published = st
			w = w.fork()
		}
	}
	st.domains.Scan(func(_ string, r storedDomain) bool {
		answerBytes += len(r.answers)
		metaBytes += len(r.encodedFields)
		return true
	})
	count := st.DomainCount()
	t.Logf("built and published %d domains in %s; per domain, %d bytes of answers and %d bytes of metadata",
		count, time.Since(start).Round(time.Second), answerBytes/count, metaBytes/count)
	w, published = nil, State{}
	logMemoryUse(t, "idle, after returning free memory to the OS", true)

	debug.SetGCPercent(-1)
	st = measureCommandCPUTime(t, st, index, 3_000, "between collections")
	debug.SetGCPercent(gcPercent)
	st = measureCommandCPUTime(t, st, index, 20_000, "back to back, collections included")
	logMemoryUse(t, "after the changes", false)
	measureQueryCPUTime(t, st, index)
	measureSnapshot(t, st)
	runtime.KeepAlive(index)
}

// randomDomainID returns the ID of a random domain in st.
func randomDomainID(st State, random *rand.Rand) ID {
	var from ID
	binary.BigEndian.PutUint64(from[:], random.Uint64())
	for d := range st.Domains(from) {
		return d.ID
	}
	return randomDomainID(st, random)
}

// measureCommandCPUTime logs the CPU time to apply and publish a command, over n single commands
// and then in batches.
func measureCommandCPUTime(t *testing.T, st State, index *zone.Index, n int, when string) State {
	runtime.GC()
	random := rand.New(rand.NewPCG(1, 2))
	var elapsed [3]time.Duration
	var counts [3]int
	var slowest time.Duration
	for i := range n {
		id := randomDomainID(st, random)
		var c Command
		kind := i % 3
		switch kind {
		case 0:
			c = AddSetupLink{Domain: id}
		case 1:
			c = RequestRotation{id}
		case 2:
			policy := fmt.Sprintf("v=DMARC1; p=none; x=%d", st.Index())
			c = PatchDomain{ID: id, DMARC: &policy}
		}
		start := threadCPUTime(t)
		next, results, delta := st.Apply(st.Index()+1, []Entry{{At: startTime + 100, Command: c}})
		e := index.Edit()
		next.PublishChangesToIndex(e, st, delta)
		e.Commit()
		d := threadCPUTime(t) - start
		if results[0].Rejection != nil {
			t.Fatal(results[0].Rejection)
		}
		elapsed[kind] += d
		counts[kind]++
		slowest = max(slowest, d)
		st = next
	}
	for kind, desc := range []string{"labels", "confirm a key", "DMARC policy, visible in DNS"} {
		t.Logf("one change (%s), published, %s: %s", desc, when, elapsed[kind]/time.Duration(counts[kind]))
	}
	t.Logf("slowest change: %s", slowest)
	// A busy cluster applies commands in batches.
	start := threadCPUTime(t)
	for range 100 {
		entries := make([]Entry, 100)
		for k := range entries {
			id := randomDomainID(st, random)
			policy := fmt.Sprintf("v=DMARC1; p=none; y=%d-%d", st.Index(), k)
			entries[k] = Entry{At: startTime + 200, Command: PatchDomain{ID: id, DMARC: &policy}}
		}
		next, _, delta := st.Apply(st.Index()+1, entries)
		e := index.Edit()
		next.PublishChangesToIndex(e, st, delta)
		e.Commit()
		st = next
	}
	t.Logf("one change in batches of 100, published, %s: %s", when, (threadCPUTime(t)-start)/10_000)
	return st
}

// measureQueryCPUTime logs the CPU time to answer a query, from wire format to wire format.
func measureQueryCPUTime(t *testing.T, st State, index *zone.Index) {
	const n = 200_000
	random := rand.New(rand.NewPCG(3, 4))
	queries := make([][]byte, n)
	for i := range queries {
		id := randomDomainID(st, random)
		d, _ := st.Domain(id)
		owner, _ := d.KeyRecordName(d.Rings[0].Slots[random.IntN(3)].Selector)
		queries[i] = ednsQuery(owner, zone.TypeTXT)
	}
	r := zone.NewResponder(index, "")
	buffer := make([]byte, 0, 4096)
	for _, q := range queries[:1000] {
		if reply := r.Reply(buffer, q, false); len(reply) < 400 {
			t.Fatalf("reply has %d bytes, want at least 400", len(reply))
		}
	}
	start := threadCPUTime(t)
	for _, q := range queries {
		r.Reply(buffer, q, false)
	}
	t.Logf("one answer (TXT of a random key, wire format to wire format): %s", (threadCPUTime(t)-start)/n)
}

// ednsQuery returns a query with an OPT record, in wire format.
func ednsQuery(owner zone.Name, typ zone.Type) []byte {
	b := []byte{0, 1, 0, 0, 0, 1, 0, 0, 0, 0, 0, 1}
	b = append(b, owner...)
	b = binary.BigEndian.AppendUint16(b, uint16(typ))
	b = append(b, 0, 1)
	return append(b, 0, 0, 41, 0x04, 0xd0, 0, 0, 0, 0, 0, 0)
}

// threadCPUTime returns the CPU time of the calling thread, which does not depend on other load on
// the host.
func threadCPUTime(t testing.TB) time.Duration {
	var now unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &now); err != nil {
		t.Fatal(err)
	}
	return time.Duration(now.Nano())
}

// measureSnapshot logs the time to write a snapshot, to load it, and to rebuild the index.
func measureSnapshot(t *testing.T, st State) {
	path := t.TempDir() + "/snapshot"
	f, err := os.Create(path)
	if err != nil {
		t.Fatal(err)
	}
	start := time.Now()
	if err := st.WriteSnapshot(f); err != nil {
		t.Fatal(err)
	}
	size, _ := f.Seek(0, 1)
	t.Logf("snapshot of %d MiB written in %s", size>>20, time.Since(start).Round(time.Millisecond))
	logMemoryUse(t, "after writing the snapshot", false)
	_, _ = f.Seek(0, 0)
	start = time.Now()
	loaded, err := LoadTrustedSnapshot(f, Empty())
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("loaded in %s", time.Since(start).Round(time.Millisecond))
	start = time.Now()
	loaded.BuildDNSIndex()
	t.Logf("index filled in %s", time.Since(start).Round(time.Millisecond))
	if loaded.DomainCount() != st.DomainCount() {
		t.Errorf("loaded %d domains, want %d", loaded.DomainCount(), st.DomainCount())
	}
}

// logMemoryUse logs the memory use reported by the OS and by the runtime, and the cost of one
// garbage collection.
func logMemoryUse(t *testing.T, when string, freeOSMemory bool) {
	runtime.GC()
	sample := []metrics.Sample{{Name: "/cpu/classes/gc/total:cpu-seconds"}}
	metrics.Read(sample)
	before := sample[0].Value.Float64()
	start := time.Now()
	runtime.GC()
	wall := time.Since(start)
	metrics.Read(sample)
	if freeOSMemory {
		debug.FreeOSMemory()
	}
	var ms runtime.MemStats
	runtime.ReadMemStats(&ms)
	t.Logf("%s: VmRSS %s, heap in use %d MiB in %d objects; one collection %s of wall clock, %.2f s of CPU (%.2f %% of a core at one in two minutes)",
		when, procStatusField("VmRSS"), ms.HeapAlloc>>20, ms.HeapObjects,
		wall.Round(time.Millisecond), sample[0].Value.Float64()-before,
		(sample[0].Value.Float64()-before)/120*100)
}

func procStatusField(field string) string {
	b, err := os.ReadFile("/proc/self/status")
	if err != nil {
		return "unknown"
	}
	for line := range strings.SplitSeq(string(b), "\n") {
		if rest, ok := strings.CutPrefix(line, field+":"); ok {
			return strings.Join(strings.Fields(rest), " ")
		}
	}
	return "unknown"
}
