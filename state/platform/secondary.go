package platform

import (
	"bytes"
	"iter"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"authd/api"
	"authd/state/apply"
	"authd/zone"
	"authd/zone/dnsdata"
)

// A Secondary is a name server, run by other software, that transfers the platform zones. Its host
// name in each platform zone is Name.<apex>. Times are in Unix seconds.
type Secondary struct {
	Name      string       `cbor:"1,keyasint"` // its label in every platform zone
	Addresses []netip.Addr `cbor:"2,keyasint"` // published in its A and AAAA records
	AddedAt   int64        `cbor:"3,keyasint"`
	// ListedInNSAt is when the secondary was added to the NS records. It is 0 until the secondary
	// has answered for the zones, so that resolvers do not query a server that is not set up.
	ListedInNSAt int64 `cbor:"4,keyasint,omitempty"`
	// DeletingSince is when the secondary was removed from the NS records in order to be deleted,
	// or 0. Caches may still hold those records, so propagation checks include it until the leader
	// deletes it.
	DeletingSince int64 `cbor:"5,keyasint,omitempty"`
	// MarkedDown is set if an operator has declared the secondary down, so that propagation checks
	// skip it.
	MarkedDown bool `cbor:"6,keyasint,omitempty"`
	// ServesDelegatedZones is set if the secondary also transfers and serves the delegated zones.
	ServesDelegatedZones bool `cbor:"7,keyasint,omitempty"`
	// SignsZones is set if the secondary signs the platform zones with DNSSEC. At most one does,
	// and the others transfer the zones from it.
	SignsZones bool `cbor:"8,keyasint,omitempty"`
	// NotifyOverrides, if not empty, receives NOTIFY messages instead of Addresses. Many DNS
	// providers have a separate server for them.
	NotifyOverrides []netip.Addr `cbor:"9,keyasint,omitempty"`
	// PendingAddresses, if not empty, will replace Addresses once the secondary answers there, so
	// that a typo never reaches resolvers.
	PendingAddresses []netip.Addr `cbor:"10,keyasint,omitempty"`
	// ZonesNotYetLoaded lists the platform zones that were added after the secondary was listed and
	// that it does not serve yet. Their NS records omit it.
	ZonesNotYetLoaded []dnsdata.Name `cbor:"11,keyasint,omitempty"`
}

// DesiredAddresses returns the addresses that the operator last set, even if they are not published
// yet.
func (s *Secondary) DesiredAddresses() []netip.Addr {
	if len(s.PendingAddresses) > 0 {
		return s.PendingAddresses
	}
	return s.Addresses
}

// AsPutCommand returns the command that describes the current configuration of s.
func (s *Secondary) AsPutCommand() PutSecondary {
	return PutSecondary{
		Name:                 s.Name,
		Addresses:            s.DesiredAddresses(),
		ServesDelegatedZones: s.ServesDelegatedZones,
		SignsZones:           s.SignsZones,
		NotifyTargets:        s.NotifyOverrides,
	}
}

// AtPendingAddresses returns s as it would be at the addresses to which the operator is moving it,
// as a new secondary that is not in the NS records yet. It reports false if no move is pending.
func (s *Secondary) AtPendingAddresses() (next Secondary, ok bool) {
	next = *s
	next.Addresses = s.PendingAddresses
	next.PendingAddresses = nil
	next.ListedInNSAt = 0
	next.DeletingSince = 0
	next.ZonesNotYetLoaded = nil
	return next, len(s.PendingAddresses) > 0
}

// NotifyAddresses returns the destinations of NOTIFY messages for s.
func (s *Secondary) NotifyAddresses() []netip.Addr {
	if len(s.NotifyOverrides) > 0 {
		return s.NotifyOverrides
	}
	return s.Addresses
}

// IsListedInNS reports whether s is in the NS records of the platform zones.
func (s *Secondary) IsListedInNS() bool {
	return s.ListedInNSAt != 0 && s.DeletingSince == 0 && !s.MarkedDown
}

// IsZonePending reports whether s has yet to load the new platform zone apex.
func (s *Secondary) IsZonePending(apex dnsdata.Name) bool {
	return slices.Contains(s.ZonesNotYetLoaded, apex)
}

// MayBeQueried reports whether resolvers may query s, because it is in the NS records or caches may
// still list it.
func (s *Secondary) MayBeQueried() bool { return s.ListedInNSAt != 0 && !s.MarkedDown }

// clearPendingZone removes apex from s.ZonesNotYetLoaded.
func (s *Secondary) clearPendingZone(apex dnsdata.Name) {
	s.ZonesNotYetLoaded = slices.DeleteFunc(slices.Clone(s.ZonesNotYetLoaded), func(a dnsdata.Name) bool {
		return a == apex
	})
}

func (s *Secondary) equal(other *Secondary) bool {
	return bytes.Equal(apply.MustMarshal(s), apply.MustMarshal(other))
}

// ETag returns the ETag of s. It covers the operator's settings, and also DeletingSince. The
// leader's final deletion of a secondary is conditional on the ETag, so it fails if the operator
// has canceled the removal meanwhile.
func (s *Secondary) ETag() apply.ETag {
	return apply.HashETag(Secondary{
		Addresses:            s.DesiredAddresses(),
		DeletingSince:        s.DeletingSince,
		MarkedDown:           s.MarkedDown,
		ServesDelegatedZones: s.ServesDelegatedZones,
		SignsZones:           s.SignsZones,
		NotifyOverrides:      s.NotifyOverrides,
	})
}

// TSIGKeyName returns the name of the TSIG key that s shares with the nodes.
func (s *Secondary) TSIGKeyName() string { return "authd-" + s.Name }

// SecondarySecretName returns the name of the platform secret that holds a secondary's TSIG key.
func SecondarySecretName(name string) string { return "secondary-" + name }

// Secondaries iterates over the secondaries in order of name.
func (cfg *Config) Secondaries() iter.Seq[*Secondary] {
	return func(yield func(*Secondary) bool) {
		for i := range cfg.secondaries {
			if !yield(&cfg.secondaries[i]) {
				return
			}
		}
	}
}

// Secondary returns the secondary with the given name.
func (cfg *Config) Secondary(name string) (*Secondary, bool) {
	i, ok := cfg.findSecondary(name)
	if !ok {
		return nil, false
	}
	return &cfg.secondaries[i], true
}

func (cfg *Config) findSecondary(name string) (int, bool) {
	return slices.BinarySearchFunc(cfg.secondaries, name, func(s Secondary, name string) int {
		return strings.Compare(s.Name, name)
	})
}

// IsInNSRRset reports whether the NS records of the platform zone apex include s. A new zone
// normally lists a secondary only once that has loaded it. But if the nodes are hidden behind
// secondaries, it lists them at once, because it would otherwise have no NS records.
func (cfg *Config) IsInNSRRset(s *Secondary, apex dnsdata.Name) bool {
	return s.IsListedInNS() && (cfg.NodesHidden() || !s.IsZonePending(apex))
}

// DNSSECSigningSecondary returns the secondary that signs the platform zones with DNSSEC, if there
// is one.
func (cfg *Config) DNSSECSigningSecondary() (*Secondary, bool) {
	for s := range cfg.Secondaries() {
		if s.SignsZones {
			return s, true
		}
	}
	return nil, false
}

// HasSecondaryForDelegatedZones reports whether any secondary, whether or not it is in the NS
// records, is configured to serve the delegated zones.
func (cfg *Config) HasSecondaryForDelegatedZones() bool {
	return slices.ContainsFunc(cfg.secondaries, func(s Secondary) bool { return s.ServesDelegatedZones })
}

// SecondaryOwningName returns the secondary whose host name is at or above n, a name in the
// platform zone apex, or nil.
func (cfg *Config) SecondaryOwningName(n, apex dnsdata.Name) *Secondary {
	if n == apex {
		return nil
	}
	child := n.Suffix(apex.NumLabels() + 1)
	s, _ := cfg.Secondary(child.FirstLabel())
	return s
}

func (s *Secondary) fields() apply.Fields {
	if s == nil {
		return nil
	}
	return apply.Fields{
		"addresses":              formatAddresses(s.DesiredAddresses()),
		"notify_addresses":       formatAddresses(s.NotifyOverrides),
		"in_ns_records":          strconv.FormatBool(s.IsListedInNS()),
		"down":                   strconv.FormatBool(s.MarkedDown),
		"serves_delegated_zones": strconv.FormatBool(s.ServesDelegatedZones),
		"signs_zones":            strconv.FormatBool(s.SignsZones),
	}
}

const (
	// maxSecondaries is far above the two or three that a platform needs. Each one enlarges the NS
	// RRsets of the platform zones.
	maxSecondaries = 8
	// maxSecondaryNameLen leaves room for the prefix that SecondarySecretName adds.
	maxSecondaryNameLen = 50
)

// PutSecondary adds a secondary with its TSIG key, or updates one. Updating a secondary that is
// being deleted cancels the deletion.
func (cfg *Config) PutSecondary(w Writer, c PutSecondary) (changed bool, r *apply.Rejection) {
	if r := cfg.checkSecondaryName(w, c.Name); r != nil {
		return false, r
	}
	old, found := cfg.Secondary(c.Name)
	addresses, r := cfg.checkSecondaryAddresses(c)
	if r != nil {
		return false, r
	}
	notify, r := apply.CheckAddresses("notify_addresses", c.NotifyTargets)
	if r != nil {
		return false, r
	}
	switch {
	case c.Secret == nil && !found:
		return false, apply.NotFound("name", "no secondary %s", apply.Quote(c.Name))
	case !found && len(cfg.secondaries) >= maxSecondaries:
		return false, apply.Invalid("name", "the cluster already has %d secondaries, and at most %d are allowed",
			len(cfg.secondaries), maxSecondaries)
	case c.Secret != nil && c.Secret.Name != SecondarySecretName(c.Name):
		return false, apply.Invalid("secret", "the TSIG key of %s must be stored as secret %s, not %s",
			apply.Quote(c.Name), SecondarySecretName(c.Name), apply.Quote(c.Secret.Name))
	}
	next := Secondary{Name: c.Name, Addresses: addresses, AddedAt: w.Time()}
	if found {
		next = *old
		if c.ServesDelegatedZones != next.ServesDelegatedZones && next.ListedInNSAt != 0 {
			return false, apply.Conflict("serves_delegated_zones", "this setting cannot be changed while %s is in "+
				"the NS records: add another secondary, and delete this one once the new one is serving",
				apply.Quote(c.Name))
		}
		if next.ListedInNSAt != 0 && !slices.Equal(addresses, next.Addresses) {
			next.PendingAddresses = addresses
		} else {
			next.Addresses = addresses
			next.PendingAddresses = nil
			next.DeletingSince = 0
		}
	}
	if s, ok := cfg.DNSSECSigningSecondary(); c.SignsZones && ok && s.Name != c.Name {
		return false, apply.Conflict("signs_zones", "%s already signs the zones, and only one secondary can: "+
			"two would use different DNSSEC keys, so validating resolvers would reject the answers of one",
			apply.Quote(s.Name))
	}
	next.ServesDelegatedZones = c.ServesDelegatedZones
	next.SignsZones = c.SignsZones
	next.NotifyOverrides = notify
	secrets, keyChanged := *w.Secrets(), false
	if c.Secret != nil {
		if keyChanged, r = secrets.StoreSecret(*c.Secret, true); r != nil {
			return false, r
		}
	}
	if found && !keyChanged && next.equal(old) {
		return false, nil
	}
	startsSigning := next.SignsZones && (!found || !old.SignsZones)
	list := slices.Clone(cfg.secondaries)
	if pos, _ := cfg.findSecondary(c.Name); found {
		list[pos] = next
	} else {
		list = slices.Insert(list, pos, next)
	}
	if r := cfg.setSecondaries(w, list, "addresses"); r != nil {
		return false, r
	}
	*w.Secrets() = secrets
	if next.ServesDelegatedZones && cfg.catalogSerial == 0 {
		cfg.catalogSerial = uint32(w.Time())
	}
	if startsSigning {
		cfg.resetAllServersSignSince()
	}
	if keyChanged {
		w.Audit(api.ObjectSecret, c.Secret.Name, apply.Fields{}, apply.Fields{})
	}
	w.Audit(api.ObjectNameServer, next.Name, old.fields(), next.fields())
	return true, nil
}

// setSecondaries replaces the list of secondaries, and renders the platform zones again if their
// records are affected.
func (cfg *Config) setSecondaries(w Writer, list []Secondary, field string) *apply.Rejection {
	old := cfg.secondaries
	cfg.secondaries = list
	if slices.EqualFunc(old, list, func(a, b Secondary) bool {
		return a.Name == b.Name && a.IsListedInNS() == b.IsListedInNS() &&
			slices.Equal(a.Addresses, b.Addresses) && slices.Equal(a.ZonesNotYetLoaded, b.ZonesNotYetLoaded)
	}) {
		return nil
	}
	return cfg.renderAllZones(w, field)
}

// checkSecondaryName rejects a label that is invalid, reserved, or already in use in any platform
// zone.
func (cfg *Config) checkSecondaryName(w Writer, label string) *apply.Rejection {
	if r := apply.CheckID("name", label); r != nil {
		return r
	}
	if len(label) > maxSecondaryNameLen {
		return apply.Invalid("name", "secondary name %s can have at most %d characters",
			apply.Quote(label), maxSecondaryNameLen)
	}
	if zone.IsReservedLabel(label) {
		return apply.Invalid("name", "%s is managed by authd, which reserves ns1 to ns99, dkim, bounce, click, "+
			"dmarc and spf in each platform zone: choose another name", apply.Quote(label))
	}
	if label == setupHostLabel || label == apiHostLabel {
		return apply.Invalid("name", "%s is reserved for the addresses of the nodes: choose another name",
			apply.Quote(label))
	}
	if w.IsDomainID(label) {
		return apply.Invalid("name", "%s looks like a domain's ID: choose another name", apply.Quote(label))
	}
	for _, p := range cfg.zones.Values() {
		host, err := p.Apex.Child(label)
		if err != nil {
			return apply.Invalid("name", "%v", err)
		}
		for i := range p.Records {
			if s := &p.Records[i]; s.Owner.In(host) {
				return apply.Conflict("name",
					"%s has %s records in the platform zone: delete them first, or choose another name",
					apply.QuoteName(s.Owner), s.Type)
			}
		}
		if holders := w.DomainsBoundTo(host, true); holders != nil {
			return apply.DomainConflict(holders, "name",
				"%s or a name below it is a CNAME target of domain %s: choose another name",
				apply.QuoteName(host), apply.JoinTruncated(holders))
		}
		if w.WasBound(host) {
			return apply.Conflict("name", "%s was a CNAME target of a deleted domain, "+
				"and a customer's CNAME may still point there: choose another name", apply.QuoteName(host))
		}
	}
	return nil
}

// checkSecondaryAddresses validates the addresses in c and returns them sorted. It rejects the
// addresses of authd's own name servers, which receive queries for delegated zones that a secondary
// may not have.
func (cfg *Config) checkSecondaryAddresses(c PutSecondary) ([]netip.Addr, *apply.Rejection) {
	addresses, r := apply.CheckAddresses("addresses", c.Addresses)
	if r != nil {
		return nil, r
	}
	if len(addresses) == 0 {
		return nil, apply.Invalid("addresses", "%s needs at least one address", apply.Quote(c.Name))
	}
	if s, a := cfg.serverWithAddress(addresses); s != nil {
		return nil, apply.Conflict("addresses", "%s is an address of the nodes (%s), "+
			"and a secondary cannot share an address with them: give the secondary its own address", a, s.Label)
	}
	return addresses, nil
}

// serverWithAddress returns a name server that has one of the addresses, and that address. It
// returns nil if there is none.
func (cfg *Config) serverWithAddress(addresses []netip.Addr) (*NameServer, netip.Addr) {
	for _, s := range cfg.sortedServers() {
		for _, a := range addresses {
			if slices.Contains(s.Addresses, a) {
				return s, a
			}
		}
	}
	return nil, netip.Addr{}
}

// secondaryWithAddress returns a secondary that has, or is moving to, one of the addresses, and
// that address. It returns nil if there is none.
func (cfg *Config) secondaryWithAddress(addresses []netip.Addr) (*Secondary, netip.Addr) {
	for s := range cfg.Secondaries() {
		for _, a := range addresses {
			if slices.Contains(s.Addresses, a) || slices.Contains(s.PendingAddresses, a) {
				return s, a
			}
		}
	}
	return nil, netip.Addr{}
}

// RemoveSecondary removes a secondary from the NS records. It also deletes it if it receives no
// queries: it was never in the NS records, it is marked down, or c.Immediate is set.
func (cfg *Config) RemoveSecondary(w Writer, c RemoveSecondary) (changed bool, r *apply.Rejection) {
	pos, found := cfg.findSecondary(c.Name)
	if !found {
		return false, apply.NotFound("name", "no secondary %s", apply.Quote(c.Name))
	}
	next := cfg.secondaries[pos]
	if c.Immediate || next.MarkedDown || next.ListedInNSAt == 0 {
		list := slices.Delete(slices.Clone(cfg.secondaries), pos, pos+1)
		if r := cfg.checkPublicSecondaryRemains(list); r != nil {
			return false, r
		}
		if r := cfg.setSecondaries(w, list, "name"); r != nil {
			return false, r
		}
		w.Secrets().RemoveSecret(SecondarySecretName(c.Name))
		w.Audit(api.ObjectNameServer, next.Name, next.fields(), nil)
		return true, nil
	}
	if next.DeletingSince != 0 && len(next.PendingAddresses) == 0 {
		return false, nil
	}
	next.PendingAddresses = nil
	if next.DeletingSince == 0 {
		next.DeletingSince = w.Time()
	}
	return cfg.replaceSecondary(w, pos, next)
}

// RecordSecondaryStatus stores whether a secondary serves the platform zones, whether it answers at
// its next addresses, and whether an operator has marked it down.
func (cfg *Config) RecordSecondaryStatus(w Writer, c RecordSecondaryStatus) (changed bool, r *apply.Rejection) {
	pos, found := cfg.findSecondary(c.Name)
	if !found {
		return false, apply.NotFound("name", "no secondary %s", apply.Quote(c.Name))
	}
	next := cfg.secondaries[pos]
	apply.SetIfPresent(&next.MarkedDown, c.MarkedDown)
	if c.ListedInNS != nil && *c.ListedInNS != (next.ListedInNSAt != 0) {
		next.ListedInNSAt = 0
		next.ZonesNotYetLoaded = c.PendingZones
		if *c.ListedInNS {
			next.ListedInNSAt = w.Time()
		}
	}
	if len(c.VerifiedAddresses) > 0 && slices.Equal(c.VerifiedAddresses, next.PendingAddresses) {
		// A mismatch means that an operator has changed the addresses again since the check.
		next.Addresses = next.PendingAddresses
		next.PendingAddresses = nil
		next.DeletingSince = 0
		next.ZonesNotYetLoaded = c.PendingZones
	}
	if c.LoadedZone != "" {
		next.clearPendingZone(c.LoadedZone)
	}
	if next.equal(&cfg.secondaries[pos]) {
		return false, nil
	}
	return cfg.replaceSecondary(w, pos, next)
}

func (cfg *Config) replaceSecondary(w Writer, pos int, next Secondary) (changed bool, r *apply.Rejection) {
	list := slices.Clone(cfg.secondaries)
	old := list[pos]
	list[pos] = next
	if r := cfg.checkPublicSecondaryRemains(list); r != nil {
		return false, r
	}
	if r := cfg.setSecondaries(w, list, "name"); r != nil {
		return false, r
	}
	w.Audit(api.ObjectNameServer, next.Name, old.fields(), next.fields())
	return true, nil
}

// validSecondaries reports whether the secondaries in a snapshot are well formed, sorted and within
// the limit.
func validSecondaries(list []Secondary) bool {
	for i, s := range list {
		isLabel := apply.CheckID("name", s.Name) == nil && len(s.Name) <= maxSecondaryNameLen
		hasAddresses := len(s.Addresses) > 0 && apply.ValidAddresses(s.Addresses)
		isSorted := i == 0 || list[i-1].Name < s.Name
		if !isLabel || zone.IsReservedLabel(s.Name) || !isSorted {
			return false
		}
		if !hasAddresses || !apply.ValidAddresses(s.PendingAddresses) {
			return false
		}
	}
	return len(list) <= maxSecondaries
}

// addPendingZone records that the secondaries in the NS records have not loaded the new platform
// zone apex yet.
func (cfg *Config) addPendingZone(apex dnsdata.Name) {
	cfg.secondaries = slices.Clone(cfg.secondaries)
	for i := range cfg.secondaries {
		if s := &cfg.secondaries[i]; s.ListedInNSAt != 0 {
			s.ZonesNotYetLoaded = append(slices.Clip(s.ZonesNotYetLoaded), apex)
		}
	}
}

// removePendingZone removes a deleted platform zone from the ZonesNotYetLoaded of all secondaries.
func (cfg *Config) removePendingZone(apex dnsdata.Name) {
	cfg.secondaries = slices.Clone(cfg.secondaries)
	for i := range cfg.secondaries {
		cfg.secondaries[i].clearPendingZone(apex)
	}
}
