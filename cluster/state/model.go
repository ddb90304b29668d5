package state

import (
	"fmt"

	"authd/cluster/state/platform"
	"authd/keys"
	"authd/zone"
)

// DomainState is where a domain is in its life. Values are kept in the log.
type DomainState uint8

const (
	// Pending: the customer's DNS never led here. A delegated zone is answered with REFUSED.
	// The domain ends after some time.
	DomainPending DomainState = 1
	// Verified: the customer's DNS leads here, and shows that the tenant may use the name.
	DomainVerified DomainState = 2
	// Leaving: it no longer signs, and can be restored until GoneAt.
	DomainDeleting DomainState = 3
	// Degraded: it was verified, and the customer's DNS no longer shows that, or cannot be asked.
	DomainDegraded DomainState = 4
	// Lost: its records have been gone for long. It signs no more, and is in nobody's way.
	DomainLost DomainState = 5
	// A domain that is gone is a tombstone: only its ID and bound names stay.
)

// String is the state's name in the API.
func (s DomainState) String() string {
	switch s {
	case DomainPending:
		return "pending"
	case DomainVerified:
		return "verified"
	case DomainDeleting:
		return "leaving"
	case DomainDegraded:
		return "degraded"
	case DomainLost:
		return "lost"
	}
	return fmt.Sprintf("state %d", uint8(s))
}

// Domain is a name that one tenant added. Branch holds what DNS answers
// and, as its attachment, the ring of keys.
type Domain struct {
	ID     ID
	Name   zone.Name
	Mode   zone.Mode
	State  DomainState
	Tenant string
	Pool   string
	Labels map[string]string
	DMARC  string // explicit policy of this domain; empty: none
	// Names are the customer's names that lead here, in mode cname.
	Names   CustomerNames
	Servers []zone.ServerName
	Targets zone.Targets
	// Seen is what the customer's DNS holds: in mode cname for each of Targets.Keys, the bounce
	// and the click host; otherwise for the delegation. Empty: nobody has checked yet.
	Observed []ObservedRecord
	// SilentSince is since when nobody can be asked about the domain, while others at the same DNS host
	// answer; 0: somebody answers. After a day, the domain is degraded.
	UnreachableSince int64
	// Denied is for how many seconds resolvers may deny a name that is new in the customer's zone, although nobody asked them
	// for it before (RFC 8198); 0: they don't. The first key waits for that: see VisibleAt.
	AggressiveNSECTTL uint32
	// Mistaken: the customer of this pending domain has to change something that they did.
	Misconfigured bool
	// LinkWantedAt is when the customer last asked for a new link to the set-up page.
	LinkRequestedAt int64
	// RecordWantedAt is since when the customer should add a record for the next key; 0: they need not yet.
	RecordRequestedAt int64
	// Reach and Limit say how many labels the highest name has that the domain signs for: as
	// far as the customer's DNS allows, and as far as its tenant wants. 0: its own name.
	ScopeLabels, ScopeLimitLabels uint8
	// ZoneLabels is how many labels the name of the DNS zone has in which the customer adds the records; 0: no DNS check has found another
	// zone than that of the registered domain. See Zone.
	ZoneLabels uint8
	// Records are the extra records of a delegated zone, in canonical order.
	Records []zone.RRset
	// Algorithms were chosen when the domain was added, with the slots of CNAME mode.
	Algorithms []keys.Algorithm
	Serial     uint32
	// Registrable is the registrable domain of Name as the proposer's public
	// suffix list had it: subtree ownership is counted down from there.
	RegisteredDomain zone.Name
	// Paid is the domain that Name is in, and for which somebody pays a registry. Usually it is Registrable. But some DNS
	// hosts give names away below a domain of their own. Whoever has proven a hundred of these has paid for none.
	PaidDomain zone.Name
	// Override says that an admin let the domain be of the registrable domain itself.
	OverrideSuffixCheck bool
	// Sender is the tenant that sends as this name until its customer has added the records (see Rewrite). The domain
	// was made for that, and is the platform's. Empty: it is an ordinary domain.
	SendingTenant string
	// LinksRevoked is how often all links to the domain's set-up page were revoked. Each link is signed with it.
	LinkGeneration uint32
	CreatedAt      int64
	// ProvenAt is when the customer's DNS first led here. It is 0 if that never happened, if the
	// domain lost its proof to another tenant's zone, or if it was removed while it was lost.
	VerifiedAt    int64
	DeletingSince int64
	DeletedBy     string // the token with which a leaving domain was removed
	DeleteAt      int64  // when a leaving or pending domain becomes a tombstone
	DueAt         int64  // when its ring's next step is due; 0: none
	// Turn says in which part of the queue that step waits.
	Priority Priority
	// MovedAt is when it last changed its pool; 0: never. Parts are the numbers of the
	// rotations of pools that it left and is in all the same, rising.
	PoolChangedAt       int64
	FormerPoolRotations []uint32
	// FormerPools lets a stolen token be traced to domains that have left its pools.
	FormerPools []FormerPool
	// KeysClearAt is when the last cache forgets what records of other senders, removed or
	// changed since, said at selectors of the zone; 0: there were none.
	SelectorCacheExpiry int64
	// Vendors say how the domain stands at mail vendors, by their numbers, rising.
	Vendors []VendorStatus
	// Mail is what receivers said of its mail.
	DMARCTotals DMARCTotals
	Answers     zone.Answers

	// exposureRank is the domain's rank in the index byExposure, or 0 if it is not in it.
	exposureRank int64
	// down are the platform zones that resolvers cannot find now.
	unresolvableZones []*platform.Zone
	// poolWildcard is true if the pool asks for *._domainkey. It is derived, not stored.
	poolWildcard bool
}
