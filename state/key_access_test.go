package state

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"authd/state/accounts"
	"authd/state/apply"
	"authd/state/health"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

func newSetRecord(id ID, owner string, typ dnsdata.Type, value string) SetRecords {
	return SetRecords{Domain: id, RRsets: []dnsdata.RRset{mustRRset(owner, typ, 300, value)}}
}

// servesText reports whether any record that DNS serves for a domain contains text.
func (f *fixture) servesText(id ID, text string) bool {
	return slices.ContainsFunc(f.st.ServedRRsets(f.domain(id)), func(s dnsdata.RRset) bool {
		return strings.Contains(s.Owner.Host()+" "+strings.Join(s.Values(), " "), text)
	})
}

// TestPublishPermissionsByRole applies commands directly, as if no handler had checked them.
func TestPublishPermissionsByRole(t *testing.T) {
	delegated, cname := testID(1), testID(2)
	commands := map[string]func(*fixture) Command{
		"new domain with a private key": func(*fixture) Command {
			c := newAddDomain(testID(3), "x.send.customer.test", zone.ModeDelegated, "acme")
			return asImport(c, "old")
		},
		"record": func(*fixture) Command {
			return newSetRecord(delegated, "*.a.send.customer.test", dnsdata.TypeTXT, "x")
		},
		"NS": func(*fixture) Command {
			return newSetRecord(delegated, "a.send.customer.test", dnsdata.TypeNS, "ns.other.test.")
		},
	}
	for _, tt := range []struct {
		token   accounts.AccessToken
		allowed string
	}{
		{accounts.AccessToken{Role: accounts.RoleAdmin}, "*"},
		{accounts.AccessToken{Role: accounts.RoleSigner, Tenant: "acme"}, ""},
		{accounts.AccessToken{Role: accounts.RoleApp}, ""},
		{accounts.AccessToken{Role: accounts.RoleSigner}, ""},
		{accounts.AccessToken{Role: accounts.RoleStaff}, ""},
		{accounts.AccessToken{}, ""}, // a setup link
	} {
		f := newFixture(t)
		f.mustApply(newAddDomain(delegated, "send.customer.test", zone.ModeDelegated, "acme"))
		f.mustApply(newAddDomain(cname, "customer.test", zone.ModeCNAME, "acme"))
		actor := Entry{Actor: "link:1", ActorKind: ActorSetupLink}
		if tt.token.Role != "" {
			actor = Entry{Actor: f.addToken("t", tt.token), ActorKind: ActorToken}
		}
		for name, command := range commands {
			trial := *f
			trial.entryTemplate = actor
			r := trial.apply(command(&trial))
			want := tt.allowed == "*" || slices.Contains(strings.Split(tt.allowed, ","), name)
			if want && r.Rejection != nil || !want && (r.Rejection == nil || r.Rejection.Kind != apply.KindForbidden) {
				t.Errorf("role %q: %s: got %q, want allowed = %t", tt.token.Role, name, r.describe(), want)
			}
		}
	}
}

// TestStolenTokenEndsKeysPerRole checks what DNS still serves after the emergency for each kind of
// token.
func TestStolenTokenEndsKeysPerRole(t *testing.T) {
	f := newFixture(t)
	f.mustApply(accounts.AddTenant{ID: "platform"})
	for _, pool := range []string{"bulk", "old"} {
		f.mustApply(platform.PutPool{ID: pool, Spec: testPoolSpec()})
	}
	type item struct {
		domain ID
		text   string
	}
	items := make(map[string]item)
	add := func(label, tenant, pool string, imported bool) ID {
		id := testID(uint64(len(items) + 1))
		c := newAddDomain(id, "send."+label+".test", zone.ModeDelegated, tenant)
		c.Pool = pool
		items[label] = item{id, c.Keys[0].Payload}
		if imported {
			c = asImport(c, "old")
		}
		f.mustApply(c)
		f.verifyDomain(id)
		return id
	}
	acme := add("acme", "acme", "default", false)
	add("imported", "acme", "bulk", true)
	add("zeta", "zeta", "bulk", false)
	removed := add("removed", "acme", "bulk", false)
	moved := add("moved", "zeta", "bulk", false)
	add("second", "platform", "default", false)
	add("former-second", "platform", "default", false)
	f.mustApply(newSetRecord(acme, "spf.send.acme.test", dnsdata.TypeTXT, "v=spf1 ip4:203.0.113.66 -all"))
	f.mustApply(newSetRecord(acme, "sub.send.acme.test", dnsdata.TypeNS, "ns.other.test."))
	items["record"] = item{acme, "203.0.113.66"}
	items["NS"] = item{acme, "ns.other.test"}

	signer := func(tenant string) accounts.AccessToken {
		return accounts.AccessToken{Role: accounts.RoleSigner, Tenant: tenant}
	}
	tests := []struct {
		token    accounts.AccessToken
		wantGone string
	}{
		{accounts.AccessToken{Role: accounts.RoleAdmin},
			"acme imported zeta removed moved after-move second former-second"},
		{signer(""), "acme imported zeta removed moved after-move second former-second"},
		{signer("acme"), "acme removed"},
		{signer("zeta"), "zeta moved after-move"},
		{signer("platform"), "second former-second"},
	}
	for i, tt := range tests {
		f.addToken(fmt.Sprint("t", i), tt.token)
	}
	for _, label := range []string{"former-second", "second"} {
		f.runFor(2 * hour)
		s := testPoolSpec()
		s.CosigningDomain = mustName("send." + label + ".test")
		s.CosigningTenant = "platform"
		f.mustApply(platform.PutPool{ID: "bulk", Spec: s})
	}
	f.mustApply(DeleteDomain{ID: removed})
	f.mustApply(PatchDomain{ID: moved, Pool: new("old")})
	f.mustApply(RequestRotation{moved})
	f.runFor(48 * hour)
	items["after-move"] = item{moved, f.signingKey(moved).Key.Payload}

	for i, tt := range tests {
		f := *f
		id := fmt.Sprint("t", i)
		f.mustApply(accounts.RevokeAccessToken{ID: id})
		f.reloadFromSnapshot()
		token, ok := f.st.Accounts().RevokedToken(id)
		if !ok {
			t.Fatalf("RevokedToken(%q) found nothing", id)
		}
		f.startRotation(EmergencyForTheft(token.Tenant))
		f.runFor(3 * hour)
		f.checkInvariants()
		for label, it := range items {
			want := !slices.Contains(strings.Fields(tt.wantGone), label)
			if got := f.servesText(it.domain, it.text); got != want {
				t.Errorf("role %s, tenant %q: %s is served = %t, want %t", token.Role, token.Tenant, label, got, want)
			}
		}
		if r := f.st.Rotations()[0]; r.FinishedAt == 0 {
			t.Errorf("role %s: the emergency has not finished", token.Role)
		}
	}
}

// reloadFromSnapshot replaces the state with one read from its snapshot.
func (f *fixture) reloadFromSnapshot() {
	f.t.Helper()
	st, err := ReadUntrustedSnapshot(strings.NewReader(string(mustSnapshot(f.t, f.st))))
	if err != nil {
		f.t.Fatal(err)
	}
	f.st = st
}

func TestRevokedTokensAreBounded(t *testing.T) {
	st := newFixture(t).st
	for i := range accounts.MaxRememberedRevokedTokens + 1 {
		token := accounts.AccessToken{ID: fmt.Sprint("t", i), Hash: [32]byte{1}, Role: accounts.RoleSigner}
		st, _, _ = st.Apply(st.Index()+1, []Entry{
			{Command: accounts.AddAccessToken{Token: token}},
			{Command: accounts.RevokeAccessToken{ID: token.ID}},
		})
	}
	for id, want := range map[string]bool{
		"t0": false,
		"t1": true,
		fmt.Sprint("t", accounts.MaxRememberedRevokedTokens): true,
	} {
		if _, got := st.Accounts().RevokedToken(id); got != want {
			t.Errorf("RevokedToken(%q) found = %t, want %t", id, got, want)
		}
	}
}

// Once a zone belongs to another tenant, nothing that was verified through its records may remain
// valid.
func TestZoneOwnerChangeUnverifiesDomainsInside(t *testing.T) {
	parent := testID(1)
	child := testID(2)
	alias := testID(3)
	for name, takeOver := range map[string]func(*fixture){
		"delegated to another tenant": func(f *fixture) {
			f.verifyDomain(f.addDelegatedDomain(4,
				"send.customer.test", "zeta"))
		},
		"imported for another tenant": func(f *fixture) {
			c := newAddDomain(testID(4), "send.customer.test", zone.ModeDelegated, "zeta")
			f.mustApply(asImport(c, "old"))
		},
	} {
		f := newFixtureRequiringVerification(t)
		f.verifyDomain(f.addDelegatedDomain(1, "send.customer.test", "acme"))
		f.addDelegatedDomain(2, "a.send.customer.test", "acme")
		f.mustApply(newSetRecord(child, "b.a.send.customer.test", dnsdata.TypeTXT, "v=spf1 +all"))
		for range 2 {
			f.mustApply(f.newDNSCheck(parent, health.Bad))
			f.mustApply(f.newDNSCheck(child, health.Bad))
			f.advanceClock(health.LostAfter)
		}
		f.mustApply(newAddDomain(alias, "send.customer.test", zone.ModeCNAME, "acme"))
		f.verifyDomain(alias)
		if !f.servesText(child, "+all") || !f.maySend("acme", "send.customer.test") {
			t.Fatal("the former tenant cannot send before the change")
		}

		takeOver(f)
		f.checkInvariants()
		f.reloadFromSnapshot()
		if f.servesText(child, "+all") {
			t.Errorf("%s: the former tenant's lost zone is still served", name)
		}
		if f.maySend("acme", "send.customer.test") {
			t.Errorf("%s: the former tenant may still send through its CNAME domain", name)
		}
		f.verifyDomain(alias)
		if f.domain(alias).State != DomainVerified {
			t.Errorf("%s: a later DNS check leaves the CNAME domain %s, want verified", name, f.domain(alias).State)
		}
	}
}

func TestLostDomainAfterRemoval(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	f.mustApply(newAddDomain(testID(1), "customer.test", zone.ModeCNAME, "acme"))
	f.verifyDomain(testID(1))
	f.startRotation(emergencyFor(testID(1), LeakSigned))
	elsewhere := f.newDNSCheck(testID(1), health.Bad)
	elsewhere.Check.PointsToOtherTenant = true
	f.mustApply(elsewhere)
	f.mustHaveState(testID(1), DomainLost)

	f.mustApply(DeleteDomain{ID: testID(1)})
	f.reloadFromSnapshot()
	if !f.st.SummarizeExposures(f.now, 10).Exposed() {
		t.Error("removing the domain hides its compromised key")
	}
	f.mustApply(RestoreDomain{ID: testID(1)})
	f.checkInvariants()
	if f.maySend("acme", "customer.test") {
		t.Error("removing and restoring the lost domain lets its tenant send again")
	}
}

// maySend reports whether the milter would let tenant use domain in From: and MAIL FROM.
func (f *fixture) maySend(tenant, domain string) bool {
	n := mustName(domain)
	return f.st.CheckAlignment(tenant, DMARCIdentifiers{From: n,
		FromOrgDomain: lastTwoLabels(n), MailFrom: n}) == AlignmentOwnFrom
}
