package e2e

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/chromedp"

	"authd/api"
)

// site are the pages of a cluster, with a browser that opens them. The cluster plays the DNS of one
// customer, Initech, whose records count only where they are.
type site struct {
	*liveCluster
	browser *chromium
	admin   *api.Client
}

const demoDomain = "send.initech.example"

// TestPagesInABrowser does what customers and staff do, in a real browser. The customer mostly waits, and the staff
// mostly reads, so both are at work at the same time.
func TestPagesInABrowser(t *testing.T) {
	long(t)
	b := startChromium(t)
	s := &site{liveCluster: startLive(t), browser: b}
	s.admin = s.client(s.token())
	type deed struct {
		name string
		do   func(*site, *testing.T)
	}
	run := func(t *testing.T, d deed) { t.Run(d.name, func(t *testing.T) { d.do(s.in(t), t) }) }
	t.Run("people", func(t *testing.T) {
		for who, deeds := range map[string][]deed{
			"customer": {
				{"links that no longer work", (*site).badLinks},
				{"without the script", (*site).withoutScript},
				{"one click is declined", (*site).decline},
				{"a customer adds records", (*site).addRecords},
				{"a key with quotation marks", (*site).quotedKey},
				// Last, because links then open tabs of their own.
				{"the set-up page within the platform's", (*site).framed},
			},
			"staff": {
				{"the console with every scope", (*site).everyPage},
				{"a tenant by its name", (*site).findTenant},
				{"forged forms", (*site).forgedForms},
			},
		} {
			t.Run(who, func(t *testing.T) {
				t.Parallel()
				for _, d := range deeds {
					run(t, d)
				}
			})
		}
	})
	run(t, deed{"guessed tokens", (*site).guesses})
}

// in is the same site for a part of the test, which fails alone.
func (s *site) in(t *testing.T) *site {
	c := *s.liveCluster
	c.T = t
	return &site{liveCluster: &c, browser: s.browser, admin: s.admin}
}

func (s *site) token() string {
	s.Helper()
	text, err := os.ReadFile(filepath.Join(s.dir, "admin.token"))
	if err != nil {
		s.Fatal(err)
	}
	return strings.TrimSpace(string(text))
}

func (s *site) client(token string) *api.Client {
	s.Helper()
	c, err := api.NewClient(api.Config{Nodes: []string{"http://" + loopback(s.apiPort)}, Token: token, RetryTimeout: scriptWait})
	if err != nil {
		s.Fatal(err)
	}
	return c
}

// at is where a node has its pages.
func (s *site) at(i int) string { return "http://" + loopback(s.apiPort+pagesAbove+i-1) }

// front is where links lead, and where DNS providers send customers back.
func (s *site) front() string { return "http://" + loopback(s.apiPort+frontAbove) }

// panel changes the customer's DNS at their provider.
func (s *site) panel(t *testing.T, change string, record ...string) {
	t.Helper()
	form := url.Values{}
	if len(record) == 3 {
		form = url.Values{"type": {record[0]}, "name": {record[1]}, "value": {record[2]}}
	}
	r, err := http.PostForm("http://"+loopback(s.apiPort+panelAbove)+"/"+change, form)
	if err != nil {
		t.Fatal(err)
	}
	r.Body.Close()
	if r.StatusCode != http.StatusOK {
		t.Fatalf("changing the customer's DNS: %s", r.Status)
	}
}

// link makes a set-up link, and gives its path.
func (s *site) link(t *testing.T, l api.NewSetupLink) string {
	t.Helper()
	made, err := s.admin.AddSetupLink(t.Context(), demoDomain, l)
	if err != nil {
		t.Fatal(err)
	}
	return "/s/" + string(made.Secret)
}

// badLinks opens links that must show nothing of the customer.
func (s *site) badLinks(t *testing.T) {
	p := s.browser.open(t, s.at(1))
	// Without a webhook that hears of it, the page has no button to ask for a new link.
	if _, err := s.admin.AddWebhook(t.Context(), api.NewWebhook{URL: "https://hooks.mailer.example/", Types: []string{"domain.link_wanted"}}); err != nil {
		t.Fatal(err)
	}
	revoked := s.link(t, api.NewSetupLink{})
	for life := 2 * time.Second; ; life *= 2 { // a busy node may take longer than the link lives
		soon := time.Now().Add(life)
		made, err := s.admin.AddSetupLink(t.Context(), demoDomain, api.NewSetupLink{ExpiresAt: &soon})
		if err != nil && time.Now().After(soon) {
			continue
		}
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Until(soon.Add(time.Second)))
		p.visit("/s/" + string(made.Secret))
		break
	}
	p.says("This link has expired")
	p.check()
	ended := eval[string](p, `location.pathname`)
	p.press("Ask Mailer for a new link")
	p.says("You asked for a new link")
	p.check()
	p.inEachLanguage(ended)
	p.inEachLanguage(ended + "?wanted")
	if err := s.admin.RevokeSetupLinks(t.Context(), demoDomain); err != nil {
		t.Fatal(err)
	}
	time.Sleep(time.Second) // links of the same second end too
	good := s.link(t, api.NewSetupLink{})
	if status := p.visit(good); status != http.StatusOK {
		t.Fatalf("a new link after revoked ones: %d", status)
	}
	middle := len(good) / 2
	forged := good[:middle] + string('a'+(good[middle]+1)%26) + good[middle+1:]
	for name, path := range map[string]string{"revoked": revoked, "forged": forged, "guessed": "/s/" + strings.Repeat("a", len(good)-3), "cut off": good[:middle]} {
		if status := p.visit(path); status != http.StatusNotFound {
			t.Errorf("%s: the page answers %d", name, status)
		}
		p.says("This link does not work")
		if text := p.words(); strings.Contains(text, "initech") {
			t.Errorf("%s: the page tells whose it was: %s", name, text)
		}
	}
	p.check()
}

// addRecords is the customer's hour: the page says what is missing, then what is wrong, and then that all is
// set. Nobody loads it again meanwhile.
func (s *site) addRecords(t *testing.T) {
	d, err := s.admin.Domain(t.Context(), demoDomain)
	if err != nil {
		t.Fatal(err)
	}
	p, phone, link := s.browser.open(t, s.at(2)), s.browser.open(t, s.at(3)), s.link(t, api.NewSetupLink{})
	p.visit(link)
	if first := p.words(); !strings.Contains(first, "Set it up at Example DNS") {
		t.Errorf("the first page does not offer one click:\n%s", first)
	}
	p.says("send mail as", "initech.example", "for its customer Initech", "Set it up at Example DNS")
	p.byHand()
	p.says("Not there yet")
	p.check()
	eval[bool](p, `window.stayed = true`)
	phone.inEachLanguage(link)
	phone.inEachLanguage(link[:len(link)-1]) // which is no link

	// The page says for five seconds that something is copied, or until there is other news. A busy browser may check later.
	// News are read out, and cover nothing: the page shows them.
	eval[bool](p, `(window.heard = [], window.covers = [], new MutationObserver(() => {
		const line = document.querySelector(".says"), text = line?.textContent ?? "";
		heard.push(text);
		if (text && !text.startsWith("Copied: ") && line.getBoundingClientRect().height > 1) covers.push(text);
	}).observe(document.body, {subtree: true, childList: true}), true)`)
	p.press("Copy the value of record 1")
	p.until("the word that a value is copied", `heard.some(text => text.startsWith("Copied: "))`)
	if got, want := p.copied(), strings.TrimSuffix(d.Records[0].Value, "."); strings.TrimSuffix(got, ".") != want {
		t.Errorf("copied %q, want %q", got, want)
	}
	p.tabTo("Copy the name of record 2")
	p.enter()
	p.until("the word that a name is copied", `heard.includes("Copied: send")`)
	p.tabTo("Check now")
	p.enter()

	// Most panels add the domain to what people type.
	s.panel(t, "add", d.Records[0].Type, "send", d.Records[0].Value)
	s.panel(t, "add", d.Records[1].Type, demoDomain, d.Records[1].Value)
	p.says("Wrong name", "Change the name to send", "Correct records: 1 of 2", "Fix it at Example DNS", "for its customer Initech")
	p.check()
	phone.inEachLanguage(link)
	s.panel(t, "all")
	p.says("All set. Leave these records in place.")
	if covers := eval[[]string](p, `covers`); len(covers) > 0 {
		t.Errorf("news for screen readers cover the page: %q", covers)
	}
	if !eval[bool](p, `window.stayed === true`) {
		t.Error("the page was loaded again")
	}
	p.check()
	phone.inEachLanguage(link)
	phone.check()
}

// quotedKey opens the page of a customer who pasted a key with quotation marks. The page shows that key, and has room for the right one.
func (s *site) quotedKey(t *testing.T) {
	made, err := s.admin.AddSetupLink(t.Context(), "quoted.example", api.NewSetupLink{}) // authd dev has it
	if err != nil {
		t.Fatal(err)
	}
	p := s.browser.open(t, s.at(1))
	p.visit("/s/" + string(made.Secret))
	p.says("The key contains extra characters")
	p.check()
	if room := eval[float64](p, `document.querySelector("table.records code.text").getBoundingClientRect().width`); room < 200 {
		t.Errorf("the column with the key is %.0f px wide", room)
	}
}

// inEachLanguage opens a page on the smallest phone: no language's words may be too long for it.
func (p *tab) inEachLanguage(link string) {
	p.Helper()
	const smallest = 320
	for _, tag := range []string{"de", "es", "fr", "pt-BR", "en", "ja"} {
		p.visit(link + map[bool]string{true: "&", false: "?"}[strings.Contains(link, "?")] + "language=" + tag)
		p.resize(smallest, false)
		if is := eval[string](p, `document.querySelectorAll("details").forEach(d => d.open = true); document.documentElement.lang`); is != tag {
			p.Errorf("the page in %s says that it is in %s", tag, is)
		}
		if wide := eval[int](p, `document.documentElement.scrollWidth`); wide > smallest {
			p.Errorf("in %s, the page scrolls sideways, to %d px: %s", tag, wide, eval[string](p, beyond))
		}
		if small := eval[[]string](p, `[...document.querySelectorAll("button, summary, a")].filter(e => {
			const at = e.getBoundingClientRect();
			return e.checkVisibility() && (at.height < 44 || at.width < 44);
		}).map(e => e.outerHTML.slice(0, 100))`); len(small) > 0 {
			p.Errorf("in %s, these are too small for a thumb: %q", tag, small)
		}
	}
}

// byHand opens the records. The page first offers that the DNS provider adds them.
func (p *tab) byHand() {
	p.Helper()
	if words := "Add the records yourself"; p.has(words) {
		p.press(words)
	}
}

// decline goes to the DNS provider, sees the change, and comes back without it.
func (s *site) decline(t *testing.T) {
	p := s.browser.open(t, s.front())
	p.visit(s.link(t, api.NewSetupLink{}))
	p.says("You sign in at Example DNS (127.0.0.1)")
	p.press("Set it up at Example DNS")
	p.says("asks to change initech.example", "Cancel")
	p.press("Cancel")
	p.says("You did not agree at Example DNS, so nothing has changed.")
	p.told() // the provider's pages are another origin's
	p.check()
}

// withoutScript chooses other records, and checks now, in a browser that runs no scripts.
func (s *site) withoutScript(t *testing.T) {
	p := s.browser.open(t, s.at(3))
	p.noScript()
	link := s.link(t, api.NewSetupLink{})
	p.visit(link)
	p.byHand()
	p.says("Not there yet")
	if p.has("Copy the link") {
		t.Error("a button that needs the script is shown")
	}
	for _, way := range []struct{ press, has string }{{"CNAME records", ".bounce."}, {"TXT records", "v=DKIM1"}, {"NS records", ".ns1."}} {
		// A key is made first, by a process that gets only the time that others leave. Who changes too often has to wait.
		s.within(3*time.Minute, way.press, func() error {
			p.visit(link)
			p.byHand()
			if !p.has(way.press) {
				p.press("Choose another kind of records")
			}
			p.turn(func() { p.press(way.press) })
			p.byHand()
			if text := p.words(); !strings.Contains(text, way.has) {
				return fmt.Errorf("the page has no %q:\n%s", way.has, text)
			}
			return nil
		})
		p.check()
	}
	p.press("Check now")
	p.says("Last check")
}

// signIn opens the console.
func (s *site) signIn(t *testing.T, node int, token string) *tab {
	t.Helper()
	p := s.browser.open(t, s.at(node))
	p.visit("/")
	p.write("Your token", token)
	p.press("Sign in")
	p.says("Sign out")
	return p
}

// mostPages is how many kinds of pages a console may have.
const mostPages = 60

// everyPage follows all links of the console, with every scope. No page leads to one that fails.
func (s *site) everyPage(t *testing.T) {
	if _, err := s.admin.StartRotation(t.Context(), api.NewBulkRotation{Scope: api.RotationScope{Tenant: "acme"}, Drill: true, Reason: "exercise"}); err != nil {
		t.Fatal(err)
	}
	judged := map[string]bool{}
	for _, scope := range []string{"admin", "read", "tenant:acme", "signer", "backup", "edge"} {
		t.Run(scope, func(t *testing.T) {
			made, err := s.admin.AddToken(t.Context(), api.NewToken{Scope: scope, Note: "a test"})
			for err != nil && strings.Contains(err.Error(), "its secret was in that reply alone") { // which came too late
				made, err = s.admin.AddToken(t.Context(), api.NewToken{Scope: scope, Note: "a test"})
			}
			if err != nil {
				t.Fatal(err)
			}
			p := s.signIn(t, 1, string(made.Token))
			seen := map[string]bool{}
			next := append(p.links(), "/")
			if p.has("Domains") {
				next = append([]string{"/domains/send.acme.example"}, next...) // it has keys, whatever Initech does meanwhile
			}
			for ; len(next) > 0 && len(seen) < mostPages; next = next[1:] {
				kind := pageKind(next[0])
				if seen[kind] {
					continue
				}
				seen[kind] = true
				if status := p.visit(next[0]); status != http.StatusOK {
					t.Errorf("%s answers %d:\n%s", next[0], status, p.words())
				}
				if !judged[kind] {
					p.check()
				}
				judged[kind] = true
				next = append(next, p.links()...)
			}
			p.noted()
			t.Logf("%d kinds of pages", len(seen))
		})
	}
}

// one is what differs between pages of one kind: a domain, a number, an ID.
var one = regexp.MustCompile(`[^/?&=]*[.0-9][^/?&=]*|=[^&]*`)

func pageKind(path string) string { return one.ReplaceAllString(path, "*") }

// findTenant types a part of a tenant's name, in a browser that is in Japan.
func (s *site) findTenant(t *testing.T) {
	if _, err := s.admin.AddTenant(t.Context(), api.NewTenant{ID: "7731", Name: "Corner Bakery"}); err != nil {
		t.Fatal(err)
	}
	p := s.signIn(t, 2, s.token())
	call(p, emulation.SetTimezoneOverride, emulation.SetTimezoneOverrideParams{TimezoneID: "Asia/Tokyo"})
	p.visit("/new/domain")
	p.write("Tenant", "er bak")
	p.until("the tenant", `[...document.querySelectorAll("#tenant-list option")].map(o => o.value).join() === "7731"`)
	p.visit("/audit")
	p.says("Times are local (Asia/Tokyo)")
	p.noted()
}

// forgedForms sends forms that an operator never saw.
func (s *site) forgedForms(t *testing.T) {
	p := s.signIn(t, 2, s.token())
	p.visit("/new/tenant")
	eval[string](p, `document.querySelector("main [name=csrf]").value = "x"`)
	p.write("Id", "forged")
	p.enter()
	p.says("This form did not come from this page")

	elsewhere := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "text/html")
		fmt.Fprintf(w, `<form method="post" action="%s/new/tenant"><input name="id" value="forged"><button>A prize</button></form>`, s.at(2))
	}))
	defer elsewhere.Close()
	inTab(p, chromedp.Navigate(strings.Replace(elsewhere.URL, "127.0.0.1", "localhost", 1)))
	p.press("A prize")
	p.says("Sign in")
	if _, err := s.admin.Tenant(t.Context(), "forged"); !api.HasCode(err, api.CodeNotFound) {
		t.Errorf("the forged tenant: %v", err)
	}
}

// guesses tries wrong tokens. Nobody has to wait for that.
func (s *site) guesses(t *testing.T) {
	p := s.browser.open(t, s.at(3))
	p.visit("/login")
	for i := range 10 {
		p.write("Your token", "authd_wrong")
		if p.turn(p.enter); !strings.Contains(p.words(), "This token is not valid here") {
			t.Fatalf("after %d wrong tokens:\n%s", i+1, p.words())
		}
	}
}
