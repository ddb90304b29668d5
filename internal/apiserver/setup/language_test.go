package setup_test

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
)

// A platform's own page forwards the Accept-Language header of the customer's browser.
func TestAdviceHonorsAcceptLanguage(t *testing.T) {
	h := newFixture(t)
	d := h.AddDomainWithSetupLink("acme", "customer.example", api.ModeCNAME)
	h.DNS.CNAMEs = map[string]string{d.Records[0].Name + ".customer.example": d.Records[0].Value}
	for language, want := range map[string]string{"": "In your DNS panel", "de-AT": "In Ihren DNS-Einstellungen"} {
		for _, c := range [][3]string{
			{"link", "GET", "/v1/setup"},
			{"link", "POST", "/v1/setup/check"},
			{"app", "GET", "/v1/domains"},
			{"app", "GET", "/v1/domains/" + d.ID},
			{"app", "POST", "/v1/domains/" + d.ID + "/verify"},
			{"app", "GET", "/v1/tenants/acme/senders/customer.example"},
		} {
			r := httptest.NewRequest(c[1], c[2], nil)
			r.Header.Set("Authorization", "Bearer "+h.Tokens[c[0]])
			r.Header.Set("Accept-Language", language)
			if body := h.Send(r).Body.String(); !strings.Contains(body, want) {
				t.Errorf("%s %s in %q = %s, want %q", c[1], c[2], language, body, want)
			}
		}
	}
}

func TestLinkURLIncludesLanguage(t *testing.T) {
	h := newFixture(t)
	d := h.AddDomain("acme", "send.customer.example", api.ModeDelegated)
	h.MustDo(http.StatusOK, "PATCH", "/v1/settings", `{"setup_base_url":"https://setup.acme.example"}`)
	l := servertest.Decode[api.SetupLink](h, h.Do("POST", "/v1/domains/"+d.ID+"/setup-links", `{"language":"pt-br"}`))
	if !strings.HasSuffix(l.URL, string(l.Secret)+"?language=pt-BR") {
		t.Errorf("link URL = %s, want it to end with ?language=pt-BR", l.URL)
	}
	a := h.Do("POST", "/v1/domains/"+d.ID+"/setup-links", `{"language":"tlh"}`)
	if a.Code != http.StatusUnprocessableEntity || a.Problem.Field != "language" ||
		!strings.Contains(a.Problem.Detail, "en, de, es, fr, ja, pt-BR") {
		t.Errorf("link with an unknown language = %d %s, want 422 listing the languages", a.Code, a.Body)
	}
}
