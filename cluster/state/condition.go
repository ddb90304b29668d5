package state

import (
	"authd/cluster/state/apply"
	"authd/zone"
)

// Condition is what the object that a command changes must be like for the command to be
// done: If-Match and If-None-Match (RFC 9110 section 13.1). Apply decides it, because only
// there do writes that race have an order. The zero value demands nothing.
type Condition struct {
	_ struct{} `cbor:",toarray"`
	// Exists: the object is there.
	Exists bool
	// Absent: the object is not there.
	Absent bool
	// Tags, where there are any, has the object's tag.
	ETags []apply.ETag
}

// MaxTags is how many tags one condition names.
const MaxETags = 16

func (c Condition) isSet() bool { return c.Exists || c.Absent || len(c.ETags) > 0 }

// IfField and IfNoneField are what a refusal names whose condition does not hold.
const (
	IfMatchField     = "If-Match"
	IfNoneMatchField = "If-None-Match"
)

// meets refuses a command whose condition does not hold. An object that is not there is
// left to the command, where the command refuses that itself.
func (t *tables) checkCondition(c Condition, info *commandInfo, cmd Command) *apply.Rejection {
	if !c.isSet() {
		return nil
	}
	if info.etag == nil {
		return apply.Invalid(IfMatchField, "no condition is taken with this request: send it without")
	}
	current := info.etag(t, cmd)
	switch {
	case current != 0 && c.Absent:
		return apply.Stale(IfNoneMatchField, "it already exists: read it, then change it")
	case current == 0 && (c.Exists || len(c.ETags) > 0) && info.createsObject:
		return apply.Stale(IfMatchField, "it does not exist, or was removed: read the current state")
	case current == 0 || len(c.ETags) == 0:
		return nil
	}
	for _, etag := range c.ETags {
		if etag == current {
			return nil
		}
	}
	return apply.Stale(IfMatchField, "somebody else has changed it since you read it: read it again, and repeat your change")
}

// tagAfter is the tag of the object after a command; 0 if the object is gone, or the command has
// none. With it, the caller can make the next change only if nobody else changed the object in
// between.
func (t *tables) etagAfter(info *commandInfo, c Command) apply.ETag {
	if c, ok := c.(SetRecords); ok && c.Replace == ReplaceSameType && len(c.Sets) == 1 { // the commonest: the records are at hand
		return apply.RRsetETag(c.Sets, c.Sets[0].Owner, c.Sets[0].Type)
	}
	if info.etag == nil {
		return 0
	}
	return info.etag(t, c)
}

// recordsOf are the records that somebody added to a platform zone, or to a domain where
// the apex is empty.
func (t *tables) extraRecords(apex zone.Name, id ID) []zone.RRset {
	if apex == "" {
		if d, ok := t.find(id); ok {
			return d.Records
		}
		return nil
	}
	if p, ok := t.platformConfig.ZoneByApex(apex); ok {
		return p.Records
	}
	return nil
}

// tagOfRecords is of the records that a command names, as they are; 0: it names several.
func (t *tables) recordsETag(c SetRecords) apply.ETag {
	if c.Replace > ReplaceAllTypes || len(c.Sets) != 1 {
		return 0
	}
	return apply.RRsetETag(t.extraRecords(c.Apex, c.Domain), c.Sets[0].Owner, c.Sets[0].Type)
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
	if d, ok := t.find(id); ok {
		return d.ETag()
	}
	return 0
}

// Tag is of what PATCH /v1/domains/{domain} sets.
func (d *Domain) ETag() apply.ETag {
	return apply.NewETag(apply.HashObject(apply.SeedETag, PatchDomain{ID: d.ID, Pool: &d.Pool, Labels: &d.Labels, DMARC: &d.DMARC, SigningScope: new(d.scopeLimit()), Names: &d.Names}))
}
