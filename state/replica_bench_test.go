package state

import (
	"fmt"
	"strings"
	"testing"

	"authd/zone"
	"authd/zone/dnsdata"
)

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
