package domains_test

import (
	"net/http"
	"strings"
	"testing"

	"authd/api"
	"authd/cluster/state"
	"authd/internal/apiserver/servertest"
	"authd/keys/keystest"
)

// importWithKey imports a domain together with the key that currently signs its mail.
func (h *fixture) importWithKey(domain string, mode api.DomainMode) api.Domain {
	h.Helper()
	h.SetDNSVerification(true)
	h.AddMailServers()
	out := servertest.Decode[api.ImportBatchResult](h, h.MustDo(http.StatusOK, "POST", "/v1/import", servertest.MustJSON(h.T, api.ImportRequest{Items: []api.ImportItem{{NewDomain: api.NewDomain{
		Tenant: "acme", Domain: domain, Mode: mode, ExistingKeys: []api.ExistingPrivateKey{{PrivateKey: api.SecretString(keystest.Pair(61).PKCS8())}},
	}}}})))
	if out.AddedCount != 1 {
		h.Fatalf("import did not add the domain: %+v", out.Results[0].Problem)
	}
	return h.GetDomainAs("admin", domain)
}

// The DNS of a newly imported domain has not been checked, but its mail must not stop.
func TestImportedDomainHasWarningUntilChecked(t *testing.T) {
	for _, mode := range []api.DomainMode{api.ModeCNAME, api.ModeDelegated} {
		h := newFixture(t)
		d := h.importWithKey("moved.customer.example", mode)
		if m := d.Sending; !m.CanSend() || !m.HasWarning("dns_not_checked_yet") || len(h.RequestedDNSChecks) != 1 {
			t.Errorf("%s: mail before a check = %+v, %+v with %d requested checks, want send, dns_not_checked_yet and 1", mode, m, m.Problem, len(h.RequestedDNSChecks))
		}
		h.SetCustomerRecords(d, "")
		h.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/verify", "")
		if m := h.GetDomainAs("admin", d.ID).Sending; !m.CanSend() || len(m.Warnings) > 0 {
			t.Errorf("%s: mail after a check = %+v, %+v, want send without warnings", mode, m, m.Problem)
		}
	}
}

// A customer pasted a key before the platform used authd. The check, the snippet and the setup page
// must all ask for CNAMEs at the other selectors.
func TestImportedPastedKeyDomainRequiresCNAMEs(t *testing.T) {
	h := newFixture(t)
	d := h.importWithKey("customer.example", api.ModeCNAME)
	old, next := d.Records[0], d.Records[1]
	h.DNS.TXT = func(name string) []string {
		if name == old.Name {
			return []string{keystest.Pair(61).Payload()}
		}
		return nil
	}
	v := servertest.Decode[api.VerificationResult](h, h.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/verify", ""))
	required := v.Domain.CustomerRecords()
	if required[0].Type != "TXT" || required[0].TXTKey != keystest.Pair(61).Payload() || required[0].Status != api.RecordFound {
		t.Errorf("existing record = %+v, want the pasted TXT record with status found", required[0])
	}
	if r := required[1]; r.Type != "CNAME" || r.AdviceData == nil || r.AdviceData.MessageArgs["type"] != "CNAME" || r.AdviceData.MessageArgs["value"]+"." != next.Value || v.Domain.SetupComplete {
		t.Errorf("next record = %+v with SetupComplete = %t, want advice to add a CNAME to %s, and false", r, v.Domain.SetupComplete, next.Value)
	}
	if !h.CanSend(d) {
		t.Error("the domain cannot send with its pasted key")
	}
	steps := servertest.Decode[api.RecordSnippet](h, h.MustDo(http.StatusOK, "GET", "/v1/domains/"+d.ID+"/record-snippet", "")).Text
	page := h.RequestSetup(h.AddSetupLink(d.Domain)).Body.String()
	for name, text := range map[string]string{"the steps": steps, "the page's data": page} {
		if !strings.Contains(text, strings.TrimSuffix(next.Value, ".")) {
			t.Errorf("%s: missing %s in %s", name, next.Value, text)
		}
	}
	h.SetCustomerRecords(d, old.Name)
	v = servertest.Decode[api.VerificationResult](h, h.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/verify", ""))
	if !v.AllRecordsFound || !v.Domain.SetupComplete {
		t.Errorf("verify with all CNAMEs = %q, want a complete setup", v.Detail)
	}
}

// If the customer's DNS has only keys that prove no ownership, only the customer can help.
func TestPastedKeyWithoutProofIsNotVerified(t *testing.T) {
	h := newFixture(t)
	h.SetDNSVerification(true)
	h.AddDomain("acme", "customer.example", api.ModeCNAME)
	h.ObserveDKIMRecords("customer.example", state.ObservedRecord{Status: state.StatusFound, TXTKeyID: 1, TXTKeyChecksum: 1})
	d := servertest.Decode[api.Domain](h, h.MustDo(http.StatusOK, "GET", "/v1/domains/customer.example", ""))
	if d.Sending == nil || d.Sending.Problem == nil || d.Sending.Problem.Code != "not_verified" || d.Sending.Problem.Responsible != api.ResponsibleCustomer {
		t.Errorf("problem = %+v, want not_verified for the customer", d.Sending.Problem)
	}
}

// Customers of the Postal mail server pasted 1,024-bit keys. Their mail must keep working until
// they add CNAMEs, so an admin can import such a key with a new domain.
func TestOnlyAdminCanImportShortKey(t *testing.T) {
	h := newFixture(t)
	h.SetDNSVerification(true)
	primes := generateRSAKey(t, 1024).Primes
	old := rsaKeyFromPrimes(primes[0], primes[1], 65537).pem(t)
	item := api.NewDomain{Tenant: "acme", Domain: "customer.example", Mode: api.ModeCNAME, CNAMELabels: &api.CNAMELabels{DKIM: []string{"postal-abc123", "k2", "k3"}}, ExistingKeys: []api.ExistingPrivateKey{{Selector: "postal-abc123", PrivateKey: api.SecretString(old)}}}
	out := servertest.Decode[api.ImportBatchResult](h, h.MustDo(http.StatusOK, "POST", "/v1/import", servertest.MustJSON(t, api.ImportRequest{Items: []api.ImportItem{{NewDomain: item}}})))
	if out.AddedCount != 1 {
		t.Fatalf("import did not add the domain: %+v", out.Results[0].Problem)
	}
	if d := h.GetDomainAs("admin", "customer.example"); d.State != api.DomainVerified || d.Keys != nil && d.Keys[0].Stage != api.KeyActive {
		t.Errorf("imported domain = %+v, want it verified with an active key", d)
	}
	item.Domain = "other.example"
	if a := h.DoAs("app", "POST", "/v1/domains", servertest.MustJSON(t, item)); a.Code != http.StatusForbidden || !strings.Contains(a.Body.String(), "only an admin") {
		t.Errorf("import by the application = %d %s, want 403", a.Code, a.Body)
	}
}

// Receivers pick one of several records at random, and cannot parse a quotation mark.
func TestPastedKeyThatBreaksLaterIsNotFound(t *testing.T) {
	for variant := range 2 {
		h := newFixture(t)
		d := h.AddDomain("acme", "customer.example", api.ModeCNAME)
		key := h.DomainByName(d.Domain).Ring().Keys[0].Payload
		broken := [][]string{{key, "v=DKIM1; p="}, {`"` + key}}[variant]
		for i, records := range [][]string{{key}, broken} {
			h.DNS.TXT = func(name string) []string { return map[string][]string{d.Records[0].Name: records}[name] }
			h.mustVerify(d.Domain)
			if got, want := h.CanSend(d), i == 0; got != want {
				t.Errorf("with the records %.30q: CanSend = %t, want %t", records, got, want)
			}
		}
	}
}
