package state

import (
	"fmt"
	"runtime"
	"strings"
	"testing"

	"authd/internal/testenv"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// A stateWithDNSIndex is a State and its DNS index, updated together as on a node.
type stateWithDNSIndex struct {
	testing.TB
	st               State
	index            *zone.Index
	lastDomainNumber uint64 // number of the most recently added domain
}

func newStateWithDNSIndex(t testing.TB, domains int) *stateWithDNSIndex {
	p := &stateWithDNSIndex{TB: t, st: newFixture(t).st}
	p.index = p.st.BuildDNSIndex()
	p.apply(SetSettings{Settings: Settings{ClusterID: "test", VerificationDisabled: true}})
	for domains > 0 {
		var batch []Command
		for range min(domains, MaxBatchCommands) {
			batch = append(batch, p.nextAddDomainCommand())
		}
		domains -= len(batch)
		p.apply(batch...)
	}
	return p
}

// nextAddDomainCommand returns a command that adds a new domain. Every tenth domain is delegated.
func (p *stateWithDNSIndex) nextAddDomainCommand() AddDomain {
	p.lastDomainNumber++
	mode := zone.ModeCNAME
	if p.lastDomainNumber%10 == 0 {
		mode = zone.ModeDelegated
	}
	return newAddDomain(testID(p.lastDomainNumber),
		fmt.Sprintf("send.customer-%09d.test", p.lastDomainNumber), mode, "acme")
}

// apply applies the commands as one batch and publishes the result to the index.
func (p *stateWithDNSIndex) apply(commands ...Command) {
	p.Helper()
	entries := make([]Entry, len(commands))
	for i, c := range commands {
		entries[i] = Entry{At: startTime + 30*day, Actor: "admin-1", Reason: "a test", Command: c}
	}
	next, results, delta := p.st.Apply(p.st.Index()+1, entries)
	for i, r := range results {
		if r.Rejection != nil {
			p.Fatalf("%T: %s", commands[i], r.Rejection.Message)
		}
	}
	e := p.index.Edit()
	next.PublishChangesToIndex(e, p.st, delta)
	e.Commit()
	p.st = next
}

// allocStats is the average cost of a change: bytes allocated and number of allocations.
type allocStats struct{ bytes, allocs float64 }

// measureAllocs applies the commands one at a time and returns their average cost.
func (p *stateWithDNSIndex) measureAllocs(commands []Command) allocStats {
	p.Helper()
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	for _, c := range commands {
		p.apply(c)
	}
	runtime.ReadMemStats(&after)
	n := float64(len(commands))
	return allocStats{float64(after.TotalAlloc-before.TotalAlloc) / n, float64(after.Mallocs-before.Mallocs) / n}
}

// The ratios limit the cost of a change with 100,000 domains, relative to its cost with ten. Two
// things grow: the copied path in each table (one 176-byte node per factor of eleven), and the
// index shards (about twenty entries each with a million domains). In 2026, the worst case,
// removal, took 1.12 times the bytes and 1.07 times the allocations with 100,000 domains, and 1.24
// and 1.12 times with a million. A cost proportional to the number of domains would have a ratio of
// 10,000.
const (
	smallDomainCount    = 10
	largeDomainCount    = 100_000
	maxAllocBytesGrowth = 1.15
	maxAllocCountGrowth = 1.1
	changesPerKind      = 200
)

func TestChangeCostIndependentOfDomainCount(t *testing.T) {
	testenv.MarkSlow(t) // it adds 100,000 domains
	compareChangeCosts(t, largeDomainCount, maxAllocBytesGrowth, maxAllocCountGrowth)
}

// compareChangeCosts checks that changes to a state with many domains cost at most the given
// multiples of their cost in a small state.
func compareChangeCosts(t *testing.T, domains int, maxBytesRatio, maxAllocsRatio float64) {
	kinds := [...]string{"add", "rotate", "remove", "pool"}
	small := measureChangeCosts(t, smallDomainCount)
	large := measureChangeCosts(t, domains)
	for i, kind := range kinds {
		a, b := small[i], large[i]
		t.Logf("%s: %.0f bytes in %.0f allocations with %d domains, %.0f in %.0f with %d: %.2f and %.2f times",
			kind, a.bytes, a.allocs, smallDomainCount, b.bytes, b.allocs, domains,
			b.bytes/a.bytes, b.allocs/a.allocs)
		if b.bytes > maxBytesRatio*a.bytes || b.allocs > maxAllocsRatio*a.allocs {
			t.Errorf("%s: %.2f times the bytes and %.2f times the allocations of a small state, want at most %.2f and %.2f",
				kind, b.bytes/a.bytes, b.allocs/a.allocs, maxBytesRatio, maxAllocsRatio)
		}
	}
}

// measureChangeCosts returns the costs of adding a domain, applying a key step, removing a domain,
// and changing the pool of all domains.
func measureChangeCosts(t *testing.T, domains int) [4]allocStats {
	p := newStateWithDNSIndex(t, domains)
	var add, rotate, remove, pool []Command
	for i := range changesPerKind {
		c := p.nextAddDomainCommand()
		add = append(add, c)
		rotate = append(rotate, newStandby(c.ID))
		remove = append(remove, DeleteDomain{ID: c.ID, Immediate: true})
		spec := testPoolSpec()
		spec.SPF = append(spec.SPF, fmt.Sprintf("ip4:198.51.100.%d", i))
		pool = append(pool, platform.PutPool{ID: "default", Spec: spec})
	}
	return [...]allocStats{p.measureAllocs(add), p.measureAllocs(rotate),
		p.measureAllocs(remove), p.measureAllocs(pool)}
}

// BenchmarkReplica measures the cost of a change on each replica: decoding, applying and publishing
// a log entry of 16 commands, in a state with 10,000 domains.
func BenchmarkReplica(b *testing.B) {
	const domains, batchSize = 10_000, 16
	f := newFixture(b)
	encodeBatch := func(newCommand func(n int) Command, from int) []byte {
		var entries []Entry
		for n := range batchSize {
			entries = append(entries,
				Entry{At: f.now, Actor: "admin", Source: "192.0.2.1:4242", Command: newCommand(from + n)})
		}
		data, err := EncodeBatch(entries)
		if err != nil {
			b.Fatal(err)
		}
		return data
	}
	add := func(n int) Command {
		return newAddDomain(testID(uint64(n)+1), fmt.Sprintf("send.customer%d.example", n), zone.ModeDelegated, "acme")
	}
	for n := 0; n < domains; n += batchSize {
		applyAsReplica(b, &f.st, nil, encodeBatch(add, n))
	}
	record := func(n int) Command {
		n = n * 7919 % domains
		return SetRecords{Domain: testID(uint64(n) + 1), RRsets: []dnsdata.RRset{dnsdata.TextRRset(
			mustName(fmt.Sprintf("note.send.customer%d.example", n)), 300, strings.Repeat("k", 400)+fmt.Sprint(n))}}
	}
	publish := func(n int) Command {
		return newStandby(testID(uint64(n%domains) + 1))
	}
	for _, c := range []struct {
		name       string
		newCommand func(n int) Command
		from       int
	}{{"record", record, 0}, {"add", add, domains}, {"publish", publish, 0}} {
		b.Run(c.name, func(b *testing.B) {
			st, index := f.st, f.st.BuildDNSIndex()
			b.ReportAllocs()
			n := 0
			for b.Loop() {
				b.StopTimer()
				data := encodeBatch(c.newCommand, c.from+n)
				b.StartTimer()
				applyAsReplica(b, &st, index, data)
				n += batchSize
				if n >= domains {
					n, st = 0, f.st
				}
			}
			b.ReportMetric(float64(b.Elapsed().Nanoseconds())/1000/float64(b.N)/batchSize, "µs/change")
		})
	}
}

// applyAsReplica decodes, applies and publishes one log entry, as a node does.
func applyAsReplica(b *testing.B, st *State, index *zone.Index, data []byte) {
	entries, err := DecodeBatch(data)
	if err != nil {
		b.Fatal(err)
	}
	next, results, delta := st.Apply(st.Index()+1, entries)
	for _, r := range results {
		if r.Rejection != nil || !r.Changed {
			b.Fatalf("result = %+v, want an accepted change", r)
		}
	}
	if index != nil {
		e := index.Edit()
		next.PublishChangesToIndex(e, *st, delta)
		e.Commit()
	}
	*st = next
}
