package state

import (
	"authd/cluster/state/apply"
	"authd/zone"
)

// Commands about the cluster itself: its secrets, webhooks, tokens and nodes.

// SetKEK chooses the version of the key-encryption key that private keys are
// sealed under; the leader then seals those under others anew, by Reseal.
type SetKEK struct {
	Version uint16 `cbor:"1,keyasint"`
}

func (SetKEK) Code() apply.Code { return 5 }

// Reseal replaces private keys by the same under the chosen version.
type Reseal struct {
	Keys []ResealedKey `cbor:"1,keyasint"`
}

func (Reseal) Code() apply.Code { return 9 }

// RaiseSerial raises a platform zone's serial past another one, which a secondary reported. Otherwise the
// secondary would take its old copy of the zone for a newer one.
type RaiseSerial struct {
	Apex           zone.Name `cbor:"1,keyasint"`
	ReportedSerial uint32    `cbor:"2,keyasint"`
}

func (RaiseSerial) Code() apply.Code { return 25 }

// SealedHalf is a private key sealed anew. It takes the place of the one that
// begins with Old: a version and a nonce, which no other has. The zero ID stands
// for the platform's Secret of that name, or for the cluster's CA.
type ResealedKey struct {
	Domain    ID     `cbor:"1,keyasint"`
	Key       uint32 `cbor:"2,keyasint"`
	OldPrefix []byte `cbor:"3,keyasint"`
	Sealed    []byte `cbor:"4,keyasint"`
	Secret    string `cbor:"5,keyasint,omitempty"`
}

// Reschedule computes when keys are due again for the next domains of pools
// whose policy changed; propose it while Machine.Rescheduling.
type Reschedule struct{}

func (Reschedule) Code() apply.Code { return 2 }

// Note tells of what happened outside the machine: to the members of the cluster, its leader,
// its whole state. It changes nothing else.
type RecordClusterEvent struct {
	Event string `cbor:"1,keyasint"` // see noted
	Node  string `cbor:"2,keyasint"` // concerned; empty: none
	// Address and Voter are of a node that was added.
	Address string `cbor:"3,keyasint"`
	Voter   bool   `cbor:"4,keyasint"`
	// Lost are the nodes that a recovery gave up.
	LostNodes []string `cbor:"5,keyasint"`
}

func (RecordClusterEvent) Code() apply.Code { return 11 }

// CheckState changes nothing. Its index is a place at which all nodes compare
// their machines, as they are after the log entry that it is in.
type CheckConsistency struct{}

func (CheckConsistency) Code() apply.Code { return 3 }
