package platform

import (
	"iter"
	"net/netip"
	"slices"
	"strings"

	"authd/cluster/state/apply"
	"authd/zone"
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
	ZonesNotYetLoaded []zone.Name `cbor:"11,keyasint,omitempty"`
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
	return PutSecondary{Name: s.Name, Addresses: s.DesiredAddresses(), ServesDelegatedZones: s.ServesDelegatedZones, SignsZones: s.SignsZones, NotifyTargets: s.NotifyOverrides}
}

// AtPendingAddresses returns s as a new, unlisted secondary at its PendingAddresses. It reports
// false if no move is pending.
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
func (s *Secondary) IsZonePending(apex zone.Name) bool {
	return slices.Contains(s.ZonesNotYetLoaded, apex)
}

// MayBeQueried reports whether resolvers may query s, because it is in the NS records or caches may
// still list it.
func (s *Secondary) MayBeQueried() bool { return s.ListedInNSAt != 0 && !s.MarkedDown }

// clearPendingZone removes apex from s.PendingZones.
func (s *Secondary) clearPendingZone(apex zone.Name) {
	s.ZonesNotYetLoaded = slices.DeleteFunc(slices.Clone(s.ZonesNotYetLoaded), func(a zone.Name) bool { return a == apex })
}

func (s *Secondary) equal(other *Secondary) bool {
	return s.Name == other.Name && slices.Equal(s.Addresses, other.Addresses) && s.AddedAt == other.AddedAt &&
		s.ListedInNSAt == other.ListedInNSAt && s.DeletingSince == other.DeletingSince && s.MarkedDown == other.MarkedDown && s.ServesDelegatedZones == other.ServesDelegatedZones && s.SignsZones == other.SignsZones &&
		slices.Equal(s.NotifyOverrides, other.NotifyOverrides) && slices.Equal(s.PendingAddresses, other.PendingAddresses) && slices.Equal(s.ZonesNotYetLoaded, other.ZonesNotYetLoaded)
}

// ETag returns the ETag of s. It covers the operator's settings and DeletingSince, so that the
// final deletion fails if the removal was canceled.
func (s *Secondary) ETag() apply.ETag {
	return apply.NewETag(apply.HashObject(apply.SeedETag, Secondary{Addresses: s.DesiredAddresses(), DeletingSince: s.DeletingSince, MarkedDown: s.MarkedDown, ServesDelegatedZones: s.ServesDelegatedZones, SignsZones: s.SignsZones, NotifyOverrides: s.NotifyOverrides}))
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
	return slices.BinarySearchFunc(cfg.secondaries, name, func(s Secondary, name string) int { return strings.Compare(s.Name, name) })
}

// IsInNSRRset reports whether the NS records of the platform zone apex include s. If the nodes are
// hidden, a new zone lists secondaries before they have loaded it, because it must have NS records.
func (cfg *Config) IsInNSRRset(s *Secondary, apex zone.Name) bool {
	return s.IsListedInNS() && (cfg.NodesHidden() || !s.IsZonePending(apex))
}

// DNSSECSigningSecondary returns the secondary that signs the platform zones with DNSSEC, if there
// is one.
func (cfg *Config) DNSSECSigningSecondary() (*Secondary, bool) {
	for i := range cfg.secondaries {
		if cfg.secondaries[i].SignsZones {
			return &cfg.secondaries[i], true
		}
	}
	return nil, false
}

// HasSecondaryForDelegatedZones reports whether any secondary, listed or not, is configured to
// serve the delegated zones.
func (cfg *Config) HasSecondaryForDelegatedZones() bool {
	return slices.ContainsFunc(cfg.secondaries, func(s Secondary) bool { return s.ServesDelegatedZones })
}

// SecondaryOwningName returns the secondary whose host name is at or above n, a name in the
// platform zone apex, or nil.
func (cfg *Config) SecondaryOwningName(n, apex zone.Name) *Secondary {
	if n == apex {
		return nil
	}
	child := n.Suffix(apex.NumLabels() + 1)
	if i, ok := cfg.findSecondary(child.FirstLabel()); ok {
		return &cfg.secondaries[i]
	}
	return nil
}
