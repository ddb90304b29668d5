package state

import (
	"cmp"
	"slices"

	"authd/api"
	"authd/state/apply"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// These are the default and maximum lifetimes of a setup link, in seconds.
const (
	DefaultSetupLinkTTL = 30 * 24 * 3600
	MaxSetupLinkTTL     = 90 * 24 * 3600
)

// AddSetupLink is the command that logs the creation of a link to a domain's setup page. The link
// itself is not stored; nodes verify its signature.
type AddSetupLink struct {
	Domain ID `cbor:"1,keyasint"`
	// Zero selects DefaultSetupLinkTTL from the cluster's time, which does not depend on the node's
	// clock.
	ExpiresAt int64 `cbor:"2,keyasint"`
}

func (AddSetupLink) Code() apply.Code { return 41 }

// addSetupLink validates the expiry of a new setup link, and keeps a pending domain until then.
func (w *writer) addSetupLink(c AddSetupLink) Result {
	expiresAt := cmp.Or(c.ExpiresAt, w.time+DefaultSetupLinkTTL)
	e := w.editDomain(c.Domain, func(_, d *Domain) Result {
		switch {
		case d.State == DomainDeleting:
			return rejected(domainConflict(d.ID, "domain",
				"%s is scheduled for deletion, so it cannot get a setup link: restore it first",
				apply.QuoteName(d.Name)))
		case expiresAt <= w.time || expiresAt > w.time+MaxSetupLinkTTL+setupLinkMaxClockSkew:
			return rejected(apply.Invalid("expires_at",
				"a setup link must expire in the future, and within %d days", MaxSetupLinkTTL/(24*3600)))
		case d.State != DomainPending:
			return resultUnchanged
		}
		d.linksExpireAt = max(d.linksExpireAt, expiresAt)
		d.expireAfter(d.DeleteAt)
		return resultChanged
	})
	if e.Rejection == nil {
		w.auditDomain(api.ObjectSetupLink, e.next, nil, apply.Fields{"expires_at": apply.FormatTime(expiresAt)})
		e.Changed = true
	}
	return e.Result
}

// SetupLinkEnd returns when a link to the setup page of d that expires at the given Unix time stops
// working. That is earlier if d is deleted first.
func (d *Domain) SetupLinkEnd(expiresAt int64) int64 {
	return min(expiresAt, cmp.Or(d.DeleteAt, expiresAt))
}

// setupLinkMaxClockSkew is the difference between two nodes' clocks that is tolerated in a setup
// link's expiry, in seconds.
const setupLinkMaxClockSkew = 3600

// ChangeMode is the command that switches a domain between delegation and CNAME mode. It is
// rejected once the domain has been verified.
type ChangeMode struct {
	Domain ID        `cbor:"1,keyasint"`
	Mode   zone.Mode `cbor:"2,keyasint"`
}

func (ChangeMode) Code() apply.Code { return 43 }

// changeMode switches an unverified domain between delegation and CNAME mode. Almost every field
// depends on the mode, so the domain is created again with the same ID.
func (w *writer) changeMode(c ChangeMode) Result {
	old, r := w.requireDomain(c.Domain)
	if r != nil {
		return rejected(r)
	}
	if old.Mode == c.Mode {
		return Result{ID: c.Domain}
	}
	if r := checkModeChange(old); r != nil {
		return rejected(r)
	}
	hosts := w.chosenHostLabels(old)
	name := old.Name
	if from := platform.FromDomainOfDelegation(name); c.Mode == zone.ModeCNAME {
		name = from
	} else if from != name && cmp.Or(hosts.Bounce, hosts.Tracking) != "" {
		return rejected(domainConflict(old.ID, "mode",
			"%s cannot be delegated, because a change back would move its chosen hosts to %s: add a separate domain",
			apply.QuoteName(name), apply.QuoteName(from)))
	}
	name, r = platform.DomainToSetUpFor(name, old.RegisteredDomain, c.Mode)
	if r != nil {
		return rejected(r)
	}
	w.unregisterDomain(old)
	isOutOfReach := func(from dnsdata.Name) bool { return !mayListFromName(name, old.RegisteredDomain, from) }
	add := AddDomain{
		ID: old.ID, Name: name, Mode: c.Mode, Tenant: old.Tenant, Pool: old.Pool, DMARC: old.DMARC,
		RegisteredDomain:    old.RegisteredDomain,
		PurchasedDomain:     old.PurchasedDomain,
		AllowApexDelegation: old.AllowApexDelegation,
		Imported:            old.Imported,
		FromNames:           slices.DeleteFunc(slices.Clone(old.FromNames), isOutOfReach),
	}
	if c.Mode == zone.ModeCNAME {
		add.CustomerNames = hosts
	}
	d, r := w.newDomain(add)
	if r == nil {
		if c.Mode == zone.ModeDelegated {
			d.CustomerNames = hosts
		}
		d.isUnused = old.isUnused
		d.hosts = cmp.Or(old.hosts, d.hosts)
		d.CreatedAt = old.CreatedAt
		d.linksExpireAt = old.linksExpireAt
		if d.State == DomainPending {
			d.DeleteAt = old.DeleteAt
		}
		d.OldLinksEnded = old.OldLinksEnded
		d.Serial = max(d.Serial, old.Serial+1)
		d.ScopeLimitLabelCount = min(old.ScopeLimitLabelCount, uint8(d.Name.NumLabels())) // it may be shorter now
		r = w.insertDomain(d, add)
	}
	if r != nil {
		return rejected(r)
	}
	w.healthChanges = append([]healthChange{{old, d}}, w.healthChanges...)
	w.emitDomainUpdated(old, d)
	return Result{ID: c.Domain, Changed: true}
}

// chosenHostLabels returns the labels of the hosts of d that are not the default ones.
func (st State) chosenHostLabels(d *Domain) (chosen CustomerNames) {
	defaults := st.defaultHostLabels(d)
	if label := d.CustomerNames.Bounce; label != defaults.Bounce {
		chosen.Bounce = label
	}
	if label := d.CustomerNames.Tracking; label != defaults.Tracking {
		chosen.Tracking = label
	}
	return chosen
}

// checkModeChange rejects recreating d if it has been verified, or if it has bound names or
// extra records that would be lost.
func checkModeChange(d *Domain) *apply.Rejection {
	switch {
	case d.State != DomainPending || !d.IsClaim() || d.hasSigned():
		return domainConflict(d.ID, "mode",
			"the mode of %s cannot be changed, because it has been verified: add a separate domain in the other mode",
			apply.QuoteName(d.Name))
	case len(d.adminBoundTargets()) > 0:
		return domainConflict(d.ID, "mode",
			"the mode of %s cannot be changed, because it has custom CNAME targets", apply.QuoteName(d.Name))
	case len(d.Records) > 0:
		return domainConflict(d.ID, "mode",
			"%s has custom records, which only a delegated domain can have: delete them first", apply.QuoteName(d.Name))
	}
	return nil
}

// CheckNestingInMode calls [State.CheckNesting] for the domain into which a [ChangeMode] turns d.
func (st State) CheckNestingInMode(d *Domain, mode zone.Mode) *apply.Rejection {
	name, r := platform.DomainToSetUpFor(d.Name, d.RegisteredDomain, mode)
	if r != nil {
		return r
	}
	return st.CheckNesting(d.Tenant, name, mode)
}

// AvailableModes returns the modes that a customer can choose for d, including its current one.
func (st State) AvailableModes(d *Domain) []zone.Mode {
	modes := make([]zone.Mode, 0, 2)
	for _, mode := range [...]zone.Mode{zone.ModeDelegated, zone.ModeCNAME} {
		change := Entry{ActorKind: ActorSetupLink, Command: ChangeMode{d.ID, mode}}
		_, results, _ := st.Apply(st.Index()+1, []Entry{change})
		if mode == d.Mode || results[0].Rejection == nil && st.CheckNestingInMode(d, mode) == nil {
			modes = append(modes, mode)
		}
	}
	return modes
}
