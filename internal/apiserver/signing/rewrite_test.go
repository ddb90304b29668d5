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

// notifies is a house whose platform has a domain below which tenants send. Customers' DNS decides.
func notifies(t *testing.T) *house {
	h := newHouse(t)
	h.MustDo(http.StatusCreated, "POST", "/v1/tenants", `{"id":"platform","name":"The platform itself"}`)
	h.MustDo(http.StatusCreated, "POST", "/v1/domains", `{"tenant":"platform","domain":"notify.example","mode":"delegated","override":true}`)
	h.MustDo(http.StatusOK, "PATCH", "/v1/cluster/settings", `{"verification_off":false,"brand":"k","rewrite_below":"notify.example"}`)
	return h
}

func TestTenantCanSendAsANameOfItsOwn(t *testing.T) {
	h := notifies(t)
	s := h.GetSigningKeys("signer", "/v1/tenants/acme/dkim/shop.example")
	other := s.RewriteFrom
	if s.Reason == "" || len(s.Selectors) != 0 || other == nil || other.Domain != "acme.notify.example" || len(other.Selectors) != 1 ||
		other.Selectors[0].Domain != "acme.notify.example" || other.BounceHost != "acme.notify.example" || !other.DKIMAligns || !other.SPFAligns {
		t.Fatalf("%+v, to send as: %+v\n%s", s, other, h.LogBuffer)
	}
	domains := h.State().DomainCount()
	for path, want := range map[string]string{
		"/v1/tenants/acme/dkim/unknown.example":       "acme.notify.example", // the name is made once
		"/v1/tenants/acme/dkim/notify.example":        "acme.notify.example",
		"/v1/tenants/acme/dkim/globex.notify.example": "acme.notify.example",
	} {
		if s := h.GetSigningKeys("signer", path); len(s.Selectors) != 0 || s.RewriteFrom == nil || s.RewriteFrom.Domain != want {
			t.Errorf("%s: %+v", path, s)
		}
	}
	if n := h.State().DomainCount(); n != domains {
		t.Errorf("%d domains, and then %d", domains, n)
	}
	// A mail server may write the new name into From: first, and then ask for the key.
	if s := h.GetSigningKeys("signer", "/v1/tenants/acme/dkim/acme.notify.example"); s.Key != other.Key || s.RewriteFrom != nil || s.BounceHost != "acme.notify.example" {
		t.Errorf("%+v", s)
	}
	if d := h.DomainByName("acme.notify.example"); d.Tenant != "platform" || d.DMARC != state.FallbackDMARCPolicy || d.State != state.DomainVerified {
		t.Errorf("%+v", d)
	}
	// A customer's records are there, and nothing else is needed.
	h.AddDomain("acme", "send.customer.example", "cname")
	h.ObserveDKIMRecords("send.customer.example", state.ObservedRecord{Status: state.StatusFound, ProvesOwnership: true})
	if s := h.GetSigningKeys("signer", "/v1/tenants/acme/dkim/send.customer.example"); len(s.Selectors) != 1 || s.RewriteFrom != nil {
		t.Errorf("%+v", s)
	}
}

func TestNameToSendAsIsGivenToNobodyElse(t *testing.T) {
	h := notifies(t)
	h.GetSigningKeys("signer", "/v1/tenants/acme/dkim/shop.example")
	h.MustApply(accounts.PatchTenant{ID: "globex", Suspended: new(true)})
	domains := h.State().DomainCount()
	for what, c := range map[string]struct{ scope, path string }{
		"the tenant's own token":   {"tenant:acme", "/v1/dkim/shop.example"},
		"its own name":             {"tenant:acme", "/v1/dkim/acme.notify.example"},
		"nobody says who sends":    {"signer", "/v1/dkim/shop.example"},
		"an unknown tenant":        {"signer", "/v1/tenants/initech/dkim/shop.example"},
		"a suspended tenant":       {"signer", "/v1/tenants/globex/dkim/shop.example"},
		"a selector of the domain": {"signer", "/v1/dkim/shop.example/k1"},
	} {
		if a := h.As(c.scope, "GET", c.path, ""); a.Code != http.StatusNotFound {
			t.Errorf("%s: %d %s", what, a.Code, a.Body)
		}
	}
	bulk := h.AddToken(accounts.AccessToken{Scope: accounts.ScopeSigner, Tenant: "acme", Pools: []string{"both"}})
	if a := h.As("signer", "GET", "/v1/dkim/shop.example", ""); bulk == "" || a.Code != http.StatusNotFound {
		t.Errorf("a token for another pool: %d %s", a.Code, a.Body)
	}
	if n := h.State().DomainCount(); n != domains {
		t.Errorf("%d domains, and then %d", domains, n)
	}
}

// Requests for keys go on while nothing can be written, and try to write only now and then.
func TestNameToSendAsThatCannotBeMade(t *testing.T) {
	h := notifies(t)
	h.ProposeErr = errors.New("no majority")
	before := len(h.Actors)
	for range 10 {
		if s := h.GetSigningKeys("signer", "/v1/tenants/acme/dkim/shop.example"); s.RewriteFrom != nil || !strings.Contains(s.Reason, "ask again") {
			t.Errorf("%+v", s)
		}
	}
	if n := len(h.Actors) - before; n != 1 {
		t.Errorf("ten requests tried to write %d times", n)
	}
	h.ProposeErr = nil
	h.AdvanceTime(time.Minute)
	if s := h.GetSigningKeys("signer", "/v1/tenants/acme/dkim/shop.example"); s.RewriteFrom == nil {
		t.Errorf("%+v\n%s", s, h.LogBuffer)
	}
}

// Tenants' IDs may come from whoever opens an account. One that is also a name of the platform's gets neither that name's
// keys, nor takes its place in DNS.
func TestNameOfThePlatformsIsNobodysToSendAs(t *testing.T) {
	h := notifies(t)
	h.MustDo(http.StatusCreated, "POST", "/v1/domains", `{"tenant":"platform","domain":"billing.notify.example","mode":"delegated"}`)
	for path, address := range map[string]string{"www": "192.0.2.80", "a.shop": "192.0.2.81"} {
		h.MustDo(http.StatusOK, "PUT", "/v1/domains/notify.example/records/"+path+"/A", `{"ttl":300,"values":["`+address+`"]}`)
	}
	domains := h.State().DomainCount()
	for _, id := range []string{"billing", "bounce", "click", "www", "shop"} {
		h.MustDo(http.StatusCreated, "POST", "/v1/tenants", `{"id":"`+id+`","name":"A stranger"}`)
		if a := h.As("signer", "GET", "/v1/tenants/"+id+"/dkim/victim.example", ""); a.Code != http.StatusNotFound {
			t.Errorf("%s: %d %s", id, a.Code, a.Body)
		}
		h.MustDo(http.StatusOK, "PATCH", "/v1/tenants/"+id+"", `{"suspended":true}`)
	}
	if n := h.State().DomainCount(); n != domains {
		t.Errorf("%d domains, and then %d", domains, n)
	}
	if s := h.GetSigningKeys("signer", "/v1/tenants/platform/dkim/billing.notify.example"); s.Domain != "billing.notify.example" || s.BounceHost != "bounce.billing.notify.example" {
		t.Errorf("the platform's own name, while a tenant with its label is suspended: %+v", s)
	}
	if s := h.GetSigningKeys("signer", "/v1/tenants/acme/dkim/victim.example"); s.RewriteFrom == nil || s.RewriteFrom.Domain != "acme.notify.example" {
		t.Errorf("another tenant: %+v", s)
	}
}

func TestDomainToSendBelowMustBeVerifiedHere(t *testing.T) {
	h := newHouse(t)
	for value, code := range map[string]int{"notify.example": http.StatusConflict, "no name": http.StatusUnprocessableEntity} {
		a := h.Do("PATCH", "/v1/cluster/settings", `{"verification_off":false,"rewrite_below":"`+value+`"}`)
		if a.Code != code || a.Problem.Field != "rewrite_below" {
			t.Errorf("%q: %d %s", value, a.Code, a.Body)
		}
	}
}

// A suspended tenant's mail gets no key of its name either, whichever way a mail server asks.
func TestNameToSendAsOfASuspendedTenant(t *testing.T) {
	h := notifies(t)
	h.GetSigningKeys("signer", "/v1/tenants/acme/dkim/shop.example")
	f := h.feedReader(accounts.AccessToken{Scope: accounts.ScopeSigner, EnforcesFrom: true})
	f.catchUp()
	const path = "/v1/dkim/acme.notify.example"
	if s := h.GetSigningKeys("signer", path); s.Domain != "acme.notify.example" {
		t.Fatalf("%+v", s)
	}
	for _, suspended := range []bool{true, false} {
		h.MustApply(accounts.PatchTenant{ID: "acme", Suspended: new(suspended)})
		f.catchUp()
		if a := h.As("signer", "GET", path, ""); (a.Code == http.StatusNotFound) != suspended || !suspended && !strings.Contains(a.Body.String(), `"domain":"acme.notify.example"`) {
			t.Errorf("suspended: %t, and mail servers get %d %s", suspended, a.Code, a.Body)
		}
		if known := f.known[" acme.notify.example"]; (known.NoKey == api.NoKeyReject) != suspended || !suspended && known.Domain != "acme.notify.example" {
			t.Errorf("suspended: %t, and mail servers that follow know %+v", suspended, f.known)
		}
	}
}

// The registration of the platform's domain ended, and a tenant registered it. It must not get the keys of others.
func TestNobodySendsBelowADomainThatATenantTookOver(t *testing.T) {
	h := notifies(t)
	h.GetSigningKeys("signer", "/v1/tenants/acme/dkim/shop.example")
	d := servertest.Decode[api.Domain](h, h.MustDo(http.StatusCreated, "POST", "/v1/domains", `{"tenant":"globex","domain":"notify.example","mode":"delegated","override":true}`))
	id, err := state.ParseID(d.ID)
	if err != nil {
		t.Fatal(err)
	}
	h.MustApply(state.RecordDNSCheck{ID: id, Records: []state.ObservedRecord{{Status: state.StatusFound, ProvesOwnership: true}}})
	if d, _ := h.State().Domain(id); d.State != state.DomainVerified {
		t.Fatalf("the new owner's domain is %s", d.State)
	}
	h.MustDo(http.StatusOK, "PATCH", "/v1/cluster/settings", `{"verification_off":false,"brand":"other","rewrite_below":"notify.example"}`)
	for _, tenant := range []string{"acme", "globex"} {
		if a := h.As("signer", "GET", "/v1/tenants/"+tenant+"/dkim/shop.example", ""); a.Code != http.StatusNotFound {
			t.Errorf("%s: %d %s", tenant, a.Code, a.Body)
		}
	}
}

func TestInternationalNamesAreFoundInEitherForm(t *testing.T) {
	h := newHouse(t)
	h.AddDomain("acme", "send.xn--bcher-kva.example", "delegated")
	for _, from := range []string{"send.xn--bcher-kva.example", "send.b%C3%BCcher.example", "Send.B%C3%9CCHER.example", "send.bu%CC%88cher.example"} {
		if s := h.GetSigningKeys("signer", "/v1/tenants/acme/dkim/"+from); s.Domain != "send.xn--bcher-kva.example" || len(s.Selectors) != 1 {
			t.Errorf("%s: %+v", from, s)
		}
	}
	if a := h.As("signer", "GET", "/v1/tenants/acme/dkim/send.b%C3%BCcher%E2%80%AE.example", ""); a.Code != http.StatusNotFound {
		t.Errorf("a name that cannot be: %d %s", a.Code, a.Body)
	}
}

// A tenant's key must not count for mail From: the platform's domain, or From: a name below it that nobody has yet.
func TestDomainToSendBelowHasAStrictPolicy(t *testing.T) {
	h := notifies(t)
	if d := h.DomainByName("notify.example"); d.DMARC != state.FallbackDMARCPolicy {
		t.Errorf("the policy is %q", d.DMARC)
	}
	const settings = `{"verification_off":false,"brand":"k","rewrite_below":"notify.example"}`
	for policy, status := range map[string]int{
		"v=DMARC1; p=reject":                       http.StatusConflict,
		"v=DMARC1; p=none; adkim=s":                http.StatusConflict,
		"v=DMARC1; p=quarantine; aspf=s;adkim = s": http.StatusOK,
	} {
		h.MustDo(http.StatusOK, "PATCH", "/v1/domains/notify.example", `{"dmarc":"`+policy+`"}`)
		if a := h.Do("PATCH", "/v1/cluster/settings", settings); a.Code != status || h.DomainByName("notify.example").DMARC != policy {
			t.Errorf("%s: %d %s", policy, a.Code, a.Body)
		}
	}
}
