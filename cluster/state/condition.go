package state

import (
	"slices"

	"authd/cluster/state/apply"
	"authd/zone"
)

// A Precondition is a precondition on the object that a command changes, as in If-Match and
// If-None-Match (RFC 9110, section 13.1). It is evaluated when the command is applied, because
// concurrent writes are ordered only there. The zero Precondition always holds.
type Precondition struct {
	_ struct{} `cbor:",toarray"`
	// Exists requires the object to exist.
	Exists bool
	// Absent requires the object not to exist.
	Absent bool
	// ETags, if not empty, must contain the object's current ETag.
	ETags []apply.ETag
	// Base, if not nil, is the ETag of the version from which the command was built, or 0 if the
	// object did not exist. On a node that lags, it is older than the version that the client read.
	Base *apply.ETag
}

// MaxPreconditionETags is the maximum number of ETags in a Precondition.
const MaxPreconditionETags = 16

func (c Precondition) isSet() bool { return c.Exists || c.Absent || len(c.ETags) > 0 || c.Base != nil }

// These are the values of [apply.Rejection.Field] for a failed Precondition.
const (
	IfMatchField     = "If-Match"
	IfNoneMatchField = "If-None-Match"
	BaseField        = "base"
)

// checkPrecondition rejects cmd if c does not hold. If the object is missing and the command cannot
// create it, the command is left to reject that itself.
func (t *tables) checkPrecondition(c Precondition, info *commandInfo, cmd Command) *apply.Rejection {
	if !c.isSet() {
		return nil
	}
	if info.currentETag == nil {
		return apply.Invalid(IfMatchField, "this operation does not support conditional requests: omit the header")
	}
	current := info.currentETag(t, cmd)
	switch {
	case current != 0 && c.Absent:
		return apply.Stale(IfNoneMatchField, "the resource already exists: get it, then update it")
	case current == 0 && (c.Exists || len(c.ETags) > 0) && info.createsObject:
		return apply.Stale(IfMatchField, "the resource does not exist or has been deleted")
	case current != 0 && len(c.ETags) > 0 && !slices.Contains(c.ETags, current):
		return apply.Stale(IfMatchField, "the resource has changed since you read it: read it again and retry")
	case c.Base != nil && *c.Base != current:
		return apply.Stale(BaseField, "the resource has changed since the node read it")
	}
	return nil
}

// ETag returns the ETag of the object that c changes, or 0 if it does not exist or has no ETag.
func (st State) ETag(c Command) apply.ETag {
	info, ok := lookupCommand(c.Code())
	if !ok || info.currentETag == nil {
		return 0
	}
	return info.currentETag(st.tables(), c)
}

// SettingsETag returns the ETag of the settings.
func (st State) SettingsETag() apply.ETag {
	return apply.NewETag(apply.HashObject(apply.SeedETag, st.Settings()))
}

// etagAfterCommand returns the ETag of the object that c has just changed, which the client can use
// as the precondition of its next write. It returns 0 if the object no longer exists or has no
// ETag.
func (t *tables) etagAfterCommand(info *commandInfo, c Command) apply.ETag {
	if c, ok := c.(SetRecords); ok && c.Replace == ReplaceSameType && len(c.RRsets) == 1 {
		// In the most common case, the command itself holds the new records.
		return apply.RRsetETag(c.RRsets, c.RRsets[0].Owner, c.RRsets[0].Type)
	}
	if info.currentETag == nil {
		return 0
	}
	return info.currentETag(t, c)
}

// extraRecords returns the operator's records in the platform zone apex or, if apex is empty, the
// extra records of the domain id.
func (t *tables) extraRecords(apex zone.Name, id ID) []zone.RRset {
	if apex == "" {
		if d, ok := t.findDomain(id); ok {
			return d.Records
		}
		return nil
	}
	if p, ok := t.platformConfig.ZoneByApex(apex); ok {
		return p.Records
	}
	return nil
}

// recordsETag returns the current ETag of the RRset that c changes, or 0 unless c changes exactly
// one.
func (t *tables) recordsETag(c SetRecords) apply.ETag {
	if c.Replace > ReplaceAllTypes || len(c.RRsets) != 1 {
		return 0
	}
	return apply.RRsetETag(t.extraRecords(c.PlatformApex, c.Domain), c.RRsets[0].Owner, c.RRsets[0].Type)
}

func (t *tables) poolETag(id string) apply.ETag {
	if p, ok := t.platformConfig.Pool(id); ok {
		return p.ETag()
	}
	return 0
}

func (t *tables) zoneETag(apex zone.Name) apply.ETag {
	if p, ok := t.platformConfig.ZoneByApex(apex); ok {
		return p.ETag()
	}
	return 0
}

func (t *tables) nameServerETag(label string) apply.ETag {
	if s, ok := t.platformConfig.NameServer(label); ok {
		return s.ETag()
	}
	return 0
}

func (t *tables) secondaryETag(name string) apply.ETag {
	if s, ok := t.platformConfig.Secondary(name); ok {
		return s.ETag()
	}
	return 0
}

func (t *tables) tenantETag(id string) apply.ETag {
	if tenant, ok := t.accounts.Tenant(id); ok {
		return tenant.ETag()
	}
	return 0
}

func (t *tables) domainETag(id ID) apply.ETag {
	if d, ok := t.findDomain(id); ok {
		return d.ETag()
	}
	return 0
}

// ETag returns the ETag of d, which covers what [PatchDomain] and [SetFromNames] can change.
func (d *Domain) ETag() apply.ETag {
	patch := PatchDomain{
		ID:           d.ID,
		Pool:         &d.Pool,
		DMARC:        &d.DMARC,
		SigningScope: new(d.signingScopeLimit()),
	}
	return apply.NewETag(apply.HashObject(apply.SeedETag, []any{patch, d.FromNames}))
}
