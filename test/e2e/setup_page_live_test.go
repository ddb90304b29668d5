//go:build integration

package e2e

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/miekg/dns"

	"authd/api"
	"authd/internal/apiserver"
	"authd/internal/apiserver/servertest"
	"authd/internal/dnscheck"
	"authd/internal/dnscheck/dnsprobe"
	"authd/internal/web/setuppage"
	"authd/internal/web/webui"
	"authd/state"
	"authd/test/testnet"
)

// A quietCustomer is the owner of boots.example, whose DNS provider tells authd nothing, unlike that
// of the demo. Edits become known only through scheduled checks, which the test runs in simulated time.
type quietCustomer struct {
	*testing.T
	origin, link string
	prober       *dnsprobe.Prober

	mu        sync.Mutex // guards the fields below, because an open page sends requests at any time
	env       *servertest.Env
	domain    api.Domain
	values    []string // in the customer's DNS, for each required record; "" if it is missing
	dmarc     string
	others    []string // further records, in zone file format
	isSilent  bool     // the customer's name server does not answer
	isOffline bool
}

// newQuietCustomer returns a customer whose setup is finished.
func newQuietCustomer(t *testing.T, mode api.DomainMode) *quietCustomer {
	c := &quietCustomer{T: t, dmarc: "v=DMARC1; p=none"}
	var err error
	c.prober, err = dnsprobe.New(dnsprobe.Config{
		Resolvers:       []netip.AddrPort{netip.MustParseAddrPort("192.0.2.100:53")},
		Exchange:        c.exchange,
		AllowedNetworks: []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")},
		Stub: dnsprobe.Stub{
			Parent:  servertest.MustName("example"),
			Server:  servertest.MustName("ns.host.example"),
			Address: netip.MustParseAddrPort("192.0.2.63:53"),
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	c.env = servertest.New(t, func(config *apiserver.Config) { config.CustomerDNS = c.prober })
	c.env.SetDNSVerification(true)
	c.domain = servertest.Decode[api.AddDomainResult](t, c.env.MustDo(http.StatusCreated, "POST", "/v1/domains",
		fmt.Sprintf(`{"tenant":"acme","from":"boots.example","mode":%q}`, mode))).Domain
	c.link = "/s/" + c.env.AddSetupLink(c.domain.ID)
	for _, r := range c.domain.Records {
		c.values = append(c.values, r.Value)
	}
	c.checkAfter(time.Minute)
	c.checkAfter(2 * time.Hour)

	site, err := setuppage.New(webui.Config{
		APITransport: c.env.Handler.InProcessTransport,
		Appearance:   c.env.Handler.Appearance,
		Logger:       slog.New(slog.DiscardHandler),
		Catalog:      c.env.Handler.Catalog(),
		Now:          func() time.Time { return c.env.Now },
	})
	if err != nil {
		t.Fatal(err)
	}
	pages, err := webui.NewHandler(slog.New(slog.DiscardHandler), site)
	if err != nil {
		t.Fatal(err)
	}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		c.mu.Lock()
		defer c.mu.Unlock()
		if c.isOffline {
			panic(http.ErrAbortHandler)
		}
		pages.ServeHTTP(w, r)
	}))
	t.Cleanup(server.Close)
	c.origin = server.URL
	return c
}

// exchange answers for the customer's name server and for the resolver. Whatever causes a check
// holds c.mu.
func (c *quietCustomer) exchange(_ context.Context, proto string, query *dns.Msg, _ netip.AddrPort) (*dns.Msg, error) {
	if c.isSilent && dns.IsSubDomain("boots.example.", query.Question[0].Name) {
		return nil, os.ErrDeadlineExceeded
	}
	records := []string{
		". SOA a.root. h.root. 1 3600 600 86400 60",
		"boots.example. SOA ns.host.example. h.host.example. 1 3600 600 86400 60",
		"boots.example. NS ns.host.example.",
		"boots.example. MX 10 mail.boots.example.",
		fmt.Sprintf("_dmarc.boots.example. TXT %q", c.dmarc),
	}
	for i, value := range c.values {
		if r := c.domain.Records[i]; value != "" {
			records = append(records, r.Name+". "+r.Type+" "+value)
		}
	}
	records = append(records, c.others...)
	m := new(dns.Msg).SetReply(query)
	testnet.AuthoritativeHandler(records...)(m, query.Question[0], proto == "tcp")
	m.RecursionAvailable = true
	return m, nil
}

func (c *quietCustomer) do(f func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f()
}

// checkAfter lets d pass, and runs a scheduled check, whose failures need a confirmation.
func (c *quietCustomer) checkAfter(d time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.env.AdvanceTime(d)
	stored := c.env.StoredDomain(c.domain.ID)
	seen, err := dnscheck.Check(c.Context(), c.prober, c.env.State(), stored, state.ID{})
	if err != nil {
		c.Fatal(err)
	}
	seen.MayConfirm = true
	c.env.MustApply(state.NewDNSCheck(stored, seen))
	c.env.DNSCheckedAt = c.env.ClusterTime
	c.env.RunKeyJobs()
}

// mailVerifies reports whether the sender request approves mail, and whether the customer's DNS lets
// receivers accept it. The latter does not depend on any check.
func (c *quietCustomer) mailVerifies() (isApproved, isAccepted bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	active := c.env.SelectorsByStage(c.domain.ID)[api.KeyActive]
	for i, r := range c.domain.Records {
		selector, _, _ := strings.Cut(r.Name, ".")
		leadsToKey := r.Purpose == api.PurposeDelegation || slices.Contains(active, selector)
		isAccepted = isAccepted || leadsToKey && c.values[i] == r.Value
	}
	isAligned := c.domain.Name == "boots.example" || !strings.Contains(c.dmarc, "adkim=s")
	return c.env.GetSender("admin", "acme", "boots.example").Action == api.ActionSend, isAccepted && isAligned
}

func promisesMail(text string) bool {
	return strings.Contains(text, "All set") || strings.Contains(text, "can send your mail") ||
		strings.Contains(text, "can send mail as")
}

// pageContentJS evaluates to the page without what depends on its reader or on the browser's clock.
const pageContentJS = `(() => {
	const body = document.body.cloneNode(true);
	for (const e of body.querySelectorAll("time, .status-message")) e.textContent = "";
	return document.title + "\n" + [...body.querySelectorAll("*")].map(e => {
		const attributes = [...e.attributes].filter(a => !["open", "tabindex"].includes(a.name) && !e.matches(".status-message"));
		const text = [...e.childNodes].filter(n => n.nodeType === Node.TEXT_NODE).map(n => n.data).join("");
		return [e.nodeName, ...attributes.map(a => a.name + "=" + a.value).sort(), text].join(" ");
	}).join("\n");
})()`

func TestSetupPageFollowsUnannouncedEdits(t *testing.T) {
	markLongParallel(t)
	b := startChromium(t)
	t.Run("random CNAMEs", func(t *testing.T) { newQuietCustomer(t, api.ModeCNAME).editAtRandom(b) })
	t.Run("random NS", func(t *testing.T) { newQuietCustomer(t, api.ModeDelegated).editAtRandom(b) })
	t.Run("deleted key", func(t *testing.T) { newQuietCustomer(t, api.ModeCNAME).deleteSigningKey(b) })
	t.Run("deleted NS", func(t *testing.T) { newQuietCustomer(t, api.ModeDelegated).deleteNS(b) })
	t.Run("replaced NS", func(t *testing.T) { newQuietCustomer(t, api.ModeDelegated).replaceNS(b) })
	t.Run("silent name server", func(t *testing.T) { newQuietCustomer(t, api.ModeCNAME).stopNameServer(b) })
	t.Run("errors in a frame", func(t *testing.T) { newQuietCustomer(t, api.ModeCNAME).loseLinkInFrame(b) })
	t.Run("controls", func(t *testing.T) { newQuietCustomer(t, api.ModeCNAME).useControls(b) })
	t.Run("suspension", func(t *testing.T) { newQuietCustomer(t, api.ModeCNAME).awaitEndOfSuspension(b) })
	t.Run("forgotten tab", func(t *testing.T) { newQuietCustomer(t, api.ModeCNAME).forgetTab(b) })
}

// editAtRandom compares an open page with a fresh one, and with the fate of mail, after each check.
func (c *quietCustomer) editAtRandom(b *chromium) {
	live, fresh := b.newPage(c.T, c.origin), b.newPage(c.T, c.origin)
	live.navigate(c.link)
	random := rand.New(rand.NewPCG(1, 2))
	numPromises, numInDoubt := 0, 0
	for step := range 25 {
		c.do(func() {
			switch i := random.IntN(len(c.values)); random.IntN(7) {
			case 0, 1:
				c.values[i] = ""
			case 2:
				c.values[i] = "x" + c.domain.Records[i].Value
			case 3:
				c.values[i] = c.domain.Records[i].Value
			case 4:
				c.dmarc = "v=DMARC1; p=reject; adkim=s"
			default:
				c.dmarc = "v=DMARC1; p=none"
				for i, r := range c.domain.Records {
					c.values[i] = r.Value
				}
			}
		})
		c.checkAfter([]time.Duration{time.Minute, 10 * time.Minute, 2 * time.Hour}[random.IntN(3)])
		evalJS[bool](live, `refresh().then(() => true)`)
		fresh.navigate(c.link)
		if got, want := evalJS[string](live, pageContentJS), evalJS[string](fresh, pageContentJS); got != want {
			c.Fatalf("step %d: the open page is\n%s\n\nbut a fresh one is\n%s", step, got, want)
		}
		text := live.visibleText()
		isApproved, isAccepted := c.mailVerifies()
		if promisesMail(text) {
			numPromises++
			if !isApproved || !isAccepted {
				c.Errorf("step %d: mail is approved: %t, accepted: %t, but the page says:\n%s", step, isApproved, isAccepted, text)
			}
		}
		if isApproved && !isAccepted {
			numInDoubt++
		}
	}
	if numPromises == 0 || numInDoubt == 0 {
		c.Errorf("%d pages promised mail, and %d failures awaited a second check; want some of each", numPromises, numInDoubt)
	}
	live.checkRecordedDefects()
}

func (c *quietCustomer) deleteSigningKey(b *chromium) {
	p := b.newPage(c.T, c.origin)
	c.do(func() { c.values[0] = "" })
	p.navigate(c.link)
	p.waitForText("All set", "Last checked:", " ago", "Check now")
	p.checkDefects()
	c.do(func() {
		if len(c.env.RequestedDNSChecks) == 0 {
			c.Error("opening the page requested no check")
		}
	})
	c.checkAfter(time.Minute)
	p.waitForText("Not all records are there", "Please add what is missing", "Not there yet") // without a reload
	if isApproved, _ := c.mailVerifies(); !isApproved || promisesMail(p.visibleText()) {
		c.Errorf("mail is approved: %t; want that, but no promise before the second check:\n%s", isApproved, p.visibleText())
	}
	p.checkDefects()
	p.setViewport(phoneViewportWidth, false)
	p.waitForText(strings.TrimSuffix(c.domain.Records[1].Value, ".")) // of a record that was found
	p.setViewport(1280, false)

	p.click("How to add the records")
	c.do(func() { c.isOffline = true })
	p.click("Check now")
	p.waitForText("We cannot update this page now", "Not there yet", "Correct records: 4 of 5")
	p.checkDefects()
	c.do(func() { c.isOffline = false })
	p.click("Check now")
	p.waitForJS("the end of the notice", `document.querySelector("[data-offline]").hidden`)
	p.waitForText("Add each record that is not there yet") // the steps stay open

	c.do(func() { c.env.AdvanceTime(31 * 24 * time.Hour) })
	p.navigate(c.link)
	p.waitForText("This link has expired", "cannot tell you whether they are right")
}

func (c *quietCustomer) deleteNS(b *chromium) {
	p := b.newPage(c.T, c.origin)
	c.do(func() { c.values[1] = "" })
	c.checkAfter(time.Minute)
	p.navigate(c.link + "/back") // from one-click setup
	p.waitForText("On its way")
	c.checkAfter(10 * time.Minute)
	p.navigate(evalJS[string](p, `location.pathname + location.search`))
	p.waitForText("Not there yet", "How to add the records")

	p.setViewport(phoneViewportWidth, false)
	p.waitForText("Found", strings.TrimSuffix(c.domain.Records[0].Value, "."))
}

// replaceNS puts other records in place of a finished delegation.
func (c *quietCustomer) replaceNS(b *chromium) {
	p := b.newPage(c.T, c.origin)
	for _, record := range []string{"MX 10 mail.boots.example.", `TXT "v=spf1 -all"`} {
		c.do(func() {
			clear(c.values)
			c.others = []string{c.domain.Name + ". " + record}
		})
		c.checkAfter(time.Minute)
		c.checkAfter(2 * time.Hour)
		if isApproved, _ := c.mailVerifies(); isApproved {
			c.Fatalf("with %s, mail is still approved", record)
		}
		want := []string{"cannot send mail as boots.example", "DNS has " + record, "in place of our NS records"}
		for _, r := range c.domain.Records {
			want = append(want, strings.TrimSuffix(r.Value, "."))
		}
		for _, path := range []string{"/steps.txt", "/steps.txt?format=zone", "/steps.txt?format=route53", ""} {
			p.navigate(c.link + path)
			text := p.visibleText()
			isMissing := func(phrase string) bool { return !strings.Contains(text, phrase) }
			if slices.ContainsFunc(want, isMissing) || strings.Contains(text, "another name") {
				c.Errorf("%q lacks one of %q, or offers another name:\n%s", path, want, text)
			}
		}
		p.takeRecordedDefects() // the browser's own viewer for text has inline styles
		p.checkDefects()
	}
}

func (c *quietCustomer) stopNameServer(b *chromium) {
	c.do(func() { c.isSilent = true })
	c.checkAfter(time.Minute)
	c.checkAfter(2 * time.Hour)
	p := b.newPage(c.T, c.origin)
	p.navigate(c.link)
	if text := p.visibleText(); !strings.Contains(text, "Ask your DNS provider to repair them") ||
		strings.Count(text, "Found earlier") != len(c.values) {
		c.Errorf("the page does not say what to do, or presents old results as current:\n%s", text)
	}
	p.checkDefects()
}

// pollsAfterJS lets some minutes pass in the browser, finishes one update, and evaluates to whether
// that has set a timer for the next one.
const pollsAfterJS = `(async () => {
	const now = Date.now;
	Date.now = () => now() + %d * 60000;
	await refresh();
	const before = refreshTimer;
	scheduleRefresh();
	return refreshTimer !== before;
})()`

func (c *quietCustomer) forgetTab(b *chromium) {
	p := b.newPage(c.T, c.origin)
	p.navigate(c.link)
	p.waitForText("All set")
	pollsAfter := func(minutes int) bool { return evalJS[bool](p, fmt.Sprintf(pollsAfterJS, minutes)) }
	for _, event := range []string{"focus", "pointermove", "keydown"} {
		if !pollsAfter(1) {
			c.Error("the page does not poll a minute after its use")
		}
		if pollsAfter(10) {
			c.Error("the page still polls ten minutes after its use")
		}
		evalJS[bool](p, fmt.Sprintf(`dispatchEvent(new Event(%q))`, event))
	}

	pollsAfter(10)
	evalJS[bool](p, `Date.now = (now => () => now() + 3 * 3600000)(Date.now), true`)
	p.waitForText("All set", "Last checked:", "3 hours ago")
	c.do(func() { c.values[0] = "" })
	c.checkAfter(time.Minute)
	evalJS[bool](p, `dispatchEvent(new Event("focus"))`)
	p.waitForText("Not all records are there")
	if !pollsAfter(60) {
		c.Error("an unfinished page has stopped polling")
	}
}

// useControls uses a Copy button, the language menu, and a check that fails twice.
func (c *quietCustomer) useControls(b *chromium) {
	p := b.newPage(c.T, c.origin)
	p.setViewport(phoneViewportWidth, true)
	p.navigate(c.link)
	evalJS[bool](p, `(new MutationObserver(() => queueMicrotask(() => {
		const message = document.querySelector(".status-message"), box = message.getBoundingClientRect();
		if (!message.textContent.startsWith("Copied")) return;
		const isInside = box.left >= 0 && box.right <= innerWidth;
		window.distance = isInside ? Math.abs(document.activeElement.getBoundingClientRect().top - box.bottom) : 1000;
	})).observe(document.querySelector(".status-message"), {childList: true}), true)`)
	p.click("Copy the value of record 1")
	p.waitForJS("the message at the button", `window.distance < 20`)

	const isOpenJS = `document.querySelector(".languages").open`
	p.click("English")
	p.waitForJS("the open menu", isOpenJS)
	p.click("If you ever want to undo it")
	p.waitForJS("the closed menu", "!"+isOpenJS)

	c.do(func() { c.isOffline = true })
	evalJS[bool](p, `(check.requestSubmit(), check.requestSubmit(), true)`)
	p.waitForText("We cannot update this page now")
	p.waitForJS("the end of the check", `!document.querySelector(".busy")`)
}

func (c *quietCustomer) awaitEndOfSuspension(b *chromium) {
	suspend := func(value string) {
		c.do(func() { c.env.MustDo(http.StatusOK, "PATCH", "/v1/tenants/acme", `{"suspended":`+value+`}`) })
	}
	p := b.newPage(c.T, c.origin)
	suspend("true")
	p.navigate(c.link)
	p.waitForText("There is nothing to set up now")
	suspend("false")
	p.waitForText("All set") // without a reload
}
