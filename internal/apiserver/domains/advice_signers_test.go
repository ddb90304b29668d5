package domains_test

import (
	"strings"
	"testing"

	"authd/api"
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
