package state

import (
	"fmt"

	"authd/keys"
	"authd/state/apply"
	"authd/state/internal/codec"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// A storedDomain is the in-memory representation of a domain. It consists of two strings, so that a
// million domains cost the garbage collector little. A [Domain] is decoded from it on demand.
type storedDomain struct {
	// encodedFields is the 16-byte ID followed by all fields except the answers; see
	// [domainCodec.domain]. Equal domains have equal encodings.
	encodedFields string
	answers       zone.Answers
}

func encodeDomain(d *Domain) storedDomain {
	const typicalSize = 768 // so that the buffer rarely grows
	buf := make([]byte, 0, typicalSize+apply.TotalRRsetSize(d.Records))
	return storedDomain{string(d.appendTo(buf)), d.Answers}
}

// domainFormatVersion is the newest version of the encoding in storedDomain.encodedFields. A change
// to the format needs a new version, because backups have domains in the older ones. It is also a
// change to stored data; see [StorageVersion]. A domain that does not use the change must keep the
// former version, so that nodes of both releases encode it alike.
const domainFormatVersion = 4

// minDomainFormatVersion is the oldest version that data of [MinStorageVersion] can have.
const minDomainFormatVersion = 4

// appendTo appends the encoding of d that storedDomain.encodedFields holds.
func (d *Domain) appendTo(b []byte) []byte {
	c := domainCodec{Codec: codec.NewEncoder(append(b, d.ID[:]...)), domainIDLabel: d.ID.label()}
	c.domain(d)
	return c.Output()
}

// decodeInto decodes the output of appendTo into d, which must be zero. The strings in d alias meta.
func (st State) decodeInto(d *Domain, meta string) error {
	if len(meta) < len(d.ID) {
		return apply.ErrCorrupt
	}
	copy(d.ID[:], meta)
	c := domainCodec{Codec: codec.NewDecoder(meta[len(d.ID):]), domainIDLabel: d.ID.label(), st: st}
	c.domain(d)
	if c.Rest() != "" {
		c.Fail()
	}
	if c.Err() != nil {
		return fmt.Errorf("decode domain %s: %w", d.ID, c.Err())
	}
	return nil
}

// domain encodes or decodes all fields of d that follow the ID. It defines their order.
func (c *domainCodec) domain(d *Domain) {
	c.basicFields(d)
	c.lifecycle(d)
	if d.DeletingSince != 0 {
		c.String(&d.DeletedBy)
	}
	c.health(d)
	c.Time(&d.StolenKeyCachedUntil)
	c.keyTime(&d.PoolChangedAt)
	c.keys(d)
	c.dnsNames(d)
	c.rrsets(&d.Records)
	c.dmarcTotals(&d.DMARCTotals)
}

// health encodes or decodes the findings and problems of d, its From names, and its signing scope
// and zone apex, which are stored as numbers of labels.
func (c *domainCodec) health(d *Domain) {
	c.Byte(&d.SigningScopeLabelCount)
	c.Byte(&d.ScopeLimitLabelCount)
	c.Byte(&d.ZoneApexLabelCount)
	c.Uint32(&d.strictPolicies)
	names := codec.Slice(&c.Codec, &d.FromNames)
	for i := range names {
		// Most are suffixes of the domain's name, of which the number of labels is enough.
		var labels byte
		if !c.Decoding() && d.Name.In(names[i]) {
			labels = byte(names[i].NumLabels())
		}
		c.Byte(&labels)
		switch {
		case labels == 0:
			c.String((*string)(&names[i]))
		case !c.Decoding():
		case !d.Name.IsCanonical() || int(labels) > d.Name.NumLabels():
			c.Fail()
		default:
			names[i] = d.Name.Suffix(int(labels))
		}
	}
	d.health.Code(&c.Codec)
}

// keys encodes or decodes the rings of d, its requests and its due times.
func (c *domainCodec) keys(d *Domain) {
	for i := range codec.Slice(&c.Codec, &d.Rings) {
		r := &d.Rings[i]
		c.Byte((*byte)(&r.Algorithm))
		c.Flags(&r.Used, &r.Dropped)
		for j := range codec.Slice(&c.Codec, &r.Slots) {
			c.slot(d, &r.Slots[j])
		}
	}
	for i := range codec.Slice(&c.Codec, &d.requests) {
		q := &d.requests[i]
		for j := range q.rotation {
			c.Byte(&q.rotation[j])
		}
		c.keyTime(&q.before)
	}
	c.keyTime(&d.exposedSince)
	for q := range NumQueues {
		c.keyTime(&d.due[q])
	}
}

// slot encodes or decodes a slot of d. To save memory, it omits a public key that d.Answers already
// has as a DNS record. loadPublicKeys restores such keys after decoding.
func (c *domainCodec) slot(d *Domain, s *keys.Slot) {
	c.String(&s.Selector)
	c.Byte((*byte)(&s.Stage))
	isExtra := d.isExtraSlot(s.Selector)
	c.Flags(&isExtra, &s.Stolen, &s.Key.Imported)
	c.keyTime(&s.Since)
	c.keyTime(&s.FirstSigned)
	if s.Stage != keys.Empty {
		c.Bytes(&s.Key.SealedPrivateKey)
	}
	if isExtra {
		c.String(&s.Key.Payload)
	} else if c.Decoding() && d.Mode == zone.ModeCNAME {
		selectors := &d.CustomerNames.DKIMSelectors
		if *selectors == nil {
			*selectors = make([]string, 0, platform.DefaultSlotCount)
		}
		*selectors = append(*selectors, s.Selector)
	}
}

// loadPublicKeys completes the decoded keys of d with their records from d.Answers.
func (d *Domain) loadPublicKeys() {
	for s := range d.allSlots() {
		if s.Stage == keys.Empty {
			continue
		}
		if owner, ok := d.KeyRecordName(s.Selector); ok {
			s.Key.Payload, _ = d.Answers.LookupTXT(owner)
		}
	}
}

// validRings reports whether the decoded rings of d are well formed, and fit its targets.
func (d *Domain) validRings() bool {
	targets := len(d.Targets.Keys)
	ok := len(d.Rings) > 0 && targets == len(d.CustomerNames.DKIMSelectors) && targets%len(d.Rings) == 0
	for i := 0; ok && i < len(d.Rings); i++ {
		r := &d.Rings[i]
		ok = d.ring(r.Algorithm) == r && (r.Algorithm == keys.RSA || r.Algorithm == keys.Ed25519)
		slots, extra := platform.DefaultSlotCount, 0
		if d.Mode == zone.ModeCNAME {
			slots, extra = targets/len(d.Rings), 1
		}
		ok = ok && 2 <= slots && slots <= min(len(r.Slots), platform.DefaultSlotCount) && len(r.Slots) <= slots+extra
		for j, s := range r.Slots {
			ok = ok && s.Stage <= keys.Retired && (s.Stage != keys.Active || j == r.Active())
			ok = ok && keys.CheckSelector(s.Selector) == nil && d.isExtraSlot(s.Selector) == (j == slots)
		}
	}
	return ok
}

// basicFields encodes or decodes the mode, state, names, tenant and pool of d. They come first in
// the encoding, because they are often needed without the rest.
func (c *domainCodec) basicFields(d *Domain) {
	c.formatVersion = domainFormatVersion
	c.Byte(&c.formatVersion)
	if c.formatVersion < minDomainFormatVersion || c.formatVersion > domainFormatVersion {
		c.FailWith(incompatibleReleaseError("unsupported format version %d, want %d to %d",
			c.formatVersion, minDomainFormatVersion, domainFormatVersion))
		return
	}
	c.Byte((*byte)(&d.Mode))
	c.Byte((*byte)(&d.State))
	// The fourth flag is unused.
	c.Flags(&d.AllowApexDelegation, &d.wasVerified, &d.Imported, new(bool), &d.isUnused, &d.LinkVariant)
	c.String((*string)(&d.Name))
	for _, suffix := range [...]*dnsdata.Name{&d.RegisteredDomain, &d.PurchasedDomain} {
		// Both are suffixes of the name, so only their lengths are stored.
		size := uint32(len(*suffix))
		c.Uint32(&size)
		if int(size) > len(d.Name) {
			c.Fail()
			return
		}
		*suffix = d.Name[len(d.Name)-int(size):]
	}
	c.String(&d.Tenant)
	c.String(&d.Pool)
}

// lifecycle encodes or decodes the DMARC policy, counters and timestamps of d.
func (c *domainCodec) lifecycle(d *Domain) {
	c.String(&d.DMARC)
	c.Uint32(&d.Serial)
	c.Time(&d.CreatedAt)
	c.Time(&d.VerifiedAt)
	c.Time(&d.DeletingSince)
	c.Time(&d.DeleteAt)
	c.Time(&d.linksExpireAt)
}

// dnsNames encodes or decodes the names of d in the platform zones and, in CNAME mode, in the
// customer's zone.
func (c *domainCodec) dnsNames(d *Domain) {
	servers := codec.Slice(&c.Codec, &d.Servers)
	for i := range servers {
		s := &servers[i]
		c.Uint32(&s.Platform)
		c.String(&s.Server)
		if c.Decoding() {
			s.Name = c.generatedName(s.Platform, s.Server)
		}
	}
	targets := codec.Slice(&c.Codec, &d.Targets.Keys)
	for i := range targets {
		c.target(&targets[i], d.slotLabelAt(i), platform.DKIMSubtreeLabel)
	}
	c.String(&d.CustomerNames.Bounce)
	c.String(&d.CustomerNames.Tracking)
	for i := range d.hosts {
		h := &d.hosts[i]
		c.Byte((*byte)(&h.use))
		c.Flags(&h.isRenamed)
		if h.use > hostUsed {
			c.Fail()
		}
	}
	c.target(&d.Targets.Bounce, platform.BounceSubtreeLabel)
	c.target(&d.Targets.Tracking, platform.TrackingSubtreeLabel)
	c.target(&d.Targets.DMARC, platform.DMARCSubtreeLabel)
}

// decodeBasicFields decodes only the ID, mode, state, names, tenant and pool of the domain.
func (s storedDomain) decodeBasicFields() (d Domain) {
	copy(d.ID[:], s.encodedFields)
	c := domainCodec{Codec: codec.NewDecoder(s.encodedFields[len(d.ID):])}
	c.basicFields(&d)
	return d
}

// verifiedAt returns [Domain.VerifiedAt] without decoding the whole domain.
func (s storedDomain) verifiedAt() int64 {
	var d Domain
	c := domainCodec{Codec: codec.NewDecoder(s.encodedFields[len(d.ID):])}
	c.basicFields(&d)
	c.lifecycle(&d)
	return d.VerifiedAt
}

// These are the encodings of a target.
const (
	targetKindNone       = 0
	targetKindGenerated  = 1 // derived from the ID, so only the zone number is stored
	targetKindAdminBound = 2
)

// target encodes or decodes a name in a platform zone. A name that authd generated need not be
// stored, because it follows from the domain's ID and the given labels, such as "k1" and "dkim" for
// k1.ID.dkim.<apex>.
func (c *domainCodec) target(t *zone.Target, labels ...string) {
	format := byte(targetKindNone)
	switch {
	case c.Decoding() || t.Name == "":
	case c.domainIDLabel.isGenerated(*t, labels...):
		format = targetKindGenerated
	default:
		format = targetKindAdminBound
	}
	c.Byte(&format)
	if format == targetKindNone {
		return
	}
	c.Uint32(&t.Platform)
	switch {
	case format == targetKindAdminBound:
		c.String((*string)(&t.Name))
	case format != targetKindGenerated:
		c.Fail()
	case c.Decoding():
		t.Name = c.generatedName(t.Platform, labels...)
	}
}

// generatedName returns the name that is derived from the domain's ID and labels in the platform
// zone with the given number.
func (c *domainCodec) generatedName(platform uint32, labels ...string) dnsdata.Name {
	p, ok := c.st.platformConfig.ZoneByNumber(platform)
	if !ok || len(labels) == 0 || labels[0] == "" {
		c.Fail()
		return ""
	}
	n, err := c.domainIDLabel.generatedName(p.Apex, labels...)
	if err != nil {
		c.Fail()
	}
	return n
}

// An idLabel is an ID in text form, as it appears in DNS names.
type idLabel [IDTextLength]byte

func (id ID) label() (text idLabel) {
	idEncoding.Encode(text[:], id[:])
	return text
}

// generatedName returns a generated name below apex, with the ID inserted before the last label,
// such as k1.ID.dkim.<apex> or ID.bounce.<apex>.
func (l *idLabel) generatedName(apex dnsdata.Name, labels ...string) (dnsdata.Name, error) {
	var buf [3]string
	last := len(labels) - 1
	return apex.Child(append(append(append(buf[:0], labels[:last]...), string(l[:])), labels[last])...)
}

// isGenerated reports whether target is a name that generatedName builds from this ID and labels,
// as opposed to one that an admin chose.
func (l *idLabel) isGenerated(target zone.Target, labels ...string) bool {
	if target.Name == "" || len(labels) == 0 || labels[0] == "" {
		return false
	}
	n := target.Name
	for i, want := range labels {
		if i == len(labels)-1 {
			if n.FirstLabel() != string(l[:]) {
				return false
			}
			n = n.Parent()
		}
		if n.FirstLabel() != want {
			return false
		}
		n = n.Parent()
	}
	return true
}

// A domainCodec encodes or decodes a stored domain.
type domainCodec struct {
	codec.Codec
	// formatVersion is the format version of the record. See domainFormatVersion.
	formatVersion byte
	// Generated names are not stored. They are derived from domainIDLabel, the domain's ID, and
	// when decoding from the platform zones in st.
	domainIDLabel idLabel
	st            State
}

func (c *domainCodec) keyTime(v *keys.Time) {
	c.Time((*int64)(v))
	if c.Decoding() && *v >= queueSpan {
		c.Fail()
	}
}

func (c *domainCodec) rrsets(sets *[]dnsdata.RRset) {
	list := codec.Slice(&c.Codec, sets)
	for i := range list {
		s := &list[i]
		c.String((*string)(&s.Owner))
		typ := uint32(s.Type)
		c.Uint32(&typ)
		s.Type = dnsdata.Type(typ)
		c.Uint32(&s.TTL)
		data := codec.Slice(&c.Codec, &s.Data)
		for j := range data {
			c.Bytes(&data[j])
		}
	}
}

// basicFields returns the domain id with only its basic fields decoded: the mode, state,
// names, tenant and pool.
func (t *domainTable) basicFields(id ID) (d Domain, ok bool) {
	r, ok := t.Get(id.tableKey())
	if !ok {
		return d, false
	}
	return r.decodeBasicFields(), true
}
