// Package platform holds the replicated configuration of the platform's DNS: platform zones, name
// servers, secondaries and pools, together with their rendered answers.
//
// [Config] is one version of this data, and is part of state.State. Each command is a struct type,
// and the method of Config with the same name applies it. The caller discards the Config after a
// rejection. To add a setting to pools, start at [PoolSpec].
//
// The package does not store domains. It only counts them, so that objects in use cannot be
// removed. It asks a [Writer] for anything else it needs to know about domains, and reports its
// changes there.
package platform

import (
	"errors"
	"fmt"

	"authd/state/apply"
	"authd/state/internal/cow"
	"authd/state/nodes"
	"authd/zone"
	"authd/zone/dnsdata"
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
	// publishedNodes is never modified in place.
	publishedNodes PublishedNodes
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
	OverlappingDomains(apex dnsdata.Name) []string
	// DomainsBoundTo returns the ID of the domain to which an admin bound n, or nil. If
	// includeBelow is set, names below n count too.
	DomainsBoundTo(n dnsdata.Name, includeBelow bool) []string
	// WasBound reports whether n was bound to a domain that has been deleted.
	WasBound(n dnsdata.Name) bool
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
	for p := range cfg.AllZones() {
		sum += apply.HashObject(apply.SeedHeader, p)
	}
	for s := range cfg.NameServers() {
		sum += apply.HashObject(apply.SeedHeader, s)
	}
	for p := range cfg.Pools() {
		sum += apply.HashObject(apply.SeedHeader, p)
	}
	return sum
}

// These limits are far above practical needs and far below what would overload a node.
const (
	// MaxZones limits the platform zones, all of which are rendered again when a name server
	// changes.
	MaxZones = 16
	// MaxZoneRRsets and maxZoneSize limit the number and the size in bytes of the operator's RRsets
	// in one platform zone. All are rendered again whenever one changes.
	MaxZoneRRsets = 5000
	maxZoneSize   = 1 << 20
	// maxNameServers limits authd's own name servers. A customer delegates to at most four.
	maxNameServers = 16
	// MaxPools limits the pools, whose table is consulted by DNS queries.
	MaxPools = 1000
	// MaxSPFMechanisms limits a pool's SPF mechanisms. More would need so many include records that
	// receivers would exceed their limit of ten lookups (RFC 7208, section 4.6.4).
	MaxSPFMechanisms = 200
	maxMXHosts       = 16
	// maxCAAIssuers limits the CAs of a pool, and maxCAAIssuerLen the length of each entry.
	maxCAAIssuers   = 8
	maxCAAIssuerLen = 255
)

// DefaultSlotCount is the number of key slots for each algorithm in CNAME mode. An imported domain
// may have two instead.
const DefaultSlotCount = 3

// Package state maintains these reference counts, so that objects that domains use cannot be
// removed.

// AdjustPoolDomainCounts updates two counts of a pool. It adds domains to the number of all its
// domains, and cnameDomains to the number of those that are in CNAME mode. Both may be negative.
func (cfg *Config) AdjustPoolDomainCounts(id string, domains, cnameDomains int) {
	if p, ok := cfg.pools.Get(id); ok {
		next := *p
		next.numDomains += domains
		next.numCNAMEDomains += cnameDomains
		cow.Put(&cfg.pools, id, &next)
	}
}

// AdjustNameServerDomainCount adds domains, which may be negative, to the count of domains that use
// a name server.
func (cfg *Config) AdjustNameServerDomainCount(label string, domains int) {
	if s, ok := cfg.nameServersByLabel.Get(label); ok {
		next := *s
		next.domains += domains
		cow.Put(&cfg.nameServersByLabel, label, &next)
	}
}

// AdjustZoneDomainCount adds domains, which may be negative, to the count of domains that have
// names in a platform zone.
func (cfg *Config) AdjustZoneDomainCount(number uint32, domains int) {
	if p, ok := cfg.zones.Get(number); ok {
		next := *p
		next.numDomains += domains
		cow.Put(&cfg.zones, number, &next)
	}
}

// A SnapshotHeader is the part of a [Config] that a snapshot stores in addition to the platform
// zones, name servers and pools.
type SnapshotHeader struct {
	Settings       Settings       `cbor:"1,keyasint,omitzero"`
	LastZoneNumber uint32         `cbor:"2,keyasint,omitempty"`
	LastPoolNumber uint32         `cbor:"3,keyasint,omitempty"`
	Secondaries    []Secondary    `cbor:"4,keyasint,omitempty"`
	CatalogSerial  uint32         `cbor:"5,keyasint,omitempty"`
	PublishedNodes PublishedNodes `cbor:"6,keyasint,omitzero" since:"5"`
}

// SnapshotHeader returns everything in cfg except the platform zones, name servers and pools, for a
// snapshot.
func (cfg *Config) SnapshotHeader() SnapshotHeader {
	return SnapshotHeader{
		Settings:       cfg.settings,
		LastZoneNumber: cfg.lastZoneNumber,
		LastPoolNumber: cfg.lastPoolNumber,
		Secondaries:    cfg.secondaries,
		CatalogSerial:  cfg.catalogSerial,
		PublishedNodes: cfg.publishedNodes,
	}
}

// LoadHeader restores the header of a snapshot, and reports whether it is valid. It must be called
// before the other Load methods.
func (cfg *Config) LoadHeader(h SnapshotHeader) bool {
	cfg.settings = h.Settings
	cfg.secondaries = h.Secondaries
	cfg.catalogSerial = h.CatalogSerial
	cfg.lastZoneNumber = h.LastZoneNumber
	cfg.lastPoolNumber = h.LastPoolNumber
	cfg.publishedNodes = h.PublishedNodes
	return validSecondaries(h.Secondaries) && h.PublishedNodes.check() == nil
}

// LoadZone adds a platform zone from a snapshot, and reports whether it is valid and not a
// duplicate.
func (cfg *Config) LoadZone(p *Zone) bool {
	if !p.Apex.IsCanonical() || !p.SOAContact.IsCanonical() || !apply.ValidOwnerNames(p.Records) {
		return false
	}
	_, duplicate := cow.Put(&cfg.zones, p.Number, p)
	return !duplicate && p.Number > 0 && p.Number <= cfg.lastZoneNumber
}

// LoadNameServer adds a name server from a snapshot, and reports whether it is valid and not a
// duplicate.
func (cfg *Config) LoadNameServer(s *NameServer) bool {
	_, duplicate := cow.Put(&cfg.nameServersByLabel, s.Label, s)
	return !duplicate && IsNameServerLabel(s.Label) && apply.ValidAddresses(s.Addresses)
}

// LoadPool adds a pool from a snapshot, and reports whether it is valid and not a duplicate.
func (cfg *Config) LoadPool(p *Pool) bool {
	_, numberTaken := cfg.PoolByNumber(p.Number)
	_, duplicate := cow.Put(&cfg.pools, p.ID, p)
	return !duplicate && !numberTaken && p.Number > 0 && p.Number <= cfg.lastPoolNumber && p.isWellFormed()
}

// Render builds the answers of all pools and platform zones after they have been loaded from a
// snapshot.
func (cfg *Config) Render(version uint16) (err error) {
	base, ok := cfg.FirstZone()
	if !ok && cfg.pools.Len() > 0 {
		return errors.New("snapshot has pools but no platform zone")
	}
	for p := range cfg.Pools() {
		if r := p.render(base.Apex, version); r != nil {
			return fmt.Errorf("pool %s: %w", apply.Quote(p.ID), r)
		}
	}
	for p := range cfg.AllZones() {
		if p.answers, err = zone.RenderPlatform(cfg.zonePlan(p, version)); err != nil {
			return fmt.Errorf("platform zone %s: %w", apply.QuoteName(p.Apex), err)
		}
	}
	return nil
}

// RaisePoolSerial adds delta to the serial of a pool, which must exist.
func (cfg *Config) RaisePoolSerial(w Writer, id string, delta uint32) {
	p, _ := cfg.pools.Get(id)
	next := *p
	next.Serial += delta
	if r := cfg.storePool(w, p, &next); r != nil {
		panic("render pool " + id + " with a new serial: " + r.Error())
	}
}
