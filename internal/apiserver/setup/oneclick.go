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
	material  Material
	dnsChecks *domains.DNSChecks
	finder    *domainconnect.Finder
	words     *i18n.Catalog
}

func (h *oneClick) Register(to *request.Routes) {
	h.registerKey(to)
	tags := []string{"Domains"}
	request.Add(to, huma.Operation{
		OperationID: "domain-template", Method: http.MethodGet, Path: "/v1/domains/{domain}/template", Tags: tags,
		Summary:     "The template of records for DNS providers that fits a domain, and all domains with the same names",
		Description: "It is in the form of the public repository of Domain Connect. The file is named providerId.serviceId.json.",
	}, request.Reader|request.Tenant, func(ctx context.Context, in *request.DomainPath) (*struct{ Body api.Template }, error) {
		req := request.From(ctx)
		d, err := req.Domain(in.Domain)
		if err != nil {
			return nil, err
		}
		k, err := h.connectKey()
		if err != nil {
			return nil, err
		}
		a, err := h.application(req.Machine, d, k, d.Zone().Host())
		if err != nil {
			return nil, request.Problem(http.StatusConflict, api.CodeConflict, "domain", "%s", err)
		}
		return &struct{ Body api.Template }{a.Template}, nil
	})
	request.Add(to, huma.Operation{
		OperationID: "one-click", Method: http.MethodGet, Path: "/v1/domains/{domain}/one-click", Tags: tags,
		Summary:     "Ask the customer's DNS provider whether it adds the records with one click, and where",
		Description: "For the platform's own pages. Tenants send their customers the link to the set-up page, which says who will send as whom, and has the button.",
	}, request.Reader, h.offer)
}

// application is the template for a domain, with what its DNS provider needs.
func (h *oneClick) application(m state.Machine, d *state.Domain, k connectKey, zone string) (domainconnect.Application, error) {
	brand := appearance(m)
	p := domainconnect.Platform{Provider: k.Provider, Name: brand.Name, KeyDomain: k.Zone.Host()}
	if u, err := url.Parse(brand.Address); err == nil {
		p.Return = u.Hostname()
	}
	return domainconnect.Apply(p, cmp.Or(accountName(m, d.Tenant), "account "+d.Tenant), domains.View(m, d), zone)
}

// accountName is what customers read of the tenant that will send; empty: nobody gave it a name, and its ID says nothing to them.
func accountName(m state.Machine, tenant string) string {
	t, ok := m.Accounts().Tenant(tenant)
	if !ok || t.Name == tenant {
		return ""
	}
	return domainconnect.Plain(t.Name)
}

// comesBack says whether customers may be sent to an address after they agreed, or declined: it is of the platform's
// pages, or of the tenant's own that may show the set-up page. The platform signs the link, so it would vouch for others.
func comesBack(m state.Machine, tenant, address string) bool {
	u := request.WebAddress(address)
	if u == nil {
		return false
	}
	brand, tenants, origin := appearance(m), appearanceOf(m, tenant), u.Scheme+"://"+u.Host
	for _, own := range []string{brand.Address, brand.Home, brand.Return, tenants.Home, tenants.Return} {
		if at := request.WebAddress(own); own != "" && at != nil && at.Scheme+"://"+at.Host == origin {
			return true
		}
	}
	t, ok := m.Accounts().Tenant(tenant)
	return ok && slices.Contains(strings.Fields(t.Frames), origin)
}

func (h *oneClick) offer(ctx context.Context, in *struct {
	request.DomainPath
	Return string `query:"return" maxLength:"500" example:"https://app.acme.example/domains" doc:"Where the customer comes back to. Left out: the provider closes its window."`
}) (*struct{ Body api.OneClick }, error) {
	req := request.From(ctx)
	d, err := req.Domain(in.Domain)
	if err != nil {
		return nil, err
	}
	if in.Return != "" && !comesBack(req.Machine, d.Tenant, in.Return) {
		return nil, request.Invalid("return", "%q is neither on a site of the platform (authd settings) nor on one of the tenant (authd tenant set --frame)", request.Bounded(in.Return))
	}
	if t, ok := req.Machine.Accounts().Tenant(d.Tenant); ok && t.Suspended {
		return nil, request.Problem(http.StatusConflict, api.CodeSuspended, "domain", "tenant %s is suspended, so its customers set nothing up", d.Tenant)
	}
	ctx, cancel := context.WithTimeout(ctx, domains.ProbeTime)
	defer cancel()
	ctx, asked, err := h.dnsChecks.Begin(ctx, req.Machine, d.Tenant, d.ProvenAt != 0)
	if err != nil {
		return nil, err
	}
	defer asked.Done()
	found, err := h.dnsChecks.Preflight(ctx, req.Machine, d.Tenant, d.Name, d.Mode)
	if err != nil {
		return nil, err
	}
	var out api.OneClick
	if !found.Clear() {
		out.Detail = "the DNS provider would delete the records below " + found.Domain + ", if there are any: the customer has to decide that"
		if len(found.InTheWay) > 0 {
			out.Detail = "the DNS provider would delete the records at " + found.InTheWay[0].Name + ": the customer has to decide that"
		}
		return &struct{ Body api.OneClick }{out}, nil
	}
	shown := domains.View(req.Machine, d)
	if h.dnsChecks.Last(ctx, d, &shown); domains.AnsweredElsewhere(&shown) {
		out.Detail = "another company answers for some of the names, so the DNS provider of " + found.Zone + " cannot add all records"
		return &struct{ Body api.OneClick }{out}, nil
	}
	k, err := h.connectKey()
	if err != nil {
		return nil, err
	}
	a, err := h.application(req.Machine, d, k, found.Zone)
	if err != nil {
		out.Detail = err.Error()
		return &struct{ Body api.OneClick }{out}, nil
	}
	o := h.ask(ctx, a)
	out.Provider, out.Detail = o.settings.Name, o.detail
	if o.detail == "" {
		out.URL, err = k.link(o.settings, a, in.Return)
		out.Detail = "send the customer to this address"
		if d.NeedsWildcard() {
			out.Detail += "; the provider does not add *._domainkey, so the customer adds that record by hand"
		}
	}
	return &struct{ Body api.OneClick }{out}, err
}

// offer is what a DNS provider says of a template.
type offer struct {
	settings domainconnect.Settings
	service  string // the template's
	detail   string // why there is no link; empty: there is one
}

// ask asks the provider of a zone whether it knows a template.
func (h *oneClick) ask(ctx context.Context, a domainconnect.Application) offer {
	s, err := h.finder.Find(ctx, a.Domain)
	if errors.Is(err, domainconnect.ErrNone) {
		return offer{settings: s, detail: domainconnect.ErrNone.Error()}
	}
	if err != nil {
		return h.unreachable(s, a, err)
	}
	switch known, err := h.finder.Knows(ctx, s, a.Template); {
	case err != nil:
		return h.unreachable(s, a, err)
	case !known:
		return offer{settings: s, detail: fmt.Sprintf("%s does not have the template %s.%s", s.Name, a.Template.ProviderID, a.Template.ServiceID)}
	}
	return offer{settings: s, service: a.Template.ServiceID}
}

// unreachable is an offer of a provider that could not be asked. Whoever edits a zone chooses whom a node asks. So the reason
// is for the operator alone: it may name what only nodes see.
func (h *oneClick) unreachable(s domainconnect.Settings, a domainconnect.Application, err error) offer {
	h.Logger.Info("a customer's DNS provider was not asked for one click", "zone", a.Domain, "error", err)
	return offer{settings: s, detail: "the DNS provider gave no usable Domain Connect answer"}
}

// offered asks a customer's provider, after a pre-flight. Where the provider would delete something, the customer
// has to see that first: so there is no offer.
func (h *oneClick) offered(ctx context.Context, m state.Machine, d *state.Domain, before *api.Preflight) offer {
	if _, ok := m.Nodes().Secret(connectSecret); !ok || !before.Clear() {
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
	m := h.Replica.Machine()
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
		back = address + "/s/" + sealLink(key, d, request.From(ctx).Who.Link.Ends) + "/back"
		if l := request.From(ctx).Language; l != "" {
			back += "?language=" + h.words.Choose("", l).Tag
		}
	}
	link, err := k.link(o.settings, a, back)
	if err != nil {
		h.Logger.Error("a set-up page has no link to the DNS provider", "error", err)
	}
	return link
}

// link signs a link.
func (k connectKey) link(s domainconnect.Settings, a domainconnect.Application, back string) (string, error) {
	pair, err := keys.Restore(k.Public, k.Private)
	if err != nil {
		return "", fmt.Errorf("reading the key of Domain Connect: %w", err)
	}
	return domainconnect.Key{Host: connectHost(k.Number), Private: pair.Signer()}.Link(s, a, back)
}
