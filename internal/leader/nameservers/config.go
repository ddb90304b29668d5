package nameservers

import (
	"context"
	"net/netip"

	"authd/cluster"
	"authd/state"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// Config holds the functions with which this package queries other servers.
type Config struct {
	// QueryParentZone fetches the delegation of a platform zone from its parent zone. It returns an
	// error if no server could be queried. If it is nil, delegations are not checked.
	QueryParentZone func(ctx context.Context, apex dnsdata.Name) (zone.ParentView, error)
	// QueryZoneHost queries the server at addr for a platform zone's SOA record. It may be nil.
	QueryZoneHost func(ctx context.Context, addr netip.Addr, apex dnsdata.Name) zone.ParentHost
	// IsHiddenByNAT reports whether addr may be a public address of this node's own NAT router,
	// which need not be reachable from behind it. It may be nil.
	IsHiddenByNAT func(addr netip.Addr) bool
	// QueryDS fetches a platform zone's DNSSEC keys from the server at addr. It returns the DS
	// records that match them, and the one that the server wants the parent to publish. It may be
	// nil.
	QueryDS func(ctx context.Context, addr netip.Addr, apex dnsdata.Name) (matching []string, requested string, err error)
	// SendNotify tells a secondary that a zone has changed, and QuerySerial returns the zone's
	// serial at one of the secondary's addresses. If either is nil, secondaries are not monitored.
	SendNotify  func(ctx context.Context, s *platform.Secondary, apex dnsdata.Name) error
	QuerySerial func(ctx context.Context, server netip.Addr, s *platform.Secondary, apex dnsdata.Name) (uint32, error)
}

// Node is the part of [cluster.Node] that a [Checker] uses. See that type for the contracts.
type Node interface {
	State() state.State
	CallHelperNode(ctx context.Context, req, reply any) bool
}

// ServingNodes is the part of [cluster.ServingNodes] that this package uses. See that type for the
// contracts.
type ServingNodes interface {
	List() []cluster.Member
	ConfirmApplied(ctx context.Context, m cluster.Member, index uint64) (server string, err error)
}
