package signing_test

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver/servertest"
	"authd/internal/apiserver/signing"
	"authd/internal/testenv"
	"authd/keys"
	"authd/state"
	"authd/state/accounts"
	"authd/state/health"
	"authd/zone"
	"authd/zone/dnsdata"
)

// A feedClient follows the feed as docs/reference/signer-protocol.md describes.
type feedClient struct {
	*testEnv
	token               string
	cursor              string
	keysByTenantAndFrom map[string]api.FromDomainKeys // keyed by tenant and From: domain
	hasCompleteList     bool
}

func (env *testEnv) newFeedClient(access accounts.AccessToken) *feedClient {
	env.Helper()
	return &feedClient{testEnv: env, token: env.AddToken(access), keysByTenantAndFrom: map[string]api.FromDomainKeys{}}
}

// read reads and applies one page without waiting for changes.
func (f *feedClient) read(limit int) api.SigningChanges {
	f.Helper()
	resp := f.get(f.cursor, fmt.Sprintf("wait=0&limit=%d", limit))
	if resp.Code != http.StatusOK {
		f.Fatalf("GET %s = %d %s, want 200", signing.FeedPath, resp.Code, resp.Body)
	}
	page := servertest.Decode[api.SigningChanges](f.testEnv, resp)
	if page.StartsFullList {
		f.keysByTenantAndFrom = map[string]api.FromDomainKeys{}
	}
	for _, i := range page.Items {
		f.keysByTenantAndFrom[i.Tenant+" "+i.From] = i
		if len(i.Selectors) == 0 && i.NoKeyAction == "" {
			delete(f.keysByTenantAndFrom, i.Tenant+" "+i.From)
		}
	}
	f.cursor, f.hasCompleteList = page.NextCursor, page.FullListComplete
	return page
}

func (f *feedClient) get(after, query string) servertest.Response {
	f.Helper()
	r := servertest.NewRequest("GET", signing.FeedPath+"?"+query+"&after="+url.QueryEscape(after), "")
	r.Header.Set("Authorization", "Bearer "+f.token)
	return f.Send(r)
}

const (
	otherDomainFeedEntry    = "mail.other.example: mail.other.example"
	customerDomainFeedEntry = "send.customer.example: send.customer.example"
)

// catchUp reads to the end of the feed and returns the signed names as "tenant from: domain
// domain". In these tests each domain also signs for its registered parent; catchUp checks those
// entries and omits them.
func (f *feedClient) catchUp() (signed []string) {
	f.Helper()
	for pages := 0; ; pages++ {
		before := f.cursor
		if page := f.read(1); page.NextCursor == before {
			break
		}
		if pages > 1000 {
			f.Fatal("feed did not end after 1000 pages")
		}
	}
	for _, key := range slices.Sorted(maps.Keys(f.keysByTenantAndFrom)) {
		if f.keysByTenantAndFrom[key].NoKeyAction != "" {
			continue
		}
		text := strings.TrimSpace(key) + ":"
		for _, s := range f.keysByTenantAndFrom[key].Selectors {
			text += " " + s.Domain
		}
		if strings.Count(f.keysByTenantAndFrom[key].From, ".") > 1 {
			signed = append(signed, text)
		} else if signer := f.keysByTenantAndFrom[f.keysByTenantAndFrom[key].Tenant+" "+
			f.keysByTenantAndFrom[key].SigningDomain]; !slices.Equal(signer.Selectors, f.keysByTenantAndFrom[key].Selectors) {
			f.Errorf("parent entry %s has different selectors than its signing domain %+v", text, signer)
		}
	}
	return signed
}

func (f *feedClient) wantSignedNames(step string, want ...string) {
	f.Helper()
	if got := f.catchUp(); !slices.Equal(got, want) || !f.hasCompleteList {
		f.Errorf("%s: signed names = %q (complete = %t), want %q and a complete list",
			step, got, f.hasCompleteList, want)
	}
}

// After every kind of change, a client of the feed agrees with the key documents.
func TestFeedTracksSigningKeys(t *testing.T) {
	env := newTestEnv(t)
	acme := env.AddDelegatedDomain("acme", "customer.example")
	env.AddDelegatedDomain("globex", "mail.other.example")
	f := env.newFeedClient(accounts.AccessToken{Role: accounts.RoleSigner, SignerEnforcesFromDomains: true})
	f.wantSignedNames("initial list", otherDomainFeedEntry, customerDomainFeedEntry)

	env.AddDelegatedDomain("acme", "news.third.example")
	f.wantSignedNames("domain added", otherDomainFeedEntry,
		"news.third.example: news.third.example", customerDomainFeedEntry)
	env.MustDo(http.StatusOK, "PATCH", "/v1/tenants/acme", `{"suspended":true}`)
	f.wantSignedNames("tenant suspended", otherDomainFeedEntry)
	env.MustDo(http.StatusOK, "PATCH", "/v1/tenants/acme", `{"suspended":false}`)
	f.wantSignedNames("tenant resumed", otherDomainFeedEntry,
		"news.third.example: news.third.example", customerDomainFeedEntry)
	env.MustDo(http.StatusOK, "PATCH", "/v1/pools/default",
		`{"spf":["ip4:192.0.2.0/24"],"cosigning_domain":"mail.other.example"}`)
	f.wantSignedNames("cosigning enabled", otherDomainFeedEntry,
		"news.third.example: news.third.example mail.other.example", customerDomainFeedEntry+" mail.other.example")
	env.MustDo(http.StatusOK, "DELETE", "/v1/domains/news.third.example", "")
	f.wantSignedNames("domain deleted", otherDomainFeedEntry, customerDomainFeedEntry+" mail.other.example")

	old := f.keysByTenantAndFrom[" send.customer.example"].Selectors[0].Selector
	env.rotate(acme)
	f.catchUp()
	current := f.keysByTenantAndFrom[" send.customer.example"].Selectors[0].Selector
	doc := servertest.Decode[api.VaultSigningReply](env,
		env.MustDo(http.StatusOK, "GET", "/v1/dkim/send.customer.example", ""))
	if current == old || doc.Data.Selector != current {
		t.Errorf("after rotation: document selector = %s, feed selector = %s, want both equal and not %s",
			doc.Data.Selector, current, old)
	}
}

func TestFeedMarksOnlyEmergencies(t *testing.T) {
	env := newTestEnv(t)
	d := env.AddDelegatedDomain("acme", "customer.example")
	f := env.newFeedClient(accounts.AccessToken{Role: accounts.RoleSigner, SignerEnforcesFromDomains: true})
	previous := ""
	check := func(step string, want bool) {
		t.Helper()
		f.catchUp()
		item := f.keysByTenantAndFrom[" "+d.Name]
		if item.Emergency != want || item.Selectors[0].Fingerprint == previous {
			t.Errorf("item after %s = %+v, want a new key and Emergency = %t", step, item, want)
		}
		previous = item.Selectors[0].Fingerprint
	}
	check("the first key", false)
	env.RunKeyJobs()
	env.AdvanceTime(2 * time.Hour)
	spec := state.RotationSpec{Scope: state.RotationScope{All: true}, StolenKeys: state.StolenSigned}
	env.MustApply(state.StartRotation{ID: state.ID{1}, RotationSpec: spec})
	env.RunKeyJobs()
	check("an emergency", true)
	env.rotate(d)
	check("a later rotation", false)
}

// Any tenant can claim the name of the cosigning domain. That must not make every mail server list
// all domains again.
func TestClaimOfCosigningNameStartsNoScan(t *testing.T) {
	env := newTestEnv(t)
	env.AddDelegatedDomain("acme", "customer.example")
	env.AddDelegatedDomain("globex", "mail.other.example")
	env.MustDo(http.StatusOK, "PATCH", "/v1/pools/default",
		`{"spf":["ip4:192.0.2.0/24"],"cosigning_domain":"mail.other.example"}`)
	f := env.newFeedClient(accounts.AccessToken{Role: accounts.RoleSigner, SignerEnforcesFromDomains: true})
	f.catchUp()
	env.SetDNSVerification(true)
	claim := env.AddDomain("acme", "mail.other.example", api.ModeCNAME)
	env.MustDo(http.StatusOK, "PATCH", "/v1/domains/"+claim.ID, `{"pool":"both"}`)
	if page := f.read(1000); len(page.Items) > 0 {
		t.Errorf("page after changing another tenant's claim = %+v, want no scan", page)
	}
	f.wantSignedNames("after the claim", otherDomainFeedEntry, customerDomainFeedEntry+" mail.other.example")
}

// Each page with items makes a mail server fetch keys and reload, and later changes wait for that.
func TestClaimsAddNoItems(t *testing.T) {
	env := newTestEnv(t)
	env.AddDelegatedDomain("acme", "customer.example")
	f := env.newFeedClient(accounts.AccessToken{Role: accounts.RoleSigner, SignerEnforcesFromDomains: true})
	f.catchUp()
	wantNoItems := func(step string) {
		t.Helper()
		if page := f.read(1000); len(page.Items) > 0 {
			t.Errorf("page after %s has the items %+v, want none", step, page.Items)
		}
	}
	env.SetDNSVerification(true)
	claim := env.AddDomain("globex", "x.customer.example", api.ModeCNAME)
	wantNoItems("adding a claim")
	env.MustDo(http.StatusOK, "PATCH", "/v1/tenants/globex", `{"suspended":true}`)
	wantNoItems("suspending its tenant")
	env.MustDo(http.StatusNoContent, "POST", "/v1/domains/"+claim.ID+"/purge?reason=abuse", "")
	wantNoItems("purging it")
}

// A program that writes key files pauses after each page, so a page for each suspension would delay
// other tenants' changes by minutes.
func TestSuspensionsShareFeedPage(t *testing.T) {
	const count = 20
	env := newTestEnv(t)
	for i := range count {
		env.MustDo(http.StatusCreated, "POST", "/v1/tenants", fmt.Sprintf(`{"id":"t%d"}`, i))
		env.AddDomain(fmt.Sprint("t", i), fmt.Sprintf("d%d.example", i), api.ModeCNAME)
	}
	f := env.newFeedClient(accounts.AccessToken{Role: accounts.RoleSigner, SignerEnforcesFromDomains: true})
	f.read(1000)
	for i := range count {
		env.MustDo(http.StatusOK, "PATCH", fmt.Sprint("/v1/tenants/t", i), `{"suspended":true}`)
	}
	env.AddDomain("acme", "later.example", api.ModeCNAME)
	if page := f.read(1000); len(page.Items) != count+1 {
		t.Errorf("page after %d suspensions and a new domain has %d items, want all", count, len(page.Items))
	}
}

// Names outside a signing scope yield no items, but choosing a domain for each of them takes time.
func TestNamesWithoutItemsCountTowardFeedLimit(t *testing.T) {
	env := newTestEnv(t)
	for i := range 4 {
		d := env.AddDelegatedDomain("globex", fmt.Sprintf("d%d.example", i))
		env.MustDo(http.StatusOK, "PATCH", "/v1/domains/"+d.ID, `{"signing_scope":"`+d.Name+`"}`)
	}
	f := env.newFeedClient(accounts.AccessToken{Role: accounts.RoleSigner})
	if page := f.read(5); page.FullListComplete {
		t.Errorf("first page with limit 5 = %+v, want it to end before the last of 8 names", page)
	}
	if got := f.catchUp(); len(got) != 4 {
		t.Errorf("signed names = %q, want only the domains' own 4", got)
	}
}

// A tenant must not be able to make all mail servers start over with names that fill an event.
func TestFeedFollowsPurgeOfLongNames(t *testing.T) {
	env := newTestEnv(t)
	d := env.AddDomain("acme", strings.Repeat(strings.Repeat("a", 60)+".", 3)+"example", api.ModeCNAME)
	path := "/v1/domains/" + d.ID
	env.MustDo(http.StatusOK, "PUT", path+"/from-domains", fmt.Sprintf(`{"from_domains":["a.%s","b.%[1]s"]}`, d.Name))
	f := env.newFeedClient(accounts.AccessToken{Role: accounts.RoleSigner})
	if got := f.catchUp(); len(got) != 3 {
		t.Fatalf("signed names = %q, want 3", got)
	}
	env.MustDo(http.StatusNoContent, "POST", path+"/purge?reason=test", "")
	f.wantSignedNames("purged")
}

// A domain that also signs for its parent appears in the feed under both names, and both are
// updated when it is lost.
func TestFeedListsDomainUnderParentNameItSignsFor(t *testing.T) {
	env := newTestEnv(t)
	env.SetDNSVerification(true)
	d := env.AddDomain("acme", "customer.example", api.ModeDelegated)
	f := env.newFeedClient(accounts.AccessToken{Role: accounts.RoleSigner, Tenant: "acme"})
	f.wantSignedNames("unverified")
	env.ObserveAllRecords(d.Name, "acme")
	env.RunKeyJobs()
	f.wantSignedNames("verified", customerDomainFeedEntry)
	if _, above := f.keysByTenantAndFrom[" customer.example"]; !above || len(f.keysByTenantAndFrom) != 2 {
		t.Errorf("verified: known names = %+v, want the domain and its parent", f.keysByTenantAndFrom)
	}
	env.ObserveRecords(d, health.Bad, health.Bad)
	env.AdvanceTime(4 * day)
	env.ObserveRecords(d, health.Bad, health.Bad)
	env.RunKeyJobs()
	f.wantSignedNames("lost")
	if len(f.keysByTenantAndFrom) > 0 {
		t.Errorf("lost: known names = %+v, want none", f.keysByTenantAndFrom)
	}
}

// checkKeylessActions catches up and checks the action, by From: domain, of the items that have no
// key.
func (f *feedClient) checkKeylessActions(step string, want map[string]string) {
	f.Helper()
	f.catchUp()
	got := map[string]string{}
	for _, i := range f.keysByTenantAndFrom {
		if i.NoKeyAction != "" {
			got[i.From] = i.NoKeyAction
		}
	}
	if !maps.Equal(got, want) {
		f.Errorf("%s: actions without a key = %v, want %v", step, got, want)
	}
}

// Programs that write files for mail servers learn from the feed which mail to delay, and which to
// reject even though a parent domain signs.
func TestFeedReportsDelayOrRejectWithoutKey(t *testing.T) {
	env := newTestEnv(t)
	env.AddDomain("globex", "parent.example.test", api.ModeCNAME)
	env.AddDomain("acme", "team.parent.example.test", api.ModeCNAME)
	env.SetDNSVerification(true)
	env.AddDomain("globex", "send.new.example", api.ModeDelegated)
	early := env.newFeedClient(accounts.AccessToken{Role: accounts.RoleSigner, SignerEnforcesFromDomains: true})
	own := env.newFeedClient(accounts.AccessToken{Role: accounts.RoleSigner, Tenant: "globex"})
	own.checkKeylessActions("own claim", nil)
	waiting := map[string]string{} // a claim has no item
	early.checkKeylessActions("initial list", waiting)
	env.MustDo(http.StatusOK, "PATCH", "/v1/tenants/acme", `{"suspended":true}`)
	late := env.newFeedClient(accounts.AccessToken{Role: accounts.RoleSigner, SignerEnforcesFromDomains: true})
	suspended := maps.Clone(waiting)
	suspended["team.parent.example.test"] = "reject"
	early.checkKeylessActions("suspended", suspended)
	late.checkKeylessActions("initial list after suspension", suspended)
	env.MustDo(http.StatusOK, "PATCH", "/v1/tenants/acme", `{"suspended":false}`)
	for _, f := range []*feedClient{early, late} {
		f.checkKeylessActions("resumed", waiting)
	}
	env.MustDo(http.StatusOK, "PATCH", "/v1/tenants/globex", `{"suspended":true}`)
	early.checkKeylessActions("the parent's tenant is suspended", map[string]string{"parent.example.test": "reject"})
	env.MustDo(http.StatusOK, "PATCH", "/v1/tenants/globex", `{"suspended":false}`)
	env.MustDo(http.StatusOK, "DELETE", "/v1/domains/send.new.example", "")
	early.checkKeylessActions("pending domain deleted", map[string]string{})
}

// A client that names the tenant in its requests sees the tenant of each From: domain. No client
// sees domains outside its token's limits.
func TestFeedRespectsTokenLimits(t *testing.T) {
	env := newTestEnv(t)
	d := env.AddDelegatedDomain("acme", "customer.example")
	env.AddDelegatedDomain("globex", "mail.other.example")
	all := env.newFeedClient(accounts.AccessToken{Role: accounts.RoleSigner})
	acme := env.newFeedClient(accounts.AccessToken{Role: accounts.RoleSigner, Tenant: "acme"})
	globex := env.newFeedClient(accounts.AccessToken{Role: accounts.RoleSigner, Tenant: "globex"})
	all.wantSignedNames("all", "acme "+customerDomainFeedEntry, "globex "+otherDomainFeedEntry)
	acme.wantSignedNames("one tenant", customerDomainFeedEntry)
	globex.wantSignedNames("another tenant", otherDomainFeedEntry)

	env.RunKeyJobs()
	env.MustDo(http.StatusOK, "PATCH", "/v1/domains/mail.other.example", `{"pool":"both"}`)
	if page := acme.read(10); len(page.Items) > 0 {
		t.Errorf("acme's page has another tenant's items %+v, want none", page.Items)
	}
	env.MustDo(http.StatusNoContent, "POST", "/v1/domains/"+d.ID+"/purge?reason=test", "")
	env.AddDelegatedDomain("globex", "customer.example")
	all.wantSignedNames("new tenant", "globex "+otherDomainFeedEntry, "globex "+customerDomainFeedEntry)
	acme.wantSignedNames("name lost")
	globex.wantSignedNames("name gained", otherDomainFeedEntry, customerDomainFeedEntry)
}

func TestFeedLongPollWaitsForChange(t *testing.T) {
	env := newTestEnv(t)
	f := env.newFeedClient(accounts.AccessToken{Role: accounts.RoleSigner, SignerEnforcesFromDomains: true})
	f.wantSignedNames("no domains")
	env.OnWaitApplied = func() {
		env.OnWaitApplied = nil
		env.AddDelegatedDomain("acme", "customer.example")
	}
	page := servertest.Decode[api.SigningChanges](env, f.get(f.cursor, "wait=20"))
	if len(page.Items) != 2 || page.Items[0].From != "send.customer.example" {
		t.Errorf("long poll = %+v, want 2 items starting with send.customer.example", page)
	}
	time.AfterFunc(10*time.Millisecond, env.Handler.EndLongPolls)
	if resp := f.get(f.cursor, "wait=20"); resp.Code != http.StatusOK {
		t.Errorf("long poll during shutdown = %d %s, want 200", resp.Code, resp.Body)
	}
}

// A thief can add more tokens than are remembered after a revocation. A mail server that took the
// refusal for a fault would go on signing with the stolen keys.
func TestLongPollReportsRevocationOfForgottenToken(t *testing.T) {
	env := newTestEnv(t)
	f := env.newFeedClient(tenantToken)
	f.catchUp()
	env.OnWaitApplied = func() {
		env.OnWaitApplied = nil
		for i := range accounts.MaxRememberedRevokedTokens {
			id := fmt.Sprint("thief", i)
			token := accounts.AccessToken{ID: id, Hash: sha256.Sum256([]byte(id)), Role: accounts.RoleSigner}
			env.MustApply(accounts.AddAccessToken{Token: token})
			env.MustApply(accounts.MarkTokenPolling{ID: id})
		}
		env.MustApply(accounts.RevokeAccessToken{ID: "thief0", CreatedSince: 1})
	}
	if resp := f.get(f.cursor, "wait=20"); !strings.Contains(resp.Body.String(), api.CodeTokenRevoked) {
		t.Errorf("long poll = %d %s, want token_revoked", resp.Code, resp.Body)
	}
	if env.State().Accounts().IsRevokedSigner(sha256.Sum256([]byte(f.token))) {
		t.Error("the token is remembered, so the test proves nothing")
	}
}

// A cursor from another history must never be mistaken for a valid one.
func TestFeedRejectsUnknownCursor(t *testing.T) {
	env := newTestEnv(t)
	env.AddDelegatedDomain("acme", "customer.example")
	f := env.newFeedClient(accounts.AccessToken{Role: accounts.RoleSigner, SignerEnforcesFromDomains: true})
	f.catchUp()
	number, hash, _ := strings.Cut(f.cursor, ".")
	other := strings.Map(func(r rune) rune { return map[bool]rune{true: '1', false: '0'}[r == '0'] }, hash)
	for after, status := range map[string]int{
		number + "." + other:                     http.StatusGone,
		"1." + hash:                              http.StatusGone,
		"x":                                      http.StatusGone,
		number:                                   http.StatusGone,
		"0" + f.cursor:                           http.StatusGone,
		f.cursor + ".list":                       http.StatusGone,
		f.cursor + ".all." + env.firstDomainID(): http.StatusGone,
		f.cursor + ".list.x":                     http.StatusGone,
	} {
		if resp := f.get(after, "wait=0"); resp.Code != status || resp.Problem.Field != "after" {
			t.Errorf("GET with cursor %q = %d %s, want %d for the field after", after, resp.Code, resp.Body, status)
		}
	}
	env.MustApply(state.RecordClusterEvent{Action: state.ClusterRecovered, Node: "node-1"})
	if resp := f.get(f.cursor, "wait=0"); resp.Code != http.StatusGone {
		t.Errorf("GET with a cursor from before a recovery = %d %s, want 410", resp.Code, resp.Body)
	}
	f.cursor = ""
	f.catchUp()
	env.Rebuild(t, env.State())
	if resp := f.get(f.cursor, "wait=0"); resp.Code != http.StatusGone {
		t.Errorf("GET with a cursor from before the restore = %d %s, want 410", resp.Code, resp.Body)
	}

	c, err := api.NewClient(api.ClientConfig{
		NodeAddresses: []string{"http://127.0.0.1"},
		Token:         f.token,
		Transport:     env.Handler.InProcessTransport("192.0.2.1:1"),
	})
	if err != nil {
		t.Fatal(err)
	}
	for page, err := range c.FollowSigningChanges(t.Context(), f.cursor) {
		if err != nil {
			t.Fatal(err)
		}
		if !page.StartsFullList || !page.FullListComplete {
			t.Errorf("page after an expired cursor = %+v, want a complete initial list", page)
		}
		if len(page.Items) != 2 {
			t.Errorf("page after an expired cursor = %+v, want 2 items", page)
		}
		break
	}
}

func (env *testEnv) firstDomainID() string {
	for d := range env.State().Domains(state.ID{}) {
		return d.ID.String()
	}
	return ""
}

// After any two changes, a client that follows the feed must know what a new client is told.
func TestFeedFollowerAgreesWithFreshList(t *testing.T) {
	type change struct{ method, path, body string }
	changes := []change{{"PATCH", "/v1/pools/default", `{"cosigning_domain":""}`}}
	domains := []struct{ tenant, name string }{{"acme", "send.customer.example"}, {"house", "sign.platform.example"}}
	for _, d := range domains {
		path := "/v1/domains/" + d.name
		changes = append(changes,
			change{"PATCH", "/v1/tenants/" + d.tenant, `{"suspended":true}`},
			change{"PATCH", "/v1/tenants/" + d.tenant, `{"suspended":false}`},
			change{"PATCH", path, `{"signing_scope":"` + d.name + `"}`},
			change{"PATCH", path, `{"pool":"bulk"}`},
			change{"DELETE", path, ""},
			change{"POST", path + "/restore", ""},
			change{"PUT", path + "/from-domains", `{"from_domains":["new.` + d.name + `"]}`},
			change{"POST", path + "/purge?reason=test", ""},
		)
	}
	accepted := map[change]bool{}
	check := func(t *testing.T, history ...change) {
		env := newTestEnv(t)
		env.AddTenants("acme", "house")
		for _, d := range domains {
			env.AddDelegatedDomain(d.tenant, d.name)
			env.MustDo(http.StatusOK, "PUT", "/v1/domains/"+d.name+"/from-domains",
				`{"from_domains":["old.`+d.name+`","`+d.name[len("send."):]+`"]}`)
		}
		env.MustDo(http.StatusOK, "PATCH", "/v1/pools/bulk", `{"spf":["ip4:192.0.2.0/24"]}`)
		env.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", `{"cosigning_domain":"sign.platform.example"}`)
		var followers []*feedClient
		for _, token := range []accounts.AccessToken{
			{}, {SignerEnforcesFromDomains: true}, {Tenant: "acme"},
		} {
			token.Role = accounts.RoleSigner
			f := env.newFeedClient(token)
			if len(f.catchUp()) == 0 {
				t.Fatalf("token %+v has no keys to begin with", token)
			}
			late := *f
			late.keysByTenantAndFrom = maps.Clone(f.keysByTenantAndFrom)
			followers = append(followers, f, &late)
		}
		for n, c := range history {
			if env.Do(c.method, c.path, c.body).Code < 300 {
				accepted[c] = true
			}
			for i, f := range followers {
				if isLate := i%2 == 1; isLate && n < len(history)-1 {
					continue
				}
				fresh := &feedClient{testEnv: env, token: f.token}
				fresh.catchUp()
				f.catchUp()
				if got, want := f.keysByTenantAndFrom, fresh.keysByTenantAndFrom; !reflect.DeepEqual(got, want) {
					t.Fatalf("after %v, follower %d has\n%+v, want\n%+v", history[:n+1], i, got, want)
				}
			}
		}
	}
	for i, first := range changes {
		for j, second := range changes {
			// Some changes are accepted only without cosigning, or after the one that they undo.
			isSampled := i == 0 || j == i+1
			if !testenv.Integration && !isSampled {
				continue
			}
			t.Run("", func(t *testing.T) { check(t, first, second) })
		}
	}
	for _, c := range changes {
		if !accepted[c] {
			t.Errorf("%v was refused in every history", c)
		}
	}
}

// TestFeedWithManyDomains reads the whole initial list, which has two From: domains per domain, and
// then follows one change.
func TestFeedWithManyDomains(t *testing.T) {
	domains := testenv.Size(1000, 100_000)
	env := newTestEnv(t)
	addManyDomains(env, domains)
	readPage := func(after string) (page api.SigningChanges, size int) {
		r := env.MustDo(http.StatusOK, "GET", "/v1/dkim/changes?wait=0&limit=10000&after="+after, "")
		if err := json.Unmarshal(r.Body.Bytes(), &page); err != nil {
			t.Fatal(err)
		}
		return page, r.Body.Len()
	}
	heap := func() int64 {
		runtime.GC()
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		return int64(m.HeapAlloc)
	}
	before, start := heap(), time.Now()
	items := 0
	bytes := 0
	pages := 0
	longest := time.Duration(0)
	after := ""
	for {
		requestStart := time.Now()
		page, size := readPage(after)
		longest = max(longest, time.Since(requestStart))
		items = items + len(page.Items)
		bytes = bytes + size
		pages = pages + 1
		after = page.NextCursor
		if page.FullListComplete {
			break
		}
	}
	elapsed := time.Since(start)
	t.Logf("listed %d From: domains in %s and %d pages (slowest %s); sent %d MB; heap grew by %d KB",
		items, elapsed.Round(time.Millisecond), pages, longest.Round(time.Millisecond), bytes>>20, (heap()-before)>>10)
	if items != 2*domains {
		t.Fatalf("initial list has %d From: domains, want %d", items, 2*domains)
	}
	env.MustDo(http.StatusCreated, "POST", "/v1/domains",
		`{"tenant":"acme","from":"last.example","mode":"delegated"}`)
	requestStart := time.Now()
	page, _ := readPage(after)
	t.Logf("read one further change in %s", time.Since(requestStart).Round(10*time.Microsecond))
	if len(page.Items) != 2 {
		t.Errorf("items after adding a domain = %+v, want 2 items", page.Items)
	}
}

// addManyDomains adds the given number of signing domains, which all share one key.
func addManyDomains(env *testEnv, domains int) {
	env.Helper()
	algorithms := []keys.Algorithm{keys.RSA}
	active, err := env.GenerateKeys(env.Context(), state.ID{}, algorithms, false)
	if err != nil {
		env.Fatal(err)
	}
	const batch = 1000
	for begin := 0; begin < domains; begin += batch {
		var commands []state.Command
		for n := begin; n < min(begin+batch, domains); n++ {
			id := state.ID{0: 0xff, 1: byte(n), 2: byte(n >> 8), 3: byte(n >> 16)} // generated IDs are lower
			registered := fmt.Sprintf("customer-%d.example.", n)
			commands = append(commands, state.AddDomain{
				ID:               id,
				Name:             servertest.MustName("send." + registered),
				RegisteredDomain: servertest.MustName(registered),
				FromNames:        []dnsdata.Name{servertest.MustName(registered)},
				Mode:             zone.ModeDelegated,
				Tenant:           "acme",
				Pool:             "default",
				Keys:             active,
			})
		}
		results, _, err := env.Propose(env.Context(), cluster.Actor{ID: "test"}, commands...)
		if err != nil || results[0].Rejection != nil {
			env.Fatalf("Propose(AddDomain) = %+v, %v, want success", results, err)
		}
	}
}

func TestOnlyCurrentNodeListsNodesInFeed(t *testing.T) {
	env := newTestEnv(t)
	f := env.newFeedClient(accounts.AccessToken{Role: accounts.RoleSigner})
	want := []api.NodeEndpoint{{ID: "node-1", URL: "https://127.0.0.1:8301"}}
	for range 2 { // the full list, and then a batch without items
		if got := f.read(100).Nodes; !slices.Equal(got, want) {
			t.Errorf("nodes = %v, want %v", got, want)
		}
	}
	env.Lag = time.Minute
	if got := f.read(100).Nodes; got != nil {
		t.Errorf("nodes at a stale node = %v, want none", got)
	}
}
