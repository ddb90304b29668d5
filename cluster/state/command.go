package state

import (
	"authd/cluster/state/apply"
	"authd/keys"
	"authd/zone"
)

// Command is one change. The set is closed: each type below implements it.
type Command interface {
	Code() apply.Code
}

// Entry is a command with what its proposer stamped on it.
type Entry struct {
	At          int64  // proposer's clock, seconds since 1970; machine time only moves forward
	Actor       string // token id, "rotator", "dev", …
	ActorKind   ActorKind
	Source      string // client address, where there is one
	Reason      string
	Idempotency Idempotency // of a caller who may ask again; zero: none
	If          Condition
	Undo        []byte // the request that undoes it, for the event: a JSON object; nil: there is none
	Command     Command

	body []byte // Command encoded; nil: not yet
}

// An ActorKind says how the actor of an entry was authenticated. The values are stored in the log.
type ActorKind uint8

const (
	ActorNode      ActorKind = 0 // authd itself, or an operator on a node's local socket
	ActorToken     ActorKind = 1 // the access token whose ID is Entry.Actor
	ActorSetupLink ActorKind = 2 // the holder of a set-up link
)

// SetSettings replaces the settings. ClusterID can be set once.
type SetSettings struct {
	Settings Settings `cbor:"1,keyasint"`
	// Was are the settings that Settings were made of: see apply.Merge.
	Base *Settings `cbor:"2,keyasint,omitempty"`
}

func (SetSettings) Code() apply.Code { return 1 }

// AddDomain claims a name for a tenant.
type AddDomain struct {
	ID               ID                `cbor:"1,keyasint"`
	Name             zone.Name         `cbor:"2,keyasint"`
	Mode             zone.Mode         `cbor:"3,keyasint"`
	Tenant           string            `cbor:"4,keyasint"`
	Pool             string            `cbor:"5,keyasint"`
	Labels           map[string]string `cbor:"6,keyasint"`
	DMARC            string            `cbor:"8,keyasint"`
	RegisteredDomain zone.Name         `cbor:"9,keyasint"` // by the proposer's public suffix list
	// Suffix: the name is itself a public suffix; refused without Override.
	IsPublicSuffix      bool `cbor:"10,keyasint"`
	OverrideSuffixCheck bool `cbor:"11,keyasint"` // admin: allow the registrable domain itself
	// Bound are existing owner names of platform zones to use as targets instead
	// of generated ones (CNAME mode, admin); empty fields are generated.
	BoundTargets BoundTargets `cbor:"12,keyasint"`
	// Active has one key an algorithm, or none at all: then they are made later. Standby has at
	// most one an algorithm. In mode cname, all are standbys until a DNS check finds the record of one.
	Active  []keys.Material `cbor:"13,keyasint"`
	Standby []keys.Material `cbor:"14,keyasint"`
	// Names are what the customer calls the names that lead here (mode cname); what is empty is
	// chosen.
	Names CustomerNames `cbor:"15,keyasint,omitempty"`
	// Live: an admin states that the customer's DNS leads here already, to the first key. So the
	// domain is verified until a DNS check says otherwise. SignsUpTo is how far it signs above its name.
	AlreadyInUse bool      `cbor:"16,keyasint,omitempty"`
	SigningScope zone.Name `cbor:"17,keyasint,omitempty"`
	// Sender is Domain.Sender: authd itself adds such a domain.
	SendingTenant string `cbor:"18,keyasint,omitempty"`
	// Paid is Domain.Paid, by the same list as Registrable.
	PaidDomain zone.Name `cbor:"19,keyasint,omitempty"`
	// Copied are names with the ID that the customer's DNS points to already, since before a loss of all data. The domain
	// gets them, in place of those that the platform zones and name servers of today would give it.
	ExistingTargets []zone.Name `cbor:"20,keyasint,omitempty"`
}

func (AddDomain) Code() apply.Code { return 37 }

// BoundTargets are owner names chosen by an admin. Keys has two or three names an
// algorithm, in slot order, or none.
type BoundTargets struct {
	Keys     []zone.Name `cbor:"1,keyasint"`
	Bounce   zone.Name   `cbor:"2,keyasint"`
	Tracking zone.Name   `cbor:"3,keyasint"`
	DMARC    zone.Name   `cbor:"4,keyasint"`
}

// PatchDomain changes what is not nil.
type PatchDomain struct {
	ID     ID                 `cbor:"1,keyasint"`
	Pool   *string            `cbor:"2,keyasint"`
	Labels *map[string]string `cbor:"3,keyasint"`
	DMARC  *string            `cbor:"4,keyasint"`
	// SignsUpTo lowers the highest name that the domain signs for. Empty: as high as the
	// customer's DNS allows.
	SigningScope *zone.Name `cbor:"6,keyasint"`
	// Names replaces the customer's names, until the domain is first verified.
	Names *CustomerNames `cbor:"7,keyasint"`
}

func (PatchDomain) Code() apply.Code { return 38 }

// NoteDNSCheck says what a DNS check found. The leader proposes it if it changes
// something (Domain.DNSCheckChanges).
type RecordDNSCheck struct {
	ID ID `cbor:"1,keyasint"`
	// Records are as Domain.Seen has them. Unknown ones leave what was known.
	Records []ObservedRecord `cbor:"2,keyasint"`
	Servers []string         `cbor:"3,keyasint,omitempty"` // who was asked, for the event
	// Reach is how many labels the highest name has that the customer's DNS lets the domain sign
	// for; 0: the DNS check does not say.
	ScopeLabels uint8 `cbor:"4,keyasint,omitempty"`
	// Elsewhere: all records that can prove the domain point to another tenant's domain here, and
	// not through a wildcard.
	PointsToOtherTenant bool `cbor:"5,keyasint,omitempty"`
	// SilentSince is since when nobody can be asked about the domain, while others at the same DNS host
	// answer, in seconds since 1970; 0: the DNS check does not say.
	UnreachableSince int64 `cbor:"6,keyasint,omitempty"`
	// Mistake says whether the customer has to change something that they did.
	Misconfiguration Misconfiguration `cbor:"7,keyasint,omitempty"`
	// Denied is for how many seconds caches may deny names that are new in the customer's zone: see Domain.Denied. 0: the
	// check does not say, or they don't.
	AggressiveNSECTTL uint32 `cbor:"8,keyasint,omitempty"`
	// Zone is how many labels the name of the DNS zone has in which the customer adds the records; 0: nothing new.
	ZoneLabels uint8 `cbor:"9,keyasint,omitempty"`
}

func (RecordDNSCheck) Code() apply.Code { return 39 }

// MoveDomain gives a domain to another tenant. Its ID and names stay, and all its grants end.
type TransferDomain struct {
	ID     ID     `cbor:"1,keyasint"`
	Tenant string `cbor:"2,keyasint"`
}

func (TransferDomain) Code() apply.Code { return 40 }

// AddLink tells of a new link to a domain's set-up page. The link itself is kept nowhere: nodes check it by
// the key that signed it.
type AddSetupLink struct {
	Domain    ID    `cbor:"1,keyasint"`
	ExpiresAt int64 `cbor:"2,keyasint"` // 0: after LinkLife, by the cluster's time. So a node's wrong clock can't make it fail
}

func (AddSetupLink) Code() apply.Code { return 41 }

// RevokeLinks ends all links to a domain's set-up page.
type RevokeSetupLinks struct {
	Domain ID `cbor:"1,keyasint"`
}

func (RevokeSetupLinks) Code() apply.Code { return 42 }

// ChangeMode has a domain's customer add a delegation in place of CNAMEs, or CNAMEs in place of a
// delegation, until the domain is first verified.
type ChangeMode struct {
	Domain ID        `cbor:"1,keyasint"`
	Mode   zone.Mode `cbor:"2,keyasint"`
}

func (ChangeMode) Code() apply.Code { return 43 }

// LeaveDomain starts a domain's end; with Now (admin, reason) it ends at once.
type DeleteDomain struct {
	ID        ID   `cbor:"1,keyasint"`
	Immediate bool `cbor:"2,keyasint"`
}

func (DeleteDomain) Code() apply.Code { return 44 }

// RestoreDomain revives a leaving domain. Active has a fresh key for each
// algorithm whose active key left the ring meanwhile.
type RestoreDomain struct {
	ID     ID              `cbor:"1,keyasint"`
	Active []keys.Material `cbor:"2,keyasint"`
}

func (RestoreDomain) Code() apply.Code { return 45 }

// ExpireDomain ends a pending or leaving domain whose time has come.
type ExpireDomain struct {
	ID ID `cbor:"1,keyasint"`
}

func (ExpireDomain) Code() apply.Code { return 46 }

// SetRecords changes the operator's records of the platform zone Apex or, if Apex is empty, the extra records of the
// delegated domain Domain: all of it, or nothing.
type SetRecords struct {
	Apex   zone.Name `cbor:"1,keyasint,omitempty"`
	Domain ID        `cbor:"2,keyasint"`
	// Sets are the records to set. Where one has no values, its records are removed.
	Sets    []zone.RRset `cbor:"3,keyasint"`
	Replace ReplaceMode  `cbor:"4,keyasint,omitempty"`
	Remove  [][]byte     `cbor:"5,keyasint,omitempty"` // of NoValues
}

// Replaced is what SetRecords takes away for the records that it sets.
type ReplaceMode uint8

const (
	// SameType: the records of the same name and type.
	ReplaceSameType ReplaceMode = 0
	// NoValues: none but those in Remove. The values of the only set are added to those that are there. Its TTL counts
	// for all of them from then on (RFC 2181 section 5.2); 0 leaves it as it is.
	ReplaceListedValues ReplaceMode = 1
	// AllOfName: all records of the name of the only set, so that addresses become a CNAME and the name is never without records.
	ReplaceAllTypes ReplaceMode = 2
)

func (SetRecords) Code() apply.Code { return 47 }

// StepKey takes one step of a domain's ring that is due.
type StepKey struct {
	Domain   ID             `cbor:"1,keyasint"`
	Step     keys.Step      `cbor:"2,keyasint"`
	Material *keys.Material `cbor:"3,keyasint"`
}

func (StepKey) Code() apply.Code { return 48 }

// RevokeKey answers a key with an empty p= at once. The active key is revoked
// only where another of its algorithm can sign, unless Force.
type RevokeKey struct {
	Domain   ID     `cbor:"1,keyasint"`
	Selector string `cbor:"2,keyasint"`
	Force    bool   `cbor:"3,keyasint"`
}

func (RevokeKey) Code() apply.Code { return 49 }

// RotateKeys has other keys sign for a domain, because somebody asked for it.
type RotateKeys struct {
	Domain ID             `cbor:"1,keyasint"`
	To     RotationTarget `cbor:"2,keyasint"`
	// From is the selector that the caller named: only keys of its algorithm are replaced. Empty: those of each
	// algorithm. If the whole store leaked and that key still signs, all are replaced too.
	FromSelector string `cbor:"3,keyasint"`
	// Saw are the IDs of the keys that signed when the caller asked. A key that has been replaced since is not replaced
	// again. Empty: whatever signs now is replaced.
	ExpectedKeys []uint32 `cbor:"4,keyasint"`
	// Old is what becomes of the old keys in an emergency. Store: all private keys of the domain leaked, so its standbys
	// are revoked too.
	OldKeyAction     keys.OldKeyAction `cbor:"5,keyasint"`
	StoreCompromised bool              `cbor:"6,keyasint"`
}

func (RotateKeys) Code() apply.Code { return 50 }

// RotationTo says which keys sign next, and from when on. Values are kept in the log: never renumber.
type RotationTarget uint8

const (
	RotateToNext     RotationTarget = 1 // the standbys, now
	RotateToPrevious RotationTarget = 2 // the keys before, now
	// ToNextInEmergency: the standbys, as soon as they can. It is rejected only if the key in From never
	// signed. In a removed domain, it ends the retired keys.
	RotateEmergency RotationTarget = 3
)

// BringKey puts a key that the operator brought into a domain's ring; see
// keys.Ring.Bring.
type ImportKey struct {
	Domain   ID            `cbor:"1,keyasint"`
	Material keys.Material `cbor:"2,keyasint"`
}

func (ImportKey) Code() apply.Code { return 51 }

// StartRotation begins a rotation of many domains.
type StartRotation struct {
	ID           ID `cbor:"1,keyasint"`
	RotationSpec `cbor:"2,keyasint"`
}

func (StartRotation) Code() apply.Code { return 52 }

// AdvanceRotation rotates the next domains of a rotation. Propose it while the rotation is due.
type AdvanceRotation struct {
	ID ID `cbor:"1,keyasint"`
}

func (AdvanceRotation) Code() apply.Code { return 53 }

// ControlRotation pauses a rotation, lets it go on, ends it, or takes it back.
type ControlRotation struct {
	ID   ID    `cbor:"1,keyasint"`
	Verb uint8 `cbor:"2,keyasint"` // RotationPause and the others
}

func (ControlRotation) Code() apply.Code { return 54 }
