package state

import (
	"bytes"
	"fmt"
	"runtime"
	"strings"
	"testing"

	"authd/keys"
)

// Each new field, index or event costs little, but together they decide the size of a machine. If
// these limits must grow, update docs/reference/limits.md. The figures include each domain's
// events, and indexes that are still sparse, so they exceed those of a large cluster.
func TestMemoryPerLoadedDomain(t *testing.T) {
	const (
		domains    = 4096
		maxBytes   = 4200
		maxObjects = 13
	)
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(2)) // each decoder has its own partly filled chunks
	snapshot := snapshotWithFullSizeKeys(t, domains)
	before := memStatsAfterGC()
	st, err := LoadTrustedSnapshot(bytes.NewReader(snapshot), Empty())
	if err != nil {
		t.Fatal(err)
	}
	index := st.BuildDNSIndex()
	after := memStatsAfterGC()
	runtime.KeepAlive([]any{snapshot, st, index})

	size := (float64(after.HeapAlloc) - float64(before.HeapAlloc)) / domains
	objects := (float64(after.HeapObjects) - float64(before.HeapObjects)) / domains
	t.Logf("%.0f bytes in %.1f objects per domain", size, objects)
	if size > maxBytes || objects > maxObjects {
		t.Errorf("a domain takes %.0f bytes in %.1f objects, want at most %d bytes and %d objects",
			size, objects, maxBytes, maxObjects)
	}
}

// snapshotWithFullSizeKeys returns a snapshot of domains that resemble those of bench/data.
func snapshotWithFullSizeKeys(t *testing.T, domains int) []byte {
	const recordSize, sealedKeySize = 410, 158 // of an RSA-2048 key
	p := newStateWithDNSIndex(t, 0)
	for range domains {
		c := p.nextAddDomainCommand()
		c.DMARC = fmt.Sprintf("v=DMARC1; p=none; rua=mailto:%s@reports.test", c.ID)
		standby := newStandby(c.ID)
		for _, k := range []*keys.Key{&c.Keys[0], &standby.Keys[0]} {
			k.Payload += strings.Repeat("A", recordSize-len(k.Payload))
			k.SealedPrivateKey = append(k.SealedPrivateKey, make([]byte, sealedKeySize-len(k.SealedPrivateKey))...)
		}
		p.apply(c)
		log := p.st.audit
		p.apply(standby)
		p.st.audit = log // The limits allow for only the events of a new domain.
	}
	var b bytes.Buffer
	if err := p.st.WriteSnapshot(&b); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

func memStatsAfterGC() (s runtime.MemStats) {
	runtime.GC()
	runtime.GC() // sync.Pool keeps objects for one more cycle
	runtime.ReadMemStats(&s)
	return s
}
