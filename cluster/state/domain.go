package state

import (
	"fmt"

	"authd/cluster/state/platform"
	"authd/keys"
	"authd/zone"
)

// A DomainState is a stage in the life cycle of a domain. The values are stored and must not
// change.
type DomainState uint8

const (
	// DomainPending means that the customer's DNS has never pointed to the domain. Queries for a
	// delegated zone get REFUSED. The domain is deleted after a timeout.
	DomainPending DomainState = 1
	// DomainVerified means that the customer's DNS points to the domain, which proves that the
	// tenant may use the name.
	DomainVerified DomainState = 2
	// DomainDeleting means that the domain is scheduled for deletion. It no longer signs, and can
	// be restored until DeleteAt.
	DomainDeleting DomainState = 3
	// DomainDegraded means that the domain was verified, but its records are now missing or its
	// name servers are unreachable. It still signs.
	DomainDegraded DomainState = 4
	// DomainLost means that the domain's records have been missing for three days, or point to
	// another tenant. It no longer signs or blocks other tenants.
	DomainLost DomainState = 5
	// A deleted domain has no state. Only its ID and bound names remain, as tombstones.
)

// String returns the name of s in the API.
func (s DomainState) String() string {
	switch s {
	case DomainPending:
		return "pending"
	case DomainVerified:
		return "verified"
	case DomainDeleting:
		return "deleting"
	case DomainDegraded:
		return "degraded"
	case DomainLost:
		return "lost"
	}
	return fmt.Sprintf("state %d", uint8(s))
}

// A Domain is a name from which one tenant sends mail. Its Answers hold its DNS records and, as an
// attachment, its ring of keys. Times are in Unix seconds.
type Domain struct {
	ID     ID
	Name   zone.Name
	Mode   zone.Mode
	State  DomainState
	Tenant string
	Pool   string
	Labels map[string]string
	DMARC  string // the domain's own policy, or empty
	// CustomerNames holds the owner names of the customer's records in CNAME mode.
	CustomerNames CustomerNames
	Servers       []zone.ServerName
	Targets       zone.Targets
	// Observed holds the results of checking the customer's DNS. In CNAME mode it has one element
	// for each of Targets.Keys, the bounce host and the tracking host. A delegated domain has one
	// element. It is empty before the first check.
	Observed []ObservedRecord
	// NameServersDownSince is when the domain's name servers stopped answering while other domains
	// at the same DNS provider still resolved, or 0. After a day, the domain is degraded.
	NameServersDownSince int64
	// AggressiveNSECTTL is how long, in seconds, resolvers may deny a new name in the customer's
	// zone that they never queried (RFC 8198), or 0 if they do not. The first key waits that long;
	// see [Domain.VisibleAt].
	AggressiveNSECTTL uint32
	// Misconfigured is set if the customer of a pending domain has added a record incorrectly.
	Misconfigured bool
	// SetupLinkRequestedAt is when the customer last requested a new setup link.
	SetupLinkRequestedAt int64
	// NextKeyRecordRequestedAt is when it became time for the customer to add a record for the next
	// key, or 0 if none is needed yet.
	NextKeyRecordRequestedAt int64
	// SigningScopeLabelCount is the number of labels in the highest name for which the customer's
	// DNS lets the domain sign; 0 means its own name. ScopeLimitLabelCount is the same for the
	// tenant's limit; 0 means none. See [Domain.SigningScope].
	SigningScopeLabelCount, ScopeLimitLabelCount uint8
	// ZoneApexLabelCount is the number of labels in the apex of the zone in which the customer adds
	// the records. It is 0 unless a DNS check found a zone other than the registered domain. See
	// [Domain.CustomerZoneApex].
	ZoneApexLabelCount uint8
	// UnalignedFrom holds the From: domains whose DMARC policy does not accept the domain's
	// signature, because it is strict or has another Organizational Domain. See [Domain.AlignsWith].
	UnalignedFrom FromDomainSet
	// Records holds the extra records of a delegated zone, in canonical order.
	Records []zone.RRset
	// Algorithms follows the pool in a delegated domain. In CNAME mode it is fixed, because the
	// slots depend on it.
	Algorithms []keys.Algorithm
	Serial     uint32
	// RegisteredDomain is the registered domain of Name, according to the proposer's public suffix
	// list.
	RegisteredDomain zone.Name
	// PurchasedDomain is the enclosing domain for which a registry is paid. It usually equals
	// RegisteredDomain, but some providers give away names under a public suffix of their own, and
	// verifying a hundred of those costs nothing.
	PurchasedDomain zone.Name
	// AllowApexDelegation is set if an admin allowed Name to be a public suffix or a delegated
	// registered domain.
	AllowApexDelegation bool
	// SetupLinkGeneration counts the revocations of the domain's setup links. It is part of each
	// link's signature.
	SetupLinkGeneration uint32
	CreatedAt           int64
	// VerifiedAt is when the customer's DNS first pointed to the domain. It is 0 if that never
	// happened, if another tenant's zone displaced the domain, or if it was scheduled for deletion
	// while lost.
	VerifiedAt    int64
	DeletingSince int64
	DeletedBy     string // the actor that scheduled the deletion
	DeleteAt      int64  // when a pending or deleting domain expires
	NextKeyStepAt int64  // when the next key step is due, or 0
	// Priority is the priority of the next key step in the queue.
	Priority TaskPriority
	// PoolChangedAt is when the domain last moved to another pool, or 0. FormerPoolRotations lists,
	// in ascending order, the numbers of the bulk rotations that still include it although it has
	// left their pools.
	PoolChangedAt       int64
	FormerPoolRotations []uint32
	// FormerPools lets a stolen token be traced to domains that have left its pools.
	FormerPools []FormerPool
	// RemovedSelectorCacheExpiry is when caches will have dropped the extra records below
	// _domainkey that were removed or changed, or 0 if there were none.
	RemovedSelectorCacheExpiry int64
	// DMARCTotals summarizes receivers' reports about the domain's mail.
	DMARCTotals DMARCTotals
	Answers     zone.Answers

	// exposureRank is the domain's rank in the index indexByKeyExposure, or 0 if it is not in it.
	exposureRank int64
	// unresolvablePlatformZones lists the platform zones that currently do not resolve. It is
	// derived, not stored.
	unresolvablePlatformZones []*platform.Zone
}
