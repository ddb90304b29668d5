package signing_test

import (
	"errors"
	"net/http"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/internal/apiserver/servertest"
)

// newFromRewriteEnv returns an environment in which notify.example is the parent of fallback
// domains and verification is on.
func newFromRewriteEnv(t *testing.T) *testEnv {
	env := newTestEnv(t)
	env.MustDo(http.StatusCreated, "POST", "/v1/tenants", `{"id":"platform","name":"The platform itself"}`)
	env.MustDo(http.StatusCreated, "POST", "/v1/domains", `{"tenant":"platform","domain":"notify.example","mode":"delegated","allow_apex_delegation":true}`)
	env.MustDo(http.StatusOK, "PATCH", "/v1/cluster/settings", `{"verification_disabled":false,"brand_label":"k","fallback_domain":"notify.example"}`)
	return env
}

func TestTenantGetsFromRewriteDomain(t *testing.T) {
	env := newFromRewriteEnv(t)
	doc := env.GetSigningKeys("signer", "/v1/tenants/acme/dkim/shop.example")
	fallback := doc.RewriteFrom
	if doc.NoKeyReason == "" || len(doc.Selectors) != 0 || fallback == nil || fallback.Domain != "acme.notify.example" || len(fallback.Selectors) != 1 ||
		fallback.Selectors[0].Domain != "acme.notify.example" || fallback.BounceHost != "acme.notify.example" || !fallback.DKIMAligns || !fallback.SPFAligns {
		t.Fatalf("document = %+v with fallback %+v, want a reason, no keys, and the aligned fallback acme.notify.example\n%s", doc, fallback, env.LogBuffer)
	}
	domains := env.State().DomainCount()
	for path, want := range map[string]string{
		"/v1/tenants/acme/dkim/unknown.example":       "acme.notify.example", // created only once
		"/v1/tenants/acme/dkim/notify.example":        "acme.notify.example",
		"/v1/tenants/acme/dkim/globex.notify.example": "acme.notify.example",
	} {
		if doc := env.GetSigningKeys("signer", path); len(doc.Selectors) != 0 || doc.RewriteFrom == nil || doc.RewriteFrom.Domain != want {
			t.Errorf("GET %s = %+v, want no keys and the fallback %s", path, doc, want)
		}
	}
	if n := env.State().DomainCount(); n != domains {
		t.Errorf("DomainCount() = %d, want %d", n, domains)
	}
	// A mail server may rewrite From: first and then request the key.
	if doc := env.GetSigningKeys("signer", "/v1/tenants/acme/dkim/acme.notify.example"); doc.PrivateKey != fallback.PrivateKey || doc.RewriteFrom != nil || doc.BounceHost != "acme.notify.example" {
		t.Errorf("document of the fallback domain = %+v, want its own key and bounce host and no further fallback", doc)
	}
	if d := env.DomainByName("acme.notify.example"); d.Tenant != "platform" || d.DMARC != state.FromRewriteDMARCPolicy || d.State != state.DomainVerified {
		t.Errorf("fallback domain = %+v, want a verified domain of the tenant platform with the fallback DMARC policy", d)
	}
	// Once the customer's records exist, no fallback is offered.
	env.AddDomain("acme", "send.customer.example", api.ModeCNAME)
	env.ObserveDKIMRecords("send.customer.example", state.ObservedRecord{Status: state.StatusFound, ProvesOwnership: true})
	if doc := env.GetSigningKeys("signer", "/v1/tenants/acme/dkim/send.customer.example"); len(doc.Selectors) != 1 || doc.RewriteFrom != nil {
		t.Errorf("document of a verified domain = %+v, want one key and no fallback", doc)
	}
}

func TestFromRewriteDomainRequiresAuthorizedSender(t *testing.T) {
	env := newFromRewriteEnv(t)
	env.GetSigningKeys("signer", "/v1/tenants/acme/dkim/shop.example")
	env.MustApply(accounts.PatchTenant{ID: "globex", Suspended: new(true)})
	domains := env.State().DomainCount()
	for name, c := range map[string]struct{ scope, path string }{
		"the tenant's own token":   {"tenant:acme", "/v1/dkim/shop.example"},
		"its own name":             {"tenant:acme", "/v1/dkim/acme.notify.example"},
		"no tenant named":          {"signer", "/v1/dkim/shop.example"},
		"an unknown tenant":        {"signer", "/v1/tenants/initech/dkim/shop.example"},
		"a suspended tenant":       {"signer", "/v1/tenants/globex/dkim/shop.example"},
		"a selector of the domain": {"signer", "/v1/dkim/shop.example/k1"},
	} {
		if resp := env.DoAs(c.scope, "GET", c.path, ""); resp.Code != http.StatusNotFound {
			t.Errorf("%s: GET %s = %d %s, want 404", name, c.path, resp.Code, resp.Body)
		}
	}
	bulk := env.AddToken(accounts.AccessToken{Scope: accounts.ScopeSigner, Tenant: "acme", Pools: []string{"both"}})
	if resp := env.DoAs("signer", "GET", "/v1/dkim/shop.example", ""); bulk == "" || resp.Code != http.StatusNotFound {
		t.Errorf("GET with a token for another pool = %d %s, want 404", resp.Code, resp.Body)
	}
	if n := env.State().DomainCount(); n != domains {
		t.Errorf("DomainCount() = %d, want %d", n, domains)
	}
}

// Key requests keep working while writes fail, and retry the write only occasionally.
func TestFromRewriteDomainCreationBacksOffAfterFailure(t *testing.T) {
	env := newFromRewriteEnv(t)
	env.ProposeErr = errors.New("no majority")
	before := len(env.ProposalActors)
	for range 10 {
		if doc := env.GetSigningKeys("signer", "/v1/tenants/acme/dkim/shop.example"); doc.RewriteFrom != nil || !strings.Contains(doc.NoKeyReason, "retry in a minute") {
			t.Errorf("document while writes fail = %+v, want no fallback and advice to ask again", doc)
		}
	}
	if n := len(env.ProposalActors) - before; n != 1 {
		t.Errorf("ten requests made %d proposals, want 1", n)
	}
	env.ProposeErr = nil
	env.AdvanceTime(time.Minute)
	if doc := env.GetSigningKeys("signer", "/v1/tenants/acme/dkim/shop.example"); doc.RewriteFrom == nil {
		t.Errorf("document after the retry delay = %+v, want a fallback\n%s", doc, env.LogBuffer)
	}
}

// Customers may choose their tenant ID. An ID that matches one of the platform's names must neither
// get that name's keys nor replace it in DNS.
func TestFromRewriteDomainNeverShadowsPlatformName(t *testing.T) {
	env := newFromRewriteEnv(t)
	env.MustDo(http.StatusCreated, "POST", "/v1/domains", `{"tenant":"platform","domain":"billing.notify.example","mode":"delegated"}`)
	for path, address := range map[string]string{"www": "192.0.2.80", "a.shop": "192.0.2.81"} {
		env.MustDo(http.StatusOK, "PATCH", "/v1/domains/notify.example/records", servertest.RecordPatch(path+"/A", `{"ttl":300,"values":["`+address+`"]}`))
	}
	domains := env.State().DomainCount()
	for _, id := range []string{"billing", "bounce", "click", "www", "shop"} {
		env.MustDo(http.StatusCreated, "POST", "/v1/tenants", `{"id":"`+id+`","name":"A stranger"}`)
		if resp := env.DoAs("signer", "GET", "/v1/tenants/"+id+"/dkim/victim.example", ""); resp.Code != http.StatusNotFound {
			t.Errorf("GET keys as tenant %s = %d %s, want 404", id, resp.Code, resp.Body)
		}
		env.MustDo(http.StatusOK, "PATCH", "/v1/tenants/"+id+"", `{"suspended":true}`)
	}
	if n := env.State().DomainCount(); n != domains {
		t.Errorf("DomainCount() = %d, want %d", n, domains)
	}
	if doc := env.GetSigningKeys("signer", "/v1/tenants/platform/dkim/billing.notify.example"); doc.Domain != "billing.notify.example" || doc.BounceHost != "bounce.billing.notify.example" {
		t.Errorf("document of billing.notify.example while tenant billing is suspended = %+v, want the platform's domain and bounce host", doc)
	}
	if doc := env.GetSigningKeys("signer", "/v1/tenants/acme/dkim/victim.example"); doc.RewriteFrom == nil || doc.RewriteFrom.Domain != "acme.notify.example" {
		t.Errorf("document for tenant acme = %+v, want the fallback acme.notify.example", doc)
	}
}

func TestFromRewriteBaseMustBeVerifiedDomain(t *testing.T) {
	env := newTestEnv(t)
	for value, code := range map[string]int{"notify.example": http.StatusConflict, "no name": http.StatusUnprocessableEntity} {
		resp := env.Do("PATCH", "/v1/cluster/settings", `{"verification_disabled":false,"fallback_domain":"`+value+`"}`)
		if resp.Code != code || resp.Problem.Field != "fallback_domain" {
			t.Errorf("PATCH fallback_domain=%q = %d %s, want %d for that field", value, resp.Code, resp.Body, code)
		}
	}
}

// A suspended tenant's fallback domain has no keys, either in the key document or in the feed.
func TestSuspensionBlocksFromRewriteDomain(t *testing.T) {
	env := newFromRewriteEnv(t)
	env.GetSigningKeys("signer", "/v1/tenants/acme/dkim/shop.example")
	f := env.newFeedClient(accounts.AccessToken{Scope: accounts.ScopeSigner, SignerEnforcesFromDomains: true})
	f.catchUp()
	const path = "/v1/dkim/acme.notify.example"
	if doc := env.GetSigningKeys("signer", path); doc.Domain != "acme.notify.example" {
		t.Fatalf("document = %+v, want the domain acme.notify.example", doc)
	}
	for _, suspended := range []bool{true, false} {
		env.MustApply(accounts.PatchTenant{ID: "acme", Suspended: new(suspended)})
		f.catchUp()
		if resp := env.DoAs("signer", "GET", path, ""); (resp.Code == http.StatusNotFound) != suspended || !suspended && !strings.Contains(resp.Body.String(), `"domain":"acme.notify.example"`) {
			t.Errorf("suspended = %t: GET = %d %s, want 404 if suspended and the fallback's keys otherwise", suspended, resp.Code, resp.Body)
		}
		if known := f.keysByTenantAndFrom[" acme.notify.example"]; (known.NoKeyAction == api.NoKeyRejectMail) != suspended || !suspended && known.SigningDomain != "acme.notify.example" {
			t.Errorf("suspended = %t: feed items = %+v, want the fallback rejected if suspended and signing otherwise", suspended, f.keysByTenantAndFrom)
		}
	}
}

// The registration of the platform's domain expired and a tenant registered it. That tenant must
// not get the keys of other tenants.
func TestFromRewriteStopsWhenBaseDomainChangesOwner(t *testing.T) {
	env := newFromRewriteEnv(t)
	env.GetSigningKeys("signer", "/v1/tenants/acme/dkim/shop.example")
	d := servertest.Decode[api.Domain](env, env.MustDo(http.StatusCreated, "POST", "/v1/domains", `{"tenant":"globex","domain":"notify.example","mode":"delegated","allow_apex_delegation":true}`))
	id, err := state.ParseID(d.ID)
	if err != nil {
		t.Fatal(err)
	}
	env.MustApply(state.RecordDNSCheck{ID: id, Records: []state.ObservedRecord{{Status: state.StatusFound, ProvesOwnership: true}}})
	if d, _ := env.State().Domain(id); d.State != state.DomainVerified {
		t.Fatalf("state of the new owner's domain = %s, want verified", d.State)
	}
	env.MustDo(http.StatusOK, "PATCH", "/v1/cluster/settings", `{"verification_disabled":false,"brand_label":"other","fallback_domain":"notify.example"}`)
	for _, tenant := range []string{"acme", "globex"} {
		if resp := env.DoAs("signer", "GET", "/v1/tenants/"+tenant+"/dkim/shop.example", ""); resp.Code != http.StatusNotFound {
			t.Errorf("GET keys as tenant %s = %d %s, want 404", tenant, resp.Code, resp.Body)
		}
	}
}

func TestKeyLookupNormalizesInternationalNames(t *testing.T) {
	env := newTestEnv(t)
	env.AddDomain("acme", "send.xn--bcher-kva.example", api.ModeDelegated)
	for _, from := range []string{"send.xn--bcher-kva.example", "send.b%C3%BCcher.example", "Send.B%C3%9CCHER.example", "send.bu%CC%88cher.example"} {
		if doc := env.GetSigningKeys("signer", "/v1/tenants/acme/dkim/"+from); doc.Domain != "send.xn--bcher-kva.example" || len(doc.Selectors) != 1 {
			t.Errorf("GET keys of %s = %+v, want one key of send.xn--bcher-kva.example", from, doc)
		}
	}
	if resp := env.DoAs("signer", "GET", "/v1/tenants/acme/dkim/send.b%C3%BCcher%E2%80%AE.example", ""); resp.Code != http.StatusNotFound {
		t.Errorf("GET keys of an invalid name = %d %s, want 404", resp.Code, resp.Body)
	}
}

// A tenant's key must not align with the platform's domain, or with an unassigned name below it.
func TestFromRewriteBaseRequiresStrictDMARC(t *testing.T) {
	env := newFromRewriteEnv(t)
	if d := env.DomainByName("notify.example"); d.DMARC != state.FromRewriteDMARCPolicy {
		t.Errorf("DMARC = %q, want %q", d.DMARC, state.FromRewriteDMARCPolicy)
	}
	const settings = `{"verification_disabled":false,"brand_label":"k","fallback_domain":"notify.example"}`
	for policy, status := range map[string]int{
		"v=DMARC1; p=reject":                       http.StatusConflict,
		"v=DMARC1; p=none; adkim=s":                http.StatusConflict,
		"v=DMARC1; p=quarantine; aspf=s;adkim = s": http.StatusOK,
	} {
		env.MustDo(http.StatusOK, "PATCH", "/v1/domains/notify.example", `{"dmarc_policy":"`+policy+`"}`)
		if resp := env.Do("PATCH", "/v1/cluster/settings", settings); resp.Code != status || env.DomainByName("notify.example").DMARC != policy {
			t.Errorf("PATCH settings with policy %q = %d %s, want %d and an unchanged policy", policy, resp.Code, resp.Body, status)
		}
	}
}
