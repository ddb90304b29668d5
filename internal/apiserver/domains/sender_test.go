package domains_test

import (
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/state/health"
)

// wantSending checks the action and the problem that the application gets for a domain of the
// tenant acme.
func (h *fixture) wantSending(address, want string) api.Sender {
	h.Helper()
	s := h.GetSender("app", "acme", address)
	if got := servertest.FormatSending(&s); got != want {
		h.Fatalf("sender %s = %q with problem %+v, want %q", address, got, s.Problem, want)
	}
	return s
}

func TestSenderReply(t *testing.T) {
	h := newFixture(t)
	h.AddSigningDomain("send.customer.example", api.ModeDelegated)
	h.AdvanceTime(time.Hour)
	resp := h.DoAs("app", "GET", "/v1/tenants/acme/senders/Send.Customer.example", "")
	const want = `{"action":"send","fallback_address":null,"signing_tenant":"acme","pool":"default",` +
		`"owns_domain":true,"return_path_domain":"bounce.send.customer.example",` +
		`"tracking_domain":"click.send.customer.example","problem":null}`
	if got := strings.TrimSpace(resp.Body.String()); got != want {
		t.Errorf("body = %s, want %s", got, want)
	}
	for tenant, want := range map[string]string{
		"acme":   "send | private, max-age=60, stale-while-revalidate=3600, stale-if-error=86400 | Authorization",
		"nobody": "defer tenant_not_found | private, max-age=60 | Authorization, Accept-Language",
	} {
		resp := h.MustDo(http.StatusOK, "GET", "/v1/tenants/"+tenant+"/senders/send.customer.example", "")
		got := servertest.FormatSending(new(servertest.Decode[api.Sender](h, resp)))
		got += " | " + resp.Header().Get("Cache-Control") + " | " + resp.Header().Get("Vary")
		if got != want {
			t.Errorf("answer for %s = %q, want %q", tenant, got, want)
		}
	}

	// A node cannot be further behind than its last log entry.
	h.Lag = 48 * time.Hour
	resp = h.DoAs("app", "GET", "/v1/tenants/acme/senders/customer.example", "")
	if got := resp.Header().Get("Age"); resp.Code != http.StatusOK || got != "3600" {
		t.Errorf("lagging node = %d with Age %q, want 200 and 3600", resp.Code, got)
	}
}

func TestSenderFallsBack(t *testing.T) {
	h := newFixture(t)
	h.wantSending("stranger.example", "defer domain_not_found")
	fallback := h.AddFallbackAddress("default", "notify.platform.example")
	h.AddDelegatedDomain("globex", "send.globex.example")
	h.ObserveRecords(h.AddSigningDomain("broken.example", api.ModeCNAME), health.Bad)
	h.AddDomain("acme", "claimed.example", api.ModeCNAME)

	for address, problem := range map[string]string{
		"stranger.example":        "domain_not_found",
		"send.globex.example":     "domain_not_found",
		"notify.platform.example": "domain_not_found",
		"claimed.example":         "record_missing",
		"broken.example":          "record_missing",
	} {
		s := h.wantSending(address, "fallback "+problem)
		if *s.SigningTenant != fallback.Tenant {
			t.Errorf("signing_tenant for %s = %s, want %s", address, *s.SigningTenant, fallback.Tenant)
		}
		isProven := address == "broken.example"
		if *s.FallbackAddress != "via-acme@notify.platform.example" || s.OwnsDomain != isProven {
			t.Errorf("sender %s = %s, want acme's fallback address, and owns_domain only for a proven domain",
				address, servertest.MustJSON(t, s))
		}
	}

	gmail := h.wantSending("gmail.com", "fallback domain_not_found").Problem
	if strings.Contains(gmail.Remedy, "POST") || gmail.Command != "" {
		t.Errorf("problem for gmail.com = %+v, want no advice to add it", gmail)
	}

	// The longest tenant ID fits into the longest pattern.
	long := strings.Repeat("t", 48)
	h.MustDo(http.StatusUnprocessableEntity, "POST", "/v1/tenants", `{"id":"t`+long+`"}`)
	h.MustDo(http.StatusUnprocessableEntity, "PATCH", "/v1/pools/default",
		`{"fallback_address":"`+long[:17]+`{tenant}@notify.platform.example"}`)
	h.MustDo(http.StatusCreated, "POST", "/v1/tenants", `{"id":"`+long+`"}`)
	if s := h.GetSender("app", long, "stranger.example"); s.Action != api.ActionFallback {
		t.Errorf("sender of the tenant with the longest ID = %+v, want fallback", s)
	}
	h.MustDo(http.StatusOK, "PATCH", "/v1/tenants/globex", `{"suspended":true}`)
	if s := h.GetSender("app", "globex", "stranger.example"); s.Action != api.ActionReject || s.FallbackAddress != nil {
		t.Errorf("sender of a suspended tenant = %+v, want reject", s)
	}

	// The name's next owner must not sign the platform's mail.
	h.MustDo(http.StatusNoContent, "POST", "/v1/domains/"+fallback.ID+"/purge?reason=test", "")
	h.AddDelegatedDomain(long, fallback.Name)
	h.AdvanceTime(48 * time.Hour)
	h.wantSending("stranger.example", "defer domain_not_found")
}

func TestRepairRestoresApprovalAtOnce(t *testing.T) {
	h := newFixture(t)
	d := h.AddSigningDomain("customer.example", api.ModeCNAME)
	h.SetCustomerRecords(d, "_domainkey")
	h.mustVerify(d.ID)
	h.wantSending("customer.example", "defer record_missing")
	h.AdvanceTime(time.Hour)
	h.SetCustomerRecords(d, "")
	h.mustVerify(d.ID)
	h.wantSending("customer.example", "send")
	d = h.GetDomainAs("admin", d.ID)
	if !d.HasProblem("old_answer_cached") {
		t.Fatalf("problems = %v, want the warning old_answer_cached", d.Problems)
	}
	h.AdvanceTime(d.Problems[0].Until.Sub(h.Now))
	h.RunKeyJobs()
	if d = h.GetDomainAs("admin", d.ID); d.Status != api.StatusReady {
		t.Errorf("problems = %v, want none once caches have expired", d.Problems)
	}
}

func TestSenderIgnoresEd25519BesideRSA(t *testing.T) {
	h := newFixture(t)
	d := servertest.Decode[api.Domain](h, h.MustDo(http.StatusCreated, "POST", "/v1/domains",
		`{"tenant":"acme","from":"customer.example","mode":"cname","pool":"both"}`))
	h.wantSending("customer.example", "send")
	h.ObserveRecords(d, health.Bad, health.Bad, health.Bad, health.Good)
	h.wantSending("customer.example", "defer record_missing")
}

func TestSenderRejectsBadInput(t *testing.T) {
	h := newFixture(t)
	for _, domain := range []string{
		"a@customer.example", "<customer.example>", "a..example", "a.example\r\nBcc: b", "a.example,b.example",
		"\x00.example", "[192.0.2.1]", "https://customer.example",
	} {
		resp := h.DoAs("app", "GET", "/v1/tenants/acme/senders/"+url.PathEscape(domain), "")
		if resp.Code != http.StatusUnprocessableEntity || resp.Problem.Field != "domain" {
			t.Errorf("sender %q = %d %s, want 422 for domain", domain, resp.Code, resp.Body)
		}
	}
	h.AddDomain("acme", "notify.example", api.ModeCNAME)
	for _, address := range []string{"notify.example", "all@notify.example", "{tenant}{tenant}@notify.example",
		"a {tenant}@notify.example", ".{tenant}@notify.example", "{tenant}@", "{tenant}@unverified.example"} {
		resp := h.Do("PATCH", "/v1/pools/default", `{"fallback_address":"`+address+`"}`)
		if resp.Code != http.StatusUnprocessableEntity || resp.Problem.Field != "fallback_address" {
			t.Errorf("fallback address %q = %d %s, want 422 for fallback_address", address, resp.Code, resp.Body)
		}
	}
}

func TestPendingDomainDoesNotHideParent(t *testing.T) {
	h := newFixture(t)
	h.AddSigningDomain("customer.example", api.ModeCNAME)
	h.MustDo(http.StatusOK, "PUT", "/v1/domains/customer.example/from-domains",
		`{"from_domains":["eu.customer.example"]}`)
	h.mustVerify("customer.example")
	h.AddDomain("acme", "eu.customer.example", api.ModeCNAME)
	h.wantSending("eu.customer.example", "send")
}

func TestPoolSettingsThatWouldBreakSending(t *testing.T) {
	h := newFixture(t)
	h.AddFallbackAddress("default", "notify.platform.example")
	h.MustDo(http.StatusConflict, "PATCH", "/v1/pools/both", `{"fallback_address":"{tenant}@notify.platform.example"}`)
}

// A cache that varies only by Authorization would give the answer to callers without a token.
func TestSenderRefusesVaultHeader(t *testing.T) {
	h := newFixture(t)
	r := servertest.NewRequest("GET", "/v1/tenants/acme/senders/customer.example", "")
	r.Header.Set("X-Vault-Token", h.Tokens["app"])
	if resp := h.Send(r); resp.Code != http.StatusUnauthorized {
		t.Errorf("sender request with X-Vault-Token = %d %s, want 401", resp.Code, resp.Body)
	}
}

func TestOnlyCurrentNodeRejectsMail(t *testing.T) {
	h := newFixture(t)
	h.AddSigningDomain("send.customer.example", api.ModeDelegated)
	h.MustDo(http.StatusOK, "PATCH", "/v1/tenants/acme", `{"suspended":true}`)
	h.AdvanceTime(time.Hour)
	for _, tt := range []struct {
		lag      time.Duration
		noLeader bool
		want     api.SendAction
	}{
		{0, false, api.ActionReject},
		{time.Minute, false, api.ActionDefer},
		{0, true, api.ActionDefer},
	} {
		h.Lag = tt.lag
		h.NodeCondition.NoLeader = tt.noLeader
		if got := h.GetSender("app", "acme", "send.customer.example").Action; got != tt.want {
			t.Errorf("action with lag %v and NoLeader %t = %s, want %s", tt.lag, tt.noLeader, got, tt.want)
		}
	}
}
