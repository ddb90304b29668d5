package platform

import (
	"net/netip"

	"authd/state/apply"
	"authd/state/nodes"
	"authd/zone/dnsdata"
)

// PutZone is the command that adds a platform zone or updates its settings.
type PutZone struct {
	Apex     dnsdata.Name `cbor:"1,keyasint"`
	Contact  dnsdata.Name `cbor:"2,keyasint"`
	Internal bool         `cbor:"3,keyasint,omitempty"` // see Zone.Internal
}

func (PutZone) Code() apply.Code { return 17 }

// RemoveZone is the command that removes an unused platform zone.
type RemoveZone struct {
	Apex dnsdata.Name `cbor:"1,keyasint"`
}

func (RemoveZone) Code() apply.Code { return 18 }

// PutNameServer is the command that adds a name server or replaces its addresses.
type PutNameServer struct {
	Label     string       `cbor:"1,keyasint"`
	Addresses []netip.Addr `cbor:"2,keyasint"`
}

func (PutNameServer) Code() apply.Code { return 20 }

// RemoveNameServer is the command that removes a name server that no delegated domain uses.
type RemoveNameServer struct {
	Label string `cbor:"1,keyasint"`
}

func (RemoveNameServer) Code() apply.Code { return 21 }

// RecordPublishedNodes is the command that stores which addresses of the name servers belong to
// which node, and which nodes the leader has withdrawn, that is, taken out of DNS answers because
// they have failed.
type RecordPublishedNodes struct {
	Nodes PublishedNodes `cbor:"1,keyasint,omitempty"`
}

func (RecordPublishedNodes) Code() apply.Code          { return 93 }
func (RecordPublishedNodes) MinStorageVersion() uint16 { return 5 }

// PutPool is the command that adds a pool or updates its settings.
type PutPool struct {
	ID   string   `cbor:"1,keyasint"`
	Spec PoolSpec `cbor:"2,keyasint"`
}

func (PutPool) Code() apply.Code { return 26 }

// RemovePool is the command that removes a pool that has no domains.
type RemovePool struct {
	ID string `cbor:"1,keyasint"`
}

func (RemovePool) Code() apply.Code { return 27 }

// PutSecondary is the command that adds a secondary with its TSIG key, or updates one. If the
// secondary is in the NS records, its new addresses are published only after it has answered
// queries at them.
type PutSecondary struct {
	Name      string       `cbor:"1,keyasint"`
	Addresses []netip.Addr `cbor:"2,keyasint"`
	// Secret is the TSIG key, named by [SecondarySecretName]. If it is nil, an existing secondary
	// keeps its key.
	Secret *nodes.Secret `cbor:"3,keyasint,omitempty"`
	// ServesDelegatedZones makes the secondary transfer the delegated zones too. It cannot be
	// changed while the secondary is in the NS records.
	ServesDelegatedZones bool `cbor:"4,keyasint,omitempty"`
	// SignsZones declares that the secondary signs the platform zones with DNSSEC.
	SignsZones bool `cbor:"5,keyasint,omitempty"`
	// NotifyTargets lists the destinations of NOTIFY messages. If it is empty, they are sent to
	// Addresses.
	NotifyTargets []netip.Addr `cbor:"6,keyasint,omitempty"`
}

func (PutSecondary) Code() apply.Code { return 22 }

// RemoveSecondary is the command that removes a secondary from the NS records. The secondary itself
// is deleted later, when those records have expired from caches, unless Immediate asserts that it
// receives no more queries.
type RemoveSecondary struct {
	Name      string `cbor:"1,keyasint"`
	Immediate bool   `cbor:"2,keyasint,omitempty"`
}

func (RemoveSecondary) Code() apply.Code { return 23 }

// RecordSecondaryStatus is the command that stores whether a secondary is ready for the NS records
// (ListedInNS), and whether an operator has marked it down, so that new keys do not wait until it
// has them. A nil field leaves the value unchanged.
type RecordSecondaryStatus struct {
	Name       string `cbor:"1,keyasint"`
	ListedInNS *bool  `cbor:"2,keyasint,omitempty"`
	MarkedDown *bool  `cbor:"3,keyasint,omitempty"`
	// VerifiedAddresses is set to the secondary's PendingAddresses once it has answered there. They
	// then replace its published addresses.
	VerifiedAddresses []netip.Addr `cbor:"4,keyasint,omitempty"`
	// LoadedZone is a pending platform zone that the secondary now serves. The secondary is added
	// to that zone's NS records.
	LoadedZone dnsdata.Name `cbor:"5,keyasint,omitempty"`
	// PendingZones lists the platform zones that the secondary does not serve yet, and whose NS
	// records must omit it. It accompanies ListedInNS or VerifiedAddresses.
	PendingZones []dnsdata.Name `cbor:"6,keyasint,omitempty"`
}

func (RecordSecondaryStatus) Code() apply.Code { return 24 }

// RecordZoneStatus is the command that stores whether a platform zone is unresolvable. While it is,
// all domains switch to keys in the other platform zones.
type RecordZoneStatus struct {
	Apex         dnsdata.Name `cbor:"1,keyasint"`
	Unresolvable bool         `cbor:"2,keyasint"`
}

func (RecordZoneStatus) Code() apply.Code { return 19 }

// RecordParentStatus is the command that stores what the parent of a platform zone publishes. HasDS
// means that it has a DS record, AllServersSign that it delegates only to secondaries, which serve
// the signed zone, and Resolvable that resolvers can reach the zone. The times of these changes
// determine when DNSSEC can safely be turned on or off.
type RecordParentStatus struct {
	Apex           dnsdata.Name `cbor:"1,keyasint"`
	HasDS          bool         `cbor:"2,keyasint"`
	AllServersSign bool         `cbor:"3,keyasint"`
	Resolvable     bool         `cbor:"4,keyasint,omitempty"`
}

func (RecordParentStatus) Code() apply.Code { return 58 }
