package domains_test

import (
	"net/http/httptest"
	"strings"
	"testing"

	"authd/api"
	"authd/cluster/keyusage"
	"authd/cluster/state/accounts"
	"authd/internal/apiserver/request"
	"authd/internal/apiserver/servertest"
	"authd/internal/leader"
)

// A mail server that still has a revoked key does get keys.
func TestMailCheckNamesMailServerBehind(t *testing.T) {
	h := newFixture(t)
	d := h.AddSigningDomain("customer.example", api.ModeCNAME)
	h.RevokedUses = []leader.RevokedKeyUse{{Signer: h.SignerStatuses[0].Signer, NumKeys: 2, Since: h.ClusterTime - 600}}
	p := servertest.Decode[api.MailExplanation](h, h.DoAs("app", "GET", "/v1/mail-check/"+d.Domain, "")).Problem
	if p == nil || p.Code != "mail_server_uses_revoked_keys" || !strings.Contains(p.Message, "192.0.2.25") {
		t.Errorf("problem = %+v, want mail_server_uses_revoked_keys with the server's address", p)
	}
}

func TestRevokedSignerOfOtherTenantIsIgnored(t *testing.T) {
	h := newFixture(t)
	d := h.AddSigningDomain("customer.example", api.ModeCNAME)
	r := httptest.NewRequest("GET", "/", nil)
	r.Header.Set("Authorization", "Bearer "+h.AddToken(accounts.AccessToken{Scope: accounts.ScopeSigner, Tenant: "globex"}))
	r.Header.Set(api.SignerHeader, "hostile")
	caller, err := request.Authenticate(h.State(), r, h.Now)
	if err != nil || caller.Signer.Tenant != "globex" {
		t.Fatalf("Authenticate() = signer %+v, error %v, want a signer of globex", caller.Signer, err)
	}
	activity := keyusage.SignerActivity{LastSeenAt: h.ClusterTime}
	h.SignerStatuses = append(h.SignerStatuses, keyusage.SignerStatus{Signer: caller.Signer, SignerActivity: activity})
	h.RevokedUses = []leader.RevokedKeyUse{{Signer: caller.Signer, NumKeys: 1, Since: h.ClusterTime - 600}}
	h.MustApply(accounts.RevokeAccessToken{ID: caller.ID})
	if p := servertest.Decode[api.MailExplanation](h, h.DoAs("app", "GET", "/v1/mail-check/"+d.Domain, "")).Problem; p != nil {
		t.Errorf("problem = %+v, want none", p)
	}
}
