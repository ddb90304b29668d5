package e2e

import (
	"encoding/json"
	"errors"
	"fmt"
	"html"
	"io"
	"maps"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/api"
)

// moment is something that happens to a platform that sends through Amazon SES, and what is true then. All views must say it.
type moment struct {
	what   string
	play   func(a *atSES)
	mail   map[string]answer // by domain
	health string            // a part of what authd status says of mail vendors; empty: all is well
	again  bool              // SES gave up on a domain. So it needs the key again that it has
}

// answer is whether a domain's mail can be sent. A problem has a code, and says what is wrong.
type answer struct{ state, code, says string }

const first, second = "first.example", "second.example"

// moments happen one after the other.
var moments = []moment{
	{
		"nobody has started a connector", func(a *atSES) { a.customer(first) },
		map[string]answer{first: {api.MailFailed, "no_connector", "no connector has reported"}},
		"no connector", false,
	},
	{
		"SES signs", func(a *atSES) { a.connector("ses") },
		map[string]answer{first: {api.MailReady, "", "ses signs for first.example"}},
		"", false,
	},
	{
		"a second connector works for the same account", func(a *atSES) { a.connector("ses-2") },
		map[string]answer{first: {api.MailReady, "", "signs for first.example"}},
		"", false,
	},
	{
		"both connectors have been off for ten minutes", func(a *atSES) {
			stop(a.connectors["ses"])
			stop(a.connectors["ses-2"])
			a.passes(10 * time.Minute)
		},
		map[string]answer{first: {api.MailUnknown, "connector_silent", "Nobody knows whether it still does"}},
		"silent since", false,
	},
	{
		"one connector is gone for good, and the other one lost its disk", func(a *atSES) {
			a.must("signer", "forget", "ses-2")
			a.forgets("ses")
			a.connector("ses")
		},
		map[string]answer{first: {api.MailReady, "", "ses signs for first.example"}},
		"", false,
	},
	{
		"the access key expired, and there is a new customer", func(a *atSES) {
			a.sesIs(`{"expired": true}`)
			a.customer(second)
		},
		map[string]answer{first: {api.MailReady, "", "ses signs"}, second: {api.MailFailed, "vendor_account", "refuses the access key"}},
		"refuses the access key", false,
	},
	{
		"there is a new access key", func(a *atSES) { a.sesIs(`{"expired": false}`) },
		map[string]answer{first: {api.MailReady, "", "ses signs"}, second: {api.MailReady, "", "ses signs"}},
		"", false,
	},
	{
		"Amazon suspended the account", func(a *atSES) {
			a.sesIs(`{"sending": false, "enforcement": "SHUTDOWN"}`)
			a.connector("ses") // it asks when it starts, and then every five minutes
		},
		map[string]answer{first: {api.MailFailed, "vendor_account", "suspended the account"}, second: {api.MailFailed, "vendor_account", "suspended the account"}},
		"suspended the account", false,
	},
	{
		"the account may send again, and SES does not find one domain's key", func(a *atSES) {
			a.sesIs(`{"sending": true, "enforcement": "HEALTHY", "force": {"second.example": "FAILED"}}`)
			a.sesHas(second, `{"status": "FAILED", "verified": false}`)
			a.connector("ses")
		},
		map[string]answer{first: {api.MailReady, "", "ses signs"}, second: {api.MailFailed, "vendor_failed", "SES says FAILED"}},
		"", true,
	},
	{
		"one customer's records have been away for four days", func(a *atSES) {
			a.loses(first)
			a.passes(4 * 24 * time.Hour)
			a.check(first)
			a.sesGaveUp(first)
		},
		map[string]answer{first: {api.MailFailed, "record_missing", "_domainkey"}, second: {api.MailFailed, "vendor_failed", "SES says FAILED"}},
		"", false,
	},
	{
		"the records are back", func(a *atSES) {
			a.provider("all", url.Values{"domain": {first}})
			a.check(first)
		},
		map[string]answer{first: {api.MailReady, "", "ses signs"}},
		"", true,
	},
}

// TestAllViewsSayTheSameAtSES plays what happens to platforms at Amazon SES, against a stand-in that checks each call with Amazon's
// own description. At each moment, the API, "authd check", the set-up page, the console, the metrics and /ready must agree.
func TestAllViewsSayTheSameAtSES(t *testing.T) {
	longAlone(t)
	a := startAtSES(t)
	for _, m := range moments {
		began, before := time.Now(), a.sesHadKeys()
		m.play(a)
		for _, domain := range slices.Sorted(maps.Keys(m.mail)) {
			a.agreed(&m, domain)
		}
		a.until(m.what+": the list of what is wrong", func() error { return a.healthy(&m) })
		if got := a.sesHadKeys() - before; got > 0 && !m.again {
			t.Errorf("%s: SES got %d keys that it had already, and signs nothing while it looks for their records", m.what, got)
		}
		t.Logf("%5.1f s: %s", time.Since(began).Seconds(), m.what)
	}
}

// agreed waits until the API gives the true answer. Then every other view of the domain must give it too.
func (a *atSES) agreed(m *moment, domain string) {
	a.Helper()
	want := m.mail[domain]
	a.until(m.what+": "+domain, func() error {
		before, err := a.admin.Domain(a.Context(), domain)
		if err != nil {
			return err
		}
		if err := want.is(before.Mail.State, before.Mail.Problem, before.Mail.Message); err != nil {
			return err
		}
		wrong := errors.Join(a.explained(domain, want), a.shownToCustomer(domain, want), a.shownToStaff(&before))
		after, err := a.admin.Domain(a.Context(), domain)
		if err != nil {
			return err
		}
		if err := want.is(after.Mail.State, after.Mail.Problem, after.Mail.Message); err != nil {
			return err // the answer changed while the others were asked
		}
		if wrong != nil {
			a.Errorf("%s: the API says of %s that it is %s. Others say something else: %v", m.what, domain, want.state, wrong)
		}
		return nil
	})
}

// is compares an answer with the true one.
func (want answer) is(state string, problem *api.Diagnosis, says string) error {
	code := ""
	if problem != nil {
		code, says = problem.Code, problem.Message
	}
	if state != want.state || code != want.code || !strings.Contains(says, want.says) {
		return fmt.Errorf("%s %s: %q, and not %s %s: %q", state, code, says, want.state, want.code, want.says)
	}
	return nil
}

// explained is what "authd check" says.
func (a *atSES) explained(domain string, want answer) error {
	text, err := a.command("check", "--output", "json", "hello@"+domain)
	var said api.Explanation
	if wrong := json.Unmarshal([]byte(text), &said); wrong != nil {
		return errors.Join(wrong, err)
	}
	if (err == nil) != (want.state == api.MailReady) {
		return fmt.Errorf("authd check ends with %v", err)
	}
	says := want.says
	for _, step := range said.Steps {
		if step.Step == "sender" && step.OK {
			says = step.Message
		}
	}
	if err := want.is(said.State, said.Problem, says); err != nil {
		return fmt.Errorf("authd check: %w", err)
	}
	return nil
}

// shownToCustomer is what the set-up page says, as data and in a browser. Customers learn nothing of mail vendors.
func (a *atSES) shownToCustomer(domain string, want answer) error {
	page, err := a.links[domain].Setup(a.Context())
	if err != nil {
		return err
	}
	ready, todo := want.state == api.MailReady, want.code == "record_missing"
	if page.CanSend != ready || page.Domain.SetupDone == todo {
		return fmt.Errorf("the set-up page has sends: %v, done: %v", page.CanSend, page.Domain.SetupDone)
	}
	text, err := read(http.DefaultClient.Get(a.at(1) + "/s/" + a.secrets[domain]))
	if err != nil {
		return err
	}
	if promises := strings.Contains(text, "can send mail as"); promises != ready || strings.Contains(text, "All set.") == todo || strings.Contains(text, "Amazon") {
		return fmt.Errorf("the set-up page reads %s", text)
	}
	return nil
}

// shownToStaff is what the console says of a domain.
func (a *atSES) shownToStaff(d *api.Domain) error {
	jar, err := cookiejar.New(nil)
	if err != nil {
		return err
	}
	browser := &http.Client{Jar: jar}
	text, err := read(browser.PostForm(a.at(1)+"/login", url.Values{"token": {a.token()}, "next": {"/domains/" + d.ID}}))
	if err != nil {
		return err
	}
	says, fine := "", strings.Contains(text, "</h1> <p>Live ")
	if d.Mail.Problem != nil {
		says = d.Mail.Problem.Message
	}
	for _, part := range utcTimes.Split(says, -1) { // the console has times in the browser's zone
		if fine != d.Mail.Ready() || !strings.Contains(text, part) {
			return fmt.Errorf("the console lacks %q: %s", part, text)
		}
	}
	return nil
}

var utcTimes = regexp.MustCompile(`\d{4}-\d\d-\d\dT[\d:]+Z`)

var (
	tags  = regexp.MustCompile(`(?s)<(script|style).*?</(script|style)>|</?(b|strong|em|code|span|bdi|wbr|a)\b[^>]*>`)
	space = regexp.MustCompile(`\s+`)
)

// read is the text of a page, with the tags that stand between words.
func read(reply *http.Response, err error) (string, error) {
	if err != nil {
		return "", err
	}
	defer reply.Body.Close()
	body, err := io.ReadAll(reply.Body)
	if err == nil && reply.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s: %s", reply.Status, body)
	}
	return space.ReplaceAllString(html.UnescapeString(tags.ReplaceAllString(string(body), "")), " "), err
}

// healthy is what the list of what is wrong says of mail vendors.
func (a *atSES) healthy(m *moment) error {
	list, err := a.admin.Issues(a.Context())
	if err != nil {
		return err
	}
	said := vendorTroubles(list)
	if (said == "") != (m.health == "") || !strings.Contains(said, m.health) {
		return fmt.Errorf("/v1/wrong says %q, without %q", said, m.health)
	}
	return nil
}

// vendorTroubles is what the list has of mail vendors.
func vendorTroubles(list api.IssueList) (said string) {
	for _, w := range list.Items {
		if slices.Contains([]string{"no_connector", "connector_silent", "vendor_account"}, w.Code) {
			said += w.Message + "\n"
		}
	}
	return said
}
