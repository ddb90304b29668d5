package platform

import (
	"iter"
	"net/netip"
	"slices"
	"strings"

	"authd/cluster/state/apply"
	"authd/zone"
)

// Secondary is a name server that other software runs, with copies of the platform zones. Resolvers know it
// as NAME.P in each platform zone P.
type Secondary struct {
	Name      string       `cbor:"1,keyasint"` // its label in every platform zone
	Addresses []netip.Addr `cbor:"2,keyasint"` // where resolvers ask it
	AddedAt   int64        `cbor:"3,keyasint"` // seconds since 1970, as all times here
	// ListedAt is since when it is in the NS records; 0: it never answered all zones yet. Resolvers would
	// wait for a server that is not set up.
	ListedAt int64 `cbor:"4,keyasint,omitempty"`
	// LeavingAt is since when it is out of the NS records again, to be removed; 0: it stays. Caches may still
	// have those records, so changes wait for it until the leader ends it.
	DeletingSince int64 `cbor:"5,keyasint,omitempty"`
	// Off: an operator declared that it is off, so nothing waits for it.
	MarkedDown bool `cbor:"6,keyasint,omitempty"`
	// Delegated: it has copies of the delegated zones too, so resolvers ask it for them.
	ServesDelegated bool `cbor:"7,keyasint,omitempty"`
	// Signs: it signs the platform zones (DNSSEC), and the other secondaries copy these from it. One does at most.
	SignsZones bool `cbor:"8,keyasint,omitempty"`
	// Notify is where NOTIFY goes, if not to Addresses. Many DNS companies have a server of their own for that.
	Notify []netip.Addr `cbor:"9,keyasint,omitempty"`
	// Next are other addresses to which it moves; none: it stays. Resolvers are sent there when it answers there, so a typing
	// error reaches nobody.
	NextAddresses []netip.Addr `cbor:"10,keyasint,omitempty"`
	// Awaits are platform zones that came after the secondary got into the NS records, and that it does not answer yet. Their NS records do
	// not have it.
	PendingZones []zone.Name `cbor:"11,keyasint,omitempty"`
}

// Wanted are the addresses that an operator gave it.
func (s *Secondary) ConfiguredAddresses() []netip.Addr {
	if len(s.NextAddresses) > 0 {
		return s.NextAddresses
	}
	return s.Addresses
}

// Put is the command that leaves the secondary as it is.
func (s *Secondary) PutCommand() PutSecondary {
	return PutSecondary{Name: s.Name, Addresses: s.ConfiguredAddresses(), ServesDelegated: s.ServesDelegated, SignsZones: s.SignsZones, Notify: s.Notify}
}

// Moving is the secondary as it will be at its next addresses: a new one, which is not in the NS records yet.
func (s *Secondary) AfterMove() (next Secondary, ok bool) {
	next = *s
	next.Addresses, next.NextAddresses, next.ListedAt, next.DeletingSince, next.PendingZones = s.NextAddresses, nil, 0, 0, nil
	return next, len(s.NextAddresses) > 0
}

// NotifyAddresses is where the secondary hears of changes.
func (s *Secondary) NotifyAddresses() []netip.Addr {
	if len(s.Notify) > 0 {
		return s.Notify
	}
	return s.Addresses
}

// Listed says whether the NS records of the platform zones have the secondary.
func (s *Secondary) IsListed() bool { return s.ListedAt != 0 && s.DeletingSince == 0 && !s.MarkedDown }

// Lacks says whether the secondary does not answer a new platform zone yet.
func (s *Secondary) IsZonePending(apex zone.Name) bool { return slices.Contains(s.PendingZones, apex) }

// Asked says whether resolvers may ask the secondary: they find it in NS records, or did so before it left.
func (s *Secondary) MayBeQueried() bool { return s.ListedAt != 0 && !s.MarkedDown }

// HasKeys says whether the secondary answers the keys of domains in a mode. In CNAME mode, they are in platform zones,
// which each secondary has.
func (s *Secondary) ServesKeys(mode zone.Mode) bool {
	return mode == zone.ModeCNAME || s.ServesDelegated
}

// has notes that the secondary no longer waits for a platform zone.
func (s *Secondary) clearPendingZone(apex zone.Name) {
	s.PendingZones = slices.DeleteFunc(slices.Clone(s.PendingZones), func(a zone.Name) bool { return a == apex })
}

func (s *Secondary) equal(other *Secondary) bool {
	return s.Name == other.Name && slices.Equal(s.Addresses, other.Addresses) && s.AddedAt == other.AddedAt &&
		s.ListedAt == other.ListedAt && s.DeletingSince == other.DeletingSince && s.MarkedDown == other.MarkedDown && s.ServesDelegated == other.ServesDelegated && s.SignsZones == other.SignsZones &&
		slices.Equal(s.Notify, other.Notify) && slices.Equal(s.NextAddresses, other.NextAddresses) && slices.Equal(s.PendingZones, other.PendingZones)
}

// Tag is of what people set, and of whether the secondary leaves: whoever ends it must know that it still does.
func (s *Secondary) ETag() apply.ETag {
	return apply.NewETag(apply.HashObject(apply.SeedETag, Secondary{Addresses: s.ConfiguredAddresses(), DeletingSince: s.DeletingSince, MarkedDown: s.MarkedDown, ServesDelegated: s.ServesDelegated, SignsZones: s.SignsZones, Notify: s.Notify}))
}

// KeyName is the name of the TSIG key that the secondary shares with the nodes.
func (s *Secondary) TSIGKeyName() string { return "authd-" + s.Name }

// SecondarySecret is the name of a secondary's TSIG key in the platform's secrets.
func SecondarySecretName(name string) string { return "secondary-" + name }

// Secondaries walks the secondaries in order of name.
func (cfg *Config) Secondaries() iter.Seq[*Secondary] {
	return func(yield func(*Secondary) bool) {
		for i := range cfg.secondaries {
			if !yield(&cfg.secondaries[i]) {
				return
			}
		}
	}
}

// Secondary finds a secondary by its name.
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

// ServedBy says whether the NS records of a platform zone have a secondary. If the nodes are hidden, a new zone has all
// secondaries, because it needs NS records.
func (cfg *Config) IsInNSRRset(s *Secondary, apex zone.Name) bool {
	return s.IsListed() && (cfg.NodesHidden() || !s.IsZonePending(apex))
}

// Signer is the secondary that signs the platform zones.
func (cfg *Config) SigningSecondary() (*Secondary, bool) {
	for i := range cfg.secondaries {
		if cfg.secondaries[i].SignsZones {
			return &cfg.secondaries[i], true
		}
	}
	return nil, false
}

// CopiesDelegated says whether some secondary copies the delegated zones, will, or may again.
func (cfg *Config) HasDelegatedSecondary() bool {
	return slices.ContainsFunc(cfg.secondaries, func(s Secondary) bool { return s.ServesDelegated })
}

// SecondaryAbove is the secondary whose host a name in a platform zone is, or lies below.
func (cfg *Config) SecondaryOwningName(n, apex zone.Name) *Secondary {
	if n == apex {
		return nil
	}
	for n.Parent() != apex {
		n = n.Parent()
	}
	if i, ok := cfg.findSecondary(n.FirstLabel()); ok {
		return &cfg.secondaries[i]
	}
	return nil
}
