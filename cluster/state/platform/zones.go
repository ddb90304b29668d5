// Package platform has the platform zones, the name servers, the secondaries and the pools, with what DNS answers for them.
//
// All of it at one moment is a value of type Zones, which is a part of state.Machine. Each command is a type in command.go, and a method
// of Zones with the same name has its rules. A method checks everything first, and then writes, so a refused command leaves no trace.
//
// The package doesn't know what domains are. It counts them, because nothing is removed that they use. What else the rules need
// to know of domains, they ask a Writer. It also hears what changed, so that domains and secondaries can follow.
//
// A new field of a pool is added in pool_spec.go.
//
// # Decisions
//
//   - Hidden nodes keep their names. If resolvers should ask only secondaries, the names that customers copied resolve to the
//     secondaries' addresses. In the data, ns1 and ns2 still have the nodes' addresses. Secondaries copy from these addresses, and
//     a recovery uses them to check whether the old cluster still runs (hidden.go).
package platform

import (
	"authd/cluster/state/apply"
	"authd/cluster/state/cow"
	"authd/cluster/state/nodes"
	"authd/zone"
)

// Zones is all data of the package at one moment. What you read from it is READ-ONLY: objects are replaced, and never edited.
type Config struct {
	settings Settings
	zones    cow.Table[uint32, *Zone]
	servers  cow.Table[string, *NameServer]
	pools    cow.Table[string, *Pool]
	// secondaries are by name; never changed in place.
	secondaries []Secondary
	// catalog is the serial of zone.Catalog; 0: no secondary has ever copied the delegated zones.
	catalogSerial uint32
	// Numbers given last; never reused.
	lastZoneNumber, lastPoolNumber uint32
}

// Writer is what a command's method may know and tell outside the package.
type Writer interface {
	apply.Writer
	// HasTenant says whether there is a tenant.
	HasTenant(id string) bool
	// Secrets has the keys that secondaries share with the nodes.
	Secrets() *nodes.Nodes
	// IsID says whether a label could be a domain's ID.
	IsDomainID(label string) bool
	// Around gives the IDs of domains that lie in a zone, or that the zone lies in.
	OverlappingDomains(apex zone.Name) []string
	// Bound gives the ID of the domain to which an admin bound a name in a platform zone. With below, a name below it counts too.
	DomainsBoundTo(n zone.Name, includeBelow bool) []string
	// WasBound says whether a name was bound to a domain that ended.
	WasBound(n zone.Name) bool
	// PlatformChanged hears of a platform zone that has other answers, or that resolvers find otherwise than before. was is nil
	// for a new one, and is for one that is gone.
	ZoneChanged(old, next *Zone)
	// PoolChanged is PlatformChanged for pools.
	PoolChanged(old, next *Pool)
}

// Fork is a copy that may be written.
func (cfg *Config) Fork(o *cow.Owner) Config {
	n := *cfg
	n.zones, n.servers, n.pools = cfg.zones.Fork(o), cfg.servers.Fork(o), cfg.pools.Fork(o)
	return n
}

// Sum is the sum of the platform zones, name servers and pools.
func (cfg *Config) Checksum() (sum apply.Checksum) {
	add := func(v any) bool {
		sum += apply.HashObject(apply.SeedHeader, v)
		return true
	}
	cfg.zones.Scan(func(_ uint32, p *Zone) bool { return add(p) })
	cfg.servers.Scan(func(_ string, s *NameServer) bool { return add(s) })
	cfg.pools.Scan(func(_ string, p *Pool) bool { return add(p) })
	return sum
}
