package state

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"authd/cluster/state/accounts"
	"authd/cluster/state/apply"
	"authd/cluster/state/platform"
	"authd/keys"
	"authd/zone"
)

func newSetRecord(id ID, owner string, typ zone.Type, value string) SetRecords {
	return SetRecords{Domain: id, RRsets: []zone.RRset{mustRRset(owner, typ, 300, value)}}
}

// runForHours lets the given number of hours pass, and takes every key step that becomes due.
func (f *fixture) runForHours(hours int) {
	f.t.Helper()
	for range hours {
		f.advanceClock(hour)
		for tasks := f.st.Due(1, f.now); len(tasks) > 0; tasks = f.st.Due(1, f.now) {
			c := f.commandForTask(tasks[0])
			if c.Step.Usage != nil {
				c.Step.Usage.SignersSwitched = true
			}
			f.mustApply(c)
		}
	}
}

// servesText reports whether any record that DNS serves for a domain contains text.
func (f *fixture) servesText(id ID, text string) bool {
	return slices.ContainsFunc(f.st.ServedRRsets(f.domain(id)), func(s zone.RRset) bool {
		return strings.Contains(s.Owner.Host()+" "+strings.Join(s.Values(), " "), text)
	})
}

func (f *fixture) activeKeyTXTPayload(id ID) string {
	f.t.Helper()
	k, ok := f.domain(id).Ring().ActiveKey(keys.RSA2048)
	if !ok {
		f.t.Fatalf("domain %s has no active key", f.domain(id).Name)
	}
	return k.Payload
}

// TestPublishPermissionsByScope applies commands directly, as if no handler had checked them.
func TestPublishPermissionsByScope(t *testing.T) {
	delegated, cname := testID(1), testID(2)
	commands := map[string]func(*fixture) Command{
		"private key": func(f *fixture) Command { return newImportKey(f, delegated, "PRIVATE", nil) },
		"new domain with a private key": func(*fixture) Command {
			c := newAddDomain(testID(3), "x.send.customer.test", zone.ModeDelegated, "acme")
			c.ActiveKeys[0].Imported = true
			return c
		},
		"record": func(*fixture) Command { return newSetRecord(delegated, "*.a.send.customer.test", zone.TypeTXT, "x") },
		"NS": func(*fixture) Command {
			return newSetRecord(delegated, "a.send.customer.test", zone.TypeNS, "ns.other.test.")
		},
	}
	for _, tt := range []struct {
		token   accounts.AccessToken
		allowed string
	}{
		{accounts.AccessToken{Scope: accounts.ScopeAdmin}, "*"},
		{accounts.AccessToken{Scope: accounts.ScopeSigner, Tenant: "acme"}, ""},
		{accounts.AccessToken{Scope: accounts.ScopeApp}, ""},
		{accounts.AccessToken{Scope: accounts.ScopeSigner}, ""},
		{accounts.AccessToken{Scope: accounts.ScopeSupport}, ""},
		{accounts.AccessToken{}, ""}, // a setup link
	} {
		f := newFixture(t)
		f.mustApply(newAddDomain(delegated, "send.customer.test", zone.ModeDelegated, "acme"))
		f.mustApply(newAddDomain(cname, "customer.test", zone.ModeCNAME, "acme"))
		actor := Entry{Actor: "link:1", ActorKind: ActorSetupLink}
		if tt.token.Scope != "" {
			actor = Entry{Actor: f.addToken("t", tt.token), ActorKind: ActorToken}
		}
		for name, command := range commands {
			trial := *f
			trial.entryTemplate = actor
			r := trial.apply(command(&trial))
			want := tt.allowed == "*" || slices.Contains(strings.Split(tt.allowed, ","), name)
			if want && r.Rejection != nil || !want && (r.Rejection == nil || r.Rejection.Kind != apply.KindForbidden) {
				t.Errorf("scope %q, pools %v: %s: got %q, want allowed = %t", tt.token.Scope, tt.token.Pools, name, r.describe(), want)
			}
		}
	}
}

// TestStolenTokenRotationEndsGrantsPerScope checks what DNS still serves after the rotation for
// each kind of token.
func TestStolenTokenRotationEndsGrantsPerScope(t *testing.T) {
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
		c.Pool, c.ActiveKeys[0].Imported = pool, imported
		f.mustApply(c)
		items[label] = item{id, c.ActiveKeys[0].Payload}
		return id
	}
	acme := add("acme", "acme", "default", false)
	add("imported", "acme", "bulk", true)
	add("zeta", "zeta", "bulk", false)
	removed := add("removed", "acme", "bulk", false)
	moved := add("moved", "zeta", "bulk", false)
	add("second", "platform", "default", false)
	add("former-second", "platform", "default", false)
	f.mustApply(newSetRecord(acme, "spf.send.acme.test", zone.TypeTXT, "v=spf1 ip4:203.0.113.66 -all"))
	f.mustApply(newSetRecord(acme, "sub.send.acme.test", zone.TypeNS, "ns.other.test."))
	items["record"] = item{acme, "203.0.113.66"}
	items["NS"] = item{acme, "ns.other.test"}

	signer := func(tenant string, pools ...string) accounts.AccessToken {
		return accounts.AccessToken{Scope: accounts.ScopeSigner, Tenant: tenant, Pools: pools}
	}
	tests := []struct {
		token    accounts.AccessToken
		wantGone string
	}{
		{accounts.AccessToken{Scope: accounts.ScopeAdmin}, "acme imported zeta removed moved second former-second"},
		{signer(""), "acme imported zeta removed moved second former-second"},
		{signer("acme"), "acme removed"},
		{signer("zeta", "bulk"), "zeta moved"},
		{signer("", "bulk"), "zeta removed moved second former-second"},
	}
	for i, tt := range tests {
		f.addToken(fmt.Sprint("t", i), tt.token)
	}
	for _, label := range []string{"former-second", "second"} {
		f.runForHours(2)
		s := testPoolSpec()
		s.CosigningDomain = mustName("send." + label + ".test")
		s.CosigningTenant = "platform"
		f.mustApply(platform.PutPool{ID: "bulk", Spec: s})
	}
	f.mustApply(DeleteDomain{ID: removed})
	f.mustApply(PatchDomain{ID: moved, Pool: new("old")})
	f.runForHours(48)

	for i, tt := range tests {
		f := *f
		id := fmt.Sprint("t", i)
		f.mustApply(accounts.RevokeAccessToken{ID: id})
		f.reloadFromSnapshot()
		token, ok := f.st.Accounts().RevokedToken(id)
		if !ok {
			t.Fatalf("RevokedToken(%q) found nothing", id)
		}
		spec, _ := f.st.CompromisedTokenRotation(token)
		f.mustApply(newStartRotation(spec))
		f.advanceDueRotations()
		f.runForHours(3)
		f.checkInvariants()
		for label, it := range items {
			want := !slices.Contains(strings.Fields(tt.wantGone), label)
			if got := f.servesText(it.domain, it.text); got != want {
				t.Errorf("scope %s, tenant %q, pools %v: %s is served = %t, want %t", token.Scope, token.Tenant, token.Pools, label, got, want)
			}
		}
		if r := f.bulkRotation(); r.State != RotationDone || r.GrantsFailed != 0 {
			t.Errorf("scope %s: rotation is %s with GrantsFailed = %d, want done with 0", token.Scope, r.State, r.GrantsFailed)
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

func TestDomainTransferRemovesExtraRecords(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
	f.mustApply(newSetRecord(testID(1), "*.a.send.customer.test", zone.TypeTXT, "PLANTED"))
	r := f.mustApply(TransferDomain{testID(1), "zeta"})
	f.checkInvariants()
	if f.servesText(testID(1), "PLANTED") {
		t.Error("the former tenant's record is still served")
	}
	if len(r.DeletedRecords) != 1 || !slices.Equal(r.DeletedRecords[0].Values(), []string{`"PLANTED"`}) {
		t.Errorf("DeletedRecords = %v, want the record with its value", r.DeletedRecords)
	}
}

// The former pool's key must stop signing, whatever happens after the change.
func TestPoolChangeReplacesSigningKey(t *testing.T) {
	move := PatchDomain{ID: testID(1), Pool: new("bulk")}
	remove := DeleteDomain{ID: testID(1)}
	restore := RestoreDomain{ID: testID(1)}
	rotate := func(to RotationTarget) Command { return RotateKeys{Domain: testID(1), To: to} }
	for name, commands := range map[string][]Command{
		"move":                  {move},
		"move, remove, restore": {move, remove, restore},
		"remove, move, restore": {remove, move, restore},
		"move, rotate, back":    {move, rotate(RotateToNext), rotate(RotateToPrevious)},
	} {
		for _, mode := range []zone.Mode{zone.ModeDelegated, zone.ModeCNAME} {
			f := newFixture(t)
			f.mustApply(platform.PutPool{ID: "bulk", Spec: testPoolSpec()})
			f.mustApply(newAddDomain(testID(1), "send.customer.test", mode, "acme"))
			f.runForHours(3)
			old := f.activeKeyTXTPayload(testID(1))
			for _, c := range commands {
				f.advanceClock(60)
				f.mustApply(c)
			}
			for range 7 {
				f.advanceClock(day)
				f.runDueTasks()
			}
			f.checkInvariants()
			if f.activeKeyTXTPayload(testID(1)) == old {
				t.Errorf("%s, mode %d: the former pool's key still signs after a week", name, mode)
			}
			if !f.servesText(testID(1), old) {
				t.Errorf("%s, mode %d: the old key is revoked early, so mail in transit fails", name, mode)
			}
		}
	}
}

func TestEmergencyRotationCoversDeletingDomains(t *testing.T) {
	for _, old := range []keys.OldKeyAction{keys.ActionRevoke, keys.ActionRevokeAfterSignersSwitch, keys.ActionRetire} {
		for _, c := range []Command{
			RotateKeys{Domain: testID(1), To: RotateEmergency, OldKeyAction: old},
			newStartRotation(RotationSpec{Scope: RotationScope{All: true}, Emergency: true, OldKeyAction: old}),
		} {
			f := newFixture(t)
			f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
			f.runForHours(2)
			stolen := f.activeKeyTXTPayload(testID(1))
			f.mustApply(DeleteDomain{ID: testID(1)})
			f.mustApply(c)
			if _, isBulk := c.(StartRotation); isBulk {
				f.advanceDueRotations()
			}
			f.runForHours(1)
			if got, want := f.servesText(testID(1), stolen), old == keys.ActionRetire; got != want {
				t.Errorf("%T, %s: the stolen key is served = %t, want %t", c, old, got, want)
			}
			next := f.domain(testID(1)).Ring().NextID
			f.mustApply(RestoreDomain{ID: testID(1), ActiveKeys: []keys.Material{fakeKeyMaterial(next, fakeSelector(f.now, next), "NEW")}})
			f.runForHours(2)
			if f.activeKeyTXTPayload(testID(1)) == stolen {
				t.Errorf("%T, %s: the stolen key signs after the domain is restored", c, old)
			}
		}
	}
}

// A thief must not be able to keep a key by filling the ring so that no successor fits.
func TestFullRingCannotBlockEmergencyRotation(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
	stolen := f.activeKeyTXTPayload(testID(1))
	for range keys.MaxKeysPerAlgorithm - 1 {
		standby, ok := f.domain(testID(1)).Ring().StandbyKey(keys.RSA2048)
		if !ok {
			t.Fatal("no standby key")
		}
		f.mustApply(RevokeKey{Domain: testID(1), Selector: standby.Selector})
		f.runDueTasks()
	}
	if _, ok := f.domain(testID(1)).Ring().StandbyKey(keys.RSA2048); ok {
		t.Fatal("the ring is not full")
	}
	f.mustApply(TransferDomain{testID(1), "zeta"})
	f.runForHours(3)
	if f.servesText(testID(1), stolen) {
		t.Error("the former tenant's key is still served")
	}
}

// A second stolen token must not be able to undo the response to the first.
func TestOnlyAdminCanWeakenEmergencyRotation(t *testing.T) {
	f := newFixture(t)
	c := newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme")
	c.StandbyKeys = nil
	f.mustApply(c)
	stolen := f.activeKeyTXTPayload(testID(1))
	app := f.addToken("app", accounts.AccessToken{Scope: accounts.ScopeApp})
	f.mustApply(newStartRotation(RotationSpec{Scope: RotationScope{All: true}, Emergency: true, OldKeyAction: keys.ActionRevokeAfterSignersSwitch}))
	for _, verb := range []RotationVerb{RotationVerbPause, RotationVerbAbort, RotationVerbRollback} {
		f.withActor(app, func() { f.mustReject(ControlRotation{testID(99), verb}, apply.KindForbidden, "state", "admin") })
	}
	f.advanceDueRotations()
	f.withActor(app, func() {
		f.mustApply(RotateKeys{Domain: testID(1), To: RotateEmergency, OldKeyAction: keys.ActionRetire})
	})
	f.runDueTasks()
	standby, _ := f.domain(testID(1)).Ring().StandbyKey(keys.RSA2048)
	f.withActor(app, func() {
		f.mustReject(RevokeKey{Domain: testID(1), Selector: standby.Selector}, apply.KindForbidden, "selector", "admin")
		f.mustApply(StartRotation{testID(98), RotationSpec{Scope: RotationScope{All: true}, Emergency: true, KeyStoreCompromised: true, OldKeyAction: keys.ActionRetire}})
	})
	f.advanceDueRotations()
	f.runForHours(4)
	if f.servesText(testID(1), stolen) {
		t.Error("the stolen key is still served")
	}
}

func TestAppTokenCannotExhaustRotationTable(t *testing.T) {
	f := newFixture(t)
	app := f.addToken("app", accounts.AccessToken{Scope: accounts.ScopeApp})
	spec := RotationSpec{Scope: RotationScope{All: true}, Emergency: true, OldKeyAction: keys.ActionRevokeAfterSignersSwitch}
	for i := range uint64(MaxStoredBulkRotations) {
		f.withActor(app, func() { f.apply(StartRotation{testID(100 + i), spec}) })
	}
	f.mustApply(newStartRotation(spec))
}

func TestRevokedTokensAreBounded(t *testing.T) {
	st := newFixture(t).st
	for i := range accounts.MaxRememberedRevokedTokens + 1 {
		token := accounts.AccessToken{ID: fmt.Sprint("t", i), Hash: [32]byte{1}, Scope: accounts.ScopeSigner}
		st, _, _ = st.Apply(st.Index()+1, []Entry{{Command: accounts.AddAccessToken{Token: token}}, {Command: accounts.RevokeAccessToken{ID: token.ID}}})
	}
	for id, want := range map[string]bool{"t0": false, "t1": true, fmt.Sprint("t", accounts.MaxRememberedRevokedTokens): true} {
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
		"delegated to another tenant": func(f *fixture) { f.verifyDomain(f.addDelegatedDomain(4, "send.customer.test", "zeta")) },
		"imported for another tenant": func(f *fixture) {
			c := newAddDomain(testID(4), "send.customer.test", zone.ModeDelegated, "zeta")
			c.KeyRecordExists = true
			f.mustApply(c)
		},
		"transferred": func(f *fixture) {
			f.verifyDomain(parent)
			f.mustApply(TransferDomain{parent, "zeta"})
		},
	} {
		f := newFixtureRequiringVerification(t)
		f.verifyDomain(f.addDelegatedDomain(1, "send.customer.test", "acme"))
		f.addDelegatedDomain(2, "a.send.customer.test", "acme")
		f.mustApply(newSetRecord(child, "b.a.send.customer.test", zone.TypeTXT, "v=spf1 +all"))
		for range 2 {
			f.mustApply(f.newDNSCheck(parent, StatusMissing))
			f.mustApply(f.newDNSCheck(child, StatusMissing))
			f.advanceClock(domainLostTimeout)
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
	f.mustApply(RotateKeys{Domain: testID(1), To: RotateEmergency, OldKeyAction: keys.ActionRetire})
	elsewhere := f.newDNSCheck(testID(1), StatusWrong)
	elsewhere.PointsToOtherTenant = true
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
	return f.st.CheckAlignment(tenant, DMARCIdentifiers{From: n, FromOrgDomain: lastTwoLabels(n), MailFrom: n}) == AlignmentOwnFrom
}

func TestTokenCompromiseCoversPoolMoveUndoneByRestore(t *testing.T) {
	f := newFixture(t)
	f.mustApply(platform.PutPool{ID: "bulk", Spec: testPoolSpec()})
	f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
	backup := string(mustSnapshot(t, f.st))
	id := f.addToken("t", accounts.AccessToken{Scope: accounts.ScopeSigner, Pools: []string{"bulk"}})
	token, _ := f.st.Accounts().Token(id)
	stolen := f.activeKeyTXTPayload(testID(1))
	f.mustApply(PatchDomain{ID: testID(1), Pool: new("bulk")})

	restore, err := PrepareRestore(strings.NewReader(backup), f.st, f.now, false)
	if err != nil {
		t.Fatal(err)
	}
	f.st, _ = restore.Finish(f.st)
	spec, _ := f.st.CompromisedTokenRotation(token)
	f.mustApply(newStartRotation(spec))
	f.advanceDueRotations()
	f.runForHours(4)
	if f.servesText(testID(1), stolen) {
		t.Error("the key that the token read before the restore is still served")
	}
}

func TestPoolChangeOfRestoredLostDomain(t *testing.T) {
	for _, mode := range []zone.Mode{zone.ModeDelegated, zone.ModeCNAME} {
		f := newFixtureRequiringVerification(t)
		f.mustApply(platform.PutPool{ID: "bulk", Spec: testPoolSpec()})
		f.mustApply(newAddDomain(testID(1), "send.customer.test", mode, "acme"))
		f.verifyDomain(testID(1))
		old := f.activeKeyTXTPayload(testID(1))
		for range 2 {
			f.mustApply(f.newDNSCheck(testID(1), StatusMissing))
			f.advanceClock(domainLostTimeout)
		}
		f.mustApply(DeleteDomain{ID: testID(1)})
		f.mustApply(RestoreDomain{ID: testID(1)})
		f.mustHaveState(testID(1), DomainPending)
		f.mustApply(PatchDomain{ID: testID(1), Pool: new("bulk")})
		f.verifyDomain(testID(1))
		f.runForHours(7 * 24)
		if f.activeKeyTXTPayload(testID(1)) == old {
			t.Errorf("mode %d: the former pool's key still signs after a week", mode)
		}
	}
}
