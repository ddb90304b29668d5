package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"mime/quotedprintable"
	"net/http"
	"net/http/httptest"
	"net/mail"
	"net/url"
	"path"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"authd/api"
)

// A fixture runs a helpdesk with one customer in simulated time. It plays three nodes and the mail
// server. The tests in test/integration/mail use real ones.
type fixture struct {
	*testing.T
	h               *helpdesk
	stop            func()
	dbFile          string
	tenant, account string

	mu        sync.Mutex // guards the fields below
	nodes     []string   // for each node: "hang", "fail", or an action and its optional age
	tenants   int        // the number of requests to add one
	suspended bool
	mail      []sentMail
}

type sentMail struct {
	mail.Header
	returnPath, body string
}

func runFixture(t *testing.T, test func(*fixture)) {
	synctest.Test(t, func(t *testing.T) {
		f := &fixture{T: t, dbFile: filepath.Join(t.TempDir(), "db"), stop: func() {}}
		f.setNodes("send")
		f.restart()
		f.h.db.NoSync = true
		defer func() { f.stop() }()
		f.account = f.post(f.signUp("Wönka, Inc.", "help@wonka.example"), 303).Header().Get("Location")
		f.tenant, _, _ = strings.Cut(path.Base(f.account), ".")
		test(f)
	})
}

// signUp returns the link that is mailed to address.
func (f *fixture) signUp(name, address string) string {
	f.Helper()
	f.post("/", 200, "name", name, "address", address)
	return regexp.MustCompile(`http\S+`).FindString(f.takeMail(1)[0].body)
}

func (f *fixture) restart() {
	f.stop()
	ctx, cancel := context.WithCancel(f.Context())
	f.h = &helpdesk{ctx: ctx, relay: f.relay, config: config{
		dbFile:        f.dbFile,
		baseURL:       "http://helpdesk.example",
		bounceDomain:  "bounce.helpdesk.example",
		ownTenant:     "platform",
		ownAddress:    "hello@helpdesk.example",
		nodes:         "http://0.test,http://1.test,http://2.test",
		webhookSecret: "whsec_c2VjcmV0",
	}}
	if err := f.h.start(f); err != nil {
		f.Fatal(err)
	}
	f.stop = func() {
		cancel()
		f.h.jobs.Wait()
		time.Sleep(4 * nodeTimeout) // background requests end
		f.h.db.Close()
	}
}

// setNodes sets the replies of the nodes. The last one applies to all remaining nodes.
func (f *fixture) setNodes(replies ...string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.nodes = replies
}

func (f *fixture) RoundTrip(r *http.Request) (*http.Response, error) {
	f.mu.Lock()
	action, age, _ := strings.Cut(f.nodes[min(int(r.URL.Host[0]-'0'), len(f.nodes)-1)], " ")
	f.mu.Unlock()
	w := httptest.NewRecorder()
	switch {
	case action == "hang":
		<-r.Context().Done()
		return nil, r.Context().Err()
	case action == "fail":
		w.WriteHeader(http.StatusTooManyRequests)
	case r.URL.Path == "/v1/tenants":
		f.tenants++
	case r.Method == "PATCH":
		body, _ := io.ReadAll(r.Body)
		f.suspended = bytes.Contains(body, []byte(`"suspended":true`))
	case r.URL.Path == "/v1/domains" && r.FormValue("needs_repair") == "true":
		fmt.Fprintf(w, `{"items": [{"tenant": %q, "needs_repair": true}]}`, f.tenant)
	case r.Method == "GET":
		control := "private, max-age=60"
		if action == "send" || action == "fallback" {
			control += ", stale-while-revalidate=3600, stale-if-error=86400"
		}
		w.Header().Set("Cache-Control", control)
		w.Header().Set("Vary", "Authorization")
		w.Header().Set("Age", "0"+age)
		w.Header().Set("Date", time.Now().Add(day).UTC().Format(http.TimeFormat))
		fmt.Fprintf(w, `{"action": %q, "fallback_address": "via@notify.example", "problem": {}}`, action)
	}
	return w.Result(), nil
}

func (f *fixture) relay(from, _ string, text []byte) error {
	m, err := mail.ReadMessage(bytes.NewReader(text))
	if err != nil {
		return err
	}
	body, err := io.ReadAll(quotedprintable.NewReader(m.Body))
	f.mu.Lock()
	defer f.mu.Unlock()
	f.mail = append(f.mail, sentMail{m.Header, from, string(body)})
	return err
}

// takeMail returns the mail sent since the last call. It lets no time pass.
func (f *fixture) takeMail(want int) []sentMail {
	f.Helper()
	synctest.Wait()
	f.mu.Lock()
	defer f.mu.Unlock()
	got := f.mail
	f.mail = nil
	if len(got) != want {
		f.Fatalf("sent %d messages, want %d: %v", len(got), want, got)
	}
	return got
}

func (f *fixture) serve(r *http.Request, want int) *httptest.ResponseRecorder {
	f.Helper()
	w := httptest.NewRecorder()
	f.h.handler().ServeHTTP(w, r)
	if w.Code != want {
		f.Fatalf("%s %s = %d %s, want %d", r.Method, r.URL, w.Code, w.Body, want)
	}
	return w
}

func (f *fixture) post(target string, want int, pairs ...string) *httptest.ResponseRecorder {
	f.Helper()
	form := url.Values{}
	for i := 0; i < len(pairs); i += 2 {
		form.Set(pairs[i], pairs[i+1])
	}
	r := httptest.NewRequest("POST", target, strings.NewReader(form.Encode()))
	r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	return f.serve(r, want)
}

// send queues a message, and checks how many are sent without any delay.
func (f *fixture) send(to string, want int) []sentMail {
	f.Helper()
	f.post(f.account, 303, "to", to, "subject", "Hello")
	return f.takeMail(want)
}

func (f *fixture) wantPage(target string, texts ...string) {
	f.Helper()
	synctest.Wait()
	page := f.serve(httptest.NewRequest("GET", target, nil), 200).Body.String()
	for _, text := range texts {
		if !strings.Contains(page, text) {
			f.Fatalf("page lacks %q:\n%s", text, page)
		}
	}
}

func (f *fixture) report(to, text string) {
	f.Helper()
	s := &mxSession{h: f.h}
	if s.Rcpt(to, nil) != nil {
		return
	}
	if err := s.Data(strings.NewReader(text)); err != nil {
		f.Fatal(err)
	}
}

var bounceReport = fmt.Sprintf(reportFormat, "delivery-status",
	"Reporting-MTA: dns; a.example\n\nFinal-Recipient: rfc822; victim@a.example\nAction: failed\nStatus: 5.1.1", "")

func complaintReport(token string) string {
	return fmt.Sprintf(reportFormat, "feedback-report", "Feedback-Type: abuse", tokenHeader+": "+token)
}

func TestOnlyMailedLinkLeadsToAccount(t *testing.T) {
	runFixture(t, func(f *fixture) {
		response := f.post("/", 200, "name", "Stranger", "address", "help@globex.example")
		m := f.takeMail(1)[0]
		link := regexp.MustCompile(`http\S+`).FindString(m.body)
		id, _, _ := strings.Cut(path.Base(link), ".")
		if seen := fmt.Sprint(response.Header(), response.Body); strings.Contains(seen, id) {
			f.Errorf("the response to the form names the account: %s", seen)
		}
		if strings.Contains(fmt.Sprint(m), "Stranger") {
			f.Errorf("the mail has text from the form: %v", m)
		}
		f.wantPage(link, "Yes, confirm") // as a virus scanner does
		if f.tenants != 1 {
			f.Errorf("%d tenants before the confirmation, want only the fixture's", f.tenants)
		}
		f.restart()
		account := f.post(link, 303).Header().Get("Location")
		f.post(account, 303, "to", "a@a.example", "subject", "Hello")
		f.takeMail(1)
		f.wantPage(f.post(link, 303).Header().Get("Location"), "Stranger", "1 sent")
		for _, wait := range []time.Duration{signUpLifetime + time.Second, time.Hour} { // expired, and deleted
			time.Sleep(wait)
			f.post(link, 422)
		}
		f.wantPage(account, "1 sent")
	})
}

func TestFallback(t *testing.T) {
	runFixture(t, func(f *fixture) {
		f.setNodes("fallback")
		m := f.send("a@a.example", 1)[0]
		for field, want := range map[string]mail.Address{
			"From":     {Name: "Wönka, Inc. via Helpdesk", Address: "via@notify.example"},
			"Reply-To": {Name: "Wönka, Inc.", Address: "help@wonka.example"},
		} {
			if got, err := mail.ParseAddress(m.Get(field)); err != nil || *got != want {
				f.Errorf("%s = %v, %v, want %v", field, got, err, want)
			}
		}
	})
}

func TestOutageDelaysNoMailForADay(t *testing.T) {
	for _, fault := range []string{"hang", "fail"} {
		runFixture(t, func(f *fixture) {
			f.send("a@a.example", 1)
			f.setNodes(fault)
			f.restart()
			for range 47 {
				time.Sleep(30 * time.Minute)
				f.send("a@a.example", 1)
			}
			time.Sleep(time.Hour)
			f.send("a@a.example", 0)
			time.Sleep(time.Minute)
			f.takeMail(0)
			f.setNodes(fault, "send")
			time.Sleep(3 * time.Minute)
			f.takeMail(1)
		})
	}
}

func TestLostQuorumDelaysNoMail(t *testing.T) {
	runFixture(t, func(f *fixture) {
		f.send("a@a.example", 1)
		for lag := 30 * time.Minute; lag < 2*day; lag += 30 * time.Minute {
			time.Sleep(30 * time.Minute)
			f.setNodes("hang", fmt.Sprint("send ", lag.Seconds()), "hang")
			f.send("a@a.example", 1)
		}
	})
}

// The page and the next message follow authd at once, and a late event revives nothing.
func TestEventsRefreshSender(t *testing.T) {
	runFixture(t, func(f *fixture) {
		for i, step := range []struct {
			action  string
			canSend bool
			from    string
		}{
			{"send", true, "help@wonka.example"},
			{"fallback", false, "our address"},
			{"fallback", true, "our address"}, // late
			{"send", true, "help@wonka.example"},
		} {
			f.setNodes(step.action)
			d := &api.Domain{Tenant: f.tenant, CanSend: step.canSend}
			event := api.WebhookMessage{Type: api.EventDomainUpdated, Data: api.WebhookData{Domain: d}}
			if err := f.h.handleEvent(f.Context(), fmt.Sprint(i), event); err != nil {
				f.Fatal(err)
			}
			f.wantPage(f.account, "comes from "+step.from)
		}
	})
}

func TestAnswersAreFollowed(t *testing.T) {
	runFixture(t, func(f *fixture) {
		f.setNodes("defer 100", "send 200") // the newest answer counts
		f.send("a@a.example", 0)
		f.setNodes("defer 100", "send")
		time.Sleep(3 * time.Minute)
		f.takeMail(1)
		f.setNodes("reject")
		f.send("a@a.example", 1) // stale, and revalidated
		f.send("a@a.example", 0)
		f.wantPage(f.account, "0 queued, 2 sent, 1 failed")
		f.setNodes("defer")
		time.Sleep(time.Minute)
		f.send("a@a.example", 0)
		f.wantPage(f.account, "1 queued")
		f.stop()
		time.Sleep(maxQueueTime)
		f.restart()
		f.wantPage(f.account, "0 queued, 2 sent, 2 failed")
	})
}

func TestHostileForms(t *testing.T) {
	runFixture(t, func(f *fixture) {
		for _, name := range []string{"", "A\r\nBcc: b", "ceo@bank.example", "=?utf-8?q?=40?=", "\u202eA"} {
			f.post("/", 422, "name", name, "address", "a@a.example")
		}
		for _, to := range []string{"a", "a@a.example\n", "a@a.example,b@b.example", "a%b@a.example", "a@../x"} {
			f.post("/", 422, "name", "A", "address", to)
			f.post(f.account, 422, "to", to, "subject", "Hello")
		}
		f.post("/", 422, "name", "A", "address", "Help+again@wonka.example")
		f.post(f.account, 422, "to", "a@a.example", "subject", "Hello\r\nBcc: b@b.example")
		f.post(f.account, 422, "to", "a@a.example", "subject", "Hello", "body", strings.Repeat("a", maxRequestSize))
		f.post(strings.Replace(f.account, "account", "confirm", 1), 404)
		f.post(strings.Replace(f.account, "account", "operator", 1), 404)
		f.post(strings.Replace(f.account, "account", "operator", 1)+"/lift", 404)
		f.post(strings.Replace(f.account, f.tenant, "platform", 1), 404)
		crossSite := httptest.NewRequest("POST", f.account, nil)
		crossSite.Header.Set("Sec-Fetch-Site", "cross-site")
		f.serve(crossSite, 403)
		f.takeMail(0)
	})
}

func TestWebhooks(t *testing.T) {
	runFixture(t, func(f *fixture) {
		signed := func(id string, event api.WebhookMessage) *http.Request {
			body, _ := json.Marshal(event)
			signature, _ := f.h.webhook.Sign(id, time.Now(), body)
			r := httptest.NewRequest("POST", "/webhook", bytes.NewReader(body))
			r.Header.Set("Webhook-Id", id)
			r.Header.Set("Webhook-Timestamp", fmt.Sprint(time.Now().Unix()))
			r.Header.Set("Webhook-Signature", signature)
			return r
		}
		changed := func(id, eventType string, needsRepair bool) *http.Request {
			d := &api.Domain{Tenant: f.tenant, Status: api.StatusNeedsCustomer, CanSend: true, NeedsRepair: needsRepair}
			return signed(id, api.WebhookMessage{Type: eventType, Data: api.WebhookData{Domain: d}})
		}
		check := func(r *http.Request, wantStatus, wantMail int) {
			f.Helper()
			f.serve(r, wantStatus)
			f.takeMail(wantMail)
		}
		const repair = api.EventDomainNeedsRepair
		old := changed("old", repair, true)
		time.Sleep(6 * time.Minute)
		check(old, 400, 0)
		forged := changed("forged", repair, false)
		forged.Body = changed("forged", repair, true).Body
		check(forged, 400, 0)
		for _, other := range api.EventTypes() {
			if other.Name != repair && other.Name != api.EventsMissed {
				check(changed(other.Name, other.Name, true), 200, 0)
				check(signed(other.Name, api.WebhookMessage{Type: other.Name}), 200, 0)
			}
		}
		check(signed("purged since", api.WebhookMessage{Type: repair}), 200, 0)
		check(changed("repaired since", repair, false), 200, 0)
		for _, wantMail := range []int{1, 0} { // authd may deliver an event twice
			check(changed("broken", repair, true), 200, wantMail)
			check(changed("worse", repair, true), 200, wantMail)
			check(signed(fmt.Sprint("missed ", wantMail), api.WebhookMessage{Type: api.EventsMissed}), 200, wantMail)
		}
	})
}

func TestForgedAndLateReportsChangeNothing(t *testing.T) {
	runFixture(t, func(f *fixture) {
		m := f.send("a@a.example", 1)[0]
		token := m.Get(tokenHeader)
		id, _, _ := strings.Cut(token, ".")
		for _, forged := range []string{"", id, id + "." + strings.Repeat("0", 32), f.h.db.token("account", id)} {
			f.report(forged+"@a.example", bounceReport)
			f.report("complaints@a.example", complaintReport(forged))
		}
		f.stop()
		time.Sleep(receiptLifetime)
		f.restart()
		time.Sleep(2 * time.Hour)
		f.report(m.returnPath, bounceReport)
		f.wantPage(f.account, "Bounces: 0", "Complaints: 0")
		f.send("a@a.example", 1)
	})
}

func TestRecipientCountsOnce(t *testing.T) {
	runFixture(t, func(f *fixture) {
		var received []sentMail
		for i := range 10 {
			received = append(received, f.send(fmt.Sprintf("mallory+%d@a.example", i), 1)...)
		}
		for _, m := range received {
			f.report(strings.ToUpper(m.returnPath), bounceReport)
			f.restart()
			f.report("complaints@a.example", complaintReport(m.Get(tokenHeader)))
			f.report(m.returnPath, bounceReport)
		}
		f.wantPage(f.account, "Bounces: 1 (10.0%)", "Complaints: 0")
		f.post(f.account, 422, "to", "Mallory+9@a.example", "subject", "Hello")
		f.send("victim@a.example", 1)        // whom the reports named
		f.signUp("M", "mallory+9@a.example") // another tenant's mail
	})
}

func TestSuspensionSurvivesOutageAndRestart(t *testing.T) {
	runFixture(t, func(f *fixture) {
		for i := range minReports {
			m := f.send(fmt.Sprintf("%d@a.example", i), 1)[0]
			f.setNodes("hang")
			f.report("complaints@a.example", complaintReport(m.Get(tokenHeader)))
		}
		f.takeMail(1) // the notice
		f.post(f.account, 422, "to", "a@a.example", "subject", "Hello")
		f.stop()
		f.setNodes("send")
		f.restart()
		operator := f.h.link("operator", "platform")
		f.wantPage(operator, "Complaints: 5 (100.0%)", "Resume")
		wasSuspended := f.suspended
		f.post(operator, 303, "tenant", f.tenant)
		if !wasSuspended || f.suspended {
			f.Errorf("suspended in authd = %t, and %t after Resume, want true and false", wasSuspended, f.suspended)
		}
		f.send("a@a.example", 1)
	})
}

func TestSuspensionNeedsHighRate(t *testing.T) {
	runFixture(t, func(f *fixture) {
		var sent []sentMail
		for i := range 100 {
			sent = append(sent, f.send(fmt.Sprintf("%d@a.example", i), 1)...)
		}
		for i, m := range sent[:maxBouncePercent+1] {
			f.report(m.returnPath, bounceReport)
			synctest.Wait()
			if want := i == maxBouncePercent; f.suspended != want {
				f.Errorf("suspended at %d%% = %t, want %t", i+1, f.suspended, want)
			}
		}
	})
}

func TestFalseSignUpsDoNotSuspendPlatform(t *testing.T) {
	runFixture(t, func(f *fixture) {
		for i := range minReports + 1 {
			f.post("/", 200, "name", "A", "address", fmt.Sprintf("%d@a.example", i))
			f.report(f.takeMail(1)[0].returnPath, bounceReport)
		}
	})
}

func TestTaggedAddressDoesNotBlockSignUp(t *testing.T) {
	runFixture(t, func(f *fixture) {
		f.post("/", 200, "name", "Mallory", "address", "help+x@a.example")
		f.post("/", 422, "name", "Mallory", "address", "help+y@a.example")
		f.post("/", 200, "name", "Owner", "address", "Help@a.example")
		f.post("/", 422, "name", "Mallory", "address", "help@A.example")
		f.takeMail(2)
	})
}

func TestFalseSignUpDoesNotSilenceNotices(t *testing.T) {
	runFixture(t, func(f *fixture) {
		time.Sleep(time.Hour)
		f.post("/", 200, "name", "Mallory", "address", "help+unknown@wonka.example")
		f.report(f.takeMail(1)[0].returnPath, bounceReport)
		if err := f.h.handleEvent(f.Context(), "1", api.WebhookMessage{Type: api.EventsMissed}); err != nil {
			f.Fatal(err)
		}
		f.takeMail(1)
	})
}
