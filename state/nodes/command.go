package nodes

import (
	"authd/state/apply"
	"authd/zone"
)

// PutSecret is the command that adds a platform secret. It overwrites an existing one only if
// Replace is set.
type PutSecret struct {
	Secret  Secret `cbor:"1,keyasint"`
	Replace bool   `cbor:"2,keyasint,omitempty"`
}

func (PutSecret) Code() apply.Code { return 8 }

// SetCookieSecret is the command that rotates the secret for DNS cookies (RFC 9018). The previous
// secret stays valid for existing cookies. The secret is not sealed, because it protects only rate
// limits.
type SetCookieSecret struct {
	Secret zone.CookieSecret `cbor:"1,keyasint"`
}

func (SetCookieSecret) Code() apply.Code { return 4 }

// SetCA is the command that stores the CA that issues node certificates, when a cluster is created
// or recovered from a compromise.
type SetCA struct {
	CA CA `cbor:"1,keyasint"`
}

func (SetCA) Code() apply.Code { return 12 }

// AdmitNode is the command that records the use of a join token. The proposing node then adds the
// new node to the cluster.
type AdmitNode struct {
	ID      string `cbor:"1,keyasint"`
	Address string `cbor:"2,keyasint"`
	Voter   bool   `cbor:"3,keyasint"` // whether the node may be promoted to voter
}

func (AdmitNode) Code() apply.Code { return 14 }

// EndJoin is the command that deletes a node's [Join]. NodeRemoved means that the node
// has left the cluster, and also clears its status as a permanent nonvoter.
type EndJoin struct {
	ID          string `cbor:"1,keyasint"`
	NodeRemoved bool   `cbor:"2,keyasint,omitempty"`
}

func (EndJoin) Code() apply.Code { return 15 }

// MarkDown is the command by which an operator declares that a node receives no DNS queries, so
// that new keys do not wait until that node has them. The operator explains in the command's reason
// how they know that. If Down is false, the mark is removed.
type MarkDown struct {
	Node string `cbor:"1,keyasint"`
	Down bool   `cbor:"2,keyasint"`
}

func (MarkDown) Code() apply.Code { return 16 }
