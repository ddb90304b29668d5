package zone

import (
	"sync"
	"testing"
)

// drainCounts returns all counts collected by c so far, which takes two calls of Drain.
func drainCounts(c *KeyQueryCounter) (counts map[uint64]uint64, lost uint64) {
	counts = make(map[uint64]uint64)
	for range 2 {
		lost += c.Drain(func(hash, count uint64) { counts[hash] += count })
	}
	return counts, lost
}

func TestOnlyQueriesForRetiredKeysAreCounted(t *testing.T) {
	p := delegatedPlan(t, "send.customer.test", testDomainID)
	active := p.Keys[0]
	old := KeyRecord{Owner: mustParseName(t, "old._domainkey.send.customer.test."), TTL: TTLKey, Payload: "v=DKIM1; p=", CountQueries: true}
	p.Keys = append(p.Keys, old)
	c := NewKeyQueryCounter()
	r := NewResponder(newTestIndex(t, p), "")
	r.keyQueryCounts = &c.shards[0]
	out := make([]byte, 0, MaxUDPSize)
	for _, q := range []struct {
		name  string
		qtype uint16
	}{
		{old.Owner.String(), 16}, {"OLD._domainkey.Send.Customer.TEST.", 16}, {old.Owner.String(), 16},
		{old.Owner.String(), 1}, {active.Owner.String(), 16}, {"x.old._domainkey.send.customer.test.", 16}, {"send.customer.test.", 16},
	} {
		message := packTestQuery(t, q.name, q.qtype)
		r.Reply(out, message, false)
	}
	got, lost := drainCounts(c)
	if len(got) != 1 || got[NameHash(old.Owner)] != 3 || lost != 0 {
		t.Errorf("counts = %v, lost = %d; want only a count of 3 for %s", got, lost, old.Owner)
	}
	message := packTestQuery(t, old.Owner.String(), 16)
	if n := testing.AllocsPerRun(100, func() { r.Reply(out, message, false) }); n != 0 {
		t.Errorf("Reply to a counted query allocates %v times, want 0", n)
	}
}

func TestKeyQueryCounterConcurrencyAndResizing(t *testing.T) {
	c := NewKeyQueryCounter()
	var wg sync.WaitGroup
	const workers, names = 4, 100
	for range workers {
		wg.Go(func() {
			for i := range uint64(names) {
				c.shards[0].increment(hashMultiplier * (i + 1))
			}
		})
	}
	wg.Wait()
	got, lost := drainCounts(c)
	var total uint64
	for _, n := range got {
		total += n
	}
	if total != workers*names || lost != 0 {
		t.Fatalf("total = %d, lost = %d; want %d, 0", total, lost, workers*names)
	}

	// With more names than a table holds, the excess is reported as lost and the next table is
	// larger.
	const many = 20 * minKeyQueryTableSize
	for round := range 8 {
		for i := range uint64(many) {
			c.shards[0].increment(hashMultiplier * (i + 1))
		}
		got, lost = drainCounts(c)
		total = 0
		for _, n := range got {
			total += n
		}
		if total+lost != many {
			t.Fatalf("round %d: counted %d and lost %d, want %d in total", round, total, lost, many)
		}
	}
	if lost != 0 {
		t.Errorf("lost %d queries in the last round, want 0 after the table has grown", lost)
	}
	for range 20 {
		drainCounts(c)
		c.shards[0].increment(1)
	}
	if size := len(c.shards[0].table.Load().entries); size != minKeyQueryTableSize {
		t.Errorf("idle table has %d entries, want it to shrink to %d", size, minKeyQueryTableSize)
	}
}
