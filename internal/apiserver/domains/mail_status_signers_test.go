package domains_test

import (
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/cluster/state"
	"authd/internal/leader"
)

// A mail server that still has a revoked key does get keys. The tenant must not learn its address.
func TestTenantSeesMailServerBehind(t *testing.T) {
	h := newFixture(t)
	d := h.AddSigningDomain("customer.example", api.ModeCNAME)
	h.RevokedUses = []leader.RevokedKeyUse{{Signer: h.SignerStatuses[0].Signer, NumKeys: 2, Since: h.ClusterTime - 600}}
	p := h.GetDomainAs("tenant:acme", d.ID).Mail.Problem
	if p == nil || p.Code != "mail_server_uses_revoked_keys" || strings.Contains(p.Message, "192.0.2.25") {
		t.Errorf("problem = %+v, want mail_server_uses_revoked_keys without the server's address", p)
	}
}

func TestMailStatusHasTimeOfReportedVendor(t *testing.T) {
	h := newFixture(t)
	d := h.AddSigningDomain("customer.example", api.ModeCNAME)
	h.ReportVendorState("customer.example", "ses-a", state.VendorFailed, "a quota is used up")
	want := h.Now
	h.AdvanceTime(time.Minute)
	h.ReportVendorState("customer.example", "ses-b", state.VendorWaiting, "pending")
	m := h.GetDomainAs("admin", d.ID).Mail
	if m.Problem == nil || m.Problem.Code != "vendor_failed" || m.ObservedAt == nil || !m.ObservedAt.Equal(want) {
		t.Errorf("problem = %+v observed at %v, want vendor_failed at %v", m.Problem, m.ObservedAt, want)
	}
}
