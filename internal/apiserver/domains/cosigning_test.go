package domains_test

import (
	"crypto/sha256"
	"net/http"
	"slices"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/state/accounts"
)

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
