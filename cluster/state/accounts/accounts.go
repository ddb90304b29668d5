// Package accounts holds the replicated tenants, API access tokens, webhooks, ended console
// sessions and branding.
//
// [Accounts] is one version of this data, and is part of state.State. Each command is a struct
// type, and the method of Accounts with the same name applies it. Methods validate before they
// write, so a rejected command changes nothing.
//
// The package does not store domains. It only counts them, because a tenant's limits depend on how
// many it has verified.
package accounts

import (
	"authd/cluster/state/apply"
	"authd/cluster/state/cow"
)

// Accounts is one version of the replicated tenants, tokens and webhooks. Callers must not modify
// the values that its methods return.
type Accounts struct {
	tenants          cow.Table[string, *Tenant]
	lastTenantNumber uint32 // numbers are never reused
	// mixedCaseTenantIDs holds the tenant IDs that contain upper-case letters, by their lower-case
	// form. It is derived from tenants.
	mixedCaseTenantIDs cow.Table[string, string]
	// platformAppearance is the platform's default branding.
	platformAppearance Appearance

	tokens        cow.Table[string, *AccessToken]
	tokenIDByHash cow.Table[string, string] // token IDs by the SHA-256 of the token text
	// revokedTokens holds the rights of the last revoked tokens, oldest first. It is never modified
	// in place.
	revokedTokens []AccessToken

	// webhooks is sorted by ID. It is never modified in place.
	webhooks []Webhook
	// endedSessions holds the unexpired sessions whose users have logged out. It is never modified
	// in place.
	endedSessions []EndedSession

	checksum apply.Checksum // covers tenants and tokens
}

// Fork returns a copy of a that may be modified while a is being read.
func (a *Accounts) Fork(o *cow.ForkID) Accounts {
	n := *a
	n.tenants = a.tenants.Fork(o)
	n.mixedCaseTenantIDs = a.mixedCaseTenantIDs.Fork(o)
	n.tokens = a.tokens.Fork(o)
	n.tokenIDByHash = a.tokenIDByHash.Fork(o)
	return n
}

// Checksum returns the incrementally maintained checksum of all tenants and tokens.
func (a *Accounts) Checksum() apply.Checksum { return a.checksum }

// RecomputeEntryChecksums recomputes the checksum of each tenant and token and passes it to add. It
// stops scanning a table when add returns false.
func (a *Accounts) RecomputeEntryChecksums(add func(apply.Checksum) bool) {
	a.tenants.Scan(func(_ string, t *Tenant) bool { return add(t.checksum()) })
	a.tokens.Scan(func(_ string, t *AccessToken) bool { return add(t.checksum()) })
}

// A SnapshotHeader is the part of [Accounts] that a snapshot stores in addition to the tenants and
// tokens.
type SnapshotHeader struct {
	LastTenantNumber uint32         `cbor:"1,keyasint,omitempty"`
	Webhooks         []Webhook      `cbor:"2,keyasint,omitempty"`
	Appearance       Appearance     `cbor:"3,keyasint,omitzero"`
	EndedSessions    []EndedSession `cbor:"4,keyasint,omitempty"`
	RevokedTokens    []AccessToken  `cbor:"5,keyasint,omitempty"`
}

// SnapshotHeader returns everything in a except the tenants and tokens, for a snapshot.
func (a *Accounts) SnapshotHeader() SnapshotHeader {
	return SnapshotHeader{a.lastTenantNumber, a.webhooks, a.platformAppearance, a.endedSessions, a.revokedTokens}
}

// LoadHeader restores the header of a snapshot, and reports whether it is valid. It must be called
// before [Accounts.LoadTenant].
func (a *Accounts) LoadHeader(h SnapshotHeader) bool {
	a.lastTenantNumber = h.LastTenantNumber
	a.webhooks = h.Webhooks
	a.platformAppearance = h.Appearance
	a.endedSessions = h.EndedSessions
	a.revokedTokens = h.RevokedTokens
	return validWebhooks(h.Webhooks) && h.Appearance.check() == nil && len(h.EndedSessions) <= maxEndedSessions && len(h.RevokedTokens) <= MaxRememberedRevokedTokens
}

// LoadTenant adds a tenant from a snapshot, and reports whether it is valid and not a duplicate.
func (a *Accounts) LoadTenant(t *Tenant) bool {
	if a.CheckNewTenantID("id", t.ID) != nil {
		return false
	}
	a.storeTenant(t)
	return t.Number > 0 && t.Number <= a.lastTenantNumber
}

// LoadToken adds an access token from a snapshot, and reports whether its role is valid and it is
// not a duplicate.
func (a *Accounts) LoadToken(t *AccessToken) bool { return t.checkRole() == nil && a.storeToken(t) }
