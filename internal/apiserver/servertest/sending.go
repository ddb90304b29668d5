package servertest

import (
	"net/http"

	"authd/api"
)

// GetSender asks, with the token of the given role, how tenant sends from a domain.
func (e *Env) GetSender(role, tenant, domain string) api.Sender {
	e.Helper()
	resp := e.DoAs(role, "GET", "/v1/tenants/"+tenant+"/senders/"+domain, "")
	if resp.Code != http.StatusOK {
		e.Fatalf("get sender %s of %s = %d %s, want 200", domain, tenant, resp.Code, resp.Body)
	}
	return Decode[api.Sender](e, resp)
}

// CanSend reports whether applications are now told to send from the name of d.
func (e *Env) CanSend(d api.Domain) bool {
	e.Helper()
	return e.GetSender("admin", d.Tenant, d.Name).Action == api.ActionSend
}

// FormatSending returns the action and the code of any problem, separated by a space.
func FormatSending(s *api.Sender) string {
	if s.Problem == nil {
		return string(s.Action)
	}
	return string(s.Action) + " " + s.Problem.Code
}

// AddFallbackAddress adds a delegated domain for the tenant "platform", and makes via-{tenant} at
// that domain the fallback address of pool. DNS verification must be disabled.
func (e *Env) AddFallbackAddress(pool, domain string) api.Domain {
	e.Helper()
	d := e.AddDelegatedDomain("platform", domain)
	e.MustDo(http.StatusOK, "PATCH", "/v1/pools/"+pool, `{"fallback_address":"via-{tenant}@`+domain+`"}`)
	return d
}
