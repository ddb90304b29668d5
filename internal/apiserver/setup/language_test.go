package setup_test

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"authd/api"
	"authd/cluster/state"
	"authd/internal/apiserver/servertest"
	"authd/internal/i18n"
	"authd/internal/leader"
)

// A platform's own page forwards the Accept-Language header of the customer's browser.
func TestAdviceHonorsAcceptLanguage(t *testing.T) {
	h := newFixture(t)
	h.AddDomainWithSetupLink("acme", "send.customer.example", api.ModeDelegated)
	records := h.GetSetup().Domain.Records
	advice := i18n.NewMessage("name-has-zone-twice", "zone", "customer.example", "wrong", "send.customer.example", "name", "send")
	check := leader.DNSCheckStatus{CheckedAt: h.Now.Unix() + 60, NextCheckAt: h.Now.Unix() + 120, Notes: []i18n.Message{i18n.NewMessage("mx-null", "name", "customer.example")}}
	for _, r := range records {
		check.Records = append(check.Records, leader.CheckedRecord{Status: state.StatusMissing, Name: r.Name, Value: r.Value, Advice: advice})
	}
	h.Mutex.Lock()
	h.DefaultDNSCheck = check
	h.Mutex.Unlock()
	for language, want := range map[string][2]string{
		"":      {"In your DNS panel, this record has the name", "The MX record of"},
		"de-AT": {"In Ihren DNS-Einstellungen", "Der MX-Eintrag von"},
	} {
		for _, r := range []*http.Request{
			httptest.NewRequest(http.MethodGet, "/v1/setup", nil),
			httptest.NewRequest(http.MethodPut, "/v1/setup/mode", strings.NewReader(`{"mode":"delegated"}`)),
		} {
			r.Header.Set("Authorization", "Bearer "+h.TokensByScope["link"])
			r.Header.Set("Accept-Language", language)
			r.Header.Set("Content-Type", "application/json")
			d := servertest.Decode[api.Setup](h, h.Send(r)).Domain
			if record := d.Records[0]; !strings.HasPrefix(record.Advice, want[0]) || record.AdviceData.MessageCode != advice.Code || record.Remedy == "" || record.Remedy == record.Advice || !strings.HasSuffix(record.Advice, record.Remedy) || len(d.DNSWarnings) != 1 || !strings.HasPrefix(d.DNSWarnings[0], want[1]) {
				t.Errorf("%s with language %q: record = %+v, notes = %q, want advice and a note beginning with %q", r.Method, language, record, d.DNSWarnings, want)
			}
		}
	}
}

func TestLinkURLIncludesLanguage(t *testing.T) {
	h := newFixture(t)
	d := h.AddDomain("acme", "send.customer.example", api.ModeDelegated)
	h.MustDo(http.StatusOK, "PATCH", "/v1/appearance", `{"setup_base_url":"https://setup.acme.example"}`)
	l := servertest.Decode[api.SetupLink](h, h.Do("POST", "/v1/domains/"+d.ID+"/setup-links", `{"language":"pt-br"}`))
	if !strings.HasSuffix(l.URL, string(l.Secret)+"?language=pt-BR") {
		t.Errorf("link URL = %s, want it to end with ?language=pt-BR", l.URL)
	}
	if a := h.Do("POST", "/v1/domains/"+d.ID+"/setup-links", `{"language":"tlh"}`); a.Code != http.StatusUnprocessableEntity || a.Problem.Field != "language" || !strings.Contains(a.Problem.Detail, "en, de, es, fr, ja, pt-BR") {
		t.Errorf("link with an unknown language = %d %s, want 422 listing the languages", a.Code, a.Body)
	}
}

// A link has the tenant's language unless the request specifies another.
func TestLinkDefaultsToTenantLanguage(t *testing.T) {
	h := newFixture(t)
	d := h.AddDomain("acme", "send.customer.example", api.ModeDelegated)
	h.MustDo(http.StatusOK, "PATCH", "/v1/appearance", `{"setup_base_url":"https://setup.acme.example"}`)
	if a := h.Do("PATCH", "/v1/tenants/acme", `{"language":"tlh"}`); a.Code != http.StatusUnprocessableEntity || a.Problem.Field != "language" || !strings.Contains(a.Problem.Detail, "en, de, es, fr, ja, pt-BR") {
		t.Errorf("tenant with an unknown language = %d %s, want 422 listing the languages", a.Code, a.Body)
	}
	for _, step := range [][3]string{
		{`{"language":"pt-br"}`, `{}`, "?language=pt-BR"},
		{`{"name":"Renamed"}`, `{}`, "?language=pt-BR"},
		{`{}`, `{"language":"fr"}`, "?language=fr"},
		{`{"language":""}`, `{}`, ""},
	} {
		h.MustDo(http.StatusOK, "PATCH", "/v1/tenants/acme", step[0])
		l := servertest.Decode[api.SetupLink](h, h.Do("POST", "/v1/domains/"+d.ID+"/setup-links", step[1]))
		if !strings.HasSuffix(l.URL, string(l.Secret)+step[2]) {
			t.Errorf("after tenant patch %s, link with %s = %s, want query %q", step[0], step[1], l.URL, step[2])
		}
	}
}
