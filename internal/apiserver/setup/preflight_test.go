package setup_test

import (
	"errors"
	"net/http"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/internal/web/snippet"
)

// New records must not be offered without a warning about the existing ones that they would break.
func TestConflictsStopOneClickAndAppearInSnippets(t *testing.T) {
	type dns = *servertest.FakeCustomerDNS
	wildcardMX := func(d dns) { d.MX = servertest.MustName("mail.customer.example") }
	silence := func(d dns) { d.Err = errors.New("no server answers") }
	nameInUse := func(d dns) {
		lookup := d.TXT
		others := map[string][]string{"k1._domainkey.shop.customer.example": {"another service"}}
		d.TXT = func(name string) []string { return append(lookup(name), others[name]...) }
	}
	for _, c := range []struct {
		mode    api.DomainMode
		change  func(dns)
		warning string
	}{
		{api.ModeCNAME, func(dns) {}, ""},
		{api.ModeDelegated, func(dns) {}, ""},
		{api.ModeCNAME, wildcardMX, "*.shop MX 10 mail.customer.example."},
		{api.ModeDelegated, wildcardMX, "People receive mail at shop.customer.example"},
		{api.ModeCNAME, silence, "could not check whether shop.customer.example relies"},
		{api.ModeDelegated, silence, "We cannot see whether there are more names below shop.customer.example"},
		{api.ModeDelegated, func(d dns) { d.NS = append(d.NS, servertest.MustName("ns1.other.example")) },
			"Other name servers answer for shop.customer.example"},
		{api.ModeCNAME, nameInUse, "Something else uses the name"},
	} {
		h := newFixture(t)
		p := h.startDNSProvider()
		h.MustDo(http.StatusOK, "PATCH", "/v1/settings", `{"domain_connect_provider":"acme.example"}`)
		c.change(h.DNS)
		d := h.AddDomainWithSetupLink("acme", "shop.customer.example", c.mode)
		p.template = h.getTemplate(d)
		s := h.GetSetup()
		if (s.OneClickURL == "") != (c.warning != "") {
			t.Errorf("%s, %q: one-click URL = %q, want one only without a warning", c.mode, c.warning, s.OneClickURL)
		}
		for _, format := range snippet.Formats {
			text, err := snippet.Render(s, format, snippet.Options{})
			if err != nil || !strings.Contains(text, c.warning) {
				t.Errorf("%s: Render(%s) = %q, %v, want %q", c.mode, format, text, err, c.warning)
			}
			for _, r := range s.Domain.Records {
				if s.Domain.ProblemOf(r).Code == "name_in_use" &&
					strings.Contains(text, strings.TrimSuffix(r.Value, ".")) {
					t.Errorf("Render(%s) = %q, want no record at %s, which is in use", format, text, r.Name)
				}
			}
		}
	}
}
