package state

import (
	"fmt"
	"runtime"
	"testing"

	"authd/cluster/state/platform"
	"authd/keys"
	"authd/zone"
)

// fleet is a machine with its published tree, changed as a node changes them.
type fleet struct {
	testing.TB
	m    State
	tree *zone.Index
	next uint64 // number of the last domain
}

func newFleet(t testing.TB, domains int) *fleet {
	f := &fleet{TB: t, m: newWorld(t).m, tree: zone.NewIndex()}
	e := f.tree.Edit()
	f.m.PublishAll(e)
	e.Commit()
	f.apply(SetSettings{Settings: Settings{ClusterID: "test", VerificationDisabled: true}})
	for domains > 0 {
		var batch []Command
		for range min(domains, MaxBatchCommands) {
			batch = append(batch, f.claim())
		}
		domains -= len(batch)
		f.apply(batch...)
	}
	return f
}

// claim is the next domain, every tenth a zone of its own.
func (f *fleet) claim() AddDomain {
	f.next++
	mode := zone.ModeCNAME
	if f.next%10 == 0 {
		mode = zone.ModeDelegated
	}
	return domainOf(tok(f.next), fmt.Sprintf("send.customer-%09d.test", f.next), mode, "acme")
}

// apply applies commands as one batch and publishes what came of it.
func (f *fleet) apply(commands ...Command) {
	f.Helper()
	entries := make([]Entry, len(commands))
	for i, c := range commands {
		entries[i] = Entry{At: start + 30*day, Actor: "admin-1", Reason: "a test", Command: c}
	}
	next, results, delta := f.m.Apply(f.m.Index()+1, entries)
	for i, r := range results {
		if r.Rejection != nil {
			f.Fatalf("%T: %s", commands[i], r.Rejection.Message)
		}
	}
	e := f.tree.Edit()
	next.Publish(e, f.m, delta)
	e.Commit()
	f.m = next
}

// work is what changes cost: bytes allocated, and how often.
type work struct{ size, times float64 }

// measure counts the work of one command each.
func (f *fleet) measure(commands []Command) work {
	f.Helper()
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	for _, c := range commands {
		f.apply(c)
	}
	runtime.ReadMemStats(&after)
	n := float64(len(commands))
	return work{float64(after.TotalAlloc-before.TotalAlloc) / n, float64(after.Mallocs-before.Mallocs) / n}
}

// What a change may cost in a fleet of 100,000 domains, as multiples of what it
// costs in one of ten. What grows is the paths of the tables, a node of 176 bytes
// for every factor of eleven, and the shards of the index, which with a million
// domains have twenty branches. Measured in 2026: up to 1.12 times the bytes and
// 1.07 times the allocations with 100,000, 1.24 and 1.12 with a million, where
// removing is the most. What grows with the fleet itself would be 10,000 times.
const (
	smallFleet  = 10
	largeFleet  = 100_000
	maxBytes    = 1.15
	maxTimes    = 1.1
	fleetSample = 200 // changes of each kind
)

func TestChangeCostsNearlyTheSameInAnyFleet(t *testing.T) {
	if testing.Short() {
		t.Skip("claims 100,000 domains: make test-all runs it")
	}
	compareChanges(t, largeFleet, maxBytes, maxTimes)
}

// compareChanges holds changes in a large fleet to what they cost in a small one.
func compareChanges(t *testing.T, size int, maxBytes, maxTimes float64) {
	kinds := [...]string{"add", "rotate", "remove", "pool"}
	small, large := changeWork(t, smallFleet), changeWork(t, size)
	for i, kind := range kinds {
		a, b := small[i], large[i]
		t.Logf("%s: %.0f bytes in %.0f allocations with %d domains, %.0f in %.0f with %d: %.2f and %.2f times", kind, a.size, a.times, smallFleet, b.size, b.times, size,
			b.size/a.size, b.times/a.times)
		if b.size > maxBytes*a.size || b.times > maxTimes*a.times {
			t.Errorf("%s costs %.2f times the bytes and %.2f times the allocations in the large fleet, at most %.2f and %.2f",
				kind, b.size/a.size, b.times/a.times, maxBytes, maxTimes)
		}
	}
}

// changeWork measures adding a domain, a step of its rotation, removing it, and
// changing what a pool says of all.
func changeWork(t *testing.T, size int) [4]work {
	f := newFleet(t, size)
	var add, rotate, remove, pool []Command
	for i := range fleetSample {
		c := f.claim()
		add = append(add, c)
		rotate = append(rotate, StepKey{Domain: c.ID, Step: keys.Step{Kind: keys.StepConfirm, Algorithm: keys.RSA2048, KeyID: 2}})
		remove = append(remove, DeleteDomain{ID: c.ID, Immediate: true})
		says := spec()
		says.SPF = append(says.SPF, fmt.Sprintf("ip4:198.51.100.%d", i))
		pool = append(pool, platform.PutPool{ID: "default", Spec: says})
	}
	return [...]work{f.measure(add), f.measure(rotate), f.measure(remove), f.measure(pool)}
}
