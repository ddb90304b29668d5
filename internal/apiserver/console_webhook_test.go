package apiserver_test

import (
	"net/http"
	"strings"
	"testing"

	"authd/api"
	"authd/cluster"
	"authd/cluster/state/accounts"
	"authd/internal/apiserver/servertest"
	"authd/internal/leader"
)

// A failing webhook appears in the overview, and its page shows the cause and the available
// actions.
func TestConsoleShowsWhyAWebhookFails(t *testing.T) {
	env := newTestEnv(t)
	url, nextRequest := servertest.NewWebhookReceiver(t, http.StatusBadGateway)
	hook := servertest.Decode[api.CreatedWebhook](env, env.MustDo(http.StatusCreated, "POST", "/v1/webhooks", `{"url":"`+url+`"}`)).Webhook
	failing := accounts.RecordDeliveries{Cursors: []accounts.WebhookCursor{{ID: hook.ID, LastDeliveredSeq: hook.DeliveredThroughSeq, FailingSince: env.ClusterTime}}}
	if _, _, err := env.Propose(t.Context(), cluster.Actor{ID: "webhooks"}, failing); err != nil {
		t.Fatal(err)
	}
	env.WebhookAttempts = []leader.WebhookAttempt{{FinishedAt: env.ClusterTime, EventType: "domain.added", Domain: "send.initech.example", Result: leader.WebhookDeliveryResult{Status: 500, Body: "<b>out of order</b>"}}}
	b := newBrowser(env)
	b.signIn(env.TokensByScope["admin"])
	// Without a domain, the overview would show the first steps instead.
	env.AddDelegatedDomain("acme", "send.initech.example")
	if p := b.open("GET", "/", nil); !strings.Contains(p.mainText, url) || !strings.Contains(p.mainText, "have failed. The webhook is") {
		t.Errorf("overview = %s, want the failing webhook", p.mainText)
	}
	p := b.open("GET", "/webhooks/"+hook.ID, nil)
	if !strings.Contains(p.mainText, "500 <b>out of order</b>") {
		t.Errorf("webhook page = %s, want the receiver's last response", p.mainText)
	}
	if tested := b.submitForm(p, "/webhooks/"+hook.ID+"/test", nil); !strings.Contains(tested.mainText, "status 502") || nextRequest().Message(t).Type != api.WebhookTest {
		t.Errorf("page after a test message = %s, want status 502 and a delivered test message", tested.mainText)
	}
	if replayed := b.submitForm(p, "/webhooks/"+hook.ID+"/replay", nil); !strings.Contains(replayed.mainText, "Delivery is being retried now.") || !strings.Contains(replayed.mainText, "Healthy") {
		t.Errorf("page after a replay = %s, want a confirmation and the state Healthy", replayed.mainText)
	}
}
