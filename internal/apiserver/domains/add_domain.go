package domains

import (
	"cmp"
	"context"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	"authd/api"
	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/cluster/state/apply"
	"authd/internal/apiserver/request"
	"authd/keys"
	"authd/zone"
)

// Adding a customer is one request: it adds the tenant, the domain and a link to the set-up page. Clients repeat it when a reply is lost,
// and whenever the customer asks again. So it finds what it added before.

// addedReply has 201 for a new domain, and 200 for one that was there.
type addedReply struct {
	Status int
	request.LocationHeader
	ETag string `header:"ETag"`
	Body api.AddedDomain
}

// Places of the commands in a batch. They never change, because a repeated request with an Idempotency-Key finds its domain by them.
const (
	atTenant = iota
	atDomain
	atLink
)

func (h *API) addDomain(ctx context.Context, in *struct {
	request.WaitParam
	request.ReasonParam
	Body api.NewDomain
}) (*addedReply, error) {
	req := request.FromContext(ctx)
	if first, known := req.State.PreviousResult(req.Idempotency.ForCommand(atDomain)); known && first.Rejection == nil {
		return h.added(ctx, http.StatusCreated, first.ID, h.MarkReplayed(ctx, in.WaitParam, first))
	}
	if err := checkTenant(req, &in.Body); err != nil {
		return nil, err
	}
	domain, err := readNewDomain(req.State, in.Body, req.Caller.IsAdmin())
	if err != nil {
		return nil, domain.reasoned(err)
	}
	if d, err := domain.there(req.State, in.Body); d != nil || err != nil {
		return h.addedBefore(ctx, in.WaitParam, in.ReasonParam.Reason, in.Body.TenantName, d, err)
	}
	id, err := h.addNew(ctx, in.WaitParam, in.ReasonParam.Reason, domain, in.Body.TenantName)
	if p := request.AsError(err); p != nil && p.Code == api.CodeConflict { // the same request at the same moment may have been first
		if d, _ := domain.there(h.Replica.State(), in.Body); d != nil {
			return h.addedBefore(ctx, in.WaitParam, in.ReasonParam.Reason, in.Body.TenantName, d, nil)
		}
	}
	return h.added(ctx, http.StatusCreated, id, domain.reasoned(err))
}

// checkTenant checks whose the new domain will be.
func checkTenant(req *request.Request, in *api.NewDomain) error {
	if own := req.Caller.Tenant; own != "" {
		if in.Tenant = cmp.Or(in.Tenant, own); in.Tenant != own {
			return request.Forbidden("tenant", "this token adds domains for tenant %s only: leave tenant out", own)
		}
	}
	if in.Tenant == "" {
		return request.Invalid("tenant", "say which account will send mail from the domain: give the ID that your application has for it")
	}
	if r := apply.CheckDisplayText("tenant_name", in.TenantName); r != nil {
		return request.FromRejection(r)
	}
	t, there := req.State.Accounts().Tenant(in.Tenant)
	switch {
	case !there && req.Caller.Tenant != "":
		return request.TenantNotFound(in.Tenant)
	case !there:
		if r := apply.CheckID("tenant", in.Tenant); r != nil {
			return request.FromRejection(r)
		}
	case req.Caller.Tenant != "" && in.TenantName != "" && in.TenantName != t.Name:
		return request.Forbidden("tenant_name", "customers read this name, so the platform gives it: leave tenant_name out")
	case t.Suspended:
		return request.Errorf(http.StatusConflict, api.CodeSuspended, "tenant", "tenant %s is suspended, so it gets no new domains and links: end the suspension first", t.ID)
	}
	return nil
}

// LinkLife is how long a link to a set-up page is valid, unless the request says otherwise.
const DefaultSetupLinkTTL = state.DefaultSetupLinkTTL * time.Second

// keyTime is how long a request waits for new keys, before the proposal.
const keyTime = 8 * time.Second

// addNew adds a domain, and its tenant if there is none.
func (h *API) addNew(ctx context.Context, w request.WaitParam, reason string, domain newDomain, tenantName string) (state.ID, error) {
	m, who := request.FromContext(ctx).State, request.FromContext(ctx).Caller
	if who.Tenant != "" {
		if r := m.Accounts().CheckDomainQuota(domain.Tenant); r != nil { // before keys are made for nothing
			return state.ID{}, request.FromRejection(r)
		}
	}
	bounded, cancel := context.WithTimeout(ctx, keyTime)
	defer cancel()
	command, err := h.maker.keyed(bounded, domain)
	if err != nil {
		return state.ID{}, err
	}
	batch := []state.Command{atTenant: tenantNamed(m, domain.Tenant, tenantName), atDomain: command, atLink: state.AddSetupLink{Domain: command.ID}}
	if t, there := m.Accounts().Tenant(domain.Tenant); !there || cmp.Or(tenantName, t.Name) != t.Name {
		if err := request.DryRun(m, batch); err != nil { // otherwise a refused domain would leave a new tenant, or a new name
			return state.ID{}, err
		}
	}
	results, err := h.WriteAll(ctx, w, reason, batch...)
	if err != nil {
		return state.ID{}, err
	}
	return results[atDomain].ID, nil
}

// tenantNamed adds a tenant, or gives it the name that somebody said.
func tenantNamed(m state.State, id, name string) state.Command {
	t, there := m.Accounts().Tenant(id)
	if !there {
		return accounts.AddTenant{ID: id, Name: cmp.Or(name, id)}
	}
	if name == "" || name == t.Name { // m may be old: to write its name back would undo somebody's change
		return accounts.PatchTenant{ID: id}
	}
	return accounts.PatchTenant{ID: id, Name: &name}
}

// there finds the domain that a request asks for, if the tenant has it. Whatever the request says of it must be so.
func (c *newDomain) there(m state.State, in api.NewDomain) (*state.Domain, error) {
	d := c.find(m, in)
	if d == nil {
		return nil, nil
	}
	differs := c.differs(d, in)
	for _, field := range slices.Sorted(maps.Keys(differs)) {
		p := request.Errorf(http.StatusConflict, api.CodeConflict, field,
			"%s has been added already, with %s %q: to change that, send PATCH /v1/domains/%s", d.Name.Host(), field, differs[field], d.ID)
		p.Conflicts = []string{d.ID.String()}
		return nil, p
	}
	return d, nil
}

// find is there without the comparison. If the request names no mode, a domain in the other mode is the same one: the customer may have
// chosen that mode on the set-up page.
func (c *newDomain) find(m state.State, in api.NewDomain) *state.Domain {
	d, ok := existing(m, c.AddDomain)
	var names []zone.Name
	if in.Mode == "" {
		names = request.CandidateNames(c.from)
	}
	for _, name := range names {
		for _, other := range m.DomainsNamed(name) {
			if !ok && other.Tenant == c.Tenant && other.State != state.DomainDeleting && c.isFor(m, other, cmp.Or(in.Pool, other.Pool)) {
				d, ok = other, true
			}
		}
	}
	return d
}

// differs are the fields of a request that its domain does not have so, with what it has.
func (c *newDomain) differs(d *state.Domain, in api.NewDomain) map[string]string {
	differs := map[string]string{}
	note := func(field string, given, same bool, has string) {
		if given && !same {
			differs[field] = has
		}
	}
	note("mode", in.Mode != "", c.Mode == d.Mode, ModeName(d.Mode))
	note("pool", in.Pool != "", in.Pool == d.Pool, d.Pool)
	note("dmarc", in.DMARC != "", in.DMARC == d.DMARC, d.DMARC)
	note("labels", in.Labels != nil, maps.Equal(in.Labels, d.Labels), labelText(d.Labels))
	note("signs_up_to", in.SigningScope != "", c.SigningScope == d.SigningScope(), d.SigningScope().Host())
	has := d.Names
	note("names", c.Names.Bounce != "" || c.Names.Tracking != "" || len(c.Names.DKIM) > 0,
		slices.Contains([]string{"", has.Bounce}, c.Names.Bounce) && slices.Contains([]string{"", has.Tracking}, c.Names.Tracking) &&
			(len(c.Names.DKIM) == 0 || slices.Equal(c.Names.DKIM, has.DKIM)), strings.Join(append(slices.Clone(has.DKIM), has.Bounce, has.Tracking), " "))
	ring := d.Ring()
	if first := ring.Keys; len(first) > 0 && first[0].ID == 1 && first[0].Payload != "" { // later, authd has rotated what was brought
		for _, k := range c.brought {
			note("keys", true, slices.ContainsFunc(ring.Keys, func(has keys.Key) bool { return has.Payload == k.pair.Payload() }), "another key")
		}
	}
	return differs
}

// labelText writes labels as an import list has them.
func labelText(labels map[string]string) string {
	var list []string
	for _, name := range slices.Sorted(maps.Keys(labels)) {
		list = append(list, name+"="+labels[name])
	}
	return strings.Join(list, ";")
}

// isFor says whether a domain is what somebody gets who types the same in a pool. It may have been added for a name of its own, or for a
// mail vendor that accepts more.
func (c *newDomain) isFor(m state.State, d *state.Domain, pool string) bool {
	p, ok := m.PlatformConfig().Pool(pool)
	if !ok {
		return false
	}
	name, r := p.SetupNameFor(c.from, request.RegisteredDomain(c.from), d.Mode)
	return r == nil && name == d.Name
}

// addedBefore is the reply about a domain that was there: it has a new link.
func (h *API) addedBefore(ctx context.Context, w request.WaitParam, reason, tenantName string, d *state.Domain, err error) (*addedReply, error) {
	if err != nil {
		return nil, err
	}
	_, err = h.WriteAll(ctx, w, reason, tenantNamed(h.Replica.State(), d.Tenant, tenantName), state.AddSetupLink{Domain: d.ID})
	return h.added(ctx, http.StatusOK, d.ID, err)
}

// added is the reply about a domain that is there now, with a link for the customer.
func (h *API) added(ctx context.Context, status int, id state.ID, err error) (*addedReply, error) {
	shown, err := domainAfter(h.Writer, id, err)
	if err != nil {
		return nil, err
	}
	m := h.Replica.State()
	d, ok := m.Domain(id)
	if !ok {
		return nil, ConcurrentDeletionError(id)
	}
	out := &addedReply{Status: status, LocationHeader: request.LocationHeader{Location: "/v1/domains/" + shown.Body.ID}, ETag: shown.ETag, Body: api.AddedDomain{Domain: shown.Body}}
	h.dnsChecks.placeNew(ctx, m, d, &out.Body.Domain)
	h.dnsChecks.FillLastCheck(ctx, d, &out.Body.Domain)
	link, err := h.setupLink(ctx, m, d, m.Time()+state.DefaultSetupLinkTTL, "")
	if out.Body.SetupURL = link.URL; link.URL == "" {
		out.Body.Warning = "there is no link for the customer, because the address of the set-up pages is not set: authd settings --address https://setup.example.com"
	}
	return out, err
}

// mailProviders give addresses to everybody, so nobody can add records for them. These are the largest.
var mailProviders = []string{
	"126.com", "163.com", "aol.com", "free.fr", "gmail.com", "gmx.de", "gmx.net", "googlemail.com", "hotmail.com", "icloud.com", "libero.it",
	"live.com", "mail.ru", "me.com", "msn.com", "naver.com", "orange.fr", "outlook.com", "proton.me", "protonmail.com", "qq.com",
	"t-online.de", "web.de", "wp.pl", "yahoo.co.jp", "yahoo.co.uk", "yahoo.com", "yandex.ru",
}

// readTyped finds the part after the @ in what a customer typed.
func readTyped(text string) (zone.Name, error) {
	n, err := request.ParseMailDomain("from", text)
	if err != nil {
		return "", err
	}
	of, _ := request.LookupRegistrableDomain(n)
	if slices.Contains(mailProviders, of.Host()) {
		p := request.Invalid("from", "%s belongs to a mail provider, so the customer cannot add records there: ask for a domain of the customer's own", of.Host())
		p.Reason = api.ReasonMailProvider
		return "", p
	}
	if n != of && n.FirstLabel() == "www" {
		n = n.Parent()
	}
	return n, nil
}
