package domains

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"authd/api"
	"authd/internal/apiserver/request"
	"authd/state"
	"authd/state/apply"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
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

type addDomainInput struct {
	request.WaitParam
	request.ReasonParam
	Body api.NewDomain
}

func (a *API) addDomain(ctx context.Context, in *addDomainInput) (*addDomainResponse, error) {
	id, status, err := a.ensureDomain(ctx, in)
	if err != nil {
		return nil, err
	}
	a.awaitFirstCheck(ctx, id, status == http.StatusCreated && in.Body.ChosenHosts != api.ChosenHosts{})
	st := a.LocalNode.State()
	d, ok := st.Domain(id)
	if !ok {
		return nil, ConcurrentDeletionError(id)
	}
	link, err := a.newSetupLink(st, d, st.Time()+state.DefaultSetupLinkTTL, "")
	view := newDomainResponse(ctx, st, d)
	out := &addDomainResponse{Status: status, ETag: view.ETag}
	out.Location = "/v1/domains/" + view.Body.ID
	out.Body = api.AddDomainResult{Domain: view.Body, SetupURL: link.URL}
	if link.URL == "" {
		out.Body.SetupURLWarning = "no setup link was generated, because the operator must first set setup_base_url"
	}
	return out, err
}

// ensureDomain adds the domain unless it exists, and records a new setup link. It returns the
// domain's ID and the HTTP status.
func (a *API) ensureDomain(ctx context.Context, in *addDomainInput) (id state.ID, status int, err error) {
	req := request.FromContext(ctx)
	previous, ok := req.State.CachedIdempotentResult(req.Idempotency.ForCommand(0))
	if ok && previous.Rejection == nil {
		return previous.ID, http.StatusCreated, a.MarkReplayed(ctx, in.WaitParam, previous)
	}
	body := in.Body
	// The state machine repeats this check.
	pool, r := req.State.ChoosePool(cmp.Or(body.Pool, req.State.TenantPool(body.Tenant)), body.Tenant, req.Caller.Role)
	if r != nil {
		return id, 0, request.FromRejection(r)
	}
	from, err := parseFromDomain("from", body.FromAddress)
	if err != nil {
		return id, 0, explainNameError(err, api.ReasonInvalidName)
	}
	name, r := platform.DomainToSetUpFor(from, request.RegisteredDomain(from), ModeNamed(body.Mode))
	if r != nil {
		return id, 0, explainNameError(request.FromRejection(r), api.ReasonInvalidName)
	}
	command := newAddCommand(name, body.Mode, body.Tenant, pool.ID)
	command.FromNames = []dnsdata.Name{from}
	if err := setChosenHosts(&command, body.ChosenHosts); err != nil {
		return id, 0, err
	}

	d := findExisting(req.State, body.Tenant, from, body.Mode)
	if d == nil {
		id, err = a.createDomain(ctx, in, command)
		if p := request.AsClientError(err); p != nil && p.Code == api.CodeConflict {
			// An identical concurrent request may have added the domain first.
			d = findExisting(a.LocalNode.State(), body.Tenant, from, body.Mode)
		}
	}
	conflict := func(field, format string, args ...any) error {
		p := request.Conflict(field, format, args...)
		p.ConflictingDomainIDs = []string{d.ID.String()}
		return p
	}
	const otherHost = "%s already exists with another name for that host: omit the name. " +
		"A host that was never found can be renamed with PATCH /v1/domains/%s/hosts"
	switch hosts := command.CustomerNames; {
	case d == nil && command.IsPublicSuffix:
		return id, http.StatusCreated, explainNameError(err, api.ReasonPublicSuffix)
	case d == nil:
		return id, http.StatusCreated, explainNameError(err, api.ReasonInvalidName)
	case differs(body.Pool, d.Pool):
		return id, 0, conflict("pool", "%s already exists with pool %q: to change that, the operator must move it",
			d.Name.Host(), d.Pool)
	case differs(hosts.Bounce, d.CustomerNames.Bounce):
		return id, 0, conflict("return_path_domain", otherHost, d.Name.Host(), d.ID)
	case differs(hosts.Tracking, d.CustomerNames.Tracking):
		return id, 0, conflict("tracking_domain", otherHost, d.Name.Host(), d.ID)
	}
	_, err = a.Write(ctx, in.WaitParam, in.Reason, state.AddSetupLink{Domain: d.ID})
	return d.ID, http.StatusOK, err
}

// newAddCommand returns the command that adds a domain. The caller must still set the domain's ID.
func newAddCommand(name dnsdata.Name, mode api.DomainMode, tenant, pool string) state.AddDomain {
	registered, isSuffix := request.LookupRegistrableDomain(name)
	return state.AddDomain{
		Name:             name,
		Mode:             ModeNamed(mode),
		Tenant:           tenant,
		Pool:             pool,
		RegisteredDomain: registered,
		IsPublicSuffix:   isSuffix,
		PurchasedDomain:  request.DomainBoughtFromRegistry(registered),
	}
}

// differs reports whether a request gives a value other than the current one.
func differs(given, current string) bool { return given != "" && given != current }

// setChosenHosts stores in c the labels of the bounce host and link host that the customer has
// chosen. The state machine validates them further.
func setChosenHosts(c *state.AddDomain, hosts api.ChosenHosts) error {
	set := func(label *string, field, text string) error {
		if text == "" {
			return nil
		}
		n, err := request.ParseHost(field, text)
		switch {
		case c.Mode != zone.ModeCNAME:
			return request.InvalidField(field, "only a domain in CNAME mode can choose this name")
		case err != nil || n.Parent() != c.Name:
			return request.InvalidField(field, "give a full host name exactly one label below the domain, such as go.%s",
				c.Name.Host())
		}
		*label = n.FirstLabel()
		return nil
	}
	return cmp.Or(set(&c.CustomerNames.Bounce, "return_path_domain", hosts.ReturnPathDomain),
		set(&c.CustomerNames.Tracking, "tracking_domain", hosts.TrackingDomain))
}

// createDomain gives the command c a new domain ID, proposes it, and returns the ID. The leader
// generates the first key later, once the customer's records are found.
//
// If the tenant has deleted a pending domain with the same settings, the customer may already have
// copied its records. createDomain then restores that domain instead, and returns its ID.
func (a *API) createDomain(ctx context.Context, in *addDomainInput, c state.AddDomain) (id state.ID, err error) {
	req := request.FromContext(ctx)
	st := req.State
	if err := checkNewDomainDepth(st, c); err != nil {
		return id, err
	}
	if r := st.CheckNesting(c.Tenant, c.Name, c.Mode); r != nil {
		return id, request.FromRejection(r)
	}
	// A node with the wrong KEK would add the domain, and then fail to sign its setup link.
	if _, err := a.keyring.SealingKEKVersion(); err != nil {
		return id, err
	}
	if c.ID, err = a.keyring.NewID(); err != nil {
		return id, fmt.Errorf("generate domain ID: %w", err)
	}
	expiresAt := pendingExpiry(st, a.Clock())
	if old, commands := findDeletedPendingDomain(req, c, in.Body.Mode); old != nil {
		commands = append(commands, state.AddSetupLink{Domain: old.ID, ExpiresAt: expiresAt})
		_, err := a.WriteAll(ctx, in.WaitParam, in.Reason, commands...)
		if p := request.AsClientError(err); p == nil || p.Code != api.CodeNotFound {
			return old.ID, err
		}
		// The deleted domain has been purged in the meantime.
	}
	results, err := a.WriteAll(ctx, in.WaitParam, in.Reason, c, state.AddSetupLink{Domain: c.ID, ExpiresAt: expiresAt})
	if err != nil {
		return id, err
	}
	return results[0].ID, nil
}

// pendingExpiry returns the [state.AddSetupLink.ExpiresAt] for a new domain. It is as late as the
// state machine allows, because customers can take months to enter their records, and the pending
// domain should be kept meanwhile.
//
// The time counts from the cluster's last write, which is normally at most an hour old, and not
// from now, so that a wrong clock cannot get the command rejected. If the default expiry would be
// later, as after a long outage, pendingExpiry returns 0, which selects the default.
func pendingExpiry(st state.State, now time.Time) int64 {
	if at := st.Time() + state.MaxSetupLinkTTL; at > now.Unix()+state.DefaultSetupLinkTTL {
		return at
	}
	return 0
}

// findDeletedPendingDomain looks for a deleted, never verified domain that can be restored instead
// of adding a new one with c. That domain must have the mode, pool and hosts that c would give. If
// the request named no mode, either mode matches.
//
// It returns the domain and the commands that restore it with the From names of c, or nil if there
// is none. The restored domain keeps the settings that only an admin can change.
func findDeletedPendingDomain(
	req *request.Request, c state.AddDomain, mode api.DomainMode,
) (*state.Domain, []state.Command) {
	for _, old := range listCandidates(req.State, c.Tenant, c.FromNames[0], mode) {
		commands := []state.Command{state.RestoreDomain{ID: old.ID}}
		if !slices.Equal(old.FromNames, c.FromNames) {
			commands = append(commands, state.SetFromNames{ID: old.ID, Names: c.FromNames})
		}
		afterAdding, addRejection := req.Preview(c, state.ChangeMode{Domain: c.ID, Mode: old.Mode})
		afterRestoring, restoreRejection := req.Preview(commands...)
		if _, isKept := afterAdding.Domain(old.ID); isKept || addRejection != nil || restoreRejection != nil {
			continue
		}
		added, _ := afterAdding.Domain(c.ID)
		restored, _ := afterRestoring.Domain(old.ID)
		want := *added
		want.ID = old.ID
		want.CopySettings(old)
		if restored.State == want.State && restored.ETag() == want.ETag() {
			return old, commands
		}
	}
	return nil, nil
}

// findExisting returns the domain that tenant already has for mail from the name from, or nil. It
// ignores deleted domains. If mode is empty, a domain in either mode matches, because the customer
// may have changed the mode on the setup page.
func findExisting(st state.State, tenant string, from dnsdata.Name, mode api.DomainMode) *state.Domain {
	for _, d := range listCandidates(st, tenant, from, mode) {
		if d.State != state.DomainDeleting {
			return d
		}
	}
	return nil
}

// listCandidates returns the domains, including deleted ones, that tenant has at the name which
// authd would choose for mail from the name from. That name depends on the mode. An empty mode
// matches both modes.
func listCandidates(st state.State, tenant string, from dnsdata.Name, mode api.DomainMode) (list []*state.Domain) {
	for _, m := range []zone.Mode{zone.ModeCNAME, zone.ModeDelegated} {
		name, r := platform.DomainToSetUpFor(from, request.RegisteredDomain(from), m)
		isWanted := mode == "" || mode == ModeName(m)
		if r != nil || !isWanted {
			continue
		}
		for _, d := range st.TenantDomainsNamed(tenant, name) {
			if d.Mode == m {
				list = append(list, d)
			}
		}
	}
	return list
}

// findExact returns the tenant's domain with a name and mode, or nil. It ignores deleted ones.
func findExact(st state.State, tenant string, name dnsdata.Name, mode zone.Mode) *state.Domain {
	for _, d := range st.TenantDomainsNamed(tenant, name) {
		if d.Mode == mode && d.State != state.DomainDeleting {
			return d
		}
	}
	return nil
}

// explainNameError adjusts an error about a new domain's name, so that it refers to the request's
// field "from". If the error says that the name is invalid, and has no InvalidDomainReason yet, it
// gets reason. Other errors are returned unchanged.
func explainNameError(err error, reason string) error {
	p, ok := errors.AsType[*request.Error](err)
	if ok && p.Field == "domain" {
		p.Field = "from"
	}
	if ok && p.Field == "from" && p.Code == api.CodeInvalid {
		p.InvalidDomainReason = cmp.Or(p.InvalidDomainReason, reason)
	}
	return err
}

// firstCheckTimeout is how long the response for a new domain waits for its first DNS check.
const firstCheckTimeout = 8 * time.Second

// awaitFirstCheck waits briefly for the first DNS check of a new domain, in two cases in which the
// response needs its result. If the records may belong in a zone below the registered domain, the
// check finds that zone, relative to which the response names them. If the customer has chosen host
// names, the check finds those that are already in use.
func (a *API) awaitFirstCheck(ctx context.Context, id state.ID, hasChosenHosts bool) {
	d, ok := a.LocalNode.State().Domain(id)
	if !ok || d.State != state.DomainPending || d.ZoneApexLabelCount != 0 {
		return
	}
	parent := d.Name
	if d.Mode == zone.ModeDelegated {
		parent = parent.Parent()
	}
	mayBeInSubzone := parent != d.RegisteredDomain
	if hasChosenHosts || (mayBeInSubzone && a.dnsChecker.isInSubzone(ctx, d)) {
		ctx, cancel := context.WithTimeout(ctx, firstCheckTimeout)
		defer cancel()
		_ = a.dnsChecker.Verify(ctx, d) // without a result, the registered domain is assumed
	}
}

// mailboxProviderDomains lists the largest public mailbox providers. Customers have addresses at
// these domains but cannot add DNS records to them.
var mailboxProviderDomains = []string{
	"126.com", "163.com", "aol.com", "free.fr", "gmail.com", "gmx.de", "gmx.net", "googlemail.com",
	"hotmail.com", "icloud.com", "libero.it", "live.com", "mail.ru", "me.com", "msn.com", "naver.com",
	"orange.fr", "outlook.com", "proton.me", "protonmail.com", "qq.com", "t-online.de", "web.de", "wp.pl",
	"yahoo.co.jp", "yahoo.co.uk", "yahoo.com", "yandex.ru",
}

// parseFromDomain returns the mail domain in an address or name that a customer typed, without a
// leading "www". It rejects the domains of public mailbox providers.
func parseFromDomain(field, text string) (dnsdata.Name, error) {
	n, err := request.ParseMailDomain(field, text)
	if err != nil {
		return "", err
	}
	registrable, _ := request.LookupRegistrableDomain(n)
	if slices.Contains(mailboxProviderDomains, registrable.Host()) {
		p := request.InvalidField(field, "%s belongs to a mailbox provider, "+
			"so the customer cannot add DNS records there: use a domain that the customer owns", registrable.Host())
		p.InvalidDomainReason = api.ReasonMailboxProvider
		return "", p
	}
	if n != registrable && n.FirstLabel() == "www" {
		n = n.Parent()
	}
	return n, nil
}

// maxNameLabels limits the labels of a new name, because DNS checks and lookups do work for each
// of its ancestors. Only the API enforces it, because a backup or an import by ID may bring deeper
// names that customers already use.
//
// Raising the limit is not safe. To confirm a delegation, package dnscheck walks through those
// ancestors, and only this limit keeps it within a check's budget of queries. A check that runs out
// cannot see that the customer has removed their NS records. In a trial with 44 labels, a former
// tenant kept sending.
//
// A change of mode needs no check: it adds a label only to a registered domain, and the public
// suffix list has none that is deep enough.
const maxNameLabels = 10

// checkNameDepth rejects n if it has more than maxNameLabels labels. It allows a name that is not
// new: one that a domain in existing already lists, or that is at or above such a domain's name.
func checkNameDepth(field string, n dnsdata.Name, existing ...*state.Domain) error {
	hasName := func(d *state.Domain) bool { return d.Name.In(n) || slices.Contains(d.FromNames, n) }
	if n.NumLabels() <= maxNameLabels || slices.ContainsFunc(existing, hasName) {
		return nil
	}
	return request.InvalidField(field, "%s has %d labels, but at most %d are allowed: use a name with fewer dots",
		apply.QuoteName(n), n.NumLabels(), maxNameLabels)
}

// checkNewDomainDepth returns an error if a name that the client has chosen in c has too many
// labels: the domain's name, a From name, the bounce host or the link host. It allows names that
// the tenant's domain of the same name already has, even a deleted one. The client then gets the
// more useful error that says how to restore that domain.
func checkNewDomainDepth(st state.State, c state.AddDomain) error {
	existing := st.TenantDomainsNamed(c.Tenant, c.Name)
	checkHost := func(field, label string) error {
		hasHost := func(d *state.Domain) bool {
			return d.CustomerNames.Bounce == label || d.CustomerNames.Tracking == label
		}
		if label == "" || slices.ContainsFunc(existing, hasHost) {
			return nil
		}
		host, _ := c.Name.Child(label) // setChosenHosts has parsed this name
		return checkNameDepth(field, host)
	}
	err := checkNameDepth("domain", c.Name, existing...)
	for _, n := range c.FromNames {
		err = cmp.Or(err, checkNameDepth("from_domains", n, existing...))
	}
	return cmp.Or(err,
		checkHost("return_path_domain", c.CustomerNames.Bounce),
		checkHost("tracking_domain", c.CustomerNames.Tracking))
}
