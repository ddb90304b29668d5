package cli

import (
	"errors"
	"fmt"
	"io"
	"iter"
	"runtime"
	"slices"
	"strings"
	"testing"

	"authd/api"
)

// generateDomains iterates over n unsorted domains with size bytes each, and then calls atEnd.
func generateDomains(n, size int, atEnd func()) iter.Seq2[api.Domain, error] {
	return func(yield func(api.Domain, error) bool) {
		for i := range n {
			zone := fmt.Sprintf("c%d.test", i*7919%n/2)
			d := api.Domain{Name: strings.Repeat("a.", i%3) + zone, Tenant: strings.Repeat("ü<", i/500)}
			d.Records = []api.Record{{Zone: zone, Value: strings.Repeat("x", size)}}
			if !yield(d, nil) {
				return
			}
		}
		atEnd()
	}
}

func formatTestRow(d *api.Domain) string { return formatRow(d.Name, d.Tenant, d.Zone()) }

func TestLongListsLookLikeShortOnes(t *testing.T) {
	for _, n := range []int{0, 1, 2, 2500} {
		domains := generateDomains(n, 1, func() {})
		all, _ := collectAll(domains)
		var got, want strings.Builder
		printJSON(&want, all)
		if err := printJSONArray(&got, domains); err != nil || got.String() != want.String() {
			t.Errorf("printJSONArray of %d domains = %.300q, %v, want %.300q", n, &got, err, &want)
		}
		slices.SortStableFunc(all, api.Domain.CompareNames)
		table := formatTable(func(w io.Writer) {
			writeRow(w, "A", "B", "C")
			for _, d := range all {
				fmt.Fprintln(w, formatTestRow(&d))
			}
		})
		got.Reset()
		if err := printDomainTable(&got, domains, "A\tB\tC", formatTestRow); err != nil || got.String() != table {
			t.Errorf("printDomainTable of %d domains = %.300q, %v, want %.300q", n, &got, err, table)
		}
	}
}

func TestLongListsDoNotKeepDomains(t *testing.T) {
	const n, size = 500, 40_000
	liveHeap := func() int64 {
		var m runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&m)
		return int64(m.HeapAlloc)
	}
	before, numMeasured := liveHeap(), 0
	domains := generateDomains(n, size, func() {
		numMeasured++
		if grown := liveHeap() - before; grown > n*size/2 {
			t.Errorf("the heap has grown by %d bytes for domains of %d", grown, n*size)
		}
	})
	err := errors.Join(printJSONArray(io.Discard, domains), printDomainTable(io.Discard, domains, "", formatTestRow))
	if err != nil || numMeasured != 2 {
		t.Errorf("printing two lists: error = %v after %d measurements, want nil after 2", err, numMeasured)
	}
}
