package state

import (
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"strings"
	"testing"

	"authd/cluster/state/apply"
	"authd/cluster/state/cow"
	"authd/keys"
	"authd/zone"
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
		h := publicKeyHash{1: byte(random.IntN(2)), 2: byte(random.IntN(2)) << 6, keyHashSize - 1: byte(random.IntN(16))}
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

// newImportKey returns a command that imports a key into the domain. If edit is not nil, it
// modifies the key material before its placement is chosen.
func newImportKey(f *fixture, id ID, payload string, edit func(*keys.Material)) ImportKey {
	f.t.Helper()
	d, ok := f.st.Domain(id)
	if !ok {
		f.t.Fatalf("domain %s not found", id)
	}
	m := fakeKeyMaterial(0, "", payload)
	m.Imported = true
	if edit != nil {
		edit(&m)
	}
	placement, err := d.Ring().NextImportIDAndSelector(m.Algorithm, f.now)
	if err != nil {
		f.t.Fatal(err)
	}
	m.SealedForKeyID = placement.ID
	if m.Selector == "" {
		m.Selector = placement.Selector
	}
	if m.Selector == "" {
		m.Selector = "brought"
	}
	return ImportKey{id, m}
}

func TestImportedKeyBecomesStandby(t *testing.T) {
	for _, mode := range []zone.Mode{zone.ModeDelegated, zone.ModeCNAME} {
		f := newFixture(t)
		f.mustApply(newAddDomain(testID(1), "send.customer.test", mode, "acme"))
		f.advanceClock(day)
		f.mustApply(newImportKey(f, testID(1), "MINE", nil))
		ring := f.domain(testID(1)).Ring()
		standby, ok := ring.StandbyKey(keys.RSA2048)
		if !ok || !standby.Imported || standby.Payload != "v=DKIM1; k=rsa; p=MINE" || ring.ActivatableAt(standby) != 0 {
			t.Errorf("standby key = %+v, want the imported key, not yet ready", standby)
		}
		if mode == zone.ModeDelegated {
			if old, _ := ring.KeyBySelector("2601-bbbbbb"); old.Stage != keys.Revoked || len(old.SealedPrivateKey) > 0 {
				t.Errorf("previous standby key = %+v, want revoked with no private key", old)
			}
		} else if standby.Selector != "k2" || len(ring.Keys) != 2 {
			t.Errorf("imported key is at %s in a ring of %d keys, want k2 and 2", standby.Selector, len(ring.Keys))
		}
		// The key must not sign until the name's previous answer has expired from all caches.
		activate := RotateKeys{Domain: testID(1), To: RotateToNext}
		f.mustReject(activate, apply.KindTooEarly, "key")
		f.mustApply(StepKey{Domain: testID(1), Step: keys.Step{Kind: keys.StepConfirm, Algorithm: keys.RSA2048, KeyID: standby.ID}})
		f.mustReject(activate, apply.KindTooEarly, "key")
		wait := keys.UniqueSelectorPublishInterval
		if mode == zone.ModeCNAME {
			wait = keys.TTLShort + keys.TTLOverrunMargin
		}
		f.advanceClock(int64(wait))
		f.mustApply(activate)
		f.checkInvariants()
	}
}

func TestImportKeyRejectsOtherTenantsKey(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
	f.mustApply(newAddDomain(testID(2), "send.other.test", zone.ModeDelegated, "zeta"))
	generated := f.domain(testID(1)).Ring().Keys[0].Payload[len("v=DKIM1; k=rsa; p="):]
	f.mustReject(newImportKey(f, testID(2), generated, nil), apply.KindConflict, "keys", testID(1).String())
	f.mustReject(newImportKey(f, testID(1), generated, nil), apply.KindConflict, "key", "2601-aaaaaa")
	f.mustApply(newImportKey(f, testID(1), "COMMON", nil))
	f.mustReject(newImportKey(f, testID(2), "COMMON", nil), apply.KindConflict, "keys", "already used by another tenant")
	f.checkInvariants()
}

// A platform that migrates to authd may have used one key for all of its customers. The cost of
// adding another domain with that key must not grow with their number.
func TestManyDomainsOfOneTenantShareKey(t *testing.T) {
	f := newFixture(t)
	const domains = 2 * maxDomainsScannedPerKey
	for n := range uint64(domains) {
		c := newAddDomain(testID(n+1), fmt.Sprintf("send.customer-%d.test", n), zone.ModeDelegated, "acme")
		c.ActiveKeys[0].Payload = "v=DKIM1; k=rsa; p=SHARED"
		c.ActiveKeys[0].Imported = true
		f.mustApply(c)
	}
	f.mustApply(newAddDomain(testID(1000), "send.other.test", zone.ModeDelegated, "zeta"))
	f.mustReject(newImportKey(f, testID(1000), "SHARED", nil), apply.KindConflict, "keys")
	if got := len(f.st.tables().domainIDsWithKey(hashPublicKey("v=DKIM1; k=rsa; p=SHARED"))); got != maxDomainsScannedPerKey {
		t.Errorf("domainIDsWithKey returned %d domains, want %d", got, maxDomainsScannedPerKey)
	}
	for n := range uint64(domains) {
		f.entryTemplate.Reason = "gone"
		f.mustApply(DeleteDomain{ID: testID(n + 1), Immediate: true})
	}
	f.mustApply(newImportKey(f, testID(1000), "SHARED", nil))
	f.checkInvariants()
}

// The index drops a key that several tenants share when the last domain with that key is removed.
func TestSharedKeyLeavesIndexWithLastDomain(t *testing.T) {
	const payload = "v=DKIM1; k=rsa; p=SHARED"
	f := newFixture(t)
	add := func(n uint64, tenant string) {
		c := newAddDomain(testID(n), fmt.Sprintf("send.customer-%d.test", n), zone.ModeDelegated, tenant)
		c.ActiveKeys[0].Payload = payload
		c.ActiveKeys[0].Imported = true
		c.KeyRecordExists = true
		f.mustApply(c)
	}
	for n := range uint64(maxDomainsScannedPerKey + 1) {
		add(n+1, "acme")
	}
	add(500, "zeta")
	f.checkInvariants()
	f.mustApply(newAddDomain(testID(1000), "send.new.test", zone.ModeDelegated, "zeta"))
	f.mustReject(newImportKey(f, testID(1000), "SHARED", nil), apply.KindConflict, "keys")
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
