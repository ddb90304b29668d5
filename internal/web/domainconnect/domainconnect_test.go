package domainconnect

import (
	"context"
	"crypto/rand"
	"crypto/rsa"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"net/url"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"authd/api"
	"authd/internal/web/domainconnect/domainconnecttest"
)

const testDomainID = "5yga6p4qinol7qu4nyp72ou2bu"

var acmePlatform = Platform{
	ProviderID:   "acme.example",
	Name:         "Acme",
	KeyDomain:    "p-dns.test",
	RedirectHost: "setup.acme.example",
}

func delegatedDomain(domain string) api.Domain {
	d := api.Domain{Name: domain, Mode: api.ModeDelegated, ID: testDomainID}
	for _, server := range []string{"ns1", "ns2"} {
		d.Records = append(d.Records, api.Record{
			Name:    domain,
			Type:    "NS",
			Value:   testDomainID + "." + server + ".p-dns.test.",
			TTL:     3600,
			Purpose: api.PurposeDelegation,
		})
	}
	return d
}

func cnameDomain(domain string) api.Domain {
	d := api.Domain{Name: domain, Mode: api.ModeCNAME, ID: testDomainID}
	suffix := "-" + strings.ReplaceAll(domain, ".", "")[:4] // differs for each customer
	for name, target := range map[string]string{
		"acme1" + suffix + "._domainkey": "k1." + testDomainID + ".dkim",
		"acme3" + suffix + "._domainkey": "k3." + testDomainID + ".dkim",
		"acme-bounce" + suffix:           testDomainID + ".bounce",
		"links" + suffix:                 testDomainID + ".click",
	} {
		d.Records = append(d.Records, api.Record{
			Name:    name + "." + domain,
			Type:    "CNAME",
			Value:   target + ".p-dns.test.",
			TTL:     3600,
			Purpose: api.PurposeDKIM,
		})
	}
	slices.SortFunc(d.Records, func(a, b api.Record) int { return strings.Compare(a.Name, b.Name) })
	return d
}

// formatRecords formats records for comparison.
func formatRecords(records []api.Record) (all []string) {
	for _, r := range records {
		all = append(all, fmt.Sprintf("%s %d %s %s", r.Name, r.TTL, r.Type, r.Value))
	}
	return all
}

var testKey = sync.OnceValue(func() Key {
	private, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		panic(err)
	}
	return Key{Host: "_dck1", Private: private}
})

// A fixture is a fake DNS provider, a Finder, and the DNS records that both look up.
type fixture struct {
	*FakeProvider
	finder      *Finder
	txtByName   map[string][]string // TXT records by name
	zoneRecords []api.Record
	templates   []api.DomainConnectTemplate
}

func newFixture(t *testing.T, zone string) *fixture {
	w := &fixture{}
	s := httptest.NewServer(http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) { w.ServeHTTP(rw, r) }))
	t.Cleanup(s.Close)
	key, err := PublicKeyRecords(testKey().Private.Public())
	if err != nil {
		t.Fatal(err)
	}
	slices.Reverse(key) // DNS does not preserve order
	w.txtByName = map[string][]string{
		"_domainconnect." + zone: {strings.TrimPrefix(s.URL, "http://")},
		"_dck1.p-dns.test":       append(key, "v=spf1 -all"),
	}
	txt := func(_ context.Context, name string) ([]string, error) { return w.txtByName[name], nil }
	w.FakeProvider = &FakeProvider{
		Name: "Example DNS", URL: s.URL, Zone: zone,
		CheckSignature: func(t api.DomainConnectTemplate, query string) error {
			return domainconnecttest.CheckSignature(t, query, func(name string) []string { return w.txtByName[name] })
		},
		LookupTemplate: func(_ context.Context, path string) (api.DomainConnectTemplate, bool) {
			i := slices.IndexFunc(w.templates, func(t api.DomainConnectTemplate) bool {
				return TemplatePath(t) == path
			})
			if i < 0 {
				return api.DomainConnectTemplate{}, false
			}
			return w.templates[i], true
		},
		AddRecords: func(records []api.Record) error {
			w.zoneRecords = append(w.zoneRecords, records...)
			return nil
		},
	}
	w.finder = NewFinder(Config{
		LookupTXT:       txt,
		AllowedNetworks: []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")},
	})
	return w
}

// signedURL registers the template for d with the provider and returns a signed URL, taking the
// same steps as the API.
func (w *fixture) signedURL(t *testing.T, d api.Domain, redirectURI string) string {
	t.Helper()
	a, err := NewApplyRequest(acmePlatform, "Initech", d, w.Zone)
	if err != nil {
		t.Fatal(err)
	}
	s, err := w.finder.DiscoverSettings(t.Context(), w.Zone)
	if err != nil {
		t.Fatal(err)
	}
	if known, err := w.finder.SupportsTemplate(t.Context(), s, a.Template); err != nil || known {
		t.Fatalf("SupportsTemplate() before registration = %t, %v, want false, nil", known, err)
	}
	w.templates = append(w.templates, a.Template)
	if known, err := w.finder.SupportsTemplate(t.Context(), s, a.Template); err != nil || !known {
		t.Fatalf("SupportsTemplate() after registration = %t, %v, want true, nil", known, err)
	}
	link, err := testKey().SignedURL(s, a, redirectURI)
	if err != nil {
		t.Fatal(err)
	}
	return link
}

// submitConsent presses a button on the provider's consent page, and returns the response's status
// and redirect location.
func submitConsent(t *testing.T, link, button string) (status int, location string) {
	t.Helper()
	c := http.Client{CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
	r, err := c.PostForm(link, url.Values{"agree": {button}})
	if err != nil {
		t.Fatal(err)
	}
	defer r.Body.Close()
	return r.StatusCode, r.Header.Get("Location")
}

func TestProviderAddsRequiredRecords(t *testing.T) {
	for _, d := range []api.Domain{delegatedDomain("send.initech.example"),
		delegatedDomain("send.shop.initech.example"),
		cnameDomain("initech.example"), cnameDomain("news.initech.example")} {
		w := newFixture(t, "initech.example")
		w.zoneRecords = []api.Record{
			{Name: "www.initech.example", Type: "A", Value: "192.0.2.80"},
			{Name: "x." + d.Records[0].Name, Type: "TXT", Value: "old"},
		}
		kept := len(w.zoneRecords)
		const redirectURI = "https://setup.acme.example/s/abc/back?from=provider"
		link := w.signedURL(t, d, redirectURI)

		status, location := submitConsent(t, link, "no")
		u, err := url.Parse(location)
		if err != nil || status != http.StatusSeeOther {
			t.Fatalf("%s: declining = %d, %v, want a redirect", d.Name, status, err)
		}
		if len(w.zoneRecords) != 2 {
			t.Errorf("%s: zone after declining = %v, want it unchanged", d.Name, w.zoneRecords)
		}
		if u.Query().Get("error") != "access_denied" || u.Query().Get("error_description") != "user_cancel" {
			t.Errorf("%s: declining leads to %s, want access_denied and user_cancel", d.Name, location)
		}
		if status, location = submitConsent(t, link, "yes"); status != http.StatusSeeOther || location != redirectURI {
			t.Errorf("%s: after approving, got status %d, location %s, want 303, %s",
				d.Name, status, location, redirectURI)
		}
		if got, want := formatRecords(w.zoneRecords[kept:]), formatRecords(d.Records); !slices.Equal(got, want) {
			t.Errorf("%s: the provider added\n%s\nwant\n%s", d.Name, strings.Join(got, "\n"), strings.Join(want, "\n"))
		}
	}
}

func TestProviderRejectsTamperedURLs(t *testing.T) {
	w := newFixture(t, "initech.example")
	link := w.signedURL(t, delegatedDomain("send.initech.example"), "https://setup.acme.example/")
	other, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		t.Fatal(err)
	}
	a, err := NewApplyRequest(acmePlatform, "Initech", delegatedDomain("send.initech.example"), w.Zone)
	if err != nil {
		t.Fatal(err)
	}
	forged, err := Key{Host: "_dck1", Private: other}.SignedURL(Settings{SyncUXURL: w.URL}, a, "")
	if err != nil {
		t.Fatal(err)
	}
	for name, bad := range map[string]string{
		"another ID":           strings.Replace(link, testDomainID, "aaaa6p4qinol7qu4nyp72ou2bu", 1),
		"another account":      strings.Replace(link, "providerName=Initech", "providerName=You", 1),
		"another redirect URI": strings.Replace(link, "setup.acme", "evil.acme", 1),
		"another host":         strings.Replace(link, "&id=", "&host=www&id=", 1),
		"another key":          forged,
		"no signature":         link[:strings.Index(link, "&sig=")],
		"no such key":          strings.Replace(link, "key=_dck1", "key=_dck2", 1),
		"another domain":       strings.Replace(link, "domain=initech", "domain=globex", 1),
		"another service":      strings.Replace(link, "/services/mail", "/services/male", 1),
	} {
		if status, _ := submitConsent(t, bad, "yes"); status != http.StatusBadRequest || len(w.zoneRecords) > 0 {
			t.Errorf("%s: got status %d, zone %v, want 400 and an empty zone", name, status, w.zoneRecords)
		}
	}
}

// Anyone can open an account and send its URL to the owner of another domain, so the consent page
// must name the account.
func TestConsentPageNamesSendingAccount(t *testing.T) {
	w := newFixture(t, "initech.example")
	link := w.signedURL(t, delegatedDomain("send.initech.example"), "")
	r, err := http.Get(link)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Body.Close()
	page, err := io.ReadAll(r.Body)
	if err != nil || !strings.Contains(string(page), "Acme, for Initech, asks to change initech.example") {
		t.Errorf("read error %v, consent page:\n%s\nwant it to name the platform, account and zone", err, page)
	}
	for name, account := range map[string]string{
		"none":                 "",
		"spaces alone":         " \t",
		"invisible characters": "\u200b\u202e",
	} {
		a, err := NewApplyRequest(acmePlatform, account, delegatedDomain("send.initech.example"), w.Zone)
		if err != nil {
			t.Fatal(err)
		}
		if link, err := testKey().SignedURL(Settings{SyncUXURL: w.URL}, a, ""); err == nil {
			t.Errorf("%s: SignedURL() = %s, want an error", name, link)
		}
	}
}

func TestDomainsWithSameNamesShareTemplate(t *testing.T) {
	first, err := NewApplyRequest(acmePlatform, "Initech", cnameDomain("initech.example"), "initech.example")
	if err != nil {
		t.Fatal(err)
	}
	d := cnameDomain("news.globex.example")
	d.ID = "b6tk3kfkxn4hnxvvwmrgjm4jwa"
	for i := range d.Records {
		d.Records[i].Value = strings.Replace(d.Records[i].Value, testDomainID, d.ID, 1)
	}
	second, err := NewApplyRequest(acmePlatform, "Initech", d, "globex.example")
	if err != nil {
		t.Fatal(err)
	}
	if !reflect.DeepEqual(first.Template, second.Template) {
		t.Errorf("second template = %+v, want %+v", second.Template, first.Template)
	}
	if second.Host != "news" || second.ID != d.ID {
		t.Errorf("second application = %+v, want the host news and the ID %s", second, d.ID)
	}
	d.Records[0].Name = "x" + d.Records[0].Name
	if third, err := NewApplyRequest(acmePlatform, "Initech", d, "globex.example"); err != nil ||
		third.Template.ServiceID == first.Template.ServiceID {
		t.Errorf("with different record names, got the same service ID or error %v, want a new ID", err)
	}
	moved := acmePlatform
	moved.KeyDomain = "p2-dns.test"
	if third, err := NewApplyRequest(moved, "Initech", cnameDomain("initech.example"), "initech.example"); err != nil ||
		third.Template.ServiceID == first.Template.ServiceID {
		t.Errorf("with a different KeyDomain, got the same service ID or error %v, want a new ID", err)
	}
	imported := cnameDomain("initech.example")
	imported.Records[1].Value = "s1.u42.old.test."
	for name, c := range map[string]struct {
		domain api.Domain
		zone   string
	}{
		"the whole zone":     {delegatedDomain("initech.example"), "initech.example"},
		"an imported target": {imported, "initech.example"},
		"another zone":       {cnameDomain("initech.example"), "globex.example"},
		"no records": {api.Domain{Name: "initech.example", Mode: api.ModeCNAME, ID: testDomainID},
			"initech.example"},
	} {
		if a, err := NewApplyRequest(acmePlatform, "Initech", c.domain, c.zone); err == nil {
			t.Errorf("%s: NewApplyRequest() = %+v, want an error", name, a)
		}
	}
}

// This test restates the rules of the public template repository that apply to authd's record
// types: its README, its schema, and its linter's errors and warnings, including those for
// Cloudflare.
func TestTemplatesFollowPublicRepositoryRules(t *testing.T) {
	for _, d := range []api.Domain{delegatedDomain("send.initech.example"), cnameDomain("initech.example")} {
		a, err := NewApplyRequest(acmePlatform, "Initech", d, "initech.example")
		if err != nil {
			t.Fatal(err)
		}
		raw, err := json.Marshal(a.Template)
		if err != nil {
			t.Fatal(err)
		}
		var x struct {
			ProviderID, ProviderName, ServiceID, ServiceName, SyncPubKeyDomain, SyncRedirectDomain string
			Version                                                                                int
			WarnPhishing, HostRequired, SyncBlock, MultiInstance, Shared, SharedProviderName       bool
			Records                                                                                []map[string]any
		}
		if err := json.Unmarshal(raw, &x); err != nil {
			t.Fatal(err)
		}
		rule := func(ok bool, description string) {
			t.Helper()
			if !ok {
				t.Errorf("%s template violates the rule that %s:\n%s", d.Mode, description, raw)
			}
		}
		idPattern := regexp.MustCompile(`^[-._0-9A-Za-z]{1,64}$`)
		rule(idPattern.MatchString(x.ProviderID) &&
			idPattern.MatchString(x.ServiceID), "IDs have plain characters, at most 64")
		rule(x.ProviderName != "" && len(x.ProviderName) <= 64 && x.ServiceName != "" &&
			!strings.Contains(x.ProviderName+x.ServiceName, "%"), "names are present and contain no variables")
		rule(a.Template.FileName() == strings.ToLower(x.ProviderID+"."+x.ServiceID+".json"),
			"the file is providerId.serviceId.json")
		rule(x.Version > 0, "the version is positive")
		rule(x.SyncPubKeyDomain != "" && !x.WarnPhishing, "links are signed")
		rule(x.SyncRedirectDomain != "" && !strings.Contains(x.SyncRedirectDomain, " "), "the redirect domain is valid")
		rule(!x.SyncBlock && !x.HostRequired, "links work, also for the apex")
		rule(x.MultiInstance, "a second tenant's records replace no others") // Cloudflare ignores the flag
		rule(x.SharedProviderName && x.Shared, "the template is marked as shared, also for older providers")
		rule(len(x.Records) > 0, "there are records")
		for i, r := range x.Records {
			host := r["host"].(string)
			points := r["pointsTo"].(string)
			rule(r["type"] == "NS" || r["type"] == "CNAME", "records are NS or CNAME")
			rule(host != "" && host != "@" &&
				!strings.HasPrefix(host, "%"), "hosts are subdomains that start with fixed text")
			rule(regexp.MustCompile(`^([a-z0-9-]+\.|%id%\.)+[a-z0-9-]+$`).MatchString(points) &&
				strings.Count(points, "%") == 2, "targets have exactly one variable")
			rule(r["ttl"].(float64) > 0, "the TTL is positive")
			rule(len(r) == 4, "records have no other properties")
			for _, before := range x.Records[:i] {
				rule(!reflect.DeepEqual(r, before), "records are unique")
				rule(before["host"] != host || r["type"] == "NS", "a CNAME is the only record at its name")
			}
			for label := range strings.SplitSeq(host, ".") {
				rule(!strings.Contains(label, "_") || label == "_domainkey" ||
					label == "_dmarc", "underscores appear only in registered labels")
			}
		}
	}
}

func TestDiscoveryRejectsInvalidResponses(t *testing.T) {
	reply, status := "", http.StatusOK
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if status == http.StatusFound {
			http.Redirect(w, r, "http://127.0.0.1:1/", status)
			return
		}
		w.WriteHeader(status)
		fmt.Fprint(w, reply)
	}))
	defer s.Close()
	host := strings.TrimPrefix(s.URL, "http://")
	var answer []string
	var lookupErr error
	loopback := []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}
	f := NewFinder(Config{
		LookupTXT:       func(context.Context, string) ([]string, error) { return answer, lookupErr },
		AllowedNetworks: loopback,
	})
	good := `{"providerName":"Example\n DNS","urlSyncUX":"https://ux.dns.example/x/","urlAPI":"https://api.dns.example"}`
	for name, c := range map[string]struct {
		record, reply   string
		status          int
		unsupported, ok bool
	}{
		"good":                 {host, good, 200, false, true},
		"no record":            {"", "", 200, true, false},
		"a former provider":    {host, "", 404, true, false},
		"only OAuth":           {host, `{"providerName":"x","urlAPI":"https://api.dns.example"}`, 200, true, false},
		"server error":         {host, "", 500, false, false},
		"a redirect":           {host, "", 302, false, false},
		"no JSON":              {host, "<html>", 200, false, false},
		"oversized response":   {host, `{"providerName":"` + strings.Repeat("x", maxResponseSize), 200, false, false},
		"javascript URL":       {host, strings.Replace(good, "https://ux", "javascript://ux", 1), 200, false, false},
		"plain HTTP":           {host, strings.Replace(good, "https://api", "http://api", 1), 200, false, false},
		"a private address":    {host, strings.Replace(good, "api.dns.example", "10.0.0.1", 1), 200, false, false},
		"a name without a dot": {host, strings.Replace(good, "api.dns.example", "metadata", 1), 200, false, false},
		"another port": {host,
			strings.Replace(good, "api.dns.example", "api.dns.example:22", 1), 200, false, false},
		"credentials in URL": {host,
			strings.Replace(good, "api.dns.example", "me:secret@api.dns.example", 1), 200, false, false},
		"record is not a URL":   {"a b\x00", "", 200, false, false},
		"a record with a query": {host + "/?x=", good, 200, false, false},
	} {
		answer = []string{c.record}
		reply = c.reply
		status = c.status
		if c.record == "" {
			answer = nil
		}
		got, err := f.DiscoverSettings(t.Context(), "initech.example")
		if errors.Is(err, ErrNotSupported) != c.unsupported || (err == nil) != c.ok {
			t.Errorf("%s: DiscoverSettings() = %+v, %v, want success = %t, ErrNotSupported = %t",
				name, got, err, c.ok, c.unsupported)
		}
		if c.ok && (got.Name != "Example DNS" || got.SyncUXURL != "https://ux.dns.example/x") {
			t.Errorf("%s: DiscoverSettings() = %+v, want a sanitized name and no trailing slash", name, got)
		}
	}
	lookupErr = errors.New("no server answers")
	if _, err := f.DiscoverSettings(t.Context(), "initech.example"); !errors.Is(err, lookupErr) {
		t.Errorf("DiscoverSettings() with failing DNS = %v, want the lookup error", err)
	}
	answer, lookupErr = []string{host}, nil
	publicOnly := NewFinder(Config{LookupTXT: f.config.LookupTXT})
	if _, err := publicOnly.DiscoverSettings(t.Context(), "initech.example"); err == nil ||
		errors.Is(err, ErrNotSupported) {
		t.Errorf("DiscoverSettings() with a loopback provider = %v, want an invalid URL error", err)
	}
	if known, err := publicOnly.getJSON(t.Context(), "https://localhost/", nil); err == nil ||
		!strings.Contains(err.Error(), "no public address") {
		t.Errorf("getJSON(localhost) = %t, %v, want an error about the address", known, err)
	}
}
