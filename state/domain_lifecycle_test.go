package state

import (
	"bytes"
	"fmt"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"testing"

	"authd/keys"
	"authd/state/accounts"
	"authd/state/apply"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

func TestDelegatedZoneServedAfterVerification(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
	d := f.domain(testID(1))
	if d.State != DomainPending || d.DeleteAt != startTime+14*day {
		t.Fatalf("state = %d, DeleteAt = %d; want pending, %d", d.State, d.DeleteAt, startTime+14*day)
	}
	if _, ok := f.servedRRset(testID(1), "send.customer.test", dnsdata.TypeMX); ok {
		t.Error("zone is served before it is delegated")
	}
	if _, ok := f.servedRRset(testID(1), testID(1).String()+".ns1.p-dns.test", dnsdata.TypeA); !ok {
		t.Error("name server host of a pending domain is not served, so the parent zone cannot delegate to it")
	}
	f.verifyDomain(testID(1))
	d = f.domain(testID(1))
	if d.State != DomainVerified {
		t.Fatalf("after the DNS check: State = %v, want %v", d.State, DomainVerified)
	}
	if d.VerifiedAt != startTime {
		t.Fatalf("after the DNS check: VerifiedAt = %v, want %v", d.VerifiedAt, startTime)
	}
	if d.DeleteAt != 0 {
		t.Fatalf("after the DNS check: DeleteAt = %v, want 0", d.DeleteAt)
	}
	if _, ok := f.servedRRset(testID(1), "send.customer.test", dnsdata.TypeMX); !ok {
		t.Error("zone is not served after it is delegated")
	}
	if got := f.signingKey(d.ID).Key.Payload; got != "v=DKIM1; k=rsa; p=AAAA"+testID(1).String() {
		t.Errorf("key payload = %q, want the one from the command", got)
	}
}

func TestNameServersAlternateBetweenPlatformZones(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
	var got []string
	for _, r := range f.domain(testID(1)).CustomerRecords() {
		got = append(got, fmt.Sprint(r.Owner, " ", r.Type, " ", r.Value, " ", r.TTL))
	}
	want := []string{
		"send.customer.test. NS " + testID(1).String() + ".ns1.p-dns.test. 3600",
		"send.customer.test. NS " + testID(1).String() + ".ns2.p-dns.example. 3600",
	}
	if !slices.Equal(got, want) {
		t.Errorf("CustomerRecords() = %q, want %q", got, want)
	}
}

func TestNameServersFixedAtDomainCreation(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
	before := f.domain(testID(1)).Servers
	for _, n := range []string{"ns10", "ns3", "ns4"} {
		f.mustApply(platform.PutNameServer{Label: n, Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.53")}})
	}
	if got := f.domain(testID(1)).Servers; !slices.Equal(got, before) {
		t.Errorf("Servers after adding name servers = %v, want %v", got, before)
	}
	f.mustApply(newAddDomain(testID(2), "send.other.test", zone.ModeDelegated, "acme"))
	var labels []string
	for _, s := range f.domain(testID(2)).Servers {
		labels = append(labels, s.Server)
	}
	if !slices.Equal(labels, []string{"ns1", "ns2", "ns3", "ns4"}) {
		t.Errorf("name servers of a new domain = %v, want ns1 to ns4 (ns10 sorts last)", labels)
	}
}

func TestCNAMEDomainServedWhilePending(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	f.mustApply(newAddDomain(testID(1), "customer.test", zone.ModeCNAME, "acme"))
	d := f.domain(testID(1))
	id := testID(1).String()
	var got []string
	for _, r := range d.CustomerRecords() {
		got = append(got, fmt.Sprint(r.Owner, " ", r.Purpose, " ", r.Value))
	}
	want := []string{
		"acme1-cxas._domainkey.customer.test. dkim k1." + id + ".dkim.p-dns.test.",
		"acme2-cxas._domainkey.customer.test. dkim k2." + id + ".dkim.p-dns.example.",
		"acme3-cxas._domainkey.customer.test. dkim k3." + id + ".dkim.p-dns.test.",
		"acme-bounce-cxas.customer.test. bounce " + id + ".bounce.p-dns.test.",
		"links-cxas.customer.test. tracking " + id + ".click.p-dns.example.",
	}
	if d.State != DomainPending || !slices.Equal(got, want) {
		t.Fatalf("state = %d, records = %q; want pending, %q", d.State, got, want)
	}
	for slot, want := range map[string]string{
		"k1." + id + ".dkim.p-dns.test":    "v=DKIM1; k=rsa; p=AAAA" + id,
		"k2." + id + ".dkim.p-dns.example": "v=DKIM1; k=rsa; p=",
		"k3." + id + ".dkim.p-dns.test":    "v=DKIM1; k=rsa; p=",
	} {
		s, ok := f.servedRRset(testID(1), slot, dnsdata.TypeTXT)
		if !ok || s.Values()[0] != `"`+want+`"` {
			t.Errorf("TXT at slot %s = %v, want %q", slot, s.Values(), want)
		}
	}
	// The DMARC target is listed and served once the domain has a policy.
	policy := "v=DMARC1; p=none"
	f.mustApply(PatchDomain{ID: testID(1), DMARC: &policy})
	if _, ok := f.servedRRset(testID(1), id+".dmarc.p-dns.test", dnsdata.TypeTXT); !ok {
		t.Error("DMARC policy is not served")
	}
	records := f.domain(testID(1)).CustomerRecords()
	if records[len(records)-1].Owner != mustName("_dmarc.customer.test") {
		t.Errorf("last customer record = %v, want one at _dmarc.customer.test", records[len(records)-1])
	}
}

func TestAddDomainValidation(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
	f.mustApply(newAddDomain(testID(2), "customer.test", zone.ModeCNAME, "acme"))
	f.entryTemplate.Reason = "test"
	f.mustApply(newAddDomain(testID(3), "gone.customer.test", zone.ModeCNAME, "acme"))
	f.verifyDomain(testID(3))
	f.mustApply(DeleteDomain{ID: testID(3), Immediate: true})
	f.mustApply(newAddDomain(testID(4), "left.customer.test", zone.ModeCNAME, "acme"))
	f.verifyDomain(testID(4))
	f.mustApply(DeleteDomain{ID: testID(4)})
	f.mustApply(platform.PutZone{Apex: mustName("dns.platform.test"), Contact: mustName("hostmaster.p-dns.test")})

	modified := func(mode zone.Mode, edit func(*AddDomain)) AddDomain {
		c := newAddDomain(testID(9), "new.customer.test", mode, "acme")
		edit(&c)
		return c
	}
	const delegated, cname = zone.ModeDelegated, zone.ModeCNAME
	for _, c := range []struct {
		name     string
		command  AddDomain
		kind     apply.RejectionKind
		field    string
		wantText string
	}{
		{"zero ID", modified(delegated, func(c *AddDomain) { c.ID = ID{} }), apply.KindInvalid, "id", ""},
		{"ID in use", modified(delegated, func(c *AddDomain) { c.ID = testID(1) }),
			apply.KindConflict, "id", testID(1).String()},
		{"ID of a removed domain", modified(delegated, func(c *AddDomain) { c.ID = testID(3) }),
			apply.KindConflict, "id", testID(3).String()},
		{"empty name", modified(delegated, func(c *AddDomain) { c.Name = "" }), apply.KindInvalid, "domain", ""},
		{"malformed name", modified(delegated, func(c *AddDomain) { c.Name = "\x03ab" }),
			apply.KindInvalid, "domain", ""},
		{"upper-case name", modified(delegated, func(c *AddDomain) { c.Name = "\x02AB\x04test\x00" }),
			apply.KindInvalid, "domain", ""},
		{"a wildcard", modified(delegated, func(c *AddDomain) { c.Name = mustName("*.customer.test") }),
			apply.KindInvalid, "domain", "wildcard"},
		{"one label", modified(delegated, func(c *AddDomain) { c.Name = mustName("test") }),
			apply.KindInvalid, "domain", ""},
		{"no mode", modified(delegated, func(c *AddDomain) { c.Mode = 0 }), apply.KindInvalid, "mode", "cname"},
		{"an unknown tenant", modified(delegated, func(c *AddDomain) { c.Tenant = "nobody" }),
			apply.KindNotFound, "tenant", "nobody"},
		{"an unknown pool", modified(delegated, func(c *AddDomain) { c.Pool = "none" }),
			apply.KindInvalid, "pool", "none"},
		{"a platform zone", modified(delegated, func(c *AddDomain) { c.Name = mustName("p-dns.test"); c.AllowApexDelegation = true }), apply.KindConflict, "domain", "p-dns.test"},
		{"inside a platform zone", modified(delegated, func(c *AddDomain) { c.Name = mustName("x.p-dns.test"); c.RegisteredDomain = "" }), apply.KindConflict, "domain", "p-dns.test"},
		{"above a platform zone", modified(cname, func(c *AddDomain) { c.Name = mustName("platform.test"); c.RegisteredDomain = "" }), apply.KindConflict, "domain", "dns.platform.test"},
		{"a public suffix", modified(cname, func(c *AddDomain) { c.Name = mustName("co.test"); c.IsPublicSuffix = true; c.RegisteredDomain = "" }), apply.KindInvalid, "domain", "public suffix"},
		{"the registrable domain", modified(delegated, func(c *AddDomain) { c.Name = mustName("customer.test") }),
			apply.KindInvalid, "domain", "send.customer.test"},
		{"unrelated paid domain", modified(delegated, func(c *AddDomain) { c.PurchasedDomain = mustName("other.test") }), apply.KindInvalid, "domain", "other.test"},
		{"unrelated registrable domain", modified(delegated,
			func(c *AddDomain) { c.RegisteredDomain = mustName("other.test") }),
			apply.KindInvalid, "domain", "other.test"},
		{"duplicate name", modified(delegated, func(c *AddDomain) { c.Name = mustName("send.customer.test") }),
			apply.KindConflict, "domain", testID(1).String()},
		{"duplicate of a domain scheduled for deletion", modified(cname,
			func(c *AddDomain) { c.Name = mustName("left.customer.test") }), apply.KindConflict, "domain", "restore"},
		{"bound targets in delegated mode", modified(delegated,
			func(c *AddDomain) { c.BoundTargets.Tracking = mustName("x.p-dns.test") }),
			apply.KindInvalid, "cname_targets", "CNAME mode"},
		{"newline in DMARC policy", modified(delegated, func(c *AddDomain) { c.DMARC = "v=DMARC1;\np=none" }),
			apply.KindInvalid, "dmarc_policy", "ASCII"},
		{"two keys", modified(delegated, func(c *AddDomain) { c.Keys = append(c.Keys[:1:1], c.Keys[0]) }),
			apply.KindInvalid, "keys", "at most one"},
		{"a key of another algorithm", modified(delegated,
			func(c *AddDomain) { c.Keys[0] = fakeKey(keys.Ed25519, "E") }), apply.KindInvalid, "keys", "ed25519"},
		{"control character in payload", modified(delegated,
			func(c *AddDomain) { c.Keys[0].Payload = "v=DKIM1; p=\n" }), apply.KindInvalid, "keys", ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			f.t = t
			f.mustReject(c.command, c.kind, c.field, c.wantText)
		})
	}
	f.t = t
	override := newAddDomain(testID(9), "whole.test", zone.ModeDelegated, "acme")
	override.AllowApexDelegation = true
	f.mustApply(override)
}

func TestAddDomainRequiresNameServer(t *testing.T) {
	f := newFixture(t)
	f.mustApply(platform.RemoveNameServer{Label: "ns2"})
	f.mustReject(platform.RemoveNameServer{Label: "ns1"}, apply.KindConflict, "nameserver", "last")
	st := Empty()
	bare := &fixture{t: t, st: st, now: startTime}
	bare.mustApply(SetSettings{Settings: Settings{}})
	bare.mustApply(platform.PutZone{
		Apex:     mustName("p-dns.test"),
		Contact:  mustName("hostmaster.p-dns.test"),
		Internal: false,
	})
	bare.mustApply(platform.PutPool{ID: "default", Spec: testPoolSpec()})
	bare.mustApply(accounts.AddTenant{ID: "acme"})
	bare.mustReject(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"),
		apply.KindConflict, "domain", "name server")
}

func TestAdminBindsExistingNamesAsTargets(t *testing.T) {
	f := newFixture(t)
	f.mustApply(SetRecords{
		PlatformApex: mustName("p-dns.test"),
		RRsets:       []dnsdata.RRset{mustRRset("www.p-dns.test", dnsdata.TypeA, 300, "192.0.2.9")},
	})
	f.mustApply(SetRecords{
		PlatformApex: mustName("p-dns.test"),
		RRsets:       []dnsdata.RRset{mustRRset("lent.p-dns.test", dnsdata.TypeNS, 300, "ns.other.test.")},
	})
	bound := func(id ID, b BoundTargets) AddDomain {
		c := newAddDomain(id, "bound.test", zone.ModeCNAME, "acme")
		c.BoundTargets = b
		return c
	}
	keys3 := []dnsdata.Name{mustName("s1.old.p-dns.test"), mustName("s2.old.p-dns.test"), mustName("s3.old.p-dns.example")}
	first := bound(testID(1), BoundTargets{Keys: keys3, Bounce: mustName("rp.old.p-dns.test")})
	f.mustApply(first)
	d := f.domain(testID(1))
	if d.Targets.Keys[2] != (zone.Target{Name: keys3[2], Platform: 2}) ||
		d.Targets.Bounce.Name != mustName("rp.old.p-dns.test") {
		t.Fatalf("Targets = %+v, want the bound key and bounce targets", d.Targets)
	}
	if d.Targets.Tracking.Name != mustName(testID(1).String()+".click.p-dns.example") {
		t.Errorf("unbound click target = %s, want the default name", d.Targets.Tracking.Name)
	}
	s, ok := f.servedRRset(testID(1), "s1.old.p-dns.test", dnsdata.TypeTXT)
	if !ok || !strings.Contains(s.Values()[0], "AAAA") {
		t.Errorf("TXT at the bound slot = %v, want the active key", s)
	}
	for _, c := range []struct {
		name     string
		bound    BoundTargets
		kind     apply.RejectionKind
		field    string
		wantText string
	}{
		{"outside", BoundTargets{Tracking: mustName("x.elsewhere.test")},
			apply.KindInvalid, "cname_targets.tracking", "platform zone"},
		{"the apex", BoundTargets{Tracking: mustName("p-dns.test")},
			apply.KindInvalid, "cname_targets.tracking", "platform zone"},
		{"malformed name", BoundTargets{Tracking: "\x07x"},
			apply.KindInvalid, "cname_targets.tracking", "not a domain name"},
		{"dkim itself", BoundTargets{Tracking: mustName("dkim.p-dns.test")},
			apply.KindInvalid, "cname_targets.tracking", "managed"},
		{"below spf", BoundTargets{Tracking: mustName("a.spf.p-dns.test")},
			apply.KindInvalid, "cname_targets.tracking", "managed"},
		{"ID below dkim", BoundTargets{Tracking: mustName("k1." + testID(9).String() + ".dkim.p-dns.test")},
			apply.KindInvalid, "cname_targets.tracking", "base32"},
		{"name server", BoundTargets{Tracking: mustName("ns7.p-dns.test")},
			apply.KindInvalid, "cname_targets.tracking", "managed"},
		{"spf itself", BoundTargets{Tracking: mustName("spf.p-dns.test")},
			apply.KindInvalid, "cname_targets.tracking", "managed"},
		{"report names", BoundTargets{Tracking: mustName("a._report._dmarc.p-dns.test")},
			apply.KindInvalid, "cname_targets.tracking", "managed"},
		{"a wildcard", BoundTargets{Tracking: mustName("*.p-dns.test")},
			apply.KindInvalid, "cname_targets.tracking", "wildcard"},
		{"resembles an ID", BoundTargets{Tracking: mustName(testID(5).String() + ".dkim.x.p-dns.test")},
			apply.KindInvalid, "cname_targets.tracking", "base32"},
		{"operator's record", BoundTargets{Tracking: mustName("www.p-dns.test")},
			apply.KindConflict, "cname_targets.tracking", "A records"},
		{"below a delegation", BoundTargets{Tracking: mustName("x.lent.p-dns.test")},
			apply.KindConflict, "cname_targets.tracking", "lent"},
		{"another domain's target", BoundTargets{Tracking: keys3[0]},
			apply.KindConflict, "cname_targets.tracking", testID(1).String()},
		{"duplicate", BoundTargets{Tracking: mustName("t.p-dns.test"), Bounce: mustName("t.p-dns.test")},
			apply.KindInvalid, "cname_targets.tracking", "twice"},
		{"one key", BoundTargets{Keys: keys3[:1]}, apply.KindInvalid, "cname_targets.dkim", "2 or 3"},
	} {
		t.Run(c.name, func(t *testing.T) {
			f.t = t
			add := bound(testID(2), c.bound)
			add.Name = mustName("second.test")
			add.RegisteredDomain = mustName("second.test")
			f.mustReject(add, c.kind, c.field, c.wantText)
		})
	}
	f.t = t
	f.mustReject(SetRecords{
		PlatformApex: mustName("p-dns.test"),
		RRsets:       []dnsdata.RRset{mustRRset("s1.old.p-dns.test", dnsdata.TypeA, 300, "192.0.2.9")},
	}, apply.KindConflict, "name", testID(1).String())
	f.mustReject(SetRecords{
		PlatformApex: mustName("p-dns.test"),
		RRsets:       []dnsdata.RRset{mustRRset("old.p-dns.test", dnsdata.TypeNS, 300, "ns.other.test.")},
	}, apply.KindConflict, "name", "hide")
	f.mustApply(SetRecords{
		PlatformApex: mustName("p-dns.test"),
		RRsets:       []dnsdata.RRset{mustRRset("old.p-dns.test", dnsdata.TypeA, 300, "192.0.2.9")},
	})

	f.entryTemplate.Reason = "test"
	f.mustApply(DeleteDomain{ID: testID(1), Immediate: true})
	reuse := bound(testID(2), BoundTargets{Keys: keys3})
	f.mustReject(reuse, apply.KindConflict, "cname_targets.dkim[0]", "deleted domain")
	f.mustReject(SetRecords{
		PlatformApex: mustName("p-dns.test"),
		RRsets:       []dnsdata.RRset{mustRRset("s1.old.p-dns.test", dnsdata.TypeA, 300, "192.0.2.9")},
	}, apply.KindConflict, "name", "deleted domain")
}

func TestSerialIncreasesOnPoolChange(t *testing.T) {
	f := newFixture(t)
	other := testPoolSpec()
	f.mustApply(platform.PutPool{ID: "other", Spec: other})
	for i := range 5 {
		p := testPoolSpec()
		p.TrackingAddresses = p.TrackingAddresses[:0]
		p.MX[0].Preference = uint16(i)
		f.mustApply(platform.PutPool{ID: "default", Spec: p})
	}
	f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
	serial := func() uint32 { return f.st.delegatedZoneSerial(f.domain(testID(1))) }
	for _, pool := range []string{"other", "default", "other"} {
		before := serial()
		f.mustApply(PatchDomain{ID: testID(1), Pool: &pool})
		if after := serial(); int32(after-before) <= 0 {
			t.Errorf("move to pool %s changed the serial from %d to %d, want an increase", pool, before, after)
		}
	}
	f.mustReject(platform.RemovePool{ID: "other"}, apply.KindConflict, "pool", "1 domain:")
	f.mustApply(platform.RemovePool{ID: "default"})
}

func TestPatchDomainChangesOnlyGivenFields(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
	scope := mustName("send.customer.test")
	f.mustApply(PatchDomain{ID: testID(1), SigningScope: &scope})
	if r := f.mustApply(PatchDomain{ID: testID(1), SigningScope: &scope}); r.Changed {
		t.Error("repeated PatchDomain: Changed = true, want false")
	}
	d := f.domain(testID(1))
	if d.SigningScope() != scope || d.Pool != "default" {
		t.Fatalf("domain = %+v, want the new signing scope, and the same pool", d)
	}
	f.mustReject(PatchDomain{ID: testID(8)}, apply.KindNotFound, "domain")
	unknownPool := "none"
	f.mustReject(PatchDomain{ID: testID(1), Pool: &unknownPool}, apply.KindInvalid, "pool", "none")
	long := "v=DMARC1; p=none; x=" + strings.Repeat("y", 1000)
	f.mustReject(PatchDomain{ID: testID(1), DMARC: &long}, apply.KindInvalid, "dmarc_policy", "450")
	// The API validates the DMARC syntax. The state machine must not, because nodes of different
	// releases could disagree.
	unknownPolicy := "v=DMARC1; p=other"
	f.mustApply(PatchDomain{ID: testID(1), DMARC: &unknownPolicy})
}

func TestTenantClaimsNameOncePerMode(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newAddDomain(testID(1), "send.customer1.example", zone.ModeDelegated, "acme"))
	f.mustApply(newAddDomain(testID(2), "send.customer1.example", zone.ModeCNAME, "acme"))
	f.mustReject(newAddDomain(testID(3), "send.customer1.example", zone.ModeCNAME, "acme"),
		apply.KindConflict, "domain", `already exists in tenant "acme"`)
}

func TestLimitOnVerifiedDomainsPerName(t *testing.T) {
	f := newFixture(t) // verifies domains immediately
	var entries []Entry
	for n := range maxDomainsPerName {
		id := fmt.Sprintf("t%d", n)
		entries = append(entries, Entry{At: f.now, Command: accounts.AddTenant{ID: id, Name: id}},
			Entry{At: f.now, Command: newAddDomain(testID(uint64(n+1)), "customer1.example", zone.ModeCNAME, id)})
	}
	f.mustApplyBatch(entries)
	f.mustReject(newAddDomain(testID(maxDomainsPerName+1), "customer1.example", zone.ModeCNAME, "acme"),
		apply.KindConflict, "domain", "at most 256")
}

// Claims that were added while the name had room cannot be verified beyond the limit.
func TestClaimIsNotVerifiedBeyondLimitPerName(t *testing.T) {
	const name = "customer1.example"
	f := newFixture(t) // verifies domains immediately
	var entries []Entry
	for n := range maxDomainsPerName - 1 {
		id := fmt.Sprintf("t%d", n)
		entries = append(entries, Entry{At: f.now, Command: accounts.AddTenant{ID: id, Name: id}},
			Entry{At: f.now, Command: newAddDomain(testID(uint64(n+1)), name, zone.ModeCNAME, id)})
	}
	f.mustApplyBatch(entries)
	f.mustApply(SetSettings{Settings: Settings{ClusterID: "test", Brand: "acme"}})
	last, extra := testID(maxDomainsPerName), testID(maxDomainsPerName+1)
	f.mustApply(newAddDomain(last, name, zone.ModeCNAME, "acme"))
	f.mustApply(newAddDomain(extra, name, zone.ModeCNAME, "zeta"))
	f.verifyDomain(last)
	f.mustHaveState(last, DomainVerified)
	f.verifyDomain(extra)
	f.mustHaveState(extra, DomainPending)

	f.entryTemplate.Reason = "test"
	f.mustApply(DeleteDomain{ID: last, Immediate: true})
	f.verifyDomain(extra)
	f.mustHaveState(extra, DomainVerified)
}

// authd serves the parent zone, so the customer has no record to create. A parent zone of another
// tenant does not verify the domain.
func TestSubzoneOfOwnDelegationVerifiedImmediately(t *testing.T) {
	f := newFixture(t)
	f.mustApply(SetSettings{Settings: Settings{ClusterID: "test"}})
	add := func(id uint64, domain, tenant string, mode zone.Mode) ID {
		f.mustApply(newAddDomain(testID(id), domain, mode, tenant))
		return testID(id)
	}
	parent := add(1, "send.notify.test", "acme", zone.ModeDelegated)
	f.mustHaveState(add(2, "early.send.notify.test", "acme", zone.ModeDelegated), DomainPending)
	f.verifyDomain(parent)
	f.mustHaveState(add(3, "one.send.notify.test", "acme", zone.ModeDelegated), DomainVerified)
	f.mustHaveState(add(4, "two.send.notify.test", "zeta", zone.ModeDelegated), DomainPending)
	f.mustHaveState(add(5, "three.send.notify.test", "acme", zone.ModeCNAME), DomainPending)
	if scope := f.domain(testID(3)).SigningScope(); scope != mustName("one.send.notify.test") {
		t.Errorf("SigningScope() without a DNS check = %s, want one.send.notify.test", scope)
	}
	f.checkInvariants()
}

// A platform that migrates to authd may have a target named after each customer, and a customer may
// be called "serial".
func TestBoundTargetMayBeNamedSerial(t *testing.T) {
	f := newFixture(t)
	c := newAddDomain(testID(1), "bound.test", zone.ModeCNAME, "acme")
	c.BoundTargets.Keys = []dnsdata.Name{mustName("serial.dkim.p-dns.test"),
		mustName("s2.old.p-dns.test"), mustName("s3.old.p-dns.example")}
	f.mustApply(c)
	p, _ := f.st.PlatformConfig().ZoneByApex(mustName("p-dns.test"))
	var texts []string
	for s := range f.st.Transfers().PlatformZoneRecords(p) {
		if s.Owner == c.BoundTargets.Keys[0] {
			texts = append(texts, s.Values()...)
		}
	}
	if len(texts) != 1 || !strings.Contains(texts[0], "AAAA") {
		t.Errorf("TXT values at the target = %q, want only the active key", texts)
	}
}

// newFixtureWithDeletingDomain returns a fixture with one verified domain that is scheduled for
// deletion.
func newFixtureWithDeletingDomain(t *testing.T) *fixture {
	t.Helper()
	f := newFixture(t)
	f.addDelegatedDomain(1, "send.customer.test", "acme")
	f.mustApply(DeleteDomain{ID: testID(1)})
	return f
}

func TestDeleteDomainIsDelayedAndReversible(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
	f.advanceClock(100 * day)
	f.mustApply(DeleteDomain{ID: testID(1)})
	d := f.domain(testID(1))
	if d.State != DomainDeleting || d.DeleteAt != f.now+60*day {
		t.Fatalf("domain after DeleteDomain = %+v, want deleting with DeleteAt at the end of the grace period", d)
	}
	if signer := f.st.Sending().ChooseDomain(mustName("send.customer.test"), AllDomainsFilter()).Signer; signer != nil {
		t.Error("domain scheduled for deletion still signs")
	}
	if _, ok := f.servedRRset(testID(1), "bounce.send.customer.test", dnsdata.TypeMX); !ok {
		t.Error("bounce MX of a domain scheduled for deletion is not served")
	}
	if r := f.mustApply(DeleteDomain{ID: testID(1)}); r.Changed {
		t.Error("repeated DeleteDomain: Changed = true, want false")
	}
	f.mustApply(AdvanceDomain{ID: testID(1)})
	f.advanceClock(3 * day)
	f.mustApply(RestoreDomain{ID: testID(1)})
	d = f.domain(testID(1))
	if d.State != DomainVerified {
		t.Fatalf("restored domain: State = %v, want %v", d.State, DomainVerified)
	}
	if d.VerifiedAt != startTime {
		t.Fatalf("restored domain: VerifiedAt = %v, want %v", d.VerifiedAt, startTime)
	}
	if d.DeleteAt != 0 {
		t.Fatalf("restored domain: DeleteAt = %v, want 0", d.DeleteAt)
	}
	if d.DeletingSince != 0 {
		t.Fatalf("restored domain: DeletingSince = %v, want 0", d.DeletingSince)
	}
	f.signingKey(testID(1))
	if r := f.mustApply(RestoreDomain{ID: testID(1)}); r.Changed {
		t.Error("repeated RestoreDomain: Changed = true, want false")
	}
}

func TestExpiredDomainLeavesTombstone(t *testing.T) {
	f := newFixtureWithDeletingDomain(t)
	f.runFor(61 * day)
	_, ok := f.st.Domain(testID(1))
	if ok || !f.st.IsTombstoned(testID(1)) || len(f.st.DomainsNamed(mustName("send.customer.test"))) != 0 {
		t.Fatal("expired domain still exists or has no tombstone")
	}
	f.mustReject(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"),
		apply.KindConflict, "id", "cannot be reused")
	f.mustReject(RestoreDomain{ID: testID(1)}, apply.KindNotFound, "domain", "permanently deleted")
	if r := f.mustApply(AdvanceDomain{ID: testID(1)}); r.Changed {
		t.Error("repeated AdvanceDomain: Changed = true, want false")
	}
	if tasks := dueTasks(f.st, f.now+1000*day); len(tasks) != 0 {
		t.Errorf("due tasks = %v, want none", tasks)
	}
	f.mustApply(newAddDomain(testID(2), "send.customer.test", zone.ModeDelegated, "zeta"))
}

func TestPendingDomainExpires(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
	f.advanceClock(14*day - 1)
	f.mustApply(AdvanceDomain{ID: testID(1)})
	f.advanceClock(1)
	tasks := dueTasks(f.st, f.now)
	if len(tasks) != 1 || tasks[0].Domain.ID != testID(1) {
		t.Fatalf("due tasks = %+v, want only the domain's expiry", tasks)
	}
	f.mustApply(AdvanceDomain{ID: testID(1)})
	if _, ok := f.st.Domain(testID(1)); ok || f.st.IsTombstoned(testID(1)) {
		t.Error("expired pending domain still exists or left a tombstone")
	}
	if r := f.mustApply(AdvanceDomain{ID: testID(1)}); r.Changed {
		t.Error("repeated AdvanceDomain: Changed = true, want false")
	}
}

func TestImmediateDeletionRequiresReason(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newAddDomain(testID(1), "customer.test", zone.ModeCNAME, "acme"))
	f.mustReject(DeleteDomain{ID: testID(1), Immediate: true}, apply.KindInvalid, "reason")
	f.entryTemplate.Reason = "fraud"
	f.mustApply(DeleteDomain{ID: testID(1), Immediate: true})
	if r := f.mustApply(DeleteDomain{ID: testID(1), Immediate: true}); r.Changed {
		t.Error("repeated DeleteDomain: Changed = true, want false")
	}
	f.mustReject(DeleteDomain{ID: testID(7)}, apply.KindNotFound, "domain", testID(7).String())
}

func TestChangeModeOnlyBeforeVerification(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	c := newAddDomain(testID(50), "send.customer.test", zone.ModeDelegated, "acme")
	f.mustApply(c)
	first := f.domain(testID(50))
	if got := f.st.AvailableModes(first); !slices.Equal(got, []zone.Mode{zone.ModeDelegated, zone.ModeCNAME}) {
		t.Errorf("AvailableModes = %v, want delegated and CNAME", got)
	}
	f.mustApply(ChangeMode{testID(50), zone.ModeCNAME})
	d := f.domain(testID(50))
	if d.Mode != zone.ModeCNAME {
		t.Errorf("Mode = %v, want %v", d.Mode, zone.ModeCNAME)
	}
	if len(d.CustomerRecords()) < 4 {
		t.Errorf("CustomerRecords() = %v, want at least 4", d.CustomerRecords())
	}
	if len(d.Servers) > 0 {
		t.Errorf("Servers = %v, want none", d.Servers)
	}
	if d.State != DomainPending {
		t.Errorf("State = %v, want %v", d.State, DomainPending)
	}
	if f.mustApply(ChangeMode{testID(50), zone.ModeCNAME}).Changed {
		t.Error("repeated ChangeMode: Changed = true, want false")
	}
	checkStateInvariants(t, f.st)
	f.mustApply(ChangeMode{testID(50), zone.ModeDelegated})
	reverted := f.domain(testID(50))
	if !slices.Equal(reverted.Servers, first.Servers) || reverted.Serial <= first.Serial {
		t.Errorf("domain after changing back = %+v, want the original name servers and a higher serial", reverted)
	}
	f.mustApply(ChangeMode{testID(50), zone.ModeCNAME})
	f.mustApply(f.newDNSCheck(testID(50)))
	f.mustReject(ChangeMode{testID(50), zone.ModeDelegated}, apply.KindConflict, "mode")
	if got := f.st.AvailableModes(f.domain(testID(50))); !slices.Equal(got, []zone.Mode{zone.ModeCNAME}) {
		t.Errorf("AvailableModes of a verified domain = %v, want only CNAME", got)
	}
	checkStateInvariants(t, f.st)
}

// A new field of PatchDomain fails here until it has a value, and CopySettings keeps it.
func TestChangeModeKeepsEverySetting(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	f.mustApply(platform.PutPool{ID: "second", Spec: testPoolSpec()})
	id := f.addDelegatedDomain(1, "news.eu.customer.test", "acme")
	patch := PatchDomain{
		ID:           id,
		Pool:         new("second"),
		DMARC:        new("v=DMARC1; p=none"),
		SigningScope: new(mustName("eu.customer.test")),
	}
	for field, v := range reflect.ValueOf(patch).Fields() {
		if v.IsZero() {
			t.Errorf("the test does not set PatchDomain.%s", field.Name)
		}
	}
	f.mustApply(patch)
	for _, mode := range []zone.Mode{zone.ModeCNAME, zone.ModeDelegated} {
		f.mustApply(ChangeMode{id, mode})
		if f.mustApply(patch).Changed {
			t.Errorf("the change to mode %v lost a setting", mode)
		}
	}
}

// Both modes can send mail from the registered domain, but only a subdomain of it can be delegated.
func TestChangeModeDelegatesSubdomainOfRegisteredDomain(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	c := newAddDomain(testID(50), "customer.test", zone.ModeCNAME, "acme")
	c.RegisteredDomain = c.Name
	f.mustApply(c)
	first := f.domain(testID(50))
	f.mustApply(ChangeMode{testID(50), zone.ModeDelegated})
	if d := f.domain(testID(50)); d.Name != mustName("send.customer.test") {
		t.Errorf("delegated name = %s, want send.customer.test", d.Name)
	}
	f.mustApply(ChangeMode{testID(50), zone.ModeCNAME})
	if d := f.domain(testID(50)); d.Name != first.Name || !slices.Equal(d.CustomerRecords(), first.CustomerRecords()) {
		t.Errorf("CustomerRecords() after changing back = %v, want %v", d.CustomerRecords(), first.CustomerRecords())
	}
	checkStateInvariants(t, f.st)
}

func TestChangeModeRejectedIfDataWouldBeLost(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	add := func(n uint64, domain string, mode zone.Mode, edit func(*AddDomain)) {
		t.Helper()
		c := newAddDomain(testID(n), domain, mode, "acme")
		edit(&c)
		f.mustApply(c)
	}
	add(50, "a.kept.test", zone.ModeCNAME, func(c *AddDomain) {
		c.BoundTargets.Bounce = mustName("bounce.old.p-dns.test")
	})
	add(51, "b.kept.test", zone.ModeCNAME, func(c *AddDomain) { *c = asImport(*c, "old") })
	add(52, "c.kept.test", zone.ModeDelegated, func(*AddDomain) {})
	f.mustApply(SetRecords{
		Domain: testID(52),
		RRsets: []dnsdata.RRset{mustRRset("www.c.kept.test", dnsdata.TypeA, 300, "192.0.2.1")},
	})
	add(53, "both.kept.test", zone.ModeCNAME, func(*AddDomain) {})
	add(54, "both.kept.test", zone.ModeDelegated, func(*AddDomain) {})
	for n := uint64(50); n <= 54; n++ {
		d := f.domain(testID(n))
		other := zone.ModeCNAME
		if d.Mode == other {
			other = zone.ModeDelegated
		}
		before := mustSnapshot(t, f.st)
		if r := f.apply(ChangeMode{d.ID, other}); r.Rejection == nil {
			t.Errorf("%s: change to mode %v was accepted, want a rejection", d.Name, other)
		}
		// A rejection advances only the applied index.
		if after := mustSnapshot(t, f.st.WithRaftIndex(f.st.Index()-1)); !bytes.Equal(before, after) {
			t.Errorf("%s: rejected ChangeMode changed the state", d.Name)
		}
		if got := f.st.AvailableModes(d); !slices.Equal(got, []zone.Mode{d.Mode}) {
			t.Errorf("%s: AvailableModes = %v, want only the current mode", d.Name, got)
		}
	}
	checkStateInvariants(t, f.st)
}

func TestChangeModeKeepsSnapshotReadable(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	id := f.addDelegatedDomain(1, "send.customer.test", "acme")
	f.mustApply(PatchDomain{ID: id, SigningScope: new(mustName("send.customer.test"))})
	f.mustApply(ChangeMode{id, zone.ModeCNAME})
	if got := f.domain(id).Name; got != mustName("customer.test") {
		t.Fatalf("name = %s, want customer.test", got)
	}
	f.reloadFromSnapshot()
}

func TestChangeModeKeepsConsistencyCheckRequest(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
	a := f.st.NewApplier()
	results := a.Apply(f.raftIndex+1, []Entry{
		{At: f.now, Command: CheckConsistency{}},
		{At: f.now, Command: ChangeMode{testID(1), zone.ModeCNAME}},
	})
	if !results[1].Changed {
		t.Fatalf("ChangeMode: %s, want a change", results[1].describe())
	}
	if !a.ConsistencyCheckRequested() {
		t.Error("ConsistencyCheckRequested() = false, want true")
	}
}
