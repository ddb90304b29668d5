package domains_test

import (
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/zone"
)

func TestPreflightHidesOtherTenantsDomains(t *testing.T) {
	h := newFixture(t)
	const path = "/v1/preflight/send.customer.example"
	h.DNS.NS = []zone.Name{servertest.MustName("ns1.customer.example")}
	before := h.DoAs("app", "GET", path, "")
	found := servertest.Decode[api.DNSPreflight](h, before)
	if found.Zone != "customer.example" || len(found.NameServers) != 1 || len(found.ConflictingRecords) != 1 ||
		!slices.ContainsFunc(found.Notes, func(n string) bool { return strings.Contains(n, "name servers answer") }) {
		t.Errorf("preflight = %s, want zone customer.example with one name server, one conflict and a note about it", before.Body)
	}
	h.AddDomain("acme", "send.customer.example", api.ModeDelegated)
	if after := h.DoAs("app", "GET", path, ""); after.Body.String() != before.Body.String() {
		t.Errorf("preflight after another tenant added the name:\n%s\nwant it unchanged:\n%s", after.Body, before.Body)
	}
}

func TestPreflightErrors(t *testing.T) {
	h := newFixture(t)
	if a := h.Do("GET", "/v1/preflight/not%20a%20name", ""); a.Code != http.StatusUnprocessableEntity || a.Problem.Field != "name" {
		t.Errorf("preflight of an invalid name = %d %s, want 422 for field name", a.Code, a.Body)
	}
	h.MustDo(http.StatusUnprocessableEntity, "GET", "/v1/preflight/send.customer.example?mode=mx", "")
	h.DNS.Err = errors.New("no resolver answered")
	if a := h.Do("GET", "/v1/preflight/send.customer.example", ""); a.Code != http.StatusBadGateway || a.Problem.Code != api.CodeUpstreamDNSFailure {
		t.Errorf("preflight without DNS answers = %d %s, want 502", a.Code, a.Body)
	}
}

// Any advice to delegate a name must also state what the delegation would break, as far as authd
// can tell.
func TestDelegationAdviceWarnsAboutConflicts(t *testing.T) {
	for name, c := range map[string]struct {
		dns                  func(*servertest.FakeCustomerDNS)
		snippet, explanation string // expected fragments; empty if nothing would break
	}{
		"no existing records": {func(p *servertest.FakeCustomerDNS) {}, "", ""},
		"existing TXT record": {func(p *servertest.FakeCustomerDNS) {
			p.TXT = func(name string) []string {
				if name == "send.customer.example" {
					return []string{"a service of the customer's"}
				}
				return nil
			}
		}, "There are other records at send.customer.example", "There are other records at send.customer.example"},
		"unresponsive name servers": {func(p *servertest.FakeCustomerDNS) { p.Err = errors.New("no server answers") }, "We cannot see whether there are more names below send.customer.example", "do not respond"},
	} {
		h := newFixture(t)
		h.SetDNSVerification(true)
		c.dns(h.DNS)
		d := h.AddDomain("acme", "send.customer.example", api.ModeDelegated)
		for _, format := range api.SnippetFormats {
			text := servertest.Decode[api.RecordSnippet](h, h.MustDo(http.StatusOK, "GET", "/v1/domains/"+d.ID+"/record-snippet?format="+format, "")).Text
			warns := strings.Contains(text, "would disable") || strings.Contains(text, "stop working")
			if !strings.Contains(text, c.snippet) || warns != (c.snippet != "") {
				t.Errorf("%s: %s snippet =\n%s\nwant the warning %q", name, format, text, c.snippet)
			}
		}
		if p := h.Explain("send.customer.example").Problem; p == nil || !strings.Contains(p.Message+" "+p.Remedy, c.explanation) || strings.Contains(p.Remedy, "preflight") || c.explanation == "" && strings.Contains(p.Remedy, "ends") {
			t.Errorf("%s: explained problem = %+v, want one with %q", name, p, c.explanation)
		}
	}
}

// A vendor can break its SPF record after the pool was validated.
func TestExplanationWarnsAboutInvalidInclude(t *testing.T) {
	for record, want := range map[string]bool{"v=spf1 -all": false, "other": true, "v=spf1 ipv4:192.0.2.1": true, "v=spf1 include:vendor.example": true} {
		h := newFixture(t)
		h.SetDNSVerification(true)
		texts := map[string][]string{"vendor.example": {"v=spf1 ip4:192.0.2.1"}}
		h.DNS.TXT = func(name string) []string { return texts[name] }
		h.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", `{"spf":["include:vendor.example"]}`)
		texts["vendor.example"] = []string{record}
		h.AddDomain("acme", "customer.example", api.ModeCNAME)
		if steps := fmt.Sprint(h.Explain("customer.example").Steps); strings.Contains(steps, "SPF can fail") != want {
			t.Errorf("vendor's record %q: steps = %s, want a warning: %t", record, steps, want)
		}
	}
}
