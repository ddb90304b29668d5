package domains

import (
	"context"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	"authd/api"
	"authd/cluster/state"
	"authd/cluster/state/platform"
	"authd/internal/apiserver/request"
	"authd/zone"
)

// Clients repeat the request that adds a domain when a response is lost and whenever the customer
// asks again, so a repeated request returns the domain that the first one added.

// An addDomainResponse has status 201 for a new domain and 200 for an existing one.
type addDomainResponse struct {
	Status int
	request.LocationHeader
	ETag string `header:"ETag"`
	Body api.AddDomainResult
}

func (h *API) addDomain(ctx context.Context, in *struct {
	request.WaitParam
	request.ReasonParam
	Body api.NewDomain
}) (*addDomainResponse, error) {
	req := request.FromContext(ctx)
	if previous, ok := req.State.CachedIdempotentResult(req.Idempotency.ForCommand(0)); ok && previous.Rejection == nil {
		return h.respondWithSetupLink(ctx, http.StatusCreated, previous.ID, h.MarkReplayed(ctx, in.WaitParam, previous))
	}
	if in.Body.Tenant == "" {
		return nil, request.InvalidField("tenant", "tenant is required: set it to the account that will send the mail")
	}
	domain, err := parseNewDomain(req.State, in.Body, req.Caller.IsAdmin())
	if err != nil {
		return nil, domain.annotateError(err)
	}
	if d, err := domain.findIdenticalExisting(req.State, in.Body); d != nil || err != nil {
		return h.respondExisting(ctx, in.WaitParam, in.ReasonParam.Reason, d, err)
	}
	id, err := h.createDomain(ctx, in.WaitParam, in.ReasonParam.Reason, domain)
	if p := request.AsClientError(err); p != nil && p.Code == api.CodeConflict {
		// An identical concurrent request may have added the domain first.
		if d, _ := domain.findIdenticalExisting(h.Replica.State(), in.Body); d != nil {
			return h.respondExisting(ctx, in.WaitParam, in.ReasonParam.Reason, d, nil)
		}
	}
	return h.respondWithSetupLink(ctx, http.StatusCreated, id, domain.annotateError(err))
}

// DefaultSetupLinkTTL is how long a setup link is valid if the request specifies no expiry time.
const DefaultSetupLinkTTL = state.DefaultSetupLinkTTL * time.Second

// keyGenerationTimeout is how long a request waits for new keys before it proposes its command.
const keyGenerationTimeout = 8 * time.Second

// firstCheckTimeout is how long the response for a new domain waits for its first DNS check.
const firstCheckTimeout = 8 * time.Second

// createDomain adds a domain with new or imported keys.
func (h *API) createDomain(ctx context.Context, wait request.WaitParam, reason string, domain newDomainRequest) (state.ID, error) {
	keyCtx, cancel := context.WithTimeout(ctx, keyGenerationTimeout)
	defer cancel()
	command, err := h.addDomainBuilder.buildWithKeys(keyCtx, domain)
	if err != nil {
		return state.ID{}, err
	}
	results, err := h.WriteAll(ctx, wait, reason, command, state.AddSetupLink{Domain: command.ID})
	if err != nil {
		return state.ID{}, err
	}
	return results[0].ID, nil
}

// findIdenticalExisting returns the tenant's existing domain for the request, or nil if there is
// none. It returns a conflict error if the domain differs from a field that the request specifies.
func (c *newDomainRequest) findIdenticalExisting(st state.State, in api.NewDomain) (*state.Domain, error) {
	d := c.findExisting(st, in)
	if d == nil {
		return nil, nil
	}
	fields := c.differingFields(d, in)
	for _, field := range slices.Sorted(maps.Keys(fields)) {
		p := request.Errorf(http.StatusConflict, api.CodeConflict, field,
			"%s already exists with %s %q: to change it, send PATCH /v1/domains/%s", d.Name.Host(), field, fields[field], d.ID)
		p.ConflictingDomainIDs = []string{d.ID.String()}
		return nil, p
	}
	return d, nil
}

// findExisting returns the tenant's existing domain for the request, or nil if there is none. If
// the request specifies no mode, a domain in either mode matches, because the customer may have
// changed the mode on the setup page.
func (c *newDomainRequest) findExisting(st state.State, in api.NewDomain) *state.Domain {
	d, ok := findSameDomain(st, c.AddDomain)
	var names []zone.Name
	if in.Mode == "" {
		names = request.CandidateDomainNames(c.fromDomain)
	}
	for _, name := range names {
		for _, other := range st.DomainsNamed(name) {
			if !ok && other.Tenant == c.Tenant && other.State != state.DomainDeleting && c.wouldYieldNameOf(other) {
				d, ok = other, true
			}
		}
	}
	return d
}

// differingFields returns the fields of the request that differ from d, mapped to d's values.
func (c *newDomainRequest) differingFields(d *state.Domain, in api.NewDomain) map[string]string {
	fields := map[string]string{}
	compare := func(field string, given, same bool, current string) {
		if given && !same {
			fields[field] = current
		}
	}
	compare("mode", in.Mode != "", c.Mode == d.Mode, string(ModeName(d.Mode)))
	compare("pool", in.Pool != "", in.Pool == d.Pool, d.Pool)
	compare("dmarc_policy", in.DMARCPolicy != "", in.DMARCPolicy == d.DMARC, d.DMARC)
	compare("signing_scope", in.SigningScope != "", c.SigningScope == d.SigningScope(), d.SigningScope().Host())
	names := d.CustomerNames
	compare("cname_labels", c.CustomerNames.Bounce != "" || c.CustomerNames.Tracking != "" || len(c.CustomerNames.DKIMSelectors) > 0,
		slices.Contains([]string{"", names.Bounce}, c.CustomerNames.Bounce) && slices.Contains([]string{"", names.Tracking}, c.CustomerNames.Tracking) &&
			(len(c.CustomerNames.DKIMSelectors) == 0 || slices.Equal(c.CustomerNames.DKIMSelectors, names.DKIMSelectors)), strings.Join(append(slices.Clone(names.DKIMSelectors), names.Bounce, names.Tracking), " "))
	for _, s := range d.SigningKeys() {
		for _, k := range c.importedKeys {
			// Once a rotation has replaced the imported key, there is nothing to compare.
			isComparable := s.Key.Imported && s.Key.Algorithm() == k.pair.Algorithm()
			compare("existing_keys", isComparable, s.Key.Payload == k.pair.Payload(), "a different key")
		}
	}
	return fields
}

// wouldYieldNameOf reports whether adding c.fromDomain in d's mode would yield d's name. It may
// not, if d was added under an explicit name.
func (c *newDomainRequest) wouldYieldNameOf(d *state.Domain) bool {
	name, r := platform.DomainToSetUpFor(c.fromDomain, request.RegisteredDomain(c.fromDomain), d.Mode)
	return r == nil && name == d.Name
}

// respondExisting returns the response for a domain that already existed, with a new setup link. If
// err is not nil, it returns err instead.
func (h *API) respondExisting(ctx context.Context, wait request.WaitParam, reason string, d *state.Domain, err error) (*addDomainResponse, error) {
	if err != nil {
		return nil, err
	}
	_, err = h.Write(ctx, wait, reason, state.AddSetupLink{Domain: d.ID})
	return h.respondWithSetupLink(ctx, http.StatusOK, d.ID, err)
}

// respondWithSetupLink returns the response for the domain with the given ID, including a setup
// link for the customer. If err is not nil, it returns err instead.
func (h *API) respondWithSetupLink(ctx context.Context, status int, id state.ID, err error) (*addDomainResponse, error) {
	if err != nil {
		return nil, err
	}
	h.discoverCustomerZone(ctx, id)
	st := h.Replica.State()
	d, ok := st.Domain(id)
	if !ok {
		return nil, ConcurrentDeletionError(id)
	}
	resp := newDomainResponse(ctx, st, d)
	out := &addDomainResponse{Status: status, LocationHeader: request.LocationHeader{Location: "/v1/domains/" + resp.Body.ID}, ETag: resp.ETag, Body: api.AddDomainResult{Domain: resp.Body}}
	link, err := h.newSetupLink(st, d, st.Time()+state.DefaultSetupLinkTTL, "")
	out.Body.SetupURL = link.URL
	if link.URL == "" {
		out.Body.SetupURLWarning = "no setup link was generated, because the base URL of the setup pages is not set. To set it, run: authd settings set --setup-base-url https://setup.example.com"
	}
	return out, err
}

// discoverCustomerZone waits briefly for the first check of a new domain whose records may belong
// in a zone below the registered domain, because their relative names depend on that.
func (h *API) discoverCustomerZone(ctx context.Context, id state.ID) {
	d, ok := h.Replica.State().Domain(id)
	if !ok || d.State != state.DomainPending || d.ZoneApexLabelCount != 0 {
		return
	}
	parent := d.Name
	if d.Mode == zone.ModeDelegated {
		parent = parent.Parent()
	}
	if parent != d.RegisteredDomain && h.dnsChecker.hasOwnZone(ctx, d) {
		ctx, cancel := context.WithTimeout(ctx, firstCheckTimeout)
		defer cancel()
		_ = h.dnsChecker.Verify(ctx, d) // without a result, the registered domain is assumed
	}
}

// mailboxProviderDomains lists the largest public mailbox providers. Customers have addresses at
// these domains but cannot add DNS records to them.
var mailboxProviderDomains = []string{
	"126.com", "163.com", "aol.com", "free.fr", "gmail.com", "gmx.de", "gmx.net", "googlemail.com", "hotmail.com", "icloud.com", "libero.it",
	"live.com", "mail.ru", "me.com", "msn.com", "naver.com", "orange.fr", "outlook.com", "proton.me", "protonmail.com", "qq.com",
	"t-online.de", "web.de", "wp.pl", "yahoo.co.jp", "yahoo.co.uk", "yahoo.com", "yandex.ru",
}

// parseFromDomain returns the mail domain in an address or name that a customer typed, without a
// leading "www". It rejects the domains of public mailbox providers.
func parseFromDomain(text string) (zone.Name, error) {
	n, err := request.ParseMailDomain("from", text)
	if err != nil {
		return "", err
	}
	registrable, _ := request.LookupRegistrableDomain(n)
	if slices.Contains(mailboxProviderDomains, registrable.Host()) {
		p := request.InvalidField("from", "%s belongs to a mailbox provider, so the customer cannot add DNS records there: use a domain that the customer owns", registrable.Host())
		p.InvalidDomainReason = api.ReasonMailboxProvider
		return "", p
	}
	if n != registrable && n.FirstLabel() == "www" {
		n = n.Parent()
	}
	return n, nil
}
