package state

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"authd/internal/testenv"
	"authd/state/accounts"
	"authd/state/apply"
	"authd/state/health"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// A tenant may be gone by the time that its token is reported. A restore revives its keys, until the
// operator repeats the report.
func TestTheftOfDeletedTenantsToken(t *testing.T) {
	f := newFixture(t)
	f.entryTemplate.Reason = "test"
	f.mustApply(newAddDomain(testID(1), "send.zeta.test", zone.ModeDelegated, "zeta"))
	f.runFor(2 * hour)
	backup, stolen := f.st, f.signingKey(testID(1)).Key.Payload
	f.mustApply(DeleteDomain{ID: testID(1), Immediate: true})
	f.mustApply(accounts.DeleteTenant{ID: "zeta"})
	f.startRotation(EmergencyForTheft("zeta"))
	f.runFor(hour)
	f.restoreAndSweep(backup)
	f.startRotation(EmergencyForTheft("zeta"))
	f.runFor(3 * hour)
	if f.servesText(testID(1), stolen+`"`) {
		t.Error("the restored domain serves the stolen key")
	}
}

// A thief fetches every key that a token reaches during a random history. Whenever the theft is
// reported, DNS must in the end serve none of its keys. Seeds count up from AUTHD_SEED.
func TestReportedTheftEndsEveryFetchedKey(t *testing.T) {
	runs := uint64(90)
	if !testenv.Integration {
		runs = 30
	}
	first, numKeys := testenv.Get(t, 0), 0
	for seed := first; seed < first+testenv.Size(runs, 600); seed++ {
		numKeys += runThefts(t, seed)
	}
	if numKeys == 0 {
		t.Error("no key was stolen, so the histories show nothing")
	}
}

// runThefts runs one history, and returns the number of stolen keys that it has checked.
func runThefts(t *testing.T, seed uint64) (numKeys int) {
	r := rand.New(rand.NewPCG(seed, 0))
	pools, tenants := []string{"default", "bulk", "third"}, []string{"acme", "zeta", "platform"}
	f := newFixture(t)
	f.entryTemplate.Reason = "test"
	f.mustApply(accounts.AddTenant{ID: "platform"})
	spec := testPoolSpec()
	spec.Open = true
	for i, tenant := range tenants {
		f.mustApply(platform.PutPool{ID: pools[i], Spec: spec})
		mode := []zone.Mode{zone.ModeCNAME, zone.ModeDelegated}[r.IntN(2)]
		f.mustApply(newAddDomain(testID(uint64(i+1)), "send."+tenant+".test", mode, tenant))
	}
	f.runFor(2 * hour)
	rights := accounts.AccessToken{Role: accounts.RoleSigner, Tenant: []string{"", "zeta", "platform"}[r.IntN(3)]}
	tokenID := f.addToken("t", rights)
	stolen, _ := f.st.Accounts().Token(tokenID)

	var history []string
	do := func(what string, c Command) {
		if f.apply(c).Changed {
			history = append(history, what)
		}
	}
	const numSteps = 16
	backup, reportAt := f.st, numSteps-1-r.IntN(numSteps/2)
	fetched := map[string]bool{}
	for step := range numSteps {
		for d := range f.st.Domains(ID{}) {
			for _, s := range d.SigningKeys() {
				if step <= reportAt && f.st.Sending().CanSign(d) && CanUseKey(stolen, d, s.Key) {
					fetched[s.Key.Payload] = true
					if !f.servesText(d.ID, s.Key.Payload+`"`) {
						t.Fatalf("AUTHD_SEED=%d: %s does not serve its active key", seed, d.Name)
					}
				}
			}
		}
		if step == reportAt { // The following steps may overtake the emergency's cursor.
			f.startRotation(EmergencyForTheft(stolen.Tenant))
			do("report the token of "+cmp.Or(stolen.Tenant, "all tenants"), accounts.RevokeAccessToken{ID: stolen.ID})
		}
		f.advanceClock(r.Int64N(2))
		n, pool, tenant := r.Uint64N(3), pools[r.IntN(len(pools))], tenants[r.IntN(2)]
		id, name := testID(n+1), " "+tenants[n]+".test"
		switch r.IntN(14) {
		case 0, 1:
			do("move"+name+" to "+pool, PatchDomain{ID: id, Pool: &pool})
		case 2, 3:
			do("rotate"+name, RequestRotation{id})
		case 4:
			do("delete"+name, DeleteDomain{ID: id})
		case 5:
			do("restore"+name, RestoreDomain{ID: id})
		case 6:
			do("purge"+name, DeleteDomain{ID: id, Immediate: true})
		case 7:
			cosigned := spec
			cosigned.CosigningDomain, cosigned.CosigningTenant = mustName("send.platform.test"), "platform"
			do("cosign in "+pool, platform.PutPool{ID: pool, Spec: cosigned})
		case 8:
			do("delete pool "+pool, platform.RemovePool{ID: pool})
			do("reset pool "+pool, platform.PutPool{ID: pool, Spec: spec})
		case 9:
			do("suspend or resume "+tenant, accounts.PatchTenant{ID: tenant, Suspended: new(r.IntN(2) == 0)})
		case 10:
			history = append(history, "wait")
			f.runFor(2 * hour)
		case 11:
			history = append(history, "back up")
			backup = f.st
		default:
			history = append(history, "restore the backup")
			f.restoreAndSweep(backup)
			if step >= reportAt { // as docs/how-to/recovery.md says
				f.startRotation(EmergencyForTheft(stolen.Tenant))
			}
		}
	}
	f.runFor(3 * hour)
	for d := range f.st.Domains(ID{}) {
		for key := range fetched {
			if f.servesText(d.ID, key+`"`) {
				t.Errorf("AUTHD_SEED=%d: %s serves a stolen key after: %s",
					seed, d.Name, strings.Join(history, "; "))
			}
		}
	}
	return len(fetched)
}

// A snapshot stores neither the index nor the keys' records with the fields that it is built from.
func TestIndexOfImportedKeysFollowsDomains(t *testing.T) {
	const payload = "v=DKIM1; k=rsa; p=SHARED"
	f := newFixture(t)
	f.mustApply(newImport(9, "acme", "OTHER"))
	var want []ID
	for n, tenant := range []string{"acme", "acme", "zeta"} {
		want = append(want, f.mustApply(newImport(uint64(n+1), tenant, "SHARED")).ID)
	}
	slices.SortFunc(want, compareIDs)
	f.entryTemplate.Reason = "gone"
	for ; ; want = want[1:] {
		f.reloadFromSnapshot()
		f.checkInvariants()
		var got []ID
		for d := range f.st.KeyStatus().DomainsSharingKey(health.HashKey(payload)) {
			got = append(got, d.ID)
		}
		if !slices.Equal(got, want) {
			t.Errorf("DomainsSharingKey() = %v, want %v", got, want)
		}
		if len(want) == 0 {
			return
		}
		f.mustApply(DeleteDomain{ID: want[0], Immediate: true})
	}
}

// The search skips ahead in two ordered sets, so it must not miss a key however they interleave.
func TestStolenSharedKeysAmongOthers(t *testing.T) {
	f := newFixture(t)
	var want []health.KeyHash
	for i := range uint64(40) {
		seed := fmt.Sprint("KEY", i)
		f.verifyDomain(f.mustApply(newImport(2*i+1, "acme", seed)).ID)
		isShared, isStolen := i%2 == 0, i%3 != 0
		if isShared {
			f.mustApply(newImport(2*i+2, "zeta", seed))
		}
		if isStolen {
			f.startRotation(emergencyFor(testID(2*i+1), StolenSigned))
		}
		if isShared && isStolen {
			want = append(want, health.HashKey("p="+seed))
		}
	}
	slices.Sort(want)
	if got := slices.Collect(f.st.KeyStatus().StolenSharedKeys()); !slices.Equal(got, want) {
		t.Errorf("StolenSharedKeys() = %v, want %v", got, want)
	}
}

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

// A mail server whose token is forgotten would go on signing with the stolen keys.
func TestThiefsTokensDoNotDisplaceMailServers(t *testing.T) {
	testenv.MarkSlow(t)
	for _, c := range []struct {
		thiefsRole accounts.Role
		polls      bool
	}{{accounts.RoleMetrics, false}, {accounts.RoleAdmin, true}, {accounts.RoleSigner, true}} {
		f := newFixture(t)
		add := func(id string, role accounts.Role) [32]byte {
			token := accounts.AccessToken{ID: id, Hash: sha256.Sum256([]byte(id)), Role: role}
			f.mustApply(accounts.AddAccessToken{Token: token})
			return token.Hash
		}
		add("stolen", accounts.RoleAdmin)
		mailServer := add("a-mail-server", accounts.RoleSigner)
		if c.polls {
			f.mustApply(accounts.MarkTokenPolling{ID: "a-mail-server"})
		}
		for i := range accounts.MaxRememberedRevokedTokens {
			add(fmt.Sprint("thief", i), c.thiefsRole)
		}
		f.mustApply(accounts.RevokeAccessToken{ID: "stolen", CreatedSince: 1})
		if !f.st.Accounts().IsRevokedSigner(mailServer) {
			t.Errorf("%+v: the mail server's token is forgotten", c)
		}
		if _, ok := f.st.Accounts().RevokedToken("stolen"); !ok {
			t.Errorf("%+v: the stolen token is forgotten", c)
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
	f.startRotation(emergencyFor(testID(1), StolenSigned))
	elsewhere := f.newDNSCheck(testID(1), health.Bad)
	elsewhere.Check.PointsToOtherTenant = true
	f.mustApply(elsewhere)
	f.mustHaveState(testID(1), DomainLost)

	f.mustApply(DeleteDomain{ID: testID(1)})
	f.reloadFromSnapshot()
	if !f.st.KeyStatus().SummarizeExposures(f.now, 10).Exposed() {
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
	return f.st.Sending().CheckAlignment(tenant, DMARCIdentifiers{From: n,
		FromOrgDomain: lastTwoLabels(n), MailFrom: n}) == AlignmentOwnFrom
}

// While the nodes are hidden, the name server names that customers have copied remain, and resolve
// to the addresses of secondaries.
func TestHiddenNodesAppearInNoAnswer(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newAddDomain(testID(1), "send.a.test", zone.ModeDelegated, "acme"))
	hide := Settings{
		ClusterID:            f.st.Settings().ClusterID,
		VerificationDisabled: true,
		Settings:             platform.Settings{HideNodesBehindSecondaries: true},
	}
	show := hide
	show.HideNodesBehindSecondaries = false
	addListedSecondary := func(label, address string) {
		add := newPutSecondary(label, address)
		add.ServesDelegatedZones = true
		f.mustApply(add)
		f.mustApply(platform.RecordSecondaryStatus{Name: label, ListedInNS: new(true)})
	}
	addListedSecondary("face1", "203.0.113.1")
	f.mustReject(SetSettings{Settings: hide}, apply.KindConflict,
		"hidden_primaries", "2 public name servers, but the cluster has 1")
	addListedSecondary("face2", "203.0.113.2")
	signing := newPutSecondary("face1", "203.0.113.1")
	signing.ServesDelegatedZones = true
	signing.SignsZones = true
	f.mustApply(signing)
	signing.Name = "face2"
	signing.Addresses = []netip.Addr{netip.MustParseAddr("203.0.113.2")}
	signing.Secret = nil
	f.mustReject(signing, apply.KindConflict, "signs_zones", "already signs the zones")
	domainServers := f.domain(testID(1)).Servers
	check := func(when, ns, ns1, ns2 string, wantAddrs ...string) {
		t.Helper()
		if got := platformRRsetText(t, f.st, "p-dns.test", "p-dns.test", dnsdata.TypeNS); got != ns {
			t.Errorf("%s: NS records = %s, want %s", when, got, ns)
		}
		for host, want := range map[string]string{"ns1.p-dns.test": ns1, "ns2.p-dns.test": ns2} {
			if got := platformRRsetText(t, f.st, "p-dns.test", host, dnsdata.TypeA); got != want {
				t.Errorf("%s: addresses of %s = %s, want %s", when, host, got, want)
			}
		}
		var all []string
		for _, s := range domainServers {
			all = append(all, queryValues(t, zone.NewResponder(f.st.BuildDNSIndex(), ""), s.Name, dnsdata.TypeA)...)
		}
		slices.Sort(all)
		all = slices.Compact(all)
		if !slices.Equal(all, wantAddrs) {
			t.Errorf("%s: addresses of the domain's name servers = %q, want %q", when, all, wantAddrs)
		}
		checkZoneTransferMatchesAnswers(t, f.st, f.st.BuildDNSIndex())
	}
	const secondaryNS = "face1.p-dns.test. face2.p-dns.test."
	const nodeNS = "ns1.p-dns.test. ns2.p-dns.test. "
	const addr1, addr2 = "3600 203.0.113.1", "3600 203.0.113.2"
	checkPublic := func(when string) {
		t.Helper()
		check(when, nodeNS+secondaryNS, "192.0.2.53", "198.51.100.53",
			"3600 192.0.2.53", "3600 198.51.100.53", addr1, addr2)
	}
	checkPublic("public")
	before := f.st
	f.mustApply(SetSettings{Settings: hide})
	check("hidden", secondaryNS, "203.0.113.1", "203.0.113.2", addr1, addr2)
	if _, _, ok := f.st.Transfers().PlatformZoneChanges(before, mustName("p-dns.test")); ok {
		t.Error("PlatformZoneChanges returned a diff, want a full transfer because the domains' name servers changed")
	}
	f.mustApply(platform.PutNameServer{Label: "ns1", Addresses: []netip.Addr{netip.MustParseAddr("10.0.0.1")}})
	check("a node moved", secondaryNS, "203.0.113.1", "203.0.113.2", addr1, addr2)
	f.mustApply(platform.PutNameServer{Label: "ns1", Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.53")}})

	f.mustApply(platform.RemoveSecondary{Name: "face1"})
	check("one secondary dropped", "face2.p-dns.test.", "203.0.113.2", "203.0.113.2", addr2)
	f.mustReject(platform.RemoveSecondary{Name: "face2"}, apply.KindConflict, "name", "make the nodes public again")
	f.mustReject(platform.RecordSecondaryStatus{Name: "face2", MarkedDown: new(true)},
		apply.KindConflict, "name", "make the nodes public again")
	addListedSecondary("face1", "203.0.113.1")
	f.mustApply(SetSettings{Settings: show})
	checkPublic("public again")
}

func TestExposureHasNoEndUntilASecondaryHasNewKeys(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newAddDomain(testID(1), "a.test", zone.ModeCNAME, "acme"))
	provider := newPutSecondary("company", "203.0.113.1")
	provider.Addresses = append(provider.Addresses, netip.MustParseAddr("198.18.0.1"))
	f.mustApply(provider)
	f.mustApply(platform.RecordSecondaryStatus{Name: "company", ListedInNS: new(true)})
	settings := f.st.Settings()
	settings.HideNodesBehindSecondaries = true
	f.mustApply(SetSettings{Settings: settings})
	f.startRotation(emergencyFor(testID(1), StolenSigned))
	f.applyTasks(dueTasks(f.st, f.now))
	for _, hasKeys := range []bool{false, true} {
		if until := f.st.KeyStatus().SummarizeExposures(f.now, 10).Until; (until != 0) != hasKeys {
			t.Errorf("secondary has the keys = %t: Until = %d", hasKeys, until)
		}
		f.recordWatermarks()
	}
}

// A DNS provider's name servers count as one secondary, and do not serve delegated zones. That
// suffices to hide the nodes only if all domains are in CNAME mode.
func TestHiddenNodesWithCNAMEOnlySecondary(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newAddDomain(testID(1), "a.test", zone.ModeCNAME, "acme"))
	provider := newPutSecondary("company", "203.0.113.1")
	provider.Addresses = append(provider.Addresses, netip.MustParseAddr("198.18.0.1"))
	f.mustApply(provider)
	f.mustApply(platform.RecordSecondaryStatus{Name: "company", ListedInNS: new(true)})
	hide := Settings{
		ClusterID:            f.st.Settings().ClusterID,
		VerificationDisabled: true,
		Settings:             platform.Settings{HideNodesBehindSecondaries: true},
	}
	f.mustApply(newAddDomain(testID(2), "send.b.test", zone.ModeDelegated, "acme"))
	f.mustReject(SetSettings{Settings: hide}, apply.KindConflict, "hidden_primaries", "the cluster has 0")
	for _, s := range f.domain(testID(2)).Servers {
		got := queryValues(t, zone.NewResponder(f.st.BuildDNSIndex(), ""), s.Name, dnsdata.TypeA)
		if len(got) != 1 || strings.Contains(got[0], "203.0.113.1") {
			t.Errorf("addresses of the domain's name server = %q, want only the node's, because the provider does not serve the zone", got)
		}
	}
	f.entryTemplate.Reason = "gone"
	f.mustApply(DeleteDomain{ID: testID(2), Immediate: true})
	f.mustApply(SetSettings{Settings: hide})
	got := platformRRsetText(t, f.st, "p-dns.test", "p-dns.test", dnsdata.TypeNS)
	if !f.st.PlatformConfig().NodesHidden() || got != "company.p-dns.test." {
		t.Errorf("NodesHidden() = %t, NS records = %s; want true, company.p-dns.test.",
			f.st.PlatformConfig().NodesHidden(), got)
	}
	f.mustReject(newAddDomain(testID(3), "send.c.test", zone.ModeDelegated, "acme"),
		apply.KindConflict, "mode", "use CNAME mode")
	f.mustApply(newAddDomain(testID(4), "c.test", zone.ModeCNAME, "acme"))
	f.mustReject(platform.RemoveSecondary{Name: "company"}, apply.KindConflict, "name", "make the nodes public again")
	full := newPutSecondary("face1", "203.0.113.2")
	full.ServesDelegatedZones = true
	f.mustApply(full)
	f.mustApply(platform.RecordSecondaryStatus{Name: "face1", ListedInNS: new(true)})
	f.mustApply(newAddDomain(testID(3), "send.c.test", zone.ModeDelegated, "acme"))
	f.mustReject(platform.RemoveSecondary{Name: "face1"}, apply.KindConflict, "name", "make the nodes public again")
}
