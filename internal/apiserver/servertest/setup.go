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
func (h *House) SigningCustomer(domain, mode string) api.Domain {
	h.Helper()
	d := h.Claim("acme", domain, mode)
	h.ChecksDNS(true)
	h.Points(d, "")
	h.AddMailServers()
	return d
}

// AddMailServers has a mail server for each signer token. Each just asked for keys.
func (h *House) AddMailServers() {
	h.Helper()
	for token := range h.Machine().Accounts().Tokens() {
		if token.Scope == accounts.ScopeSigner {
			h.AddMailServer(h.Now, token.ID)
		}
	}
}

// AddMailServer is one that asked for keys at a time.
// AddMailServer has a mail server that last asked for keys at a time.
func (h *House) AddMailServer(at time.Time, token string) keyusage.Signer {
	s := keyusage.SignerAt(token, netip.MustParseAddr("192.0.2.25"))
	h.MailServers = append(h.MailServers, keyusage.SignerState{Signer: s, SignerLife: keyusage.SignerLife{SeenAt: at.Unix()}})
	return s
}

// Explain asks why mail from an address fails.
func (h *House) Explain(query string) api.Explanation {
	h.Helper()
	return Read[api.Explanation](h, h.Must(http.StatusOK, "GET", "/v1/explain/"+query, ""))
}

// Link makes a link to a domain's set-up page, and gives its secret.
func (h *House) Link(domain string) string {
	h.Helper()
	return string(Read[api.Link](h, h.Must(http.StatusCreated, "POST", "/v1/domains/"+domain+"/links", `{}`)).Secret)
}

// Visit asks for the set-up page with the secret of a link.
func (h *House) Visit(secret string) Answer {
	h.Helper()
	h.Tokens["link"] = secret
	return h.As("link", "GET", "/v1/setup", "")
}

// AdvanceRotations does what the leader does for rotations of many domains.
func (h *House) AdvanceRotations() {
	h.Helper()
	for range 100 {
		due := h.Machine().Rotations().Due(h.At)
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
func (h *House) Customer(tenant, domain, mode string) api.Domain {
	h.Helper()
	h.ChecksDNS(true)
	d := h.Claim(tenant, domain, mode)
	h.Tokens["link"] = h.Link(d.ID)
	return d
}

// SetupPage is the set-up page as the customer sees it now.
func (h *House) SetupPage() api.Setup {
	h.Helper()
	a := h.As("link", "GET", "/v1/setup", "")
	if a.Code != http.StatusOK {
		h.Fatalf("the page: %d %s", a.Code, a.Body)
	}
	return Read[api.Setup](h, a)
}

// FindRecords has a DNS check find all records of a tenant's domain, in the DNS zone of its registered domain.
func (h *House) FindRecords(domain, tenant string) {
	h.Helper()
	for _, d := range h.Machine().DomainsNamed(MustName(domain)) {
		if d.Tenant != tenant {
			continue
		}
		news := state.NoteDNSCheck{ID: d.ID, Records: make([]state.SeenRecord, d.SeenCount()), Reach: uint8(d.Registrable.Labels())}
		for i := range news.Records {
			news.Records[i] = state.SeenRecord{Status: state.Found, Proves: i < max(1, len(d.Targets.Keys))}
		}
		h.Apply(news)
	}
}

// OneClick asks for the link with which the DNS provider adds the records of a domain.
func (h *House) OneClick(d api.Domain) api.OneClick {
	h.Helper()
	h.Must(http.StatusOK, "PATCH", "/v1/tenants/"+d.Tenant, `{"frames":["https://app.acme.example"]}`)
	return Read[api.OneClick](h, h.Must(http.StatusOK, "GET", "/v1/domains/"+d.ID+"/one-click?return="+url.QueryEscape("https://app.acme.example/?a=b"), ""))
}
