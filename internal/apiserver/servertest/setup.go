package servertest

import (
	"net/http"
	"net/netip"
	"net/url"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/cluster/keyusage"
	"authd/cluster/state"
	"authd/cluster/state/accounts"
)

// SigningCustomer is a customer whose mail is signed, and a mail server that signs it.
func (e *Env) AddSigningDomain(domain, mode string) api.Domain {
	e.Helper()
	d := e.AddDomain("acme", domain, mode)
	e.SetVerification(true)
	e.SetCustomerRecords(d, "")
	e.AddMailServers()
	return d
}

// AddMailServers has a mail server for each signer token. Each just asked for keys.
func (e *Env) AddMailServers() {
	e.Helper()
	for token := range e.State().Accounts().Tokens() {
		if token.Scope == accounts.ScopeSigner {
			e.AddMailServer(e.Now, token.ID)
		}
	}
}

// AddMailServer is one that asked for keys at a time.
// AddMailServer has a mail server that last asked for keys at a time.
func (e *Env) AddMailServer(at time.Time, token string) keyusage.Signer {
	s := keyusage.SignerFromAddr(token, netip.MustParseAddr("192.0.2.25"))
	e.SignerStatuses = append(e.SignerStatuses, keyusage.SignerStatus{Signer: s, SignerActivity: keyusage.SignerActivity{LastSeenAt: at.Unix()}})
	return s
}

// Explain asks why mail from an address fails.
func (e *Env) Explain(query string) api.Explanation {
	e.Helper()
	return Decode[api.Explanation](e, e.MustDo(http.StatusOK, "GET", "/v1/explain/"+query, ""))
}

// Link makes a link to a domain's set-up page, and gives its secret.
func (e *Env) AddSetupLink(domain string) string {
	e.Helper()
	return string(Decode[api.SetupLink](e, e.MustDo(http.StatusCreated, "POST", "/v1/domains/"+domain+"/links", `{}`)).Secret)
}

// Visit asks for the set-up page with the secret of a link.
func (e *Env) RequestSetup(secret string) Response {
	e.Helper()
	e.Tokens["link"] = secret
	return e.As("link", "GET", "/v1/setup", "")
}

// AdvanceRotations does what the leader does for rotations of many domains.
func (e *Env) AdvanceRotations() {
	e.Helper()
	for range 100 {
		due := e.State().Rotations().DueIDs(e.ClusterTime)
		if len(due) == 0 {
			return
		}
		if _, _, err := e.Propose(e.Context(), cluster.Actor{ID: "rotator"}, state.AdvanceRotation{ID: due[0]}); err != nil {
			e.Fatal(err)
		}
	}
	e.Fatal("it never ends")
}

// Customer opens the page of a new domain.
func (e *Env) AddDomainWithLink(tenant, domain, mode string) api.Domain {
	e.Helper()
	e.SetVerification(true)
	d := e.AddDomain(tenant, domain, mode)
	e.Tokens["link"] = e.AddSetupLink(d.ID)
	return d
}

// SetupPage is the set-up page as the customer sees it now.
func (e *Env) GetSetup() api.Setup {
	e.Helper()
	resp := e.As("link", "GET", "/v1/setup", "")
	if resp.Code != http.StatusOK {
		e.Fatalf("the page: %d %s", resp.Code, resp.Body)
	}
	return Decode[api.Setup](e, resp)
}

// FindRecords has a DNS check find all records of a tenant's domain, in the DNS zone of its registered domain.
func (e *Env) ObserveAllRecords(domain, tenant string) {
	e.Helper()
	for _, d := range e.State().DomainsNamed(MustName(domain)) {
		if d.Tenant != tenant {
			continue
		}
		cmd := state.RecordDNSCheck{ID: d.ID, Records: make([]state.ObservedRecord, d.ObservedCount()), ScopeLabels: uint8(d.RegisteredDomain.NumLabels())}
		for i := range cmd.Records {
			cmd.Records[i] = state.ObservedRecord{Status: state.StatusFound, ProvesOwnership: i < max(1, len(d.Targets.Keys))}
		}
		e.MustApply(cmd)
	}
}

// OneClick asks for the link with which the DNS provider adds the records of a domain.
func (e *Env) GetOneClick(d api.Domain) api.OneClickSetup {
	e.Helper()
	e.MustDo(http.StatusOK, "PATCH", "/v1/tenants/"+d.Tenant, `{"frames":["https://app.acme.example"]}`)
	return Decode[api.OneClickSetup](e, e.MustDo(http.StatusOK, "GET", "/v1/domains/"+d.ID+"/one-click?return="+url.QueryEscape("https://app.acme.example/?a=b"), ""))
}
