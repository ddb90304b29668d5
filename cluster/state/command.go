package state

import (
	"authd/cluster/state/apply"
	"authd/keys"
	"authd/zone"
)

// A Command is a change to the state. Only the types in this package's command table can be
// applied.
type Command interface {
	Code() apply.Code
}

// An Entry is a command together with the metadata that its proposer adds.
type Entry struct {
	At           int64  // proposer's clock in Unix seconds; the state's time never decreases
	Actor        string // token ID, or a name such as "key-rotator"
	ActorKind    ActorKind
	Source       string // client address, if any
	Reason       string
	Idempotency  Idempotency // zero if the request has no idempotency key
	Precondition Precondition
	Command      Command

	encodedCommand []byte // cached encoding of Command, or nil
}

// An ActorKind identifies how the actor of an entry was authenticated. The values are stored in the
// log.
type ActorKind uint8

const (
	ActorNode      ActorKind = 0 // authd itself, or an operator on a node's local socket
	ActorToken     ActorKind = 1 // the access token whose ID is Entry.Actor
	ActorSetupLink ActorKind = 2 // the holder of a setup link
)

// SetSettings is the command that updates the cluster's settings. ClusterID can be set only once.
type SetSettings struct {
	Settings Settings `cbor:"1,keyasint"`
	// DomainConnectKey, if not nil, is a new private key, sealed as [DomainConnectSecretName].
	DomainConnectKey []byte `cbor:"2,keyasint,omitempty"`
}

func (SetSettings) Code() apply.Code { return 1 }

// AddDomain is the command that creates a tenant's claim to a name.
type AddDomain struct {
	ID               ID        `cbor:"1,keyasint"`
	Name             zone.Name `cbor:"2,keyasint"`
	Mode             zone.Mode `cbor:"3,keyasint"`
	Tenant           string    `cbor:"4,keyasint"`
	Pool             string    `cbor:"5,keyasint"`
	DMARC            string    `cbor:"8,keyasint"`
	RegisteredDomain zone.Name `cbor:"9,keyasint"` // according to the proposer's public suffix list
	// IsPublicSuffix is set if Name is itself a public suffix, which requires AllowApexDelegation.
	IsPublicSuffix      bool `cbor:"10,keyasint"`
	AllowApexDelegation bool `cbor:"11,keyasint"` // an admin allows a public suffix, or delegating a registered domain
	// BoundTargets lists existing names in the platform zones that an admin chose as the targets of
	// a domain in CNAME mode. Empty fields get generated names.
	BoundTargets BoundTargets `cbor:"12,keyasint"`
	// Keys has at most one generated key per algorithm, which becomes the first standby. A ring
	// without one gets its first key when the customer's DNS leads to a slot.
	Keys []keys.Key `cbor:"13,keyasint,omitempty"`
	// FromNames sets [Domain.FromNames]. It defaults to Name.
	FromNames []zone.Name `cbor:"14,keyasint,omitempty"`
	// CustomerNames are the owner names of the customer's records in CNAME mode. Empty fields get
	// defaults.
	CustomerNames CustomerNames `cbor:"15,keyasint,omitempty"`
	// ImportedKeys has at most one key per algorithm. With them, an admin asserts that the customer's
	// DNS already has their records. They are active, and the domain is verified until a DNS check
	// shows otherwise. It signs for names up to SigningScope.
	ImportedKeys []ImportedKey `cbor:"16,keyasint,omitempty"`
	SigningScope zone.Name     `cbor:"17,keyasint,omitempty"`
	// PurchasedDomain sets [Domain.PurchasedDomain]. It comes from the same list as
	// RegisteredDomain.
	PurchasedDomain zone.Name `cbor:"19,keyasint,omitempty"`
	// RecoveredTargets lists names containing ID to which the customer's DNS already points, when a
	// domain is recovered after all data was lost. The domain gets these names instead of those
	// that the current platform zones and name servers would yield.
	RecoveredTargets []zone.Name `cbor:"20,keyasint,omitempty"`
}

func (AddDomain) Code() apply.Code { return 37 }

// BoundTargets lists existing names that an admin chose as a domain's CNAME targets. Keys is empty,
// or has two or three names for each algorithm, in slot order.
type BoundTargets struct {
	Keys     []zone.Name `cbor:"1,keyasint"`
	Bounce   zone.Name   `cbor:"2,keyasint"`
	Tracking zone.Name   `cbor:"3,keyasint"`
	DMARC    zone.Name   `cbor:"4,keyasint"`
}

// PatchDomain is the command that updates a domain. Nil fields are left unchanged.
type PatchDomain struct {
	ID    ID      `cbor:"1,keyasint"`
	Pool  *string `cbor:"2,keyasint"`
	DMARC *string `cbor:"4,keyasint"`
	// SigningScope limits the highest name for which the domain signs. An empty name removes the
	// limit, so that only the customer's DNS decides.
	SigningScope *zone.Name `cbor:"6,keyasint"`
}

func (PatchDomain) Code() apply.Code { return 38 }

// TransferDomain is the command that moves a domain to another tenant. The domain keeps its ID and
// names, and all its grants end.
type TransferDomain struct {
	ID     ID     `cbor:"1,keyasint"`
	Tenant string `cbor:"2,keyasint"`
}

func (TransferDomain) Code() apply.Code { return 40 }

// AddSetupLink is the command that logs the creation of a link to a domain's setup page. The link
// itself is not stored; nodes verify its signature.
type AddSetupLink struct {
	Domain ID `cbor:"1,keyasint"`
	// Zero selects DefaultSetupLinkTTL from the cluster's time, which does not depend on the node's
	// clock.
	ExpiresAt int64 `cbor:"2,keyasint"`
}

func (AddSetupLink) Code() apply.Code { return 41 }

// ChangeMode is the command that switches a domain between delegation and CNAME mode. It is
// rejected once the domain has been verified.
type ChangeMode struct {
	Domain ID        `cbor:"1,keyasint"`
	Mode   zone.Mode `cbor:"2,keyasint"`
}

func (ChangeMode) Code() apply.Code { return 43 }

// DeleteDomain is the command that schedules a domain for deletion. With Immediate, which requires
// a reason, it deletes the domain at once.
type DeleteDomain struct {
	ID        ID   `cbor:"1,keyasint"`
	Immediate bool `cbor:"2,keyasint"`
}

func (DeleteDomain) Code() apply.Code { return 44 }

// RestoreDomain is the command that cancels a domain's scheduled deletion.
type RestoreDomain struct {
	ID ID `cbor:"1,keyasint"`
}

func (RestoreDomain) Code() apply.Code { return 45 }

// SetRecords is the command that atomically changes the operator's records in the platform zone
// PlatformApex or, if PlatformApex is empty, the extra records of the delegated domain Domain.
type SetRecords struct {
	PlatformApex zone.Name `cbor:"1,keyasint,omitempty"`
	Domain       ID        `cbor:"2,keyasint"`
	// RRsets lists the RRsets to store. An RRset without data is removed.
	RRsets       []zone.RRset      `cbor:"3,keyasint"`
	Replace      RecordReplaceMode `cbor:"4,keyasint,omitempty"`
	RemoveValues [][]byte          `cbor:"5,keyasint,omitempty"` // values to remove with EditListedValues
}

// A RecordReplaceMode selects which existing records [SetRecords] removes.
type RecordReplaceMode uint8

const (
	// ReplaceSameType replaces the RRset with the same owner and type.
	ReplaceSameType RecordReplaceMode = 0
	// EditListedValues removes only the values in SetRecords.RemoveValues, and adds the values of
	// the command's single RRset to the existing ones. A nonzero TTL then applies to the whole
	// RRset (RFC 2181, section 5.2).
	EditListedValues RecordReplaceMode = 1
	// ReplaceAllTypes replaces all records at the owner of the command's single RRset. That turns
	// addresses into a CNAME without the name ever being empty.
	ReplaceAllTypes RecordReplaceMode = 2
)

func (SetRecords) Code() apply.Code { return 47 }
