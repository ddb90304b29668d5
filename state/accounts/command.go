package accounts

import "authd/state/apply"

// AddTenant is the command that creates a tenant. Repeating it with the same name changes nothing.
type AddTenant struct {
	ID   string `cbor:"1,keyasint"`
	Name string `cbor:"2,keyasint"`
	Pool string `cbor:"6,keyasint,omitempty"` // empty selects the default
}

func (AddTenant) Code() apply.Code { return 28 }

// PatchTenant is the command that updates a tenant. Each non-nil field replaces the [Tenant] field
// of the same name.
type PatchTenant struct {
	ID        string  `cbor:"1,keyasint"`
	Suspended *bool   `cbor:"2,keyasint,omitempty"`
	Name      *string `cbor:"8,keyasint,omitempty"`
	Pool      *string `cbor:"9,keyasint,omitempty"`
	// ByAdmin sets [Tenant.SuspendedByAdmin] if the tenant is then suspended. The actor's role cannot
	// tell, because a restore repeats the application's suspensions as root.
	ByAdmin bool `cbor:"10,keyasint,omitzero" since:"7"`
}

func (PatchTenant) Code() apply.Code { return 29 }

// DeleteTenant is the command that deletes a tenant that has no domains or tokens left.
type DeleteTenant struct {
	ID string `cbor:"1,keyasint"`
}

func (DeleteTenant) Code() apply.Code { return 42 }

// AddAccessToken is the command that creates an API credential.
type AddAccessToken struct {
	Token AccessToken `cbor:"1,keyasint"`
}

func (AddAccessToken) Code() apply.Code { return 30 }

// RevokeAccessToken is the command that revokes API credentials. At least one of them must exist.
type RevokeAccessToken struct {
	ID       string   `cbor:"1,keyasint"`
	OtherIDs []string `cbor:"3,keyasint,omitempty"`
	// CreatedSince, if not 0, also revokes all tokens but SparedID that were created at or after this
	// Unix time.
	CreatedSince int64  `cbor:"4,keyasint,omitempty"`
	SparedID     string `cbor:"5,keyasint,omitempty"`
}

func (RevokeAccessToken) Code() apply.Code { return 31 }

// MarkTokenPolling is the command that records that an agent has begun to poll for changes with a
// token. See [AccessToken.Polls].
type MarkTokenPolling struct {
	ID string `cbor:"1,keyasint"`
}

func (MarkTokenPolling) Code() apply.Code { return 91 }

// EndSession is the command that invalidates a console session on all nodes when its user logs out.
type EndSession struct {
	Session EndedSession `cbor:"1,keyasint"`
}

func (EndSession) Code() apply.Code { return 61 }

// AddWebhook is the command that creates a webhook. It uses only the fields ID, URL, Types,
// Note and LastDeliveredSeq.
type AddWebhook struct {
	Webhook Webhook `cbor:"1,keyasint"`
}

func (AddWebhook) Code() apply.Code { return 32 }

// RemoveWebhook is the command that removes a webhook.
type RemoveWebhook struct {
	ID string `cbor:"1,keyasint"`
}

func (RemoveWebhook) Code() apply.Code { return 33 }

// ReplayWebhook is the command that enables a webhook and restarts its deliveries. If After is not
// nil, they continue after that event.
type ReplayWebhook struct {
	ID    string  `cbor:"1,keyasint"`
	After *uint64 `cbor:"2,keyasint,omitempty"`
}

func (ReplayWebhook) Code() apply.Code { return 35 }

// RecordDeliveries is the command that stores how far the leader has delivered a webhook's events.
// It is ignored unless Revision equals the webhook's CursorRevision, so that a late report cannot
// undo a replay that an operator has requested meanwhile.
type RecordDeliveries struct {
	ID               string `cbor:"1,keyasint"`
	Revision         uint32 `cbor:"2,keyasint,omitempty"`
	LastDeliveredSeq uint64 `cbor:"3,keyasint"`
	FailingSince     int64  `cbor:"4,keyasint,omitempty"`
	RestoreAnnounced bool   `cbor:"5,keyasint,omitempty"`
	Gone             bool   `cbor:"6,keyasint,omitempty"` // the receiver wants no more messages

	Pending []SeqRange `cbor:"7,keyasint,omitempty"`
}

func (RecordDeliveries) Code() apply.Code { return 36 }
