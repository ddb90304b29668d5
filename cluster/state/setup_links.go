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
func (w domainRules) addSetupLink(c AddSetupLink) Result {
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
		result.Rejection = domainConflict([]ID{d.ID}, "domain", "%s is scheduled for deletion, so it cannot get a setup link: restore it first", apply.QuoteName(d.Name))
	case c.ExpiresAt <= w.time || c.ExpiresAt > w.time+MaxSetupLinkTTL+setupLinkMaxClockSkew:
		result.Rejection = apply.Invalid("expires_at", "a setup link must expire in the future, and within %d days", MaxSetupLinkTTL/(24*3600))
	default:
		w.auditDomain(api.ObjectSetupLink, d, nil, apply.Fields{"expires_at": apply.FormatTime(c.ExpiresAt)})
		result.Changed = true
	}
	return result
}

// setupLinkMaxClockSkew is the difference between two nodes' clocks that is tolerated in a setup
// link's expiry, in seconds.
const setupLinkMaxClockSkew = 3600

// revokeSetupLinks invalidates all links to a domain's setup page. The links are not stored, so it
// increments the generation with which they are signed.
func (w domainRules) revokeSetupLinks(c RevokeSetupLinks) Result {
	old, r := w.requireDomain(c.Domain)
	if r != nil {
		return rejected(r)
	}
	d := old.clone()
	d.SetupLinkGeneration++
	w.storeDomain(old, d)
	w.auditDomain(api.ObjectSetupLink, d, apply.Fields{}, nil)
	return Result{ID: c.Domain, Changed: true}
}

// RequestSetupLink is the command that emits an event when a customer whose setup link has expired
// asks for a new one.
type RequestSetupLink struct {
	Domain ID `cbor:"1,keyasint"`
}

func (RequestSetupLink) Code() apply.Code { return 59 }

// setupLinkRequestCooldown is the minimum time between two link request events for one domain, in
// seconds. Anyone with an expired link can repeat the request.
const setupLinkRequestCooldown = 24 * 3600

// RequestedSetupLinkRecently reports whether the customer requested a new setup link in the day
// before the given time.
func (d *Domain) RequestedSetupLinkRecently(at int64) bool {
	return at < d.SetupLinkRequestedAt+setupLinkRequestCooldown
}

func (w domainRules) requestSetupLink(c RequestSetupLink) Result {
	old, r := w.requireDomain(c.Domain)
	if r != nil {
		return rejected(r)
	}
	if old.State == DomainDeleting {
		return rejected(domainConflict([]ID{old.ID}, "domain", "%s is scheduled for deletion, so it cannot get a setup link", apply.QuoteName(old.Name)))
	}
	if old.RequestedSetupLinkRecently(w.time) {
		return Result{ID: c.Domain}
	}
	d := old.clone()
	d.SetupLinkRequestedAt = w.time
	w.storeDomain(old, d)
	w.auditDomain(api.ObjectSetupLink, d, apply.Fields{}, nil)
	return Result{ID: c.Domain, Changed: true}
}
