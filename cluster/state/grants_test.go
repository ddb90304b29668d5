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

func external(m *keys.Material) { m.PublicOnly = true }

func setRecord(id ID, owner string, typ zone.Type, value string) SetRecords {
	return SetRecords{Domain: id, Sets: []zone.RRset{rrset(owner, typ, 300, value)}}
}

// settle lets the given number of hours pass, and takes every key step that becomes due.
func (w *world) settle(hours int) {
	w.t.Helper()
	for range hours {
		w.later(hour)
		for tasks := w.m.Due(1, w.at); len(tasks) > 0; tasks = w.m.Due(1, w.at) {
			c := w.stepOf(tasks[0])
			if c.Step.Usage != nil {
				c.Step.Usage.SignersSwitched = true
			}
			w.must(c)
		}
	}
}

// serves reports whether any record that DNS serves for a domain contains text.
func (w *world) serves(id ID, text string) bool {
	return slices.ContainsFunc(w.m.ServedRRsets(w.domain(id)), func(s zone.RRset) bool {
		return strings.Contains(s.Owner.Host()+" "+strings.Join(s.Values(), " "), text)
	})
}

func (w *world) activePayload(id ID) string {
	w.t.Helper()
	k, ok := w.domain(id).Ring().ActiveKey(keys.RSA2048)
	if !ok {
		w.t.Fatalf("domain %s has no active key", w.domain(id).Name)
	}
	return k.Payload
}

// TestWhoMayPublish applies commands directly, as if no handler had checked them.
func TestWhoMayPublish(t *testing.T) {
	delegated, cname := tok(1), tok(2)
	commands := map[string]func(*world) Command{
		"private key": func(w *world) Command { return brought(w, delegated, "PRIVATE", nil) },
		"new domain with a private key": func(*world) Command {
			c := domainOf(tok(3), "x.send.customer.test", zone.ModeDelegated, "acme")
			c.Active[0].Imported = true
			return c
		},
		"external key":       func(w *world) Command { return brought(w, delegated, "PUBLIC", external) },
		"external cname key": func(w *world) Command { return brought(w, cname, "PUBLIC", external) },
		"record":             func(*world) Command { return setRecord(delegated, "*.a.send.customer.test", zone.TypeTXT, "x") },
		"NS": func(*world) Command {
			return setRecord(delegated, "a.send.customer.test", zone.TypeNS, "ns.other.test.")
		},
		"vendor key": func(*world) Command {
			return setRecord(delegated, "20260101000000pm._domainkey.send.customer.test", zone.TypeTXT, "x")
		},
		"nested vendor key": func(*world) Command {
			return setRecord(delegated, "20260101000000pm._domainkey.a.send.customer.test", zone.TypeTXT, "x")
		},
		"vendor alias": func(*world) Command {
			return setRecord(delegated, "pm-bounces.send.customer.test", zone.TypeCNAME, "pm.mtasv.net.")
		},
		"other alias": func(*world) Command {
			return setRecord(delegated, "pm-bounces.send.customer.test", zone.TypeCNAME, "host.other.test.")
		},
	}
	vendor := func(pool string) accounts.AccessToken {
		return accounts.AccessToken{Scope: accounts.ScopeVendor, Vendor: "postmark", Pools: []string{pool}}
	}
	for _, tt := range []struct {
		token   accounts.AccessToken
		allowed string
	}{
		{accounts.AccessToken{Scope: accounts.ScopeAdmin}, "*"},
		{accounts.AccessToken{Scope: "tenant:acme"}, "external key,external cname key,record,vendor key,nested vendor key,vendor alias,other alias"},
		{accounts.AccessToken{Scope: "tenant:zeta"}, ""},
		{vendor("default"), "external cname key,vendor key,vendor alias"},
		{vendor("other"), ""},
		{accounts.AccessToken{Scope: accounts.ScopeApp}, ""},
		{accounts.AccessToken{Scope: accounts.ScopeSigner}, ""},
		{accounts.AccessToken{Scope: accounts.ScopeSupport}, ""},
		{accounts.AccessToken{}, ""}, // a set-up link
	} {
		w := newWorld(t)
		w.must(domainOf(delegated, "send.customer.test", zone.ModeDelegated, "acme"))
		w.must(domainOf(cname, "customer.test", zone.ModeCNAME, "acme"))
		actor := Entry{Actor: "link:1", ActorKind: ActorSetupLink}
		if tt.token.Scope != "" {
			actor = Entry{Actor: w.addToken("t", tt.token), ActorKind: ActorToken}
		}
		for what, command := range commands {
			trial := *w
			trial.who = actor
			r := trial.do(command(&trial))
			want := tt.allowed == "*" || slices.Contains(strings.Split(tt.allowed, ","), what)
			if want && r.Rejection != nil || !want && (r.Rejection == nil || r.Rejection.Kind != apply.KindForbidden) {
				t.Errorf("scope %q, pools %v: %s: got %q, want allowed = %t", tt.token.Scope, tt.token.Pools, what, r.text(), want)
			}
		}
	}
}

// TestStolenTokenRotation checks what DNS still serves after the rotation for each kind of token.
func TestStolenTokenRotation(t *testing.T) {
	w := newWorld(t)
	w.must(accounts.AddTenant{ID: "platform"})
	for _, pool := range []string{"bulk", "old"} {
		w.must(platform.PutPool{ID: pool, Spec: spec()})
	}
	type item struct {
		domain ID
		text   string
	}
	items := make(map[string]item)
	add := func(label, tenant, pool string, imported bool) ID {
		id := tok(uint64(len(items) + 1))
		c := domainOf(id, "send."+label+".test", zone.ModeDelegated, tenant)
		c.Pool, c.Active[0].Imported = pool, imported
		w.must(c)
		items[label] = item{id, c.Active[0].Payload}
		return id
	}
	acme := add("acme", "acme", "default", false)
	add("imported", "acme", "bulk", true)
	add("zeta", "zeta", "bulk", false)
	removed := add("removed", "acme", "bulk", false)
	moved := add("moved", "zeta", "bulk", false)
	add("second", "platform", "default", false)
	add("former-second", "platform", "default", false)
	w.must(setRecord(acme, "spf.send.acme.test", zone.TypeTXT, "v=spf1 ip4:203.0.113.66 -all"))
	w.must(setRecord(acme, "sub.send.acme.test", zone.TypeNS, "ns.other.test."))
	w.must(setRecord(moved, "20260101000000pm._domainkey.send.moved.test", zone.TypeTXT, "VENDOR"))
	w.must(brought(w, acme, "EXTERNAL", external))
	items["record"], items["NS"] = item{acme, "203.0.113.66"}, item{acme, "ns.other.test"}
	items["vendor-key"], items["external"] = item{moved, "VENDOR"}, item{acme, "EXTERNAL"}

	signer := func(tenant string, pools ...string) accounts.AccessToken {
		return accounts.AccessToken{Scope: accounts.ScopeSigner, Tenant: tenant, Pools: pools}
	}
	tests := []struct {
		token accounts.AccessToken
		ended string
	}{
		{accounts.AccessToken{Scope: accounts.ScopeAdmin}, "acme imported zeta removed moved second former-second"},
		{signer(""), "acme imported zeta removed moved second former-second"},
		{signer("acme"), "acme removed"},
		{signer("zeta", "bulk"), "zeta moved"},
		{signer("", "bulk"), "zeta removed moved second former-second"},
		{accounts.AccessToken{Scope: "tenant:acme"}, "acme removed record external"},
		{accounts.AccessToken{Scope: accounts.ScopeVendor, Vendor: "postmark", Pools: []string{"bulk"}}, "vendor-key"},
		{accounts.AccessToken{Scope: accounts.ScopeVendor, Vendor: "postmark", Pools: []string{"default"}}, ""},
	}
	for i, tt := range tests {
		w.addToken(fmt.Sprint("t", i), tt.token)
	}
	for _, label := range []string{"former-second", "second"} {
		w.settle(2)
		s := spec()
		s.CosigningDomain = name("send." + label + ".test")
		s.CosigningTenant = "platform"
		w.must(platform.PutPool{ID: "bulk", Spec: s})
	}
	w.must(DeleteDomain{ID: removed})
	w.must(PatchDomain{ID: moved, Pool: new("old")})
	w.settle(48)

	for i, tt := range tests {
		w := *w
		id := fmt.Sprint("t", i)
		w.must(accounts.RevokeAccessToken{ID: id})
		w.reload()
		token, ok := w.m.Accounts().RevokedToken(id)
		if !ok {
			t.Fatalf("RevokedToken(%q) finds nothing", id)
		}
		spec, _ := w.m.CompromisedTokenRotation(token)
		w.must(start1(spec))
		w.advance()
		w.settle(3)
		w.checkIndexes()
		for label, it := range items {
			want := !slices.Contains(strings.Fields(tt.ended), label)
			if got := w.serves(it.domain, it.text); got != want {
				t.Errorf("scope %s, tenant %q, pools %v: %s is served = %t, want %t", token.Scope, token.Tenant, token.Pools, label, got, want)
			}
		}
		if r := w.rotation(); r.State != RotationDone || r.GrantsFailed != 0 {
			t.Errorf("scope %s: rotation is %s with %d grants left, want done with none", token.Scope, r.State, r.GrantsFailed)
		}
	}
}

// reload replaces the machine with what its snapshot restores.
func (w *world) reload() {
	w.t.Helper()
	m, err := ReadSnapshot(strings.NewReader(string(snapshot(w.t, w.m))))
	if err != nil {
		w.t.Fatal(err)
	}
	w.m = m
}

func TestTransferRemovesRecords(t *testing.T) {
	w := newWorld(t)
	w.must(domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"))
	w.must(setRecord(tok(1), "*.a.send.customer.test", zone.TypeTXT, "PLANTED"))
	r := w.must(TransferDomain{tok(1), "zeta"})
	w.checkIndexes()
	if w.serves(tok(1), "PLANTED") {
		t.Error("the former tenant's record is still served")
	}
	if len(r.Removed) != 1 || !slices.Equal(r.Removed[0].Values(), []string{`"PLANTED"`}) {
		t.Errorf("Removed = %v, want the record with its value", r.Removed)
	}
}

// The former pool's key must stop signing, whatever happens after the change.
func TestPoolChangeReplacesSigningKey(t *testing.T) {
	move := PatchDomain{ID: tok(1), Pool: new("bulk")}
	leave, restore := DeleteDomain{ID: tok(1)}, RestoreDomain{ID: tok(1)}
	rotate := func(to RotationTarget) Command { return RotateKeys{Domain: tok(1), To: to} }
	for what, commands := range map[string][]Command{
		"move":                  {move},
		"move, remove, restore": {move, leave, restore},
		"remove, move, restore": {leave, move, restore},
		"move, rotate, back":    {move, rotate(RotateToNext), rotate(RotateToPrevious)},
	} {
		for _, mode := range []zone.Mode{zone.ModeDelegated, zone.ModeCNAME} {
			w := newWorld(t)
			w.must(platform.PutPool{ID: "bulk", Spec: spec()})
			w.must(domainOf(tok(1), "send.customer.test", mode, "acme"))
			w.settle(3)
			old := w.activePayload(tok(1))
			for _, c := range commands {
				w.later(60)
				w.must(c)
			}
			for range 7 {
				w.later(day)
				w.runDue()
			}
			w.checkIndexes()
			if w.activePayload(tok(1)) == old {
				t.Errorf("%s, mode %d: the former pool's key still signs after a week", what, mode)
			}
			if !w.serves(tok(1), old) {
				t.Errorf("%s, mode %d: the old key is revoked early, so mail in transit fails", what, mode)
			}
		}
	}
}

func TestEmergencyCoversRemovedDomains(t *testing.T) {
	for _, old := range []keys.OldKeyAction{keys.ActionRevoke, keys.ActionRevokeWhenSwitched, keys.ActionRetire} {
		for _, c := range []Command{
			RotateKeys{Domain: tok(1), To: RotateEmergency, OldKeyAction: old},
			start1(RotationSpec{Scope: RotationScope{All: true}, Emergency: true, OldKeyAction: old}),
		} {
			w := newWorld(t)
			w.must(domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"))
			w.settle(2)
			stolen := w.activePayload(tok(1))
			w.must(DeleteDomain{ID: tok(1)})
			w.must(c)
			if _, isFleet := c.(StartRotation); isFleet {
				w.advance()
			}
			w.settle(1)
			if got, want := w.serves(tok(1), stolen), old == keys.ActionRetire; got != want {
				t.Errorf("%T, %s: the stolen key is served = %t, want %t", c, old, got, want)
			}
			next := w.domain(tok(1)).Ring().NextID
			w.must(RestoreDomain{ID: tok(1), Active: []keys.Material{material(next, mintSelector(w.at, next), "NEW")}})
			w.settle(2)
			if w.activePayload(tok(1)) == stolen {
				t.Errorf("%T, %s: the stolen key signs after the domain is restored", c, old)
			}
		}
	}
}

// A thief must not be able to keep a key by leaving no room for its successor.
func TestEmergencyInFullRing(t *testing.T) {
	w := newWorld(t)
	w.must(domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"))
	stolen := w.activePayload(tok(1))
	for range keys.MaxKeys - 1 {
		standby, ok := w.domain(tok(1)).Ring().StandbyKey(keys.RSA2048)
		if !ok {
			t.Fatal("no standby key")
		}
		w.must(RevokeKey{Domain: tok(1), Selector: standby.Selector})
		w.runDue()
	}
	if _, ok := w.domain(tok(1)).Ring().StandbyKey(keys.RSA2048); ok {
		t.Fatal("the ring is not full")
	}
	w.must(TransferDomain{tok(1), "zeta"})
	w.settle(3)
	if w.serves(tok(1), stolen) {
		t.Error("the former tenant's key is still served")
	}
}

// A second stolen token must not be able to undo the response to the first.
func TestOnlyAdminWeakensEmergency(t *testing.T) {
	w := newWorld(t)
	c := domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme")
	c.Standby = nil
	w.must(c)
	stolen := w.activePayload(tok(1))
	app := w.addToken("app", accounts.AccessToken{Scope: accounts.ScopeApp})
	w.must(start1(RotationSpec{Scope: RotationScope{All: true}, Emergency: true, OldKeyAction: keys.ActionRevokeWhenSwitched}))
	for _, verb := range []uint8{VerbPause, VerbAbort, VerbRollback} {
		w.as(app, func() { w.refuse(ControlRotation{tok(99), verb}, apply.KindForbidden, "state", "admin") })
	}
	w.advance()
	w.as(app, func() { w.must(RotateKeys{Domain: tok(1), To: RotateEmergency, OldKeyAction: keys.ActionRetire}) })
	w.runDue()
	standby, _ := w.domain(tok(1)).Ring().StandbyKey(keys.RSA2048)
	w.as(app, func() {
		w.refuse(RevokeKey{Domain: tok(1), Selector: standby.Selector}, apply.KindForbidden, "selector", "admin")
		w.must(StartRotation{tok(98), RotationSpec{Scope: RotationScope{All: true}, Emergency: true, StoreCompromised: true, OldKeyAction: keys.ActionRetire}})
	})
	w.advance()
	w.settle(4)
	if w.serves(tok(1), stolen) {
		t.Error("the stolen key is still served")
	}
}

func TestAppCannotUseUpRotations(t *testing.T) {
	w := newWorld(t)
	app := w.addToken("app", accounts.AccessToken{Scope: accounts.ScopeApp})
	spec := RotationSpec{Scope: RotationScope{All: true}, Emergency: true, OldKeyAction: keys.ActionRevokeWhenSwitched}
	for i := range uint64(MaxRotations) {
		w.as(app, func() { w.do(StartRotation{tok(100 + i), spec}) })
	}
	w.must(start1(spec))
}

func TestRevokedTokensAreBounded(t *testing.T) {
	m := newWorld(t).m
	for i := range accounts.MaxRevokedTokens + 1 {
		token := accounts.AccessToken{ID: fmt.Sprint("t", i), Hash: [32]byte{1}, Scope: accounts.ScopeSigner}
		m, _, _ = m.Apply(m.Index()+1, []Entry{{Command: accounts.AddAccessToken{Token: token}}, {Command: accounts.RevokeAccessToken{ID: token.ID}}})
	}
	for id, want := range map[string]bool{"t0": false, "t1": true, fmt.Sprint("t", accounts.MaxRevokedTokens): true} {
		if _, got := m.Accounts().RevokedToken(id); got != want {
			t.Errorf("RevokedToken(%q) found = %t, want %t", id, got, want)
		}
	}
}

// Once a zone is another tenant's, or its records have ended, nothing that they proved may count.
func TestProofsEndWithTheZone(t *testing.T) {
	parent, child, alias := tok(1), tok(2), tok(3)
	for what, takeOver := range map[string]func(*world){
		"delegated to another tenant": func(w *world) { w.prove(w.claim(4, "send.customer.test", "zeta")) },
		"imported for another tenant": func(w *world) {
			c := domainOf(tok(4), "send.customer.test", zone.ModeDelegated, "zeta")
			c.AlreadyInUse = true
			w.must(c)
		},
		"transferred": func(w *world) {
			w.prove(parent)
			w.must(TransferDomain{parent, "zeta"})
		},
	} {
		w := unverified(t)
		w.prove(w.claim(1, "send.customer.test", "acme"))
		w.claim(2, "a.send.customer.test", "acme")
		w.must(setRecord(child, "b.a.send.customer.test", zone.TypeTXT, "v=spf1 +all"))
		for range 2 {
			w.must(w.seen(parent, StatusMissing))
			w.must(w.seen(child, StatusMissing))
			w.later(lostAfter)
		}
		w.must(domainOf(alias, "send.customer.test", zone.ModeCNAME, "acme"))
		w.prove(alias)
		if !w.serves(child, "+all") || !w.maySend("acme", "send.customer.test") {
			t.Fatal("the former tenant cannot send before the change")
		}

		takeOver(w)
		w.checkIndexes()
		w.reload()
		if w.serves(child, "+all") {
			t.Errorf("%s: the former tenant's lost zone is still served", what)
		}
		if w.maySend("acme", "send.customer.test") {
			t.Errorf("%s: the former tenant may still send through its CNAME domain", what)
		}
		if w.prove(alias); w.domain(alias).State != DomainVerified {
			t.Errorf("%s: a later DNS check leaves the CNAME domain %s, want verified", what, w.domain(alias).State)
		}
	}
}

// A thief can prove a domain for a tenant of its own with a record in the victim's zone.
func TestStolenTokenKeepsNoProof(t *testing.T) {
	const selector = "20260101000000pm._domainkey.send.customer.test"
	for _, rights := range []accounts.AccessToken{
		{Scope: "tenant:acme"},
		{Scope: accounts.ScopeVendor, Vendor: "postmark", Pools: []string{"default"}},
	} {
		for _, isCheckInFlight := range []bool{false, true} {
			w := unverified(t)
			w.prove(w.claim(1, "send.customer.test", "acme"))
			id := w.addToken("t", rights)
			token, _ := w.m.Accounts().Token(id)
			w.must(SetRecords{Domain: tok(1), Sets: []zone.RRset{rrset(selector, zone.TypeTXT, day, "KEY")}})
			w.must(domainOf(tok(2), "send.customer.test", zone.ModeCNAME, "zeta"))
			check := w.seen(tok(2))
			if !isCheckInFlight {
				if w.must(check); !w.maySend("zeta", "send.customer.test") {
					t.Fatal("the thief's tenant cannot send before the rotation")
				}
			}
			spec, _ := w.m.CompromisedTokenRotation(token)
			w.must(start1(spec))
			w.advance()
			w.do(check)
			w.checkIndexes()
			if w.maySend("zeta", "send.customer.test") {
				t.Errorf("scope %s, check in flight %t: the thief's tenant may still send", rights.Scope, isCheckInFlight)
			}
			if got := w.m.SummarizeExposures(w.at+day-1, 10); !got.Exposed() {
				t.Errorf("scope %s: no warning while caches may hold the removed record", rights.Scope)
			}
		}
	}
}

func TestLostDomainAfterRemoval(t *testing.T) {
	w := unverified(t)
	w.must(domainOf(tok(1), "customer.test", zone.ModeCNAME, "acme"))
	w.prove(tok(1))
	w.must(RotateKeys{Domain: tok(1), To: RotateEmergency, OldKeyAction: keys.ActionRetire})
	elsewhere := w.seen(tok(1), StatusWrong)
	elsewhere.PointsToOtherTenant = true
	w.must(elsewhere)
	w.requireState(tok(1), DomainLost)

	w.must(DeleteDomain{ID: tok(1)})
	w.reload()
	if !w.m.SummarizeExposures(w.at, 10).Exposed() {
		t.Error("removing the domain hides its compromised key")
	}
	w.must(RestoreDomain{ID: tok(1)})
	w.checkIndexes()
	if w.maySend("acme", "customer.test") {
		t.Error("removing and restoring the lost domain lets its tenant send again")
	}
}

// maySend reports whether the milter would let tenant use domain in From: and MAIL FROM.
func (w *world) maySend(tenant, domain string) bool {
	n := name(domain)
	return w.m.CheckAlignment(tenant, MailDomains{From: n, FromOrg: registrable(n), MailFrom: n}) == AlignmentOwnFrom
}

func TestRestoreRemembersFormerPools(t *testing.T) {
	w := newWorld(t)
	w.must(platform.PutPool{ID: "bulk", Spec: spec()})
	w.must(domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"))
	backup := string(snapshot(t, w.m))
	id := w.addToken("t", accounts.AccessToken{Scope: accounts.ScopeSigner, Pools: []string{"bulk"}})
	token, _ := w.m.Accounts().Token(id)
	stolen := w.activePayload(tok(1))
	w.must(PatchDomain{ID: tok(1), Pool: new("bulk")})

	restore, err := LoadRestore(strings.NewReader(backup), w.m, w.at, false)
	if err != nil {
		t.Fatal(err)
	}
	w.m, _ = restore.Finish(w.m)
	spec, _ := w.m.CompromisedTokenRotation(token)
	w.must(start1(spec))
	w.advance()
	w.settle(4)
	if w.serves(tok(1), stolen) {
		t.Error("the key that the token read before the restore is still served")
	}
}

func TestPoolChangeOfRestoredLostDomain(t *testing.T) {
	for _, mode := range []zone.Mode{zone.ModeDelegated, zone.ModeCNAME} {
		w := unverified(t)
		w.must(platform.PutPool{ID: "bulk", Spec: spec()})
		w.must(domainOf(tok(1), "send.customer.test", mode, "acme"))
		w.prove(tok(1))
		old := w.activePayload(tok(1))
		for range 2 {
			w.must(w.seen(tok(1), StatusMissing))
			w.later(lostAfter)
		}
		w.must(DeleteDomain{ID: tok(1)})
		w.must(RestoreDomain{ID: tok(1)})
		w.requireState(tok(1), DomainPending)
		w.must(PatchDomain{ID: tok(1), Pool: new("bulk")})
		w.prove(tok(1))
		w.settle(7 * 24)
		if w.activePayload(tok(1)) == old {
			t.Errorf("mode %d: the former pool's key still signs after a week", mode)
		}
	}
}
