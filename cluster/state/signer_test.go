package state

import (
	"fmt"
	"strings"
	"testing"

	"authd/cluster/state/accounts"
	"authd/cluster/state/apply"
	"authd/cluster/state/platform"
	"authd/zone"
)

// domainAt adds a domain that its customer's DNS leads to, and that may sign up to a name.
func (w *world) domainAt(n uint64, domain, tenant, upTo string) ID {
	w.t.Helper()
	id := tok(n)
	w.must(domainOf(id, domain, zone.ModeCNAME, tenant))
	dnsCheck := w.seen(id)
	dnsCheck.ScopeLabels = uint8(name(upTo).NumLabels())
	w.must(dnsCheck)
	w.later(1)
	return id
}

// requireSigner checks whose key signs a message From: a name; the zero ID: nobody's.
func (w *world) requireSigner(from string, s Sender, want ID) {
	w.t.Helper()
	got, _ := w.m.SigningDomainFor(name(from), s)
	if got == nil && want != (ID{}) || got != nil && got.ID != want {
		w.t.Errorf("From: %s by %v: %s signs, want %s", from, s, idOfAny(got), want)
	}
}

// requireUnsigned checks why nobody signs a message From: a name.
func (w *world) requireUnsigned(from string, s Sender, want UnsignedReason) {
	w.t.Helper()
	if got, why := w.m.SigningDomainFor(name(from), s); got != nil || why != want {
		w.t.Errorf("From: %s by %v: %s signs, because of %d; want nobody and %d", from, s, idOfAny(got), why, want)
	}
}

func by(tenant string) Sender { return TenantSender(tenant) }

func TestDomainSignsBelowItsNameAndAboveAsFarAsItsZoneReaches(t *testing.T) {
	w := unverified(t)
	id := w.domainAt(1, "mail.physics.uni.test", "acme", "physics.uni.test")
	for from, signs := range map[string]bool{
		"mail.physics.uni.test": true, "x.y.mail.physics.uni.test": true, "physics.uni.test": true,
		"uni.test": false, "test": false, "other.physics.uni.test": false, "ail.physics.uni.test": false, "physics.other.test": false,
	} {
		want := ID{}
		if signs {
			want = id
		}
		w.requireSigner(from, by("acme"), want)
	}
	if top := w.domain(id).SigningScope(); top != name("physics.uni.test") {
		t.Errorf("it signs up to %s", top)
	}
}

// Nobody can raise what the customer's DNS allows, and the tenant can lower it.
func TestTenantLowersHowFarItsDomainSignsAndNeverRaisesIt(t *testing.T) {
	w := unverified(t)
	id := w.domainAt(1, "a.b.c.customer.test", "acme", "c.customer.test")
	limit := func(top zone.Name) { w.must(PatchDomain{ID: id, SigningScope: &top}) }
	for _, c := range []struct{ limit, want string }{
		{"b.c.customer.test", "b.c.customer.test"}, {"a.b.c.customer.test", "a.b.c.customer.test"},
		{"customer.test", "c.customer.test"}, {"", "c.customer.test"},
	} {
		top := zone.Name("")
		if c.limit != "" {
			top = name(c.limit)
		}
		limit(top)
		if got := w.domain(id).SigningScope(); got != name(c.want) {
			t.Errorf("limited to %q it signs up to %s, want %s", c.limit, got, c.want)
		}
		w.checkIndexes()
	}
	other := name("d.customer.test")
	w.refuse(PatchDomain{ID: id, SigningScope: &other}, apply.KindInvalid, "signs_up_to", "d.customer.test")
	below := name("x.a.b.c.customer.test")
	w.refuse(PatchDomain{ID: id, SigningScope: &below}, apply.KindInvalid, "signs_up_to")
	// A DNS check finds a zone cut that is new.
	dnsCheck := w.seen(id)
	dnsCheck.ScopeLabels = 4
	w.must(dnsCheck)
	w.requireSigner("c.customer.test", by("acme"), ID{})
	w.checkIndexes()
}

// A mail server refuses a message that nobody will ever sign, and delays one that waits for the customer's records.
func TestMailWaitsForTheRecordsOfADomainAndForNothingElse(t *testing.T) {
	w := unverified(t)
	w.must(domainOf(tok(1), "customer.test", zone.ModeCNAME, "acme"))
	w.requireUnsigned("customer.test", by("acme"), UnsignedAwaitingRecords)
	w.requireUnsigned("below.customer.test", by("acme"), UnsignedAwaitingRecords)
	w.requireUnsigned("customer.test", by("zeta"), UnsignedNoDomain)
	w.requireUnsigned("other.test", AnySender(), UnsignedNoDomain)

	// Most customers write From: the name above the domain that they delegate.
	delegated := domainOf(tok(2), "send.other.test", zone.ModeDelegated, "acme")
	delegated.RegisteredDomain = name("other.test")
	w.must(delegated)
	w.requireUnsigned("other.test", by("acme"), UnsignedAwaitingRecords)
	w.requireUnsigned("test", by("acme"), UnsignedNoDomain)
	w.must(accounts.PatchTenant{ID: "acme", Suspended: new(true)})
	w.requireUnsigned("other.test", by("acme"), UnsignedNoDomain)
	w.must(accounts.PatchTenant{ID: "acme", Suspended: new(false)})

	w.prove(tok(1))
	w.requireSigner("customer.test", by("acme"), tok(1))
	dnsCheck := w.seen(tok(1), StatusWrong)
	dnsCheck.PointsToOtherTenant = true
	w.must(dnsCheck)
	w.requireUnsigned("customer.test", by("acme"), UnsignedAwaitingRecords) // lost, and it signs again when the records are back
	w.must(DeleteDomain{ID: tok(1)})
	w.requireUnsigned("customer.test", by("acme"), UnsignedNoDomain)
}

// Nobody looks at all domains below com to find out that none of them signs for it.
func TestMailFromAPublicSuffixWaitsForNobody(t *testing.T) {
	w := unverified(t)
	var many []Entry
	for i := range uint64(manyBelow + 1) {
		many = append(many, Entry{At: w.at, Command: domainOf(tok(i+10), fmt.Sprintf("customer%d.test", i), zone.ModeCNAME, "acme")})
	}
	w.all(many)
	w.requireUnsigned("test", by("acme"), UnsignedNoDomain)
	w.requireUnsigned("nobodys.test", by("acme"), UnsignedNoDomain)
	w.requireUnsigned("customer7.test", by("acme"), UnsignedAwaitingRecords)
}

// A stranger's mail From: a customer's address must not get the customer's signature (VU#244112).
// Anybody may claim thousands of names below a customer's. The customer's mail waits for the records all the same, and is not
// refused for good.
func TestStrangersUnprovenDomainsRefuseNobodysMail(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	w := unverified(t)
	w.must(domainOf(tok(1), "send.customer.test", zone.ModeCNAME, "acme"))
	var unproven []Entry
	for i := range maxBelow {
		unproven = append(unproven, Entry{At: w.at, Command: domainOf(tok(uint64(i+2)), fmt.Sprintf("a%d.customer.test", i), zone.ModeCNAME, "zeta")})
	}
	w.all(unproven)
	w.must(accounts.PatchTenant{ID: "zeta", Suspended: new(true)}) // so that nothing awaits these
	for _, s := range []Sender{by("acme"), AnySender()} {
		w.requireUnsigned("customer.test", s, UnsignedAwaitingRecords)
		w.requireUnsigned("other.test", s, UnsignedNoDomain)
	}
}

func TestSenderGetsOnlyKeysOfItsOwnTenantsAndPools(t *testing.T) {
	w := unverified(t)
	w.must(platform.PutPool{ID: "bulk", Spec: spec()})
	acme := w.domainAt(1, "customer.test", "acme", "customer.test")
	w.requireSigner("customer.test", by("zeta"), ID{})
	zeta := w.domainAt(2, "send.customer.test", "zeta", "customer.test")
	w.requireSigner("customer.test", by("zeta"), zeta)
	w.requireSigner("customer.test", by("acme"), acme)
	w.requireSigner("customer.test", by("nobody"), ID{})
	w.requireSigner("customer.test", Sender{}, ID{})
	w.requireSigner("customer.test", Sender{AnyTenant: true}, ID{})
	w.requireSigner("customer.test", Sender{AnyPool: true}, ID{})
	w.requireSigner("customer.test", by("zeta").ForTenant("acme"), ID{})
	bulk := "bulk"
	w.must(PatchDomain{ID: zeta, Pool: &bulk})
	w.requireSigner("customer.test", Sender{AnyTenant: true, Pools: []string{"bulk"}}, zeta)
	w.requireSigner("customer.test", Sender{AnyTenant: true, Pools: []string{"default"}}, acme)
	w.requireSigner("customer.test", Sender{Tenant: "acme", Pools: []string{"bulk"}}, ID{})
}

// If a request does not say who is sending, the message may be that of a suspended tenant. It must not go on with the
// signature of another one.
func TestMailOfASuspendedTenantIsNotSignedByAnother(t *testing.T) {
	w := unverified(t)
	parent := w.domainAt(1, "parent.test", "zeta", "parent.test")
	team := w.domainAt(2, "team.parent.test", "acme", "parent.test")
	below := w.domainAt(3, "x.team.parent.test", "zeta", "x.team.parent.test")
	w.requireSigner("team.parent.test", AnySender(), team)
	w.must(accounts.PatchTenant{ID: "acme", Suspended: new(true)})
	for _, from := range []string{"team.parent.test", "y.team.parent.test", "x.team.parent.test"} {
		w.requireUnsigned(from, AnySender(), UnsignedSuspended)
		w.requireUnsigned(from, Sender{AnyTenant: true, Pools: []string{"default"}}, UnsignedSuspended)
	}
	w.requireUnsigned("team.parent.test", Sender{AnyTenant: true, Pools: []string{"other"}}, UnsignedSuspended) // it may send through any mail server
	w.requireSigner("parent.test", AnySender(), parent)
	w.requireSigner("z.parent.test", AnySender(), parent)
	w.must(accounts.PatchTenant{ID: "acme", Suspended: new(false)})
	w.requireSigner("team.parent.test", AnySender(), team)
	w.requireSigner("x.team.parent.test", AnySender(), below)

	// Once the customer's DNS leads there no more, it is not the suspended tenant's name any more.
	w.must(accounts.PatchTenant{ID: "acme", Suspended: new(true)})
	dnsCheck := w.seen(team, StatusWrong)
	dnsCheck.PointsToOtherTenant = true
	w.must(dnsCheck)
	w.requireSigner("team.parent.test", AnySender(), parent)
}

// Two tenants have domains beside each other, and both write From: the name above.
func TestMailOfASuspendedTenantIsNotSignedByItsNeighbour(t *testing.T) {
	w := unverified(t)
	acme := w.domainAt(1, "a.customer.test", "acme", "customer.test")
	zeta := w.domainAt(2, "z.customer.test", "zeta", "customer.test")
	w.requireSigner("customer.test", AnySender(), acme)
	w.must(accounts.PatchTenant{ID: "acme", Suspended: new(true)})
	w.requireSigner("customer.test", AnySender(), ID{})
	w.requireSigner("customer.test", by("zeta"), zeta)
	w.requireSigner("z.customer.test", AnySender(), zeta)
	top := w.domainAt(3, "customer.test", "zeta", "customer.test")
	w.requireSigner("customer.test", AnySender(), top) // who has the name itself is not silenced from below
}

// Two accounts have one domain. If one is suspended, the mail of the other is signed on where the request says who sends.
func TestSuspendedTenantSilencesNoOther(t *testing.T) {
	w := unverified(t)
	first := w.domainAt(1, "customer.test", "acme", "customer.test")
	second := w.domainAt(2, "customer.test", "zeta", "customer.test")
	w.requireSigner("customer.test", AnySender(), first)
	w.must(accounts.PatchTenant{ID: "acme", Suspended: new(true)})
	w.requireSigner("customer.test", by("zeta"), second)
	w.requireSigner("customer.test", by("acme"), ID{}) // never the other's, by naming its own tenant
	w.requireSigner("customer.test", AnySender(), ID{})
	w.must(accounts.PatchTenant{ID: "acme", Suspended: new(false)})
	w.requireSigner("customer.test", AnySender(), first)
	w.must(DeleteDomain{ID: first})
	w.requireSigner("customer.test", AnySender(), second)
}

// Accounts are free, and so are claims: they silence nobody.
func TestDomainThatWasNeverVerifiedSilencesNobody(t *testing.T) {
	w := unverified(t)
	w.must(domainOf(tok(1), "customer.test", zone.ModeCNAME, "acme"))
	w.must(domainOf(tok(2), "d.customer.test", zone.ModeCNAME, "acme"))
	proven := w.domainAt(3, "customer.test", "zeta", "customer.test")
	for _, suspended := range []bool{false, true} {
		w.must(accounts.PatchTenant{ID: "acme", Suspended: new(suspended)})
		w.requireSigner("customer.test", AnySender(), proven)
		w.requireSigner("d.customer.test", AnySender(), proven)
	}
}

// A former agency's records are dead, the new one's are live.
func TestDomainWhoseKeyIsFoundSignsBeforeOthers(t *testing.T) {
	w := unverified(t)
	former := w.domainAt(1, "customer.test", "acme", "customer.test")
	live := w.domainAt(2, "send.customer.test", "zeta", "customer.test")
	w.requireSigner("customer.test", AnySender(), former)
	w.must(w.seen(former, StatusMissing, StatusMissing, StatusFound, StatusMissing, StatusMissing)) // verified, and the key that signs is not there
	w.requireSigner("customer.test", AnySender(), live)
	if d := w.domain(former); d.State != DomainVerified || d.IsVerifiable() {
		t.Errorf("%s, verifiable: %t", d.State, d.IsVerifiable())
	}
	// Where nothing would verify, the last key is handed out all the same.
	w.must(w.seen(live, StatusMissing))
	w.requireSigner("customer.test", AnySender(), former)
	w.prove(live)
	w.prove(former)
	w.requireSigner("customer.test", AnySender(), former)
}

func TestClosestNameSignsAndThenTheOneVerifiedFirst(t *testing.T) {
	w := unverified(t)
	top := w.domainAt(1, "customer.test", "acme", "customer.test")
	near := w.domainAt(2, "a.b.customer.test", "zeta", "customer.test")
	below := w.domainAt(3, "x.a.b.customer.test", "acme", "customer.test")
	for from, want := range map[string]ID{
		"customer.test": top, "y.customer.test": top, "a.b.customer.test": near, "c.a.b.customer.test": near,
		"x.a.b.customer.test": below, "b.customer.test": top, // both are one label away
	} {
		w.requireSigner(from, AnySender(), want)
	}
	w.must(accounts.AddTenant{ID: "third"})
	w.domainAt(4, "customer.test", "third", "customer.test")
	w.requireSigner("customer.test", AnySender(), top)
}

func TestLostDomainSignsNoMoreAndOthersDo(t *testing.T) {
	w := unverified(t)
	old := w.domainAt(1, "customer.test", "acme", "customer.test")
	other := w.domainAt(2, "send.customer.test", "acme", "customer.test")
	dnsCheck := w.seen(old, StatusWrong)
	dnsCheck.PointsToOtherTenant = true
	w.must(dnsCheck)
	w.requireSigner("customer.test", by("acme"), other)
	w.must(w.seen(other, StatusMissing))
	w.requireSigner("customer.test", by("acme"), other) // degraded, until it is lost
	w.later(lostAfter)
	w.must(w.seen(other, StatusMissing))
	w.requireSigner("customer.test", by("acme"), ID{})
}

func TestIDsThatAreKeptForEverAreBounded(t *testing.T) {
	for _, c := range []struct {
		domains, ended int
		says           string
	}{
		{0, 0, ""}, {maxDomains - 1, 0, ""}, {maxDomains, 0, "at most 20000000"},
		{1000, maxTombstones - 1001, ""}, {1000, maxTombstones - 1000, "remembers"},
	} {
		switch r := roomForDomain(c.domains, c.ended); {
		case r == nil && c.says != "", r != nil && (c.says == "" || !strings.Contains(r.Message, c.says)):
			t.Errorf("%d domains and %d ended: %v", c.domains, c.ended, r)
		}
	}
	w := newWorld(t)
	for i := range uint64(3) {
		w.must(domainOf(tok(i+1), "customer.test", zone.ModeCNAME, "acme"))
		w.who.Reason = "churn"
		w.must(DeleteDomain{ID: tok(i + 1), Immediate: true})
	}
	if n := w.m.tables().gone.Len(); n != 3 {
		t.Errorf("%d tombstones of 3 domains", n)
	}
}
