package signing_test

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/internal/apiserver"
	"authd/internal/apiserver/servertest"
	"authd/keys/keystest"
	"authd/state"
	"authd/state/accounts"
	"authd/state/health"
)

// addDomainWithImportedKey adds a verified domain that signs with an imported key under the
// selector "old".
func (env *testEnv) addDomainWithImportedKey(tenant, domain, pool string, key int) {
	env.Helper()
	k := api.ExistingPrivateKey{PrivateKey: api.SecretString(keystest.Pair(key).PKCS8()), Selector: "old"}
	in := api.ImportItem{
		Tenant:       tenant,
		Domain:       domain,
		Mode:         api.ModeDelegated,
		Pool:         pool,
		ExistingKeys: []api.ExistingPrivateKey{k},
	}
	env.MustImport(in)
}

// canUseKey reports whether any route lets caller obtain the key of the signing domain (d=), or a
// signature made with it, for mail whose From: domain is from.
func (env *testEnv) canUseKey(caller, tenant, from, domain, fingerprint string) bool {
	env.Helper()
	for _, path := range []string{"/v1/dkim/" + from, "/v1/dkim/" + from + "?tenant=" + tenant} {
		if resp := env.DoAs(caller, "GET", path, ""); resp.Code == http.StatusOK {
			for _, k := range servertest.Decode[api.VaultSigningReply](env, resp).Data.Selectors {
				if k.Domain == domain && k.Fingerprint == fingerprint && k.PrivateKey != "" {
					return true
				}
			}
		}
	}
	digest := sha256.Sum256([]byte("a message"))
	in := api.SignRequest{
		Tenant:        tenant,
		FromDomain:    from,
		SigningDomain: domain,
		Fingerprint:   fingerprint,
		Digest:        digest[:],
	}
	return env.DoAs(caller, "POST", "/v1/signatures", servertest.MustJSON(env.T, in)).Code == http.StatusOK
}

// listFeedKeys returns the keys that caller finds in the feed.
func (env *testEnv) listFeedKeys(caller string) (list []api.SigningKey) {
	env.Helper()
	resp := env.DoAs(caller, "GET", "/v1/dkim/changes?keys=true", "")
	for _, item := range servertest.Decode[api.SigningChanges](env, resp).Items {
		if item.Keys != nil {
			list = append(list, item.Keys.Selectors...)
		}
	}
	return list
}

func TestFeedOmitsKeysUnlessAskedAndAble(t *testing.T) {
	env := newTestEnv(t)
	env.AddDelegatedDomain("acme", "send.customer.example")
	for query, fails := range map[string]bool{"": false, "?keys=true": true} {
		env.FailKeyOpensAndSnapshots = fails
		resp := env.MustDo(http.StatusOK, "GET", "/v1/dkim/changes"+query, "")
		items := servertest.Decode[api.SigningChanges](env, resp).Items
		if len(items) == 0 || len(items[0].Selectors) == 0 || items[0].Keys != nil {
			t.Errorf("query %q, decryption fails: %t: feed = %s, want selectors without keys", query, fails, resp.Body)
		}
	}
}

func TestKeyAccessByTokenRole(t *testing.T) {
	env := newTestEnv(t)
	env.MustDo(http.StatusOK, "PATCH", "/v1/pools/bulk", `{"spf":["ip4:192.0.2.0/24"]}`)
	own := env.AddDelegatedDomain("acme", "send.customer.example")
	other := env.AddDelegatedDomain("globex", "send.other.example")
	env.MustDo(http.StatusCreated, "POST", "/v1/tenants", `{"id":"house"}`)
	platform := env.AddDelegatedDomain("house", "mail.platform.example")
	env.MustDo(http.StatusOK, "PATCH", "/v1/domains/"+platform.ID, `{"pool":"bulk"}`)
	env.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", `{"cosigning_domain":"mail.platform.example"}`)
	env.addDomainWithImportedKey("acme", "send.imported.example", "default", 0)

	fingerprint := func(name string) string {
		d := env.DomainByName(name)
		return d.SigningKeys()[0].Key.Fingerprint()
	}
	uses := []struct{ name, tenant, from, domain string }{
		{"own", "acme", own.Name, own.Name},
		{"other", "globex", other.Name, other.Name},
		{"platform", "acme", own.Name, platform.Name},
		{"imported", "acme", "send.imported.example", "send.imported.example"},
	}
	if d := env.DomainByName(own.Name); state.CanUseKey(nil, d, d.SigningKeys()[0].Key) {
		t.Error("CanUseKey(nil) = true, want false")
	}
	const signer = accounts.RoleSigner
	for _, c := range []struct {
		token accounts.AccessToken
		want  string
	}{
		{accounts.AccessToken{Role: accounts.RoleAdmin}, "own other platform imported"},
		{accounts.AccessToken{Role: signer}, "own other platform imported"},
		{accounts.AccessToken{Role: signer, SignerEnforcesFromDomains: true}, "own other platform imported"},
		{accounts.AccessToken{Role: signer, Tenant: "acme"}, "own"},
		{accounts.AccessToken{Role: signer, Tenant: "globex"}, "other"},
		{accounts.AccessToken{Role: accounts.RoleApp}, ""},
		{accounts.AccessToken{Role: accounts.RoleStaff}, ""},
	} {
		for _, remote := range []bool{false, true} {
			token := c.token
			token.RemoteSigningOnly = remote && token.Role == signer
			env.Tokens["caller"] = env.AddToken(token)
			for _, u := range uses {
				desc := fmt.Sprintf("role %s, tenant %q, keys on nodes %v: the %s key",
					token.Role, token.Tenant, remote, u.name)
				want := strings.Contains(c.want, u.name)
				if got := env.canUseKey("caller", u.tenant, u.from, u.domain, fingerprint(u.domain)); got != want {
					t.Errorf("%s: usable through the API = %v, want %v", desc, got, want)
				}
				d := env.DomainByName(u.domain)
				inFeed := slices.ContainsFunc(env.listFeedKeys("caller"), func(k api.SigningKey) bool {
					return k.Domain == u.domain && k.CompactKey != ""
				})
				if wantInFeed := want && !token.RemoteSigningOnly; inFeed != wantInFeed {
					t.Errorf("%s: in the feed = %v, want %v", desc, inFeed, wantInFeed)
				}
				if got := state.CanUseKey(&token, d, d.SigningKeys()[0].Key); got != want {
					t.Errorf("%s: CanUseKey = %v, want %v", desc, got, want)
				}
			}
		}
	}
}

func TestWithheldImportedKeyHasReason(t *testing.T) {
	const domain = "send.imported.example"
	env := newTestEnv(t)
	env.addDomainWithImportedKey("acme", domain, "default", 0)
	feed := env.newFeedClient(accounts.AccessToken{Role: accounts.RoleSigner, Tenant: "acme"})
	feed.catchUp()
	item := feed.keysByTenantAndFrom[" "+domain]
	if !item.UsesImportedKey || item.NoKeyAction != api.NoKeyDeferMail || len(item.Selectors) > 0 {
		t.Errorf("feed item = %+v, want imported, delayed and without selectors", item)
	}
	doc := env.GetSigningKeys("signer", "/v1/dkim/"+domain)
	if !doc.UsesImportedKey || len(doc.Selectors) > 0 ||
		!strings.Contains(doc.NoKeyReason, "authd domain rotate "+domain) {
		t.Errorf("document = %+v, want no keys and the remedy", doc)
	}
}

// Several tenants can verify the same name. Only the tenant that owned it when an admin chose it
// cosigns for the pool.
func TestCosigningNeverExposesAnotherTenantsKey(t *testing.T) {
	const name, from = "platform.example", "send.customer.example"
	env := newTestEnv(t)
	env.AddDelegatedDomain("acme", from)
	env.MustDo(http.StatusOK, "PATCH", "/v1/pools/bulk", `{"spf":["ip4:192.0.2.0/24"]}`)
	env.MustDo(http.StatusCreated, "POST", "/v1/tenants", `{"id":"house"}`)
	platform := env.AddDomain("house", name, api.ModeCNAME)
	env.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", `{"cosigning_domain":"`+name+`"}`)
	body := `{"tenant":"globex","from":"` + name + `","mode":"cname","pool":"bulk"}`
	env.MustDo(http.StatusCreated, "POST", "/v1/domains", body)
	env.MustDo(http.StatusUnprocessableEntity, "PATCH", "/v1/pools/bulk", `{"cosigning_domain":"`+name+`"}`)
	env.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", `{"spf_all":"-all"}`)
	env.MustDo(http.StatusNoContent, "POST", "/v1/domains/"+platform.ID+"/purge?reason=expired", "")

	d := env.DomainByName(name)
	for _, remote := range []bool{false, true} {
		token := accounts.AccessToken{Role: accounts.RoleSigner, SignerEnforcesFromDomains: true}
		token.RemoteSigningOnly = remote
		env.Tokens["caller"] = env.AddToken(token)
		if env.canUseKey("caller", "acme", from, name, d.SigningKeys()[0].Key.Fingerprint()) {
			t.Errorf("keys on nodes %t: mail from %s gets the key of %s of the tenant %s", remote, from, name, d.Tenant)
		}
	}
}

// The test also checks that a cached key is not served once it may no longer sign.
func TestKeyIsDecryptedOnce(t *testing.T) {
	env := newTestEnv(t)
	d := env.AddDelegatedDomain("acme", "send.customer.example")
	get := func() api.VaultSigningReply {
		t.Helper()
		return servertest.Decode[api.VaultSigningReply](env,
			env.MustDo(http.StatusOK, "GET", "/v1/dkim/send.customer.example", ""))
	}
	first := get()
	for range 2 {
		again := get()
		if again.Data.PrivateKey != first.Data.PrivateKey || again.Data.Selectors[0] != first.Data.Selectors[0] {
			t.Error("cached key differs from the first reply")
		}
	}
	if env.NumKeyOpens != 1 {
		t.Errorf("got %d decryptions, want 1", env.NumKeyOpens)
	}

	env.rotate(d)
	if after := get(); after.Data.PrivateKey == first.Data.PrivateKey || env.NumKeyOpens != 2 {
		t.Errorf("after rotation: old key served = %t with %d decryptions, want false with 2",
			after.Data.PrivateKey == first.Data.PrivateKey, env.NumKeyOpens)
	}
	env.MustDo(http.StatusOK, "PATCH", "/v1/tenants/acme", `{"suspended":true}`)
	if resp := env.Do("GET", "/v1/dkim/send.customer.example", ""); resp.Code != http.StatusNotFound {
		t.Errorf("GET of a suspended tenant's key = %d, want 404", resp.Code)
	}
}

// The log has one line for each private key that a token has found in a reply, and no other, even
// at the highest level.
func TestEachKeyDeliveryIsLoggedOnce(t *testing.T) {
	var log bytes.Buffer
	env := newTestEnv(t, func(c *apiserver.Config) {
		c.Logger = slog.New(slog.NewJSONHandler(&log, &slog.HandlerOptions{Level: slog.LevelError}))
	})
	env.MustDo(http.StatusCreated, "POST", "/v1/domains",
		`{"tenant":"acme","from":"both.example","mode":"cname","pool":"both"}`)
	rotated := env.AddDelegatedDomain("acme", "send.customer.example")
	env.MustDo(http.StatusCreated, "POST", "/v1/tenants", `{"id":"house"}`)
	env.AddDelegatedDomain("house", "mail.platform.example")
	env.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", `{"cosigning_domain":"mail.platform.example"}`)
	env.addDomainWithImportedKey("acme", "send.one.example", "default", 0)
	env.addDomainWithImportedKey("acme", "send.two.example", "default", 0) // the same key
	env.AddTenantSigners()
	env.Tokens["follower"] = env.AddToken(platformToken)
	env.Tokens["keyless"] = env.AddToken(accounts.AccessToken{
		Role: accounts.RoleSigner, SignerEnforcesFromDomains: true, RemoteSigningOnly: true,
	})
	env.AddToken(accounts.AccessToken{Role: accounts.RoleSigner, SignerEnforcesFromDomains: true})

	type line struct {
		Msg, Token, From, Domain, Selector, Fingerprint string
		DomainID                                        string `json:"domain_id"`
	}
	want := map[line]int{}
	fetch := func(role, path string) {
		resp := env.DoAs(role, "GET", path, "")
		if resp.Code != http.StatusOK {
			return
		}
		self := servertest.Decode[struct{ ID string }](env, env.DoAs(role, "GET", "/v1/tokens/self", ""))
		for _, k := range servertest.Decode[api.VaultSigningReply](env, resp).Data.Selectors {
			if k.PrivateKey != "" {
				id := env.DomainByName(k.Domain).ID.String()
				want[line{"private key delivered", self.ID, "192.0.2.1", k.Domain, k.Selector, k.Fingerprint, id}] = 1
			}
		}
	}
	fetchAll := func() {
		follower := servertest.Decode[struct{ ID string }](env, env.DoAs("follower", "GET", "/v1/tokens/self", ""))
		for _, k := range env.listFeedKeys("follower") {
			id := env.DomainByName(k.Domain).ID.String()
			want[line{"private key delivered", follower.ID, "192.0.2.1", k.Domain, k.Selector, k.Fingerprint, id}] = 1
		}
		env.listFeedKeys("keyless")
		for role := range env.Tokens {
			if role == "follower" {
				continue // it reads only the feed
			}
			for _, name := range []string{"both", "send.customer", "send.one", "send.two", "unknown"} {
				for _, query := range []string{"", "", "?tenant=acme", "?tenant=globex"} { // once from the cache
					fetch(role, "/v1/dkim/"+name+".example"+query)
				}
			}
		}
	}
	fetchAll()
	before := len(want)
	env.rotate(rotated)
	fetchAll()
	if before == 0 || len(want) == before {
		t.Fatalf("got %d deliveries before a rotation and %d after it, want some and more", before, len(want))
	}

	got := map[line]int{}
	for text := range strings.Lines(log.String()) {
		var l line
		if err := json.Unmarshal([]byte(text), &l); err != nil {
			t.Fatal(err)
		}
		got[l]++
	}
	if !maps.Equal(got, want) {
		t.Errorf("logged lines = %v\nwant %v", got, want)
	}
}

// A vaultResponse is a reply as Vault clients decode it. vaultrs, which KumoMTA uses, fails on a
// missing member, so the fields are pointers that reveal one.
type vaultResponse struct {
	RequestID     *string  `json:"request_id"`
	LeaseID       *string  `json:"lease_id"`
	LeaseDuration *int     `json:"lease_duration"`
	Renewable     *bool    `json:"renewable"`
	Errors        []string `json:"errors"`
}

// vaultRequest sends a request with the headers that Vault clients use, and decodes the reply.
func (env *testEnv) vaultRequest(method, path string) (int, vaultResponse) {
	env.Helper()
	r := servertest.NewRequest(method, path, "")
	r.Header.Set("X-Vault-Token", env.Tokens["signer"])
	r.Header.Set("X-Vault-Request", "true")
	resp := env.Send(r)
	var doc vaultResponse
	if err := json.Unmarshal(resp.Body.Bytes(), &doc); err != nil {
		env.Fatalf("%s %s: decode %s: %v", method, path, resp.Body, err)
	}
	return resp.Code, doc
}

func TestVaultReplyHasRequiredMembers(t *testing.T) {
	env := newTestEnv(t)
	env.AddDelegatedDomain("acme", "send.customer.example")
	first := servertest.Decode[api.VaultSigningReply](env,
		env.MustDo(http.StatusOK, "GET", "/v1/dkim/send.customer.example", "")).Data
	ids := map[string]bool{}
	for _, path := range []string{"/v1/dkim/send.customer.example", "/v1/dkim//send.customer.example"} {
		r := servertest.NewRequest("GET", path, "")
		r.Header.Set("X-Vault-Token", env.Tokens["signer"])
		resp := env.Send(r)
		var doc struct {
			RequestID     *string `json:"request_id"`
			LeaseID       *string `json:"lease_id"`
			LeaseDuration *int    `json:"lease_duration"`
			Renewable     *bool   `json:"renewable"`
			Data          struct{ Key, Selector string }
		}
		if err := json.Unmarshal(resp.Body.Bytes(), &doc); err != nil || resp.Code != http.StatusOK {
			t.Fatalf("GET %s = %d (decode error: %v), want 200 with JSON", path, resp.Code, err)
		}
		if doc.RequestID == nil || len(*doc.RequestID) != 36 || ids[*doc.RequestID] {
			t.Fatalf("GET %s = %s, want a new request ID of 36 characters", path, resp.Body)
		}
		if doc.LeaseID == nil || doc.LeaseDuration == nil || doc.Renewable == nil {
			t.Fatalf("GET %s = %s, want Vault's three members for leases", path, resp.Body)
		}
		ids[*doc.RequestID] = true
		if doc.Data.Key != string(first.PrivateKey) || doc.Data.Selector != first.Selector {
			t.Errorf("GET %s returned a different key or selector than the first request", path)
		}
	}
}

// A missing domain or key yields 404 in Vault's format, never a server error.
func TestErrorsUseVaultFormat(t *testing.T) {
	env := newTestEnv(t)
	env.AddDelegatedDomain("acme", "send.customer.example")
	for path, want := range map[string]int{
		"/v1/dkim/nobody.example": 404, "/v1/dkim/No_Such..name": 404, "/v1/dkim/nobody.example/s1": 404,
		keysPath + "?tenant=": 400, keysPath + "?tenant=a;b": 400,
		"/v1/dkim/send.customer.example/a/b": 404,
	} {
		status, doc := env.vaultRequest("GET", path)
		if status != want || doc.Errors == nil {
			t.Errorf("GET %s = %d %v, want %d with an errors member", path, status, doc.Errors, want)
		}
	}
	if status, doc := env.vaultRequest("PUT",
		"/v1/dkim/send.customer.example"); status != http.StatusMethodNotAllowed || len(doc.Errors) != 1 {
		t.Errorf("PUT = %d %v, want 405 with one error", status, doc.Errors)
	}
	r := servertest.NewRequest("GET", "/v1/dkim/send.customer.example", "")
	r.Header.Set("X-Vault-Token", "s.wrong")
	resp := env.Send(r)
	if resp.Code != http.StatusForbidden || !strings.Contains(resp.Body.String(), `{"errors":["permission denied"]}`) {
		t.Errorf("GET with an unknown token = %d %s, want 403 permission denied", resp.Code, resp.Body)
	}
	if resp := env.DoAs("staff", "GET", "/v1/dkim/send.customer.example", ""); resp.Code != http.StatusForbidden ||
		!strings.Contains(resp.Body.String(), `"errors":[`) {
		t.Errorf("GET with a staff token = %d %s, want 403 in Vault's format", resp.Code, resp.Body)
	}
}

// A sender can put any address in From:, so a token limit that covers several tenants does not
// identify the sender.
func TestSharedTokenDoesNotIdentifySender(t *testing.T) {
	const plainPath, tenantPath = "/v1/dkim/send.customer.example", "/v1/dkim/send.customer.example?tenant=acme"
	env := newTestEnv(t)
	env.AddDelegatedDomain("acme", "send.customer.example")
	for name, c := range map[string]struct {
		token                     accounts.AccessToken
		withoutTenant, withTenant int
	}{
		"no limit":       {accounts.AccessToken{}, http.StatusForbidden, http.StatusOK},
		"one tenant":     {accounts.AccessToken{Tenant: "acme"}, http.StatusOK, http.StatusOK},
		"another tenant": {accounts.AccessToken{Tenant: "globex"}, http.StatusNotFound, http.StatusNotFound},
		"checked From:":  {accounts.AccessToken{SignerEnforcesFromDomains: true}, http.StatusOK, http.StatusOK},
	} {
		t.Run(name, func(t *testing.T) {
			env := env.forSubtest(t)
			env.Tokens = map[string]string{}
			c.token.Role = accounts.RoleSigner
			env.AddToken(c.token)
			if resp := env.DoAs("signer", "GET", plainPath, ""); resp.Code != c.withoutTenant {
				t.Errorf("GET without a tenant = %d %s, want %d", resp.Code, resp.Body, c.withoutTenant)
			}
			if resp := env.DoAs("signer", "GET", tenantPath, ""); resp.Code != c.withTenant {
				t.Errorf("GET with a tenant = %d %s, want %d", resp.Code, resp.Body, c.withTenant)
			}
		})
	}
}

// Mail may reach the servers of either pool during a move, and for as long as it stays queued. Each
// must go on signing it with the same key, whether it asks for keys or follows the feed.
func TestMoveKeepsKeys(t *testing.T) {
	const from = "shop.example"
	env := newTestEnv(t)
	d := env.AddDomain("acme", from, api.ModeCNAME)
	want := env.DomainByName(from).SigningKeys()[0].Selector
	followers := []*feedClient{
		env.newFeedClient(accounts.AccessToken{Role: accounts.RoleSigner, SignerEnforcesFromDomains: true}),
		env.newFeedClient(accounts.AccessToken{Role: accounts.RoleSigner, Tenant: "acme"}),
	}
	for _, pool := range []string{"second", "third", "default"} {
		env.MustDo(http.StatusOK, "PATCH", "/v1/pools/"+pool, `{"spf":["ip4:192.0.2.0/24"]}`)
		env.MustDo(http.StatusOK, "PATCH", "/v1/domains/"+d.ID, `{"pool":"`+pool+`"}`)
		for range 3 { // A standby is ready after the first round.
			for _, follower := range followers {
				for _, f := range []*feedClient{follower, {testEnv: env, token: follower.token}} {
					f.catchUp()
					if got := f.keysByTenantAndFrom[" "+from].Selectors; len(got) != 1 || got[0].Selector != want {
						t.Errorf("in %s: the feed has the keys %+v, want %s", pool, got, want)
					}
				}
				env.Tokens["server"] = follower.token
				doc := env.GetSigningKeys("server", "/v1/dkim/"+from)
				if len(doc.Selectors) != 1 || doc.Selectors[0].Selector != want {
					t.Errorf("in %s: a key request gets %d keys (%q), want only %s",
						pool, len(doc.Selectors), doc.NoKeyReason, want)
				}
			}
			env.RunKeyJobs()
			env.AdvanceTime(2 * time.Hour)
		}
	}
}

// wantSigned checks that the feed and a key request both sign mail from a name, or both defer it.
func (f *feedClient) wantSigned(step, from string, want bool) {
	f.Helper()
	f.catchUp()
	item := f.keysByTenantAndFrom[" "+from]
	doc := servertest.Decode[api.VaultSigningReply](f, f.MustDo(http.StatusOK, "GET", "/v1/dkim/"+from, "")).Data
	if (len(doc.Selectors) > 0) != want || len(item.Selectors) != len(doc.Selectors) ||
		item.NoKeyAction == api.NoKeyRejectMail {
		f.Errorf("%s: %s has %d keys and the item %+v, want signed = %t", step, from, len(doc.Selectors), item, want)
	}
}

func TestMailIsSignedUntilDomainIsLost(t *testing.T) {
	for _, mode := range []api.DomainMode{api.ModeCNAME, api.ModeDelegated} {
		t.Run(string(mode), func(t *testing.T) {
			const from = "shop.example"
			env := newTestEnv(t)
			id := env.AddDomain("acme", from, mode).ID
			env.AddDomain("globex", "neighbor."+from, api.ModeCNAME)
			env.SetDNSVerification(true)
			f := env.newFeedClient(accounts.AccessToken{Role: accounts.RoleSigner, SignerEnforcesFromDomains: true})
			const good, partial, bad = health.Good, health.Partial, health.Bad
			steps := []struct {
				name                  string
				after                 time.Duration
				servers, keys, bounce health.Result
				isApproved            bool
			}{
				{"silence", 0, bad, bad, bad, true},
				{"confirmed silence", time.Hour, bad, bad, bad, true},
				{"long silence", 4 * day, bad, bad, bad, false},
				{"answers", 0, good, good, good, true},
				{"unconfirmed loss", time.Hour, good, bad, bad, true},
				{"confirmed loss", time.Hour, good, bad, bad, false},
				{"records are back", time.Hour, good, good, good, true},
				{"caches have expired", time.Hour, good, good, good, true},
				{"keys are gone", time.Hour, good, bad, partial, true},
				{"only SPF is left", time.Hour, good, bad, partial, false},
				{"unconfirmed loss of SPF", time.Hour, good, bad, bad, false},
				{"confirmed loss of SPF", time.Hour, good, bad, bad, false},
				{"two days without records", 2 * day, good, bad, bad, false},
				{"three days without records", day, good, bad, bad, false},
			}
			for _, s := range steps {
				env.AdvanceTime(s.after)
				d := env.StoredDomain(id)
				check := health.Check{MayConfirm: true}
				for _, r := range slices.Concat(d.CustomerRecords(), []state.CustomerRecord{{Subject: health.Servers}}) {
					found := health.Finding{Subject: r.Subject, Result: s.keys, TTL: 300}
					found.Advice.Code = health.CodeRecordMissing
					switch r.Subject {
					case health.Servers:
						found.Result = s.servers
					case health.Bounce:
						found.Result = s.bounce
					}
					check.Findings = append(check.Findings, found)
				}
				env.MustApply(state.NewDNSCheck(d, check))
				env.RunKeyJobs()
				isLost := s.name == "three days without records"
				f.wantSigned(s.name, from, !isLost)
				if got := env.GetSender("app", "acme", from); (got.Action == api.ActionSend) != s.isApproved {
					t.Errorf("%s: action = %s, want approved = %t", s.name, got.Action, s.isApproved)
				}
				if isLost {
					break
				}
				reply := f.MustDo(http.StatusOK, "GET", "/v1/dkim/"+from, "")
				if servertest.Decode[api.VaultSigningReply](f, reply).Data.Unverifiable == s.isApproved {
					t.Errorf("%s: unverifiable = %t, want %t", s.name, s.isApproved, !s.isApproved)
				}
				checkAlignment(t, env, "acme", from, d.ReturnPathDomain().Host(), api.AlignmentOwnDomain)
			}
		})
	}
}

func TestPlatformsMissingRecordsStopNoMailServer(t *testing.T) {
	const own = "notify.platform.example"
	env := newTestEnv(t)
	env.AddDelegatedDomain("acme", "customer.example")
	env.AddDelegatedDomain("globex", "globex.example")
	env.AddFallbackAddress("default", own)
	env.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", `{"cosigning_domain":"`+own+`"}`)
	env.SetDNSVerification(true)
	f := env.newFeedClient(accounts.AccessToken{Role: accounts.RoleSigner, SignerEnforcesFromDomains: true})
	f.wantSigned("before", own, true)
	env.ObserveRecords(env.GetDomainAs("admin", own), health.Bad)
	f.wantSigned("after", own, true)
	if s := env.GetSender("app", "acme", "mailbox.example"); s.Action != api.ActionDefer {
		t.Errorf("action = %s, want defer while the fallback domain lacks its records", s.Action)
	}
	f.wantSigned("after", "customer.example", true)
	for _, mailFrom := range []string{"", "via-acme@" + own, "via-acme@bounce." + own} {
		checkAlignment(t, env, "acme", "via-acme@"+own, mailFrom, api.AlignmentFallbackAddress)
	}
	checkAlignment(t, env, "acme", "via-acme@"+own, "via-globex@bounce."+own, api.AlignmentForeignFallback)
	env.ObserveRecords(env.GetDomainAs("admin", own), health.Good)
	if s := env.GetSender("app", "acme", "mailbox.example"); s.Action != api.ActionFallback {
		t.Errorf("action = %s, want fallback as soon as the records are back", s.Action)
	}
}
