package state

import (
	"bytes"
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"authd/cluster/state/cow"
	"authd/zone"
)

// checkIndexes compares what the machine keeps with what follows from its snapshot,
// and the index of queries with one filled anew.
func (w *world) checkIndexes() {
	w.t.Helper()
	checkMachine(w.t, w.m)
}

func checkMachine(t failer, m State) {
	t.Helper()
	written := snapshot(t, m)
	again, err := ReadSnapshot(bytes.NewReader(written))
	if err != nil {
		t.Fatalf("its snapshot does not read: %v", err)
	}
	if !bytes.Equal(snapshot(t, again), written) {
		t.Fatal("the snapshot of the snapshot differs")
	}
	loaded, err := LoadSnapshot(bytes.NewReader(written), State{})
	if err != nil {
		t.Fatalf("its snapshot does not load: %v", err)
	}
	near, err := LoadSnapshot(bytes.NewReader(written), m)
	if err != nil {
		t.Fatalf("its snapshot does not load beside it: %v", err)
	}
	for _, other := range []State{again, loaded, near} {
		compareMachines(t, m, other)
	}
	checkOwners(t, m)
	checkRotations(t, m)
	checkStates(t, m)
	checkSigners(t, m)
}

// checkSigners finds out by the rules, for the names of all domains and those around them, who signs.
func checkSigners(t failer, m State) {
	t.Helper()
	var all []*Domain
	senders := map[string]Sender{"": AnySender(), "nobody at all": {}}
	from := make(map[zone.Name]bool)
	for d := range m.Domains(ID{}) {
		all = append(all, d)
		senders[d.Tenant] = TenantSender(d.Tenant)
		senders["pool "+d.Pool] = Sender{AnyTenant: true, Pools: []string{d.Pool}}
		if below, err := d.Name.Child("below"); err == nil {
			from[below] = true
		}
		for n := d.Name; n != zone.Root; n = n.Parent() {
			from[n] = true
		}
	}
	for n := range from {
		for who, sender := range senders {
			want, why := signerByTheRules(m, all, n, sender)
			got, gotWhy := m.SigningDomainFor(n, sender)
			if why != gotWhy || (want == nil) != (got == nil) || want != nil && want.ID != got.ID {
				t.Fatalf("%s signs for %s, sent by %q (%d), want %s (%d)", idOfAny(got), n, who, gotWhy, idOfAny(want), why)
			}
		}
	}
}

func idOfAny(d *Domain) string {
	if d == nil {
		return "nobody"
	}
	return d.ID.String()
}

// signerByTheRules is SignerFor without an index.
func signerByTheRules(m State, all []*Domain, from zone.Name, s Sender) (best *Domain, why UnsignedReason) {
	var above, below []*Domain // the domains of the senders that sign for the name
	silenced, silencedBelow := false, false
	for _, d := range all {
		if !s.AnyTenant && s.Tenant != d.Tenant {
			continue
		}
		allowed := s.AnyPool || slices.Contains(s.Pools, d.Pool)
		reaches := d.Name != from && d.Name.In(from) && d.VerifiedAt != 0 && d.ScopeLabels != 0 && from.NumLabels() >= int(d.ScopeLabels) && from.NumLabels() >= int(d.ScopeLimitLabels)
		tenant, _ := m.Accounts().Tenant(d.Tenant)
		switch proven := d.State == DomainVerified || d.State == DomainDegraded; {
		case tenant.Suspended:
			silenced = silenced || proven && from.In(d.Name)
			silencedBelow = silencedBelow || proven && reaches
		case !allowed:
		case proven && from.In(d.Name):
			above = append(above, d)
		case proven && reaches:
			below = append(below, d)
		case d.State == DomainPending || d.State == DomainLost:
			for n := from; n != zone.Root; n = n.Parent() {
				if d.Name.In(n) && (d.Name == n || n.In(d.ExpectedSigningScope(d.RegisteredDomain))) {
					why = UnsignedAwaitingRecords
				}
			}
		}
	}
	if silenced {
		return nil, UnsignedSuspended
	}
	if !silencedBelow {
		above = append(above, below...)
	}
	slices.SortStableFunc(above, func(a, b *Domain) int {
		return cmp.Or(slices.Compare(rankOf(a, from), rankOf(b, from)), cmp.Compare(a.ID.key(), b.ID.key()))
	})
	if len(above) > 0 {
		return above[0], UnsignedNoDomain
	}
	return nil, why
}

// rankOf has the smallest first: a key that receivers find, the closest name, verified first.
func rankOf(d *Domain, from zone.Name) []int64 {
	unseen, apart := int64(1), int64(d.Name.NumLabels()-from.NumLabels())
	if d.IsVerifiable() {
		unseen = 0
	}
	return []int64{unseen, max(apart, -apart), d.VerifiedAt}
}

// checkStates counts the domains in each state and those that wait for records, and lists the names
// above domains that these sign for.
func checkStates(t failer, m State) {
	t.Helper()
	var states [DomainLost + 1]int
	waiting, above := make(map[ID]int64), make(map[string]bool)
	answers := make(map[zone.Name]ID)
	for d := range m.Domains(ID{}) {
		states[d.State]++
		switch d.State {
		case DomainPending:
			waiting[d.ID] = d.DeleteAt - pendingFor
		case DomainLost:
			waiting[d.ID] = d.CreatedAt
			for _, s := range d.proofs() {
				waiting[d.ID] = max(waiting[d.ID], s.Since)
			}
		}
		for n := d.Name.Parent(); n != zone.Root; n = n.Parent() {
			if d.SignsFor(n) {
				above[nameKey(n, d.ID)] = true
			}
		}
		if ends := d.State == DomainPending || d.State == DomainDeleting; (d.DeleteAt != 0) != ends || (d.DeletingSince != 0) != (d.State == DomainDeleting) {
			t.Fatalf("domain %s is %s since %d, gone at %d", d.ID, d.State, d.DeletingSince, d.DeleteAt)
		}
		if signs := d.State == DomainVerified || d.State == DomainDegraded; signs && d.VerifiedAt == 0 || d.State == DomainPending && d.VerifiedAt != 0 {
			t.Fatalf("domain %s is %s, verified at %d", d.ID, d.State, d.VerifiedAt)
		}
		if d.Mode == zone.ModeDelegated && d.VerifiedAt != 0 {
			if other, ok := answers[d.Name]; ok {
				t.Fatalf("domains %s and %s both answer %s", other, d.ID, d.Name)
			}
			answers[d.Name] = d.ID
		}
	}
	for s, want := range states {
		if got := m.StateCount(DomainState(s)); got != want {
			t.Fatalf("%d domains are %s, %d are counted", want, DomainState(s), got)
		}
	}
	last := int64(0)
	for w := range m.WaitingDomains(WaitingDomain{}) {
		if since, ok := waiting[w.Domain]; !ok || since != w.Since || since < last {
			t.Fatalf("domain %s waits since %d by the index, after one since %d; by its state since %d", w.Domain, w.Since, last, since)
		}
		delete(waiting, w.Domain)
		last = w.Since
	}
	if len(waiting) > 0 {
		t.Fatalf("not in the index of waiting domains: %v", waiting)
	}
	m.tables().indexes[bySigned].Scan(func(pair string, _ struct{}) bool {
		if !above[pair] {
			t.Fatalf("by the index %s signs for %q", idIn(pair), pair)
		}
		delete(above, pair)
		return true
	})
	for pair := range above {
		t.Fatalf("the index does not say that %s signs for %q", idIn(pair), pair)
	}
}

// compareMachines holds all that the second keeps to what the first does.
func compareMachines(t failer, m, again State) {
	t.Helper()
	a, b := m.tables(), again.tables()
	for _, c := range []struct{ what, kept, follows string }{
		{"indexes", dumpIndexes(a), dumpIndexes(b)},
		{"groups", fmt.Sprint(a.groups), fmt.Sprint(b.groups)},
		{"keys", a.keys.dump(), b.keys.dump()},
		{"sealed", fmt.Sprint(a.sealed), fmt.Sprint(b.sealed)},
		{"access hashes", tokensByHash(a), tokensByHash(b)},
		{"domains", dump(&a.domains), dump(&b.domains)},
		{"counts", counts(a), counts(b)},
	} {
		if c.kept != c.follows {
			t.Fatalf("index %s is\n%s\nbut what follows from the objects is\n%s", c.what, c.kept, c.follows)
		}
	}
	if diff := filled(m).Diff(filled(again)); diff != nil {
		t.Fatalf("answers differ after reading the snapshot: %s", strings.Join(diff[:min(len(diff), 5)], "\n"))
	}
}

// checkRotations counts again what rotations say of their domains.
func checkRotations(t failer, m State) {
	t.Helper()
	waiting, refilling, needs := map[uint32]uint32{}, map[uint32]uint32{}, map[uint32]uint32{}
	for d := range m.Domains(ID{}) {
		ring := d.Ring()
		if waitsForCustomer(ring) {
			needs[ring.BulkRotation]++
		}
		switch partOf(ring) {
		case partWaits:
			waiting[ring.BulkRotation]++
		case partRefills:
			refilling[ring.BulkRotation]++
		}
	}
	for r := range m.Rotations().All() {
		if r.NeedsRecord != needs[r.Number] {
			t.Fatalf("rotation %d says %d domains wait for their customers, but it is %d", r.Number, r.NeedsRecord, needs[r.Number])
		}
		if r.Waiting != waiting[r.Number] || r.Refilling != refilling[r.Number] {
			t.Fatalf("rotation %d says %d wait and %d lack a standby, but it is %d and %d", r.Number, r.Waiting, r.Refilling, waiting[r.Number], refilling[r.Number])
		}
		if r.Started != r.Waiting+r.Switched+r.Skipped+r.Dropped {
			t.Fatalf("rotation %d began with %d domains, but %d wait, %d switched, %d were skipped, %d dropped", r.Number, r.Started, r.Waiting, r.Switched, r.Skipped, r.Dropped)
		}
		// A planned rotation ends without the domains that wait for their customers: see Rotation.Held.
		if r.State == RotationDone && r.Emergency && r.Waiting > 0 && !r.RollingBack {
			t.Fatalf("emergency %d is done, but %d domains wait", r.Number, r.Waiting)
		}
	}
}

func dump[K ~string | ~uint32, V any](m *cow.Table[K, V]) string {
	var b strings.Builder
	m.Scan(func(k K, v V) bool {
		fmt.Fprintf(&b, "%q %q\n", fmt.Sprint(k), fmt.Sprint(v))
		return true
	})
	return b.String()
}

// dump lists the pairs of hash and domain.
func (x *keyIndex) dump() string {
	var list []string
	x.shards.Scan(func(number uint32, shard string) bool {
		for ; shard != ""; shard = shard[keyEntrySize:] {
			list = append(list, fmt.Sprintf("%04x%x", number/(cow.ArraySize>>16), shard[:keyEntrySize]))
		}
		return true
	})
	x.shared.Scan(func(key string, _ struct{}) bool {
		list = append(list, fmt.Sprintf("%x", key))
		return true
	})
	slices.Sort(list)
	return strings.Join(list, "\n")
}

func dumpIndexes(t *tables) string {
	var b strings.Builder
	for i := range t.indexes {
		fmt.Fprintln(&b, "index", i, dump(&t.indexes[i].Table))
	}
	return b.String()
}

func tokensByHash(t *tables) (found string) {
	for token := range t.accounts.Tokens() {
		if same, ok := t.accounts.TokenByHash(token.Hash); ok {
			found += same.ID + " "
		}
	}
	return found
}

func counts(t *tables) string {
	var b strings.Builder
	uses := func(of any, field string) int64 { return reflect.ValueOf(of).Elem().FieldByName(field).Int() }
	for p := range t.zones.Pools() {
		fmt.Fprintln(&b, "pool", p.ID, p.DomainCount(), uses(p, "slots"))
	}
	for s := range t.zones.NameServers() {
		fmt.Fprintln(&b, "server", s.Label, uses(s, "domains"))
	}
	for e := range t.accounts.Tenants("") {
		fmt.Fprintln(&b, "tenant", e.ID, e.DomainCount, e.UnprovenCount, e.ExcessBytes)
	}
	t.vendors.Scan(func(k uint32, v *Vendor) bool { fmt.Fprintln(&b, "vendor", k, v.DomainCounts); return true })
	for p := range t.zones.AllZones() {
		fmt.Fprintln(&b, "platform", p.Number, p.DomainCount())
	}
	return b.String()
}

func filled(m State) *zone.Index { return m.BuildIndex() }

// checkOwners holds the namespace to its rule: every subtree has one owner.
func checkOwners(t failer, m State) {
	t.Helper()
	type owned struct {
		name   zone.Name
		tenant string
	}
	var all []owned
	for d := range m.Domains(ID{}) {
		if d.owns() {
			all = append(all, owned{d.Name, d.Tenant})
		}
	}
	slices.SortFunc(all, func(a, b owned) int { return strings.Compare(a.name.SortKey(), b.name.SortKey()) })
	for i, a := range all {
		for _, b := range all[i+1:] {
			if !b.name.In(a.name) {
				break
			}
			if a.name == b.name || a.tenant != b.tenant {
				t.Fatalf("%s of %s and %s of %s are both proven", a.name, a.tenant, b.name, b.tenant)
			}
		}
	}
}

// SignsFor says whether the domain may sign a message From: a name, by the customer's DNS.
func (d *Domain) SignsFor(from zone.Name) bool {
	return from.In(d.Name) || d.Name.In(from) && from.In(d.SigningScope())
}
