package platform

import (
	"net/netip"

	"authd/cluster/state/apply"
	"authd/cluster/state/nodes"
	"authd/zone"
)

// Codes of commands are pinned by command_test.go of package state.

// PutPlatform adds a platform zone or changes its contact.
type PutZone struct {
	Apex     zone.Name `cbor:"1,keyasint"`
	Contact  zone.Name `cbor:"2,keyasint"`
	Internal bool      `cbor:"3,keyasint,omitempty"` // as in Platform
}

func (PutZone) Code() apply.Code { return 17 }

// DropPlatform removes a platform zone that nothing uses.
type RemoveZone struct {
	Apex zone.Name `cbor:"1,keyasint"`
}

func (RemoveZone) Code() apply.Code { return 18 }

// PutNameServer sets a name server's addresses.
type PutNameServer struct {
	Label     string       `cbor:"1,keyasint"`
	Addresses []netip.Addr `cbor:"2,keyasint"`
}

func (PutNameServer) Code() apply.Code { return 20 }

// DropNameServer removes a name server that no delegated domain was given.
type RemoveNameServer struct {
	Label string `cbor:"1,keyasint"`
}

func (RemoveNameServer) Code() apply.Code { return 21 }

// PutPool adds a pool or replaces what it says.
type PutPool struct {
	ID   string   `cbor:"1,keyasint"`
	Spec PoolSpec `cbor:"2,keyasint"`
	// Was is the spec that Spec was made of: see apply.Merge.
	Base *PoolSpec `cbor:"3,keyasint,omitempty"`
}

func (PutPool) Code() apply.Code { return 26 }

// DropPool removes a pool that no domain uses.
type RemovePool struct {
	ID string `cbor:"1,keyasint"`
}

func (RemovePool) Code() apply.Code { return 27 }

// AdmitTenant lets one more tenant use a pool that is limited to some, or one less.
type SetPoolTenant struct {
	Pool   string `cbor:"1,keyasint"`
	Tenant string `cbor:"2,keyasint"`
	Remove bool   `cbor:"3,keyasint,omitempty"` // the tenant may not use it any more
}

func (SetPoolTenant) Code() apply.Code { return 60 }

// PutSecondary adds a secondary with its TSIG key, or changes an existing one. If resolvers ask it, it first has to answer at
// its new addresses.
type PutSecondary struct {
	Name      string       `cbor:"1,keyasint"`
	Addresses []netip.Addr `cbor:"2,keyasint"`
	// Secret is the TSIG key, by the name that SecondarySecret gives. nil: an existing secondary keeps its own.
	Secret *nodes.Secret `cbor:"3,keyasint,omitempty"`
	// Delegated: it copies the delegated zones too. That stays while the secondary is in the NS records.
	ServesDelegated bool `cbor:"4,keyasint,omitempty"`
	// Signs: it signs the platform zones.
	SignsZones bool `cbor:"5,keyasint,omitempty"`
	// Notify is where NOTIFY goes; none: to Addresses.
	Notify []netip.Addr `cbor:"6,keyasint,omitempty"`
	// Was is the secondary that this was made of: see apply.Merge.
	Base *PutSecondary `cbor:"7,keyasint,omitempty"`
}

func (PutSecondary) Code() apply.Code { return 22 }

// DropSecondary takes a secondary out of the NS records, which caches may have for a while. So it ends later.
// With Off it ends at once, because nobody asks it any more.
type RemoveSecondary struct {
	Name      string `cbor:"1,keyasint"`
	Immediate bool   `cbor:"2,keyasint,omitempty"`
}

func (RemoveSecondary) Code() apply.Code { return 23 }

// NoteSecondary says whether a secondary answers all platform zones (Listed), and whether it is off: nothing
// waits for it then. nil: as it was.
type RecordSecondaryStatus struct {
	Name       string `cbor:"1,keyasint"`
	Listed     *bool  `cbor:"2,keyasint,omitempty"`
	MarkedDown *bool  `cbor:"3,keyasint,omitempty"`
	// Moved are its next addresses, if it answers all platform zones there. Resolvers ask it there from now on.
	VerifiedAddresses []netip.Addr `cbor:"4,keyasint,omitempty"`
	// Has is a new platform zone that it answers now. Resolvers ask it there from now on.
	LoadedZone zone.Name `cbor:"5,keyasint,omitempty"`
	// Awaits are the platform zones that it does not answer, with Listed or Moved. Resolvers do not ask it there.
	PendingZones []zone.Name `cbor:"6,keyasint,omitempty"`
}

func (RecordSecondaryStatus) Code() apply.Code { return 24 }

// NoteZone says that resolvers cannot find a platform zone, or that they can again. So signing moves
// to keys in the other zones, for all domains at once.
type RecordZoneStatus struct {
	Apex         zone.Name `cbor:"1,keyasint"`
	Unresolvable bool      `cbor:"2,keyasint"`
}

func (RecordZoneStatus) Code() apply.Code { return 19 }

// NoteParent says what the parent of a platform zone has: a DS record, and no other name servers than secondaries (Covered). Found says that
// resolvers find the zone.
// DNSSEC begins and ends when resolvers have forgotten what was there before.
type RecordParentStatus struct {
	Apex        zone.Name `cbor:"1,keyasint"`
	HasDS       bool      `cbor:"2,keyasint"`
	FullySigned bool      `cbor:"3,keyasint"`
	Resolvable  bool      `cbor:"4,keyasint,omitempty"`
}

func (RecordParentStatus) Code() apply.Code { return 58 }
