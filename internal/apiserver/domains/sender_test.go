package domains_test

import (
	"crypto/sha256"
	"fmt"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/keys/keystest"
	"authd/state/accounts"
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

func (h *fixture) signingDocument(from string) api.SigningDocument {
	h.Helper()
	return servertest.Decode[api.VaultSigningReply](h, h.MustDo(http.StatusOK, "GET", "/v1/dkim/"+from, "")).Data
}

// The refusal of an unlisted name says which request lists it, and who may send that.
func TestUnlistedNameWaitsUntilListed(t *testing.T) {
	for _, tt := range []struct {
		domain     string
		mode       api.DomainMode
		from       string
		needsAdmin bool
	}{
		{"corp.example", api.ModeCNAME, "news.corp.example", false},
		{"send.corp.example", api.ModeDelegated, "corp.example", false},
		{"send.corp.example", api.ModeCNAME, "corp.example", true},
		{"promo.corp.example", api.ModeDelegated, "corp.example", true},
		{"send.promo.corp.example", api.ModeDelegated, "corp.example", true},
	} {
		h := newFixture(t)
		h.AddDomain("acme", tt.domain, tt.mode)
		doc := h.signingDocument(tt.from)
		request := regexp.MustCompile(`PUT (\S+)`).FindStringSubmatch(doc.NoKeyReason)
		if len(doc.Selectors) > 0 || request == nil {
			t.Fatalf("%+v: document = %+v, want no key, and a request", tt, doc)
		}
		sender := servertest.Decode[api.Sender](t, h.DoAs("app", "GET", "/v1/tenants/acme/senders/"+tt.from, ""))
		for _, text := range []string{doc.NoKeyReason, sender.Problem.Text()} {
			if !strings.Contains(text, request[0]) || strings.Contains(text, "an admin") != tt.needsAdmin {
				t.Errorf("%+v: refusal = %q, want it to say who can send %s", tt, text, request[0])
			}
		}
		body := fmt.Sprintf(`{"from_domains":[%q]}`, tt.from)
		if resp := h.DoAs("app", "PUT", request[1], body); (resp.Code == http.StatusForbidden) != tt.needsAdmin {
			t.Errorf("%+v: the application's request = %d %s", tt, resp.Code, resp.Body)
		}
		if tt.needsAdmin {
			h.MustDo(http.StatusOK, "PUT", request[1], body)
		}
		if doc := h.signingDocument(tt.from); len(doc.Selectors) == 0 {
			t.Errorf("%+v: document once listed = %+v, want a key", tt, doc)
		}
		body = fmt.Sprintf(`{"from_domains":["more.%s",%q]}`, tt.domain, tt.from)
		if resp := h.DoAs("app", "PUT", request[1], body); resp.Code != http.StatusOK {
			t.Errorf("%+v: keeping the name = %d %s, want 200", tt, resp.Code, resp.Body)
		}
	}
}

func TestImportListsFromNames(t *testing.T) {
	for fields, signed := range map[string][]string{
		`"signing_scope":"corp.example"`:                                        {"corp.example"},
		`"from_domains":["corp.example","x.mail.corp.example"]`:                 {"corp.example", "x.mail.corp.example"},
		`"from_domains":["x.mail.corp.example"],"signing_scope":"corp.example"`: {"x.mail.corp.example"},
	} {
		h := newFixture(t)
		h.SetDNSVerification(true)
		h.MustDo(http.StatusOK, "POST", "/v1/import", fmt.Sprintf(`{"items":[{"tenant":"acme",%s,
			"domain":"mail.corp.example","existing_keys":[{"selector":"s1","private_key":%q}]}]}`,
			fields, keystest.Pair(61).PKCS8()))
		for _, from := range []string{"corp.example", "x.mail.corp.example"} {
			if got, want := len(h.signingDocument(from).Selectors) > 0, slices.Contains(signed, from); got != want {
				t.Errorf("import with %s signs %s: %t, want %t", fields, from, got, want)
			}
		}
	}
}

func TestPlatformDomainCosignsPoolMail(t *testing.T) {
	h := newFixture(t)
	h.AddDelegatedDomain("acme", "send.customer.example")
	setCosigner := func(domain string) api.Pool {
		t.Helper()
		p := servertest.Decode[api.Pool](h, h.MustDo(http.StatusOK, "GET", "/v1/pools/default", ""))
		p.CosigningDomain = &domain
		return servertest.Decode[api.Pool](h,
			h.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", servertest.MustJSON(t, p.PoolSettings)))
	}
	signingDomains := func(role string) (list []string) {
		t.Helper()
		for _, s := range servertest.Decode[api.VaultSigningReply](h,
			h.DoAs(role, "GET", "/v1/dkim/send.customer.example", "")).Data.Selectors {
			list = append(list, s.Domain)
		}
		return list
	}
	a := h.Do("PATCH", "/v1/pools/default", `{"cosigning_domain":"platform.example"}`)
	if a.Code != http.StatusUnprocessableEntity {
		t.Errorf("cosigning_domain with an unknown domain = %d %s, want 422", a.Code, a.Body)
	}
	if got := signingDomains("signer"); !slices.Equal(got, []string{"send.customer.example"}) {
		t.Errorf("signing domains without a cosigner = %s, want only send.customer.example", got)
	}
	h.AddDomain("globex", "platform.example", api.ModeCNAME)
	if p := setCosigner("platform.example"); slices.ContainsFunc(p.Warnings,
		func(w string) bool { return strings.Contains(w, "cosigning_domain") }) {
		t.Errorf("pool warnings = %s, want none about cosigning_domain", p.Warnings)
	}
	if got := signingDomains("signer"); !slices.Equal(got, []string{"send.customer.example", "platform.example"}) {
		t.Errorf("signing domains = %s, want send.customer.example and platform.example", got)
	}
	// Mail servers for all tenants cosign as the platform, but those of a single tenant do not.
	key := h.DomainByName("platform.example").SigningKeys()[0]
	digest := sha256.Sum256([]byte("a message"))
	asPlatform := api.SignRequest{
		FromDomain:    "send.customer.example",
		SigningDomain: "platform.example",
		Digest:        digest[:],
	}
	asPlatform.Fingerprint = key.Key.Fingerprint()
	for _, allTenants := range []bool{false, true} {
		token := accounts.AccessToken{Role: accounts.RoleSigner, SignerEnforcesFromDomains: true}
		if !allTenants {
			token.Tenant = "acme"
		}
		h.Tokens["limited"] = h.AddToken(token)
		token.RemoteSigningOnly = true
		h.Tokens["keyless"] = h.AddToken(token)
		feed := h.DoAs("limited", "GET", "/v1/dkim/changes", "").Body.String()
		got := slices.Contains(signingDomains("limited"), "platform.example")
		if got != allTenants || strings.Contains(feed, "platform.example") != allTenants {
			t.Errorf("token gets the platform's key = %v with feed %s, want the key and a feed entry = %v",
				got, feed, allTenants)
		}
		if a := h.DoAs("keyless", "POST", "/v1/signatures",
			servertest.MustJSON(t, asPlatform)); (a.Code == http.StatusOK) != allTenants {
			t.Errorf("remote signing as the platform = %d %s, want success = %v", a.Code, a.Body, allTenants)
		}
	}
	if a := h.Do("PATCH", "/v1/pools/default", `{"cosigning_domain":"no name"}`); a.Code != http.StatusUnprocessableEntity || a.Problem.Field != "cosigning_domain" {
		t.Errorf("cosigning_domain with an invalid name = %d %s, want 422", a.Code, a.Body)
	}
}
