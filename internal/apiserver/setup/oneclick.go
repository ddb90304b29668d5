package setup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/danielgtaylor/huma/v2"

	"authd/api"
	"authd/cluster/state"
	"authd/internal/apiserver/domains"
	"authd/internal/apiserver/request"
	"authd/internal/domainconnect"
	"authd/internal/i18n"
	"authd/keys"
)

// oneClick has customers' DNS providers add the records, by Domain Connect.
type oneClick struct {
	*request.Writer
	material  Keyring
	dnsChecks *domains.DNSChecker
	finder    *domainconnect.Finder
	words     *i18n.Catalog
}

func (h *oneClick) Register(to *request.Routes) {
	h.registerKey(to)
	tags := []string{"Domains"}
	request.Register(to, huma.Operation{
		OperationID: "domain-template", Method: http.MethodGet, Path: "/v1/domains/{domain}/template", Tags: tags,
		Summary:     "The template of records for DNS providers that fits a domain, and all domains with the same names",
		Description: "It is in the form of the public repository of Domain Connect. The file is named providerId.serviceId.json.",
	}, request.AccessRead|request.AccessTenantOrApp, func(ctx context.Context, in *request.DomainPath) (*struct{ Body api.DomainConnectTemplate }, error) {
		req := request.FromContext(ctx)
		d, err := req.FindDomain(in.Domain)
		if err != nil {
			return nil, err
		}
		k, err := h.connectKey()
		if err != nil {
			return nil, err
		}
		a, err := h.application(req.State, d, k, d.CustomerZone().Host())
		if err != nil {
			return nil, request.Errorf(http.StatusConflict, api.CodeConflict, "domain", "%s", err)
		}
		return &struct{ Body api.DomainConnectTemplate }{a.Template}, nil
	})
	request.Register(to, huma.Operation{
		OperationID: "one-click", Method: http.MethodGet, Path: "/v1/domains/{domain}/one-click", Tags: tags,
		Summary:     "Ask the customer's DNS provider whether it adds the records with one click, and where",
		Description: "For the platform's own pages. Tenants send their customers the link to the set-up page, which says who will send as whom, and has the button.",
	}, request.AccessRead, h.offer)
}

// application is the template for a domain, with what its DNS provider needs.
func (h *oneClick) application(m state.State, d *state.Domain, k connectKey, zone string) (domainconnect.ApplyRequest, error) {
	brand := appearance(m)
	p := domainconnect.Platform{ProviderID: k.Provider, Name: brand.Name, KeyDomain: k.Zone.Host()}
	if u, err := url.Parse(brand.Address); err == nil {
		p.RedirectHost = u.Hostname()
	}
	return domainconnect.NewApplyRequest(p, cmp.Or(accountName(m, d.Tenant), "account "+d.Tenant), domains.ViewDomain(m, d), zone)
}

// accountName is what customers read of the tenant that will send; empty: nobody gave it a name, and its ID says nothing to them.
func accountName(m state.State, tenant string) string {
	t, ok := m.Accounts().Tenant(tenant)
	if !ok || t.Name == tenant {
		return ""
	}
	return domainconnect.SanitizeName(t.Name)
}

// comesBack says whether customers may be sent to an address after they agreed, or declined: it is of the platform's
// pages, or of the tenant's own that may show the set-up page. The platform signs the link, so it would vouch for others.
func comesBack(m state.State, tenant, address string) bool {
	u := request.ParseWebURL(address)
	if u == nil {
		return false
	}
	brand, tenants, origin := appearance(m), appearanceOf(m, tenant), u.Scheme+"://"+u.Host
	for _, own := range []string{brand.Address, brand.HomeURL, brand.ReturnURL, tenants.HomeURL, tenants.ReturnURL} {
		if at := request.ParseWebURL(own); own != "" && at != nil && at.Scheme+"://"+at.Host == origin {
			return true
		}
	}
	t, ok := m.Accounts().Tenant(tenant)
	return ok && slices.Contains(strings.Fields(t.FrameAncestors), origin)
}

func (h *oneClick) offer(ctx context.Context, in *struct {
	request.DomainPath
	ReturnURL string `query:"return" maxLength:"500" example:"https://app.acme.example/domains" doc:"Where the customer comes back to. Left out: the provider closes its window."`
}) (*struct{ Body api.OneClickSetup }, error) {
	req := request.FromContext(ctx)
	d, err := req.FindDomain(in.Domain)
	if err != nil {
		return nil, err
	}
	if in.ReturnURL != "" && !comesBack(req.State, d.Tenant, in.ReturnURL) {
		return nil, request.Invalid("return", "%q is neither on a site of the platform (authd settings) nor on one of the tenant (authd tenant set --frame)", request.Truncate(in.ReturnURL))
	}
	if t, ok := req.State.Accounts().Tenant(d.Tenant); ok && t.Suspended {
		return nil, request.Errorf(http.StatusConflict, api.CodeSuspended, "domain", "tenant %s is suspended, so its customers set nothing up", d.Tenant)
	}
	ctx, cancel := context.WithTimeout(ctx, domains.DNSCheckTimeout)
	defer cancel()
	ctx, asked, err := h.dnsChecks.AcquireBudget(ctx, req.State, d.Tenant, d.VerifiedAt != 0)
	if err != nil {
		return nil, err
	}
	defer asked.Done()
	found, err := h.dnsChecks.Preflight(ctx, req.State, d.Tenant, d.Name, d.Mode)
	if err != nil {
		return nil, err
	}
	var out api.OneClickSetup
	if !found.IsConflictFree() {
		out.Detail = "the DNS provider would delete the records below " + found.Domain + ", if there are any: the customer has to decide that"
		if len(found.ConflictingRecords) > 0 {
			out.Detail = "the DNS provider would delete the records at " + found.ConflictingRecords[0].Name + ": the customer has to decide that"
		}
		return &struct{ Body api.OneClickSetup }{out}, nil
	}
	shown := domains.ViewDomain(req.State, d)
	if h.dnsChecks.FillLastCheck(ctx, d, &shown); domains.HasRecordsInOtherZone(&shown) {
		out.Detail = "another company answers for some of the names, so the DNS provider of " + found.Zone + " cannot add all records"
		return &struct{ Body api.OneClickSetup }{out}, nil
	}
	k, err := h.connectKey()
	if err != nil {
		return nil, err
	}
	a, err := h.application(req.State, d, k, found.Zone)
	if err != nil {
		out.Detail = err.Error()
		return &struct{ Body api.OneClickSetup }{out}, nil
	}
	o := h.ask(ctx, a)
	out.Provider, out.Detail = o.settings.Name, o.detail
	if o.detail == "" {
		out.URL, err = k.link(o.settings, a, in.ReturnURL)
		out.Detail = "send the customer to this address"
		if d.NeedsWildcard() {
			out.Detail += "; the provider does not add *._domainkey, so the customer adds that record by hand"
		}
	}
	return &struct{ Body api.OneClickSetup }{out}, err
}

// offer is what a DNS provider says of a template.
type offer struct {
	settings domainconnect.Settings
	service  string // the template's
	detail   string // why there is no link; empty: there is one
}

// ask asks the provider of a zone whether it knows a template.
func (h *oneClick) ask(ctx context.Context, a domainconnect.ApplyRequest) offer {
	s, err := h.finder.DiscoverSettings(ctx, a.Domain)
	if errors.Is(err, domainconnect.ErrNotSupported) {
		return offer{settings: s, detail: domainconnect.ErrNotSupported.Error()}
	}
	if err != nil {
		return h.unreachable(s, a, err)
	}
	switch known, err := h.finder.SupportsTemplate(ctx, s, a.Template); {
	case err != nil:
		return h.unreachable(s, a, err)
	case !known:
		return offer{settings: s, detail: fmt.Sprintf("%s does not have the template %s.%s", s.Name, a.Template.ProviderID, a.Template.ServiceID)}
	}
	return offer{settings: s, service: a.Template.ServiceID}
}

// unreachable is an offer of a provider that could not be asked. Whoever edits a zone chooses whom a node asks. So the reason
// is for the operator alone: it may name what only nodes see.
func (h *oneClick) unreachable(s domainconnect.Settings, a domainconnect.ApplyRequest, err error) offer {
	h.Logger.Info("a customer's DNS provider was not asked for one click", "zone", a.Domain, "error", err)
	return offer{settings: s, detail: "the DNS provider gave no usable Domain Connect answer"}
}

// offered asks a customer's provider, after a pre-flight. Where the provider would delete something, the customer
// has to see that first: so there is no offer.
func (h *oneClick) offered(ctx context.Context, m state.State, d *state.Domain, before *api.Preflight) offer {
	if _, ok := m.Nodes().Secret(connectSecret); !ok || !before.IsConflictFree() {
		return offer{}
	}
	k, err := h.connectKey()
	if err != nil {
		h.Logger.Error("no customer gets a link to the DNS provider", "error", err)
		return offer{}
	}
	a, err := h.application(m, d, k, before.Zone)
	if err != nil {
		return offer{} // the domain has names of its own
	}
	return h.ask(ctx, a)
}

// link is what a set-up page points to; empty: the provider does not know the template that fits now.
func (h *oneClick) link(ctx context.Context, d *state.Domain, zone string, o offer) string {
	if o.service == "" {
		return ""
	}
	m := h.Replica.State()
	k, err := h.connectKey()
	if err != nil {
		return ""
	}
	a, err := h.application(m, d, k, zone)
	if err != nil || a.Template.ServiceID != o.service {
		return ""
	}
	back := ""
	if address := appearance(m).Address; address != "" {
		key, err := h.material.DerivedKey(linkPurpose)
		if err != nil {
			return ""
		}
		back = address + "/s/" + sealLink(key, d, request.FromContext(ctx).Caller.SetupLink.ExpiresAt) + "/back"
		if l := request.FromContext(ctx).AcceptLanguage; l != "" {
			back += "?language=" + h.words.Negotiate("", l).Tag
		}
	}
	link, err := k.link(o.settings, a, back)
	if err != nil {
		h.Logger.Error("a set-up page has no link to the DNS provider", "error", err)
	}
	return link
}

// link signs a link.
func (k connectKey) link(s domainconnect.Settings, a domainconnect.ApplyRequest, back string) (string, error) {
	pair, err := keys.PairFromCompact(k.Public, k.Private)
	if err != nil {
		return "", fmt.Errorf("reading the key of Domain Connect: %w", err)
	}
	return domainconnect.Key{Host: connectHost(k.Number), Private: pair.Signer()}.SignedURL(s, a, back)
}
