package domains_test

import (
	"strings"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/keys/keystest"
)

// importWithKey imports a domain together with the key that currently signs its mail.
func (h *fixture) importWithKey(domain string, mode api.DomainMode) api.Domain {
	h.Helper()
	h.SetDNSVerification(true)
	if r := h.Import(withKey(domain, mode, string(keystest.Pair(61).PKCS8()))); r.Problem != nil {
		h.Fatalf("import did not add the domain: %+v", r.Problem)
	}
	return h.GetDomainAs("admin", domain)
}

// paste replaces the customers' TXT records with the given ones at name.
func (h *fixture) paste(name string, records ...string) {
	h.DNS.TXT = func(asked string) []string { return map[string][]string{name: records}[asked] }
}

// The DNS of a newly imported domain has not been checked, but its mail must not stop.
func TestImportedDomainSendsBeforeItIsChecked(t *testing.T) {
	for _, mode := range []api.DomainMode{api.ModeCNAME, api.ModeDelegated} {
		h := newFixture(t)
		if d := h.importWithKey("moved.customer.example", mode); !h.CanSend(d) || !d.HasProblem("not_checked_yet") {
			t.Errorf("%s: problems = %+v, want not_checked_yet and none that blocks", mode, d.Problems)
		}
	}
}

// A customer pasted a key before the platform used authd. The domain, the snippet and the setup
// page must all ask for CNAMEs at other selectors.
func TestImportedPastedKeyDomainRequiresCNAMEs(t *testing.T) {
	h := newFixture(t)
	d := h.importWithKey("customer.example", api.ModeCNAME)
	h.paste("old._domainkey.customer.example", keystest.Pair(61).Payload())
	h.mustVerify(d.Name)
	d = h.GetDomainAs("app", d.ID)
	if !h.CanSend(d) || d.Status != api.StatusNeedsOperator {
		t.Fatalf("problems = %+v, want the operator's, and none that blocks", d.Problems)
	}
	page := servertest.Decode[api.Setup](h, h.RequestSetup(h.AddSetupLink(d.Name))).Domain
	if page.Status != api.StatusNeedsCustomer || page.Problems[0].Severity != api.SeverityWarning {
		t.Errorf("the setup page has the status %s and the problems %+v, want the customer's", page.Status, page.Problems)
	}
	target := strings.TrimSuffix(d.Records[0].Value, ".")
	for name, text := range map[string]string{
		"the problems":    servertest.MustJSON(t, d.Problems),
		"the snippet":     h.Snippet(d.ID, "text"),
		"the page's data": h.RequestSetup(h.AddSetupLink(d.Name)).Body.String(),
	} {
		if !strings.Contains(text, target) {
			t.Errorf("%s: missing %s in %s", name, target, text)
		}
	}
	h.SetCustomerRecords(d, "")
	h.mustVerify(d.Name)
	if d := h.GetDomainAs("app", d.ID); d.Status != api.StatusReady {
		t.Errorf("problems with all CNAMEs = %+v, want none", d.Problems)
	}
}

// Anyone can copy a key record, so a copy proves no ownership.
func TestPastedKeyWithoutProofIsNotVerified(t *testing.T) {
	h := newFixture(t)
	h.SetDNSVerification(true)
	d := h.AddDomain("acme", "customer.example", api.ModeCNAME)
	h.paste(d.Records[0].Name, "v=DKIM1; k=rsa; p=")
	h.mustVerify(d.Name)
	if d := h.GetDomainAs("app", d.ID); d.State != api.DomainPending || d.Status != api.StatusNeedsCustomer {
		t.Errorf("domain is %s and %s, want pending and needs_customer", d.State, d.Status)
	}
}

// Receivers pick one of several records at random, and cannot parse a quotation mark.
func TestPastedKeyThatBreaksLaterIsNotFound(t *testing.T) {
	key := keystest.Pair(61).Payload()
	for _, broken := range [][]string{{key, "v=DKIM1; p="}, {`"` + key}} {
		h := newFixture(t)
		d := h.importWithKey("customer.example", api.ModeCNAME)
		for i, records := range [][]string{{key}, broken} {
			h.paste("old._domainkey.customer.example", records...)
			h.mustVerify(d.Name)
			if got, want := h.CanSend(d), i == 0; got != want {
				t.Errorf("with the records %.30q: CanSend = %t, want %t", records, got, want)
			}
		}
	}
}
