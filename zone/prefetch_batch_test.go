package zone

import (
	"bytes"
	"testing"

	"github.com/miekg/dns"
)

// The batches mix valid queries with truncated and garbage messages.
func TestPrefetchDoesNotChangeReplies(t *testing.T) {
	idx := newPacketTestIndex(t)
	var batch [][]byte
	for _, name := range []string{"key.p-dns.test.", "none.p-dns.test.", "elsewhere.test.", ".",
		"k1.aaaaaaaaaaaaaaaaaaaaaaaaaa.dkim.p-dns.test.", "aaaaaaaaaaaaaaaaaaaaaaaaaa.ns1.p-dns.test."} {
		for _, kind := range []uint16{dns.TypeTXT, dns.TypeDS, dns.TypeANY} {
			batch = append(batch, packTestQuery(t, name, kind, withEDNS(1232)))
		}
	}
	intact := batch[0]
	for cut := range len(intact) {
		batch = append(batch, intact[:cut])
	}
	batch = append(batch, nil, bytes.Repeat([]byte{0xff}, 600),
		append(intact[:headerSize:headerSize], bytes.Repeat([]byte{63}, 300)...))

	plain := NewResponder(idx, "")
	prefetching := NewResponder(idx, "")
	for size := 1; size <= len(batch); size += 7 {
		for from := 0; from < len(batch); from += size {
			part := batch[from:min(from+size, len(batch))]
			prefetching.Prefetch(part)
			for i, m := range part {
				want := plain.Reply(make([]byte, 0, MaxUDPSize), m, false)
				prefetching.UsePrefetched(i)
				if got := prefetching.Reply(make([]byte, 0, MaxUDPSize), m, false); !bytes.Equal(got, want) {
					t.Fatalf("reply to %x in a batch of %d = %x, want %x as without prefetching",
						m, len(part), got, want)
				}
			}
		}
	}
	if allocs := testing.AllocsPerRun(100, func() { prefetching.Prefetch(batch) }); allocs != 0 {
		t.Errorf("Prefetch allocates %.1f times, want 0", allocs)
	}
}
