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
	Tags []apply.Tag
}

// MaxTags is how many tags one condition names.
const MaxTags = 16

func (c Condition) asked() bool { return c.Exists || c.Absent || len(c.Tags) > 0 }

// IfField and IfNoneField are what a refusal names whose condition does not hold.
const (
	IfField     = "If-Match"
	IfNoneField = "If-None-Match"
)

// meets refuses a command whose condition does not hold. An object that is not there is
// left to the command, where the command refuses that itself.
func (t *tables) meets(c Condition, kind *command, of Command) *apply.Refusal {
	if !c.asked() {
		return nil
	}
	if kind.tag == nil {
		return apply.Invalid(IfField, "no condition is taken with this request: send it without")
	}
	now := kind.tag(t, of)
	switch {
	case now != 0 && c.Absent:
		return apply.Stale(IfNoneField, "it already exists: read it, then change it")
	case now == 0 && (c.Exists || len(c.Tags) > 0) && kind.creates:
		return apply.Stale(IfField, "it does not exist, or was removed: read the current state")
	case now == 0 || len(c.Tags) == 0:
		return nil
	}
	for _, tag := range c.Tags {
		if tag == now {
			return nil
		}
	}
	return apply.Stale(IfField, "somebody else has changed it since you read it: read it again, and repeat your change")
}

// tagAfter is the tag of the object after a command; 0 if the object is gone, or the command has
// none. With it, the caller can make the next change only if nobody else changed the object in
// between.
func (t *tables) tagAfter(kind *command, c Command) apply.Tag {
	if c, ok := c.(SetRecords); ok && c.Replace == SameType && len(c.Sets) == 1 { // the commonest: the records are at hand
		return apply.TagOfRecords(c.Sets, c.Sets[0].Owner, c.Sets[0].Type)
	}
	if kind.tag == nil {
		return 0
	}
	return kind.tag(t, c)
}

// recordsOf are the records that somebody added to a platform zone, or to a domain where
// the apex is empty.
func (t *tables) recordsOf(apex zone.Name, id ID) []zone.RRset {
	if apex == "" {
		if d, ok := t.find(id); ok {
			return d.Records
		}
		return nil
	}
	if p, ok := t.zones.Platform(apex); ok {
		return p.Records
	}
	return nil
}

// tagOfRecords is of the records that a command names, as they are; 0: it names several.
func (t *tables) tagOfRecords(c SetRecords) apply.Tag {
	if c.Replace > AllOfName || len(c.Sets) != 1 {
		return 0
	}
	return apply.TagOfRecords(t.recordsOf(c.Apex, c.Domain), c.Sets[0].Owner, c.Sets[0].Type)
}

func (t *tables) tagOfPool(id string) apply.Tag {
	if p, ok := t.zones.Pool(id); ok {
		return p.Tag()
	}
	return 0
}

func (t *tables) tagOfPlatform(apex zone.Name) apply.Tag {
	if p, ok := t.zones.Platform(apex); ok {
		return p.Tag()
	}
	return 0
}

func (t *tables) tagOfServer(label string) apply.Tag {
	if s, ok := t.zones.NameServer(label); ok {
		return s.Tag()
	}
	return 0
}

func (t *tables) tagOfSecondary(name string) apply.Tag {
	if s, ok := t.zones.Secondary(name); ok {
		return s.Tag()
	}
	return 0
}

func (t *tables) tagOfTenant(id string) apply.Tag {
	if n, ok := t.accounts.Tenant(id); ok {
		return n.Tag()
	}
	return 0
}

func (t *tables) tagOfDomain(id ID) apply.Tag {
	if d, ok := t.find(id); ok {
		return d.Tag()
	}
	return 0
}

// Tag is of what PATCH /v1/domains/{domain} sets.
func (d *Domain) Tag() apply.Tag {
	return apply.Tagged(apply.HashOfObject(apply.SumTag, PatchDomain{ID: d.ID, Pool: &d.Pool, Labels: &d.Labels, DMARC: &d.DMARC, SignsUpTo: new(d.limit()), Names: &d.Names}))
}
