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
func (z *Zones) PutSecondary(w Writer, c PutSecondary) (changed bool, r *apply.Refusal) {
	if r := z.checkSecondaryName(w, c.Name); r != nil {
		return false, r
	}
	at, found := z.secondaryAt(c.Name)
	if found {
		c = apply.Merge(z.secondaries[at].Put(), c.Was, c)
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
	case c.Secret != nil && c.Secret.Name != SecondarySecret(c.Name):
		return false, apply.Invalid("secret", "the key of %s is the secret %s, not %s", apply.Quote(c.Name), SecondarySecret(c.Name), apply.Quote(c.Secret.Name))
	}
	next := Secondary{Name: c.Name, Addresses: addresses, AddedAt: w.Time()}
	if found {
		next = z.secondaries[at]
		if c.Delegated != next.Delegated && next.ListedAt != 0 {
			return false, apply.Conflict("delegated", "%s is in the NS records, so it stays as it is: add another secondary, and remove this one when that one serves", apply.Quote(c.Name))
		}
		if next.ListedAt != 0 && !slices.Equal(addresses, next.Addresses) {
			next.Next = addresses
		} else {
			next.Addresses, next.Next, next.LeavingAt = addresses, nil, 0
		}
	}
	if s, ok := z.Signer(); c.Signs && ok && s.Name != c.Name {
		return false, apply.Conflict("signs", "%s signs the zones already: two signers have different keys, and resolvers would refuse the answers of one", apply.Quote(s.Name))
	}
	next.Delegated, next.Signs, next.Notify = c.Delegated, c.Signs, notify
	secrets, newKey := *w.Secrets(), false
	if c.Secret != nil {
		if newKey, r = secrets.KeepSecret(*c.Secret, true); r != nil {
			return false, r
		}
	}
	if found && !newKey && next.equal(&z.secondaries[at]) {
		return false, nil
	}
	begins := next.Signs && (!found || !z.secondaries[at].Signs)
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
	if next.Delegated && z.catalog == 0 {
		z.catalog = uint32(w.Time())
	}
	if begins {
		z.signAnew()
	}
	tellSecondary(w, either(found, "secondary.changed", "secondary.added"), &next)
	return true, nil
}

// setSecondaries replaces the list, and renders the platform zones where they change by it.
func (z *Zones) setSecondaries(w Writer, list []Secondary, field string) *apply.Refusal {
	old := z.secondaries
	z.secondaries = list
	if slices.EqualFunc(old, list, func(a, b Secondary) bool {
		return a.Name == b.Name && a.Listed() == b.Listed() && slices.Equal(a.Addresses, b.Addresses) && slices.Equal(a.Awaits, b.Awaits)
	}) {
		return nil
	}
	return z.showAll(w, field, func() { z.secondaries = old })
}

// checkSecondaryName refuses a label that authd or somebody else has in a platform zone.
func (z *Zones) checkSecondaryName(w Writer, label string) *apply.Refusal {
	if r := apply.CheckID("name", label); r != nil {
		return r
	}
	if len(label) > maxSecondaryName {
		return apply.Invalid("name", "%s: a secondary's name has at most %d characters", apply.Quote(label), maxSecondaryName)
	}
	if zone.ReservedLabel(label) {
		return apply.Invalid("name", "%s is managed: authd itself answers ns1…, dkim, bounce, click, dmarc and spf in each platform zone: choose another name", apply.Quote(label))
	}
	if label == labelSetup || label == labelAPI {
		return apply.Invalid("name", "%s is for the addresses of the nodes: choose another name", apply.Quote(label))
	}
	if w.IsID(label) {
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
		if holder := w.Bound(host, true); holder != nil {
			return apply.InTheWay(holder, "name", "%s, or a name below it, is bound to domain %s: choose another name", apply.QuoteName(host), apply.Some(holder))
		}
		if w.WasBound(host) {
			return apply.Conflict("name", "%s was bound to a domain that ended, and a customer's CNAME may still point there: choose another name", apply.QuoteName(host))
		}
	}
	return nil
}

// checkSecondaryAddresses refuses addresses of authd's own name servers. Delegated domains have those, and a
// secondary has no copies of their zones.
func (z *Zones) checkSecondaryAddresses(c PutSecondary) ([]netip.Addr, *apply.Refusal) {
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
func (z *Zones) serverWith(addresses []netip.Addr) (*NameServer, netip.Addr) {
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
func (z *Zones) secondaryWith(addresses []netip.Addr) (*Secondary, netip.Addr) {
	for i := range z.secondaries {
		for _, a := range addresses {
			if s := &z.secondaries[i]; slices.Contains(s.Addresses, a) || slices.Contains(s.Next, a) {
				return &z.secondaries[i], a
			}
		}
	}
	return nil, netip.Addr{}
}

// DropSecondary takes a secondary out of the NS records. It ends it at once if nobody asks it: it was never in
// them, or somebody knows that it is off or forgotten.
func (z *Zones) DropSecondary(w Writer, c DropSecondary) (changed bool, r *apply.Refusal) {
	at, found := z.secondaryAt(c.Name)
	if !found {
		return false, apply.NotFound("name", "no secondary %s", apply.Quote(c.Name))
	}
	next := z.secondaries[at]
	if c.Off || next.Off || next.ListedAt == 0 {
		list := slices.Delete(slices.Clone(z.secondaries), at, at+1)
		if r := z.checkLastPublicSecondary(list); r != nil {
			return false, r
		}
		if r := z.setSecondaries(w, list, "name"); r != nil {
			return false, r
		}
		w.Secrets().DropSecret(SecondarySecret(c.Name))
		tellSecondary(w, "secondary.removed", &next)
		return true, nil
	}
	if next.LeavingAt != 0 && len(next.Next) == 0 {
		return false, nil
	}
	if next.Next = nil; next.LeavingAt == 0 {
		next.LeavingAt = w.Time()
	}
	return z.editSecondary(w, at, next, "secondary.changed")
}

// NoteSecondary notes whether a secondary answers all platform zones, also at its next addresses, and whether an operator
// declared it off.
func (z *Zones) NoteSecondary(w Writer, c NoteSecondary) (changed bool, r *apply.Refusal) {
	at, found := z.secondaryAt(c.Name)
	if !found {
		return false, apply.NotFound("name", "no secondary %s", apply.Quote(c.Name))
	}
	next, kind := z.secondaries[at], "secondary.changed"
	if c.Off != nil {
		next.Off = *c.Off
	}
	if c.Listed != nil && *c.Listed != (next.ListedAt != 0) {
		next.ListedAt, next.Awaits = either(*c.Listed, w.Time(), 0), c.Awaits
		if *c.Listed {
			kind = "secondary.listed"
		}
	}
	if len(c.Moved) > 0 && slices.Equal(c.Moved, next.Next) { // else an operator has given it others meanwhile
		next.Addresses, next.Next, next.LeavingAt, next.Awaits = next.Next, nil, 0, c.Awaits
	}
	if c.Has != "" {
		next.has(c.Has)
	}
	if next.equal(&z.secondaries[at]) {
		return false, nil
	}
	return z.editSecondary(w, at, next, kind)
}

func (z *Zones) editSecondary(w Writer, at int, next Secondary, kind string) (changed bool, r *apply.Refusal) {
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
		if apply.CheckID("name", s.Name) != nil || len(s.Name) > maxSecondaryName || zone.ReservedLabel(s.Name) || len(s.Addresses) == 0 || !apply.SoundAddresses(s.Addresses) || !apply.SoundAddresses(s.Next) || i > 0 && all[i-1].Name >= s.Name {
			return false
		}
	}
	return len(all) <= maxSecondaries
}

// awaitPlatform notes that the secondaries which resolvers know do not have a new platform zone yet.
func (z *Zones) awaitPlatform(apex zone.Name) {
	z.secondaries = slices.Clone(z.secondaries)
	for i := range z.secondaries {
		if s := &z.secondaries[i]; s.ListedAt != 0 {
			s.Awaits = append(slices.Clip(s.Awaits), apex)
		}
	}
}

// forgetPlatform ends the waiting for a platform zone that is gone.
func (z *Zones) forgetPlatform(apex zone.Name) {
	z.secondaries = slices.Clone(z.secondaries)
	for i := range z.secondaries {
		z.secondaries[i].has(apex)
	}
}
