package signing

import (
	"encoding/json"
	"iter"
	"net/http"
	"slices"

	"authd/api"
	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/cluster/state/audit"
	"authd/internal/apiserver/request"
	"authd/keys"
	"authd/zone"
)

// feed reads one part of what a client follows, from one machine.
type feedPage struct {
	st        state.State
	caller    request.Identity
	sender    state.Sender // who.madeFor
	perTenant bool         // the client's requests for keys name the tenant
	limit     int
	// platform are the domains of the platform's own that sign all mail of a pool too, if the client gets their keys.
	cosigners map[tenantDomain]bool

	seen    map[tenantDomain]bool // what the part has already
	items   []api.FromDomainKeys
	hasMore bool // there is more to read at once
}

// fromOf is a From: domain, of one tenant's mail or of all.
type tenantDomain struct {
	name   zone.Name
	tenant string
}

func newFeedPage(st state.State, caller request.Identity, limit int) *feedPage {
	f := &feedPage{st: st, caller: caller, sender: caller.ActsFor, perTenant: !caller.IdentifiesSender(), limit: limit, seen: map[tenantDomain]bool{}, items: []api.FromDomainKeys{}, cosigners: map[tenantDomain]bool{}}
	if caller.ActsFor.AnyTenant {
		for p := range st.PlatformConfig().Pools() {
			if p.CosigningDomain != "" && caller.ActsFor.AllowsPool(p.ID) {
				f.cosigners[tenantDomain{p.CosigningDomain, p.CosigningTenant}] = true
			}
		}
	}
	return f
}

// read gives the place behind what it read.
func (f *feedPage) read(c feedCursor) (feedCursor, error) {
	if current, known := cursorAt(f.st, c.seq); !known || current.hash != c.hash {
		return c, cursorExpiredError()
	}
	if c.scan != scanNone {
		return f.scanDomains(c), nil
	}
	last, scanned := c.seq, 0
	for e := range f.st.AuditLog().EventsAfter(c.seq) {
		if e.Type == "cluster.restored" {
			return c, cursorExpiredError()
		}
		if f.affectsManyDomains(e) {
			if len(f.items) > 0 {
				f.hasMore = true // what was before it is told first
				break
			}
			if d := f.st.ExistingFallback(e.Tenant); d != nil && f.sender.Allows(d) {
				f.addNamesUpTo(d.Name, d.Name, d.Tenant) // it is a domain of the platform's own tenant
			}
			c, _ = cursorAt(f.st, e.Seq)
			c.scan = scanEvent
			return f.scanDomains(c), nil
		}
		f.addEvent(e)
		last = e.Seq
		if scanned++; scanned == maxEventsPerPage || len(f.items) >= f.limit {
			f.hasMore = true
			break
		}
	}
	c, _ = cursorAt(f.st, last)
	return c, nil
}

func cursorExpiredError() *request.Error {
	return request.Errorf(http.StatusGone, api.CodeGone, "after", "the changes after this position are not remembered here: start over without after")
}

// concernsMany says whether an event may change what signs for many domains.
func (f *feedPage) affectsManyDomains(e *audit.Event) bool {
	switch e.Type {
	case "tenant.suspended", "tenant.resumed":
		return f.caller.CanAccessTenant(e.Tenant)
	case "zone.unresolvable", "zone.resolvable":
		return true
	case "pool.also_signs_changed":
		return f.sender.AnyTenant
	}
	for p := range f.cosigners {
		if p.tenant == e.Tenant && p.name.Host() == e.Domain {
			return mayChangeSigning(e.Type)
		}
	}
	return false
}

// changesSigning says whether a domain's event may change which keys sign. New types count, until
// somebody adds them here.
func mayChangeSigning(eventType string) bool {
	switch eventType {
	case "domain.link_added", "domain.links_revoked", "domain.records_changed",
		"key.published", "key.confirmed", "key.removed", "key.replacing", "key.kept", "key.needs_record":
		return false
	}
	return true
}

// event tells what signs now for the names that an event concerns.
func (f *feedPage) addEvent(e *audit.Event) {
	if e.DomainID == "" || !mayChangeSigning(e.Type) || !f.caller.CanAccessTenant(e.Tenant) {
		return
	}
	name, err := zone.ParseHost(e.Domain)
	if err != nil {
		return // the machine wrote it: a domain's name always parses
	}
	f.addNamesUpTo(name, f.highestAffectedName(e, name), e.Tenant)
}

// top is the highest name for which an event may change what signs. What the domain signed for before, nobody
// knows any more, but it was no higher than the registrable domain.
func (f *feedPage) highestAffectedName(e *audit.Event, name zone.Name) zone.Name {
	id, err := state.ParseID(e.DomainID)
	if d, ok := f.st.Domain(id); err == nil && ok && name.In(d.RegisteredDomain) {
		return d.RegisteredDomain
	}
	var data api.DomainEvent
	if json.Unmarshal(e.Data, &data) == nil {
		if top, err := zone.ParseHost(data.SigningScope); err == nil && name.In(top) {
			return top
		}
	}
	return name
}

// walk lists domains from a place on.
func (f *feedPage) scanDomains(c feedCursor) feedCursor {
	scanned := 0
	for d := range f.domainsToScan(c) {
		if len(f.items) >= f.limit || scanned == request.MaxScanPerPage {
			c.nextID, f.hasMore = d.ID, true
			return c
		}
		scanned++
		switch {
		case !f.caller.CanAccessTenant(d.Tenant): // its pool does not matter: see IsSilenced
		case c.scan == scanEvent:
			f.addNamesUpTo(d.Name, d.ExpectedSigningScope(d.RegisteredDomain), d.Tenant)
		default:
			f.addDomain(d)
		}
	}
	c.scan, c.nextID = scanNone, state.ID{}
	return c
}

// concerned walks the domains that a walk is about, from its place on.
func (f *feedPage) domainsToScan(c feedCursor) iter.Seq[*state.Domain] {
	e, ok := f.st.AuditLog().Event(c.seq)
	if ok && c.scan == scanEvent && (e.Type == "tenant.suspended" || e.Type == "tenant.resumed") && !f.hasCosigningDomain(e.Tenant) {
		return f.st.DomainsOfTenant(e.Tenant, c.nextID)
	}
	if !f.sender.AnyTenant {
		return f.st.DomainsOfTenant(f.sender.Tenant, c.nextID)
	}
	return f.st.Domains(c.nextID)
}

// hasPlatform says whether a tenant has a domain that signs the mail of others too.
func (f *feedPage) hasCosigningDomain(tenant string) bool {
	for p := range f.cosigners {
		if p.tenant == tenant {
			return true
		}
	}
	return false
}

// list tells the names that a domain signs for, or will. Where another one signs, the name is listed with that one.
func (f *feedPage) addDomain(d *state.Domain) {
	for n, top := d.Name, d.ExpectedSigningScope(d.RegisteredDomain); ; n = n.Parent() {
		if item := f.itemFor(n, d.Tenant); item.signingDomain != nil && item.signingDomain.ID == d.ID || item.NoKey != "" {
			f.addItem(n, d.Tenant, item)
		}
		if n == top {
			return
		}
	}
}

// tell tells what signs for a name and for the names above it up to another.
func (f *feedPage) addNamesUpTo(n, top zone.Name, tenant string) {
	for ; ; n = n.Parent() {
		f.addItem(n, tenant, f.itemFor(n, tenant))
		if n == top {
			return
		}
	}
}

// feedItem is an item with the domain that signs; nil: none.
type feedItem struct {
	api.FromDomainKeys
	signingDomain *state.Domain
}

// item is what there is to say about mail From: a name. A domain above it also signs for it, but that follows from that
// domain's own item. To say it here too would be wrong after that domain's next rotation, which is told with its own name alone.
func (f *feedPage) itemFor(n zone.Name, tenant string) (item feedItem) {
	sender := f.sender
	if f.perTenant {
		sender, item.Tenant = sender.ForTenant(tenant), tenant
	}
	item.From, item.Selectors = n.Host(), []api.SigningSelector{}
	if f.st.IsBlockedBySuspension(n, sender) {
		item.NoKey = api.NoKeyReject
		return item
	}
	if item.signingDomain = f.st.BestSigningDomain(n, sender); item.signingDomain == nil || !item.signingDomain.Name.In(n) {
		if item.signingDomain = nil; f.st.HasPendingSigningDomain(n, sender) {
			item.NoKey = api.NoKeyDelay
		}
		return item
	}
	item.Domain, item.Delegated = item.signingDomain.Name.Host(), item.signingDomain.Mode == zone.ModeDelegated
	if item.signingDomain.PaidDomain != "" && item.signingDomain.PaidDomain != n {
		item.RegisteredDomain = item.signingDomain.PaidDomain.Host()
	}
	if item.Selectors = f.appendSelectors(item.Selectors, item.signingDomain); len(item.Selectors) == 0 && len(item.signingDomain.Ring().SigningKeys()) > 0 {
		item.NoKey = api.NoKeyDelay
	}
	item.Imported = signsWithImportedKey(item.signingDomain.Ring())
	item.Replaced = replacedKeyChecksums(item.signingDomain)
	item.VendorKeys = f.vendorKeys(item.signingDomain)
	if cosigner := cosigningDomain(f.st, f.caller, item.signingDomain); cosigner != nil && len(item.Selectors) > 0 {
		item.Selectors = f.appendSelectors(item.Selectors, cosigner)
	}
	return item
}

// add tells an item, once in a part.
func (f *feedPage) addItem(n zone.Name, tenant string, item feedItem) {
	if !f.perTenant {
		tenant = ""
	}
	if key := (tenantDomain{n, tenant}); !f.seen[key] {
		f.seen[key] = true
		f.items = append(f.items, item.FromDomainKeys)
	}
}

// atVendors is what the connectors of mail vendors said last of a domain.
func (f *feedPage) vendorKeys(d *state.Domain) (list []api.VendorKeys) {
	if !f.caller.CanAccessTenant("") {
		return nil
	}
	for v, status := range f.st.VendorStatuses(d) {
		entry := api.VendorKeys{Name: v.Name, VendorStatus: api.VendorStatus{State: status.State.String(), Reason: status.Reason}, Keys: []api.SigningSelector{}}
		for _, k := range d.Ring().Keys {
			if slices.Contains(status.Keys, k.ID) {
				entry.Keys = append(entry.Keys, signingSelector(d, k))
			}
		}
		list = append(list, entry)
	}
	return list
}

func (f *feedPage) appendSelectors(list []api.SigningSelector, d *state.Domain) []api.SigningSelector {
	// A vendor token reads no keys, but its connector needs to know which domains sign.
	if f.caller.Scope != accounts.ScopeVendor && !canSign(f.st, f.caller, d) {
		return list
	}
	for _, k := range d.Ring().SigningKeys() {
		list = append(list, signingSelector(d, k))
	}
	return list
}

func signingSelector(d *state.Domain, k keys.Key) api.SigningSelector {
	algorithm := "rsa"
	if k.Algorithm == keys.Ed25519 {
		algorithm = "ed25519"
	}
	return api.SigningSelector{Selector: d.Selector(k), Domain: d.Name.Host(), Algorithm: algorithm, Checksum: api.KeyChecksum(publicKeyTag(k.Payload))}
}

// replacedOf are the sums of the keys of a domain with which a mail vendor may go on.
func replacedKeyChecksums(d *state.Domain) (list []string) {
	ring := d.Ring()
	for _, k := range ring.Keys {
		if ring.VendorMayKeepSigning(k) {
			list = append(list, api.KeyChecksum(publicKeyTag(k.Payload)))
		}
	}
	return list
}
