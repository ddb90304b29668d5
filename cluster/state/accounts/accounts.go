// Package accounts has the tenants, the access tokens of the API, the webhooks, and how the platform looks to its customers.
//
// All of it at one moment is a value of type Accounts, which is a part of state.Machine. Each command is a type in command.go, and
// a method of Accounts with the same name has its rules. A method checks everything first, and then writes, so a refused command leaves no trace.
//
// The package doesn't know what domains are. It counts them, because an account's limits depend on what it has proven.
package accounts

import (
	"authd/cluster/state/apply"
	"authd/cluster/state/cow"
)

// Accounts is all data of the package at one moment. What you read from it is READ-ONLY.
type Accounts struct {
	tenants          cow.Table[string, *Tenant]
	lastTenantNumber uint32 // of the last tenant; never given again
	appearanceBytes  int    // bytes of Tenant.Appearance, of all tenants
	// appearance is the platform's.
	appearance Appearance

	tokens cow.Table[string, *AccessToken]
	byHash cow.Table[string, string] // the SHA-256 of a token's text, and its ID
	// revoked holds the rights of the last revoked tokens, oldest first. It is never modified in place.
	revoked []AccessToken

	// webhooks are by ID; never changed in place.
	webhooks []Webhook
	// ended are the sessions that ended by logging out, and would be valid otherwise. Never changed in place.
	endedSessions []EndedSession

	checksum apply.Checksum // of tenants and tokens
}

// Fork is a copy that may be written.
func (a *Accounts) Fork(o *cow.Owner) Accounts {
	n := *a
	n.tenants, n.tokens, n.byHash = a.tenants.Fork(o), a.tokens.Fork(o), a.byHash.Fork(o)
	return n
}

// Sum is the sum of tenants and tokens, which is kept up to date with each change.
func (a *Accounts) Checksum() apply.Checksum { return a.checksum }

// Scrub gives add the sum of each tenant and token anew, until it returns false.
func (a *Accounts) Scrub(add func(apply.Checksum) bool) {
	a.tenants.Scan(func(_ string, t *Tenant) bool { return add(t.checksum()) })
	a.tokens.Scan(func(_ string, t *AccessToken) bool { return add(t.checksum()) })
}

// Header is what a snapshot has beside the tenants and the tokens.
type SnapshotHeader struct {
	LastTenantNumber uint32         `cbor:"1,keyasint,omitempty"`
	Webhooks         []Webhook      `cbor:"2,keyasint,omitempty"`
	Appearance       Appearance     `cbor:"3,keyasint,omitzero"`
	EndedSessions    []EndedSession `cbor:"4,keyasint,omitempty"` // sessions of the console
	RevokedTokens    []AccessToken  `cbor:"5,keyasint,omitempty"`
}

// Header is for snapshots.
func (a *Accounts) SnapshotHeader() SnapshotHeader {
	return SnapshotHeader{a.lastTenantNumber, a.webhooks, a.appearance, a.endedSessions, a.revoked}
}

// Load begins to read a snapshot. It returns false if no cluster could have these data.
func (a *Accounts) LoadHeader(h SnapshotHeader) bool {
	a.lastTenantNumber, a.webhooks, a.appearance, a.endedSessions = h.LastTenantNumber, h.Webhooks, h.Appearance, h.EndedSessions
	a.revoked = h.RevokedTokens
	return validWebhooks(h.Webhooks) && h.Appearance.check() == nil && len(h.EndedSessions) <= maxEndedSessions && len(h.RevokedTokens) <= MaxRevokedTokens
}

// LoadTenant adds a tenant from a snapshot, and LoadToken a token. They return false as Load does.
func (a *Accounts) LoadTenant(t *Tenant) bool {
	return !a.storeTenant(t) && t.Number > 0 && t.Number <= a.lastTenantNumber && checkLimits(t.MaxDomains, t.MaxBytes, t.MaxChanges) == nil &&
		checkFrameAncestors(t.FrameAncestors) == nil && checkLanguage(t.Language) == nil && t.Appearance.check() == nil
}

// LoadToken adds an access token from a snapshot.
func (a *Accounts) LoadToken(t *AccessToken) bool { return a.storeToken(t) }
