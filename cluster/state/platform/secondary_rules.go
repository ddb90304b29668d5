package platform

import (
	"net/netip"
	"slices"

	"authd/cluster/state/apply"
	"authd/zone"
)

const (
	// maxSecondaries is far above the two or three that a platform has. Each one makes the answers with the
	// platform zones' NS records longer.
	maxSecondaries = 8
	// maxSecondaryName leaves room for the name of its secret.
	maxSecondaryName = 50
)

// PutSecondary adds a secondary with its TSIG key, or changes its addresses or its key. One that is leaving stays.
func (z *Config) PutSecondary(w Writer, c PutSecondary) (changed bool, r *apply.Rejection) {
	if r := z.checkSecondaryName(w, c.Name); r != nil {
		return false, r
	}
	at, found := z.secondaryAt(c.Name)
	if found {
		c = apply.Merge(z.secondaries[at].PutCommand(), c.Base, c)
	}
	addresses, r := z.checkSecondaryAddresses(c)
	if r != nil {
		return false, r
	}
	notify, r := apply.CheckAddresses("notify", c.Notify)
	if r != nil {
		return false, r
	}
	switch {
	case c.Secret == nil && !found:
		return false, apply.NotFound("name", "no secondary %s", apply.Quote(c.Name))
	case !found && len(z.secondaries) >= maxSecondaries:
		return false, apply.Invalid("name", "%d secondaries already: at most %d", len(z.secondaries), maxSecondaries)
	case c.Secret != nil && c.Secret.Name != SecondarySecretName(c.Name):
		return false, apply.Invalid("secret", "the key of %s is the secret %s, not %s", apply.Quote(c.Name), SecondarySecretName(c.Name), apply.Quote(c.Secret.Name))
	}
	next := Secondary{Name: c.Name, Addresses: addresses, AddedAt: w.Time()}
	if found {
		next = z.secondaries[at]
		if c.ServesDelegated != next.ServesDelegated && next.ListedAt != 0 {
			return false, apply.Conflict("delegated", "%s is in the NS records, so it stays as it is: add another secondary, and remove this one when that one serves", apply.Quote(c.Name))
		}
		if next.ListedAt != 0 && !slices.Equal(addresses, next.Addresses) {
			next.NextAddresses = addresses
		} else {
			next.Addresses, next.NextAddresses, next.DeletingSince = addresses, nil, 0
		}
	}
	if s, ok := z.SigningSecondary(); c.SignsZones && ok && s.Name != c.Name {
		return false, apply.Conflict("signs", "%s signs the zones already: two signers have different keys, and resolvers would refuse the answers of one", apply.Quote(s.Name))
	}
	next.ServesDelegated, next.SignsZones, next.Notify = c.ServesDelegated, c.SignsZones, notify
	secrets, newKey := *w.Secrets(), false
	if c.Secret != nil {
		if newKey, r = secrets.StoreSecret(*c.Secret, true); r != nil {
			return false, r
		}
	}
	if found && !newKey && next.equal(&z.secondaries[at]) {
		return false, nil
	}
	begins := next.SignsZones && (!found || !z.secondaries[at].SignsZones)
	list := slices.Clone(z.secondaries)
	if found {
		list[at] = next
	} else {
		list = slices.Insert(list, at, next)
	}
	if r := z.setSecondaries(w, list, "addresses"); r != nil {
		return false, r
	}
	*w.Secrets() = secrets
	if next.ServesDelegated && z.catalog == 0 {
		z.catalog = uint32(w.Time())
	}
	if begins {
		z.signAnew()
	}
	tellSecondary(w, either(found, "secondary.changed", "secondary.added"), &next)
	return true, nil
}

// setSecondaries replaces the list, and renders the platform zones where they change by it.
func (z *Config) setSecondaries(w Writer, list []Secondary, field string) *apply.Rejection {
	old := z.secondaries
	z.secondaries = list
	if slices.EqualFunc(old, list, func(a, b Secondary) bool {
		return a.Name == b.Name && a.IsListed() == b.IsListed() && slices.Equal(a.Addresses, b.Addresses) && slices.Equal(a.PendingZones, b.PendingZones)
	}) {
		return nil
	}
	return z.showAll(w, field, func() { z.secondaries = old })
}

// checkSecondaryName refuses a label that authd or somebody else has in a platform zone.
func (z *Config) checkSecondaryName(w Writer, label string) *apply.Rejection {
	if r := apply.CheckID("name", label); r != nil {
		return r
	}
	if len(label) > maxSecondaryName {
		return apply.Invalid("name", "%s: a secondary's name has at most %d characters", apply.Quote(label), maxSecondaryName)
	}
	if zone.IsReservedLabel(label) {
		return apply.Invalid("name", "%s is managed: authd itself answers ns1…, dkim, bounce, click, dmarc and spf in each platform zone: choose another name", apply.Quote(label))
	}
	if label == labelSetup || label == labelAPI {
		return apply.Invalid("name", "%s is for the addresses of the nodes: choose another name", apply.Quote(label))
	}
	if w.IsDomainID(label) {
		return apply.Invalid("name", "%s looks like a domain's ID: choose another name", apply.Quote(label))
	}
	for _, p := range z.platforms.Values() {
		host, err := p.Apex.Child(label)
		if err != nil {
			return apply.Invalid("name", "%v", err)
		}
		for i := range p.Records {
			if s := &p.Records[i]; s.Owner.In(host) {
				return apply.Conflict("name", "%s has %s records in the platform zone: remove them first, or choose another name", apply.QuoteName(s.Owner), s.Type)
			}
		}
		if holder := w.DomainsBoundTo(host, true); holder != nil {
			return apply.DomainConflict(holder, "name", "%s, or a name below it, is bound to domain %s: choose another name", apply.QuoteName(host), apply.JoinTruncated(holder))
		}
		if w.WasBound(host) {
			return apply.Conflict("name", "%s was bound to a domain that ended, and a customer's CNAME may still point there: choose another name", apply.QuoteName(host))
		}
	}
	return nil
}

// checkSecondaryAddresses refuses addresses of authd's own name servers. Delegated domains have those, and a
// secondary has no copies of their zones.
func (z *Config) checkSecondaryAddresses(c PutSecondary) ([]netip.Addr, *apply.Rejection) {
	addresses, r := apply.CheckAddresses("addresses", c.Addresses)
	if r != nil {
		return nil, r
	}
	if len(addresses) == 0 {
		return nil, apply.Invalid("addresses", "%s needs at least one address", apply.Quote(c.Name))
	}
	if s, a := z.serverWith(addresses); s != nil {
		return nil, apply.Conflict("addresses", "%s is an address of %s, which answers for delegated domains too, and a secondary does not have their zones: give the secondary an address of its own", a, s.Label)
	}
	return addresses, nil
}

// serverWith is the name server that has one of these addresses.
func (z *Config) serverWith(addresses []netip.Addr) (*NameServer, netip.Addr) {
	for _, s := range z.serversInOrder() {
		for _, a := range addresses {
			if slices.Contains(s.Addresses, a) {
				return s, a
			}
		}
	}
	return nil, netip.Addr{}
}

// secondaryWith is the secondary that has one of these addresses.
func (z *Config) secondaryWith(addresses []netip.Addr) (*Secondary, netip.Addr) {
	for i := range z.secondaries {
		for _, a := range addresses {
			if s := &z.secondaries[i]; slices.Contains(s.Addresses, a) || slices.Contains(s.NextAddresses, a) {
				return &z.secondaries[i], a
			}
		}
	}
	return nil, netip.Addr{}
}

// DropSecondary takes a secondary out of the NS records. It ends it at once if nobody asks it: it was never in
// them, or somebody knows that it is off or forgotten.
func (z *Config) RemoveSecondary(w Writer, c RemoveSecondary) (changed bool, r *apply.Rejection) {
	at, found := z.secondaryAt(c.Name)
	if !found {
		return false, apply.NotFound("name", "no secondary %s", apply.Quote(c.Name))
	}
	next := z.secondaries[at]
	if c.Immediate || next.MarkedDown || next.ListedAt == 0 {
		list := slices.Delete(slices.Clone(z.secondaries), at, at+1)
		if r := z.checkLastPublicSecondary(list); r != nil {
			return false, r
		}
		if r := z.setSecondaries(w, list, "name"); r != nil {
			return false, r
		}
		w.Secrets().RemoveSecret(SecondarySecretName(c.Name))
		tellSecondary(w, "secondary.removed", &next)
		return true, nil
	}
	if next.DeletingSince != 0 && len(next.NextAddresses) == 0 {
		return false, nil
	}
	if next.NextAddresses = nil; next.DeletingSince == 0 {
		next.DeletingSince = w.Time()
	}
	return z.editSecondary(w, at, next, "secondary.changed")
}

// NoteSecondary notes whether a secondary answers all platform zones, also at its next addresses, and whether an operator
// declared it off.
func (z *Config) RecordSecondaryStatus(w Writer, c RecordSecondaryStatus) (changed bool, r *apply.Rejection) {
	at, found := z.secondaryAt(c.Name)
	if !found {
		return false, apply.NotFound("name", "no secondary %s", apply.Quote(c.Name))
	}
	next, kind := z.secondaries[at], "secondary.changed"
	if c.MarkedDown != nil {
		next.MarkedDown = *c.MarkedDown
	}
	if c.Listed != nil && *c.Listed != (next.ListedAt != 0) {
		next.ListedAt, next.PendingZones = either(*c.Listed, w.Time(), 0), c.PendingZones
		if *c.Listed {
			kind = "secondary.listed"
		}
	}
	if len(c.VerifiedAddresses) > 0 && slices.Equal(c.VerifiedAddresses, next.NextAddresses) { // else an operator has given it others meanwhile
		next.Addresses, next.NextAddresses, next.DeletingSince, next.PendingZones = next.NextAddresses, nil, 0, c.PendingZones
	}
	if c.LoadedZone != "" {
		next.has(c.LoadedZone)
	}
	if next.equal(&z.secondaries[at]) {
		return false, nil
	}
	return z.editSecondary(w, at, next, kind)
}

func (z *Config) editSecondary(w Writer, at int, next Secondary, kind string) (changed bool, r *apply.Rejection) {
	list := slices.Clone(z.secondaries)
	list[at] = next
	if r := z.checkLastPublicSecondary(list); r != nil {
		return false, r
	}
	if r := z.setSecondaries(w, list, "name"); r != nil {
		return false, r
	}
	tellSecondary(w, kind, &next)
	return true, nil
}

// soundSecondaries says whether what a snapshot holds could have been applied.
func soundSecondaries(all []Secondary) bool {
	for i, s := range all {
		if apply.CheckID("name", s.Name) != nil || len(s.Name) > maxSecondaryName || zone.IsReservedLabel(s.Name) || len(s.Addresses) == 0 || !apply.ValidAddresses(s.Addresses) || !apply.ValidAddresses(s.NextAddresses) || i > 0 && all[i-1].Name >= s.Name {
			return false
		}
	}
	return len(all) <= maxSecondaries
}

// awaitPlatform notes that the secondaries which resolvers know do not have a new platform zone yet.
func (z *Config) awaitPlatform(apex zone.Name) {
	z.secondaries = slices.Clone(z.secondaries)
	for i := range z.secondaries {
		if s := &z.secondaries[i]; s.ListedAt != 0 {
			s.PendingZones = append(slices.Clip(s.PendingZones), apex)
		}
	}
}

// forgetPlatform ends the waiting for a platform zone that is gone.
func (z *Config) forgetPlatform(apex zone.Name) {
	z.secondaries = slices.Clone(z.secondaries)
	for i := range z.secondaries {
		z.secondaries[i].has(apex)
	}
}
