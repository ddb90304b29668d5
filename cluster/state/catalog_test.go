package state

import (
	"encoding/binary"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"testing"
	"time"

	"authd/cluster/state/apply"
	"authd/cluster/state/platform"
	"authd/keys"
	"authd/zone"
)

func addCopier(w *world) {
	w.t.Helper()
	c := secondaryOf("copier", "203.0.113.77")
	c.ServesDelegated = true
	w.must(c)
}

func catalogOf(m State) zoneData {
	all := make(zoneData)
	for s := range m.CatalogRecords() {
		all.add(s)
	}
	return all
}

// delegatedOf are all delegated zones by apex.
func delegatedOf(m State) map[zone.Name]zoneData {
	all := make(map[zone.Name]zoneData)
	for d := range m.Domains(ID{}) {
		apex := d.Answers.Zone()
		if apex == "" {
			continue
		}
		_, records, _ := m.DelegatedZone(apex)
		all[apex] = make(zoneData)
		for _, s := range records {
			all[apex].add(s)
		}
	}
	return all
}

// checkDelegated holds the catalog and the delegated zones to the rules after one log entry: what changed has a later
// serial, and is among the changes that secondaries are told of.
func checkDelegated(t failer, before, after State) {
	t.Helper()
	had, has := catalogOf(before), catalogOf(after)
	if removed, added, ok := after.CatalogChanges(before); ok {
		checkChanges(t, had, has, removed, added)
	}
	if rose := int32(after.PlatformConfig().CatalogSerial() - before.PlatformConfig().CatalogSerial()); before.PlatformConfig().CatalogSerial() != 0 && (rose < 0 || (rose > 0) != !maps.Equal(had, has)) {
		t.Fatalf("the catalog's serial rose by %d; changed: %t", rose, !maps.Equal(had, has))
	}
	if before.PlatformConfig().CatalogSerial() == 0 {
		return // nobody copies these zones yet, and whoever begins to copies all of them
	}
	told := make(map[zone.Name]uint32)
	for _, z := range after.DelegatedZonesChangedSince(before) {
		told[z.Apex] = z.Serial
	}
	old := delegatedOf(before)
	for apex, records := range delegatedOf(after) {
		soa, _, _ := after.DelegatedZone(apex)
		was, _, there := before.DelegatedZone(apex)
		if there && maps.Equal(old[apex], records) {
			continue
		}
		if serial, ok := told[apex]; !ok || serial != serialIn(soa) {
			t.Fatalf("%s changed and has serial %d, and secondaries are told of %d", apex.Host(), serialIn(soa), serial)
		}
		if there && int32(serialIn(soa)-serialIn(was)) <= 0 {
			t.Fatalf("%s changed, and its serial went from %d to %d", apex.Host(), serialIn(was), serialIn(soa))
		}
	}
}

func TestCustomersZonesAreListedAndTheirNameServersHaveTheSecondarysAddress(t *testing.T) {
	w := newWorld(t)
	w.must(domainOf(tok(1), "send.a.test", zone.ModeDelegated, "acme"))
	w.must(domainOf(tok(2), "send.b.test", zone.ModeCNAME, "acme"))
	if w.m.PlatformConfig().CatalogSerial() != 0 {
		t.Error("nobody copies delegated zones, and there is a catalog")
	}
	addCopier(w)
	member := memberRecord(name("send.a.test"))
	if all := catalogOf(w.m); len(all) != 3 || !all[recordData(member, member.Data[0])] {
		t.Errorf("%d records, want the version, NS, and one zone", len(all))
	}
	server := w.domain(tok(1)).Servers[0].Name
	addresses := func() []string { return answered(t, zone.NewResponder(w.m.BuildIndex(), ""), server, zone.TypeA) }
	if got := addresses(); slices.Contains(got, "3600 203.0.113.77") {
		t.Errorf("it has no zone yet, and resolvers get %q", got)
	}
	w.must(platform.RecordSecondaryStatus{Name: "copier", Listed: new(true)})
	if got := addresses(); len(got) != 2 || !slices.Contains(got, "3600 203.0.113.77") {
		t.Errorf("it serves, and resolvers get %q", got)
	}
	if got := platformSet(t, w.m, "p-dns.test", "ns1.p-dns.test", zone.TypeA); got != "192.0.2.53" {
		t.Errorf("the registrar's glue is of nodes alone, and ns1 has %s", got)
	}
	checkZones(t, w.m, w.m.BuildIndex())
	if !w.m.HasUncountedQueries(w.domain(tok(1))) {
		t.Error("nobody counts the queries that it gets, and old keys end as if somebody did")
	}
	w.refuse(platform.PutSecondary{Name: "copier", Addresses: []netip.Addr{netip.MustParseAddr("203.0.113.77")}}, apply.KindConflict, "delegated", "add another secondary")
	w.must(platform.RemoveSecondary{Name: "copier"})
	if got := addresses(); len(got) != 1 {
		t.Errorf("it leaves, and resolvers get %q", got)
	}
}

// A secondary that has not copied a zone yet may say that a name in it doesn't exist: it has the zone above it, or the zone
// as another tenant had it.
func TestFirstKeyOfADelegatedDomainWaitsForSecondaries(t *testing.T) {
	w := unverified(t)
	addCopier(w)
	signs := func(id ID) int {
		ring := w.domain(id).Ring()
		return len(slices.DeleteFunc(ring.Keys, func(k keys.Key) bool { return k.Stage != keys.Active }))
	}
	begins := func(id ID, when string) {
		t.Helper()
		w.requireState(id, DomainVerified)
		if signs(id) != 0 {
			t.Errorf("%s: a key signs, and no secondary was asked for it", when)
		}
		w.later(1) // what the servers said before does not count
		w.confirm(id)
		w.later(keys.UniquePublishInterval) // a second key waits for caches
		w.dueAll()
		if signs(id) != 1 {
			t.Errorf("%s: all answer, and %d keys sign", when, signs(id))
		}
	}
	first, below, other := tok(1), tok(2), tok(3)
	w.must(domainOf(first, "send.customer.test", zone.ModeDelegated, "acme"))
	w.prove(first)
	begins(first, "the customer delegated")
	w.must(domainOf(below, "x.send.customer.test", zone.ModeDelegated, "acme"))
	begins(below, "authd answers the zone above")
	w.who.Reason = "test"
	w.must(DeleteDomain{ID: below, Immediate: true})
	w.must(domainOf(other, "send.customer.test", zone.ModeDelegated, "zeta"))
	w.prove(other)
	begins(other, "another tenant had the zone")
	w.requireState(first, DomainLost)
	w.prove(first)
	begins(first, "it is back")
}

// Somebody else had the zone meanwhile, and mail servers still have the key.
func TestAKeyThatSignedEndsWhenItsZoneComesBack(t *testing.T) {
	w := unverified(t)
	id, other := tok(1), tok(2)
	w.must(domainOf(id, "send.customer.test", zone.ModeDelegated, "acme"))
	w.prove(id)
	old, _ := w.domain(id).Ring().ActiveKey(keys.RSA2048)
	addCopier(w)
	w.must(start1(RotationSpec{Scope: RotationScope{Tenant: "acme"}, Total: 1}))
	if r := w.advance(); r.Waiting != 1 {
		t.Fatalf("%+v", r)
	}
	w.must(domainOf(other, "send.customer.test", zone.ModeDelegated, "zeta"))
	w.prove(other)
	w.requireState(id, DomainLost)
	w.later(5)
	w.prove(id)
	ring := w.domain(id).Ring()
	if k, _ := ring.KeyByID(old.ID); k.Stage != keys.Revoked {
		t.Errorf("the zone is back, and the key that signed is %s", k.Stage)
	}
	if k, ok := ring.ActiveKey(keys.RSA2048); ok {
		t.Errorf("%s signs, and no secondary was asked for it", k.Selector)
	}
	if r := w.rotation(); r.Waiting != 0 {
		t.Errorf("%d domains wait for a key that another replaced", r.Waiting)
	}
	w.later(1)
	w.confirm(id)
	w.later(keys.UniquePublishInterval)
	w.dueAll()
	if k, ok := w.domain(id).Ring().ActiveKey(keys.RSA2048); !ok || k.ID == old.ID {
		t.Errorf("all answer, and %d signs (%t)", k.ID, ok)
	}
	checkMachine(t, w.m)
}

// The leader may have asked the servers for a key just before the customer delegated: no zone had it then.
func TestConfirmationFromBeforeTheDelegationIsRefused(t *testing.T) {
	w := unverified(t)
	addCopier(w)
	id := tok(1)
	w.must(domainOf(id, "send.customer.test", zone.ModeDelegated, "acme"))
	var underWay []StepKey
	for _, p := range w.domain(id).Ring().PlannedSteps(w.m.Policy(w.domain(id))) {
		if p.Kind == keys.StepConfirm {
			underWay = append(underWay, StepKey{Domain: id, Step: p.Step})
		}
	}
	if len(underWay) == 0 {
		t.Fatal("no key waits")
	}
	w.prove(id)
	for _, c := range underWay {
		w.refuse(c, apply.KindStale, "key")
	}
}

func TestSerialsOfDelegatedZonesPassThoseOfALostCluster(t *testing.T) {
	w := newWorld(t)
	addCopier(w)
	w.must(domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"))
	backup := w.m
	for range 3 {
		pool := spec()
		pool.SPF = []string{"ip4:198.51.100." + strconv.Itoa(int(w.m.Index()))}
		w.must(platform.PutPool{ID: "default", Spec: pool})
	}
	w.must(domainOf(tok(2), "send.other.test", zone.ModeDelegated, "acme"))
	lost, _, _ := w.m.DelegatedZone(name("send.customer.test"))
	empty := State{t: new(tables)}
	next := succeed(t, backup, empty, empty)
	now, _, _ := next.DelegatedZone(name("send.customer.test"))
	if int32(serialIn(now)-serialIn(lost)) <= 0 || int32(next.PlatformConfig().CatalogSerial()-w.m.PlatformConfig().CatalogSerial()) <= 0 {
		t.Errorf("the zone's serial went from %d to %d, the catalog's from %d to %d", serialIn(lost), serialIn(now), w.m.PlatformConfig().CatalogSerial(), next.PlatformConfig().CatalogSerial())
	}
}

func serialIn(soa zone.RRset) uint32 {
	const numbers = 20 // octets behind the names
	return binary.BigEndian.Uint32(soa.Data[0][len(soa.Data[0])-numbers:])
}

// A secondary copies each zone again whose serial rises. So that of a pool's zones rises only with what DNS answers.
func TestZonesOfAPoolChangeWithItsAnswersAlone(t *testing.T) {
	w := newWorld(t)
	s := spec()
	s.Tenants = []string{"acme"}
	w.must(platform.PutPool{ID: "default", Spec: s})
	other := spec()
	w.must(platform.PutPool{ID: "other", Spec: other})
	for n := range uint64(3) {
		w.must(domainOf(tok(n+1), fmt.Sprintf("send.customer%d.test", n), zone.ModeDelegated, "acme"))
	}
	slower := s
	slower.Policy.MaxRetireInterval += time.Hour
	slower.Tenants = []string{"acme", "zeta"}
	moved := slower
	moved.SPF = []string{"ip4:198.51.100.0/24"}
	other.SPF = moved.SPF
	for _, c := range []struct {
		what    string
		command Command
		changed int
	}{
		{"another tenant is admitted", platform.SetPoolTenant{Pool: "default", Tenant: "zeta"}, 0},
		{"keys retire later", platform.PutPool{ID: "default", Spec: slower}, 0},
		{"another pool has other addresses", platform.PutPool{ID: "other", Spec: other}, 0},
		{"the pool has other addresses", platform.PutPool{ID: "default", Spec: moved}, 3},
	} {
		before := w.m
		w.later(60)
		w.must(c.command)
		if list := w.m.DelegatedZonesChangedSince(before); len(list) != c.changed {
			t.Errorf("%s: %d of 3 zones are to be copied again, want %d", c.what, len(list), c.changed)
		}
	}
}
