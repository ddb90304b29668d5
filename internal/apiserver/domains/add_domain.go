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
type addDomainResponse struct {
	Status int
	request.LocationHeader
	ETag string `header:"ETag"`
	Body api.AddedDomain
}

// Places of the commands in a batch. They never change, because a repeated request with an Idempotency-Key finds its domain by them.
const (
	batchIndexTenant = iota
	batchIndexDomain
	batchIndexLink
)

func (h *API) addDomain(ctx context.Context, in *struct {
	request.WaitParam
	request.ReasonParam
	Body api.NewDomain
}) (*addDomainResponse, error) {
	req := request.FromContext(ctx)
	if previous, ok := req.State.PreviousResult(req.Idempotency.ForCommand(batchIndexDomain)); ok && previous.Rejection == nil {
		return h.respondWithLink(ctx, http.StatusCreated, previous.ID, h.MarkReplayed(ctx, in.WaitParam, previous))
	}
	if err := checkNewDomainTenant(req, &in.Body); err != nil {
		return nil, err
	}
	domain, err := parseNewDomain(req.State, in.Body, req.Caller.IsAdmin())
	if err != nil {
		return nil, domain.annotateError(err)
	}
	if d, err := domain.findMatching(req.State, in.Body); d != nil || err != nil {
		return h.respondExisting(ctx, in.WaitParam, in.ReasonParam.Reason, in.Body.TenantName, d, err)
	}
	id, err := h.createDomain(ctx, in.WaitParam, in.ReasonParam.Reason, domain, in.Body.TenantName)
	if p := request.AsError(err); p != nil && p.Code == api.CodeConflict { // the same request at the same moment may have been first
		if d, _ := domain.findMatching(h.Replica.State(), in.Body); d != nil {
			return h.respondExisting(ctx, in.WaitParam, in.ReasonParam.Reason, in.Body.TenantName, d, nil)
		}
	}
	return h.respondWithLink(ctx, http.StatusCreated, id, domain.annotateError(err))
}

// checkTenant checks whose the new domain will be.
func checkNewDomainTenant(req *request.Request, in *api.NewDomain) error {
	if callerTenant := req.Caller.Tenant; callerTenant != "" {
		if in.Tenant = cmp.Or(in.Tenant, callerTenant); in.Tenant != callerTenant {
			return request.Forbidden("tenant", "this token adds domains for tenant %s only: leave tenant out", callerTenant)
		}
	}
	if in.Tenant == "" {
		return request.Invalid("tenant", "say which account will send mail from the domain: give the ID that your application has for it")
	}
	if r := apply.CheckDisplayText("tenant_name", in.TenantName); r != nil {
		return request.FromRejection(r)
	}
	t, exists := req.State.Accounts().Tenant(in.Tenant)
	switch {
	case !exists && req.Caller.Tenant != "":
		return request.TenantNotFound(in.Tenant)
	case !exists:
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
const keyGenerationTimeout = 8 * time.Second

// addNew adds a domain, and its tenant if there is none.
func (h *API) createDomain(ctx context.Context, wait request.WaitParam, reason string, domain newDomain, tenantName string) (state.ID, error) {
	st, caller := request.FromContext(ctx).State, request.FromContext(ctx).Caller
	if caller.Tenant != "" {
		if r := st.Accounts().CheckDomainQuota(domain.Tenant); r != nil { // before keys are made for nothing
			return state.ID{}, request.FromRejection(r)
		}
	}
	keyCtx, cancel := context.WithTimeout(ctx, keyGenerationTimeout)
	defer cancel()
	command, err := h.builder.buildWithKeys(keyCtx, domain)
	if err != nil {
		return state.ID{}, err
	}
	batch := []state.Command{batchIndexTenant: ensureTenantCommand(st, domain.Tenant, tenantName), batchIndexDomain: command, batchIndexLink: state.AddSetupLink{Domain: command.ID}}
	if t, exists := st.Accounts().Tenant(domain.Tenant); !exists || cmp.Or(tenantName, t.Name) != t.Name {
		if err := request.DryRun(st, batch); err != nil { // otherwise a refused domain would leave a new tenant, or a new name
			return state.ID{}, err
		}
	}
	results, err := h.WriteAll(ctx, wait, reason, batch...)
	if err != nil {
		return state.ID{}, err
	}
	return results[batchIndexDomain].ID, nil
}

// tenantNamed adds a tenant, or gives it the name that somebody said.
func ensureTenantCommand(st state.State, id, name string) state.Command {
	t, exists := st.Accounts().Tenant(id)
	if !exists {
		return accounts.AddTenant{ID: id, Name: cmp.Or(name, id)}
	}
	if name == "" || name == t.Name { // m may be old: to write its name back would undo somebody's change
		return accounts.PatchTenant{ID: id}
	}
	return accounts.PatchTenant{ID: id, Name: &name}
}

// there finds the domain that a request asks for, if the tenant has it. Whatever the request says of it must be so.
func (c *newDomain) findMatching(st state.State, in api.NewDomain) (*state.Domain, error) {
	d := c.findExisting(st, in)
	if d == nil {
		return nil, nil
	}
	fields := c.differingFields(d, in)
	for _, field := range slices.Sorted(maps.Keys(fields)) {
		p := request.Errorf(http.StatusConflict, api.CodeConflict, field,
			"%s has been added already, with %s %q: to change that, send PATCH /v1/domains/%s", d.Name.Host(), field, fields[field], d.ID)
		p.Conflicts = []string{d.ID.String()}
		return nil, p
	}
	return d, nil
}

// find is there without the comparison. If the request names no mode, a domain in the other mode is the same one: the customer may have
// chosen that mode on the set-up page.
func (c *newDomain) findExisting(st state.State, in api.NewDomain) *state.Domain {
	d, ok := findSameDomain(st, c.AddDomain)
	var names []zone.Name
	if in.Mode == "" {
		names = request.CandidateNames(c.from)
	}
	for _, name := range names {
		for _, other := range st.DomainsNamed(name) {
			if !ok && other.Tenant == c.Tenant && other.State != state.DomainDeleting && c.resolvesTo(st, other, cmp.Or(in.Pool, other.Pool)) {
				d, ok = other, true
			}
		}
	}
	return d
}

// differs are the fields of a request that its domain does not have so, with what it has.
func (c *newDomain) differingFields(d *state.Domain, in api.NewDomain) map[string]string {
	fields := map[string]string{}
	compare := func(field string, given, same bool, current string) {
		if given && !same {
			fields[field] = current
		}
	}
	compare("mode", in.Mode != "", c.Mode == d.Mode, ModeName(d.Mode))
	compare("pool", in.Pool != "", in.Pool == d.Pool, d.Pool)
	compare("dmarc", in.DMARC != "", in.DMARC == d.DMARC, d.DMARC)
	compare("labels", in.Labels != nil, maps.Equal(in.Labels, d.Labels), formatLabels(d.Labels))
	compare("signs_up_to", in.SigningScope != "", c.SigningScope == d.SigningScope(), d.SigningScope().Host())
	names := d.Names
	compare("names", c.Names.Bounce != "" || c.Names.Tracking != "" || len(c.Names.DKIM) > 0,
		slices.Contains([]string{"", names.Bounce}, c.Names.Bounce) && slices.Contains([]string{"", names.Tracking}, c.Names.Tracking) &&
			(len(c.Names.DKIM) == 0 || slices.Equal(c.Names.DKIM, names.DKIM)), strings.Join(append(slices.Clone(names.DKIM), names.Bounce, names.Tracking), " "))
	ring := d.Ring()
	if all := ring.Keys; len(all) > 0 && all[0].ID == 1 && all[0].Payload != "" { // later, authd has rotated what was brought
		for _, k := range c.imported {
			compare("keys", true, slices.ContainsFunc(ring.Keys, func(stored keys.Key) bool { return stored.Payload == k.pair.Payload() }), "another key")
		}
	}
	return fields
}

// labelText writes labels as an import list has them.
func formatLabels(labels map[string]string) string {
	var list []string
	for _, name := range slices.Sorted(maps.Keys(labels)) {
		list = append(list, name+"="+labels[name])
	}
	return strings.Join(list, ";")
}

// isFor says whether a domain is what somebody gets who types the same in a pool. It may have been added for a name of its own, or for a
// mail vendor that accepts more.
func (c *newDomain) resolvesTo(st state.State, d *state.Domain, pool string) bool {
	p, ok := st.PlatformConfig().Pool(pool)
	if !ok {
		return false
	}
	name, r := p.SetupNameFor(c.from, request.RegisteredDomain(c.from), d.Mode)
	return r == nil && name == d.Name
}

// addedBefore is the reply about a domain that was there: it has a new link.
func (h *API) respondExisting(ctx context.Context, wait request.WaitParam, reason, tenantName string, d *state.Domain, err error) (*addDomainResponse, error) {
	if err != nil {
		return nil, err
	}
	_, err = h.WriteAll(ctx, wait, reason, ensureTenantCommand(h.Replica.State(), d.Tenant, tenantName), state.AddSetupLink{Domain: d.ID})
	return h.respondWithLink(ctx, http.StatusOK, d.ID, err)
}

// added is the reply about a domain that is there now, with a link for the customer.
func (h *API) respondWithLink(ctx context.Context, status int, id state.ID, err error) (*addDomainResponse, error) {
	resp, err := responseAfterWrite(h.Writer, id, err)
	if err != nil {
		return nil, err
	}
	st := h.Replica.State()
	d, ok := st.Domain(id)
	if !ok {
		return nil, ConcurrentDeletionError(id)
	}
	out := &addDomainResponse{Status: status, LocationHeader: request.LocationHeader{Location: "/v1/domains/" + resp.Body.ID}, ETag: resp.ETag, Body: api.AddedDomain{Domain: resp.Body}}
	h.dnsChecker.discoverCustomerZone(ctx, st, d, &out.Body.Domain)
	h.dnsChecker.FillLastCheck(ctx, d, &out.Body.Domain)
	link, err := h.newSetupLink(ctx, st, d, st.Time()+state.DefaultSetupLinkTTL, "")
	if out.Body.SetupURL = link.URL; link.URL == "" {
		out.Body.Warning = "there is no link for the customer, because the address of the set-up pages is not set: authd settings --address https://setup.example.com"
	}
	return out, err
}

// mailProviders give addresses to everybody, so nobody can add records for them. These are the largest.
var mailboxProviders = []string{
	"126.com", "163.com", "aol.com", "free.fr", "gmail.com", "gmx.de", "gmx.net", "googlemail.com", "hotmail.com", "icloud.com", "libero.it",
	"live.com", "mail.ru", "me.com", "msn.com", "naver.com", "orange.fr", "outlook.com", "proton.me", "protonmail.com", "qq.com",
	"t-online.de", "web.de", "wp.pl", "yahoo.co.jp", "yahoo.co.uk", "yahoo.com", "yandex.ru",
}

// readTyped finds the part after the @ in what a customer typed.
func parseFromDomain(text string) (zone.Name, error) {
	n, err := request.ParseMailDomain("from", text)
	if err != nil {
		return "", err
	}
	registrable, _ := request.LookupRegistrableDomain(n)
	if slices.Contains(mailboxProviders, registrable.Host()) {
		p := request.Invalid("from", "%s belongs to a mail provider, so the customer cannot add records there: ask for a domain of the customer's own", registrable.Host())
		p.Reason = api.ReasonMailProvider
		return "", p
	}
	if n != registrable && n.FirstLabel() == "www" {
		n = n.Parent()
	}
	return n, nil
}
