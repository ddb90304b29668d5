package setup_test

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/internal/snippet"
)

func TestInheritedRecordsStopOneClickAndAppearInSnippets(t *testing.T) {
	h := newFixture(t)
	h.SetDNSVerification(true)
	h.DNS.MX = servertest.MustName("mail.customer.example") // at every name, like a wildcard
	h.MustDo(http.StatusOK, "PUT", "/v1/domain-connect", `{"provider_id":"acme.example"}`)
	d := h.AddDomain("acme", "shop.customer.example", api.ModeCNAME)
	if o := h.GetOneClickSetup(d); o.URL != "" || !strings.Contains(o.Detail, "wildcard would stop") {
		t.Errorf("one-click = %+v, want no URL because of the wildcard", o)
	}
	p := servertest.Decode[api.DNSPreflight](h, h.MustDo(http.StatusOK, "GET", "/v1/preflight/shop.customer.example?mode=cname", ""))
	for _, format := range api.SnippetFormats {
		text, err := snippet.Render(api.Setup{Domain: d, Preflight: &p}, format, snippet.Options{})
		if err != nil || !strings.Contains(text, "*.shop MX 10 mail.customer.example.") {
			t.Errorf("Render(%s) = %q, %v, want the records to copy", format, text, err)
		}
	}
	taken := &d.Records[3]
	taken.Fix = api.FixOther
	taken.AdviceData = &api.AdviceData{MessageCode: "name-in-use", MessageArgs: map[string]string{"name": taken.Name}}
	for _, format := range api.SnippetFormats {
		text, err := snippet.Render(api.Setup{Domain: d}, format, snippet.Options{})
		if err != nil || strings.Contains(text, strings.TrimSuffix(taken.Value, ".")) {
			t.Errorf("Render(%s) = %q, %v, want no record at a name that is in use", format, text, err)
		}
	}
}

func TestFailedPreflightStopsOneClickAndIsReported(t *testing.T) {
	h := newFixture(t)
	h.SetDNSVerification(true)
	h.startDNSProvider()
	h.DNS.Err = errors.New("no server answers")
	h.MustDo(http.StatusOK, "PUT", "/v1/domain-connect", `{"provider_id":"acme.example"}`)
	d := h.AddDomain("acme", "shop.customer.example", api.ModeCNAME)
	h.MustDo(http.StatusBadGateway, "GET", "/v1/domains/"+d.ID+"/one-click-setup", "")
	for _, format := range api.SnippetFormats {
		s := servertest.Decode[api.RecordSnippet](h, h.MustDo(http.StatusOK, "GET", "/v1/domains/"+d.ID+"/record-snippet?format="+format, ""))
		if !strings.Contains(s.Text, "could not check whether shop.customer.example relies") {
			t.Errorf("%s snippet = %q, want a warning about the missing check", format, s.Text)
		}
	}
	if steps := fmt.Sprint(h.Explain(d.Domain).Steps); !strings.Contains(steps, "--preflight cname") {
		t.Errorf("steps = %s, want a warning about the missing check", steps)
	}
}
