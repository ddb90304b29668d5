package accounts

import "authd/cluster/state/apply"

// Codes of commands are pinned by command_test.go of package state.

// AddTenant adds a tenant. Adding it again with the same name changes nothing.
type AddTenant struct {
	ID         string `cbor:"1,keyasint"`
	Name       string `cbor:"2,keyasint"`
	MaxDomains uint32 `cbor:"3,keyasint,omitempty"` // 0: the default
	MaxBytes   uint32 `cbor:"4,keyasint,omitempty"` // 0: the default
	MaxChanges uint32 `cbor:"5,keyasint,omitempty"` // 0: the default
}

func (AddTenant) Code() apply.Code { return 28 }

// PatchTenant changes what is not nil: the tenant's name, whether the tenant is suspended, the bounds of what its own tokens may add (0: the
// default), Tenant.Frames, and Tenant.Language.
type PatchTenant struct {
	ID             string  `cbor:"1,keyasint"`
	Suspended      *bool   `cbor:"2,keyasint,omitempty"`
	MaxDomains     *uint32 `cbor:"3,keyasint,omitempty"`
	MaxBytes       *uint32 `cbor:"4,keyasint,omitempty"`
	MaxChanges     *uint32 `cbor:"5,keyasint,omitempty"`
	FrameAncestors *string `cbor:"6,keyasint,omitempty"`
	Language       *string `cbor:"7,keyasint,omitempty"`
	Name           *string `cbor:"8,keyasint,omitempty"`
}

func (PatchTenant) Code() apply.Code { return 29 }

// AddAccessToken adds an API credential.
type AddAccessToken struct {
	Token AccessToken `cbor:"1,keyasint"`
}

func (AddAccessToken) Code() apply.Code { return 30 }

// DropAccessToken revokes an API credential.
type RevokeAccessToken struct {
	ID string `cbor:"1,keyasint"`
}

func (RevokeAccessToken) Code() apply.Code { return 31 }

// EndSession ends a session of the console on all nodes, because its user has logged out.
type EndSession struct {
	Session EndedSession `cbor:"1,keyasint"`
}

func (EndSession) Code() apply.Code { return 61 }

// AddWebhook adds a webhook. Of Webhook it takes what whoever adds it says: ID, URL, Tenant, Types, Note
// and After.
type AddWebhook struct {
	Webhook Webhook `cbor:"1,keyasint"`
}

func (AddWebhook) Code() apply.Code { return 32 }

// DropWebhook removes a webhook.
type RemoveWebhook struct {
	ID string `cbor:"1,keyasint"`
}

func (RemoveWebhook) Code() apply.Code { return 33 }

// RotateWebhookSecret gives a webhook its next secret. From is the generation of the one that it has.
type RotateWebhookSecret struct {
	ID             string `cbor:"1,keyasint"`
	FromGeneration uint32 `cbor:"2,keyasint"`
}

func (RotateWebhookSecret) Code() apply.Code { return 34 }

// SetWebhook has a webhook go on at once, behind the event After if that is not nil. With Disable it gets no
// more events, for that reason, unless somebody changed it since Revision.
type SetWebhook struct {
	ID            string  `cbor:"1,keyasint"`
	After         *uint64 `cbor:"2,keyasint,omitempty"`
	DisableReason string  `cbor:"3,keyasint,omitempty"`
	Revision      uint32  `cbor:"4,keyasint,omitempty"`
}

func (SetWebhook) Code() apply.Code { return 35 }

// NoteDeliveries says how far webhooks are.
type RecordDeliveries struct {
	Cursors []WebhookCursor `cbor:"1,keyasint"`
}

func (RecordDeliveries) Code() apply.Code { return 36 }

// WebhookPlace is how far one webhook of a Revision is. RestoreAnnounced: its receiver knows that the state was restored.
type WebhookCursor struct {
	ID               string `cbor:"1,keyasint"`
	Revision         uint32 `cbor:"2,keyasint,omitempty"`
	After            uint64 `cbor:"3,keyasint"`
	FailingSince     int64  `cbor:"4,keyasint,omitempty"`
	RestoreAnnounced bool   `cbor:"5,keyasint,omitempty"`
}

// SetAppearance replaces how the platform looks to its customers, or to those of one tenant.
type SetAppearance struct {
	Appearance Appearance `cbor:"1,keyasint"`
	Tenant     string     `cbor:"2,keyasint,omitempty"`
	// Was is the appearance that Appearance was made of: see apply.Merge.
	Base *Appearance `cbor:"3,keyasint,omitempty"`
}

func (SetAppearance) Code() apply.Code { return 7 }
