package state

import (
	"authd/cluster/state/apply"
	"authd/zone"
)

// The commands in this file concern the cluster as a whole.

// SetKEK is the command that selects the version of the KEK under which private keys are sealed.
// The leader then converts the existing keys with [Reseal].
type SetKEK struct {
	Version uint16 `cbor:"1,keyasint"`
}

func (SetKEK) Code() apply.Code { return 5 }

// Reseal is the command that replaces sealed private keys with the same keys sealed under the
// current KEK version.
type Reseal struct {
	Keys []ResealedKey `cbor:"1,keyasint"`
}

func (Reseal) Code() apply.Code { return 9 }

// RaiseSerial is the command that raises the serial of a platform zone or the catalog above
// ReportedSerial, a serial that a secondary reported. Otherwise the secondary would consider its
// stale copy newer.
type RaiseSerial struct {
	Apex           zone.Name `cbor:"1,keyasint"`
	ReportedSerial uint32    `cbor:"2,keyasint"`
}

func (RaiseSerial) Code() apply.Code { return 25 }

// A ResealedKey is a private key that has been sealed under another KEK. It replaces the ciphertext
// that begins with OldCiphertextPrefix, a unique KEK version and nonce. If Domain is zero, it is
// the platform secret named Secret, or the CA's key if Secret is empty too.
type ResealedKey struct {
	Domain              ID     `cbor:"1,keyasint"`
	OldCiphertextPrefix []byte `cbor:"3,keyasint"`
	Sealed              []byte `cbor:"4,keyasint"`
	Secret              string `cbor:"5,keyasint,omitempty"`
}

// Reschedule is the command that recomputes the due times of the next batch of domains after a
// change of policy. The leader proposes it while [State.IsRescheduling] reports true.
type Reschedule struct{}

func (Reschedule) Code() apply.Code { return 2 }

// RecordClusterEvent is the command that adds an event to the audit log for a change outside the
// state machine: of membership or time, or a restore or recovery. It changes nothing else.
type RecordClusterEvent struct {
	Action ClusterAction `cbor:"1,keyasint"`
	Node   string        `cbor:"2,keyasint"` // the node concerned, if any
	// Address and Voter describe a node that was added.
	Address string `cbor:"3,keyasint"`
	Voter   bool   `cbor:"4,keyasint"`
	// NodesRemovedByRecovery lists the nodes that a recovery removed from the cluster.
	NodesRemovedByRecovery []string `cbor:"5,keyasint"`
}

func (RecordClusterEvent) Code() apply.Code { return 11 }

// CheckConsistency is the command that makes all nodes compare the checksums of their states after
// the log entry that contains it. It changes nothing.
type CheckConsistency struct{}

func (CheckConsistency) Code() apply.Code { return 3 }
