package signing

import (
	"iter"
	"net/http"

	"authd/api"
	"authd/cluster/state"
	"authd/cluster/state/audit"
	"authd/internal/apiserver/request"
	"authd/keys"
	"authd/zone"
)

// A feedPageBuilder builds one page of the feed for one client, from a single version of the state.
type feedPageBuilder struct {
	st                state.State
	caller            request.Identity
	sender            state.DomainFilter // caller.ActsFor
	clientNamesTenant bool               // the client names the tenant in its key requests
	limit             int
	// usableCosigningDomains holds the pools' cosigning domains whose keys the client may use.
	usableCosigningDomains map[tenantFromDomain]bool

	// builtItems caches itemFor, because a name with many domains below it is costly and asked for often.
	builtItems  map[tenantFromDomain]feedItem
	listedNames map[tenantFromDomain]bool // the names already in items
	items       []api.FromDomainKeys
	hasMore     bool // the next page can be read without waiting
	scanned     int  // events, domains, and names that were refreshed
	sweep       feedSweep
}

// A tenantFromDomain is a From: domain in the mail of one tenant, or of all tenants if tenant is
// empty.
type tenantFromDomain struct {
	name   zone.Name
	tenant string
}

func newFeedPageBuilder(st state.State, caller request.Identity, limit int) *feedPageBuilder {
	f := &feedPageBuilder{
		st:                     st,
		caller:                 caller,
		sender:                 caller.ActsFor,
		clientNamesTenant:      !caller.ImpliesSendingTenant(),
		limit:                  limit,
		builtItems:             map[tenantFromDomain]feedItem{},
		listedNames:            map[tenantFromDomain]bool{},
		items:                  []api.FromDomainKeys{},
		usableCosigningDomains: map[tenantFromDomain]bool{},
	}
	if caller.ActsFor.AnyTenant {
		for p := range st.PlatformConfig().Pools() {
			if p.CosigningDomain != "" && caller.ActsFor.AllowsPool(p.ID) {
				f.usableCosigningDomains[tenantFromDomain{p.CosigningDomain, p.CosigningTenant}] = true
			}
		}
	}
	return f
}

// fillFromCursor fills the page starting at cursor c and returns the cursor of the next page.
func (f *feedPageBuilder) fillFromCursor(c feedCursor) (feedCursor, error) {
	f.sweep = c.sweep
	c, err := f.addEventsOrScan(c)
	if f.sweep.passes > 0 {
		if f.sweep.next = f.refresh(f.st.YieldingDomains(f.sweep.next)); f.sweep.next == (state.ID{}) {
			f.sweep.passes--
		}
		f.hasMore = f.hasMore || f.sweep.passes > 0
	}
	c.sweep = f.sweep
	return c, err
}

// addEventsOrScan is like fillFromCursor, but does not advance the sweep.
func (f *feedPageBuilder) addEventsOrScan(c feedCursor) (feedCursor, error) {
	if !c.isIn(f.st) {
		return c, cursorExpiredError()
	}
	if c.scanKind != scanKindNone {
		return f.scanDomains(c), nil
	}
	last := c.lastSeenSeq
	for e := range f.st.AuditLog().EventsAfter(c.lastSeenSeq) {
		if updates(e, api.ObjectCluster, "restored_from") {
			return c, cursorExpiredError()
		}
		f.addEvent(e) // A scan would miss the names that e's own domain has lost.
		if f.affectsManyDomains(e) {
			c, _ = cursorAfterEvent(f.st, e.Seq)
			c.scanKind = scanKindEventDomains
			// Short scans share a page, because a mail server may pause after each.
			if c = f.scanDomains(c); c.scanKind != scanKindNone {
				return c, nil
			}
		}
		last = e.Seq
		f.scanned++
		if f.scanned >= maxEventsPerFeedPage || len(f.items) >= f.limit {
			f.hasMore = true
			break
		}
	}
	c, _ = cursorAfterEvent(f.st, last)
	return c, nil
}

func cursorExpiredError() *request.Error {
	return request.Errorf(http.StatusGone, api.CodeGone, "after",
		"the changes since this cursor are no longer retained; start again without after")
}

// affectsManyDomains reports whether e may change the signing keys of many domains.
func (f *feedPageBuilder) affectsManyDomains(e *audit.Event) bool {
	switch {
	case updates(e, api.ObjectTenant, "suspended"):
		return f.caller.CanAccessTenant(e.Tenant)
	case updates(e, api.ObjectZone, "unresolvable"):
		return true
	case updates(e, api.ObjectPool, "cosigning_domain"):
		return f.sender.AnyTenant
	}
	for p := range f.usableCosigningDomains {
		if p.tenant == e.Tenant && p.name.Host() == e.Domain {
			return mayChangeSigning(e)
		}
	}
	return false
}

// updates reports whether e changes the given field of an existing object.
func updates(e *audit.Event, object api.Object, field string) bool {
	return api.MatchEventType(string(object), e.Type) && api.Event(*e).Decode().Updates(field)
}

// mayChangeSigning reports whether an event of a domain may change which keys sign.
func mayChangeSigning(e *audit.Event) bool {
	switch e.Type {
	case string(api.ObjectSetupLink), string(api.ObjectRecords), api.EventKeyRevoked:
		return false
	case string(api.ObjectKey):
		return updates(e, api.ObjectKey, "stage")
	}
	return true
}

// addEvent adds the current signing keys of the names that e affects.
func (f *feedPageBuilder) addEvent(e *audit.Event) {
	if e.DomainID == "" || !mayChangeSigning(e) || !f.caller.CanAccessTenant(e.Tenant) {
		return
	}
	name, nameErr := zone.ParseHost(e.Domain)
	id, idErr := state.ParseID(e.DomainID)
	if nameErr != nil || idErr != nil {
		return // unreachable: the state machine writes only valid names and IDs
	}
	d, ok := f.st.Domain(id)
	isClaim := ok && d.IsClaim() || !ok && !f.st.IsTombstoned(id)
	if isClaim && f.ignoresClaims() {
		return
	}
	f.addNamesUpTo(name, highestAffectedName(d, name), e.Tenant)
	if f.refresh(f.st.YieldingDomainsBelow(e.Tenant, name)) != (state.ID{}) {
		f.sweep.passes = 1
		if f.sweep.next != (state.ID{}) {
			f.sweep.passes = 2 // the current pass may be beyond some of the domains
		}
	}
}

// ignoresClaims reports whether no claim can affect the client's items. Repeating them would let
// anyone make the client fetch keys and reload, and delay later changes.
func (f *feedPageBuilder) ignoresClaims() bool { return f.sender.AnyTenant && !f.clientNamesTenant }

// refresh adds the names for which the domains sign, up to about maxRefreshedNames. It returns the
// first domain that it has left out, or the zero ID.
func (f *feedPageBuilder) refresh(domains iter.Seq[*state.Domain]) (next state.ID) {
	limit := f.scanned + maxRefreshedNames
	for d := range domains {
		if f.scanned >= limit {
			return d.ID
		}
		f.scanned += 1 + d.Name.NumLabels() - d.SigningScope().NumLabels()
		if f.caller.CanAccessTenant(d.Tenant) {
			f.addNamesUpTo(d.Name, d.SigningScope(), d.Tenant)
		}
	}
	return state.ID{}
}

// highestAffectedName returns the highest ancestor of name whose signing keys an event of d may
// have changed. The previous signing scope is unknown, but it was no higher than the registrable
// domain. If the domain has been purged, d is nil.
func highestAffectedName(d *state.Domain, name zone.Name) zone.Name {
	if d != nil && name.In(d.RegisteredDomain) {
		return d.RegisteredDomain
	}
	// The domain is gone, so assume the highest name that can be registered.
	for name.NumLabels() > 2 {
		name = name.Parent()
	}
	return name
}

// scanDomains continues the scan at cursor c until the page is full or the scan ends. It returns
// the next cursor.
func (f *feedPageBuilder) scanDomains(c feedCursor) feedCursor {
	// Claims can have a hundred names each, and yield no item. Each name is therefore examined only
	// once, and counts toward the limit.
	examined := map[tenantFromDomain]bool{}
	for d := range f.domainsToScan(c) {
		if max(len(f.items), len(examined)) >= f.limit || f.scanned >= request.MaxScanPerPage {
			c.nextDomainID, f.hasMore = d.ID, true
			return c
		}
		f.scanned++
		switch {
		case !f.caller.CanAccessTenant(d.Tenant):
			// Check only the tenant, because a suspended owner's mail is refused in every pool. See
			// [state.State.ChooseDomain].
		case d.IsClaim() && f.ignoresClaims():
		case c.scanKind == scanKindEventDomains:
			f.addNamesUpTo(d.Name, d.ExpectedSigningScope(d.RegisteredDomain), d.Tenant)
		default:
			f.addDomain(d, examined)
		}
	}
	c.scanKind, c.nextDomainID = scanKindNone, state.ID{}
	return c
}

// domainsToScan returns the domains that remain in the scan at cursor c.
func (f *feedPageBuilder) domainsToScan(c feedCursor) iter.Seq[*state.Domain] {
	e, ok := f.st.AuditLog().Event(c.lastSeenSeq)
	if ok && c.scanKind == scanKindEventDomains && e.Type == api.EventTenantUpdated && !f.hasCosigningDomain(e.Tenant) {
		return f.st.DomainsOfTenant(e.Tenant, c.nextDomainID)
	}
	if !f.sender.AnyTenant {
		return f.st.DomainsOfTenant(f.sender.Tenant, c.nextDomainID)
	}
	return f.st.Domains(c.nextDomainID)
}

// hasCosigningDomain reports whether tenant owns a domain that cosigns the mail of other tenants.
func (f *feedPageBuilder) hasCosigningDomain(tenant string) bool {
	for p := range f.usableCosigningDomains {
		if p.tenant == tenant {
			return true
		}
	}
	return false
}

// addDomain adds the names for which d signs or will sign. A name for which another domain signs is
// listed with that domain. It adds every name that it looks at to examined.
func (f *feedPageBuilder) addDomain(d *state.Domain, examined map[tenantFromDomain]bool) {
	top := d.ExpectedSigningScope(d.RegisteredDomain)
	for n := range d.Name.Suffixes() {
		examined[f.key(n, d.Tenant)] = true
		item := f.itemFor(n, d.Tenant)
		signs := item.signingDomain != nil && item.signingDomain.ID == d.ID
		if signs || item.NoKeyAction != "" {
			f.addItem(n, d.Tenant, item)
		}
		if n == top {
			return
		}
	}
}

// addNamesUpTo adds items for n and its ancestors, up to and including top.
func (f *feedPageBuilder) addNamesUpTo(n, top zone.Name, tenant string) {
	for n := range n.Suffixes() {
		f.addItem(n, tenant, f.itemFor(n, tenant))
		if n == top {
			return
		}
	}
}

// A feedItem is an item of the feed together with the domain that signs for it, or for which a
// named parent does. That is nil if there is none.
type feedItem struct {
	api.FromDomainKeys
	signingDomain *state.Domain
}

// itemFor returns the item for mail whose From: domain is n. It omits the keys of a parent domain
// that also signs for n. Clients derive those from the parent's item, and a copy would become stale
// at the parent's next rotation, which is announced only under the parent's name.
//
// The item does not depend on other tenants' parent domains, whose events do not refresh it.
func (f *feedPageBuilder) itemFor(n zone.Name, tenant string) feedItem {
	key := f.key(n, tenant)
	item, ok := f.builtItems[key]
	if !ok {
		item = f.buildItem(n, tenant)
		f.builtItems[key] = item
	}
	return item
}

func (f *feedPageBuilder) buildItem(n zone.Name, tenant string) (item feedItem) {
	sender := f.sender
	if f.clientNamesTenant {
		sender = sender.NarrowToTenant(tenant)
		item.Tenant = tenant
	}
	item.From = n.Host()
	item.Selectors = []api.SigningSelector{}
	isAtOrBelow := func(d *state.Domain) bool { return d != nil && d.Name.In(n) }
	item.NoKeyAction = api.NoKeyDeferMail
	var d *state.Domain // the domain that the item stands for
	switch c := f.st.ChooseDomain(n, sender); {
	case isAtOrBelow(c.Signer):
		d = c.Signer
		f.setSigningDomain(&item, n, d)
	case isAtOrBelow(c.Suspended) && c.Reason == state.UnsignedSuspended:
		d = c.Suspended
		item.NoKeyAction = api.NoKeyRejectMail
	case isAtOrBelow(c.Suspended) && c.Signer == nil:
		d = c.Suspended
		item.SigningDomain = c.Awaited.Name.Host() // so that no parent signs instead
	case isAtOrBelow(c.Nearest) && c.Signer.Name != n.Parent():
		// Name the parent, because a name in between may be another tenant's.
		d = c.Nearest
		item.signingDomain = d
		item.SigningDomain = c.Signer.Name.Host()
		item.NoKeyAction = ""
	case isAtOrBelow(c.Awaited):
		d = c.Awaited
	default:
		item.NoKeyAction = ""
		return item
	}
	// A domain does not sign for its siblings, but their mail may wait for a domain named n.
	item.ThisNameOnly = d.Name != n
	if subdomain, err := n.Child("*"); err == nil && item.ThisNameOnly {
		c := f.st.ChooseDomain(subdomain, sender)
		item.DeferSubdomains = isAtOrBelow(c.Signer) || isAtOrBelow(c.Awaited)
	}
	return item
}

// setSigningDomain makes d sign in the item for n.
func (f *feedPageBuilder) setSigningDomain(item *feedItem, n zone.Name, d *state.Domain) {
	item.signingDomain = d
	item.SigningDomain = d.Name.Host()
	if d.PurchasedDomain != "" && d.PurchasedDomain != n {
		item.RegisteredDomain = d.PurchasedDomain.Host()
	}
	item.UsesImportedKey = signsWithImportedKey(d)
	if item.Selectors = f.appendSelectors(item.Selectors, d); len(item.Selectors) == 0 {
		return
	}
	item.NoKeyAction = ""
	for s := range d.Slots() {
		item.Emergency = item.Emergency || s.Leaked && s.Stage != keys.Empty
	}
	if cosigner := cosigningDomain(f.st, f.caller, d); cosigner != nil {
		item.Selectors = f.appendSelectors(item.Selectors, cosigner)
	}
}

// key identifies the item for n and tenant.
func (f *feedPageBuilder) key(n zone.Name, tenant string) tenantFromDomain {
	if !f.clientNamesTenant {
		tenant = ""
	}
	return tenantFromDomain{n, tenant}
}

// addItem adds item to the page, unless the page already has an item for n and tenant.
func (f *feedPageBuilder) addItem(n zone.Name, tenant string, item feedItem) {
	if key := f.key(n, tenant); !f.listedNames[key] {
		f.listedNames[key] = true
		f.items = append(f.items, item.FromDomainKeys)
	}
}

func (f *feedPageBuilder) appendSelectors(list []api.SigningSelector, d *state.Domain) []api.SigningSelector {
	if !canUseAllSigningKeys(f.st, f.caller, d) {
		return list
	}
	for _, k := range d.SigningKeys() {
		list = append(list, api.SigningSelector{
			Selector:    k.Selector,
			Domain:      d.Name.Host(),
			Algorithm:   k.Key.Algorithm().String(),
			Fingerprint: k.Key.Fingerprint(),
		})
	}
	return list
}
