package state

import (
	"encoding/binary"
	"fmt"

	"authd/keys"
	"authd/state/apply"
	"authd/state/health"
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
	c := domainCodec{out: append(b, d.ID[:]...), domainIDLabel: d.ID.label()}
	c.domain(d)
	return c.out
}

// decodeInto decodes the output of appendTo into d, which must be zero. The strings in d alias meta.
func (st State) decodeInto(d *Domain, meta string) error {
	if len(meta) < len(d.ID) {
		return apply.ErrCorrupt
	}
	copy(d.ID[:], meta)
	c := domainCodec{decoding: true, in: meta[len(d.ID):], domainIDLabel: d.ID.label(), st: st}
	c.domain(d)
	if c.in != "" {
		c.fail()
	}
	if c.err != nil {
		return fmt.Errorf("decode domain %s: %w", d.ID, c.err)
	}
	return nil
}

// domain encodes or decodes all fields of d that follow the ID. It defines their order.
func (c *domainCodec) domain(d *Domain) {
	c.basicFields(d)
	c.lifecycle(d)
	if d.DeletingSince != 0 {
		c.string(&d.DeletedBy)
	}
	c.health(d)
	c.time(&d.LeakCachedUntil)
	c.keyTime(&d.PoolChangedAt)
	c.keys(d)
	c.dnsNames(d)
	c.rrsets(&d.Records)
	c.dmarcTotals(&d.DMARCTotals)
}

// health encodes or decodes the health, the From names and the label counts of d.
func (c *domainCodec) health(d *Domain) {
	c.byte(&d.SigningScopeLabelCount)
	c.byte(&d.ScopeLimitLabelCount)
	c.byte(&d.ZoneApexLabelCount)
	c.uint32(&d.strictPolicies)
	names := codeSliceLen(c, &d.FromNames)
	for i := range names {
		// Most are suffixes of the domain's name, of which the number of labels is enough.
		var labels byte
		if !c.decoding && d.Name.In(names[i]) {
			labels = byte(names[i].NumLabels())
		}
		c.byte(&labels)
		switch {
		case labels == 0:
			c.string((*string)(&names[i]))
		case !c.decoding:
		case !d.Name.IsCanonical() || int(labels) > d.Name.NumLabels():
			c.fail()
		default:
			names[i] = d.Name.Suffix(int(labels))
		}
	}
	if !c.decoding {
		c.out = d.health.AppendEncoded(c.out)
		return
	}
	var err error
	if d.health, c.in, err = health.Decode(c.in); err != nil {
		c.fail()
	}
}

// keys encodes or decodes the rings of d, its requests and its due times.
func (c *domainCodec) keys(d *Domain) {
	for i := range codeSliceLen(c, &d.Rings) {
		r := &d.Rings[i]
		c.byte((*byte)(&r.Algorithm))
		c.flags(&r.Used, &r.Dropped)
		for j := range codeSliceLen(c, &r.Slots) {
			c.slot(d, &r.Slots[j])
		}
	}
	for i := range codeSliceLen(c, &d.requests) {
		q := &d.requests[i]
		for j := range q.rotation {
			c.byte(&q.rotation[j])
		}
		c.keyTime(&q.before)
	}
	c.keyTime(&d.exposedSince)
	for q := range NumQueues {
		c.keyTime(&d.due[q])
	}
}

// slot encodes or decodes a slot of d. It omits a public key that is in the answers; see
// loadPublicKeys.
func (c *domainCodec) slot(d *Domain, s *keys.Slot) {
	c.string(&s.Selector)
	c.byte((*byte)(&s.Stage))
	isExtra := d.isExtraSlot(s.Selector)
	c.flags(&isExtra, &s.Leaked, &s.Key.Imported)
	c.keyTime(&s.Since)
	c.keyTime(&s.FirstSigned)
	if s.Stage != keys.Empty {
		c.bytes(&s.Key.SealedPrivateKey)
	}
	if isExtra {
		c.string(&s.Key.Payload)
	} else if c.decoding && d.Mode == zone.ModeCNAME {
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

// basicFields encodes or decodes the basic fields, which come first because they are often needed
// without the rest.
func (c *domainCodec) basicFields(d *Domain) {
	c.formatVersion = domainFormatVersion
	c.byte(&c.formatVersion)
	if (c.formatVersion < minDomainFormatVersion || c.formatVersion > domainFormatVersion) && c.err == nil {
		c.err = incompatibleReleaseError("unsupported format version %d, want %d to %d",
			c.formatVersion, minDomainFormatVersion, domainFormatVersion)
		c.in = ""
		return
	}
	c.byte((*byte)(&d.Mode))
	c.byte((*byte)(&d.State))
	// The fourth flag is unused.
	c.flags(&d.AllowApexDelegation, &d.wasVerified, &d.Imported, new(bool), &d.isUnused, &d.LinkVariant)
	c.string((*string)(&d.Name))
	for _, suffix := range [...]*dnsdata.Name{&d.RegisteredDomain, &d.PurchasedDomain} {
		// Both are suffixes of the name, so only their lengths are stored.
		size := uint32(len(*suffix))
		c.uint32(&size)
		if int(size) > len(d.Name) {
			c.fail()
			return
		}
		*suffix = d.Name[len(d.Name)-int(size):]
	}
	c.string(&d.Tenant)
	c.string(&d.Pool)
}

// lifecycle encodes or decodes the DMARC policy, counters and timestamps of d.
func (c *domainCodec) lifecycle(d *Domain) {
	c.string(&d.DMARC)
	c.uint32(&d.Serial)
	c.time(&d.CreatedAt)
	c.time(&d.VerifiedAt)
	c.time(&d.DeletingSince)
	c.time(&d.DeleteAt)
	c.time(&d.linksExpireAt)
}

// dnsNames encodes or decodes the names of d in the platform zones and, in CNAME mode, in the
// customer's zone.
func (c *domainCodec) dnsNames(d *Domain) {
	servers := codeSliceLen(c, &d.Servers)
	for i := range servers {
		s := &servers[i]
		c.uint32(&s.Platform)
		c.string(&s.Server)
		if c.decoding {
			s.Name = c.generatedName(s.Platform, s.Server)
		}
	}
	targets := codeSliceLen(c, &d.Targets.Keys)
	for i := range targets {
		c.target(&targets[i], d.slotLabelAt(i), platform.DKIMSubtreeLabel)
	}
	c.string(&d.CustomerNames.Bounce)
	c.string(&d.CustomerNames.Tracking)
	for i := range d.hosts {
		h := &d.hosts[i]
		c.byte((*byte)(&h.use))
		c.flags(&h.isRenamed)
		if h.use > hostUsed {
			c.fail()
		}
	}
	c.target(&d.Targets.Bounce, platform.BounceSubtreeLabel)
	c.target(&d.Targets.Tracking, platform.TrackingSubtreeLabel)
	c.target(&d.Targets.DMARC, platform.DMARCSubtreeLabel)
}

// decodeBasicFields decodes only the ID, mode, state, names, tenant and pool of the domain.
func (s storedDomain) decodeBasicFields() (d Domain) {
	copy(d.ID[:], s.encodedFields)
	c := newDecodingCodec(s.encodedFields[len(d.ID):])
	c.basicFields(&d)
	return d
}

// verifiedAt returns [Domain.VerifiedAt] without decoding the whole domain.
func (s storedDomain) verifiedAt() int64 {
	var d Domain
	c := newDecodingCodec(s.encodedFields[len(d.ID):])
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

// target encodes or decodes a name in a platform zone. The labels are those that the name has,
// besides the ID, if it was generated.
func (c *domainCodec) target(t *zone.Target, labels ...string) {
	format := byte(targetKindNone)
	switch {
	case c.decoding || t.Name == "":
	case c.domainIDLabel.isGenerated(*t, labels...):
		format = targetKindGenerated
	default:
		format = targetKindAdminBound
	}
	c.byte(&format)
	if format == targetKindNone {
		return
	}
	c.uint32(&t.Platform)
	switch {
	case format == targetKindAdminBound:
		c.string((*string)(&t.Name))
	case format != targetKindGenerated:
		c.fail()
	case c.decoding:
		t.Name = c.generatedName(t.Platform, labels...)
	}
}

// generatedName returns the name that is derived from the domain's ID and labels in the platform
// zone with the given number.
func (c *domainCodec) generatedName(platform uint32, labels ...string) dnsdata.Name {
	p, ok := c.st.platformConfig.ZoneByNumber(platform)
	if !ok || len(labels) == 0 || labels[0] == "" {
		c.fail()
		return ""
	}
	n, err := c.domainIDLabel.generatedName(p.Apex, labels...)
	if err != nil {
		c.fail()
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

// isGenerated reports whether target begins with the labels that generatedName uses, as opposed to
// being bound by an admin.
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

// A domainCodec encodes or decodes a stored domain. Each method either writes the value that its
// argument points to, or reads into it. That way [Domain] needs only one list of fields, and the
// two directions cannot disagree.
//
// After the first error, a decoding codec reads zero values, and err holds the error.
type domainCodec struct {
	decoding bool
	out      []byte // encoded output
	in       string // remaining input; decoded strings alias it
	err      error
	// formatVersion is the format version of the record. See domainFormatVersion.
	formatVersion byte
	// Generated names are not stored. They are derived from domainIDLabel, the domain's ID, and
	// when decoding from the platform zones in st.
	domainIDLabel idLabel
	st            State
}

// maxCodecListLen limits a decoded list length before anything is allocated.
const maxCodecListLen = 1 << 16

func newDecodingCodec(s string) domainCodec { return domainCodec{decoding: true, in: s} }

func (c *domainCodec) fail() {
	if c.err == nil {
		c.err = apply.ErrCorrupt
	}
	c.in = ""
}

func (c *domainCodec) byte(v *byte) {
	switch {
	case !c.decoding:
		c.out = append(c.out, *v)
	case c.in == "":
		*v = 0
		c.fail()
	default:
		*v, c.in = c.in[0], c.in[1:]
	}
}

func (c *domainCodec) uint32(v *uint32) { codeNumber(c, v, 1<<32-1) }

func (c *domainCodec) time(v *int64) { codeNumber(c, v, 1<<62) }

// codeNumber encodes *v, or decodes a number that is at most limit.
func codeNumber[T uint32 | int64](c *domainCodec, v *T, limit uint64) {
	if !c.decoding {
		c.out = binary.AppendUvarint(c.out, uint64(*v))
		return
	}
	n := c.uvarint()
	if n > limit {
		n = 0
		c.fail()
	}
	*v = T(n)
}

func (c *domainCodec) keyTime(v *keys.Time) {
	c.time((*int64)(v))
	if c.decoding && *v >= queueSpan {
		c.fail()
	}
}

// flags encodes or decodes up to eight booleans as one byte.
func (c *domainCodec) flags(list ...*bool) {
	var b byte
	for i, v := range list {
		if *v {
			b |= 1 << i
		}
	}
	c.byte(&b)
	for i, v := range list {
		*v = b&(1<<i) != 0
	}
}

func (c *domainCodec) bytes(v *[]byte) {
	if c.decoding {
		*v = []byte(c.readString())
	} else {
		c.out = append(binary.AppendUvarint(c.out, uint64(len(*v))), *v...)
	}
}

func (c *domainCodec) string(v *string) {
	if c.decoding {
		*v = c.readString()
	} else {
		c.out = apply.AppendLengthPrefixed(c.out, *v)
	}
}

// listLen encodes length, or decodes a list length, and returns it. Decoding fails if the remaining
// input has less than one byte for each element.
func (c *domainCodec) listLen(length int) int {
	if !c.decoding {
		c.out = binary.AppendUvarint(c.out, uint64(length))
		return length
	}
	n := c.uvarint()
	if n > uint64(len(c.in)) || n > maxCodecListLen {
		c.fail()
		return 0
	}
	return int(n)
}

// codeSliceLen encodes the length of *list, or decodes it and allocates the slice. It returns the
// slice, whose elements the caller then encodes or decodes.
func codeSliceLen[T any](c *domainCodec, list *[]T) []T {
	if n := c.listLen(len(*list)); c.decoding && n > 0 {
		*list = make([]T, n)
	}
	return *list
}

func (c *domainCodec) rrsets(sets *[]dnsdata.RRset) {
	list := codeSliceLen(c, sets)
	for i := range list {
		s := &list[i]
		c.string((*string)(&s.Owner))
		typ := uint32(s.Type)
		c.uint32(&typ)
		s.Type = dnsdata.Type(typ)
		c.uint32(&s.TTL)
		data := codeSliceLen(c, &s.Data)
		for j := range data {
			c.bytes(&data[j])
		}
	}
}

// uvarint decodes an unsigned varint, with a fast path for a single byte.
func (c *domainCodec) uvarint() uint64 {
	if c.in != "" && c.in[0] < 0x80 {
		v := c.in[0]
		c.in = c.in[1:]
		return uint64(v)
	}
	return c.longUvarint()
}

// longUvarint decodes an unsigned varint of any length. It accepts only the shortest encoding.
func (c *domainCodec) longUvarint() uint64 {
	v, size := binary.Uvarint([]byte(c.in[:min(len(c.in), binary.MaxVarintLen64)]))
	if size <= 0 || size > 1 && c.in[size-1] == 0 {
		c.fail()
		return 0
	}
	c.in = c.in[size:]
	return v
}

// readString decodes a length-prefixed string. The result aliases the input.
func (c *domainCodec) readString() string {
	n := c.uvarint()
	if n > uint64(len(c.in)) {
		c.fail()
		return ""
	}
	s := c.in[:n]
	c.in = c.in[n:]
	return s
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
