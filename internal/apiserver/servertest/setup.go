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
		if token.Scope == accounts.ScopeSigner {
			e.AddMailServer(e.Now, token.ID)
		}
	}
}

// AddMailServer adds a mail server whose last request for keys was at the given time.
func (e *Env) AddMailServer(at time.Time, token string) keyusage.Signer {
	s := keyusage.SignerFromAddr(token, netip.MustParseAddr("192.0.2.25"))
	e.SignerStatuses = append(e.SignerStatuses, keyusage.SignerStatus{Signer: s, SignerActivity: keyusage.SignerActivity{LastSeenAt: at.Unix()}})
	return s
}

// Explain returns the result of GET /v1/mail-check/ followed by query.
func (e *Env) Explain(query string) api.MailExplanation {
	e.Helper()
	return Decode[api.MailExplanation](e, e.MustDo(http.StatusOK, "GET", "/v1/mail-check/"+query, ""))
}

// AddSetupLink creates a setup link for a domain and returns its secret.
func (e *Env) AddSetupLink(domain string) string {
	e.Helper()
	return string(Decode[api.SetupLink](e, e.MustDo(http.StatusCreated, "POST", "/v1/domains/"+domain+"/setup-links", `{}`)).Secret)
}

// RequestSetup sends GET /v1/setup with the secret of a setup link, which it also stores as
// e.TokensByScope["link"].
func (e *Env) RequestSetup(secret string) Response {
	e.Helper()
	e.TokensByScope["link"] = secret
	return e.DoAs("link", "GET", "/v1/setup", "")
}

// AdvanceRotations advances all bulk rotations until none is due, as the leader would.
func (e *Env) AdvanceRotations() {
	e.Helper()
	for range 100 {
		due := e.State().Rotations().DueIDs(e.ClusterTime)
		if len(due) == 0 {
			return
		}
		if _, _, err := e.Propose(e.Context(), cluster.Actor{ID: "key-rotator"}, state.AdvanceRotation{ID: due[0]}); err != nil {
			e.Fatal(err)
		}
	}
	e.Fatal("rotations are still due after 100 steps")
}

// AddDomainWithSetupLink enables DNS verification, adds a domain, and stores the secret of a setup
// link for it as e.TokensByScope["link"].
func (e *Env) AddDomainWithSetupLink(tenant, domain string, mode api.DomainMode) api.Domain {
	e.Helper()
	e.SetDNSVerification(true)
	d := e.AddDomain(tenant, domain, mode)
	e.TokensByScope["link"] = e.AddSetupLink(d.ID)
	return d
}

// GetSetup returns the setup data for the link in e.TokensByScope["link"].
func (e *Env) GetSetup() api.Setup {
	e.Helper()
	resp := e.DoAs("link", "GET", "/v1/setup", "")
	if resp.Code != http.StatusOK {
		e.Fatalf("GET /v1/setup = %d %s, want 200", resp.Code, resp.Body)
	}
	return Decode[api.Setup](e, resp)
}

// ObserveAllRecords commits a DNS check that found all records of a tenant's domain in the zone of
// its registrable domain.
func (e *Env) ObserveAllRecords(domain, tenant string) {
	e.Helper()
	for _, d := range e.State().DomainsNamed(MustName(domain)) {
		if d.Tenant != tenant {
			continue
		}
		cmd := state.RecordDNSCheck{ID: d.ID, Records: make([]state.ObservedRecord, d.NumRecordsToCheck()), SigningScopeLabelCount: uint8(d.RegisteredDomain.NumLabels())}
		for i := range cmd.Records {
			cmd.Records[i] = state.ObservedRecord{Status: state.StatusFound, ProvesOwnership: i < max(1, len(d.Targets.Keys))}
		}
		e.MustApply(cmd)
	}
}

// GetOneClickSetup returns the Domain Connect result for d. It first allows the return URL's origin
// for the tenant.
func (e *Env) GetOneClickSetup(d api.Domain) api.OneClickSetup {
	e.Helper()
	e.MustDo(http.StatusOK, "PATCH", "/v1/tenants/"+d.Tenant, `{"frame_ancestors":["https://app.acme.example"]}`)
	return Decode[api.OneClickSetup](e, e.MustDo(http.StatusOK, "GET", "/v1/domains/"+d.ID+"/one-click-setup?return_url="+url.QueryEscape("https://app.acme.example/?a=b"), ""))
}
