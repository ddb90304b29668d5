package console

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver/servertest"
	"authd/internal/web/webui/webuitest"
	"authd/state/health"
)

func (env *testEnv) startRotation(path, body string) api.Rotation {
	env.Helper()
	r := servertest.Decode[api.Rotation](env, env.MustDo(http.StatusAccepted, "POST", path, body))
	env.FinishSweeps()
	env.RunKeyJobs()
	return r
}

func TestPagesPrintNoGoValues(t *testing.T) {
	env := newTestEnv(t)
	b := newBrowser(env)
	var pages []htmlPage
	open := func(paths ...string) {
		for _, path := range paths {
			pages = append(pages, b.open("GET", path, nil))
		}
	}
	unlinked := []string{"/search?q=i", "/mail-check?from=send.initech.example", "/check-delegation", "/webhooks", "/session", "/nowhere"}
	open("/login", "/s/forged")
	b.signIn(env.Tokens["admin"])
	b.wantText("/", "will point to p-dns.test")
	pages = append(pages, b.crawl()...)
	open(unlinked...)

	d, _ := env.addSampleData()
	env.startRotation("/v1/rotations/emergency", `{"all":true,"reason":"theft"}`)
	pages = append(pages, b.crawl()...)
	open(unlinked...)
	pages = append(pages, b.open("POST", "/domains/"+d.ID+"/setup-link", nil))
	link := "/s/" + env.AddSetupLink(d.ID)
	open(link, "/s/"+env.AddSetupLink("send.initrode.example"))
	env.MustDo(http.StatusOK, "PATCH", "/v1/tenants/acme", `{"suspended":true}`)
	open(link)
	env.AdvanceTime(31 * 24 * time.Hour)
	open(link)

	for _, p := range pages {
		if value := webuitest.FindGoValue(p.root); value != "" {
			t.Errorf("%s prints a Go value: %s", p.path, value)
		}
	}

	// A new page of the console must be added above, unless a link leads to it.
	files, _ := filepath.Glob("../../internal/web/console/templates/*.html")
	if len(files) == 0 {
		t.Fatal("found no templates")
	}
	for _, file := range files {
		source, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		_, body, isPage := strings.Cut(string(source), `{{define "body"}}`)
		// A page has rendered the template if it has the literal text around its heading.
		parts := regexp.MustCompile(`(?s)\{\{.*?\}\}`).Split(body, -1)
		i := slices.IndexFunc(parts, func(part string) bool { return strings.Contains(part, "<h1") })
		isRendered := func(p htmlPage) bool { return i >= 0 && strings.Contains(p.source, strings.TrimSpace(parts[i])) }
		if isPage && i >= 0 && !slices.ContainsFunc(pages, isRendered) {
			t.Errorf("no page has rendered %s", file)
		}
	}
}

func TestRevokedTokenOfOnlyMailServerIsUrgent(t *testing.T) {
	for _, polls := range []bool{true, false} {
		env := newTestEnv(t)
		env.AddDelegatedDomain("acme", "send.shop.example")
		b := newStaffBrowser(env)
		const only, other = "00000000000000a1", "00000000000000a2"
		env.AddMailServer(env.Now, only)
		env.RecordSigner(cluster.SignerContact{TokenID: only, Address: "192.0.2.25", LastRequestAt: env.Now.Unix(), Polls: polls})
		env.MustDo(http.StatusNoContent, "DELETE", "/v1/tokens/"+only, "")
		b.wantText("/", "Act now", "no mail is signed")
		b.wantText("/mail-check?from=send.shop.example", "The operator must act now", "no mail is signed")
		env.AddMailServer(env.Now, other)
		if text := b.open("GET", "/", nil).mainText; strings.Contains(text, "no mail is signed") {
			t.Errorf("with another mail server, the overview says: %s", text)
		}
	}
}

func TestStoppedDomainStandsOut(t *testing.T) {
	env := newTestEnv(t)
	for i := range 4 {
		env.AddDomain("acme", fmt.Sprintf("shop%d.example", i), api.ModeCNAME)
	}
	env.SetDNSVerification(true)
	for i := range 4 {
		results := []health.Result{health.Good, health.Good, health.Bad}
		if i == 2 {
			results = []health.Result{health.Bad, health.Bad, health.Bad}
		}
		env.ObserveRecords(env.GetDomainAs("admin", fmt.Sprintf("shop%d.example", i)), results...)
	}
	b := newStaffBrowser(env)
	for path, tag := range map[string]string{"/": "li", "/domains?status=needs_customer": "tr"} {
		var labels []string
		for _, row := range b.open("GET", path, nil).elements(tag) {
			if text := textContent(row); strings.Contains(text, "Needs customer") {
				labels = append(labels, text)
				if strings.Contains(text, "Mail stopped") != strings.Contains(text, "shop2.example") {
					t.Errorf("%s has the row %q, want only shop2.example as stopped", path, text)
				}
			}
		}
		if len(labels) != 4 {
			t.Errorf("%s has the rows %q, want 4", path, labels)
		}
	}
}

func TestDomainPageLinksToItsEmergency(t *testing.T) {
	env := newTestEnv(t)
	robbed, other := env.AddDelegatedDomain("acme", "send.shop.example"), env.AddDelegatedDomain("acme", "send.other.example")
	r := env.startRotation("/v1/rotations/emergency", `{"domains":["send.shop.example"],"reason":"theft"}`)
	b := newStaffBrowser(env)
	for _, d := range []api.Domain{robbed, other} {
		isReachable := strings.Contains(b.open("GET", "/domains/"+d.ID, nil).source, `href="/rotations/`+r.ID)
		if want := d.ID == robbed.ID; isReachable != want {
			t.Errorf("the page of %s links to the emergency: %t, want %t", d.Name, isReachable, want)
		}
	}
}

func TestEmergencyWithoutKeysPredictsNoForgedMail(t *testing.T) {
	env := newTestEnv(t)
	env.SetDNSVerification(true)
	env.AddDomain("acme", "shop.example", api.ModeCNAME)
	r := env.startRotation("/v1/rotations/emergency", `{"domains":["shop.example"],"reason":"theft"}`)
	if page := newStaffBrowser(env).wantText("/rotations/"+r.ID, "Done No selected domain had a key"); strings.Contains(page.mainText, "Forged") {
		t.Errorf("the page predicts forged mail: %s", page.mainText)
	}
}

func TestEmergencySaysHowToMarkDeadNodeDown(t *testing.T) {
	env := newTestEnv(t)
	env.AddDelegatedDomain("acme", "send.shop.example")
	env.Members = append(env.Members, cluster.MemberStatus{ID: "node-9"})
	r := env.startRotation("/v1/rotations/emergency", `{"all":true,"reason":"theft"}`)
	newStaffBrowser(env).wantText("/rotations/"+r.ID, "authd node set node-9 --down --reason")
}

func TestRotationSaysWhenSelectorIsFree(t *testing.T) {
	env := newTestEnv(t)
	d := env.AddDomain("acme", "shop.example", api.ModeCNAME)
	var r api.Rotation
	for range 3 { // the third finds all selectors in use
		env.AdvanceTime(2 * time.Hour)
		env.RunKeyJobs()
		r = env.startRotation("/v1/rotations", `{"all":true}`)
		env.AdvanceTime(2 * time.Hour)
		env.RunKeyJobs()
	}
	want := env.GetDomainAs("admin", d.ID).NextRotationAt
	newStaffBrowser(env).wantText("/rotations/"+r.ID, "waits for a free selector until about "+want.Format("2 Jan"))
}

func TestOnlyConsoleSendsReferrer(t *testing.T) {
	b := newStaffBrowser(newTestEnv(t))
	for path, want := range map[string]string{
		"/": "same-origin", "/login": "same-origin", "/nowhere": "same-origin", "/s/secret": "no-referrer",
	} {
		w := httptest.NewRecorder()
		b.handler.ServeHTTP(w, b.newRequest("GET", path, nil))
		if got := w.Header().Get("Referrer-Policy"); got != want {
			t.Errorf("Referrer-Policy of %s = %q, want %q", path, got, want)
		}
	}
}
