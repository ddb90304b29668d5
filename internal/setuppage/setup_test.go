package setuppage

import (
	"flag"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/net/html"
	"golang.org/x/net/html/atom"

	"authd/api"
	"authd/internal/i18n"
	"authd/internal/webui/webuitest"
)

var updateGolden = flag.Bool("update", false, "rewrite the golden files")

// newFakeHandler returns a handler that serves only the setup page, which calls f.
func newFakeHandler(t testing.TB, f *webuitest.FakeAPI) http.Handler {
	t.Helper()
	h, err := New(webuitest.Config(t, f))
	if err != nil {
		t.Fatal(err)
	}
	return webuitest.Handler(t, h)
}

const domainID = "5yga6p4qinol7qu4nyp72ou2bu"

func timeAgo(d time.Duration) *time.Time { t := webuitest.Now().Add(-d); return &t }

// delegatedSetup returns a delegated domain whose customer has added no records yet.
func delegatedSetup() *api.Setup {
	ns := func(server string) api.Record {
		value := domainID + "." + server + ".p-dns.example."
		return api.Record{
			Name: "send.initech.example", RelativeName: "send", Type: "NS", Value: value, TTL: 3600, Purpose: api.PurposeDelegation, Status: api.RecordMissing,
			Fix: api.FixAdd,
		}
	}
	return &api.Setup{
		Appearance: api.Appearance{
			Name: "Acme", Color: "#1d56c9", HomeURL: "https://acme.example/", ReturnURL: "https://app.acme.example/", HelpContact: "help@acme.example",
			Tagline: "Your newsletters and receipts then come from your own name.", TaglineLanguage: "en", SetupBaseURL: "https://setup.acme.example",
		},
		TenantName: "Initech", FromDomain: "initech.example", Zone: "initech.example", DNSProvider: "GoDaddy", AvailableModes: []api.DomainMode{api.ModeDelegated, api.ModeCNAME},
		Domain: api.Domain{
			Domain: "send.initech.example", Tenant: "initech", Mode: api.ModeDelegated, ID: domainID, State: api.DomainPending, RegisteredDomain: "initech.example",
			Records: []api.Record{ns("ns1"), ns("ns2")}, DNSCheck: &api.DNSCheck{LastCheckAt: timeAgo(20 * time.Second), NextCheckAt: timeAgo(-40 * time.Second)},
		},
		Preflight: &api.DNSPreflight{
			Notes:     []string{i18n.NewMessage("provider-appends-zone", "provider", "GoDaddy").Text},
			NotesData: []api.AdviceData{{MessageCode: "provider-appends-zone", MessageArgs: map[string]string{"provider": "GoDaddy"}}},
		},
		LinkExpiresAt: time.Date(2027, 1, 17, 12, 0, 0, 0, time.UTC),
	}
}

// cnameSetup returns a domain in CNAME mode whose customer has added three of five records.
func cnameSetup() *api.Setup {
	s := delegatedSetup()
	s.Domain.Mode = api.ModeCNAME
	s.Domain.State = api.DomainVerified
	s.DNSProvider = "Gandi"
	s.NeedsTrailingDot = true
	s.Preflight = &api.DNSPreflight{}
	s.Domain.Records, s.CanSend = nil, true
	add := func(host, rrType, value string, purpose api.RecordPurpose, status api.RecordStatus) {
		r := api.Record{Name: host + ".send.initech.example", RelativeName: host + ".send", Type: rrType, Value: value, Purpose: purpose, Status: status}
		if status == api.RecordMissing {
			r.Fix = api.FixAdd
		}
		s.Domain.Records = append(s.Domain.Records, r)
	}
	add("acme1._domainkey", "CNAME", "k1."+domainID+".dkim.p-dns.example.", api.PurposeDKIM, api.RecordFound)
	add("acme2._domainkey", "CNAME", "k2."+domainID+".dkim.p-dns.example.", api.PurposeDKIM, api.RecordFound)
	add("acme3._domainkey", "CNAME", "k3."+domainID+".dkim.p-dns.example.", api.PurposeDKIM, api.RecordFound)
	add("acme-bounce", "CNAME", domainID+".bounce.p-dns.example.", api.PurposeBounce, api.RecordMissing)
	add("links", "CNAME", domainID+".click.p-dns.example.", api.PurposeTracking, api.RecordMissing)
	return s
}

// withFoundRecords marks the records with the given indexes as found, and the domain as verified.
func withFoundRecords(s *api.Setup, records ...int) *api.Setup {
	for _, i := range records {
		r := &s.Domain.Records[i]
		r.Status = api.RecordFound
		r.Fix = ""
		r.Advice = ""
		r.AdviceData = nil
		r.ObservedAnswer = ""
		r.StatusSince = timeAgo(3 * time.Minute)
	}
	s.Domain.State, s.CanSend = api.DomainVerified, true
	return s
}

// setAdvice sets the advice of r as the API would.
func setAdvice(r *api.Record, m i18n.Message) {
	r.Advice = m.Text
	r.AdviceData = &api.AdviceData{MessageCode: m.Code, MessageArgs: m.Values}
}

func addNote(d *api.Domain, m i18n.Message) {
	d.DNSWarnings = append(d.DNSWarnings, m.Text)
	d.DNSWarningsData = append(d.DNSWarningsData, api.AdviceData{MessageCode: m.Code, MessageArgs: m.Values})
}

// withMisconfiguredRecord marks record i as misconfigured.
func withMisconfiguredRecord(s *api.Setup, i int, fix api.RecordFix, response string, advice i18n.Message) *api.Setup {
	r := &s.Domain.Records[i]
	r.Fix, r.ObservedAnswer = fix, response
	setAdvice(r, advice)
	if response != "" {
		r.Status = api.RecordIncorrect
	}
	return s
}

func withChange(s *api.Setup, change func(*api.Setup)) *api.Setup { change(s); return s }

// goldenPageStates returns the states that a customer may see, keyed by the name of their golden
// file.
func goldenPageStates() map[string]struct {
	*api.Setup
	query string
} {
	type state = struct {
		*api.Setup
		query string
	}
	key := "v=DKIM1; k=rsa; p=" + strings.Repeat("MIIBIjANBgkqhkiG9w0B", 20)
	oneClick := func(s *api.Setup) {
		s.OneClickURL = "https://dcc.godaddy.example/apply?domain=initech.example&host=send"
	}
	mailConflict := func(s *api.Setup) {
		s.Preflight.ConflictingRecords = []api.ExistingRecord{{Name: "send.initech.example", Records: []string{"MX 10 mail.initech.example."}}}
		for i := range s.Domain.Records {
			withMisconfiguredRecord(s, i, api.FixOther, "MX 10 mail.initech.example.", i18n.NewMessage("conflict-delegation-mx", "host", "send.initech.example"))
			s.Domain.Records[i].Status = api.RecordMissing
		}
		s.Preflight.Notes = append(s.Preflight.Notes, i18n.NewMessage("preflight-existing-mx", "name", "send.initech.example").Text)
		s.Preflight.NotesData = append(s.Preflight.NotesData, api.AdviceData{MessageCode: "preflight-existing-mx", MessageArgs: map[string]string{"name": "send.initech.example"}})
	}
	return map[string]state{
		"one-click":                            {withChange(delegatedSetup(), oneClick), ""},
		"declined":                             {withChange(delegatedSetup(), oneClick), "?declined"},
		"returned":                             {withFoundRecords(withChange(delegatedSetup(), oneClick), 0), "?returned"},
		"delegation":                           {delegatedSetup(), ""},
		"another-account":                      {withChange(withFoundRecords(delegatedSetup(), 0, 1), func(s *api.Setup) { s.UsedByOtherTenant = true }), ""},
		"another-account-and-a-missing-record": {withChange(cnameSetup(), func(s *api.Setup) { s.UsedByOtherTenant = true }), ""},
		"cnames":                               {cnameSetup(), ""},
		"cname-mode-only": {withChange(cnameSetup(), func(s *api.Setup) {
			s.Domain.State = api.DomainPending
			s.Domain.Records = s.Domain.Records[3:]
			s.AvailableModes = []api.DomainMode{api.ModeCNAME}
		}), ""},
		"txt-key-done":                {withChange(withFoundRecords(cnameSetup(), 0, 3, 4), func(s *api.Setup) { s.Domain.Records[0].TXTKey = key }), ""},
		"name-has-zone-twice":         {withMisconfiguredRecord(withFoundRecords(delegatedSetup(), 0), 1, api.FixName, "", i18n.NewMessage("name-has-zone-twice", "zone", "initech.example", "wrong", "send.initech.example", "name", "send")), ""},
		"name-and-value-exchanged":    {withMisconfiguredRecord(withFoundRecords(delegatedSetup(), 0), 1, api.FixName, "", i18n.NewMessage("name-and-value-swapped", "name", "send", "value", delegatedSetup().Domain.Records[1].Value)), ""},
		"old-values":                  {withMisconfiguredRecord(withMisconfiguredRecord(cnameSetup(), 3, api.FixValue, "CNAME old.bounce.p-dns.example.", i18n.NewMessage("value-outdated", "value", domainID+".bounce.p-dns.example.")), 4, api.FixType, `TXT "click"`, i18n.NewMessage("wrong-type-txt", "type", "CNAME", "name", "links.send", "value", domainID+".click.p-dns.example.")), ""},
		"propagating":                 {withMisconfiguredRecord(withFoundRecords(delegatedSetup(), 0), 1, api.FixWait, "", i18n.NewMessage("record-not-on-all-nameservers", "zone", "initech.example")), ""},
		"conflict-with-mail":          {withChange(delegatedSetup(), mailConflict), ""},
		"conflict-found-by-dns-check": {withChange(withChange(delegatedSetup(), mailConflict), func(s *api.Setup) { s.Preflight.ConflictingRecords = nil }), ""},
		"conflict-without-other-mode": {withChange(withChange(delegatedSetup(), mailConflict), func(s *api.Setup) { s.AvailableModes = []api.DomainMode{api.ModeDelegated} }), ""},
		"nameservers-unreachable": {withChange(delegatedSetup(), func(s *api.Setup) {
			for i := range s.Domain.Records {
				r := &s.Domain.Records[i]
				r.Status, r.Fix = api.RecordUnknown, ""
				setAdvice(r, i18n.NewMessage("nameservers-unreachable"))
			}
		}), ""},
		"not-checked-yet": {withChange(delegatedSetup(), func(s *api.Setup) {
			s.Domain.DNSCheck = nil
			s.DNSProvider = ""
			s.Preflight = nil
			for i := range s.Domain.Records {
				s.Domain.Records[i].Status = api.RecordUnknown
				s.Domain.Records[i].Fix = ""
				s.Domain.Records[i].Advice = ""
			}
		}), ""},
		"known-panel": {withChange(cnameSetup(), func(s *api.Setup) {
			s.DNSProvider = "Cloudflare"
			s.NeedsTrailingDot = false
			s.ProviderHints = &api.DNSProviderHints{HelpURL: "https://cloudflare.example/help", FieldLabels: map[string]string{"CNAME": "Target", "TXT": "Content"}}
		}), ""},
		"provider-cannot-delegate": {withChange(delegatedSetup(), func(s *api.Setup) {
			s.DNSProvider = "Hostinger"
			s.ProviderHints = &api.DNSProviderHints{HelpURL: "https://hostinger.example/help", FieldLabels: map[string]string{"name": "Host"}, DelegationUnsupported: true}
			m := i18n.NewMessage("provider-no-ns-support", "provider", "Hostinger")
			s.Preflight.Notes = []string{m.Text}
			s.Preflight.NotesData = []api.AdviceData{{MessageCode: m.Code, MessageArgs: m.Values}}
		}), ""},
		"one-went-missing": {withChange(withFoundRecords(cnameSetup(), 0, 1, 2, 3), func(s *api.Setup) { s.Domain.Records[4].ObservedAnswer = "" }), ""},
		"conflict-with-website": {withChange(delegatedSetup(), func(s *api.Setup) {
			for i := range s.Domain.Records {
				withMisconfiguredRecord(s, i, api.FixOther, "CNAME www.shops.example.", i18n.NewMessage("conflict-delegation", "host", "send.initech.example"))
			}
		}), ""},
		"names-have-zone-twice": {func() *api.Setup {
			advice := i18n.NewMessage("name-has-zone-twice", "zone", "initech.example", "wrong", "send.initech.example", "name", "send")
			return withMisconfiguredRecord(withMisconfiguredRecord(delegatedSetup(), 0, api.FixName, "", advice), 1, api.FixName, "", advice)
		}(), ""},
		"key-in-quotes": {withChange(cnameSetup(), func(s *api.Setup) {
			s.Domain.State = api.DomainDegraded
			s.CanSend = false
			for i := range s.Domain.Records {
				r := &s.Domain.Records[i]
				r.Status, r.Fix = api.RecordMissing, api.FixAdd
			}
			withMisconfiguredRecord(s, 0, api.FixValue, `TXT "„v=DKIM1`, i18n.NewMessage("key-has-extra-characters", "type", "TXT", "name", "acme1._domainkey.send", "value", key))
		}), ""},
		"all-names-have-zone-twice": {withAllNamesWrong(withChange(cnameSetup(), oneClick), "name-has-zone-twice"), ""},
		"all-names-without-underscore-and-one-old-value": {
			withMisconfiguredRecord(withAllNamesWrong(cnameSetup(), "name-without-underscore"), 4, api.FixValue, "CNAME old.click.p-dns.example.", i18n.NewMessage("value-outdated", "value", domainID+".click.p-dns.example.")), ""},
		"all-values-have-zone-appended": {func() *api.Setup {
			s := delegatedSetup()
			for i, r := range s.Domain.Records {
				withMisconfiguredRecord(s, i, api.FixValue, "NS "+r.Value+"initech.example.", i18n.NewMessage("value-without-trailing-dot", "zone", "initech.example", "value", r.Value))
			}
			return s
		}(), ""},
		"degraded-with-one-click":   {withChange(withChange(delegatedSetup(), oneClick), func(s *api.Setup) { s.Domain.State = api.DomainDegraded }), ""},
		"one-went-missing-by-click": {withChange(withChange(withFoundRecords(cnameSetup(), 0, 1, 2, 3), oneClick), func(s *api.Setup) { s.Domain.Records[4].ObservedAnswer = "" }), ""},
		"repaired-and-propagating":  {withChange(withChange(delegatedSetup(), oneClick), func(s *api.Setup) { s.Domain.State = api.DomainDegraded }), "?returned"},
		"degraded":                  {withChange(delegatedSetup(), func(s *api.Setup) { s.Domain.State = api.DomainDegraded }), ""},
		"dns-at-other-provider": {withChange(delegatedSetup(), func(s *api.Setup) {
			addNote(&s.Domain, i18n.NewMessage("dns-at-other-provider", "zone", "initech.example", "provider", "ns1.old.example, ns2.old.example"))
		}), ""},
		"domainkey-delegated-elsewhere": {withChange(cnameSetup(), func(s *api.Setup) {
			s.Domain.State = api.DomainPending
			s.CanSend = false
			for i := range s.Domain.Records {
				r := &s.Domain.Records[i]
				r.Status, r.Fix = api.RecordMissing, api.FixAdd
				if r.Purpose == api.PurposeDKIM {
					selector, _, _ := strings.Cut(r.RelativeName, ".")
					withMisconfiguredRecord(s, i, api.FixOther, "", i18n.NewMessage("record-at-wrong-provider", "zone", "_domainkey.send.initech.example", "provider", "dkim.vendor.example", "type", "CNAME", "name", selector, "value", r.Value))
					r.Zone = "_domainkey.send.initech.example"
					r.RelativeName = selector
				}
			}
			addNote(&s.Domain, i18n.NewMessage("dns-at-other-provider", "zone", "_dmarc.initech.example", "provider", "dmarc.vendor.example"))
		}), ""},
		"awaiting-verification": {withChange(withFoundRecords(delegatedSetup(), 0, 1), func(s *api.Setup) { s.Domain.State = api.DomainPending }), ""},
		"preexisting-txt-key": {withChange(withFoundRecords(cnameSetup(), 0, 3, 4), func(s *api.Setup) {
			s.Domain.Records[0].TXTKey = key
			for i := 1; i < 3; i++ {
				s.Domain.Records[i].Status = api.RecordMissing
				s.Domain.Records[i].Fix = api.FixAdd
			}
		}), ""},
		"preexisting-txt-key-obsolete": {withChange(withFoundRecords(cnameSetup(), 0, 1, 2, 3, 4), func(s *api.Setup) {
			r := &s.Domain.Records[0]
			r.SafeToDelete = true
			r.Fix = api.FixType
			setAdvice(r, i18n.NewMessage("wrong-type-txt", "type", r.Type, "name", r.RelativeName, "value", r.Value))
		}), ""},
		"done-with-a-hint": {withChange(withFoundRecords(delegatedSetup(), 0, 1), func(s *api.Setup) {
			addNote(&s.Domain, i18n.NewMessage("dmarc-missing", "zone", "initech.example", "name", "_dmarc", "value", "v=DMARC1; p=none"))
		}), ""},
		"done-and-a-mistyped-record-is-left": {withChange(withFoundRecords(delegatedSetup(), 0, 1), func(s *api.Setup) {
			addNote(&s.Domain, i18n.NewMessage("record-obsolete", "type", "NS", "name", "send.initech.example.initech.example", "value", domainID+".ns1.p-dns.example"))
		}), ""},
		"done-mail-status-unknown": {withChange(withFoundRecords(delegatedSetup(), 0, 1), func(s *api.Setup) { s.CanSend = false }), ""},
		"subdomains-unlistable": {withChange(delegatedSetup(), func(s *api.Setup) {
			s.Preflight = &api.DNSPreflight{Domain: s.Domain.Domain, Zone: s.Zone, SubdomainPresence: "some"}
		}), ""},
		"subdomains-unknown": {withChange(delegatedSetup(), func(s *api.Setup) {
			s.Preflight = &api.DNSPreflight{Domain: s.Domain.Domain, Zone: s.Zone, SubdomainPresence: "unknown"}
		}), ""},
		"done-negative-cache": {withChange(withFoundRecords(delegatedSetup(), 0, 1), func(s *api.Setup) {
			visible := webuitest.Now().Add(50 * time.Minute)
			s.CanSend, s.Domain.RecordsVisibleAt = false, &visible
		}), ""},
		"done":                  {withFoundRecords(delegatedSetup(), 0, 1), ""},
		"done-cnames":           {withFoundRecords(cnameSetup(), 0, 1, 2, 3, 4), ""},
		"done-with-dmarc-cname": {withChange(withFoundRecords(delegatedSetup(), 0, 1), func(s *api.Setup) { s.DMARCCNAMETarget = "_dmarc.reports.p-dns.test" }), ""},
		"international": {withChange(delegatedSetup(), func(s *api.Setup) {
			s.Zone = "xn--bcher-kva.example"
			s.FromDomain = "xn--bcher-kva.example"
			s.Domain.Domain = "xn--caf-dma.xn--bcher-kva.example"
			for i := range s.Domain.Records {
				s.Domain.Records[i].Name = s.Domain.Domain
				s.Domain.Records[i].RelativeName = "xn--caf-dma"
			}
		}), ""},
	}
}

// withAllNamesWrong gives every record a wrong name, with the same advice code.
func withAllNamesWrong(s *api.Setup, code string) *api.Setup {
	s.Domain.State, s.CanSend = api.DomainPending, false
	for i := range s.Domain.Records {
		r := &s.Domain.Records[i]
		withMisconfiguredRecord(s, i, api.FixName, "", i18n.NewMessage(code, "zone", "initech.example", "wrong", r.Name+".initech.example", "name", r.RelativeName))
		r.Status = api.RecordMissing
	}
	return s
}

// The operator writes the tagline in one language, and pages in other languages must not show it.
func TestTaglineShownOnlyInItsLanguage(t *testing.T) {
	const text = "Ihre Newsletter kommen dann unter Ihrem Namen an."
	for _, c := range []struct {
		taglineLanguage, page string
		shown                 bool
	}{{"de", "de", true}, {"de", "ja", false}, {"de", "en", false}, {"en", "de", false}, {"pt-BR", "pt-BR", true}, {"", "en", false}} {
		s := delegatedSetup()
		s.Appearance.Tagline = text
		s.Appearance.TaglineLanguage = c.taglineLanguage
		for _, state := range []api.DomainState{api.DomainPending, api.DomainDegraded} {
			s.Domain.State = state
			body := webuitest.Browse(newFakeHandler(t, &webuitest.FakeAPI{Responses: map[string]any{"GET /v1/setup": s}}), "/s/secret?language="+c.page, nil).Body.String()
			if shown := strings.Contains(body, text); shown != c.shown {
				t.Errorf("%+v, %s: tagline shown = %t, want %t", c, state, shown, c.shown)
			}
			if fallback := readTemplates(t, c.page)["default-tagline"]; strings.Contains(body, fallback) == c.shown {
				// Pages without the tagline show the default sentence instead.
				t.Errorf("%+v, %s: default sentence %q shown = %t, want %t", c, state, fallback, c.shown, !c.shown)
			}
		}
	}
}

// The golden files in testdata hold the text of each state, so that changes can be reviewed.
func TestSetupPagesMatchGoldenFiles(t *testing.T) {
	for name, state := range goldenPageStates() {
		t.Run(name, func(t *testing.T) {
			h := newFakeHandler(t, &webuitest.FakeAPI{Responses: map[string]any{"GET /v1/setup": state.Setup}})
			w := webuitest.Browse(h, "/s/secret"+state.query, nil)
			if w.Code != http.StatusOK {
				t.Fatalf("status = %d, want 200: %s", w.Code, w.Body)
			}
			root := webuitest.Parse(t, w.Body.String())
			checkPageInvariants(t, root)
			compareGolden(t, name, webuitest.Text(root))
		})
	}
}

func compareGolden(t *testing.T, name, got string) {
	t.Helper()
	path := filepath.Join("testdata", name+".txt")
	if *updateGolden {
		if err := os.WriteFile(path, []byte(got), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile(path)
	if err != nil || got != string(want) {
		t.Errorf("page differs from %s (read error: %v); got:\n%s", path, err, got)
	}
}

// checkPageInvariants checks the rules for accessibility and the Content-Security-Policy that apply
// to every page.
func checkPageInvariants(t *testing.T, root *html.Node) {
	t.Helper()
	ids := map[string]bool{}
	for _, n := range webuitest.FindAll(root, func(*html.Node) bool { return true }) {
		if id := webuitest.Attr(n, "id"); id != "" && ids[id] {
			t.Errorf("duplicate element id %s", id)
		} else {
			ids[id] = true
		}
		for _, a := range n.Attr {
			if a.Key == "style" || strings.HasPrefix(a.Key, "on") || strings.Contains(a.Val, "ZgotmplZ") {
				t.Errorf("<%s> has %s=%q, which the Content-Security-Policy or html/template rejects", n.Data, a.Key, a.Val)
			}
		}
		if src := webuitest.Attr(n, "src") + webuitest.Attr(n, "action"); strings.Contains(src, "//") {
			t.Errorf("<%s> refers to another origin: %s", n.Data, src)
		}
	}
	primaryButtons := webuitest.FindAll(root, func(n *html.Node) bool { return strings.Contains(webuitest.Attr(n, "class"), "button main") })
	if len(primaryButtons) > 1 {
		t.Errorf("page has %d primary buttons, want at most 1", len(primaryButtons))
	}
	if h := webuitest.FindAll(root, func(n *html.Node) bool { return n.DataAtom == atom.H1 }); len(h) != 1 {
		t.Errorf("page has %d h1 elements, want 1", len(h))
	}
	if statusRegions := webuitest.FindAll(root, func(n *html.Node) bool { return webuitest.Attr(n, "role") == "status" }); len(statusRegions) != 1 {
		t.Errorf("page has %d status regions, want 1", len(statusRegions))
	}
	for _, n := range webuitest.FindAll(root, func(n *html.Node) bool { return webuitest.HasAttr(n, "aria-labelledby") }) {
		if !ids[webuitest.Attr(n, "aria-labelledby")] {
			t.Errorf("aria-labelledby refers to the missing id %s", webuitest.Attr(n, "aria-labelledby"))
		}
	}
}

func TestErrorPages(t *testing.T) {
	appearance := delegatedSetup().Appearance
	for name, c := range map[string]struct {
		response any
		status   int
		title    string
	}{
		"expired":          {&api.Problem{Status: 401, Title: "Unauthorized", Code: api.CodeSetupLinkExpired}, http.StatusGone, "This link has expired"},
		"forged, revoked":  {&api.Problem{Status: 401, Title: "Unauthorized", Code: api.CodeUnauthorized}, http.StatusNotFound, "This link does not work"},
		"suspended":        {&api.Problem{Status: 403, Title: "Forbidden", Code: api.CodeTenantSuspended}, http.StatusForbidden, "There is nothing to set up now"},
		"domain gone":      {&api.Problem{Status: 404, Title: "Not Found", Code: api.CodeNotFound}, http.StatusNotFound, "This link does not work"},
		"no leader":        {&api.Problem{Status: 503, Title: "Service Unavailable", Code: api.CodeNoLeader}, http.StatusServiceUnavailable, "We cannot show this page now"},
		"too many guesses": {&api.Problem{Status: 429, Title: "Too Many Requests", Code: api.CodeTooManyRequests}, http.StatusTooManyRequests, "We cannot show this page now"},
	} {
		f := &webuitest.FakeAPI{Responses: map[string]any{"GET /v1/setup": c.response, "GET /v1/appearance": appearance}}
		w := webuitest.Browse(newFakeHandler(t, f), "/s/secret", nil)
		root := webuitest.Parse(t, w.Body.String())
		checkPageInvariants(t, root)
		text := webuitest.Text(root)
		if w.Code != c.status || !strings.Contains(text, "# "+c.title+"\n") || !strings.Contains(text, "help@acme.example") || strings.Contains(text, "{platform}") {
			t.Errorf("%s: status = %d, want %d, the heading %q and the help contact:\n%s", name, w.Code, c.status, c.title, text)
		}
	}
}

func TestExpiredLinkPageCanRequestNewLink(t *testing.T) {
	expired := &api.Problem{Status: 401, Title: "Unauthorized", Code: api.CodeSetupLinkExpired, CanRequestSetupLink: true}
	for name, c := range map[string]struct {
		response any
		status   int
		title    string
	}{
		"accepted":  {struct{}{}, http.StatusSeeOther, ""},
		"forged":    {&api.Problem{Status: 401, Title: "Unauthorized", Code: api.CodeUnauthorized}, http.StatusNotFound, "This link does not work"},
		"suspended": {&api.Problem{Status: 403, Title: "Forbidden", Code: api.CodeTenantSuspended}, http.StatusForbidden, "There is nothing to set up now"},
		"busy":      {&api.Problem{Status: 429, Title: "Too Many Requests", Code: api.CodeTooManyRequests}, http.StatusServiceUnavailable, "This link has expired"},
		"old nodes": {&api.Problem{Status: 501, Title: "Not Implemented", Code: api.CodeNotImplemented}, http.StatusServiceUnavailable, "This link has expired"},
	} {
		f := &webuitest.FakeAPI{Responses: map[string]any{"GET /v1/setup": expired, "POST /v1/setup/request-link": c.response, "GET /v1/appearance": delegatedSetup().Appearance}}
		h := newFakeHandler(t, f)
		form := webuitest.FindAll(webuitest.Parse(t, webuitest.Browse(h, "/s/secret?language=de", nil).Body.String()), func(n *html.Node) bool { return n.DataAtom == atom.Form })[0]
		w := webuitest.Browse(h, webuitest.Attr(form, "action"), url.Values{})
		if w.Code != c.status {
			t.Errorf("%s: status = %d, want %d: %s", name, w.Code, c.status, w.Body)
		}
		if c.title == "" {
			if location := w.Header().Get("Location"); location != "/s/secret?requested&language=de" {
				t.Errorf("%s: redirect = %s, want /s/secret?requested&language=de", name, location)
			}
			w = webuitest.Browse(h, "/s/secret?requested", nil)
			c.title = "You asked for a new link"
			if !strings.Contains(w.Body.String(), `action="/s/secret/request-link"`) {
				t.Errorf("%s: page has no form to request a link again: %s", name, w.Body)
			}
		} else {
			w = webuitest.Browse(h, strings.TrimSuffix(webuitest.Attr(form, "action"), "?language=de"), url.Values{})
		}
		root := webuitest.Parse(t, w.Body.String())
		checkPageInvariants(t, root)
		if text := webuitest.Text(root); !strings.Contains(text, "# "+c.title+"\n") || !strings.Contains(text, "help@acme.example") {
			t.Errorf("%s: page lacks the heading %q or the help contact:\n%s", name, c.title, text)
		}
	}
}

func TestExpiredPageHidesFormWithoutWebhook(t *testing.T) {
	f := &webuitest.FakeAPI{Responses: map[string]any{"GET /v1/setup": &api.Problem{Status: 401, Title: "Unauthorized", Code: api.CodeSetupLinkExpired}, "GET /v1/appearance": delegatedSetup().Appearance}}
	for _, path := range []string{"/s/secret", "/s/secret?requested"} {
		body := webuitest.Browse(newFakeHandler(t, f), path, nil).Body.String()
		root := webuitest.Parse(t, body)
		checkPageInvariants(t, root)
		if !strings.Contains(webuitest.Text(root), "# This link has expired\n") || strings.Contains(body, "<form") || !strings.Contains(body, `<a class="button main large" href="mailto:help@acme.example">`) {
			t.Errorf("GET %s: want the expired page with a help link and no form, got %s", path, body)
		}
	}
}

func TestModeFormWorksWithoutJavaScript(t *testing.T) {
	for name, c := range map[string]struct {
		path, mode, call, location string
	}{
		"CNAMEs":       {"/s/secret/mode", "cname", `PUT /v1/setup/mode {"mode":"cname"}`, "/s/secret"},
		"current mode": {"/s/secret/mode", "delegated", "GET /v1/setup", "/s/secret"},
	} {
		f := &webuitest.FakeAPI{Responses: map[string]any{"GET /v1/setup": delegatedSetup(), "POST /v1/setup/check": delegatedSetup(), "PUT /v1/setup/mode": cnameSetup()}}
		w := webuitest.Browse(newFakeHandler(t, f), c.path, url.Values{"mode": {c.mode}})
		if last := f.Calls[len(f.Calls)-1]; w.Code != http.StatusSeeOther || w.Header().Get("Location") != c.location || last != c.call {
			t.Errorf("%s: got status %d to %q after call %q, want 303 to %q after %q", name, w.Code, w.Header().Get("Location"), last, c.location, c.call)
		}
		for _, token := range f.Tokens {
			if token != "secret" {
				t.Errorf("%s: API token = %q, want the link's secret", name, token)
			}
		}
	}
}

func TestCheckRendersFreshResult(t *testing.T) {
	f := &webuitest.FakeAPI{Responses: map[string]any{"GET /v1/setup": delegatedSetup(), "POST /v1/setup/check": withFoundRecords(delegatedSetup(), 0, 1)}}
	h := newFakeHandler(t, f)
	if w := webuitest.Browse(h, "/s/secret/check?returned", url.Values{}); w.Code != http.StatusOK || !strings.Contains(w.Body.String(), "All set") {
		t.Errorf("POST check = %d, want 200 and the completed page: %s", w.Code, w.Body)
	}
	if w := webuitest.Browse(h, "/s/secret/check?returned", nil); w.Header().Get("Location") != "/s/secret?returned" {
		t.Errorf("GET check redirects to %q, want /s/secret?returned", w.Header().Get("Location"))
	}
}

func TestRateLimitedModeChangeIsRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		busy := &api.Problem{Status: 429, Title: "Too Many Requests", Code: api.CodeTooManyRequests, RetryAfter: 5 * time.Second}
		f := &webuitest.FakeAPI{Responses: map[string]any{"GET /v1/setup": delegatedSetup(), "PUT /v1/setup/mode": busy}}
		start := time.Now()
		webuitest.Browse(newFakeHandler(t, f), "/s/secret/mode", url.Values{"mode": {"cname"}})
		if waited := time.Since(start); strings.Count(strings.Join(f.Calls, "\n"), "PUT ") != 2 || waited != busy.RetryAfter {
			t.Errorf("got calls %q in %s, want two PUT requests in %s", f.Calls, waited, busy.RetryAfter)
		}
	})
}

func TestModeChangeRejectedAfterVerification(t *testing.T) {
	f := &webuitest.FakeAPI{Responses: map[string]any{"GET /v1/setup": delegatedSetup(), "PUT /v1/setup/mode": &api.Problem{Status: 409, Title: "Conflict", Code: api.CodeConflict}}}
	w := webuitest.Browse(newFakeHandler(t, f), "/s/secret/mode", url.Values{"mode": {"cname"}})
	// The language links must point to the setup page, because the form's URL does not accept GET.
	if w.Code != http.StatusConflict || !strings.Contains(w.Body.String(), "This can no longer change") || !strings.Contains(w.Body.String(), `href="/s/secret?language=de"`) {
		t.Errorf("got status %d, want 409 with an explanation and language links: %s", w.Code, w.Body)
	}
}

func TestOneClickReturnRedirectsToSetupPage(t *testing.T) {
	f := &webuitest.FakeAPI{}
	for query, want := range map[string]string{"": "?returned", "?state=1": "?returned", "?error=access_denied&error_description=user_cancel": "?declined"} {
		if w := webuitest.Browse(newFakeHandler(t, f), "/s/secret/back"+query, nil); w.Header().Get("Location") != "/s/secret"+want {
			t.Errorf("return with query %q redirects to %s, want /s/secret%s", query, w.Header().Get("Location"), want)
		}
	}
	if len(f.Calls) > 0 {
		t.Errorf("API calls = %s, want none", f.Calls)
	}
}

func TestGETRequestsChangeNothing(t *testing.T) {
	f := &webuitest.FakeAPI{Responses: map[string]any{"GET /v1/setup": delegatedSetup()}}
	h := newFakeHandler(t, f)
	for _, path := range []string{"", "/steps.txt", "/steps.txt?format=zone", "/check", "/mode", "/back"} {
		webuitest.Browse(h, "/s/secret"+path, nil)
	}
	for _, call := range f.Calls {
		if !strings.HasPrefix(call, "GET ") {
			t.Errorf("a GET request caused the API call %s, want only reads", call)
		}
	}
}

// This test puts markup and javascript: URLs in every field that users or their DNS control.
func TestHostileInputIsEscaped(t *testing.T) {
	const evil = `"><script>alert(1)</script><a href='javascript:alert(1)'>`
	s := withMisconfiguredRecord(delegatedSetup(), 0, api.FixValue, "TXT "+evil, i18n.NewMessage("value-outdated", "value", evil))
	s.TenantName = evil
	s.DNSProvider = evil
	s.Zone = evil
	s.FromDomain = evil
	s.Domain.Domain = evil
	s.Domain.Records[1].Name = evil
	s.Domain.Records[1].Value = evil
	s.Appearance = api.Appearance{TaglineLanguage: "en", Name: evil, HomeURL: "javascript:alert(1)", HelpContact: "javascript:alert(1)", ReturnURL: "javascript:alert(1)", Tagline: evil, Logo: evil}
	s.OneClickURL = "javascript:alert(1)"
	s.FrameAncestors = []string{"https://app.acme.example", "https://x.example; script-src *", "* 'unsafe-inline'"}
	for _, state := range []string{"", "?returned"} {
		w := webuitest.Browse(newFakeHandler(t, &webuitest.FakeAPI{Responses: map[string]any{"GET /v1/setup": s}}), "/s/secret"+state, nil)
		root := webuitest.Parse(t, w.Body.String())
		if n := webuitest.FindAll(root, func(n *html.Node) bool { return n.DataAtom == atom.Script }); len(n) != 1 {
			t.Errorf("%s: page has %d scripts, want 1", state, len(n))
		}
		for _, n := range webuitest.FindAll(root, func(n *html.Node) bool { return n.DataAtom == atom.A }) {
			if href := webuitest.Attr(n, "href"); strings.HasPrefix(href, "javascript:") {
				t.Errorf("%s: page links to %s", state, href)
			}
		}
		if csp := w.Header().Get("Content-Security-Policy"); !strings.Contains(csp, "frame-ancestors https://app.acme.example;") {
			t.Errorf("Content-Security-Policy = %s, want only the valid origin in frame-ancestors", csp)
		}
	}
}

// Most help pages forbid framing, so an embedded setup page must open them in a new tab.
func TestHelpLinkOpensOutsideFrame(t *testing.T) {
	for _, c := range []struct {
		help, frames string
		opensNewTab  bool
	}{
		{"https://acme.example/help", "https://app.acme.example", true},
		{"https://acme.example/help", "", false},
		{"help@acme.example", "https://app.acme.example", false},
	} {
		s := delegatedSetup()
		s.Appearance.HelpContact = c.help
		s.FrameAncestors = strings.Fields(c.frames)
		s.AvailableModes = []api.DomainMode{api.ModeDelegated}
		s.Preflight.ConflictingRecords = []api.ExistingRecord{{Name: "send.initech.example", Records: []string{"MX 10 mail.initech.example."}}}
		root := webuitest.Parse(t, webuitest.Browse(newFakeHandler(t, &webuitest.FakeAPI{Responses: map[string]any{"GET /v1/setup": s}}), "/s/secret", nil).Body.String())
		links := webuitest.FindAll(root, func(n *html.Node) bool {
			return n.DataAtom == atom.A && strings.HasSuffix(webuitest.Attr(n, "href"), c.help)
		})
		if len(links) != 2 { // the button and the footer
			t.Errorf("%+v: got %d help links, want 2", c, len(links))
		}
		for _, n := range links {
			if opensNewTab := webuitest.Attr(n, "target") == "_blank"; opensNewTab != c.opensNewTab {
				t.Errorf("%+v: link opens a new tab = %t, want %t", c, opensNewTab, c.opensNewTab)
			}
		}
	}
}

func BenchmarkSetupPage(b *testing.B) {
	h := newFakeHandler(b, &webuitest.FakeAPI{Responses: map[string]any{"GET /v1/setup": cnameSetup()}})
	for b.Loop() {
		if w := webuitest.Browse(h, "/s/secret", nil); w.Code != http.StatusOK {
			b.Fatalf("status = %d, want 200", w.Code)
		}
	}
}
