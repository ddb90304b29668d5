package state

import (
	"slices"

	"authd/state/apply"
	"authd/zone/dnsdata"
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

// checkPrecondition rejects the current command if its precondition does not hold. If the object is
// missing and the command cannot create it, the command is left to reject that itself.
func (w *writer) checkPrecondition() *apply.Rejection {
	c := w.entry.Precondition
	if !c.isSet() {
		return nil
	}
	if w.target.etag == nil {
		return apply.Invalid(IfMatchField, "this operation does not support conditional requests: omit the header")
	}
	current := w.target.etag(w.State)
	switch {
	case current != 0 && c.Absent:
		return apply.Stale(IfNoneMatchField, "the resource already exists: get it, then update it")
	case current == 0 && (c.Exists || len(c.ETags) > 0) && w.target.creates:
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
	if etag := commandsByCode[c.Code()].target(c).etag; etag != nil {
		return etag(st)
	}
	return 0
}

// The following functions provide the etag of a [target].

func settingsETag(st State) apply.ETag { return st.Settings().ETag() }

func zoneETag(apex dnsdata.Name) func(State) apply.ETag {
	return func(st State) apply.ETag { return etagOf(st.PlatformConfig().ZoneByApex(apex)) }
}

func nameServerETag(label string) func(State) apply.ETag {
	return func(st State) apply.ETag { return etagOf(st.PlatformConfig().NameServer(label)) }
}

func secondaryETag(name string) func(State) apply.ETag {
	return func(st State) apply.ETag { return etagOf(st.PlatformConfig().Secondary(name)) }
}

func poolETag(id string) func(State) apply.ETag {
	return func(st State) apply.ETag { return etagOf(st.PlatformConfig().Pool(id)) }
}

func tenantETag(id string) func(State) apply.ETag {
	return func(st State) apply.ETag { return etagOf(st.Accounts().Tenant(id)) }
}

func domainETag(id ID) func(State) apply.ETag {
	return func(st State) apply.ETag { return etagOf(st.Domain(id)) }
}

func etagOf(object interface{ ETag() apply.ETag }, exists bool) apply.ETag {
	if !exists {
		return 0
	}
	return object.ETag()
}

// extraRecords returns the operator's records in the platform zone apex or, if apex is empty, the
// extra records of the domain id.
func (st State) extraRecords(apex dnsdata.Name, id ID) []dnsdata.RRset {
	if apex == "" {
		if d, ok := st.Domain(id); ok {
			return d.Records
		}
		return nil
	}
	if p, ok := st.platformConfig.ZoneByApex(apex); ok {
		return p.Records
	}
	return nil
}

// ETag returns the ETag of d. It covers all that an edit can set, including the extra records,
// because deleting the domain removes them too.
func (d *Domain) ETag() apply.ETag {
	return apply.HashETag([]any{
		d.ID, d.Name, d.Mode, d.Tenant, d.Pool, d.DMARC, d.ScopeLimitLabelCount, d.FromNames,
		d.CustomerNames.Bounce, d.CustomerNames.Tracking, d.Records, d.DeletingSince,
	})
}
