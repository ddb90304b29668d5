// Package accounts holds the replicated tenants, API access tokens, webhooks and ended console
// sessions.
//
// [Accounts] is one version of this data, and is part of state.State. Each command is a struct
// type, and the method of Accounts with the same name applies it. The caller discards the Accounts
// after a rejection.
//
// The package does not store domains. It only counts them, because a tenant's limits depend on how
// many it has verified.
package accounts

import (
	"slices"

	"authd/state/apply"
	"authd/state/internal/cow"
)

// These limits are far above practical needs and far below what would overload a node.
const (
	MaxTenants         = 10_000_000
	maxSubnetsPerToken = 64
	MaxTokens          = 100_000
	// MaxRememberedRevokedTokens is how many revoked tokens can still be reported as compromised.
	MaxRememberedRevokedTokens = 500
	// maxEndedSessions limits the logouts that are remembered within the 12 hours that a session
	// lasts. Beyond it, the sessions that expire first are forgotten.
	maxEndedSessions = 10_000
	// TenantChangesPerHour is the [Tenant.HourlyChangeLimit] of an established tenant: one change per
	// second on each node.
	TenantChangesPerHour = 3600
)

// Accounts is one version of the replicated tenants, tokens and webhooks. Callers must not modify
// the values that its methods return.
type Accounts struct {
	tenants          cow.Table[string, *Tenant]
	lastTenantNumber uint32 // numbers are never reused
	// mixedCaseTenantIDs holds the tenant IDs that contain upper-case letters, by their lower-case
	// form. It is derived from tenants.
	mixedCaseTenantIDs cow.Table[string, string]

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

// A SnapshotHeader is the part of [Accounts] that a snapshot stores in addition to the tenants and
// tokens.
type SnapshotHeader struct {
	LastTenantNumber uint32         `cbor:"1,keyasint,omitempty"`
	Webhooks         []Webhook      `cbor:"2,keyasint,omitempty"`
	EndedSessions    []EndedSession `cbor:"4,keyasint,omitempty"`
	RevokedTokens    []AccessToken  `cbor:"5,keyasint,omitempty"`
}

// SnapshotHeader returns everything in a except the tenants and tokens, for a snapshot.
func (a *Accounts) SnapshotHeader() SnapshotHeader {
	return SnapshotHeader{a.lastTenantNumber, a.webhooks, a.endedSessions, a.revokedTokens}
}

// LoadHeader restores the header of a snapshot, and reports whether it is valid. It must be called
// before [Accounts.LoadTenant].
func (a *Accounts) LoadHeader(h SnapshotHeader) bool {
	a.lastTenantNumber = h.LastTenantNumber
	a.webhooks = h.Webhooks
	a.endedSessions = h.EndedSessions
	a.revokedTokens = h.RevokedTokens
	return validWebhooks(h.Webhooks) && len(h.EndedSessions) <= maxEndedSessions &&
		len(h.RevokedTokens) <= MaxRememberedRevokedTokens
}

// LoadTenant adds a tenant from a snapshot, and reports whether it is valid and not a duplicate.
func (a *Accounts) LoadTenant(t *Tenant) bool {
	if a.checkNewTenantID(t.ID) != nil {
		return false
	}
	a.storeTenant(t)
	return t.Number > 0 && t.Number <= a.lastTenantNumber
}

// LoadToken adds an access token from a snapshot, and reports whether its role is valid and it is
// not a duplicate.
func (a *Accounts) LoadToken(t *AccessToken) bool {
	isLimitEnforced := t.Tenant == "" || t.Role == RoleSigner
	return t.Role.isKnown() && isLimitEnforced && a.storeToken(t)
}

// RevokeAdminTokens revokes the admin tokens of a, which was read from a backup, because they may
// have been revoked since. They are remembered as revoked, so the operator can still report one as
// stolen, which also revokes the tokens that its thief may have added.
func (a *Accounts) RevokeAdminTokens() {
	isOtherRole := func(t *AccessToken) bool { return t.Role != RoleAdmin }
	a.revoke(slices.DeleteFunc(slices.Collect(a.Tokens()), isOtherRole)...)
}

// DisableWebhooks disables the webhooks of a, which was read from a backup, so that a copy of a
// platform does not notify its customers. Delivery can continue after the event lastEvent.
func (a *Accounts) DisableWebhooks(lastEvent uint64, now int64) {
	a.AnnounceRestore()
	for i := range a.webhooks {
		h := &a.webhooks[i]
		h.LastDeliveredSeq = lastEvent
		h.Pending = nil
		h.CursorRevision++
		if h.DisabledReason == "" {
			h.DisabledReason = "it was restored from a backup"
			h.FailingSince = now
		}
	}
}

// AnnounceRestore is called after the restore of a backup. It makes each webhook tell its receiver
// that changes which it has reported may have been undone.
func (a *Accounts) AnnounceRestore() {
	a.webhooks = slices.Clone(a.webhooks)
	for i := range a.webhooks {
		a.webhooks[i].RestoreNoticePending = true
	}
}
