package console

import (
	"net/http"
	"strings"
	"testing"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver/servertest"
	"authd/state/accounts"
)

// A failing webhook appears in the overview, and its page shows the cause and the remedy.
func TestConsoleShowsWhyAWebhookFails(t *testing.T) {
	env := newTestEnv(t)
	const url = "https://hooks.example"
	hook := servertest.Decode[api.CreatedWebhook](env,
		env.MustDo(http.StatusCreated, "POST", "/v1/webhooks", `{"url":"`+url+`/SECRET"}`)).Webhook
	failing := accounts.RecordDeliveries{
		ID:               hook.ID,
		LastDeliveredSeq: hook.DeliveredThroughSeq,
		FailingSince:     env.ClusterTime,
	}
	if _, _, err := env.Propose(t.Context(), cluster.Actor{ID: "webhooks"}, failing); err != nil {
		t.Fatal(err)
	}
	env.WebhookAttempts = []api.WebhookAttempt{{HTTPStatus: 500, ResponseBody: "cannot POST /SECRET"}}
	for _, path := range []string{"/v1/webhooks", "/v1/webhooks/" + hook.ID, "/v1/status", "/v1/audit"} {
		if got := env.DoAs("staff", "GET", path, "").Body.String(); strings.Contains(got, "SECRET") {
			t.Errorf("GET %s as staff = %s, want no part of the URL's path", path, got)
		}
	}
	b := newBrowser(env)
	b.signIn(env.Tokens["admin"])
	// Without a domain, the overview would show the first steps instead.
	env.AddDelegatedDomain("acme", "send.initech.example")
	if p := b.open("GET", "/", nil); !strings.Contains(p.mainText, "not reaching "+url) {
		t.Errorf("overview = %s, want the failing webhook", p.mainText)
	}
	p := b.open("GET", "/webhooks", nil)
	if !strings.Contains(p.mainText, "500") {
		t.Errorf("webhook page = %s, want the receiver's last response", p.mainText)
	}
	if want := "authd webhook replay " + hook.ID; !strings.Contains(p.mainText, want) {
		t.Errorf("webhook page = %s, want the command %q", p.mainText, want)
	}
}
