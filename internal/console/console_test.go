package console

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/html"

	"authd/api"
	"authd/internal/webui"
	"authd/internal/webui/webuitest"
)

// newConsole returns a console that calls f.
func newConsole(t *testing.T, f *webuitest.FakeAPI) *Handler {
	t.Helper()
	h, err := New(Config{
		Config:       webuitest.Config(t, f),
		DeriveKey:    func(string) ([32]byte, error) { return [32]byte{1}, nil },
		SessionEnded: func([32]byte) bool { return false },
		EndSession:   func(context.Context, [32]byte, time.Time) error { return nil },
	})
	if err != nil {
		t.Fatal(err)
	}
	return h
}

// newLoggedInRequest returns a request with a valid session cookie, and the session's CSRF token.
func newLoggedInRequest(t *testing.T, h *Handler, method, path string, body io.Reader) (r *http.Request, csrf string) {
	t.Helper()
	cookie, err := h.sealCookie(sessionKeyPurpose, "authd_x", sessionTTL)
	if err != nil {
		t.Fatal(err)
	}
	s, err := h.parseSession(cookie)
	if err != nil {
		t.Fatal(err)
	}
	r = httptest.NewRequest(method, "https://setup.acme.example"+path, body)
	r.AddCookie(&http.Cookie{Name: secureCookieName, Value: cookie})
	return r, s.csrfToken
}

// pageAsAdmin returns the page at path as an admin sees it in the given time zone. If form is not
// nil, it posts the form.
func pageAsAdmin(t *testing.T, responses map[string]any, path, zone string, form url.Values) *html.Node {
	t.Helper()
	responses["GET /v1/tokens/self"] = api.Token{ID: "x", Scope: "admin"}
	h := newConsole(t, &webuitest.FakeAPI{Responses: responses})
	body := &bytes.Buffer{}
	method := "GET"
	if form != nil {
		method = "POST"
	}
	r, csrf := newLoggedInRequest(t, h, method, path, body)
	if form != nil {
		form.Set("csrf", csrf)
		body.WriteString(form.Encode())
		r.ContentLength = int64(body.Len())
		r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	}
	if zone != "" {
		r.AddCookie(&http.Cookie{Name: "time_zone", Value: zone})
	}
	w := httptest.NewRecorder()
	webuitest.Handler(t, h).ServeHTTP(w, r)
	return webuitest.Parse(t, w.Body.String())
}

func TestPagesUseBrowserTimeZone(t *testing.T) {
	added := time.Date(2026, 12, 17, 23, 30, 0, 0, time.UTC)
	responses := map[string]any{"GET /v1/audit": api.AuditPage{Items: []api.Event{{Seq: 1, Time: added, Type: "tenant.added", Data: []byte(`{"id":"acme"}`)}}}}
	for zone, want := range map[string][2]string{
		"":              {"17 Dec, 23:30", "All times are UTC."},
		"Europe/Berlin": {"18 Dec, 00:30", "Times are local (Europe/Berlin)."},
		"Asia/Kolkata":  {"18 Dec, 05:00", "Times are local (Asia/Kolkata)."},
		"Local":         {"17 Dec, 23:30", "All times are UTC."}, // must not select the node's time zone
		"../passwd":     {"17 Dec, 23:30", "All times are UTC."},
	} {
		page := pageAsAdmin(t, responses, "/audit", zone, nil)
		times := webuitest.FindAll(page, func(n *html.Node) bool { return n.Data == "time" })
		if text := webuitest.Text(page); len(times) != 1 || !strings.Contains(text, want[0]) || !strings.Contains(text, want[1]) || webuitest.Attr(times[0], "title") != "2026-12-17 23:30:00 UTC" {
			t.Errorf("zone %q: want one time element with a UTC title, and the texts %q; got:\n%s", zone, want, text)
		}
	}
}

func TestAuditFilterUsesBrowserTimeZone(t *testing.T) {
	berlin, err := time.LoadLocation("Europe/Berlin")
	if err != nil {
		t.Fatal(err)
	}
	f, err := parseAuditFilter(url.Values{"since": {"2026-12-18"}, "until": {"2026-12-18"}}, berlin)
	if err != nil || webui.ISOTime(f.Since) != "2026-12-17T23:00:00Z" || webui.ISOTime(f.Until) != "2026-12-18T23:00:00Z" {
		t.Errorf("parseAuditFilter() = %s to %s, %v, want 2026-12-18 in Berlin", f.Since, f.Until, err)
	}
}

func TestLocalizeTimes(t *testing.T) {
	now := webuitest.Now().In(time.FixedZone("", 3600))
	for text, want := range map[string]string{
		"Silent since 2026-12-18T14:32:30Z.": "Silent since 18 Dec 2026, 15:32.",
		"Since 2026-12-18.":                  "Since 2026-12-18.",
		"At 2026-99-18T14:32:30Z":            "At 2026-99-18T14:32:30Z",
	} {
		if got := localizeTimes(now, text); got != want {
			t.Errorf("localizeTimes(%q) = %q, want %q", text, got, want)
		}
	}
}

// Staff cannot remember thousands of tenant IDs.
func TestTenantFieldSuggestsPartialMatches(t *testing.T) {
	responses := map[string]any{
		"GET /v1/tenants":                  api.TenantList{Items: []api.Tenant{{ID: "7000", Name: "Acme"}}},
		"GET /v1/tenants?q=corne":          api.TenantList{Items: []api.Tenant{{ID: "7731", Name: "Corner Bakery"}, {ID: "7732", Name: "Corner Shop"}}},
		"GET /v1/pools":                    api.PoolList{Items: []api.Pool{{ID: "default"}}},
		"GET /v1/tenants/corne":            &api.Problem{Status: http.StatusNotFound, Code: api.CodeNotFound, Title: "Not Found", Detail: "there is no tenant"},
		"GET /v1/domains/x":                api.Domain{ID: "x", Domain: "send.initech.example", Tenant: "7000"},
		"GET /v1/domains/x/send-as-grants": api.SendAsGrantList{},
	}
	for _, path := range []string{"/new/domain", "/new/token", "/new/rotation", "/domains/x/transfer"} {
		offeredTenants := func(root *html.Node, element, inputType string) (list []string) {
			for _, n := range webuitest.FindAll(root, func(n *html.Node) bool { return n.Data == element && webuitest.Attr(n, "type") == inputType }) {
				if id := webuitest.Attr(n, "value"); strings.HasPrefix(id, "7") {
					list = append(list, id)
				}
			}
			return list
		}
		for query, want := range map[string][]string{"": {"7000"}, "?tenant=corne": {"7731", "7732"}} {
			if got := offeredTenants(pageAsAdmin(t, responses, path+query, "", nil), "option", ""); !slices.Equal(got, want) {
				t.Errorf("%s%s offers the tenants %v, want %v", path, query, got, want)
			}
		}
		// The matches must also be offered without JavaScript, after the form is submitted.
		page := pageAsAdmin(t, responses, path, "", url.Values{"tenant": {"corne"}, "domain": {"initech.example"}, "note": {"x"}, "reason": {"x"}})
		got := offeredTenants(page, "input", "radio")
		text := webuitest.Text(page)
		if !slices.Equal(got, []string{"7731", "7732"}) || !strings.Contains(text, "Tenant corne not found") {
			t.Errorf("POST %s with a partial name offers %v, want 7731 and 7732 and an error message:\n%s", path, got, text)
		}
	}
}

// Dangerous actions must be away from the everyday buttons, so that a slip of the mouse cannot
// suspend a tenant.
func TestDangerousActionsHaveSeparateSection(t *testing.T) {
	retired := webuitest.Now().Add(-time.Hour)
	responses := map[string]any{
		"GET /v1/domains":                  api.DomainList{},
		"GET /v1/tenants/acme":             api.Tenant{ID: "acme", Name: "Acme"},
		"GET /v1/domains/x":                api.Domain{ID: "x", Domain: "send.initech.example", Tenant: "acme", State: api.DomainVerified, Keys: []api.Key{{Selector: "k1", Stage: api.KeyRetired, RetiredAt: &retired}}},
		"GET /v1/domains/x/send-as-grants": api.SendAsGrantList{Items: []api.SendAsGrant{{Kind: api.GrantKindRecord, RecordName: "a.send.initech.example", RecordType: "TXT", RecordValues: []string{"planted"}}}},
		"GET /v1/domains/x/timeline":       api.DomainTimeline{Domain: "send.initech.example", DomainID: "x", GeneratedAt: webuitest.Now()},
		"GET /v1/rotations/r":              api.BulkRotation{ID: "r", State: api.RotationRunning, Direction: api.DirectionForward, TotalDomains: 10},
	}
	for path, want := range map[string]string{
		"/tenants/acme": "/tenants/acme/suspend",
		"/domains/x":    "/domains/x/emergency-rotate /domains/x/revoke?key=k1 /domains/x/revoke-setup-links /domains/x/transfer /domains/x/delete /tenants/acme/suspend",
		"/rotations/r":  "/rotations/r/abort /rotations/r/rollback",
	} {
		page := pageAsAdmin(t, responses, path, "", nil)
		links := func(root *html.Node) (list []string) {
			for _, a := range webuitest.FindAll(root, func(n *html.Node) bool { return n.Data == "a" }) {
				list = append(list, webuitest.Attr(a, "href"))
			}
			return list
		}
		dangerZone := webuitest.FindAll(page, func(n *html.Node) bool { return webuitest.Attr(n, "id") == "danger" })
		if len(dangerZone) != 1 || strings.Join(links(dangerZone[0]), " ") != want {
			t.Fatalf("%s: want one section of dangerous actions with the links %s; got:\n%s", path, want, webuitest.Text(page))
		}
		if text := webuitest.Text(page); path == "/domains/x" && !strings.Contains(text, "planted") {
			t.Errorf("%s does not list the domain's grant:\n%s", path, text)
		}
		dangerZone[0].Parent.RemoveChild(dangerZone[0])
		for _, link := range links(page) {
			if slices.Contains(strings.Fields(want), link) {
				t.Errorf("%s links to %s outside the section of dangerous actions", path, link)
			}
		}
	}
}

func TestWebhookIssueLinkRespectsScope(t *testing.T) {
	for scope, want := range map[string]string{"admin": "/webhooks/x", "read": "/cluster", "support": "/cluster"} {
		req := &request{token: api.Token{Scope: scope}}
		if got := req.issueAttentionItems([]api.Issue{{Diagnosis: api.Diagnosis{Code: "webhook_failing"}, Subject: "x", Urgency: api.UrgencySoon}}); len(got) != 1 || got[0].ActionURL != want {
			t.Errorf("scope %s: issueAttentionItems() = %+v, want one item that links to %s", scope, got, want)
		}
	}
}
