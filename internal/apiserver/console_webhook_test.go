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

// A webhook that fails is among the things that need somebody, and its page says why and what to do.
func TestConsoleShowsWhyAWebhookFails(t *testing.T) {
	h := newHouse(t)
	url, got := servertest.NewWebhookReceiver(t, http.StatusBadGateway)
	w := servertest.Decode[api.CreatedWebhook](h, h.MustDo(http.StatusCreated, "POST", "/v1/webhooks", `{"url":"`+url+`"}`)).Webhook
	failing := accounts.RecordDeliveries{Cursors: []accounts.WebhookCursor{{ID: w.ID, After: w.After, FailingSince: h.ClusterTime}}}
	if _, _, err := h.Propose(t.Context(), cluster.Actor{ID: "webhooks"}, failing); err != nil {
		t.Fatal(err)
	}
	h.WebhookAttempts = []leader.DeliveryAttempt{{At: h.ClusterTime, Type: "domain.added", Domain: "send.initech.example", Result: leader.DeliveryResult{Status: 500, Body: "<b>out of order</b>"}}}
	desk := newDesk(h)
	desk.signIn(h.Tokens["admin"])
	h.AddDelegatedDomain("acme", "send.initech.example") // without a domain, the overview shows the first steps
	if p := desk.open("GET", "/", nil); !strings.Contains(p.text, url) || !strings.Contains(p.text, "has rejected events") {
		t.Errorf("the overview says %s", p.text)
	}
	p := desk.open("GET", "/webhooks/"+w.ID, nil)
	if !strings.Contains(p.text, "500 <b>out of order</b>") {
		t.Errorf("the page says %s", p.text)
	}
	if tested := desk.submit(p, "/webhooks/"+w.ID+"/test", nil); !strings.Contains(tested.text, "status 502") || got().Message(t).Type != api.WebhookTest {
		t.Errorf("after a test: %s", tested.text)
	}
	if again := desk.submit(p, "/webhooks/"+w.ID+"/replay", nil); !strings.Contains(again.text, "The next attempt starts now.") || !strings.Contains(again.text, "Works") {
		t.Errorf("after it went on: %s", again.text)
	}
}
