package signing_test

import (
	"crypto/sha256"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/keys/keystest"
	"authd/state"
	"authd/state/accounts"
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
