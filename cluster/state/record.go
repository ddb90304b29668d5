package state

import (
	"fmt"

	"authd/cluster/state/apply"
	"authd/cluster/state/platform"
	"authd/zone"
)

// record is how the machine holds a domain: two pointer-free blocks, so that a
// million domains cost the collector little. Domain is made from it on demand.
type record struct {
	// meta begins with the ID's 16 bytes, and has all of the domain but its branch: see Domain.fields. Equal domains
	// have equal bytes.
	meta   string
	branch zone.Answers
}

func recordOf(d *Domain) record {
	return record{string(d.appendTo(make([]byte, 0, usualMeta+apply.TotalRRsetSize(d.Records)))), d.Answers} // one block for both
}

// unusual is how many bytes a domain takes past usualDomain.
func (r record) unusual() int { return max(0, len(r.meta)+len(r.branch)-usualDomain) }

// roomIn says whether a tenant's own token may make of a domain what it is in d. What is
// counted is what nodes hold, not what was written: one record of a name with a hundred
// labels makes a hundred names.
func (w *writer) roomIn(d *Domain) *apply.Rejection {
	of, ok := w.accounts.Tenant(d.Tenant)
	if !ok || w.accounts.TenantOfToken(w.entry.Actor) == "" {
		return nil
	}
	was, _ := w.domains.Get(d.ID.key())
	more := recordOf(d).unusual() - was.unusual()
	if more <= 0 || of.ExcessBytes+more <= of.ByteLimit() {
		return nil
	}
	return apply.Conflict("tenant", "the domains of tenant %s would take %d bytes past %d each, at most %d with its own tokens: remove records, labels or names to sign for, or ask the operator to raise the limit",
		apply.Quote(of.ID), of.ExcessBytes+more, usualDomain, of.ByteLimit())
}

// recordVersion is the newest form of a domain's record. Another form gets another version, and a storage version
// (see StorageVersion).
const recordVersion = 1

// version is the oldest form that has all of the domain. So records that an older program wrote stay as they are, byte
// for byte.
func (d *Domain) version() byte {
	return 1
}

// appendTo writes what record.meta has.
func (d *Domain) appendTo(b []byte) []byte {
	c := codec{b: append(b, d.ID[:]...), id: d.ID.text()}
	d.fields(&c)
	return c.b
}

// decode reads what appendTo wrote into a domain that has nothing yet. Its texts alias meta.
func (d *Domain) decode(meta string, t *tables) error {
	if len(meta) < len(d.ID) {
		return apply.ErrCorrupt
	}
	copy(d.ID[:], meta)
	c := codec{reads: true, s: meta[len(d.ID):], id: d.ID.text(), tables: t}
	d.fields(&c)
	if c.s != "" {
		c.fail()
	}
	if c.err != nil {
		return fmt.Errorf("reading domain %s: %w", d.ID, c.err)
	}
	return nil
}

// fields is the list of what a record has behind the ID, in order. A codec writes the fields, or reads them.
func (d *Domain) fields(c *codec) {
	d.head(c)
	d.life(c)
	if d.DeletingSince != 0 {
		c.text(&d.DeletedBy)
	}
	c.byte((*byte)(&d.Priority))
	c.time(&d.SelectorCacheExpiry)
	if c.time(&d.PoolChangedAt); d.PoolChangedAt != 0 {
		parts := sized(c, &d.FormerPoolRotations)
		for i := range parts {
			c.uint32(&parts[i])
		}
	}
	former := sized(c, &d.FormerPools)
	for i := range former {
		c.text(&former[i].ID)
		c.time(&former[i].Until)
	}
	c.labels(&d.Labels)
	algorithms := sized(c, &d.Algorithms)
	for i := range algorithms {
		c.byte((*byte)(&algorithms[i]))
	}
	d.names(c)
	c.rrsets(&d.Records)
	d.atVendors(c)
	c.flag(&d.Misconfigured)
	d.mail(c)
	c.time(&d.LinkRequestedAt)
	c.time(&d.RecordRequestedAt)
	c.uint32(&d.AggressiveNSECTTL)
	c.time(&d.exposureRank)
}

// head has what is often read alone: the rest takes longer, the more records a domain has.
func (d *Domain) head(c *codec) {
	c.version = d.version()
	if c.byte(&c.version); (c.version == 0 || c.version > recordVersion) && c.err == nil {
		c.err = otherRelease("version %d, and this program reads %d", c.version, recordVersion)
		c.s = ""
		return
	}
	c.byte((*byte)(&d.Mode))
	c.byte((*byte)(&d.State))
	c.flag(&d.OverrideSuffixCheck)
	c.text((*string)(&d.Name))
	for _, end := range [...]*zone.Name{&d.RegisteredDomain, &d.PaidDomain} { // both are ends of the name
		size := uint32(len(*end))
		if c.uint32(&size); int(size) > len(d.Name) {
			c.fail()
			return
		}
		*end = d.Name[len(d.Name)-int(size):]
	}
	c.text(&d.Tenant)
	c.text(&d.Pool)
	c.text(&d.SendingTenant)
}

// life has what DNS checks saw, and when things happened.
func (d *Domain) life(c *codec) {
	c.text(&d.DMARC)
	d.seen(c)
	c.uint32(&d.Serial)
	c.uint32(&d.LinkGeneration)
	c.time(&d.CreatedAt)
	c.time(&d.VerifiedAt)
	c.time(&d.DeletingSince)
	c.time(&d.DeleteAt)
	c.time(&d.DueAt)
}

// names has the names in platform zones, and in mode cname those in the customer's.
func (d *Domain) names(c *codec) {
	servers := sized(c, &d.Servers)
	for i := range servers {
		s := &servers[i]
		c.uint32(&s.Platform)
		if c.text(&s.Server); c.reads {
			s.Name = c.generated(s.Platform, s.Server)
		}
	}
	targets := sized(c, &d.Targets.Keys)
	for i := range targets {
		c.target(&targets[i], d.slotLabel(i), platform.LabelDKIM)
	}
	if d.Mode == zone.ModeCNAME {
		selectors := sized(c, &d.Names.DKIM)
		for i := range selectors {
			c.text(&selectors[i])
		}
		c.text(&d.Names.Bounce)
		c.text(&d.Names.Tracking)
	}
	c.target(&d.Targets.Bounce, platform.LabelBounce)
	c.target(&d.Targets.Tracking, platform.LabelTracking)
	c.target(&d.Targets.DMARC, platform.LabelDMARC)
}

// head reads only the first fields of a domain.
func (r record) head() (d Domain) {
	copy(d.ID[:], r.meta)
	c := reading(r.meta[len(d.ID):])
	d.head(&c)
	return d
}

// provenAt is Domain.ProvenAt.
func (r record) provenAt() int64 {
	var d Domain
	c := reading(r.meta[len(d.ID):])
	d.head(&c)
	d.life(&c)
	return d.VerifiedAt
}

// Flags of a record in the customer's DNS, above the two bits of its status.
const (
	seenStatus = 1<<2 - 1
	seenProves = 1 << 2
	seenPasted = 1 << 3
	seenAtOnce = 1 << 4 // with the times of the record before it
	seenPartly = 1 << 5
)

// seen takes a byte for each record of a customer who added all of them at once.
func (d *Domain) seen(c *codec) {
	c.byte(&d.ScopeLabels)
	c.byte(&d.ScopeLimitLabels)
	c.byte(&d.ZoneLabels)
	c.time(&d.UnreachableSince)
	n := byte(len(d.Observed))
	if c.byte(&n); c.reads && n > 0 && int(n) <= len(c.s) { // the check of the whole record finds a damaged one
		d.Observed = make([]ObservedRecord, n)
	}
	var before ObservedRecord
	for i := range d.Observed {
		s := &d.Observed[i]
		flags := s.flags(before)
		if c.byte(&flags); c.reads {
			s.Status, s.ProvesOwnership, s.Partial = RecordStatus(flags&seenStatus), flags&seenProves != 0, flags&seenPartly != 0
			s.Since, s.CacheExpiry, s.CacheTTL = before.Since, before.CacheExpiry, before.CacheTTL
		}
		if flags&seenAtOnce == 0 {
			c.time(&s.Since)
			c.time(&s.CacheExpiry)
			c.uint32(&s.CacheTTL)
		}
		if flags&seenPasted != 0 {
			c.uint32(&s.TXTKeyID)
			c.uint32(&s.TXTKeyChecksum)
		}
		before = *s
	}
}

func (s *ObservedRecord) flags(before ObservedRecord) byte {
	flags := byte(s.Status)
	if s.ProvesOwnership {
		flags |= seenProves
	}
	if s.Partial {
		flags |= seenPartly
	}
	if s.TXTKeyID != 0 || s.TXTKeyChecksum != 0 {
		flags |= seenPasted
	}
	if s.Since == before.Since && s.CacheExpiry == before.CacheExpiry && s.CacheTTL == before.CacheTTL {
		flags |= seenAtOnce
	}
	return flags
}

// Forms of a target.
const (
	targetNone      = 0
	targetGenerated = 1 // follows from the ID: only the platform's number is kept
	targetBound     = 2
)

// target is a name in a platform zone. labels are those that it has there if it follows from the ID; none: it does not.
func (c *codec) target(t *zone.Target, labels ...string) {
	form := byte(targetNone)
	switch {
	case c.reads || t.Name == "":
	case c.id.isIn(*t, labels...):
		form = targetGenerated
	default:
		form = targetBound
	}
	if c.byte(&form); form == targetNone {
		return
	}
	c.uint32(&t.Platform)
	switch {
	case form == targetBound:
		c.text((*string)(&t.Name))
	case form != targetGenerated:
		c.fail()
	case c.reads:
		t.Name = c.generated(t.Platform, labels...)
	}
}

// generated is the name in a platform zone that follows from the ID.
func (c *codec) generated(platform uint32, labels ...string) zone.Name {
	p, ok := c.tables.zones.ZoneByNumber(platform)
	if !ok || len(labels) == 0 || labels[0] == "" {
		c.fail()
		return ""
	}
	n, err := c.id.name(p.Apex, labels...)
	if err != nil {
		c.fail()
	}
	return n
}

// idLabel is an ID as it is in names.
type idLabel [IDLength]byte

func (id ID) text() (label idLabel) {
	idText.Encode(label[:], id[:])
	return label
}

// name puts the ID between the labels that isIn looks for: k1.T.dkim.P, T.bounce.P.
func (t *idLabel) name(apex zone.Name, labels ...string) (zone.Name, error) {
	var room [3]string
	last := len(labels) - 1
	return apex.Child(append(append(append(room[:0], labels[:last]...), string(t[:])), labels[last])...)
}

// isIn says whether a target is the one that follows from the ID: its name begins
// with the labels that name puts in front of an apex.
func (t *idLabel) isIn(target zone.Target, labels ...string) bool {
	if target.Name == "" || len(labels) == 0 || labels[0] == "" {
		return false
	}
	n := target.Name
	for i, l := range labels {
		if i == len(labels)-1 {
			if n.FirstLabel() != string(t[:]) {
				return false
			}
			n = n.Parent()
		}
		if n.FirstLabel() != l {
			return false
		}
		n = n.Parent()
	}
	return true
}
