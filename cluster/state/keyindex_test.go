package state

import (
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"testing"

	"authd/cluster/state/apply"
	"authd/cluster/state/cow"
	"authd/keys"
	"authd/zone"
)

// TestKeyIndexIsASetOfPairs compares it with a map through random changes, among
// hashes so few that domains share them.
func TestKeyIndexIsASetOfPairs(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	random := rand.New(rand.NewPCG(1, 2))
	var tables tables
	model := map[string]bool{}
	for range 3_000 {
		h := keyHash{1: byte(random.IntN(2)), 2: byte(random.IntN(2)) << 6, keyHashSize - 1: byte(random.IntN(16))}
		var id ID
		id[0] = byte(random.IntN(12))
		pair := string(h[:]) + id.key()
		before := tables.keys
		was := before.dump()
		tables.keys = before.fork(new(cow.Owner))
		if model[pair] {
			tables.keys.drop(h, id)
			delete(model, pair)
		} else {
			tables.keys.add(h, id)
			model[pair] = true
		}
		if before.dump() != was {
			t.Fatal("a change showed in the index before it")
		}
	}
	var want []string
	for pair := range model {
		want = append(want, fmt.Sprintf("%x", pair[:keyHashSize+idStart]))
	}
	slices.Sort(want)
	if got := tables.keys.dump(); got != joined(want) {
		t.Errorf("the index holds\n%s\nwant\n%s", got, joined(want))
	}
}

func joined(list []string) (s string) {
	for i, l := range list {
		if i > 0 {
			s += "\n"
		}
		s += l
	}
	return s
}

// TestKeyIndexIsSmall: three keys for each of a million domains take 68 MiB at
// most, 24 bytes each; a third of that is measured here, where shards are a third
// as full and so no better.
func TestKeyIndexIsSmall(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	const entries = 1_000_000
	random := rand.New(rand.NewPCG(3, 4))
	var x keyIndex
	before := liveBytes()
	for range entries {
		var id ID
		var drawn [8]byte
		binary.BigEndian.PutUint64(drawn[:], random.Uint64())
		h := keyHash(drawn[:])
		binary.BigEndian.PutUint64(id[:], random.Uint64())
		x.add(h, id)
	}
	each := float64(liveBytes()-before) / entries
	t.Logf("%.1f bytes a key", each)
	if each > 24 {
		t.Errorf("%.1f bytes a key", each)
	}
	runtime.KeepAlive(&x)
}

func liveBytes() uint64 {
	runtime.GC()
	var s runtime.MemStats
	runtime.ReadMemStats(&s)
	return s.HeapAlloc
}

func brought(w *world, id ID, payload string, change func(*keys.Material)) ImportKey {
	w.t.Helper()
	d, ok := w.m.Domain(id)
	if !ok {
		w.t.Fatalf("no domain %s", id)
	}
	m := material(0, "", payload)
	m.Imported = true
	if change != nil {
		change(&m)
	}
	place, err := d.Ring().ImportPlacement(m.Algorithm, m.PublicOnly, w.at)
	if err != nil {
		w.t.Fatal(err)
	}
	m.ID = place.ID
	if m.Selector == "" {
		m.Selector = place.Selector
	}
	if m.Selector == "" {
		m.Selector = "brought"
	}
	if m.PublicOnly {
		m.Sealed, m.ID = nil, 0
	}
	return ImportKey{id, m}
}

func TestBroughtKeyBecomesTheStandby(t *testing.T) {
	for _, mode := range []zone.Mode{zone.ModeDelegated, zone.ModeCNAME} {
		w := newWorld(t)
		w.must(domainOf(tok(1), "send.customer.test", mode, "acme"))
		w.later(day)
		w.must(brought(w, tok(1), "MINE", nil))
		ring := w.domain(tok(1)).Ring()
		standby, ok := ring.StandbyKey(keys.RSA2048)
		if !ok || !standby.Imported || standby.Payload != "v=DKIM1; k=rsa; p=MINE" || ring.ReadyAt(standby) != 0 {
			t.Errorf("the standby is %+v", standby)
		}
		if mode == zone.ModeDelegated {
			if old, _ := ring.KeyBySelector("2601-bbbbbb"); old.Stage != keys.Revoked || len(old.Sealed) > 0 {
				t.Errorf("the standby before it is %+v", old)
			}
		} else if standby.Selector != "k2" || len(ring.Keys) != 2 {
			t.Errorf("it is at %s of %d keys", standby.Selector, len(ring.Keys))
		}
		// Nobody may sign with it before every cache has let go of what was there.
		activate := RotateKeys{Domain: tok(1), To: RotateToNext}
		w.refuse(activate, apply.KindTooEarly, "key")
		w.must(StepKey{Domain: tok(1), Step: keys.Step{Kind: keys.StepConfirm, Algorithm: keys.RSA2048, KeyID: standby.ID}})
		w.refuse(activate, apply.KindTooEarly, "key")
		gap := keys.UniquePublishInterval
		if mode == zone.ModeCNAME {
			gap = keys.TTLShort + keys.TTLOverrunMargin
		}
		w.later(int64(gap))
		w.must(activate)
		w.checkIndexes()
	}
}

func TestPublicOnlyKeyTakesASlotAndSuspendsTheSchedule(t *testing.T) {
	w := newWorld(t)
	w.must(domainOf(tok(1), "customer.test", zone.ModeCNAME, "acme"))
	w.must(StepKey{Domain: tok(1), Step: keys.Step{Kind: keys.StepConfirm, Algorithm: keys.RSA2048, KeyID: 2}})
	public := func(m *keys.Material) { m.PublicOnly = true }
	w.must(brought(w, tok(1), "THEIRS", public))
	d := w.domain(tok(1))
	k, ok := d.Ring().KeyBySelector("k3")
	if !ok || !k.PublicOnly || k.Stage != keys.Standby {
		t.Fatalf("k3 is %+v", k)
	}
	if tasks := w.m.Due(10, w.at+1000*day); len(tasks) != 1 || tasks[0].Step.Kind != keys.StepConfirm || tasks[0].Step.KeyID != k.ID {
		t.Errorf("planned: %+v; want its own confirmation alone", tasks)
	}
	second := brought(w, tok(1), "MORE", nil)
	second.Material.PublicOnly, second.Material.Sealed, second.Material.ID, second.Material.Selector = true, nil, 0, ""
	w.refuse(second, apply.KindInvalid, "key", "revoke one first")
	// By hand it rotates: the standby is its own.
	w.must(RotateKeys{Domain: tok(1), To: RotateToNext})
	w.must(RevokeKey{Domain: tok(1), Selector: "k3"})
	if len(w.m.Due(10, w.at+1000*day)) < 2 {
		t.Error("the schedule does not go on after it is revoked")
	}
	w.checkIndexes()
}

func TestPublicOnlyKeyOfADelegatedDomainDoesNotStopRotation(t *testing.T) {
	w := newWorld(t)
	w.must(domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"))
	w.must(StepKey{Domain: tok(1), Step: keys.Step{Kind: keys.StepConfirm, Algorithm: keys.RSA2048, KeyID: 2}})
	w.must(brought(w, tok(1), "THEIRS", func(m *keys.Material) { m.PublicOnly, m.Selector = true, "elsewhere" }))
	planned := w.domain(tok(1)).Ring().PlannedSteps(keys.DefaultPolicy())
	if !slices.ContainsFunc(planned, func(p keys.PlannedStep) bool { return p.Kind == keys.StepActivate && p.KeyID == 2 }) {
		t.Errorf("planned: %+v", planned)
	}
}

func TestKeyOfAnotherTenantIsRefused(t *testing.T) {
	w := newWorld(t)
	w.must(domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"))
	w.must(domainOf(tok(2), "send.other.test", zone.ModeDelegated, "zeta"))
	generated := w.domain(tok(1)).Ring().Keys[0].Payload[len("v=DKIM1; k=rsa; p="):]
	w.refuse(brought(w, tok(2), generated, nil), apply.KindConflict, "keys", tok(1).String())
	w.refuse(brought(w, tok(1), generated, nil), apply.KindConflict, "key", "2601-aaaaaa")
	// A public key proves nothing: whoever has the private one may bring it.
	w.must(brought(w, tok(2), "COMMON", func(m *keys.Material) { m.PublicOnly, m.Selector = true, "squat" }))
	w.must(brought(w, tok(1), "COMMON", nil))
	w.checkIndexes()
}

// A stranger reads a public key in the victim's DNS, and publishes it at as many domains as it likes. The key's owner
// can still bring it, and then nobody else can. So a record with it proves the owner's domains alone (internal/dnscheck).
func TestPublicHalvesOfStrangersKeepNoKeyFromItsOwner(t *testing.T) {
	w := newWorld(t)
	public := func(m *keys.Material) { m.PublicOnly, m.Selector = true, "squat" }
	for n := range uint64(maxKeyHolders) {
		id := tok(n + 10)
		w.must(domainOf(id, fmt.Sprintf("send.stranger-%d.test", n), zone.ModeDelegated, "zeta"))
		w.must(brought(w, id, "OWNERS", public))
	}
	for n, change := range []func(*keys.Material){nil, public} {
		id := tok(uint64(n) + 1)
		w.must(domainOf(id, fmt.Sprintf("send.customer%d.test", n), zone.ModeDelegated, "acme"))
		w.must(brought(w, id, "OWNERS", change))
	}
	d := w.domain(tok(1))
	if k, ok := d.Ring().StandbyKey(keys.RSA2048); !ok || !k.Imported || k.PublicOnly {
		t.Errorf("the owner has the key %+v", k)
	}
	stranger := tok(5)
	w.must(domainOf(stranger, "send.thief.test", zone.ModeDelegated, "zeta"))
	w.refuse(brought(w, stranger, "OWNERS", nil), apply.KindConflict, "keys", "another tenant's already")
	w.checkIndexes()
}

// TestManyDomainsOfOneTenantShareAKey: a platform that moves in may have given all
// its customers the same, and the cost of one more must not grow with them.
func TestManyDomainsOfOneTenantShareAKey(t *testing.T) {
	w := newWorld(t)
	const domains = 2 * maxKeyHolders
	for n := range uint64(domains) {
		c := domainOf(tok(n+1), fmt.Sprintf("send.customer-%d.test", n), zone.ModeDelegated, "acme")
		c.Active[0].Payload, c.Active[0].Imported = "v=DKIM1; k=rsa; p=SHARED", true
		w.must(c)
	}
	w.must(domainOf(tok(1000), "send.other.test", zone.ModeDelegated, "zeta"))
	w.refuse(brought(w, tok(1000), "SHARED", nil), apply.KindConflict, "keys")
	if got := len(w.m.tables().holders(hashOfKey("v=DKIM1; k=rsa; p=SHARED"))); got != maxKeyHolders {
		t.Errorf("%d domains are checked, want %d", got, maxKeyHolders)
	}
	for n := range uint64(domains) {
		w.who.Reason = "gone"
		w.must(DeleteDomain{ID: tok(n + 1), Immediate: true})
	}
	w.must(brought(w, tok(1000), "SHARED", nil))
	w.checkIndexes()
}

// The index forgets a key that many tenants share once the last domain with it is gone.
func TestManyTenantsShareAnImportedKey(t *testing.T) {
	const payload = "v=DKIM1; k=rsa; p=SHARED"
	w := newWorld(t)
	add := func(n uint64, tenant string) {
		c := domainOf(tok(n), fmt.Sprintf("send.customer-%d.test", n), zone.ModeDelegated, tenant)
		c.Active[0].Payload, c.Active[0].Imported, c.AlreadyInUse = payload, true, true
		w.must(c)
	}
	for n := range uint64(maxKeyHolders + 1) {
		add(n+1, "acme")
	}
	add(500, "zeta")
	w.checkIndexes()
	w.must(domainOf(tok(1000), "send.new.test", zone.ModeDelegated, "zeta"))
	w.refuse(brought(w, tok(1000), "SHARED", nil), apply.KindConflict, "keys")
	w.who.Reason = "gone"
	w.must(DeleteDomain{ID: tok(500), Immediate: true})
	w.checkIndexes()
	for n := range uint64(maxKeyHolders + 1) {
		w.must(DeleteDomain{ID: tok(n + 1), Immediate: true})
	}
	if len(slices.Collect(w.m.DomainsWithKey(payload))) > 0 {
		t.Error("a key that nobody has is remembered")
	}
	w.checkIndexes()
}
