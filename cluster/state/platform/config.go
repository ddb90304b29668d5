// Package platform holds the replicated configuration of the platform's DNS: platform zones, name
// servers, secondaries and pools, together with their rendered answers.
//
// [Config] is one version of this data, and is part of state.State. Each command is a struct type,
// and the method of Config with the same name applies it. A rejected command changes nothing. To
// add a setting to pools, start at [PoolSpec].
//
// The package does not store domains. It only counts them, so that objects in use cannot be
// removed. It asks a [Writer] for anything else it needs to know about domains, and reports its
// changes there.
//
// # Hidden nodes
//
// If resolvers should query only secondaries, the server names that customers have copied resolve
// to the secondaries' addresses. In the stored data, ns1 and ns2 keep the nodes' addresses.
// Secondaries transfer zones from there, and a recovery uses them to check whether the old cluster
// is still running.
package platform

import (
	"authd/cluster/state/apply"
	"authd/cluster/state/cow"
	"authd/cluster/state/nodes"
	"authd/zone"
)

// A Config is one version of the platform zones, name servers, secondaries and pools. Its objects
// are shared between versions, so they are replaced rather than edited, and callers must not modify
// them.
type Config struct {
	settings           Settings
	zones              cow.Table[uint32, *Zone]
	nameServersByLabel cow.Table[string, *NameServer]
	pools              cow.Table[string, *Pool]
	// secondaries is sorted by name. It is never modified in place.
	secondaries []Secondary
	// catalogSerial is the serial of the catalog zone. It is 0 until a secondary is configured to
	// serve delegated zones.
	catalogSerial uint32
	// These are the most recently assigned numbers. Numbers are never reused.
	lastZoneNumber, lastPoolNumber uint32
}

// A Writer gives the command methods of [Config] access to the rest of the state, and is notified
// of their changes.
type Writer interface {
	apply.Writer
	// Secrets returns the store that holds the secondaries' TSIG keys.
	Secrets() *nodes.Nodes
	// IsDomainID reports whether label has the syntax of a domain ID.
	IsDomainID(label string) bool
	// OverlappingDomains returns the IDs of some domains at, above or below apex, or nil if there
	// are none.
	OverlappingDomains(apex zone.Name) []string
	// DomainsBoundTo returns the ID of the domain to which an admin bound n, or nil. If
	// includeBelow is set, names below n count too.
	DomainsBoundTo(n zone.Name, includeBelow bool) []string
	// WasBound reports whether n was bound to a domain that has been deleted.
	WasBound(n zone.Name) bool
	// ZoneChanged is called when a platform zone's answers or resolvability change. If the zone is
	// new, old is nil, and if it was removed, next is nil.
	ZoneChanged(old, next *Zone)
	// PoolChanged is like ZoneChanged, for pools.
	PoolChanged(old, next *Pool)
}

// Fork returns a copy of cfg that may be modified while cfg is being read.
func (cfg *Config) Fork(o *cow.ForkID) Config {
	n := *cfg
	n.zones = cfg.zones.Fork(o)
	n.nameServersByLabel = cfg.nameServersByLabel.Fork(o)
	n.pools = cfg.pools.Fork(o)
	return n
}

// Checksum computes the checksum of the platform zones, name servers and pools.
func (cfg *Config) Checksum() (sum apply.Checksum) {
	add := func(v any) bool {
		sum += apply.HashObject(apply.SeedHeader, v)
		return true
	}
	cfg.zones.Scan(func(_ uint32, p *Zone) bool { return add(p) })
	cfg.nameServersByLabel.Scan(func(_ string, s *NameServer) bool { return add(s) })
	cfg.pools.Scan(func(_ string, p *Pool) bool { return add(p) })
	return sum
}
