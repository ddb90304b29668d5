package signing_test

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/cluster/keyusage"
	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/internal/apiserver/servertest"
)

const atSES = "/v1/signers/ses-eu/in-use"

// message is a report of one domain. It has all keys of the domain whose selectors are given.
func message(domain, state, reason string, selectors ...string) string {
	return fmt.Sprintf(`{"items":[{"domain":%q,"selectors":["%s"],"vendor":{"state":%q,"reason":%q}}]}`, domain, strings.Join(selectors, `","`), state, reason)
}

func TestDomainSaysHowItStandsAtMailVendors(t *testing.T) {
	h := newHouse(t)
	d := h.AddDelegatedDomain("acme", "send.customer.example")
	h.AddDelegatedDomain("acme", "send.other.example")
	selector := d.Keys[0].Selector
	h.As("signer", "POST", atSES, message(d.Domain, "waiting", "SES says\nPENDING", selector))
	before := h.Now.Unix()
	h.AdvanceTime(time.Hour)
	a := h.As("signer", "POST", atSES, strings.TrimSuffix(message(d.Domain, "ready", "", selector), "}")+`,"queue":{"domains":3,"done_at":"2030-01-01T00:00:00Z"}}`)
	if a.Code != http.StatusOK {
		t.Fatal(a.Body)
	}
	got := h.GetDomainAs("tenant:acme", d.Domain).Vendors
	if len(got) != 1 || got[0].Name != "ses-eu" || got[0].State != api.VendorReady || got[0].Reason != "" || got[0].Since.Unix() != before+3600 {
		t.Errorf("%+v", got)
	}
	if other := h.GetDomainAs("admin", "send.other.example"); other.Vendors != nil {
		t.Errorf("%+v", other.Vendors)
	}
	index := h.State().Index()
	if h.As("signer", "POST", atSES, message(d.Domain, "ready", "", selector)); h.State().Index() != index {
		t.Error("the same report twice makes an entry in the log")
	}
	list := servertest.Decode[api.SignerList](h, h.MustDo(http.StatusOK, "GET", "/v1/signers", "")).Vendors
	if len(list) != 1 || list[0].Name != "ses-eu" || list[0].Ready != 1 || list[0].Waiting+list[0].Failed != 0 || list[0].Queue.Domains != 3 || list[0].Queue.DoneAt.Year() != 2030 {
		t.Errorf("%+v", list)
	}

	h.As("signer", "POST", atSES, fmt.Sprintf(`{"items":[{"domain":%q,"selectors":[]}]}`, d.Domain))
	if got := h.GetDomainAs("admin", d.Domain).Vendors; got != nil {
		t.Errorf("the vendor does not have it any more: %+v", got)
	}
	h.MustDo(http.StatusNoContent, "DELETE", "/v1/signers/ses-eu", "")
	if a := h.MustDo(http.StatusNotFound, "DELETE", "/v1/signers/ses-eu", ""); !strings.Contains(a.Body.String(), "authd signer list") {
		t.Error(a.Body)
	}
	var told []string
	for e := range h.State().AuditLog().EventsAfter(0) {
		if e.Type == "domain.vendor_changed" || e.Type == "vendor.removed" {
			told = append(told, string(e.Data))
		}
	}
	if want := []string{`{"vendor":"ses-eu","state":"waiting","reason":"SES says PENDING"}`, `{"vendor":"ses-eu","state":"ready","ready_at":["ses-eu"]}`, `{"vendor":"ses-eu","state":"removed"}`, `{"name":"ses-eu"}`}; !slices.Equal(told, want) {
		t.Errorf("told %s", told)
	}
}

// After a move, the old vendor's report is the last event of a domain. It must not look as if the domain's mail had ended.
func TestLastEventOfAMoveSaysWhereMailGoesNow(t *testing.T) {
	h := newHouse(t)
	d := h.AddDelegatedDomain("acme", "mail.customer.example")
	for _, vendor := range []string{atSES, "/v1/signers/mailgun-eu/in-use"} {
		h.As("signer", "POST", vendor, message(d.Domain, "ready", "", d.Keys[0].Selector))
	}
	h.MustDo(http.StatusOK, "PATCH", "/v1/domains/"+d.ID, `{"pool":"both"}`)
	h.As("signer", "POST", atSES, fmt.Sprintf(`{"items":[{"domain":%q,"selectors":[]}]}`, d.Domain))
	last := ""
	for e := range h.State().AuditLog().EventsAfter(0) {
		last = e.Type + " " + string(e.Data)
	}
	if want := `domain.vendor_changed {"vendor":"ses-eu","state":"removed","ready_at":["mailgun-eu"]}`; last != want {
		t.Errorf("the last event is %s, want %s", last, want)
	}
}

// A connector that lost its disk hears what it said before. A stolen key may be replaced at its own selector, so the sum says which key
// the vendor has.
func TestAgentHearsWhichKeysItsVendorHas(t *testing.T) {
	h := newHouse(t)
	d := h.AddDelegatedDomain("acme", "send.customer.example")
	heard := func(scope string) api.FromDomainKeys {
		list := servertest.Decode[api.SigningChanges](h, h.As(scope, "GET", "/v1/dkim/changes", "")).Items
		i := slices.IndexFunc(list, func(item api.FromDomainKeys) bool { return item.From == d.Domain })
		if i < 0 {
			t.Fatalf("%s does not hear of the domain: %+v", scope, list)
		}
		return list[i]
	}
	signs := heard("signer").Selectors
	for sum, keys := range map[string][]api.SigningSelector{signs[0].Checksum: signs[:1], "another-key-sum1": {}} {
		report := strings.Replace(message(d.Domain, "ready", "", signs[0].Selector), `"vendor"`, fmt.Sprintf(`"sums":[%q],"vendor"`, sum), 1)
		h.As("signer", "POST", atSES, report)
		if at := heard("signer").VendorKeys; len(at) != 1 || at[0].Name != "ses-eu" || at[0].State != api.VendorReady || !slices.Equal(at[0].Keys, keys) {
			t.Errorf("with the sum %s: %+v, want the keys %+v", sum, at, keys)
		}
	}
	if at := heard("tenant:acme").VendorKeys; at != nil {
		t.Errorf("a tenant hears of the platform's vendors: %+v", at)
	}
}

// A vendor has a name once, and several tenants may have claimed it. So only the domain that signs is ready there. A domain
// that was removed and comes back, perhaps with another tenant, is another one.
func TestOnlyTheDomainThatSignsIsAtAVendor(t *testing.T) {
	h := newHouse(t)
	d := h.AddDelegatedDomain("acme", "send.customer.example")
	h.SetVerification(true)
	claim := h.AddDomain("globex", "send.customer.example", "cname")
	report := message(d.Domain, "ready", "", d.Keys[0].Selector)
	h.As("signer", "POST", atSES, report)
	if own, others := h.GetDomainAs("tenant:acme", d.ID), h.GetDomainAs("tenant:globex", claim.ID); len(own.Vendors) != 1 || others.Vendors != nil {
		t.Errorf("%+v, and a claim of another tenant %+v", own.Vendors, others.Vendors)
	}
	h.MustDo(http.StatusNoContent, "DELETE", "/v1/domains/"+d.ID+"?now=true&reason=test", "")
	h.As("signer", "POST", atSES, report)
	if others := h.GetDomainAs("tenant:globex", claim.ID); others.Vendors != nil {
		t.Errorf("a claim of another tenant after the domain ended: %+v", others.Vendors)
	}
}

// Platforms send for as long as a domain is ready, and the vendor does not know what receivers refuse.
func TestDomainIsNotReadyWhileReceiversRefuseItsKeys(t *testing.T) {
	h := newHouse(t)
	d := h.AddDelegatedDomain("acme", "send.customer.example")
	h.As("signer", "POST", atSES, message(d.Domain, "ready", "", d.Keys[0].Selector))
	for _, x := range []struct{ suspended, want string }{{"true", api.VendorFailed}, {"false", api.VendorReady}} {
		h.MustDo(http.StatusOK, "PATCH", "/v1/tenants/acme", `{"suspended":`+x.suspended+`}`)
		if got := h.GetDomainAs("admin", d.Domain).Vendors; len(got) != 1 || got[0].State != x.want {
			t.Errorf("suspended is %s: %+v, want %s", x.suspended, got, x.want)
		}
	}
}

// All customers' mail may depend on an account at a vendor, and authd revokes keys by what its connector says. So whoever steals the token of
// somebody's mail server, or of another vendor's connector, says nothing there.
func TestLimitedTokensSpeakForTheirVendorsAlone(t *testing.T) {
	h := newHouse(t)
	own, other := h.AddDelegatedDomain("acme", "send.customer.example").Domain, h.AddDelegatedDomain("globex", "mail.other.example").Domain
	for _, pool := range []string{"ses", "mailgun"} {
		h.MustDo(http.StatusOK, "PATCH", "/v1/pools/"+pool, `{"vendor":"`+pool+`"}`)
	}
	h.ReportVendorState(own, "ses-eu", state.VendorReady, "")
	h.ReportVendorState(other, "ses-eu", state.VendorReady, "")
	h.ReportVendorAccount("ses-eu", "")
	limited := map[string]accounts.AccessToken{
		"a tenant's own":                     {Scope: "tenant:acme"},
		"one tenant's mail servers":          {Scope: accounts.ScopeSigner, Tenant: "acme"},
		"a tenant's mail servers at SES":     {Scope: accounts.ScopeSigner, Tenant: "acme", Pools: []string{"ses"}},
		"mail servers of a pool":             {Scope: accounts.ScopeSigner, Pools: []string{"default"}, EnforcesFrom: true},
		"another vendor's connector":         {Scope: accounts.ScopeSigner, Pools: []string{"default", "mailgun"}, EnforcesFrom: true},
		"a connector that publishes records": {Scope: accounts.ScopeVendor, Vendor: "postmark", Pools: []string{"default", "ses"}},
	}
	for who, token := range limited {
		h.Tokens["limited"] = h.AddToken(token)
		index := h.State().Index()
		for _, at := range []string{atSES, "/v1/signers/new/in-use"} {
			for _, domain := range []string{own, other} {
				for _, body := range []string{
					message(domain, "failed", "call us", "x"), strings.TrimSuffix(message(domain, "ready", "", "x"), "}") + `,"account":{"kind":"ses"}}`,
					`{"items":[],"account":{"kind":"ses","problem":"suspended"}}`, `{"items":[],"queue":{"domains":1,"done_at":"2030-01-01T00:00:00Z"}}`,
				} {
					if a := h.As("limited", "POST", at, body); a.Code != http.StatusForbidden || a.Problem.Field == "" {
						t.Errorf("%s: %s %s: %d %s", who, at, body, a.Code, a.Body)
					}
				}
				h.As("limited", "POST", at, fmt.Sprintf(`{"items":[{"domain":%q,"selectors":[]}]}`, domain)) // a mail server may have the same name
			}
		}
		if a := h.As("limited", "PUT", "/v1/signers/ses-eu/records/"+own, postmarkWants(23)); a.Code != http.StatusForbidden {
			t.Errorf("%s publishes records: %d %s", who, a.Code, a.Body)
		}
		if h.State().Index() != index {
			t.Errorf("%s has changed something", who)
		}
	}

	h.Tokens["limited"] = h.AddToken(accounts.AccessToken{Scope: accounts.ScopeSigner, Pools: []string{"ses"}, EnforcesFrom: true})
	ready := strings.TrimSuffix(message(own, "ready", "", "x"), "}") + `,"account":{"kind":"ses"}}`
	if a := h.As("limited", "POST", "/v1/signers/ses-us/in-use", ready); a.Code != http.StatusOK || !strings.Contains(a.Body.String(), own) {
		t.Errorf("the connector of a pool at SES says something of another pool's domain: %d %s", a.Code, a.Body)
	}
	if _, known := h.State().Vendor("ses-us"); !known || len(h.GetDomainAs("admin", own).Vendors) != 1 {
		t.Errorf("its account is known: %v. The domain is at %+v", known, h.GetDomainAs("admin", own).Vendors)
	}

	// The connector of another pool at SES reports for this account only when the first one's token is revoked.
	h.MustDo(http.StatusOK, "PATCH", "/v1/pools/bulk", `{"vendor":"ses"}`)
	h.Tokens["bulk"] = h.AddToken(accounts.AccessToken{Scope: accounts.ScopeSigner, Pools: []string{"bulk"}, EnforcesFrom: true})
	first, _ := h.State().Vendor("ses-us")
	for _, want := range []int{http.StatusForbidden, http.StatusOK} {
		if a := h.As("bulk", "POST", "/v1/signers/ses-us/in-use", `{"items":[],"account":{"kind":"ses"}}`); a.Code != want {
			t.Errorf("%d, not %d: %s", a.Code, want, a.Body)
		}
		h.Do("DELETE", "/v1/tokens/"+first.Token, "")
	}
}

func TestReportsOfMailVendorsThatMakeNoSense(t *testing.T) {
	h := newHouse(t)
	d := h.AddDelegatedDomain("acme", "send.customer.example").Domain
	for what, c := range map[string]struct{ path, body, field string }{
		"no such state":     {atSES, message(d, "perhaps", "", "x"), "items[0].vendor.state"},
		"no state":          {atSES, fmt.Sprintf(`{"items":[{"domain":%q,"selectors":[],"vendor":{}}]}`, d), "items[0].vendor.state"},
		"a very long story": {atSES, message(d, "failed", strings.Repeat("x", 301), "x"), "items[0].vendor.reason"},
		"a name with a /":   {"/v1/signers/ses%2Feu/in-use", message(d, "ready", "", "x"), "name"},
		"a negative queue":  {atSES, `{"items":[],"queue":{"domains":-1,"done_at":"2030-01-01T00:00:00Z"}}`, "queue.domains"},
	} {
		if a := h.As("signer", "POST", c.path, c.body); a.Code != http.StatusUnprocessableEntity || !strings.Contains(a.Problem.Field, c.field) {
			t.Errorf("%s: %d %s", what, a.Code, a.Body)
		}
	}
	// 300 characters may be more bytes than are kept.
	if a := h.As("signer", "POST", atSES, message(d, "failed", strings.Repeat("é", 300), "x")); a.Code != http.StatusOK {
		t.Errorf("%d %s", a.Code, a.Body)
	}
	if got := h.GetDomainAs("admin", d).Vendors; len(got) != 1 || got[0].Reason != strings.Repeat("é", 150) {
		t.Errorf("%+v", got)
	}
}

// A vendor that takes one call a second needs hours after the domains have switched.
func TestRotationEndsWhenTheLastVendorHasTheNewKeys(t *testing.T) {
	h := newHouse(t)
	h.ConfirmStandbys(h.AddDelegatedDomain("acme", "send.customer.example").ID)
	r := servertest.Decode[api.BulkRotation](h, h.MustDo(http.StatusAccepted, "POST", "/v1/rotations", `{"scope":{"all":true}}`))
	for name, done := range map[string]string{"ses-eu": "2030-01-01", "ses-us": "2031-01-01", "mailgun": "2032-01-01"} {
		if a := h.As("signer", "POST", "/v1/signers/"+name+"/in-use", `{"items":[],"queue":{"domains":1,"done_at":"`+done+`T00:00:00Z"}}`); a.Code != http.StatusOK {
			t.Fatal(a.Body)
		}
	}
	h.RotationSignersResult = keyusage.RotationSigners{At: h.Now, OnOldKeys: []keyusage.Signer{{Token: "t", Name: "ses-us"}, {Token: "t", Name: "ses-eu"}, {Token: "a", Name: "mailgun", Tenant: "acme"}}}
	if r = h.GetRotation(r.ID); r.Vendor != "ses-us" || r.ETA == nil || r.ETA.Year() != 2031 {
		t.Errorf("it ends at %v, for %q", r.ETA, r.Vendor)
	}
	h.RotationSignersResult.OnOldKeys = nil
	if r = h.GetRotation(r.ID); r.Vendor != "" || r.ETA != nil && r.ETA.Year() > 2029 {
		t.Errorf("no vendor has an old key: %v, for %q", r.ETA, r.Vendor)
	}
}

// An old key may be in DNS for months if the connector of a vendor is off. People see why.
func TestOldKeySaysWhichVendorHasIt(t *testing.T) {
	h := newHouse(t)
	d := h.AddDelegatedDomain("acme", "send.customer.example")
	h.ConfirmStandbys(d.ID)
	for _, k := range d.Keys {
		if k.Stage == "active" {
			h.As("signer", "POST", atSES, message(d.Domain, "ready", "", k.Selector))
		}
	}
	h.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/rotate", `{"reason":"exercise"}`)
	for _, k := range h.GetDomainAs("admin", d.ID).Keys {
		if waits := k.Stage == "retired" && len(k.WaitingFor) == 1 && k.WaitingFor[0].Signer != nil && k.WaitingFor[0].Signer.Name == "ses-eu"; waits != (k.Stage == "retired") {
			t.Errorf("%s %s waits for %+v", k.Stage, k.Selector, k.WaitingFor)
		}
	}
}

// A domain moves to a pool that the connector's token is not for. What the connector says of it still counts, or it would be ready there for ever.
func TestVendorSaysThatADomainHasLeftItsPool(t *testing.T) {
	h := newHouse(t)
	d := h.AddDelegatedDomain("acme", "mail.customer.example")
	report := func(state string) string {
		return `{"items":[{"domain":"` + d.Domain + `","selectors":[],"vendor":{"state":"` + state + `"}}],"account":{"kind":"postmark"}}`
	}
	h.As("vendor", "POST", atPostmark+"in-use", report("ready"))
	h.MustDo(http.StatusOK, "PATCH", "/v1/domains/"+d.ID, `{"pool":"both"}`)
	h.As("vendor", "POST", atPostmark+"in-use", report("waiting"))
	if got := h.GetDomainAs("admin", d.ID).Vendors; len(got) != 1 || got[0].State != api.VendorWaiting {
		t.Errorf("%+v", got)
	}
	h.As("vendor", "POST", "/v1/signers/other/in-use", report("ready"))
	if got := h.GetDomainAs("admin", d.ID).Vendors; len(got) != 1 {
		t.Errorf("another account, which never had it, says that it is ready there: %+v", got)
	}
}
