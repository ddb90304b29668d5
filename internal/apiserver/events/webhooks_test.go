package events_test

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	standard "github.com/standard-webhooks/standard-webhooks/libraries/go"

	"authd/api"
	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/internal/apiserver"
	"authd/internal/apiserver/events"
	"authd/internal/apiserver/servertest"
	"authd/internal/leader"
	"authd/internal/webhook"
)

// verifies reports whether the Standard Webhooks reference library accepts r as signed with secret.
func verifies(t *testing.T, r servertest.WebhookRequest, secret string) bool {
	t.Helper()
	verifier, err := standard.NewWebhook(secret)
	if err != nil {
		t.Fatal(err)
	}
	return verifier.Verify(r.Body, r.Header) == nil
}

// deliver has the last event sent, as the leader does.
func (h *house) deliver(id string) leader.DeliveryResult {
	h.Helper()
	return h.deliverThe(id, "")
}

// deliverThe has the last event of a type sent.
func (h *house) deliverThe(id, kind string) leader.DeliveryResult {
	h.Helper()
	m := h.State()
	w, _ := m.Accounts().Webhook(id)
	seq, _ := m.AuditLog().Head()
	e, ok := m.AuditLog().Event(seq)
	for ; ok && kind != "" && e.Type != kind; e, ok = m.AuditLog().Event(seq) {
		seq--
	}
	if !ok {
		h.Fatalf("no event %s", kind)
	}
	return h.Config.Webhooks.Deliver(h.Context(), leader.Delivery{Webhook: w, ID: "w_7", State: m, Event: e})
}

func TestReceiversVerifyMessagesWithTheirLibraries(t *testing.T) {
	h := newHouse(t)
	h.SetTime(time.Now())
	url, got := servertest.NewWebhookReceiver(t, http.StatusNoContent)
	made := servertest.Decode[api.CreatedWebhook](h, h.MustDo(http.StatusCreated, "POST", "/v1/webhooks", `{"url":"`+url+`","types":["domain.*"]}`))
	id, first := made.Webhook.ID, string(made.Secret)
	if !strings.HasPrefix(first, "whsec_") {
		t.Errorf("the secret begins with %.6s", first)
	}
	d := h.AddDelegatedDomain("acme", "send.customer.example")
	h.MustDo(http.StatusOK, "PATCH", "/v1/domains/"+d.ID, `{"labels":{"plan":"gold"}}`)
	if a := h.deliver(id); !a.OK() || a.Status != http.StatusNoContent {
		t.Fatalf("%+v", a)
	}
	r := got()
	if !verifies(t, r, first) {
		t.Error("the libraries refuse the message")
	}
	m := r.Message(t)
	if m.Type != "domain.changed" || m.Data.Event == nil || m.Data.Event.Domain != d.Domain || m.Data.Domain == nil || m.Data.Domain.Labels["plan"] != "gold" || len(r.Body) > events.MaxMessage {
		t.Errorf("the message is %s", r.Body)
	}
	r.Body = append(r.Body, ' ')
	if verifies(t, r, first) {
		t.Error("the libraries take a changed message")
	}

	// For a day, the receiver may have either secret.
	second := string(servertest.Decode[api.WebhookSecret](h, h.MustDo(http.StatusOK, "POST", "/v1/webhooks/"+id+"/secret", "")).Secret)
	if shown := servertest.Decode[api.WebhookSecret](h, h.MustDo(http.StatusOK, "GET", "/v1/webhooks/"+id+"/secret", "")); string(shown.Secret) != second || second == first || shown.PreviousSecretExpiresAt == nil {
		t.Errorf("after the rotation: %+v", shown)
	}
	h.deliver(id)
	if r = got(); !verifies(t, r, first) || !verifies(t, r, second) {
		t.Error("one of the two secrets does not verify")
	}
	h.Config.Webhooks.Now = func() time.Time { return time.Unix(h.State().Time(), 0).Add(25 * time.Hour) }
	h.deliver(id)
	if r = got(); verifies(t, r, first) || strings.Contains(r.Header.Get("Webhook-Signature"), " ") {
		t.Error("the former secret signs after a day")
	}
}

func TestATestMessageShowsTheAnswer(t *testing.T) {
	h := newHouse(t)
	for status, ok := range map[int]bool{200: true, 302: false, 410: false, 500: false} {
		url, got := servertest.NewWebhookReceiver(t, status)
		made := servertest.Decode[api.CreatedWebhook](h, h.MustDo(http.StatusCreated, "POST", "/v1/webhooks", `{"url":"`+url+`"}`))
		a := servertest.Decode[api.WebhookAttempt](h, h.MustDo(http.StatusOK, "POST", "/v1/webhooks/"+made.Webhook.ID+"/test", ""))
		if a.OK != ok || a.Status != status || a.Reply != "thank you" || got().Message(t).Type != api.WebhookTest {
			t.Errorf("%d: %+v", status, a)
		}
	}
}

func TestBadWebhooksAreRefused(t *testing.T) {
	h := newHouse(t)
	h.Configure(func(c *apiserver.Config) {
		c.Webhooks = apiserver.NewWebhooks(webhook.New(nil, time.Now), h.Replica.DerivedKey, time.Now)
	})
	before := h.Snapshot()
	for name, c := range map[string]struct {
		body           string
		status         int
		field, message string
	}{
		"no URL":               {`{}`, 422, "url", "missing"},
		"plain HTTP":           {`{"url":"http://hooks.example/"}`, 422, "url", "https"},
		"a private address":    {`{"url":"https://10.0.0.1/"}`, 422, "url", "public address"},
		"a mapped address":     {`{"url":"https://[::ffff:127.0.0.1]/"}`, 422, "url", "public address"},
		"another port":         {`{"url":"https://hooks.example:22/"}`, 422, "url", "port 443"},
		"an unknown type":      {`{"url":"https://hooks.example/","types":["domain.*","domain.sold"]}`, 422, "types[1]", "domain.sold"},
		"an unknown tenant":    {`{"url":"https://hooks.example/","tenant":"nobody"}`, 404, "tenant", "nobody"},
		"an event that is not": {`{"url":"https://hooks.example/","after":99999}`, 422, "after", "99999"},
	} {
		a := h.Do("POST", "/v1/webhooks", c.body)
		if a.Code != c.status || a.Problem.Field != c.field || !strings.Contains(a.Problem.Detail, c.message) {
			t.Errorf("%s: %d %s", name, a.Code, a.Body)
		}
	}
	if string(h.Snapshot()) != string(before) {
		t.Error("a refused webhook changed something")
	}
	if a := h.Do("POST", "/v1/webhooks/nobody/test", ""); a.Code != http.StatusNotFound {
		t.Errorf("a test of none: %d %s", a.Code, a.Body)
	}
}

func TestATenantHasWebhooksOfItsOwn(t *testing.T) {
	h := newHouse(t)
	h.MustDo(http.StatusCreated, "POST", "/v1/webhooks", `{"url":"https://hooks.example/all"}`)
	if a := h.As("tenant:acme", "POST", "/v1/webhooks", `{"url":"https://hooks.example/","tenant":"globex"}`); a.Code != http.StatusNotFound {
		t.Errorf("for another tenant: %d %s", a.Code, a.Body)
	}
	a := h.As("tenant:acme", "POST", "/v1/webhooks", `{"url":"https://hooks.example/"}`)
	own := servertest.Decode[api.CreatedWebhook](h, a).Webhook
	if a.Code != http.StatusCreated || own.Tenant != "acme" {
		t.Fatalf("%d %s", a.Code, a.Body)
	}
	if list := servertest.Decode[api.WebhookList](h, h.As("tenant:acme", "GET", "/v1/webhooks", "")); len(list.Items) != 1 || list.Items[0].ID != own.ID {
		t.Errorf("it sees %+v", list)
	}
	if list := servertest.Decode[api.WebhookList](h, h.Do("GET", "/v1/webhooks?limit=1", "")); len(list.Items) != 1 || list.Next == "" {
		t.Errorf("an admin's first page is %+v", list)
	}
	h.WebhookAttempts = []leader.DeliveryAttempt{{At: h.ClusterTime, ID: "x_1", Seq: 1, Type: "domain.added", Result: leader.DeliveryResult{Status: 500, Body: "sorry"}}}
	if list := servertest.Decode[api.Webhook](h, h.As("tenant:acme", "GET", "/v1/webhooks/"+own.ID, "")).Attempts; len(list) != 1 || list[0].Reply != "sorry" || list[0].OK {
		t.Errorf("attempts: %+v", list)
	}
	if w := servertest.Decode[api.Webhook](h, h.As("tenant:acme", "POST", "/v1/webhooks/"+own.ID+"/replay?after=3", "")); w.After != 3 {
		t.Errorf("replayed: %+v", w)
	}
	if a := h.As("tenant:acme", "DELETE", "/v1/webhooks/"+own.ID, ""); a.Code != http.StatusNoContent || len(h.State().Accounts().Webhooks()) != 1 {
		t.Errorf("removed: %d %s", a.Code, a.Body)
	}
}

// Nobody proves that a receiver is theirs, and a request of a few bytes has thousands of events sent to it.
func TestEventsThatAreSentAgainAreCharged(t *testing.T) {
	h := newHouse(t)
	for i := range 4 * events.EventsForChange {
		h.AddDomain("acme", fmt.Sprintf("c%d.example", i), "cname")
	}
	h.MustDo(http.StatusOK, "PATCH", "/v1/tenants/acme", `{"max_changes":1}`) // an hour, so it has saved three
	a := h.As("tenant:acme", "POST", "/v1/webhooks", `{"url":"https://victim.example/","after":0}`)
	if a.Code != http.StatusCreated {
		t.Fatalf("the first time: %d %s", a.Code, a.Body)
	}
	id := servertest.Decode[api.CreatedWebhook](h, a).Webhook.ID
	head, _ := h.State().AuditLog().Head()
	h.MustDo(http.StatusOK, "POST", "/v1/webhooks/"+id+"/replay?after="+fmt.Sprint(head), "") // it has all
	a = h.As("tenant:acme", "POST", "/v1/webhooks/"+id+"/replay?after=0", "")
	if a.Code != http.StatusTooManyRequests || !strings.Contains(a.Problem.Detail, "nothing is sent again") || a.Header().Get("Retry-After") == "" {
		t.Errorf("again: %d %s", a.Code, a.Body)
	}
	h.MustDo(http.StatusOK, "POST", "/v1/webhooks/"+id+"/replay?after=0", "")
}

func TestEventsForCustomersComeWithALink(t *testing.T) {
	h := newHouse(t)
	h.SetVerification(true)
	h.MustDo(http.StatusOK, "PATCH", "/v1/appearance", `{"address":"https://setup.acme.test"}`)
	url, got := servertest.NewWebhookReceiver(t, http.StatusNoContent)
	made := servertest.Decode[api.CreatedWebhook](h, h.MustDo(http.StatusCreated, "POST", "/v1/webhooks", `{"url":"`+url+`","types":["domain.*"]}`))
	h.MustDo(http.StatusOK, "PATCH", "/v1/tenants/acme", `{"language":"ja"}`)
	d := h.AddDomain("acme", "send.customer.example", "cname")
	h.ConfirmStandbys(d.ID)
	h.ObserveRecords(d, state.StatusFound)
	h.deliverThe(made.Webhook.ID, "domain.verified")
	if m := got().Message(t); m.Data.SetupURL != "" {
		t.Errorf("%s has the link %q", m.Type, m.Data.SetupURL)
	}
	h.ObserveRecords(d, state.StatusMissing)
	h.deliverThe(made.Webhook.ID, "domain.degraded")
	first := got().Message(t)
	secret, ours := strings.CutPrefix(first.Data.SetupURL, "https://setup.acme.test/s/")
	secret, spoken := strings.CutSuffix(secret, "?language=ja")
	if !ours || !spoken {
		t.Fatalf("%s has the link %q", first.Type, first.Data.SetupURL)
	}
	h.deliverThe(made.Webhook.ID, "domain.degraded")
	if again := got().Message(t); again.Data.SetupURL != first.Data.SetupURL {
		t.Error("the same event comes again with another link")
	}
	h.Tokens["link"] = secret
	if page := servertest.Decode[api.Setup](h, h.As("link", "GET", "/v1/setup", "")); page.Domain.ID != d.ID {
		t.Errorf("the link leads to %+v", page)
	}
}

// A domain that moved is another tenant's business, and a removed one is nobody's.
func TestAMessageTellsNothingOfOthers(t *testing.T) {
	h := newHouse(t)
	d := h.AddDelegatedDomain("acme", "send.customer.example")
	m := h.State()
	seq, _ := m.AuditLog().Head()
	e, _ := m.AuditLog().Event(seq)
	own := &accounts.Webhook{Tenant: "acme"}
	if got := h.Config.Webhooks.Message(m, own, e); got.Data.Domain == nil || got.Data.Event.Source != "" {
		t.Errorf("of its own domain it gets %+v", got)
	}
	h.MustDo(http.StatusOK, "PATCH", "/v1/domains/"+d.ID, `{"tenant":"globex"}`)
	if got := h.Config.Webhooks.Message(h.State(), own, e); got.Data.Domain != nil {
		t.Errorf("of another's it gets %+v", got.Data.Domain)
	}
}

// Somebody has hundreds of accounts, and their webhooks lead to a stranger's web server.
func TestStrangersGetFewMessagesFromFreeAccounts(t *testing.T) {
	h := newHouse(t)
	h.MustDo(http.StatusOK, "PATCH", "/v1/tenants/globex", `{"max_changes":3600}`)
	m := h.State()
	synctest.Test(t, func(t *testing.T) {
		const asked = 1000
		w, began := &events.Webhooks{}, time.Now()
		sent := make(chan bool, asked)
		for range asked {
			go func() { sent <- w.Turn(t.Context(), m, &accounts.Webhook{Tenant: "acme"}) }()
		}
		synctest.Wait()
		for _, tenant := range []string{"", "globex"} {
			if !w.Turn(t.Context(), m, &accounts.Webhook{Tenant: tenant}) || time.Since(began) != 0 {
				t.Errorf("tenant %q has to wait for others", tenant)
			}
		}
		left := 0
		for range asked {
			if <-sent {
				left++
			}
		}
		if took := time.Since(began); left != int(events.UnprovenWait/events.UnprovenPause)+1 || took != events.UnprovenWait {
			t.Errorf("%d messages left within %s", left, took)
		}
	})
}

// The platform's application has webhooks of its own. It neither hears of nodes and tokens, nor sees the secrets of other webhooks.
func TestApplicationHearsOfCustomersAlone(t *testing.T) {
	h := newHouse(t)
	all := servertest.Decode[api.CreatedWebhook](h, h.MustDo(http.StatusCreated, "POST", "/v1/webhooks", `{"url":"https://hooks.example/all"}`)).Webhook
	own := servertest.Decode[api.CreatedWebhook](h, h.As("app", "POST", "/v1/webhooks", `{"url":"https://hooks.example/app"}`)).Webhook
	if !slices.Equal(own.Types, events.CustomerEvents) {
		t.Errorf("it gets %v", own.Types)
	}
	for _, types := range []string{`["*"]`, `["domain.*","token.*"]`, `["node.added"]`} {
		if a := h.As("app", "POST", "/v1/webhooks", `{"url":"https://hooks.example/","types":`+types+`}`); a.Code != http.StatusForbidden || a.Problem.Field != "types" {
			t.Errorf("%s: %d %s", types, a.Code, a.Body)
		}
	}
	if list := servertest.Decode[api.WebhookList](h, h.As("app", "GET", "/v1/webhooks", "")).Items; len(list) != 1 || list[0].ID != own.ID {
		t.Errorf("it sees %+v", list)
	}
	if a := h.As("app", "GET", "/v1/webhooks/"+all.ID+"/secret", ""); a.Code != http.StatusNotFound {
		t.Errorf("another webhook's secret: %d %s", a.Code, a.Body)
	}
}
