package signing

import (
	"iter"
	"net/http"
	"slices"
	"strings"

	"authd/api"
	"authd/internal/apiserver/request"
	"authd/keys"
	"authd/state"
	"authd/state/audit"
	"authd/zone/dnsdata"
)

// A feedPageBuilder builds one page of the feed for one client, from a single version of the state.
type feedPageBuilder struct {
	st                state.State
	sending           state.Sending // of st
	caller            request.Identity
	clientNamesTenant bool // the client names the tenant in its key requests
	limit             int
	addKeys           func(*api.FromDomainKeys, *state.Domain) // nil unless the client wants the keys
	// usableCosigningDomains holds the pools' cosigning domains whose keys the client may use.
	usableCosigningDomains map[tenantFromDomain]bool

	listedNames map[tenantFromDomain]bool // the names already examined
	items       []api.FromDomainKeys
	hasMore     bool // the next page can be read without waiting
	scanned     int  // events and domains
}

// A tenantFromDomain is a From: domain in the mail of one tenant, or of all tenants if tenant is
// empty.
type tenantFromDomain struct {
	name   dnsdata.Name
	tenant string
}

func newFeedPageBuilder(st state.State, caller request.Identity, limit int) *feedPageBuilder {
	f := &feedPageBuilder{
		st:                     st,
		sending:                st.Sending(),
		caller:                 caller,
		clientNamesTenant:      !caller.ImpliesSendingTenant(),
		limit:                  limit,
		listedNames:            map[tenantFromDomain]bool{},
		items:                  []api.FromDomainKeys{},
		usableCosigningDomains: map[tenantFromDomain]bool{},
	}
	if caller.ActsFor.AnyTenant {
		for p := range st.PlatformConfig().Pools() {
			if p.CosigningDomain != "" {
				f.usableCosigningDomains[tenantFromDomain{p.CosigningDomain, p.CosigningTenant}] = true
			}
		}
	}
	return f
}

// fillFromCursor fills the page starting at cursor c and returns the cursor of the next page.
func (f *feedPageBuilder) fillFromCursor(c feedCursor) (feedCursor, error) {
	if !c.isIn(f.st) {
		return c, cursorExpiredError()
	}
	if c.scanKind != scanKindNone {
		return f.scanDomains(c), nil
	}
	last := c.lastSeenSeq
	for e := range f.st.AuditLog().EventsAfter(c.lastSeenSeq) {
		// Both set back the log index, by which clients order the feed's items and other replies.
		if updates(e, api.ObjectCluster, "restored_from") || updates(e, api.ObjectCluster, "recovered_from") {
			return c, cursorExpiredError()
		}
		if !f.addEvent(e) { // A scan would miss the names that e's own domain has lost.
			return c, cursorExpiredError()
		}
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
		return f.caller.ActsFor.AnyTenant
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

// addEvent adds to the page the From names whose keys the event e may have changed: those that its
// domain lists now, and those that it listed before e. It returns false if e does not say which
// names the domain listed before.
func (f *feedPageBuilder) addEvent(e *audit.Event) bool {
	id, err := state.ParseID(e.DomainID)
	isVisible := f.caller.CanAccessTenant(e.Tenant)
	mayChangeNames := api.MatchEventType(string(api.ObjectDomain), e.Type)
	isRelevant := mayChangeNames || (isVisible && mayChangeSigning(e))
	if err != nil || !isRelevant {
		return true
	}
	d, exists := f.st.Domain(id)
	isPending := exists && d.WasNeverVerified()
	wasPurgedWhilePending := !exists && !f.st.IsTombstoned(id)
	if isPending || wasPurgedWhilePending {
		return true // a domain that was never verified has no items
	}
	var names []dnsdata.Name
	if exists {
		names = d.ListedNames()
	}
	former, ok := formerNames(e)
	names = slices.Concat(names, former)
	if mayChangeNames {
		f.addNamesBelowWildcards(names)
	}
	if !isVisible {
		return true
	}
	f.addNames(names, e.Tenant, false)
	return ok
}

// addNamesBelowWildcards adds an item for each of names, for every tenant that lists a wildcard
// above that name. For example, when a customer verifies vip.desk.example, another tenant's
// *.desk.example no longer covers that name. A mail server that signs the name with the wildcard's
// key must learn that, although no event concerns the wildcard's tenant.
func (f *feedPageBuilder) addNamesBelowWildcards(names []dnsdata.Name) {
	for _, n := range names {
		for _, tenant := range f.sending.WildcardTenantsAbove(n) {
			if f.caller.CanAccessTenant(tenant) {
				f.addNames([]dnsdata.Name{n}, tenant, false)
			}
		}
	}
}

// formerNames returns the names that a domain listed before the event e, or nil if e did not change
// them. An event of limited size can omit fields, so ok is false if e may have omitted the names.
func formerNames(e *audit.Event) (names []dnsdata.Name, ok bool) {
	if e.Type != api.EventDomainUpdated && e.Type != api.EventDomainPurged {
		return nil, true
	}
	change := api.Event(*e).Decode()
	list, ok := change.Before["from_domains"]
	if !ok {
		return nil, change.OmittedFields == 0 || change.Updates("mode") // only a pending domain changes its mode
	}
	for host := range strings.SplitSeq(e.Domain+", "+list, ", ") {
		if n, err := dnsdata.ParseName(host); err == nil {
			names = append(names, n)
		}
	}
	return names, true
}

// scanDomains continues the scan at cursor c until the page is full or the scan ends. It returns
// the next cursor.
func (f *feedPageBuilder) scanDomains(c feedCursor) feedCursor {
	if c.scanKind == scanKindAllSigningDomains {
		f.items = slices.Grow(f.items, min(f.limit, f.st.DomainCount()))
	}
	for d := range f.domainsToScan(c) {
		if len(f.listedNames) >= f.limit || f.scanned >= request.MaxScanPerPage {
			c.nextDomainID, f.hasMore = d.ID, true
			return c
		}
		f.scanned++
		if f.caller.CanAccessTenant(d.Tenant) && d.State == state.DomainVerified {
			f.sending = f.sending.WithDecoded(d) // usually, d itself signs for its names
			f.addNames(d.ListedNames(), d.Tenant, c.scanKind == scanKindAllSigningDomains)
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
	if !f.caller.ActsFor.AnyTenant {
		return f.st.DomainsOfTenant(f.caller.ActsFor.Tenant, c.nextDomainID)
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

// addNames adds an item with the signing keys of each name, unless the page has one already. With
// isFullList, it omits names for which nothing signs, unless their tenant is suspended.
//
// No client can request a key for the wildcard *.NAME, so the client gets an item for NAME instead.
// That makes it ask again about the names below NAME.
func (f *feedPageBuilder) addNames(names []dnsdata.Name, tenant string, isFullList bool) {
	sender := f.caller.ActsFor
	if f.clientNamesTenant {
		sender = sender.NarrowToTenant(tenant)
	} else {
		tenant = ""
	}
	for _, n := range names {
		n = n.WithoutWildcard()
		key := tenantFromDomain{n, tenant}
		if f.listedNames[key] {
			continue
		}
		f.listedNames[key] = true
		item := api.FromDomainKeys{From: n.Host(), Tenant: tenant}
		item.Selectors = []api.SigningSelector{}
		switch c := f.sending.ChooseListed(n, sender); {
		case c.Signer != nil:
			f.setSigningDomain(&item, n, c.Signer)
		case c.Reason == state.UnsignedSuspended:
			item.NoKeyAction = api.NoKeyRejectMail
		case isFullList:
			continue
		}
		f.items = append(f.items, item)
	}
}

// setSigningDomain makes d sign in the item for n.
func (f *feedPageBuilder) setSigningDomain(item *api.FromDomainKeys, n dnsdata.Name, d *state.Domain) {
	item.SigningDomain = d.Name.Host()
	if d.PurchasedDomain != "" && d.PurchasedDomain != n {
		item.RegisteredDomain = d.PurchasedDomain.Host()
	}
	item.UsesImportedKey = signsWithImportedKey(d)
	if item.Selectors = f.appendSelectors(item.Selectors, d); len(item.Selectors) == 0 {
		item.NoKeyAction = api.NoKeyDeferMail
		return
	}
	for s := range d.Slots() {
		hasStolenKey := s.Stolen && s.Stage != keys.Empty
		item.Emergency = item.Emergency || hasStolenKey
	}
	if cosigner := cosigningDomain(f.st, f.caller, d); cosigner != nil {
		item.Selectors = f.appendSelectors(item.Selectors, cosigner)
	}
	if f.addKeys != nil {
		f.addKeys(item, d)
	}
}

func (f *feedPageBuilder) appendSelectors(list []api.SigningSelector, d *state.Domain) []api.SigningSelector {
	if !canUseAllSigningKeys(f.caller, d) {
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
