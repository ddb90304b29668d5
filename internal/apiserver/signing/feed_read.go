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
type feed struct {
	m      state.State
	who    request.Identity
	sender state.Sender // who.madeFor
	named  bool         // the client's requests for keys name the tenant
	limit  int
	// platform are the domains of the platform's own that sign all mail of a pool too, if the client gets their keys.
	platform map[fromOf]bool

	seen  map[fromOf]bool // what the part has already
	items []api.FromDomainKeys
	more  bool // there is more to read at once
}

// fromOf is a From: domain, of one tenant's mail or of all.
type fromOf struct {
	name   zone.Name
	tenant string
}

func newFeed(m state.State, who request.Identity, limit int) *feed {
	f := &feed{m: m, who: who, sender: who.ActsFor, named: !who.IdentifiesSender(), limit: limit, seen: map[fromOf]bool{}, items: []api.FromDomainKeys{}, platform: map[fromOf]bool{}}
	if who.ActsFor.AnyTenant {
		for p := range m.PlatformConfig().Pools() {
			if p.CosigningDomain != "" && who.ActsFor.AllowsPool(p.ID) {
				f.platform[fromOf{p.CosigningDomain, p.CosigningTenant}] = true
			}
		}
	}
	return f
}

// read gives the place behind what it read.
func (f *feed) read(p feedPlace) (feedPlace, error) {
	if now, known := placeAt(f.m, p.seq); !known || now.hash != p.hash {
		return p, feedForgotten()
	}
	if p.walk != walkNone {
		return f.walk(p), nil
	}
	last, walked := p.seq, 0
	for e := range f.m.AuditLog().EventsAfter(p.seq) {
		if e.Type == "cluster.restored" {
			return p, feedForgotten()
		}
		if f.concernsMany(e) {
			if len(f.items) > 0 {
				f.more = true // what was before it is told first
				break
			}
			if d := f.m.ExistingFallback(e.Tenant); d != nil && f.sender.Allows(d) {
				f.tell(d.Name, d.Name, d.Tenant) // it is a domain of the platform's own tenant
			}
			p, _ = placeAt(f.m, e.Seq)
			p.walk = walkEvent
			return f.walk(p), nil
		}
		f.event(e)
		last = e.Seq
		if walked++; walked == maxFeedEvents || len(f.items) >= f.limit {
			f.more = true
			break
		}
	}
	p, _ = placeAt(f.m, last)
	return p, nil
}

func feedForgotten() *request.Error {
	return request.Errorf(http.StatusGone, api.CodeGone, "after", "the changes after this position are not remembered here: start over without after")
}

// concernsMany says whether an event may change what signs for many domains.
func (f *feed) concernsMany(e *audit.Event) bool {
	switch e.Type {
	case "tenant.suspended", "tenant.resumed":
		return f.who.CanAccessTenant(e.Tenant)
	case "zone.unresolvable", "zone.resolvable":
		return true
	case "pool.also_signs_changed":
		return f.sender.AnyTenant
	}
	for p := range f.platform {
		if p.tenant == e.Tenant && p.name.Host() == e.Domain {
			return changesSigning(e.Type)
		}
	}
	return false
}

// changesSigning says whether a domain's event may change which keys sign. New types count, until
// somebody adds them here.
func changesSigning(event string) bool {
	switch event {
	case "domain.link_added", "domain.links_revoked", "domain.records_changed",
		"key.published", "key.confirmed", "key.removed", "key.replacing", "key.kept", "key.needs_record":
		return false
	}
	return true
}

// event tells what signs now for the names that an event concerns.
func (f *feed) event(e *audit.Event) {
	if e.DomainID == "" || !changesSigning(e.Type) || !f.who.CanAccessTenant(e.Tenant) {
		return
	}
	name, err := zone.ParseHost(e.Domain)
	if err != nil {
		return // the machine wrote it: a domain's name always parses
	}
	f.tell(name, f.top(e, name), e.Tenant)
}

// top is the highest name for which an event may change what signs. What the domain signed for before, nobody
// knows any more, but it was no higher than the registrable domain.
func (f *feed) top(e *audit.Event, name zone.Name) zone.Name {
	id, err := state.ParseID(e.DomainID)
	if d, ok := f.m.Domain(id); err == nil && ok && name.In(d.RegisteredDomain) {
		return d.RegisteredDomain
	}
	var was api.DomainEvent
	if json.Unmarshal(e.Data, &was) == nil {
		if top, err := zone.ParseHost(was.SigningScope); err == nil && name.In(top) {
			return top
		}
	}
	return name
}

// walk lists domains from a place on.
func (f *feed) walk(p feedPlace) feedPlace {
	walked := 0
	for d := range f.concerned(p) {
		if len(f.items) >= f.limit || walked == request.MaxScanPerPage {
			p.from, f.more = d.ID, true
			return p
		}
		walked++
		switch {
		case !f.who.CanAccessTenant(d.Tenant): // its pool does not matter: see IsSilenced
		case p.walk == walkEvent:
			f.tell(d.Name, d.ExpectedSigningScope(d.RegisteredDomain), d.Tenant)
		default:
			f.list(d)
		}
	}
	p.walk, p.from = walkNone, state.ID{}
	return p
}

// concerned walks the domains that a walk is about, from its place on.
func (f *feed) concerned(p feedPlace) iter.Seq[*state.Domain] {
	e, ok := f.m.AuditLog().Event(p.seq)
	if ok && p.walk == walkEvent && (e.Type == "tenant.suspended" || e.Type == "tenant.resumed") && !f.hasPlatform(e.Tenant) {
		return f.m.DomainsOfTenant(e.Tenant, p.from)
	}
	if !f.sender.AnyTenant {
		return f.m.DomainsOfTenant(f.sender.Tenant, p.from)
	}
	return f.m.Domains(p.from)
}

// hasPlatform says whether a tenant has a domain that signs the mail of others too.
func (f *feed) hasPlatform(tenant string) bool {
	for p := range f.platform {
		if p.tenant == tenant {
			return true
		}
	}
	return false
}

// list tells the names that a domain signs for, or will. Where another one signs, the name is listed with that one.
func (f *feed) list(d *state.Domain) {
	for n, top := d.Name, d.ExpectedSigningScope(d.RegisteredDomain); ; n = n.Parent() {
		if item := f.item(n, d.Tenant); item.by != nil && item.by.ID == d.ID || item.NoKey != "" {
			f.add(n, d.Tenant, item)
		}
		if n == top {
			return
		}
	}
}

// tell tells what signs for a name and for the names above it up to another.
func (f *feed) tell(n, top zone.Name, tenant string) {
	for ; ; n = n.Parent() {
		f.add(n, tenant, f.item(n, tenant))
		if n == top {
			return
		}
	}
}

// feedItem is an item with the domain that signs; nil: none.
type feedItem struct {
	api.FromDomainKeys
	by *state.Domain
}

// item is what there is to say about mail From: a name. A domain above it also signs for it, but that follows from that
// domain's own item. To say it here too would be wrong after that domain's next rotation, which is told with its own name alone.
func (f *feed) item(n zone.Name, tenant string) (i feedItem) {
	sender := f.sender
	if f.named {
		sender, i.Tenant = sender.ForTenant(tenant), tenant
	}
	i.From, i.Selectors = n.Host(), []api.SigningSelector{}
	if f.m.IsBlockedBySuspension(n, sender) {
		i.NoKey = api.NoKeyReject
		return i
	}
	if i.by = f.m.BestSigningDomain(n, sender); i.by == nil || !i.by.Name.In(n) {
		if i.by = nil; f.m.HasPendingSigningDomain(n, sender) {
			i.NoKey = api.NoKeyDelay
		}
		return i
	}
	i.Domain, i.Delegated = i.by.Name.Host(), i.by.Mode == zone.ModeDelegated
	if i.by.PaidDomain != "" && i.by.PaidDomain != n {
		i.RegisteredDomain = i.by.PaidDomain.Host()
	}
	if i.Selectors = f.selectorsOf(i.Selectors, i.by); len(i.Selectors) == 0 && len(i.by.Ring().SigningKeys()) > 0 {
		i.NoKey = api.NoKeyDelay
	}
	i.Imported = signsWithImported(i.by.Ring())
	i.Replaced = replacedOf(i.by)
	i.VendorKeys = f.atVendors(i.by)
	if platform := alsoSigning(f.m, f.who, i.by); platform != nil && len(i.Selectors) > 0 {
		i.Selectors = f.selectorsOf(i.Selectors, platform)
	}
	return i
}

// add tells an item, once in a part.
func (f *feed) add(n zone.Name, tenant string, item feedItem) {
	if !f.named {
		tenant = ""
	}
	if key := (fromOf{n, tenant}); !f.seen[key] {
		f.seen[key] = true
		f.items = append(f.items, item.FromDomainKeys)
	}
}

// atVendors is what the connectors of mail vendors said last of a domain.
func (f *feed) atVendors(d *state.Domain) (list []api.VendorKeys) {
	if !f.who.CanAccessTenant("") {
		return nil
	}
	for v, at := range f.m.VendorStatuses(d) {
		one := api.VendorKeys{Name: v.Name, VendorStatus: api.VendorStatus{State: at.State.String(), Reason: at.Reason}, Keys: []api.SigningSelector{}}
		for _, k := range d.Ring().Keys {
			if slices.Contains(at.Keys, k.ID) {
				one.Keys = append(one.Keys, selectorOf(d, k))
			}
		}
		list = append(list, one)
	}
	return list
}

func (f *feed) selectorsOf(list []api.SigningSelector, d *state.Domain) []api.SigningSelector {
	// A vendor token reads no keys, but its connector needs to know which domains sign.
	if f.who.Scope != accounts.ScopeVendor && !canSign(f.m, f.who, d) {
		return list
	}
	for _, k := range d.Ring().SigningKeys() {
		list = append(list, selectorOf(d, k))
	}
	return list
}

func selectorOf(d *state.Domain, k keys.Key) api.SigningSelector {
	algorithm := "rsa"
	if k.Algorithm == keys.Ed25519 {
		algorithm = "ed25519"
	}
	return api.SigningSelector{Selector: d.Selector(k), Domain: d.Name.Host(), Algorithm: algorithm, Checksum: api.KeyChecksum(publicHalf(k.Payload))}
}

// replacedOf are the sums of the keys of a domain with which a mail vendor may go on.
func replacedOf(d *state.Domain) (list []string) {
	ring := d.Ring()
	for _, k := range ring.Keys {
		if ring.VendorMayKeepSigning(k) {
			list = append(list, api.KeyChecksum(publicHalf(k.Payload)))
		}
	}
	return list
}
