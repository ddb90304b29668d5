package state

import "authd/cluster/state/apply"

// How long a link to a set-up page is valid, in seconds: usually 30 days, and at most 90.
const (
	DefaultSetupLinkTTL = 30 * 24 * 3600
	MaxSetupLinkTTL     = 90 * 24 * 3600
)

// addLink tells of a new link to a domain's set-up page. Nothing else changes.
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
		result.Rejection = domainConflict([]ID{d.ID}, "domain", "%s is leaving, so there is nothing to set up: restore it first", apply.QuoteName(d.Name))
	case c.ExpiresAt <= w.time || c.ExpiresAt > w.time+MaxSetupLinkTTL+maxClockSkew:
		result.Rejection = apply.Invalid("expires_at", "a link ends in the future, and at most %d days from now", MaxSetupLinkTTL/(24*3600))
	default:
		data := apply.NewEventData()
		data.AddTime("expires_at", c.ExpiresAt)
		w.emitForDomain("domain.link_added", d, data)
		result.Changed = true
	}
	return result
}

// linkClocks is how far apart the clocks of two nodes may be, in seconds.
const maxClockSkew = 3600

// revokeLinks ends all links to a domain's set-up page. Nobody knows how many there are.
func (w domainRules) revokeSetupLinks(c RevokeSetupLinks) Result {
	old, r := w.requireDomain(c.Domain)
	if r != nil {
		return rejected(r)
	}
	d := *old
	d.LinkGeneration++
	w.storeDomain(old, &d)
	w.emitForDomain("domain.links_revoked", &d, apply.NewEventData())
	return Result{ID: c.Domain, Changed: true}
}

// WantLink tells that a domain's customer asks for a new link to the set-up page: their own has ended.
type RequestSetupLink struct {
	Domain ID `cbor:"1,keyasint"`
}

func (RequestSetupLink) Code() apply.Code { return 59 }

// linkWantedPause is how long the platform hears no more of the same wish, in seconds. Whoever has an old link can ask
// again and again.
const linkRequestCooldown = 24 * 3600

// WantsLink says whether the customer asked for a new link within the last day.
func (d *Domain) RequestedLinkRecently(at int64) bool {
	return at < d.LinkRequestedAt+linkRequestCooldown
}

func (w domainRules) requestSetupLink(c RequestSetupLink) Result {
	old, r := w.requireDomain(c.Domain)
	if r != nil {
		return rejected(r)
	}
	if old.State == DomainDeleting {
		return rejected(domainConflict([]ID{old.ID}, "domain", "%s is leaving, so there is nothing to set up", apply.QuoteName(old.Name)))
	}
	if old.RequestedLinkRecently(w.time) {
		return Result{ID: c.Domain}
	}
	d := *old
	d.LinkRequestedAt = w.time
	w.storeDomain(old, &d)
	w.emitForDomain("domain.link_wanted", &d, apply.NewEventData())
	return Result{ID: c.Domain, Changed: true}
}
