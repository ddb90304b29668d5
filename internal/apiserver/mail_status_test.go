package apiserver_test

import (
	"errors"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/cluster/keyusage"
	"authd/cluster/state"
	"authd/internal/apiserver/servertest"
	"authd/internal/leader"
)

// Customers, staff and programs must all see the same mail status, and none may see "ready" unless
// authd knows that mail works.
func TestMailStatusIsConsistentAcrossViews(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	const domain = "customer.example"
	useSES := func(env *testEnv) {
		env.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", `{"vendor":"ses","own_from":true}`)
	}
	for name, c := range map[string]struct {
		setUp         func(env *testEnv)
		state         api.MailState
		code, message string
	}{
		"mail servers get the key":          {func(env *testEnv) {}, api.MailReady, "", "Mail servers"},
		"no mail server":                    {func(env *testEnv) { env.SignerStatuses = nil }, api.MailFailed, "no_mail_server", "in the last week"},
		"only another tenant's mail server": {func(env *testEnv) { env.SignerStatuses[0].Signer = keyusage.Signer{Tenant: "globex", Name: "mx"} }, api.MailFailed, "no_mail_server", ""},
		"mail server stopped following changes": {func(env *testEnv) {
			env.SignerStatuses[0].KeyChangesSyncedAt = env.ClusterTime
			env.AdvanceTime(time.Hour)
		}, api.MailUnknown, "mail_server_inactive", "since"},
		"mail server fetches keys on demand":                {func(env *testEnv) { env.AdvanceTime(time.Hour) }, api.MailReady, "", ""},
		"a vendor without a connector":                      {useSES, api.MailFailed, "no_connector", "no connector has reported"},
		"connector has not reached the domain":              {func(env *testEnv) { useSES(env); env.ReportVendorAccount("ses-eu", "") }, api.MailWaiting, "vendor_pending", "has not registered"},
		"connector unresponsive before reaching the domain": {func(env *testEnv) { useSES(env); env.ReportVendorAccount("ses-eu", ""); env.AdvanceTime(time.Hour) }, api.MailUnknown, "connector_inactive", "has not reported since"},
		"new domain with stopped connector":                 {func(env *testEnv) { useSES(env); env.ReportVendorAccount("ses-eu", api.ConnectorStopped) }, api.MailFailed, "vendor_account_problem", "its connector was stopped"},
		"ready domain with stopped connector": {func(env *testEnv) {
			env.ReportVendorState(domain, "ses-eu", state.VendorReady, "")
			env.ReportVendorAccount("ses-eu", api.ConnectorStopped)
		}, api.MailReady, "", "ses-eu signs"},
		"vendor waiting": {func(env *testEnv) { env.ReportVendorState(domain, "ses-eu", state.VendorWaiting, "PENDING") }, api.MailWaiting, "vendor_pending", "PENDING"},
		"vendor ready":   {func(env *testEnv) { env.ReportVendorState(domain, "ses-eu", state.VendorReady, "") }, api.MailReady, "", "ses-eu signs"},
		"vendor ready, connector unresponsive": {func(env *testEnv) {
			env.ReportVendorState(domain, "ses-eu", state.VendorReady, "")
			env.AdvanceTime(time.Hour)
		}, api.MailUnknown, "connector_inactive", "was signing for"},
		"vendor failed": {func(env *testEnv) { env.ReportVendorState(domain, "ses-eu", state.VendorFailed, "a quota") }, api.MailFailed, "vendor_failed", "a quota"},
		"one of two vendors ready": {func(env *testEnv) {
			env.ReportVendorState(domain, "ses-eu", state.VendorFailed, "")
			env.ReportVendorState(domain, "ses-us", state.VendorReady, "")
		}, api.MailReady, "", "ses-us"},
		"new domain with rejected access key": {func(env *testEnv) {
			env.ReportVendorState(domain, "ses-eu", state.VendorWaiting, "")
			env.ReportVendorAccount("ses-eu", api.AccountAccessKeyRejected)
		}, api.MailFailed, "vendor_account_problem", "rejects the connector's access key"},
		"ready domain with rejected access key": {func(env *testEnv) {
			env.ReportVendorState(domain, "ses-eu", state.VendorReady, "")
			env.ReportVendorAccount("ses-eu", api.AccountAccessKeyRejected)
		}, api.MailReady, "", ""},
		"ready domain with suspended account": {func(env *testEnv) {
			env.ReportVendorState(domain, "ses-eu", state.VendorReady, "")
			env.ReportVendorAccount("ses-eu", api.AccountSuspended)
		}, api.MailFailed, "vendor_account_problem", "suspended the account"},
		"unknown problem code from newer connector": {func(env *testEnv) {
			env.ReportVendorState(domain, "ses-eu", state.VendorWaiting, "")
			env.ReportVendorAccount("ses-eu", "strike")
		}, api.MailFailed, "vendor_account_problem", "strike"},
		"failed backup vendor with working mail server": {func(env *testEnv) {
			env.ReportVendorState(domain, "ses-eu", state.VendorFailed, "")
			env.KeyReports = map[uint32]keyusage.KeyReport{1: {Signers: []keyusage.SignerFetch{{Signer: keyusage.Signer{TokenID: "mta", Name: "mx-1"}, FetchedAt: env.ClusterTime}}}}
		}, api.MailReady, "", "does not need a mail vendor"},
		"mail server fetches keys of a vendor pool": {func(env *testEnv) {
			useSES(env)
			env.KeyReports = map[uint32]keyusage.KeyReport{1: {Signers: []keyusage.SignerFetch{{Signer: keyusage.Signer{TokenID: "mta", Name: "mx-1"}, FetchedAt: env.ClusterTime}}}}
		}, api.MailFailed, "no_connector", "no connector has reported"},
		"all records just removed": {func(env *testEnv) {
			env.DNS.CNAMEs = nil
			env.MustDo(http.StatusOK, "POST", "/v1/domains/"+domain+"/verify", "")
		}, api.MailFailed, "record_missing", "_domainkey"},
		"record of active key missing": {func(env *testEnv) {
			env.SetCustomerRecords(env.GetDomainAs("admin", domain), "k1._domainkey")
			env.MustDo(http.StatusOK, "POST", "/v1/domains/"+domain+"/verify", "")
		}, api.MailFailed, "record_missing", "k1._domainkey"},
		"record of standby key missing": {func(env *testEnv) {
			env.SetCustomerRecords(env.GetDomainAs("admin", domain), "k2._domainkey")
			env.MustDo(http.StatusOK, "POST", "/v1/domains/"+domain+"/verify", "")
		}, api.MailReady, "", ""},
		"name servers unreachable": {func(env *testEnv) {
			env.DNS.Err = errors.New("no answer")
			env.DefaultDNSCheck = leader.DNSCheckStatus{CheckedAt: env.ClusterTime, NextCheckAt: env.ClusterTime + 60, NameServersDownSince: env.ClusterTime}
		}, api.MailUnknown, "customer_dns_unreachable", "do not respond"},
		"a suspended tenant": {func(env *testEnv) { env.MustDo(http.StatusOK, "PATCH", "/v1/tenants/acme", `{"suspended":true}`) }, api.MailFailed, "tenant_suspended", ""},
	} {
		t.Run(name, func(t *testing.T) {
			env := newTestEnv(t)
			d := env.AddSigningDomain(domain, api.ModeCNAME)
			secret := env.AddSetupLink(d.Domain)
			c.setUp(env)

			got := env.GetDomainAs("admin", domain)
			if got.Mail == nil {
				t.Fatalf("mail status = nil, want state %s", c.state)
			}
			if m := got.Mail; m.State != c.state || (m.Problem == nil) != (c.code == "") || m.Problem != nil && m.Problem.Code != c.code {
				t.Fatalf("mail status = %+v with problem %+v, want state %s and code %q", m, m.Problem, c.state, c.code)
			} else if summary := m.Message; m.Problem == nil && !strings.Contains(summary, c.message) || m.Problem != nil && !strings.Contains(m.Problem.Message, c.message) {
				t.Errorf("mail status = %+v with problem %+v, want a message with %q", m, m.Problem, c.message)
			}
			if c.code == "vendor_account_problem" && slices.ContainsFunc(got.Vendors, func(v api.DomainVendorStatus) bool { return v.State == api.VendorReady }) {
				t.Errorf("vendors = %+v, want none ready while the account has a problem", got.Vendors)
			}
			if m := servertest.Decode[api.DomainList](env, env.MustDo(http.StatusOK, "GET", "/v1/domains?include_dns_checks=true", "")).Items[0].Mail; m == nil || m.State != c.state || m.Problem != nil && m.Problem.Code != c.code {
				t.Errorf("mail status in the list = %+v, want state %s and code %q", m, c.state, c.code)
			}
			if e := env.Explain("x@" + domain); e.State != c.state || (e.Problem == nil) != (c.code == "") || e.Problem != nil && e.Problem.Code != c.code {
				t.Errorf("explanation = %s with problem %+v after steps %+v, want state %s and code %q", e.State, e.Problem, e.Steps, c.state, c.code)
			}
			b := newBrowser(env)
			b.signIn(env.TokensByScope["admin"])
			consolePage := b.open("GET", "/domains/"+d.ID, nil)
			if p := got.Mail.Problem; p != nil && c.code != "tenant_suspended" && c.code != "customer_dns_unreachable" {
				if message, _, _ := strings.Cut(p.Message, " 20"); !strings.Contains(consolePage.mainText, message) {
					// Cut off the timestamp, which the console formats differently.
					t.Errorf("console page does not contain %q: %s", message, consolePage.mainText)
				}
			}
			if c.code == "tenant_suspended" {
				return // the setup page only reports the suspension
			}
			resp := env.RequestSetup(secret)
			if page := servertest.Decode[api.Setup](env, resp); page.CanSend != (c.state == api.MailReady) || strings.Contains(resp.Body.String(), "ses-eu") {
				t.Errorf("setup page = %s, want CanSend = %t and no vendor name", resp.Body, c.state == api.MailReady)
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
			if m := env.GetDomainAs("admin", domain).Mail; !m.Ready() {
				t.Fatalf("pattern %s: mail status = %+v with problem %+v, want ready", pattern, m, m.Problem)
			}
			env.DNS.CNAMEs = nil
			for range checks {
				env.AdvanceTime(time.Hour)
				env.MustDo(http.StatusOK, "POST", "/v1/domains/"+domain+"/verify", "")
			}
			if m := env.GetDomainAs("admin", domain).Mail; m.State != api.MailFailed || m.Problem.Code != "record_missing" {
				t.Errorf("pattern %s, after %d checks: mail status = %+v with problem %+v, want failed with record_missing", pattern, checks, m, m.Problem)
			}
		}
	}
}

// The overview shows a problem of the whole vendor account once, not for each of its domains.
func TestOverviewShowsMailVendors(t *testing.T) {
	env := newTestEnv(t)
	env.AddSigningDomain("customer.example", api.ModeCNAME)
	env.ReportVendorState("customer.example", "ses-eu", state.VendorReady, "")
	b := newBrowser(env)
	b.signIn(env.TokensByScope["admin"])
	for _, c := range []struct {
		problem, title, message string
	}{
		{"", "Nothing needs attention", "Healthy"},
		{api.AccountAccessKeyRejected, "1 issue needs attention", "rejects the connector's access key"},
		{api.ConnectorStopped, "1 issue needs attention", "its connector was stopped"},
		{"strike", "1 issue needs attention", "strike"},
	} {
		env.ReportVendorAccount("ses-eu", c.problem)
		if p := b.open("GET", "/", nil); !strings.Contains(p.mainText, c.title) || !strings.Contains(p.mainText, "ses-eu 1 0 0") || !strings.Contains(p.mainText, c.message) {
			t.Errorf("overview with problem %q = %s, want %q, the vendor's row and %q", c.problem, p.mainText, c.title, c.message)
		}
	}
	env.AdvanceTime(time.Hour)
	if p := b.open("GET", "/", nil); !strings.Contains(p.mainText, "has not reported since") {
		t.Errorf("overview after an hour without reports = %s, want the connector shown as silent", p.mainText)
	}
}

// A vendor's messages about the platform's account must be hidden from tenants.
func TestVendorAccountDetailsAreHiddenFromTenants(t *testing.T) {
	env := newTestEnv(t)
	env.AddSigningDomain("customer.example", api.ModeCNAME)
	env.ReportVendorState("customer.example", "ses-eu", state.VendorWaiting, "")
	env.MustApply(state.RecordVendorStatus{Name: "ses-eu", Account: &state.VendorAccount{Kind: "ses", Problem: api.AccountMissingPermission, Message: "User: arn:aws:iam::123456789012:user/authd is not authorized"}})
	for scope, visible := range map[string]bool{"admin": true, "tenant:acme": false} {
		resp := env.DoAs(scope, "GET", "/v1/domains/customer.example", "")
		if m := servertest.Decode[api.Domain](env, resp).Mail; m.Problem == nil || m.Problem.Code != "vendor_account_problem" || strings.Contains(resp.Body.String(), "123456789012") != visible {
			t.Errorf("domain with scope %s = %s, want problem vendor_account_problem and account ID visible = %t", scope, resp.Body, visible)
		}
	}
}
