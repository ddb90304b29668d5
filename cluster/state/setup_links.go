package state

import (
	"authd/api"
	"authd/cluster/state/apply"
)

// These are the default and maximum lifetimes of a setup link, in seconds.
const (
	DefaultSetupLinkTTL = 30 * 24 * 3600
	MaxSetupLinkTTL     = 90 * 24 * 3600
)

// addSetupLink validates the expiry of a new setup link and emits an event. It stores nothing else.
func (w *writer) addSetupLink(c AddSetupLink) Result {
	d, r := w.requireDomain(c.Domain)
	if r != nil {
		return rejected(r)
	}
	result := Result{ID: c.Domain}
	if c.ExpiresAt == 0 {
		c.ExpiresAt = w.time + DefaultSetupLinkTTL
	}
	switch {
	case d.State == DomainDeleting:
		result.Rejection = domainConflict(d.ID, "domain",
			"%s is scheduled for deletion, so it cannot get a setup link: restore it first", apply.QuoteName(d.Name))
	case c.ExpiresAt <= w.time || c.ExpiresAt > w.time+MaxSetupLinkTTL+setupLinkMaxClockSkew:
		result.Rejection = apply.Invalid("expires_at",
			"a setup link must expire in the future, and within %d days", MaxSetupLinkTTL/(24*3600))
	default:
		w.auditDomain(api.ObjectSetupLink, d, nil, apply.Fields{"expires_at": apply.FormatTime(c.ExpiresAt)})
		result.Changed = true
	}
	return result
}

// setupLinkMaxClockSkew is the difference between two nodes' clocks that is tolerated in a setup
// link's expiry, in seconds.
const setupLinkMaxClockSkew = 3600
