package events_test

import (
	"net/http"
	"strings"
	"testing"
	"time"

	standard "github.com/standard-webhooks/standard-webhooks/libraries/go"

	"authd/api"
	"authd/internal/apiserver"
	"authd/internal/apiserver/servertest"
	"authd/internal/leader/webhook"
	"authd/state"
	"authd/state/health"
)

// hasValidSignature reports whether the Standard Webhooks reference library accepts r as signed
// with secret.
func hasValidSignature(t *testing.T, r servertest.WebhookRequest, secret string) bool {
	t.Helper()
	verifier, err := standard.NewWebhook(secret)
	if err != nil {
		t.Fatal(err)
	}
	return verifier.Verify(r.Body, r.Header) == nil
}

// deliverLatestEvent delivers the latest event to the webhook, as the leader would.
func (env *testEnv) deliverLatestEvent(id string) webhook.Result {
	env.Helper()
	return env.deliverLatestEventOfType(id, "")
}

// deliverLatestEventOfType delivers the latest event of the given type, or of any type if eventType
// is empty.
func (env *testEnv) deliverLatestEventOfType(id, eventType string) webhook.Result {
	env.Helper()
	st := env.State()
	w, _ := st.Accounts().Webhook(id)
	seq, _ := st.AuditLog().Head()
	e, ok := st.AuditLog().Event(seq)
	for ; ok && eventType != "" && e.Type != eventType; e, ok = st.AuditLog().Event(seq) {
		seq--
	}
	if !ok {
		env.Fatalf("audit log has no event of type %s", eventType)
	}
	return env.Config.Webhooks.Deliver(env.Context(),
		webhook.Delivery{Webhook: w, ID: "w_7", State: st, Event: e})
}

func TestWebhookSignatureVerifiesWithReferenceLibrary(t *testing.T) {
	env := newTestEnv(t)
	env.SetTime(time.Now())
	url, nextRequest := servertest.NewWebhookReceiver(t, http.StatusNoContent)
	created := servertest.Decode[api.CreatedWebhook](env,
		env.MustDo(http.StatusCreated, "POST", "/v1/webhooks", `{"url":"`+url+`","event_types":["domain.*"]}`))
	id := created.Webhook.ID
	first := string(created.Secret)
	if !strings.HasPrefix(first, "whsec_") {
		t.Errorf("secret starts with %.6s, want whsec_", first)
	}
	d := env.AddDelegatedDomain("acme", "send.customer.example")
	env.MustDo(http.StatusOK, "PATCH", "/v1/domains/"+d.ID, `{"dmarc_policy":"v=DMARC1; p=none"}`)
	if result := env.deliverLatestEvent(id); !result.OK() || result.Status != http.StatusNoContent {
		t.Fatalf("delivery result = %+v, want status 204", result)
	}
	r := nextRequest()
	if !hasValidSignature(t, r, first) {
		t.Error("reference library rejected the signature, want it accepted")
	}
	m := r.Message(t)
	if m.Type != "domain.updated" || m.Data.DomainName != d.Name {
		t.Errorf("message = %s, want domain.updated for %s", r.Body, d.Name)
	}
	if m.Data.Domain == nil || m.Data.Domain.DMARCPolicy == "" {
		t.Errorf("message = %s, want the domain with its new policy", r.Body)
	}
	r.Body = append(r.Body, ' ')
	if hasValidSignature(t, r, first) {
		t.Error("reference library accepted a modified message, want it rejected")
	}
}

func TestWebhookTestReturnsReceiverResponse(t *testing.T) {
	env := newTestEnv(t)
	for status, ok := range map[int]bool{200: true, 302: false, 410: false, 500: false} {
		url, nextRequest := servertest.NewWebhookReceiver(t, status)
		created := servertest.Decode[api.CreatedWebhook](env,
			env.MustDo(http.StatusCreated, "POST", "/v1/webhooks", `{"url":"`+url+`"}`))
		attempt := servertest.Decode[api.WebhookAttempt](env,
			env.MustDo(http.StatusOK, "POST", "/v1/webhooks/"+created.Webhook.ID+"/test", ""))
		if attempt.Accepted != ok {
			t.Errorf("attempt for a receiver that replies %d = %+v, want accepted = %t", status, attempt, ok)
		}
		if attempt.HTTPStatus != status || attempt.ResponseBody != "thank you" {
			t.Errorf("attempt for a receiver that replies %d = %+v, want its status and body", status, attempt)
		}
		if got := nextRequest().Message(t).Type; got != api.WebhookTest {
			t.Errorf("message type = %s, want %s", got, api.WebhookTest)
		}
	}
}

func TestInvalidWebhooksAreRejected(t *testing.T) {
	env := newTestEnv(t)
	env.Configure(func(c *apiserver.Config) {
		c.Webhooks = apiserver.NewWebhooks(webhook.New(nil, time.Now), env.LocalNode.DerivedKey, time.Now)
	})
	before := env.EncodedState()
	for name, c := range map[string]struct {
		body           string
		status         int
		field, message string
	}{
		"no URL":              {`{}`, 422, "url", "missing"},
		"plain HTTP":          {`{"url":"http://hooks.example/"}`, 422, "url", "https"},
		"private address":     {`{"url":"https://10.0.0.1/"}`, 422, "url", "public address"},
		"IPv4-mapped address": {`{"url":"https://[::ffff:127.0.0.1]/"}`, 422, "url", "public address"},
		"nonstandard port":    {`{"url":"https://hooks.example:22/"}`, 422, "url", "port 443"},
		"unknown event type": {`{"url":"https://hooks.example/","event_types":["domain.*","domain.sold"]}`,
			422, "event_types[1]", "domain.sold"},
		"future event": {`{"url":"https://hooks.example/","start_after_seq":99999}`,
			422, "start_after_seq", "99999"},
	} {
		resp := env.Do("POST", "/v1/webhooks", c.body)
		if resp.Code != c.status || resp.Problem.Field != c.field || !strings.Contains(resp.Problem.Detail, c.message) {
			t.Errorf("%s: POST /v1/webhooks = %d %s, want %d for field %q with %q",
				name, resp.Code, resp.Body, c.status, c.field, c.message)
		}
	}
	if string(env.EncodedState()) != string(before) {
		t.Error("a rejected webhook changed the state")
	}
	if resp := env.Do("POST", "/v1/webhooks/nobody/test", ""); resp.Code != http.StatusNotFound {
		t.Errorf("test of an unknown webhook = %d %s, want 404", resp.Code, resp.Body)
	}
}

func TestWebhookLifeCycle(t *testing.T) {
	env := newTestEnv(t)
	env.MustDo(http.StatusCreated, "POST", "/v1/webhooks", `{"url":"https://hooks.example/a?key=secret"}`)
	list := servertest.Decode[api.WebhookList](env, env.Do("GET", "/v1/webhooks", "")).Items
	if len(list) != 1 || list[0].URL != "https://hooks.example" {
		t.Fatalf("webhooks = %+v, want one, without its query", list)
	}
	path := "/v1/webhooks/" + list[0].ID
	env.MustDo(http.StatusOK, "POST", path+"/replay?after=3", "")
	env.WebhookAttempts = []api.WebhookAttempt{{HTTPStatus: 500}}
	w := servertest.Decode[api.Webhook](env, env.Do("GET", path, ""))
	if w.DeliveredThroughSeq != 3 || len(w.RecentAttempts) != 1 {
		t.Errorf("webhook = %+v, want it at event 3, with one attempt", w)
	}
	env.MustDo(http.StatusNoContent, "DELETE", path, "")
	env.MustDo(http.StatusNotFound, "GET", path, "")
}

func TestActionableEventsIncludeSetupLink(t *testing.T) {
	env := newTestEnv(t)
	env.SetDNSVerification(true)
	env.MustDo(http.StatusOK, "PATCH", "/v1/settings", `{"setup_base_url":"https://setup.acme.test"}`)
	url, nextRequest := servertest.NewWebhookReceiver(t, http.StatusNoContent)
	created := servertest.Decode[api.CreatedWebhook](env,
		env.MustDo(http.StatusCreated, "POST", "/v1/webhooks", `{"url":"`+url+`","event_types":["domain.*"]}`))
	d := env.AddDomain("acme", "send.customer.example", api.ModeCNAME)
	env.RunKeyJobs()
	env.ObserveRecords(d, health.Good)
	env.deliverLatestEventOfType(created.Webhook.ID, "domain.verified")
	if m := nextRequest().Message(t); m.Data.SetupURL != "" {
		t.Errorf("setup URL of %s = %q, want none", m.Type, m.Data.SetupURL)
	}
	env.ObserveRecords(d, health.Bad)
	env.deliverLatestEventOfType(created.Webhook.ID, "domain.problems_changed")
	first := nextRequest().Message(t)
	secret, hasPrefix := strings.CutPrefix(first.Data.SetupURL, "https://setup.acme.test/s/")
	if !hasPrefix {
		t.Fatalf("setup URL of %s = %q, want a link on setup.acme.test", first.Type, first.Data.SetupURL)
	}
	env.deliverLatestEventOfType(created.Webhook.ID, "domain.problems_changed")
	if second := nextRequest().Message(t); second.Data.SetupURL != first.Data.SetupURL {
		t.Errorf("setup URL on redelivery = %q, want %q", second.Data.SetupURL, first.Data.SetupURL)
	}
	env.Tokens["link"] = secret
	if page := servertest.Decode[api.Setup](env, env.DoAs("link", "GET", "/v1/setup", "")); page.Domain.ID != d.ID {
		t.Errorf("GET /v1/setup with the link = %+v, want domain %s", page, d.ID)
	}

	// The audit log of a backup may have events from when the domain had another tenant.
	foreign, _ := env.State().AuditLog().Event(first.Data.Seq)
	foreign = new(*foreign)
	foreign.Tenant = "globex"
	delivery := webhook.Delivery{State: env.State(), Event: foreign}
	if m := env.Config.Webhooks.Message(delivery); m.Data.SetupURL != "" {
		t.Errorf("setup URL in another tenant's event = %q, want none", m.Data.SetupURL)
	}

	// A late delivery must not renew the link of an old event.
	env.MustApply(state.AdvanceTime{To: env.State().Time() + state.DefaultSetupLinkTTL})
	env.SetTime(time.Unix(env.State().Time(), 0))
	env.deliverLatestEventOfType(created.Webhook.ID, "domain.problems_changed")
	_, secret, _ = strings.Cut(nextRequest().Message(t).Data.SetupURL, "/s/")
	env.Tokens["link"] = secret
	if resp := env.DoAs("link", "GET", "/v1/setup", ""); resp.Problem.Code != api.CodeSetupLinkExpired {
		t.Errorf("GET /v1/setup with the link of an old event = %d, want %s", resp.Code, api.CodeSetupLinkExpired)
	}
}
