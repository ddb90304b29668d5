package state

import (
	"fmt"
	"slices"

	"authd/keys"
	"authd/state/health"
	"authd/zone"
	"authd/zone/dnsdata"
)

// A DomainState says whether the tenant may use a name, and nothing about health. The values are
// stored and must not change.
type DomainState uint8

const (
	// DomainPending means that the customer's DNS has never pointed to the domain. Queries for a
	// delegated zone get REFUSED. The domain is deleted after a timeout, unless it was imported.
	DomainPending DomainState = 1
	// DomainVerified means that the customer's DNS points to the domain, which proves that the
	// tenant may use the name.
	DomainVerified DomainState = 2
	// DomainDeleting means that the domain is scheduled for deletion. It no longer signs, and can
	// be restored until DeleteAt.
	DomainDeleting DomainState = 3
	// DomainLost means that the domain's records have been missing for three days, or point to
	// another tenant. It no longer signs or keeps other tenants from verifying the name.
	DomainLost DomainState = 4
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
	case DomainLost:
		return "lost"
	}
	return fmt.Sprintf("state %d", uint8(s))
}

// A Domain is a name from which one tenant sends mail. Times are in Unix seconds.
type Domain struct {
	ID     ID
	Name   dnsdata.Name
	Mode   zone.Mode
	State  DomainState
	Tenant string // never changes
	Pool   string
	DMARC  string // the domain's own policy, or empty
	// CustomerNames holds the owner names of the customer's records in CNAME mode. A delegated
	// domain has only the hosts that were chosen before a [ChangeMode].
	CustomerNames CustomerNames
	Servers       []zone.ServerName
	Targets       zone.Targets
	// FromNames lists the From: domains for which the domain signs, beside Name. See [SetFromNames].
	FromNames []dnsdata.Name
	// strictPolicies is the result of hashStrictPolicies for which the From names are checked.
	strictPolicies uint32
	// SigningScopeLabelCount is the number of labels in the highest name for which the customer's
	// DNS lets the domain sign; 0 means its own name. ScopeLimitLabelCount is the same for the
	// admin's limit; 0 means none. See [Domain.SigningScope].
	SigningScopeLabelCount, ScopeLimitLabelCount uint8
	// ZoneApexLabelCount is the number of labels in the apex of the zone in which the customer adds
	// the records. It is 0 unless a DNS check found a zone other than the registered domain. See
	// [Domain.CustomerZoneApex].
	ZoneApexLabelCount uint8
	// Records holds the extra records of a delegated zone, in canonical order.
	Records []dnsdata.RRset
	// Rings holds the keys, by algorithm. There is at least one ring.
	Rings  []Ring
	Serial uint32
	// RegisteredDomain is the registered domain of Name, according to the proposer's public suffix
	// list.
	RegisteredDomain dnsdata.Name
	// PurchasedDomain is the enclosing domain for which a registry is paid. It usually equals
	// RegisteredDomain, but some providers give away names under a public suffix of their own, and
	// verifying a hundred of those costs nothing.
	PurchasedDomain dnsdata.Name
	// AllowApexDelegation is set if an admin allowed Name to be a public suffix or a delegated
	// registered domain.
	AllowApexDelegation bool
	// Imported is set if an admin's import added the domain, and not a customer's sign-up.
	Imported bool
	// LinkVariant changes the signature of the domain's setup links, so that links which were ended
	// stay invalid. No command sets it, but data of storage version 4 may have it.
	LinkVariant bool
	CreatedAt   int64
	// VerifiedAt is when the customer's DNS first pointed to the domain. It is 0 if that never
	// happened, if another tenant's zone displaced the domain, or if it was scheduled for deletion
	// while lost.
	VerifiedAt    int64
	DeletingSince int64
	DeletedBy     string // the actor that scheduled the deletion
	DeleteAt      int64  // when a pending or deleting domain expires, or 0
	// PoolChangedAt is when the domain last moved to another pool, or 0. It follows the key clock,
	// because caches do not age when cluster time jumps.
	PoolChangedAt keys.Time
	// LeakCachedUntil is when caches will have dropped the leaked keys that were revoked, or 0.
	LeakCachedUntil int64
	// DMARCTotals summarizes receivers' reports about the domain's mail.
	DMARCTotals DMARCTotals
	Answers     zone.Answers

	wasVerified   bool  // VerifiedAt has been reset to 0; see [Domain.IsClaim]
	linksExpireAt int64 // when the last setup link expires that was added while the domain was pending
	health        health.Health
	requests      []rotationRequest
	exposedSince  keys.Time            // the last report of a leak, while a leaked key is published; otherwise 0
	due           [NumQueues]keys.Time // 0 for the queues that the domain is not in

	// isUnused is set while the domain is a claim that was not imported, and none of its records was
	// ever found.
	isUnused bool
	hosts    [len(hostSubjects)]hostState
}

// clone returns a copy of d whose fields, rings and requests may be modified. Its other slices must
// be replaced instead.
func (d *Domain) clone() *Domain {
	next := *d
	next.requests = slices.Clone(d.requests)
	next.Rings = make([]Ring, len(d.Rings))
	for i, r := range d.Rings {
		next.Rings[i] = r.clone()
	}
	return &next
}
