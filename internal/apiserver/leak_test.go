package apiserver_test

import (
	"cmp"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"testing"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver"
	"authd/internal/apiserver/request"
	"authd/internal/apiserver/servertest"
	"authd/internal/leader/nameservers"
	"authd/internal/leader/webhook"
	"authd/internal/testenv"
	"authd/state/accounts"
)

// staffOnlyStrings are strings that only the platform's staff may see. They reveal its network, its
// mail servers and its other customers.
var staffOnlyStrings = []string{
	"fra-1", "fra-2", "10.77.", "mx-inner", "rack 7", "/var/lib", "globex", "Globex", "mta-token",
}

// newInfoLeakEnv returns an environment in which every component has a name from [staffOnlyStrings]
// and reports a problem.
func newInfoLeakEnv(t *testing.T) (env *testEnv, d api.Domain, rotation string) {
	env = newTestEnv(t, func(c *apiserver.Config) { c.NodeID = "fra-1" })
	env.Members = []cluster.MemberStatus{
		{Member: cluster.Member{ID: "fra-1", Address: "10.77.0.1:7301", Voter: true}, Healthy: true, ServingDNS: true},
	}
	env.NodeCondition = cluster.Condition{Fenced: true, NoLeader: true}
	const message = "fra-2 at 10.77.0.2 has no room in /var/lib, and mx-inner waits"
	env.Members[0].Issues = []cluster.Issue{{Kind: api.IssueDiskFailing, Message: message}}
	d = env.AddDelegatedDomain("acme", "send.customer.example")
	env.AddDelegatedDomain("globex", "send.globex.example")
	env.Tokens["link"] = env.AddSetupLink(d.ID)
	env.AddTenantSigners()
	env.MustDo(http.StatusOK, "PATCH", "/v1/records/"+d.ID,
		servertest.RecordPatch("held/A", `{"ttl":300,"values":["192.0.2.1"]}`))
	env.MustDo(http.StatusOK, "PATCH", "/v1/nameservers/copy", `{"addresses":["10.77.0.53"]}`)
	env.AddToken(accounts.AccessToken{Role: accounts.RoleSigner, Note: "rack 7", SignerEnforcesFromDomains: true})
	rotation = servertest.Decode[api.Rotation](env,
		env.MustDo(http.StatusAccepted, "POST", "/v1/rotations/emergency", `{"tenant":"acme","reason":"leaked"}`)).ID
	hook := accounts.AddWebhook{Webhook: accounts.Webhook{ID: "x", URL: "https://hooks.example/"}}
	results, _, err := env.Propose(t.Context(), cluster.Actor{ID: "test"}, hook)
	if err != nil || results[0].Rejection != nil {
		t.Fatalf("Propose = %v, %v; want success", results, err)
	}

	env.AddMailServer(env.Now, "mta-token")
	env.SecondaryStates = []nameservers.SecondaryState{
		{Name: "copy", Zone: servertest.MustName("p-dns.test"), Problem: "10.77.0.53: refused"},
	}
	return env, d, rotation
}

// No response or error may reveal the platform's internals to an anonymous caller, a tenant's mail
// server or the holder of a setup link.
func TestResponsesDoNotLeakInternalDetails(t *testing.T) {
	testenv.MarkSlow(t)
	internalErr := fmt.Errorf("asking fra-2 at 10.77.0.2:7301 for /var/lib: mx-inner")
	for fault, inject := range map[string]func(env *testEnv){
		"none":    func(*testEnv) {},
		"behind":  func(env *testEnv) { env.PropagationErr = internalErr },
		"stopped": func(env *testEnv) { env.ProposeErr = fmt.Errorf("%w: %w", cluster.ErrWritesStopped, internalErr) },
		"newer": func(env *testEnv) {
			env.ProposeErr = fmt.Errorf("%w: %w", cluster.ErrStorageVersionTooLow, internalErr)
		},
		"busy":    func(env *testEnv) { env.ProposeErr = fmt.Errorf("%w: %w", cluster.ErrBusy, internalErr) },
		"lost":    func(env *testEnv) { env.ProposeErr = fmt.Errorf("%w: %w", cluster.ErrNotCommitted, internalErr) },
		"unknown": func(env *testEnv) { env.ProposeErr = internalErr },
	} {
		t.Run(fault, func(t *testing.T) {
			env, d, rotation := newInfoLeakEnv(t)
			inject(env)
			calls := env.routeCases()
			patterns := make([]string, 0, len(calls))
			for pattern := range calls {
				patterns = append(patterns, pattern)
			}
			slices.SortFunc(patterns, func(a, b string) int {
				// Sort deletions last.
				return strings.Compare(strings.Replace(a, "DELETE", "Z", 1), strings.Replace(b, "DELETE", "Z", 1))
			})
			numOK := 0
			for _, pattern := range patterns {
				method, path, body := calls[pattern].buildRequest(pattern, d, rotation)
				wait := "?wait=propagated"
				if strings.Contains(path, "?") || !request.IsWrite(method) || fault != "behind" {
					wait = ""
				}
				for _, role := range []string{"anonymous", "acme's signer", "link"} {
					resp := env.callAs(role, method, path+wait, body)
					if resp.Code < 300 {
						numOK++
					}
					text := resp.Body.String() + fmt.Sprint(resp.Header())
					i := slices.IndexFunc(staffOnlyStrings, func(word string) bool {
						return strings.Contains(text, word)
					})
					if i >= 0 {
						t.Errorf("%s with role %q: response %d leaks %q:\n%s",
							pattern, role, resp.Code, staffOnlyStrings[i], resp.Body)
					}
				}
			}
			if numOK < 10 {
				t.Errorf("%d calls succeeded, want at least 10", numOK)
			}
		})
	}
}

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
		env.Config.Webhooks.Deliver(t.Context(), webhook.Delivery{Webhook: hook, ID: "m", State: st, Event: e})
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

// TestAppGetsNoShellCommand calls every operation in every situation. TestAppMessagesNameNoCommand
// in archtest covers the errors that no situation provokes.
func TestAppGetsNoShellCommand(t *testing.T) {
	fault := func(err error) func(*testEnv, api.Domain) {
		return func(env *testEnv, _ api.Domain) { env.ProposeErr = fmt.Errorf("%w; run: authd status", err) }
	}
	for name, prepare := range map[string]func(*testEnv, api.Domain){
		"ready":     func(*testEnv, api.Domain) {},
		"deleted":   func(env *testEnv, d api.Domain) { env.Do("DELETE", "/v1/domains/"+d.ID, "") },
		"purged":    func(env *testEnv, d api.Domain) { env.Do("POST", "/v1/domains/"+d.ID+"/purge?reason=x", "") },
		"suspended": func(env *testEnv, _ api.Domain) { env.Do("PATCH", "/v1/tenants/acme", `{"suspended":true}`) },
		"keyless": func(env *testEnv, _ api.Domain) {
			env.Do("POST", "/v1/rotations/emergency", `{"tenant":"acme","reason":"x","stop_signing":true}`)
		},
		"stopped": fault(cluster.ErrWritesStopped),
		"old":     fault(cluster.ErrStorageVersionTooLow),
		"lost":    fault(cluster.ErrNotCommitted),
		"unknown": fault(cluster.ErrOutcomeUnknown),
	} {
		env := newTestEnv(t)
		d := env.AddDelegatedDomain("acme", "send.customer.example")
		prepare(env, d)
		calls := env.routeCases()
		for _, pattern := range slices.Backward(slices.Sorted(maps.Keys(calls))) { // deletions come last
			method, path, body := calls[pattern].buildRequest(pattern, d, "x")
			resp := env.callAs("app", method, path, body)
			// The request in a refusal is the refused one, and the OpenAPI documents are for all roles.
			text := strings.Replace(cmp.Or(resp.Problem.Detail, resp.Body.String()), "does not allow "+method, "", 1)
			if strings.HasPrefix(path, "/v1/") {
				text, _, _ = strings.Cut(text, `"problem`) // TestAppCanFollowEveryRemedy covers those
				env.CheckAdvice(name+": "+pattern, text)
			}
		}
	}
}
