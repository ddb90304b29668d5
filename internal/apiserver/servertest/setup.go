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
func (h *Env) AddSigningDomain(domain, mode string) api.Domain {
	h.Helper()
	d := h.AddDomain("acme", domain, mode)
	h.SetVerification(true)
	h.SetCustomerRecords(d, "")
	h.AddMailServers()
	return d
}

// AddMailServers has a mail server for each signer token. Each just asked for keys.
func (h *Env) AddMailServers() {
	h.Helper()
	for token := range h.State().Accounts().Tokens() {
		if token.Scope == accounts.ScopeSigner {
			h.AddMailServer(h.Now, token.ID)
		}
	}
}

// AddMailServer is one that asked for keys at a time.
// AddMailServer has a mail server that last asked for keys at a time.
func (h *Env) AddMailServer(at time.Time, token string) keyusage.Signer {
	s := keyusage.SignerFromAddr(token, netip.MustParseAddr("192.0.2.25"))
	h.SignerStatuses = append(h.SignerStatuses, keyusage.SignerStatus{Signer: s, SignerActivity: keyusage.SignerActivity{LastSeenAt: at.Unix()}})
	return s
}

// Explain asks why mail from an address fails.
func (h *Env) Explain(query string) api.Explanation {
	h.Helper()
	return Decode[api.Explanation](h, h.MustDo(http.StatusOK, "GET", "/v1/explain/"+query, ""))
}

// Link makes a link to a domain's set-up page, and gives its secret.
func (h *Env) AddSetupLink(domain string) string {
	h.Helper()
	return string(Decode[api.SetupLink](h, h.MustDo(http.StatusCreated, "POST", "/v1/domains/"+domain+"/links", `{}`)).Secret)
}

// Visit asks for the set-up page with the secret of a link.
func (h *Env) RequestSetup(secret string) Response {
	h.Helper()
	h.Tokens["link"] = secret
	return h.As("link", "GET", "/v1/setup", "")
}

// AdvanceRotations does what the leader does for rotations of many domains.
func (h *Env) AdvanceRotations() {
	h.Helper()
	for range 100 {
		due := h.State().Rotations().DueIDs(h.ClusterTime)
		if len(due) == 0 {
			return
		}
		if _, _, err := h.Propose(h.Context(), cluster.Actor{ID: "rotator"}, state.AdvanceRotation{ID: due[0]}); err != nil {
			h.Fatal(err)
		}
	}
	h.Fatal("it never ends")
}

// Customer opens the page of a new domain.
func (h *Env) AddDomainWithLink(tenant, domain, mode string) api.Domain {
	h.Helper()
	h.SetVerification(true)
	d := h.AddDomain(tenant, domain, mode)
	h.Tokens["link"] = h.AddSetupLink(d.ID)
	return d
}

// SetupPage is the set-up page as the customer sees it now.
func (h *Env) GetSetup() api.Setup {
	h.Helper()
	a := h.As("link", "GET", "/v1/setup", "")
	if a.Code != http.StatusOK {
		h.Fatalf("the page: %d %s", a.Code, a.Body)
	}
	return Decode[api.Setup](h, a)
}

// FindRecords has a DNS check find all records of a tenant's domain, in the DNS zone of its registered domain.
func (h *Env) ObserveAllRecords(domain, tenant string) {
	h.Helper()
	for _, d := range h.State().DomainsNamed(MustName(domain)) {
		if d.Tenant != tenant {
			continue
		}
		news := state.RecordDNSCheck{ID: d.ID, Records: make([]state.ObservedRecord, d.ObservedCount()), ScopeLabels: uint8(d.RegisteredDomain.NumLabels())}
		for i := range news.Records {
			news.Records[i] = state.ObservedRecord{Status: state.StatusFound, ProvesOwnership: i < max(1, len(d.Targets.Keys))}
		}
		h.MustApply(news)
	}
}

// OneClick asks for the link with which the DNS provider adds the records of a domain.
func (h *Env) GetOneClick(d api.Domain) api.OneClickSetup {
	h.Helper()
	h.MustDo(http.StatusOK, "PATCH", "/v1/tenants/"+d.Tenant, `{"frames":["https://app.acme.example"]}`)
	return Decode[api.OneClickSetup](h, h.MustDo(http.StatusOK, "GET", "/v1/domains/"+d.ID+"/one-click?return="+url.QueryEscape("https://app.acme.example/?a=b"), ""))
}
