package state

import (
	"slices"

	"authd/cluster/state/accounts"
	"authd/cluster/state/apply"
	"authd/cluster/state/platform"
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

func (p Precondition) isSet() bool { return p.Exists || p.Absent || len(p.ETags) > 0 || p.Base != nil }

// These are the values of [apply.Rejection.Field] for a failed Precondition.
const (
	IfMatchField     = "If-Match"
	IfNoneMatchField = "If-None-Match"
	BaseField        = "base"
)

// checkPrecondition rejects cmd if c does not hold. If the object is missing and the command cannot
// create it, the command is left to reject that itself.
func (t *tables) checkPrecondition(c Precondition, cmd Command) *apply.Rejection {
	if !c.isSet() {
		return nil
	}
	current, ok := t.etag(cmd)
	if !ok {
		return apply.Invalid(IfMatchField, "this operation does not support conditional requests: omit the header")
	}
	switch {
	case current != 0 && c.Absent:
		return apply.Stale(IfNoneMatchField, "the resource already exists: get it, then update it")
	case current == 0 && (c.Exists || len(c.ETags) > 0) && createsObject(cmd):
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
	tag, _ := st.tables().etag(c)
	return tag
}

// etag is like [State.ETag], and also reports whether c accepts a Precondition.
func (t *tables) etag(c Command) (tag apply.ETag, isConditional bool) {
	var object interface{ ETag() apply.ETag }
	var exists bool
	switch c := c.(type) {
	case platform.PutZone:
		object, exists = t.platformConfig.ZoneByApex(c.Apex)
	case platform.RemoveZone:
		object, exists = t.platformConfig.ZoneByApex(c.Apex)
	case platform.PutNameServer:
		object, exists = t.platformConfig.NameServer(c.Label)
	case platform.RemoveNameServer:
		object, exists = t.platformConfig.NameServer(c.Label)
	case platform.PutSecondary:
		object, exists = t.platformConfig.Secondary(c.Name)
	case platform.RemoveSecondary:
		object, exists = t.platformConfig.Secondary(c.Name)
	case platform.RecordSecondaryStatus:
		object, exists = t.platformConfig.Secondary(c.Name)
	case platform.PutPool:
		object, exists = t.platformConfig.Pool(c.ID)
	case platform.RemovePool:
		object, exists = t.platformConfig.Pool(c.ID)
	case accounts.PatchTenant:
		object, exists = t.accounts.Tenant(c.ID)
	case accounts.DeleteTenant:
		object, exists = t.accounts.Tenant(c.ID)
	case PatchDomain:
		object, exists = t.findDomain(c.ID)
	case SetFromNames:
		object, exists = t.findDomain(c.ID)
	case TransferDomain:
		object, exists = t.findDomain(c.ID)
	case DeleteDomain:
		object, exists = t.findDomain(c.ID)
	case SetSettings:
		tag = t.settings().ETag()
	case SetRecords:
		if len(c.RRsets) == 1 {
			tag = apply.RRsetETag(t.extraRecords(c.PlatformApex, c.Domain), c.RRsets[0].Owner, c.RRsets[0].Type)
		}
	default:
		return 0, false
	}
	if exists {
		tag = object.ETag()
	}
	return tag, true
}

// createsObject reports whether c adds its object if that is missing.
func createsObject(c Command) bool {
	switch c.(type) {
	case platform.PutZone, platform.PutNameServer, platform.PutSecondary, platform.PutPool, SetRecords:
		return true
	}
	return false
}

// etagAfterCommand returns the ETag of the object that c has just changed, which the client can use
// as the precondition of its next write. It returns 0 if the object no longer exists or has no
// ETag.
func (t *tables) etagAfterCommand(c Command) apply.ETag {
	if c, ok := c.(SetRecords); ok && c.Replace == ReplaceSameType && len(c.RRsets) == 1 {
		// In the most common case, the command itself holds the new records.
		return apply.RRsetETag(c.RRsets, c.RRsets[0].Owner, c.RRsets[0].Type)
	}
	return t.state().ETag(c)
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

// ETag returns the ETag of d, which covers its tenant, its settings and its From names.
func (d *Domain) ETag() apply.ETag {
	writable := []any{d.ID, d.Tenant, d.Pool, d.DMARC, d.ScopeLimitLabelCount, d.FromNames}
	return apply.NewETag(apply.HashObject(apply.SeedETag, writable))
}
