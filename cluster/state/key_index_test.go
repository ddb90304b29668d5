package state

import (
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"strings"
	"testing"

	"authd/cluster/state/cow"
)

// TestKeyIndexMatchesMapModel applies random changes to a publicKeyIndex and to a map. It uses few
// distinct hashes, so that domains share them.
func TestKeyIndexMatchesMapModel(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	random := rand.New(rand.NewPCG(1, 2))
	var tables tables
	model := map[string]bool{}
	for range 3_000 {
		h := publicKeyHash{
			1:               byte(random.IntN(2)),
			2:               byte(random.IntN(2)) << 6,
			keyHashSize - 1: byte(random.IntN(16)),
		}
		var id ID
		id[0] = byte(random.IntN(12))
		pair := string(h[:]) + id.tableKey()
		before := tables.publicKeys
		beforeDump := before.dump()
		tables.publicKeys = before.fork(new(cow.ForkID))
		if model[pair] {
			tables.publicKeys.remove(h, id)
			delete(model, pair)
		} else {
			tables.publicKeys.add(h, id)
			model[pair] = true
		}
		if before.dump() != beforeDump {
			t.Fatal("modifying a fork changed the original index")
		}
	}
	var want []string
	for pair := range model {
		want = append(want, fmt.Sprintf("%x", pair[:keyHashSize+idPrefixSize]))
	}
	slices.Sort(want)
	if got := tables.publicKeys.dump(); got != strings.Join(want, "\n") {
		t.Errorf("index contents:\n%s\nwant:\n%s", got, strings.Join(want, "\n"))
	}
}

// Three keys for each of a million domains may take at most 68 MiB, or 24 bytes per key. The test
// adds a third as many keys. That is conservative, because emptier shards have more overhead per
// key.
func TestKeyIndexMemoryPerKey(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	const entries = 1_000_000
	random := rand.New(rand.NewPCG(3, 4))
	var x publicKeyIndex
	before := liveHeapBytes()
	for range entries {
		var id ID
		var drawn [8]byte
		binary.BigEndian.PutUint64(drawn[:], random.Uint64())
		h := publicKeyHash(drawn[:])
		binary.BigEndian.PutUint64(id[:], random.Uint64())
		x.add(h, id)
	}
	perKey := float64(liveHeapBytes()-before) / entries
	t.Logf("%.1f bytes per key", perKey)
	if perKey > 24 {
		t.Errorf("index uses %.1f bytes per key, want at most 24", perKey)
	}
	runtime.KeepAlive(&x)
}

func liveHeapBytes() uint64 {
	runtime.GC()
	var s runtime.MemStats
	runtime.ReadMemStats(&s)
	return s.HeapAlloc
}

// The index drops a key that several tenants share when the last domain with that key is removed.
func TestSharedKeyLeavesIndexWithLastDomain(t *testing.T) {
	const payload = "v=DKIM1; k=rsa; p=SHARED"
	f := newFixture(t)
	for n := range uint64(maxDomainsScannedPerKey + 1) {
		f.mustApply(newImport(n+1, "acme", "SHARED"))
	}
	f.mustApply(newImport(500, "zeta", "SHARED"))
	f.checkInvariants()
	// The cost of adding another domain with the key must not grow with their number.
	if got := len(f.st.domainIDsWithKey(hashPublicKey(payload))); got != maxDomainsScannedPerKey {
		t.Errorf("domainIDsWithKey returned %d domains, want %d", got, maxDomainsScannedPerKey)
	}
	f.entryTemplate.Reason = "gone"
	f.mustApply(DeleteDomain{ID: testID(500), Immediate: true})
	f.checkInvariants()
	for n := range uint64(maxDomainsScannedPerKey + 1) {
		f.mustApply(DeleteDomain{ID: testID(n + 1), Immediate: true})
	}
	if len(slices.Collect(f.st.DomainsWithKey(payload))) > 0 {
		t.Error("DomainsWithKey still finds the key after its last domain was removed")
	}
	f.checkInvariants()
}
