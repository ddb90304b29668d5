package nodes

import (
	"authd/cluster/state/apply"
	"authd/cluster/state/audit"
	"authd/zone"
)

// PutSecret adds a secret of the platform, or replaces it.
type PutSecret struct {
	Secret  Secret `cbor:"1,keyasint"`
	Replace bool   `cbor:"2,keyasint,omitempty"`
}

func (PutSecret) Code() apply.Code { return 8 }

// SetReads keeps where a node's journal of key reads ends, so that what was cut
// off it shows. It leaves no audit entry: the journal is one.
type RecordKeyAccessHead struct {
	Node    string     `cbor:"1,keyasint"`
	Seq     uint64     `cbor:"2,keyasint"`
	Head    audit.Hash `cbor:"3,keyasint"`
	Repeats uint64     `cbor:"4,keyasint"`
}

func (RecordKeyAccessHead) Code() apply.Code { return 10 }

// SetCookieSecret gives the name servers a new secret for DNS cookies (RFC 9018).
// The one before stays good for the cookies made with it. It is random, and in
// the log as it is: it guards rate limits, not data.
type SetCookieSecret struct {
	Secret zone.CookieSecret `cbor:"1,keyasint"`
}

func (SetCookieSecret) Code() apply.Code { return 4 }

// SetAuthority sets the CA that issues certificates of nodes, or its key sealed
// anew.
type SetCA struct {
	CA CA `cbor:"1,keyasint"`
}

func (SetCA) Code() apply.Code { return 12 }

// InviteNode lets a node join once with a token.
type InviteNode struct {
	Invitation Invitation `cbor:"1,keyasint"`
}

func (InviteNode) Code() apply.Code { return 13 }

// AdmitNode uses an invitation up; the node that proposes it issues the
// certificate. Of two that show one token, one is admitted.
type AdmitNode struct {
	ID   string   `cbor:"1,keyasint"`
	Hash [32]byte `cbor:"2,keyasint"`
}

func (AdmitNode) Code() apply.Code { return 14 }

// SettleNode forgets an invitation. Removed also forgets whether the node never votes.
type CloseInvitation struct {
	ID      string `cbor:"1,keyasint"`
	Removed bool   `cbor:"2,keyasint,omitempty"`
}

func (CloseInvitation) Code() apply.Code { return 15 }

// SetOff states that nobody asks a node for answers, so that no change waits for it. The entry's Reason says
// how the operator knows. Without Off, the statement ends.
type MarkDown struct {
	Node string `cbor:"1,keyasint"`
	Down bool   `cbor:"2,keyasint"`
}

func (MarkDown) Code() apply.Code { return 16 }
