package apiserver_test

import (
	"net/http"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/internal/leader"
)

func TestMessagesHoldNoSecretButTheSetupLink(t *testing.T) {
	env := newTestEnv(t)
	url, nextRequest := servertest.NewWebhookReceiver(t, http.StatusNoContent)
	resp := env.MustDo(http.StatusCreated, "POST", "/v1/webhooks", `{"url":"`+url+`/hunter2?key=hunter2"}`)
	created := servertest.Decode[api.CreatedWebhook](env, resp)
	d := env.AddDelegatedDomain("acme", "send.customer.example")
	env.RunKeyJobs()
	_, pem, ok := strings.Cut(env.MustDo(http.StatusOK, "GET", "/v1/dkim/"+d.Name, "").Body.String(), "PRIVATE KEY")
	if !ok {
		t.Fatal("the domain has no private key")
	}
	keyLines := strings.Split(strings.Split(pem, `\n-----END`)[0], `\n`)
	secrets := []string{"hunter2", string(created.Secret), env.AddSetupLink(d.ID), keyLines[len(keyLines)-2]}
	secrets = append(secrets, env.Tokens["admin"], env.Tokens["app"])
	env.MustDo(http.StatusAccepted, "POST", "/v1/rotations/emergency", `{"tenant":"acme","reason":"leaked"}`)
	env.MustDo(http.StatusOK, "PATCH", "/v1/tenants/acme", `{"suspended":true}`)

	text := env.MustDo(http.StatusOK, "GET", "/v1/audit?limit=1000", "").Body.String()
	st := env.State()
	hook, _ := st.Accounts().Webhook(created.Webhook.ID)
	for e := range st.AuditLog().EventsAfter(0) {
		if !hook.SubscribesToType(e.Type) {
			continue
		}
		env.Config.Webhooks.Deliver(t.Context(), leader.WebhookDelivery{Webhook: hook, ID: "m", State: st, Event: e})
		m := nextRequest().Message(t)
		if m.Data.Tenant != "acme" || strings.HasPrefix(m.Type, "rotation.") != (m.Data.Rotation != nil) {
			t.Errorf("data of %s = %+v, want its subject", m.Type, m.Data)
		}
		m.Data.SetupURL = ""
		text += servertest.MustJSON(t, m)
	}
	for _, secret := range secrets {
		if strings.Contains(text, secret) {
			t.Errorf("the audit log or a message contains the secret %q", secret)
		}
	}
}
