package apiserver_test

import (
	"errors"
	"net/http"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/cluster/state"
	"authd/internal/apiserver/servertest"
)

// Applications, staff and customers must all see the same decision. Only "authd check" adds advice.
func TestSendingIsConsistentAcrossViews(t *testing.T) {
	const domain = "customer.example"
	type step = func(*testEnv)
	deleteRecord := func(name string) step {
		return func(env *testEnv) { env.SetCustomerRecords(env.GetDomainAs("admin", domain), name) }
	}
	observe := func(records ...state.RecordStatus) step {
		return func(env *testEnv) { env.ObserveRecords(env.GetDomainAs("admin", domain), records...) }
	}
	anHourPasses := func(env *testEnv) { env.AdvanceTime(time.Hour) }
	for name, c := range map[string]struct {
		steps           []step
		want            string // the action and the problem's code
		message, advice string
	}{
		"own servers":    {nil, "send", "", ""},
		"no mail server": {[]step{func(env *testEnv) { env.SignerStatuses = nil }}, "send", "", "no_mail_server"},
		"only another tenant's mail server": {[]step{func(env *testEnv) {
			env.AddTenantSigners()
			env.SignerStatuses[0].Signer.TokenID = servertest.Decode[api.Token](env, env.DoAs("globex's signer", "GET", "/v1/tokens/self", "")).ID
		}}, "send", "", "no_mail_server"},
		"mail server stopped polling":   {[]step{func(env *testEnv) { env.SignerStatuses[0].KeyChangesSyncedAt = env.ClusterTime }, anHourPasses}, "send", "", "mail_server_inactive"},
		"mail server fetches on demand": {[]step{anHourPasses}, "send", "", ""},

		"missing record, not confirmed": {[]step{deleteRecord("k1._domainkey")}, "send", "", "record_missing"},
		"missing record":                {[]step{deleteRecord("k1._domainkey"), observe(state.StatusMissing, state.StatusFound)}, "defer record_missing", "k1._domainkey", ""},
		"missing record of a standby":   {[]step{deleteRecord("k2._domainkey"), observe(state.StatusFound, state.StatusMissing, state.StatusFound)}, "send", "", ""},
		"name servers do not answer":    {[]step{func(env *testEnv) { env.DNS.Err = errors.New("no answer") }}, "send", "", "customer_dns_unreachable"},
		"suspended tenant":              {[]step{func(env *testEnv) { env.MustDo(http.StatusOK, "PATCH", "/v1/tenants/acme", `{"suspended":true}`) }}, "reject tenant_suspended", "is suspended", ""},
	} {
		t.Run(name, func(t *testing.T) {
			env := newTestEnv(t)
			d := env.AddSigningDomain(domain, api.ModeCNAME)
			secret := env.AddSetupLink(d.Domain)
			for _, step := range c.steps {
				step(env)
			}

			sender := env.GetSender("app", "acme", "x@"+domain)
			explanation := env.Explain("x@" + domain)
			for view, s := range map[string]*api.Sending{
				"sender": &sender.Sending,
				"domain": env.GetDomainAs("admin", domain).Sending,
				"list":   servertest.Decode[api.DomainList](env, env.MustDo(http.StatusOK, "GET", "/v1/domains?include_dns_checks=true", "")).Items[0].Sending,
				"check":  explanation.Sending,
			} {
				if got := servertest.FormatSending(s); got != c.want || s.Problem != nil && !strings.Contains(s.Problem.Message, c.message) {
					t.Errorf("%s = %q with problem %+v, want %q with the message %q", view, got, s.Problem, c.want, c.message)
				}
			}
			advice := ""
			if explanation.Problem != nil && !explanation.Failed() {
				advice = explanation.Problem.Code
			}
			if explanation.Failed() == sender.CanSend() || advice != c.advice {
				t.Errorf("check has advice %q after steps %+v, want %q, and a failed step unless the action is send", advice, explanation.Steps, c.advice)
			}
			b := newBrowser(env)
			b.signIn(env.TokensByScope["admin"])
			if page := b.open("GET", "/domains/"+d.ID, nil).mainText; !strings.Contains(page, "Mail "+sender.Summary()) || !strings.Contains(page, c.message) {
				t.Errorf("console page = %s, want %q and %q", page, sender.Summary(), c.message)
			}
			if sender.Action == api.ActionReject {
				return // the setup page only reports the suspension
			}
			if page := servertest.Decode[api.Setup](env, env.RequestSetup(secret)); page.CanSend != sender.CanSend() {
				t.Errorf("setup page has CanSend = %t, want %t", page.CanSend, sender.CanSend())
			}
		})
	}
}

// A missing key record must be reported for any selector pattern, both before and after the domain
// counts as degraded.
func TestMissingRecordsAreReportedForAnySelectorPattern(t *testing.T) {
	const domain = "customer.example"
	for _, pattern := range []string{"k{n}", "mailer{n}", "{n}-acme"} {
		for _, checks := range []int{1, 2} {
			env := newTestEnv(t)
			env.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", `{"cname_label_patterns":{"dkim":"`+pattern+`"}}`)
			env.AddSigningDomain(domain, api.ModeCNAME)
			if m := env.GetDomainAs("admin", domain).Sending; !m.CanSend() {
				t.Fatalf("pattern %s: mail status = %+v with problem %+v, want ready", pattern, m, m.Problem)
			}
			env.DNS.CNAMEs = nil
			for range checks {
				env.AdvanceTime(time.Hour)
				env.MustDo(http.StatusOK, "POST", "/v1/domains/"+domain+"/verify", "")
			}
			if m := env.Explain(domain); m.Problem == nil || m.Problem.Code != "record_missing" {
				t.Errorf("pattern %s, after %d checks: mail status = %+v with problem %+v, want record_missing", pattern, checks, m, m.Problem)
			}
		}
	}
}
