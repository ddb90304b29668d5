package setup_test

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/internal/apiserver/setup"
	"authd/state"
	"authd/state/accounts"
)

func TestLinkOpensItsPageUntilExpiry(t *testing.T) {
	h := newFixture(t)
	h.SetDNSVerification(true)
	d := h.AddDomain("acme", "send.customer.example", api.ModeDelegated)
	other := h.AddDomain("globex", "send.customer.example", api.ModeDelegated)
	first := h.AddSetupLink(d.ID)
	second := h.AddSetupLink(d.ID)
	if len(first) > 64 || strings.Trim(first, "abcdefghijklmnopqrstuvwxyz234567") != "" {
		t.Errorf("secret = %s, want at most 64 characters from a-z and 2-7", first)
	}
	for _, secret := range []string{first, second} {
		a := h.RequestSetup(secret)
		s := servertest.Decode[api.Setup](h, a)
		if a.Code != http.StatusOK {
			t.Fatalf("GET /v1/setup = %d %s, want 200", a.Code, a.Body)
		}
		if s.Domain.ID != d.ID || s.TenantName != "Acme" {
			t.Errorf("GET /v1/setup = %d %s, want Acme's domain %s", a.Code, a.Body, d.ID)
		}
		if s.Zone != "customer.example" || len(s.Domain.Records) != 2 {
			t.Errorf("GET /v1/setup = %d %s, want 2 records for the zone customer.example", a.Code, a.Body)
		}
		if s.UsedByOtherTenant {
			t.Errorf("GET /v1/setup = %d %s, want no use by another tenant", a.Code, a.Body)
		}
	}
	h.advanceClocks(state.DefaultSetupLinkTTL * time.Second)
	if a := h.RequestSetup(first); a.Code != http.StatusUnauthorized || a.Problem.Code != api.CodeSetupLinkExpired {
		t.Errorf("expired link = %d %s, want 401 %s", a.Code, a.Body, api.CodeSetupLinkExpired)
	}
	if a := h.RequestSetup(h.AddSetupLink(other.ID)); a.Code != http.StatusOK ||
		servertest.Decode[api.Setup](h, a).Domain.ID != other.ID {
		t.Errorf("another tenant's link = %d %s, want 200 for domain %s", a.Code, a.Body, other.ID)
	}
	if strings.Contains(h.LogBuffer.String(), first) {
		t.Error("the log contains the link's secret")
	}
}

// Links must keep working even if the last access token was revoked, for example after a theft.
func TestLinkWorksWithoutAccessTokens(t *testing.T) {
	h := newFixture(t)
	secret := h.AddSetupLink(h.AddDelegatedDomain("acme", "send.customer.example").ID)
	for token := range h.State().Accounts().Tokens() {
		h.MustApply(accounts.RevokeAccessToken{ID: token.ID})
	}
	if a := h.RequestSetup(secret); a.Code != http.StatusOK {
		t.Errorf("request with a setup link = %d %s, want 200", a.Code, a.Body)
	}
	if a := h.Do("GET", "/v1/status", ""); a.Code != http.StatusUnauthorized {
		t.Errorf("request with a revoked token = %d %s, want 401", a.Code, a.Body)
	}
}

// A forged, guessed or revoked link gets the same response as any invalid token.
func TestInvalidLinksGetIdenticalResponses(t *testing.T) {
	h := newFixture(t)
	d := h.AddDelegatedDomain("acme", "send.customer.example")
	wantBody := h.RequestSetup("unknown").Body.String()
	checkRejected := func(name, secret string) {
		t.Helper()
		if a := h.RequestSetup(secret); a.Code != http.StatusUnauthorized || a.Body.String() != wantBody {
			t.Errorf("%s: GET /v1/setup = %d %s, want 401 %s", name, a.Code, a.Body, wantBody)
		}
	}
	good := h.AddSetupLink(d.ID)
	for i := range len(good) {
		changed := []byte(good)
		changed[i] = "ab"[min(1, strings.IndexByte("a", good[i])+1)]
		checkRejected(fmt.Sprint("character ", i, " changed"), string(changed))
	}
	checkRejected("truncated", good[1:])
	checkRejected("too long", good+"a")
	checkRejected("trailing newline", good[:setup.LinkSecretLength-1]+"\n")
	checkRejected("upper case", strings.ToUpper(good))
	checkRejected("unknown domain", setup.SignedLinkSecret([32]byte{}, &state.Domain{ID: state.ID{9}}, 1<<31))
	checkRejected("only the ID", d.ID+strings.Repeat("a", setup.LinkSecretLength-len(d.ID)))

	h.MustDo(http.StatusOK, "DELETE", "/v1/domains/"+d.ID, "")
	checkRejected("domain scheduled for deletion", good)
	if a := h.Do("POST", "/v1/domains/"+d.ID+"/setup-links", `{}`); a.Code != http.StatusConflict {
		t.Errorf("new link for a domain scheduled for deletion = %d %s, want 409", a.Code, a.Body)
	}
	h.MustDo(http.StatusNoContent, "POST", "/v1/domains/"+d.ID+"/purge?reason=x", "")
	checkRejected("deleted domain", good)
	if !strings.Contains(h.LogBuffer.String(), "revoked or expired setup link") {
		t.Errorf("log does not mention the invalid links: %s", h.LogBuffer)
	}
}

// A suspended tenant's links must not work, and the error must tell the customer whom to contact.
func TestSuspendedTenantLinksAreRejected(t *testing.T) {
	h := newFixture(t)
	h.SetDNSVerification(true)
	good := h.AddSetupLink(h.AddDomain("acme", "send.customer.example", api.ModeDelegated).ID)
	other := h.AddSetupLink(h.AddDomain("globex", "send.customer.example", api.ModeDelegated).ID)
	h.MustDo(http.StatusOK, "PATCH", "/v1/tenants/acme", `{"suspended":true}`)
	for _, call := range [][3]string{
		{"GET", "/v1/setup", ""},
		{"POST", "/v1/setup/check", ""},
		{"PUT", "/v1/setup/mode", `{"mode":"cname"}`},
	} {
		h.Tokens["link"] = good
		a := h.DoAs("link", call[0], call[1], call[2])
		if a.Code != http.StatusForbidden || a.Problem.Code != api.CodeTenantSuspended ||
			!strings.Contains(a.Problem.Detail, "contact K") {
			t.Errorf("%s %s = %d %s, want 403 naming the platform", call[0], call[1], a.Code, a.Body)
		}
	}
	if a := h.RequestSetup(other); a.Code != http.StatusOK {
		t.Errorf("another tenant's link = %d %s, want 200", a.Code, a.Body)
	}
	h.MustDo(http.StatusOK, "PATCH", "/v1/tenants/acme", `{"suspended":false}`)
	if a := h.RequestSetup(good); a.Code != http.StatusOK {
		t.Errorf("link after the suspension ended = %d %s, want 200", a.Code, a.Body)
	}
}

func TestLinkExpiryLimitsAndMissingKey(t *testing.T) {
	h := newFixture(t)
	d := h.AddDelegatedDomain("acme", "send.customer.example")
	for _, at := range []time.Time{h.Now, h.Now.Add(-time.Hour),
		h.Now.Add(91 * 24 * time.Hour), time.Date(9999, 1, 1, 0, 0, 0, 0, time.UTC)} {
		a := h.Do("POST", "/v1/domains/"+d.ID+"/setup-links",
			fmt.Sprintf(`{"expires_at":%q}`, at.UTC().Format(time.RFC3339)))
		if a.Code != http.StatusUnprocessableEntity || a.Problem.Field != "expires_at" {
			t.Errorf("link expiring at %s = %d %s, want 422 for field expires_at", at, a.Code, a.Body)
		}
	}
	good := h.AddSetupLink(d.ID)
	h.DerivedKeyErr = errors.New("no root secret")
	if a := h.RequestSetup(good); a.Code != http.StatusServiceUnavailable {
		t.Errorf("link without the signing key = %d %s, want 503", a.Code, a.Body)
	}
}

func TestHexTokenIsNotLinkSecret(t *testing.T) {
	if token := strings.Repeat("0123456789abcdef", 4); setup.IsLinkSecret(token) {
		t.Errorf("IsLinkSecret(%q) = true, want false", token)
	}
}

func FuzzReadLink(f *testing.F) {
	d := &state.Domain{ID: state.ID{1, 2, 3}, Tenant: "acme"}
	f.Add(setup.SignedLinkSecret([32]byte{1}, d, 1_800_000_000))
	f.Add(strings.Repeat("a", setup.LinkSecretLength))
	f.Add(strings.Repeat("a", setup.LinkSecretLength-8) + "\r\n======")
	f.Fuzz(func(t *testing.T, text string) {
		l, raw, ok := setup.ParseLinkSecret(text)
		if !ok {
			return
		}
		if setup.LinkEncoding.EncodeToString(raw) != text || l.ExpiresAt < 0 {
			t.Errorf("ParseLinkSecret(%q) = %v, want a canonical encoding and a nonnegative expiry", text, l)
		}
	})
}

// A domain and its link are added by two commands. If a wrong clock caused only the link to be
// rejected, the request would fail although the domain had been added.
func TestLinkExpiryIgnoresNodeClockSkew(t *testing.T) {
	const decade = 10 * 365 * 24 * time.Hour
	for _, skew := range []time.Duration{-decade, decade} {
		h := newFixture(t)
		h.MustDo(http.StatusOK, "PATCH", "/v1/settings",
			`{"name":"Platform","setup_base_url":"https://setup.platform.example"}`)
		trueTime := h.Now
		h.SetTime(trueTime.Add(skew))
		added := servertest.Decode[api.AddDomainResult](h,
			h.MustDo(http.StatusCreated, "POST", "/v1/domains", `{"tenant":"acme","from":"customer.example"}`))
		_, secret, _ := strings.Cut(string(added.SetupURL), "/s/")
		another := servertest.Decode[api.SetupLink](h,
			h.MustDo(http.StatusCreated, "POST", "/v1/domains/"+added.ID+"/setup-links", `{}`))
		for after, want := range map[time.Duration]int{
			0: http.StatusOK,
			state.DefaultSetupLinkTTL*time.Second + time.Hour: http.StatusUnauthorized,
		} {
			h.SetTime(trueTime.Add(after))
			for i, secret := range []string{secret, string(another.Secret)} {
				if a := h.RequestSetup(secret); a.Code != want {
					t.Errorf("link %d created with clock skew %s, after %s = %d %s, want %d",
						i, skew, after, a.Code, a.Body, want)
				}
			}
		}
	}
}

// advanceClocks advances both the node's clock and the cluster time by d.
func (h *fixture) advanceClocks(d time.Duration) {
	h.SetTime(h.Now.Add(d))
	h.ClusterTime += int64(d / time.Second)
}

// A page never names a date after its domain's deletion, and only a request moves that deletion.
func TestPendingDomainOutlivesRequestedLinks(t *testing.T) {
	const day = 24 * time.Hour
	h := newFixture(t)
	h.MustDo(http.StatusOK, "PATCH", "/v1/settings", `{"setup_base_url":"https://setup.platform.example"}`)
	start := h.Now
	id := h.AddDomainWithSetupLink("acme", "send.customer.example", api.ModeDelegated).ID
	imported := h.MustImport(`{"tenant":"acme","domain":"imported.example"}`).ID
	path := "/v1/domains/" + id
	addLink := func(expiry time.Duration) {
		body := api.AddSetupLinkRequest{ExpiresAt: new(start.Add(expiry))}
		h.MustDo(http.StatusCreated, "POST", path+"/setup-links", servertest.MustJSON(t, body))
	}
	// check opens a link from a webhook, which is valid for 30 days.
	check := func(after string, want time.Duration) {
		t.Helper()
		_, h.Tokens["link"], _ = strings.Cut(
			setup.SetupURLForWebhook(h.DerivedKey, h.State(), h.StoredDomain(id), h.Now), "/s/")
		onPage := start.Add(min(want, h.Now.Sub(start)+30*day))
		if s := h.GetSetup(); !s.Domain.DeleteAt.Equal(start.Add(want)) || !s.LinkExpiresAt.Equal(onPage) {
			t.Errorf("after %s: delete_at = %v, link_expires_at = %v; want %v, %v",
				after, s.Domain.DeleteAt, s.LinkExpiresAt, start.Add(want), onPage)
		}
	}
	check("the sign-up", 90*day)
	h.advanceClocks(20 * day)
	check("20 days", 90*day)
	if a := h.DoAs("link", "PUT", "/v1/setup/mode", `{"mode":"cname"}`); a.Code != http.StatusOK {
		t.Fatalf("change of mode = %d %s, want 200", a.Code, a.Body)
	}
	check("a change of mode", 90*day)
	addLink(100 * day)
	addLink(21 * day)
	check("a long link and a short one", 100*day)
	h.AddSetupLink(imported)
	for _, d := range []string{id, imported} {
		h.MustDo(http.StatusOK, "DELETE", "/v1/domains/"+d, "")
		h.MustDo(http.StatusOK, "POST", "/v1/domains/"+d+"/restore", "")
	}
	check("a deletion was undone", 100*day)

	h.advanceClocks(80*day - time.Minute)
	h.RunKeyJobs()
	h.MustDo(http.StatusOK, "GET", path, "")
	h.advanceClocks(day)
	h.RunKeyJobs()
	h.MustDo(http.StatusNotFound, "GET", path, "")
	if d := h.GetDomainAs("admin", imported); d.State != api.DomainPending || d.DeleteAt != nil {
		t.Errorf("imported domain: state = %s, delete_at = %v; want pending, null", d.State, d.DeleteAt)
	}
}
