package servertest

import (
	"net/http"

	"authd/api"
	"authd/internal/web/snippet"
	"authd/state/accounts"
)

// AddSigningDomain adds a domain for the tenant acme, enables DNS verification, publishes the
// domain's records in the fake DNS, and adds mail servers.
func (e *Env) AddSigningDomain(domain string, mode api.DomainMode) api.Domain {
	e.Helper()
	d := e.AddDomain("acme", domain, mode)
	e.SetDNSVerification(true)
	e.SetCustomerRecords(d, "")
	e.AddMailServers()
	return d
}

// AddMailServers adds a mail server for each signer token, as if it had just requested keys.
func (e *Env) AddMailServers() {
	e.Helper()
	for token := range e.State().Accounts().Tokens() {
		if token.Role == accounts.RoleSigner {
			e.AddMailServer(e.Now, token.ID)
		}
	}
}

// AddSetupLink creates a setup link for a domain and returns its secret.
func (e *Env) AddSetupLink(domain string) string {
	e.Helper()
	return string(Decode[api.SetupLink](e,
		e.MustDo(http.StatusCreated, "POST", "/v1/domains/"+domain+"/setup-links", `{}`)).Secret)
}

// RequestSetup sends GET /v1/setup with the secret of a setup link, which it also stores as
// e.Tokens["link"].
func (e *Env) RequestSetup(secret string) Response {
	e.Helper()
	e.Tokens["link"] = secret
	return e.DoAs("link", "GET", "/v1/setup", "")
}

// AddDomainWithSetupLink enables DNS verification, adds a domain, and stores the secret of a setup
// link for it as e.Tokens["link"].
func (e *Env) AddDomainWithSetupLink(tenant, domain string, mode api.DomainMode) api.Domain {
	e.Helper()
	e.SetDNSVerification(true)
	d := e.AddDomain(tenant, domain, mode)
	e.Tokens["link"] = e.AddSetupLink(d.ID)
	return d
}

// GetSetup returns the setup data for the link in e.Tokens["link"].
func (e *Env) GetSetup() api.Setup {
	e.Helper()
	resp := e.DoAs("link", "GET", "/v1/setup", "")
	if resp.Code != http.StatusOK {
		e.Fatalf("GET /v1/setup = %d %s, want 200", resp.Code, resp.Body)
	}
	return Decode[api.Setup](e, resp)
}

// Snippet returns a domain's records as "authd domain show --records" prints them.
func (e *Env) Snippet(domain, format string) string {
	e.Helper()
	text, err := snippet.Render(e.GetDetails(domain).Setup, format, snippet.Options{})
	if err != nil {
		e.Fatal(err)
	}
	return text
}
