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

// A oneClickHandler lets customers have their DNS provider add the records, using the Domain
// Connect protocol.
type oneClickHandler struct {
	*request.Writer
	keyring        Keyring
	dnsChecker     *domains.DNSChecker
	providerFinder *domainconnect.Finder
	catalog        *i18n.Catalog
}

func (h *oneClickHandler) Register(routes *request.Routes) {
	h.registerDomainConnectRoutes(routes)
	tags := []string{"Domains"}
	request.Register(routes, huma.Operation{
		OperationID: "get-domain-connect-template", Method: http.MethodGet, Path: "/v1/domains/{domain}/domain-connect-template", Tags: tags,
		Summary: "Get the Domain Connect template for a domain",
		Description: "The template also applies to all domains that use the same record names. It has the format of the public Domain Connect " +
			"template repository, where the file is named `providerId.serviceId.json`.",
	}, request.AccessRead|request.AccessApp, func(ctx context.Context, in *request.DomainPath) (*struct{ Body api.DomainConnectTemplate }, error) {
		req := request.FromContext(ctx)
		d, err := req.FindDomain(in.Domain)
		if err != nil {
			return nil, err
		}
		k, err := h.loadDomainConnectKey()
		if err != nil {
			return nil, err
		}
		a, err := h.newTemplateApplyRequest(req.State, d, k, d.CustomerZoneApex().Host())
		if err != nil {
			return nil, request.Errorf(http.StatusConflict, api.CodeConflict, "domain", "%s", err)
		}
		return &struct{ Body api.DomainConnectTemplate }{a.Template}, nil
	})
	request.Register(routes, huma.Operation{
		OperationID: "get-one-click-setup", Method: http.MethodGet, Path: "/v1/domains/{domain}/one-click-setup", Tags: tags,
		Summary: "Check whether the customer's DNS provider supports one-click setup, and get its URL",
		Description: "Intended for the platform's own pages. Tenants should send their customers the setup link instead: the setup page shows who " +
			"will send mail as the domain, and offers one-click setup.",
	}, request.AccessRead, h.showOneClick)
}

// newTemplateApplyRequest returns the Domain Connect template for d together with the values that
// the DNS provider needs to apply it.
func (h *oneClickHandler) newTemplateApplyRequest(st state.State, d *state.Domain, k domainConnectKey, zone string) (domainconnect.ApplyRequest, error) {
	brand := platformAppearance(st)
	p := domainconnect.Platform{ProviderID: k.Provider, Name: brand.Name, KeyDomain: k.Zone.Host()}
	if u, err := url.Parse(brand.SetupBaseURL); err == nil {
		p.RedirectHost = u.Hostname()
	}
	return domainconnect.NewApplyRequest(p, cmp.Or(tenantDisplayName(st, d.Tenant), "account "+d.Tenant), domains.ViewDomain(st, d), zone)
}

// tenantDisplayName returns the tenant's name as shown to customers. It returns "" if the tenant
// has no name other than its ID, which would mean nothing to them.
func tenantDisplayName(st state.State, tenant string) string {
	t, ok := st.Accounts().Tenant(tenant)
	if !ok || t.Name == tenant {
		return ""
	}
	return domainconnect.SanitizeName(t.Name)
}

// isAllowedReturnURL reports whether the DNS provider may redirect customers to address after they
// accept or decline. Its origin must be one of the platform's or the tenant's sites, or one that
// may embed the setup page. The platform signs the URL, so it must not vouch for other sites.
func isAllowedReturnURL(st state.State, tenant, address string) bool {
	u := request.ParseWebURL(address)
	if u == nil {
		return false
	}
	brand := platformAppearance(st)
	custom := tenantAppearance(st, tenant)
	origin := u.Scheme + "://" + u.Host
	for _, trusted := range []string{brand.SetupBaseURL, brand.HomeURL, brand.ReturnURL, custom.HomeURL, custom.ReturnURL} {
		if site := request.ParseWebURL(trusted); trusted != "" && site != nil && site.Scheme+"://"+site.Host == origin {
			return true
		}
	}
	t, ok := st.Accounts().Tenant(tenant)
	return ok && slices.Contains(strings.Fields(t.FrameAncestors), origin)
}

func (h *oneClickHandler) showOneClick(ctx context.Context, in *struct {
	request.DomainPath
	ReturnURL string `query:"return_url" maxLength:"500" example:"https://app.acme.example/domains" doc:"URL to which the DNS provider redirects the customer afterwards. If omitted, the provider closes its window."`
}) (*struct{ Body api.OneClickSetup }, error) {
	req := request.FromContext(ctx)
	d, err := req.FindDomain(in.Domain)
	if err != nil {
		return nil, err
	}
	if in.ReturnURL != "" && !isAllowedReturnURL(req.State, d.Tenant, in.ReturnURL) {
		return nil, request.InvalidField("return_url", "%q is not on a site of the platform (see authd settings show) or of the tenant (see authd tenant set --frame-ancestors)", request.TruncateInput(in.ReturnURL))
	}
	if t, ok := req.State.Accounts().Tenant(d.Tenant); ok && t.Suspended {
		return nil, request.Errorf(http.StatusConflict, api.CodeTenantSuspended, "domain", "tenant %s is suspended, so its domains cannot be set up", d.Tenant)
	}
	ctx, cancel := context.WithTimeout(ctx, domains.DNSCheckTimeout)
	defer cancel()
	ctx, budget, err := h.dnsChecker.AcquireQueryBudget(ctx, req.State, d.Tenant, d.VerifiedAt != 0)
	if err != nil {
		return nil, err
	}
	defer budget.ReleaseAndCharge()
	preflight, err := h.dnsChecker.Preflight(ctx, req.State, d.Tenant, d.Name, d.Mode)
	if err != nil {
		return nil, err
	}
	var out api.OneClickSetup
	if !preflight.IsConflictFree() {
		out.Detail = "the DNS provider would delete any records below " + preflight.Domain + ", so the customer must review them first"
		if len(preflight.InheritedRecords) > 0 {
			out.Detail = "a wildcard would stop matching " + preflight.Domain + ", so the customer must review its records first"
		}
		if len(preflight.ConflictingRecords) > 0 {
			out.Detail = "the DNS provider would delete the records at " + preflight.ConflictingRecords[0].Name + ", so the customer must review them first"
		}
		return &struct{ Body api.OneClickSetup }{out}, nil
	}
	view := domains.ViewDomain(req.State, d)
	h.dnsChecker.FillLastCheck(ctx, d, &view)
	if domains.HasRecordsInOtherZone(&view) {
		out.Detail = "some of the names are delegated to other name servers, so the DNS provider of " + preflight.Zone + " cannot add all records"
		return &struct{ Body api.OneClickSetup }{out}, nil
	}
	for _, r := range view.Records {
		if r.AdviceData != nil && i18n.ReportsNameInUse(r.AdviceData.MessageCode) {
			out.Detail = "the DNS provider would delete the records at " + r.Name + ", so the customer must review them first"
			return &struct{ Body api.OneClickSetup }{out}, nil
		}
	}
	k, err := h.loadDomainConnectKey()
	if err != nil {
		return nil, err
	}
	a, err := h.newTemplateApplyRequest(req.State, d, k, preflight.Zone)
	if err != nil {
		out.Detail = err.Error()
		return &struct{ Body api.OneClickSetup }{out}, nil
	}
	offer := h.queryProvider(ctx, a)
	out.DNSProvider = offer.settings.Name
	out.Detail = offer.unavailableReason
	if offer.unavailableReason == "" {
		out.URL, err = k.signedURL(offer.settings, a, in.ReturnURL)
		out.Detail = "send the customer to this URL"
	}
	return &struct{ Body api.OneClickSetup }{out}, err
}

// A oneClickSupport records whether a DNS provider supports a template.
type oneClickSupport struct {
	settings          domainconnect.Settings
	serviceID         string // the template's service ID, if supported
	unavailableReason string // why one-click setup is unavailable; empty if it is available
}

// queryProvider asks the DNS provider of a's zone whether it supports a's template.
func (h *oneClickHandler) queryProvider(ctx context.Context, a domainconnect.ApplyRequest) oneClickSupport {
	s, err := h.providerFinder.DiscoverSettings(ctx, a.Domain)
	if errors.Is(err, domainconnect.ErrNotSupported) {
		return oneClickSupport{settings: s, unavailableReason: domainconnect.ErrNotSupported.Error()}
	}
	if err != nil {
		return h.unreachableProviderResult(s, a, err)
	}
	switch supported, err := h.providerFinder.SupportsTemplate(ctx, s, a.Template); {
	case err != nil:
		return h.unreachableProviderResult(s, a, err)
	case !supported:
		return oneClickSupport{settings: s, unavailableReason: fmt.Sprintf("%s has not installed the Domain Connect template %s.%s", s.Name, a.Template.ProviderID, a.Template.ServiceID)}
	}
	return oneClickSupport{settings: s, serviceID: a.Template.ServiceID}
}

// unreachableProviderResult logs err and returns the offer for a provider that could not be
// queried. The owner of a zone chooses which server the node contacts, and err may reveal the
// node's network, so only the operator sees it.
func (h *oneClickHandler) unreachableProviderResult(s domainconnect.Settings, a domainconnect.ApplyRequest, err error) oneClickSupport {
	h.Logger.Info("Domain Connect request to a customer's DNS provider failed", "zone", a.Domain, "error", err)
	return oneClickSupport{settings: s, unavailableReason: "the DNS provider returned no usable Domain Connect response"}
}

// queryProviderAfterPreflight queries the customer's DNS provider after a preflight check. It
// returns no offer if the provider would delete records, because the customer must review those
// first.
func (h *oneClickHandler) queryProviderAfterPreflight(ctx context.Context, st state.State, d *state.Domain, preflight *api.DNSPreflight) oneClickSupport {
	if _, ok := st.Nodes().Secret(domainConnectSecretName); !ok || !preflight.IsConflictFree() {
		return oneClickSupport{}
	}
	k, err := h.loadDomainConnectKey()
	if err != nil {
		h.Logger.Error("cannot read the Domain Connect key; one-click setup is unavailable", "error", err)
		return oneClickSupport{}
	}
	a, err := h.newTemplateApplyRequest(st, d, k, preflight.Zone)
	if err != nil {
		return oneClickSupport{} // the domain has custom record names, which no template covers
	}
	return h.queryProvider(ctx, a)
}

// oneClickURLForPage returns the one-click URL for d's setup page, or "" if the provider does not
// support the template that d needs now.
func (h *oneClickHandler) oneClickURLForPage(ctx context.Context, d *state.Domain, zone string, offer oneClickSupport) string {
	if offer.serviceID == "" {
		return ""
	}
	st := h.Replica.State()
	k, err := h.loadDomainConnectKey()
	if err != nil {
		return ""
	}
	a, err := h.newTemplateApplyRequest(st, d, k, zone)
	if err != nil || a.Template.ServiceID != offer.serviceID {
		return ""
	}
	returnURL := ""
	if address := platformAppearance(st).SetupBaseURL; address != "" {
		key, err := h.keyring.DerivedKey(linkKeyPurpose)
		if err != nil {
			return ""
		}
		req := request.FromContext(ctx)
		returnURL = address + "/s/" + signedLinkSecret(key, d, req.Caller.SetupLink.ExpiresAt) + "/back"
		if l := request.FromContext(ctx).AcceptLanguage; l != "" {
			returnURL += "?language=" + h.catalog.Negotiate("", l).Tag
		}
	}
	signed, err := k.signedURL(offer.settings, a, returnURL)
	if err != nil {
		h.Logger.Error("cannot sign the one-click URL for a setup page", "error", err)
	}
	return signed
}

// signedURL returns the signed URL at which the DNS provider applies a.
func (k domainConnectKey) signedURL(s domainconnect.Settings, a domainconnect.ApplyRequest, returnURL string) (string, error) {
	pair, err := keys.PairFromCompactKey(k.Public, k.Private)
	if err != nil {
		return "", fmt.Errorf("parse Domain Connect key: %w", err)
	}
	return domainconnect.Key{Host: domainConnectKeyLabel(k.Number), Private: pair.Signer()}.SignedURL(s, a, returnURL)
}
