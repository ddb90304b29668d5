package console

import (
	"context"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/html"

	"authd/api"
	"authd/internal/web/webui"
	"authd/internal/web/webui/webuitest"
)

// newConsole returns a console that calls f.
func newConsole(t testing.TB, f *webuitest.FakeAPI) *Handler {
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

// pageAsAdmin returns the page at path as an admin sees it in the given time zone.
func pageAsAdmin(t *testing.T, responses map[string]any, path, zone string) *html.Node {
	t.Helper()
	responses["GET /v1/tokens/self"] = api.Token{ID: "x", Role: "admin"}
	h := newConsole(t, &webuitest.FakeAPI{Responses: responses})
	cookie, err := h.sealCookie(sessionKeyPurpose, "authd_x", sessionTTL)
	if err != nil {
		t.Fatal(err)
	}
	r := httptest.NewRequest("GET", "https://setup.acme.example"+path, nil)
	r.AddCookie(&http.Cookie{Name: secureCookieName, Value: cookie})
	if zone != "" {
		r.AddCookie(&http.Cookie{Name: "time_zone", Value: zone})
	}
	w := httptest.NewRecorder()
	webuitest.Handler(t, h).ServeHTTP(w, r)
	return webuitest.Parse(t, w.Body.String())
}

func TestPagesUseBrowserTimeZone(t *testing.T) {
	added := time.Date(2026, 12, 17, 23, 30, 0, 0, time.UTC)
	responses := map[string]any{
		"GET /v1/audit": api.AuditPage{
			Items: []api.Event{{Seq: 1, Time: added, Type: "tenant.added", Data: []byte(`{"id":"acme"}`)}},
		},
	}
	for zone, want := range map[string][2]string{
		"":              {"17 Dec, 23:30", "All times are UTC."},
		"Europe/Berlin": {"18 Dec, 00:30", "Times are local (Europe/Berlin)."},
		"Asia/Kolkata":  {"18 Dec, 05:00", "Times are local (Asia/Kolkata)."},
		"Local":         {"17 Dec, 23:30", "All times are UTC."}, // must not select the node's time zone
		"../passwd":     {"17 Dec, 23:30", "All times are UTC."},
	} {
		page := pageAsAdmin(t, responses, "/audit", zone)
		times := webuitest.FindAll(page, func(n *html.Node) bool { return n.Data == "time" })
		if len(times) != 1 {
			t.Fatalf("zone %q: got %d time elements, want 1", zone, len(times))
		}
		if text := webuitest.Text(page); !strings.Contains(text, want[0]) || !strings.Contains(text, want[1]) {
			t.Errorf("zone %q: want the texts %q, got:\n%s", zone, want, text)
		}
		if webuitest.Attr(times[0], "title") != "2026-12-17 23:30:00 UTC" {
			t.Errorf("zone %q: title = %q, want 23:30 UTC", zone, webuitest.Attr(times[0], "title"))
		}
	}
}

func TestAuditFilterUsesBrowserTimeZone(t *testing.T) {
	berlin, err := time.LoadLocation("Europe/Berlin")
	if err != nil {
		t.Fatal(err)
	}
	f, err := parseAuditFilter(url.Values{"since": {"2026-12-18"}, "until": {"2026-12-18"}}, berlin)
	if err != nil || webui.ISOTime(f.Since) != "2026-12-17T23:00:00Z" ||
		webui.ISOTime(f.Until) != "2026-12-18T23:00:00Z" {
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

func TestClusterPageDoesNotJudgeSilentNode(t *testing.T) {
	for want, other := range map[string]api.Member{
		"DNS is served by 1 of 2 nodes.":          {ID: "node-2", Healthy: true, AppliedIndex: 7},
		"DNS is served by at least 1 of 2 nodes.": {ID: "node-2"},
	} {
		serving := api.Member{ID: "node-1", Healthy: true, ServesDNS: true, AppliedIndex: 7}
		responses := map[string]any{
			"GET /v1/status":      api.Status{Nodes: []api.Member{serving, other}},
			"GET /v1/zones":       struct{}{},
			"GET /v1/nameservers": struct{}{},
		}
		if text := webuitest.Text(pageAsAdmin(t, responses, "/cluster", "")); !strings.Contains(text, want) {
			t.Errorf("with %+v, /cluster does not contain %q:\n%s", other, want, text)
		}
	}
}

func TestPagesNameCommands(t *testing.T) {
	responses := map[string]any{
		"GET /v1/domains":      api.DomainList{},
		"GET /v1/tenants/late": api.Tenant{ID: "late", Suspended: true},
		"GET /v1/tenants/acme": api.Tenant{ID: "acme", Name: "Acme"},
		"GET /v1/audit":        api.AuditPage{},
		"GET /v1/rotations/r":  api.Rotation{ID: "r"},
		"GET /v1/rotations/f":  api.Rotation{Emergency: true, PostponedDomains: 1, FinishedAt: new(time.Now())},
		"GET /v1/rotations/e": api.Rotation{Emergency: true, PostponedDomains: 1, Exposure: &api.Exposure{
			Stopped: []api.StoppedDomain{{Domain: "a.example"}, {Domain: "b.example", ResumesAt: new(time.Now())}},
		}},
		"GET /v1/status": api.Status{},
		"GET /v1/domains/x/details": api.DomainDetails{
			Domain: api.Domain{ID: "x", Tenant: "acme", FromDomains: []string{"initech.example"}},
		},
	}
	for path, wants := range map[string][]string{
		"/tenants/acme": {"authd tenant set acme --suspended"},
		"/tenants/late": {"authd tenant set late --no-suspended"},
		"/domains/x":    {"authd rotation start-emergency x", "authd domain delete x"},
		"/rotations/r":  {"authd rotation cancel r"},
		"/rotations/f":  {"Ended, not all switched"},
		"/rotations/e":  {"1 domain without a key", "Mail has stopped", "waits for the customer", "resumes"},
	} {
		text := webuitest.Text(pageAsAdmin(t, responses, path, ""))
		for _, want := range wants {
			if !strings.Contains(text, want) {
				t.Errorf("%s does not contain %q:\n%s", path, want, text)
			}
		}
	}
}

func TestOverviewListsClusterBeforeCustomers(t *testing.T) {
	typo := api.Domain{ID: "x", Name: "typo.example", Status: api.StatusNeedsCustomer}
	for _, severity := range []api.IssueSeverity{api.IssueWarning, api.IssueCritical} {
		status := api.Status{Issues: []api.Issue{{Severity: severity, Message: "node-3 is unreachable."}}}
		status.Domains.Total = 1
		text := webuitest.Text(pageAsAdmin(t, map[string]any{
			"GET /v1/status":    status,
			"GET /v1/domains":   api.DomainList{Items: []api.Domain{typo}},
			"GET /v1/rotations": struct{}{},
		}, "/", ""))
		if above, _, ok := strings.Cut(text, typo.Name); !ok || !strings.Contains(above, "node-3") {
			t.Errorf("with a %s issue, the overview is %q, want the node above the domain", severity, text)
		}
	}
}

func TestLostQuorumComesFirst(t *testing.T) {
	for _, numDomains := range []int{0, 1} {
		status := api.Status{Issues: []api.Issue{
			{Kind: api.IssueDiskFailing, Severity: api.IssueCritical, Message: "The disk is full."},
			{Kind: api.IssueNoLeader, Severity: api.IssueWarning, Message: "node-1 can make no changes."},
			{Kind: api.IssueInstallIncomplete, Severity: api.IssueInfo, Message: "Set up backups."},
		}}
		status.Domains.Total = numDomains
		responses := map[string]any{
			"GET /v1/status": status,
			"GET /health":    api.Health{Node: "node-1"},
		}
		for _, list := range []string{"domains", "rotations", "zones", "nameservers", "tokens"} {
			responses["GET /v1/"+list] = struct{}{}
		}
		const notice = "This node knows no leader"
		if text := webuitest.Text(pageAsAdmin(t, responses, "/rotations", "")); !strings.Contains(text, notice) {
			t.Errorf("/rotations lacks the notice:\n%s", text)
		}
		for _, path := range []string{"/", "/cluster"} {
			text := webuitest.Text(pageAsAdmin(t, responses, path, ""))
			above, _, ok := strings.Cut(text, "node-1 can make no changes.")
			isAbove := func(s string) bool { return strings.Contains(above, s) }
			if !ok || !isAbove("Act now") || slices.ContainsFunc([]string{notice, "disk", "backups"}, isAbove) {
				t.Errorf("with %d domains, %s does not begin with the lost quorum:\n%s", numDomains, path, text)
			}
		}
	}
}

func TestOverviewListsEveryRotationThatItCounts(t *testing.T) {
	list := slices.Repeat([]api.Rotation{{Reason: "ended", FinishedAt: new(webuitest.Now())}}, 20)
	for i := range 7 {
		list[3*i] = api.Rotation{Reason: "counted"}
	}
	list[19] = api.Rotation{Reason: "counted", FinishedAt: new(webuitest.Now()), Revoking: true}
	var status api.Status
	status.Domains.Total = 1
	text := webuitest.Text(pageAsAdmin(t, map[string]any{
		"GET /v1/status":    status,
		"GET /v1/domains":   api.DomainList{},
		"GET /v1/rotations": api.RotationList{Items: list},
	}, "/", ""))
	if !strings.Contains(text, "8 in progress") || strings.Count(text, "counted") != 8 {
		t.Errorf("the overview does not count and list 8 rotations:\n%s", text)
	}
}

func TestLinksLeadToAffectedDomains(t *testing.T) {
	status := api.Status{Issues: []api.Issue{
		{Kind: api.IssueRotationStalled, Severity: api.IssueWarning},
		{Kind: api.IssueRotationStalled, Severity: api.IssueWarning, Subject: api.SubjectKeyBacklog},
	}}
	status.Domains.Total = 1
	responses := map[string]any{
		"GET /v1/status":      status,
		"GET /v1/domains":     api.DomainList{},
		"GET /v1/rotations":   struct{}{},
		"GET /v1/rotations/r": api.Rotation{Postponed: []api.PostponedDomain{{ID: "x", Name: "shared.example"}}},
	}
	for want, path := range map[string]string{
		"/domains?rotation_due=1": "/", "/domains?problem=key_delayed": "/", "/domains/x": "/rotations/r",
	} {
		page := pageAsAdmin(t, responses, path, "")
		if len(webuitest.FindAll(page, func(n *html.Node) bool { return webuitest.Attr(n, "href") == want })) == 0 {
			t.Errorf("%s has no link to %s:\n%s", path, want, webuitest.Text(page))
		}
	}
}
