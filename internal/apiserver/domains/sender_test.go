package domains_test

import (
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/internal/apiserver/servertest"
)

// wantSending checks the action and the problem that the application gets for an address of the
// tenant acme.
func (h *fixture) wantSending(address, want string) api.Sender {
	h.Helper()
	s := h.GetSender("app", "acme", address)
	if got := servertest.FormatSending(&s.Sending); got != want {
		h.Fatalf("sender %s = %q with problem %+v, want %q", address, got, s.Problem, want)
	}
	return s
}

func TestSenderReply(t *testing.T) {
	h := newFixture(t)
	h.AddSigningDomain("send.customer.example", api.ModeDelegated)
	h.AdvanceTime(time.Hour)
	resp := h.DoAs("app", "GET", "/v1/tenants/acme/senders/Help@Customer.example", "")
	const want = `{"action":"send","signing_domain":"send.customer.example","return_path_domain":"bounce.send.customer.example",` +
		`"tracking_domain":"click.send.customer.example","problem":null,"warnings":[],` +
		`"from":"Help@customer.example","display_name":null,"reply_to":null}`
	if got := strings.TrimSpace(resp.Body.String()); got != want {
		t.Errorf("body = %s, want %s", got, want)
	}
	if got, want := resp.Header().Get("Cache-Control"), "private, max-age=20, stale-if-error=86400"; got != want {
		t.Errorf("Cache-Control = %q, want %q", got, want)
	}

	// A node cannot be further behind than its last log entry.
	h.Lag = 48 * time.Hour
	resp = h.DoAs("app", "GET", "/v1/tenants/acme/senders/help@customer.example", "")
	if got := resp.Header().Get("Age"); resp.Code != http.StatusOK || got != "3600" {
		t.Errorf("lagging node = %d with Age %q, want 200 and 3600", resp.Code, got)
	}
}

func TestSenderFallsBack(t *testing.T) {
	h := newFixture(t)
	h.wantSending("jane@stranger.example", "defer domain_not_found")
	fallback := h.AddFallbackAddress("default", "notify.platform.example")
	h.AddDelegatedDomain("globex", "send.globex.example")
	h.ObserveRecords(h.AddSigningDomain("broken.example", api.ModeCNAME), state.StatusMissing)
	h.AddDomain("acme", "claimed.example", api.ModeCNAME)

	for address, problem := range map[string]string{
		"jane@stranger.example":              "domain_not_found",
		"jane@send.globex.example":           "domain_not_found",
		"via-globex@notify.platform.example": "domain_not_found",
		"jane@claimed.example":               "not_verified",
		"jane@broken.example":                "record_missing",
	} {
		s := h.wantSending(address+"?name="+url.QueryEscape("Jane\r\n\"Doe\""), "fallback "+problem)
		isProven := problem == "record_missing"
		if *s.From != "via-acme@notify.platform.example" || *s.DisplayName != "Jane Doe via Acme" || (s.ReplyTo != nil) != isProven {
			t.Errorf("sender %s = %s, want acme's fallback address and name, and a reply_to only for a proven domain", address, servertest.MustJSON(t, s))
		}
	}

	long := strings.Repeat("t", 61)
	h.MustDo(http.StatusCreated, "POST", "/v1/tenants", `{"id":"`+long+`"}`)
	if s := h.GetSender("app", long, "jane@stranger.example"); s.Action != api.ActionDefer || !s.HasWarning("fallback_unusable") {
		t.Errorf("sender of a tenant whose address is too long = %+v, want defer and fallback_unusable", s)
	}
	h.MustDo(http.StatusOK, "PATCH", "/v1/tenants/globex", `{"suspended":true}`)
	if s := h.GetSender("app", "globex", "jane@stranger.example"); s.Action != api.ActionReject || s.From != nil {
		t.Errorf("sender of a suspended tenant = %+v, want reject", s)
	}

	// The name's next owner must not sign the platform's mail.
	h.MustApply(state.TransferDomain{ID: h.DomainByName(fallback.Domain).ID, Tenant: long})
	h.AdvanceTime(48 * time.Hour)
	h.wantSending("jane@stranger.example", "defer domain_not_found")
}

func TestSenderWaitsForCachedDenialOfRestoredRecord(t *testing.T) {
	h := newFixture(t)
	h.AddSigningDomain("customer.example", api.ModeCNAME)
	h.ObserveDKIMRecords("customer.example", state.ObservedRecord{Status: state.StatusMissing, CacheTTL: 1800})
	h.wantSending("a@customer.example", "defer record_missing")
	h.AdvanceTime(time.Hour)
	h.ObserveDKIMRecords("customer.example", state.ObservedRecord{Status: state.StatusFound, ProvesOwnership: true})
	h.AdvanceTime(29 * time.Minute)
	s := h.wantSending("a@customer.example", "defer old_answer_cached")
	h.SetTime(*s.Problem.ExpectedEndAt)
	h.wantSending("a@customer.example", "send")
}

func TestSenderIgnoresEd25519BesideRSA(t *testing.T) {
	h := newFixture(t)
	d := servertest.Decode[api.Domain](h, h.MustDo(http.StatusCreated, "POST", "/v1/domains", `{"tenant":"acme","domain":"customer.example","mode":"cname","pool":"both"}`))
	h.wantSending("a@customer.example?pool=both", "send")
	h.wantSending("a@customer.example?pool=default", "defer domain_not_found")
	h.ObserveRecords(d, state.StatusMissing, state.StatusMissing, state.StatusMissing, state.StatusFound)
	h.wantSending("a@customer.example", "defer record_missing")
}

func TestSenderRejectsBadInput(t *testing.T) {
	h := newFixture(t)
	for _, address := range []string{
		"customer.example", "@customer.example", "a@", "a@b@customer.example", "a..b@customer.example", "Jane <a@customer.example>",
		"a\r\nBcc: b@customer.example", "a,b@customer.example", "\xff@customer.example", "a@[192.0.2.1]", strings.Repeat("a", 65) + "@customer.example",
	} {
		if resp := h.DoAs("app", "GET", "/v1/tenants/acme/senders/"+url.PathEscape(address), ""); resp.Code != http.StatusUnprocessableEntity || resp.Problem.Field != "address" {
			t.Errorf("sender %q = %d %s, want 422 for address", address, resp.Code, resp.Body)
		}
	}
	for scope, path := range map[string]string{"app": "nobody/senders/a@b.example", "admin": "acme/senders/a@b.example?pool=none"} {
		if resp := h.DoAs(scope, "GET", "/v1/tenants/"+path, ""); resp.Code != http.StatusNotFound {
			t.Errorf("GET %s as %s = %d %s, want 404", path, scope, resp.Code, resp.Body)
		}
	}
	h.AddDomain("acme", "notify.example", api.ModeCNAME)
	for _, address := range []string{"notify.example", "all@notify.example", "{tenant}{tenant}@notify.example", "a {tenant}@notify.example", ".{tenant}@notify.example", "{tenant}@", "{tenant}@unverified.example"} {
		if resp := h.Do("PATCH", "/v1/pools/default", `{"fallback_address":"`+address+`"}`); resp.Code != http.StatusUnprocessableEntity || resp.Problem.Field != "fallback_address" {
			t.Errorf("fallback address %q = %d %s, want 422 for fallback_address", address, resp.Code, resp.Body)
		}
	}
}

func TestPendingDomainDoesNotHideParent(t *testing.T) {
	h := newFixture(t)
	h.AddSigningDomain("customer.example", api.ModeCNAME)
	h.AddDomain("acme", "eu.customer.example", api.ModeCNAME)
	h.wantSending("a@eu.customer.example", "send")
}

func TestPoolSettingsThatWouldBreakSending(t *testing.T) {
	h := newFixture(t)
	h.AddFallbackAddress("default", "notify.platform.example")
	h.MustDo(http.StatusConflict, "PATCH", "/v1/pools/both", `{"fallback_address":"{tenant}@notify.platform.example"}`)

	h.AddToken(accounts.AccessToken{Scope: accounts.ScopeSigner, Pools: []string{"both"}})
	resp := h.MustDo(http.StatusOK, "PATCH", "/v1/pools/both", `{"fallback_address":"via-{tenant}@notify.platform.example"}`)
	if !strings.Contains(resp.Body.String(), "defer fallback mail") {
		t.Errorf("pool = %s, want a warning about the token that lacks the fallback key", resp.Body)
	}
}
