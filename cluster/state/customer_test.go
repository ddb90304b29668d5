package state

import (
	"slices"
	"strings"
	"testing"

	"authd/cluster/state/accounts"
	"authd/cluster/state/apply"
	"authd/cluster/state/platform"
	"authd/keys"
	"authd/zone"
)

func (w *world) requireNames(id ID, want CustomerNames) {
	w.t.Helper()
	if got := w.domain(id).Names; !slices.Equal(got.list(), want.list()) {
		w.t.Errorf("the customer adds %v, want %v", got, want)
	}
}

func TestNamesComeFromTheBrandThePoolOrTheRequest(t *testing.T) {
	w := unverified(t)
	two := spec()
	two.Names = platform.NamePattern{DKIM: "s{n}.mail", Bounce: "rp"}
	w.must(platform.PutPool{ID: "two", Spec: two})
	add := func(n uint64, domain string, edit func(*AddDomain)) ID {
		c := domainOf(tok(n), domain, zone.ModeCNAME, "acme")
		edit(&c)
		w.must(c)
		return c.ID
	}
	brand := add(1, "a.test", func(*AddDomain) {})
	w.requireNames(brand, CustomerNames{[]string{"acme1-wjkd", "acme2-wjkd", "acme3-wjkd"}, "acme-bounce-wjkd", "links-wjkd"})
	pool := add(2, "b.test", func(c *AddDomain) { c.Pool = "two" })
	w.requireNames(pool, CustomerNames{[]string{"s1.mail-sqld", "s2.mail-sqld", "s3.mail-sqld"}, "rp-sqld", "links-sqld"})
	asked := add(3, "c.test", func(c *AddDomain) { c.Names = CustomerNames{DKIM: []string{"s1", "s2"}, Bounce: "em77"} })
	w.requireNames(asked, CustomerNames{[]string{"s1", "s2"}, "em77", "links-27t3"})
	if d := w.domain(asked); d.SlotCount() != 2 || d.ObservedCount() != 4 {
		t.Errorf("%d slots, %d records to check", d.SlotCount(), d.ObservedCount())
	}
	w.must(SetSettings{Settings: Settings{ClusterID: "test"}})
	w.requireNames(add(4, "d.test", func(*AddDomain) {}), CustomerNames{[]string{"p-dns1-bpjg", "p-dns2-bpjg", "p-dns3-bpjg"}, "p-dns-bounce-bpjg", "links-bpjg"})
	w.checkIndexes()
}

func TestTwoAlgorithmsHaveSlotsAndNamesOfTheirOwn(t *testing.T) {
	w := unverified(t)
	both := spec()
	both.Policy.Algorithms = append(both.Policy.Algorithms, keys.Ed25519)
	w.must(platform.PutPool{ID: "both", Spec: both})
	c := domainOf(tok(1), "customer.test", zone.ModeCNAME, "acme")
	c.Pool, c.Standby = "both", nil
	c.Active = append(c.Active, keys.Material{Algorithm: keys.Ed25519, ID: 2, Payload: "v=DKIM1; k=ed25519; p=E", Sealed: []byte("sealed")})
	w.must(c)
	d := w.domain(tok(1))
	w.requireNames(d.ID, CustomerNames{[]string{"acme1-cxas", "acme2-cxas", "acme3-cxas", "acme-ed1-cxas", "acme-ed2-cxas", "acme-ed3-cxas"}, "acme-bounce-cxas", "links-cxas"})
	for _, k := range d.Ring().Keys {
		want := map[keys.Algorithm]string{keys.RSA2048: "acme1-cxas", keys.Ed25519: "acme-ed1-cxas"}[k.Algorithm]
		if got := d.Selector(k); got != want {
			t.Errorf("the key of %s has the selector %s, want %s", k.Algorithm, got, want)
		}
	}
	w.must(w.seen(d.ID, StatusMissing, StatusMissing, StatusMissing, StatusFound, StatusMissing, StatusMissing, StatusMissing, StatusMissing))
	if d = w.domain(tok(1)); d.State != DomainVerified || !d.IsVerifiable() || d.Ring().Observed.NumSlots != 3 {
		t.Errorf("%s, verifiable: %t", d.State, d.IsVerifiable())
	}
}

// Two accounts have the same customer, or a stranger claims the name. Nobody's records ever change for that.
func TestEachAccountHasNamesOfItsOwn(t *testing.T) {
	w := unverified(t)
	w.must(domainOf(tok(1), "customer.test", zone.ModeCNAME, "zeta"))
	w.must(domainOf(tok(2), "customer.test", zone.ModeCNAME, "acme"))
	first, second := w.domain(tok(1)).Names, w.domain(tok(2)).Names
	for _, n := range first.list() {
		if slices.Contains(second.list(), n) {
			t.Errorf("both accounts have the name %s", n)
		}
	}
	w.prove(tok(2))
	w.prove(tok(1))
	w.requireNames(tok(1), first)
	w.requireNames(tok(2), second)
	w.checkIndexes()

	c := domainOf(tok(4), "customer.test", zone.ModeCNAME, "fourth")
	w.must(accounts.AddTenant{ID: "fourth"})
	c.Names = CustomerNames{Bounce: second.Bounce}
	w.refuse(c, apply.KindConflict, "names", tok(2).String(), second.Bounce, "choose another")
}

// A stranger adds the victim's domain with the names that the victim's DNS has had for years. It proves nothing, so the
// victim can still move in with these names.
func TestNamesOfDomainsThatProveNothingAreFree(t *testing.T) {
	w := unverified(t)
	names := CustomerNames{DKIM: []string{"s1", "s2", "s3"}, Bounce: "em77", Tracking: "go"}
	stranger, victim := domainOf(tok(1), "customer.test", zone.ModeCNAME, "zeta"), domainOf(tok(2), "customer.test", zone.ModeCNAME, "acme")
	stranger.Names, victim.Names = names, names
	w.must(stranger)
	w.must(victim)
	w.requireNames(tok(2), names)
	w.prove(tok(2))
	w.must(accounts.AddTenant{ID: "third"})
	late := domainOf(tok(3), "customer.test", zone.ModeCNAME, "third")
	late.Names = CustomerNames{Bounce: "em77"}
	w.refuse(late, apply.KindConflict, "names", "em77", "choose another")
	w.checkIndexes()
}

func TestBadNamesAreRefused(t *testing.T) {
	w := unverified(t)
	for _, c := range []struct {
		names CustomerNames
		field string
		says  string
	}{
		{CustomerNames{DKIM: []string{"a", "b", "c", "d"}}, "names.dkim", "2 or 3"},
		{CustomerNames{DKIM: []string{"a"}}, "names.dkim", "2 or 3"},
		{CustomerNames{DKIM: []string{"a", "b", "a"}}, "names", "twice"},
		{CustomerNames{DKIM: []string{"a", "b c"}}, "names.dkim[1]", "b c"},
		{CustomerNames{DKIM: []string{"a", ""}}, "names.dkim[1]", "no selector"},
		{CustomerNames{Bounce: "a.b"}, "names.bounce", "one label"},
		{CustomerNames{Tracking: "_x"}, "names.click", "one label"},
		{CustomerNames{Bounce: "links", Tracking: "links"}, "names", "twice"},
	} {
		add := domainOf(tok(1), "customer.test", zone.ModeCNAME, "acme")
		add.Names = c.names
		w.refuse(add, apply.KindInvalid, c.field, c.says)
	}
	delegated := domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme")
	delegated.Names.Bounce = "rp"
	w.refuse(delegated, apply.KindInvalid, "names", "cname")
	for _, c := range []struct {
		pattern platform.NamePattern
		field   string
	}{
		{platform.NamePattern{DKIM: "s"}, "names.dkim"}, {platform.NamePattern{DKIM: "{n}{n}"}, "names.dkim"}, {platform.NamePattern{DKIM: "-{n}"}, "names.dkim"},
		{platform.NamePattern{Bounce: "a.b"}, "names.bounce"}, {platform.NamePattern{Tracking: "*"}, "names.click"},
	} {
		pool := spec()
		pool.Names = c.pattern
		w.refuse(platform.PutPool{ID: "odd", Spec: pool}, apply.KindInvalid, c.field)
	}
}

// A name that does not fit is refused when the domain is added, not when the customer adds it.
func TestNamesThatDoNotFitAreRefused(t *testing.T) {
	w := unverified(t)
	long := strings.Repeat(strings.Repeat("x", 59)+".", 4) + "test"
	w.refuse(domainOf(tok(1), long, zone.ModeCNAME, "acme"), apply.KindInvalid, "domain", "too long")
}

func TestNamesChangeUntilTheDomainIsFirstVerified(t *testing.T) {
	w := unverified(t)
	w.must(domainOf(tok(1), "customer.test", zone.ModeCNAME, "acme"))
	w.must(domainOf(tok(2), "customer.test", zone.ModeCNAME, "zeta"))
	w.must(w.seen(tok(1), StatusMissing))
	w.must(PatchDomain{ID: tok(1), Names: &CustomerNames{DKIM: []string{"x1", "x2", "x3"}, Tracking: "go"}})
	w.requireNames(tok(1), CustomerNames{[]string{"x1", "x2", "x3"}, "acme-bounce-cxas", "go"})
	w.refuse(PatchDomain{ID: tok(1), Names: &CustomerNames{DKIM: []string{"x1", "x2"}}}, apply.KindInvalid, "names.dkim", "want 3")
	w.prove(tok(1))
	w.refuse(PatchDomain{ID: tok(2), Names: &CustomerNames{Tracking: "go"}}, apply.KindConflict, "names", tok(1).String())
	w.refuse(PatchDomain{ID: tok(1), Names: &CustomerNames{Tracking: "links"}}, apply.KindConflict, "names", "stay")
	w.must(w.seen(tok(1), StatusMissing))
	w.refuse(PatchDomain{ID: tok(1), Names: &CustomerNames{Tracking: "links"}}, apply.KindConflict, "names", "stay")
}

func TestOnePlatformZoneIsEnough(t *testing.T) {
	w := unverified(t)
	w.must(platform.RemoveZone{Apex: name("p-dns.example")})
	w.must(domainOf(tok(1), "customer.test", zone.ModeCNAME, "acme"))
	for _, r := range w.domain(tok(1)).CustomerRecords() {
		if !r.Target.In(name("p-dns.test")) {
			t.Errorf("%s leads to %s", r.Owner, r.Target)
		}
	}
	// More than two are of no use to a customer who adds five records.
	for _, apex := range []string{"p-dns.example", "third.test"} {
		w.must(platform.PutZone{Apex: name(apex), Contact: name("hostmaster.p-dns.test"), Internal: false})
	}
	w.must(domainOf(tok(2), "other.test", zone.ModeCNAME, "acme"))
	var numbers []uint32
	for _, k := range w.domain(tok(2)).Targets.Keys {
		numbers = append(numbers, k.Platform)
	}
	if !slices.Equal(numbers, []uint32{1, 3, 1}) {
		t.Errorf("the slots are in the zones %v", numbers)
	}
}

// An import brings a customer whose records have stood for years.
func TestDomainInUseIsVerifiedFromTheStart(t *testing.T) {
	w := unverified(t)
	live := domainOf(tok(1), "send.customer.test", zone.ModeCNAME, "acme")
	live.AlreadyInUse = true
	w.must(live)
	d := w.domain(tok(1))
	if d.State != DomainVerified || !d.IsVerifiable() || d.SigningScope() != d.Name || d.Observed[1] != (ObservedRecord{}) {
		t.Errorf("%+v", d)
	}
	third := domainOf(tok(2), "send.customer2.test", zone.ModeCNAME, "acme")
	third.AlreadyInUse, third.Active[0].Selector, third.SigningScope = true, "k3", name("customer2.test")
	w.must(third)
	if d := w.domain(tok(2)); !d.IsVerifiable() || d.SigningScope() != name("customer2.test") || d.Observed[0] != (ObservedRecord{}) {
		t.Errorf("%+v", d)
	}
	odd := domainOf(tok(3), "send.customer3.test", zone.ModeCNAME, "acme")
	odd.AlreadyInUse, odd.SigningScope = true, name("customer2.test")
	w.refuse(odd, apply.KindInvalid, "signs_up_to", "customer2.test")
	odd.SigningScope, odd.Active, odd.Standby = "", nil, nil
	w.refuse(odd, apply.KindInvalid, "live", "key")
	w.checkIndexes()
}

// A domain that is in use takes its zone from one that was lost.
func TestDomainInUseTakesTheZoneOfALostOne(t *testing.T) {
	w := unverified(t)
	old := w.claim(1, "send.customer.test", "acme")
	w.prove(old)
	w.must(w.seen(old, StatusMissing))
	live := domainOf(tok(2), "send.customer.test", zone.ModeDelegated, "zeta")
	live.AlreadyInUse = true
	w.refuse(live, apply.KindConflict, "domain", old.String())
	w.later(lostAfter)
	w.must(w.seen(old, StatusMissing))
	w.must(live)
	if _, ok := w.served(old, "send.customer.test", zone.TypeMX); ok || w.domain(old).VerifiedAt != 0 {
		t.Error("two domains answer one zone")
	}
	w.checkIndexes()
}

// A customer's k2 may be the first slot's name. Then k2 is that key, for everybody.
func TestKeyIsFoundByTheSelectorThatSignersUse(t *testing.T) {
	w := newWorld(t)
	c := domainOf(tok(1), "customer.test", zone.ModeCNAME, "acme")
	c.Names.DKIM = []string{"k2", "k3", "k1"}
	w.must(c)
	w.must(RevokeKey{Domain: tok(1), Selector: "k3"})
	ring := w.domain(tok(1)).Ring()
	if k, ok := ring.KeyBySelector("k2"); !ok || k.Stage != keys.Revoked {
		t.Errorf("the key in the second slot is %s", k.Stage)
	}
	w.refuse(RevokeKey{Domain: tok(1), Selector: "k2"}, apply.KindTooEarly, "selector", `"k2"`) // it signs
}

// An import of many customers does not wait for their keys.
func TestDomainWithoutKeysGetsThemAndSigns(t *testing.T) {
	for _, mode := range []zone.Mode{zone.ModeCNAME, zone.ModeDelegated} {
		w := unverified(t)
		c := domainOf(tok(1), "send.customer.test", mode, "acme")
		c.Active, c.Standby = nil, nil
		w.must(c)
		w.prove(tok(1))
		if d := w.domain(tok(1)); d.State != DomainVerified || d.IsVerifiable() {
			t.Errorf("%s, verifiable: %t", d.State, d.IsVerifiable())
		}
		w.checkIndexes()
		w.runDue()
		if d := w.domain(tok(1)); !d.IsVerifiable() {
			t.Errorf("in mode %d its keys are %+v", mode, d.Ring().Keys)
		}
		w.checkIndexes()
	}
}
