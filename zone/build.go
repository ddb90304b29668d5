package zone

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"

	"authd/zone/dnsdata"
)

// A blockBuilder collects the anchors and nodes of a block and then encodes them.
type blockBuilder struct {
	tenantNumber uint32
	poolNumber   uint32
	serial       uint32
	anchors      []anchor
	nodes        []*draftNode // in order of creation, so that errors are deterministic
	nodesByName  map[dnsdata.Name]*draftNode
	hasCuts      bool // some node has the nodeFlagZoneCut flag
}

type draftNode struct {
	name            dnsdata.Name
	hash            uint32 // see nodeHash
	anchorIndex     int
	flags           int
	nameServerLabel string // set if flags has nodeFlagNameServer
	rrsets          []dnsdata.RRset
}

// addAnchor adds n as the root of a subtree, such as a zone apex or a CNAME target, unless it
// already is one. It returns the node that collects the records of n.
func (b *blockBuilder) addAnchor(kind anchorKind, platform uint32, n dnsdata.Name) *draftNode {
	for i, a := range b.anchors {
		if a.name == string(n) {
			return b.ensureNode(i, n)
		}
	}
	b.anchors = append(b.anchors, anchor{kind: kind, platformZoneNumber: platform, name: string(n)})
	bn := b.ensureNode(len(b.anchors)-1, n)
	if kind != anchorCNAMETarget { // a zone apex always exists; a target only if it has records
		bn.flags |= nodeFlagAlwaysExists
	}
	return bn
}

// ensureNode returns the node named n, which is at or below the given anchor. If necessary, it
// creates the node and the empty non-terminals above it (RFC 8020).
func (b *blockBuilder) ensureNode(anchor int, n dnsdata.Name) *draftNode {
	if bn := b.nodesByName[n]; bn != nil {
		return bn
	}
	var p hashedName
	p.setName(string(n))
	bn := &draftNode{name: n, hash: nodeHash(p.hash()), anchorIndex: anchor}
	b.nodes = append(b.nodes, bn)
	if b.nodesByName == nil {
		b.nodesByName = map[dnsdata.Name]*draftNode{}
	}
	b.nodesByName[n] = bn
	if string(n) != b.anchors[anchor].name {
		b.ensureNode(anchor, n.Parent()).flags |= nodeFlagAlwaysExists
	}
	return bn
}

// These limits are far above normal use. They keep any query or change from costing much more than
// a typical one.
const (
	// maxTypesPerName limits the RRsets at one name, which are searched linearly.
	maxTypesPerName = 32
	// maxHashCollisions limits the names in a block that share a node hash, because they are
	// compared one by one. By chance, one in a thousand of the largest zones has a single
	// collision, but an attacker can construct any number.
	maxHashCollisions = 8
	// maxNamesPerDelegatedZone and maxNamesPerPlatformZone limit the names in a delegated zone and
	// in a platform zone. Empty non-terminals count too, because one small record can create a
	// hundred of them.
	maxNamesPerDelegatedZone = 8192
	maxNamesPerPlatformZone  = 65536
)

// checkNameLimit returns an error if the zone cannot hold another name.
func (b *blockBuilder) checkNameLimit() error {
	limit := maxNamesPerDelegatedZone
	if b.anchors[0].kind == anchorPlatformZone {
		limit = maxNamesPerPlatformZone
	}
	if len(b.nodes) >= limit {
		return fmt.Errorf("the zone has %d names, including empty non-terminals, and the limit is %d: "+
			"delete some records, or use names with fewer labels", len(b.nodes), limit)
	}
	return nil
}

// checkHashCollisions returns an error if more than maxHashCollisions nodes share a hash. The nodes
// must be sorted by hash.
func checkHashCollisions(nodes []*draftNode) error {
	for i := maxHashCollisions; i < len(nodes); i++ {
		if nodes[i-maxHashCollisions].hash == nodes[i].hash {
			return fmt.Errorf("%s has a hash collision with %d other names, which suggests crafted names: "+
				"choose another name", nodes[i].name, maxHashCollisions)
		}
	}
	return nil
}

// add adds s to the node. It returns an error if the node already has that type, or too many types.
func (n *draftNode) add(s dnsdata.RRset) error {
	if n.hasType(s.Type) {
		return fmt.Errorf("%s %s appears twice", s.Owner, s.Type)
	}
	if len(n.rrsets) == maxTypesPerName {
		return fmt.Errorf("%s %s: the name already has %d record types, and the limit is %d",
			s.Owner, s.Type, len(n.rrsets), maxTypesPerName)
	}
	if len(s.Data) > 0 {
		n.rrsets = append(n.rrsets, s)
	}
	return nil
}

func (n *draftNode) hasType(t dnsdata.Type) bool {
	return slices.ContainsFunc(n.rrsets, func(s dnsdata.RRset) bool { return s.Type == t })
}

// maxAnchorsPerBlock limits the subtrees, such as zones and CNAME targets, in one domain's records.
// A query searches their roots one by one, so there must be few.
const maxAnchorsPerBlock = 64

// build encodes the block.
func (b *blockBuilder) build() (recordBlock, error) {
	if len(b.anchors) > maxAnchorsPerBlock {
		return "", fmt.Errorf("%d names outside the zone exceed the limit of %d", len(b.anchors), maxAnchorsPerBlock)
	}
	if b.hasCuts {
		b.markNodesBelowCuts()
	}
	nodes := b.nodes
	slices.SortFunc(nodes, func(x, y *draftNode) int {
		return cmp.Or(cmp.Compare(x.hash, y.hash), cmp.Compare(x.name, y.name))
	})
	if err := checkHashCollisions(nodes); err != nil {
		return "", err
	}
	const typicalSize = 2048
	out := slices.Grow(make([]byte, blockHeaderSize+len(nodes)*nodeIndexEntrySize), typicalSize)
	out[blockOffsetFormat] = blockFormatVersion
	le := binary.LittleEndian
	le.PutUint16(out[blockOffsetNumAnchors:], uint16(len(b.anchors)))
	le.PutUint32(out[blockOffsetNumNodes:], uint32(len(nodes)))
	le.PutUint32(out[blockOffsetTenant:], b.tenantNumber)
	le.PutUint32(out[blockOffsetPool:], b.poolNumber)
	le.PutUint32(out[blockOffsetSerial:], b.serial)
	for _, a := range b.anchors {
		out = append(out, byte(a.kind))
		out = le.AppendUint32(out, a.platformZoneNumber)
		out = append(out, byte(len(a.name)))
		out = append(out, a.name...)
	}
	for i, bn := range nodes {
		le.PutUint32(out[blockHeaderSize+i*nodeIndexEntrySize:], bn.hash)
		le.PutUint32(out[blockHeaderSize+i*nodeIndexEntrySize+4:], uint32(len(out)))
		out = b.appendNode(out, bn)
	}
	return recordBlock(out), nil
}

// markNodesBelowCuts flags every node at or below a zone cut, so that a lookup can tell from a
// single node whether it must return a referral.
func (b *blockBuilder) markNodesBelowCuts() {
	for _, bn := range b.nodes {
		apex := dnsdata.Name(b.anchors[bn.anchorIndex].name)
		for ancestor := range bn.name.SuffixesBelow(apex) {
			if b.nodesByName[ancestor].flags&nodeFlagZoneCut != 0 {
				bn.flags |= nodeFlagAtOrBelowCut
			}
		}
	}
}

func (b *blockBuilder) appendNode(out []byte, bn *draftNode) []byte {
	le := binary.LittleEndian
	labels := bn.name[:len(bn.name)-len(b.anchors[bn.anchorIndex].name)]
	out = le.AppendUint16(out, uint16(bn.anchorIndex))
	out = le.AppendUint16(out, uint16(bn.flags))
	out = le.AppendUint16(out, uint16(len(bn.rrsets)))
	out = append(out, byte(len(labels)))
	out = append(out, labels...)
	if bn.flags&nodeFlagNameServer != 0 {
		out = append(out, byte(len(bn.nameServerLabel)))
		out = append(out, bn.nameServerLabel...)
	}
	slices.SortFunc(bn.rrsets, func(x, y dnsdata.RRset) int { return cmp.Compare(x.Type, y.Type) })
	for _, s := range bn.rrsets {
		out = le.AppendUint16(out, uint16(s.Type))
		out = le.AppendUint16(out, uint16(len(s.Data)))
		lengthOffset := len(out)
		out = appendRecords(le.AppendUint16(out, 0), s.Type, s.TTL, s.Data)
		le.PutUint16(out[lengthOffset:], uint16(len(out)-lengthOffset-2))
	}
	return out
}

// questionNamePointer is the compression pointer to the question name, which directly follows the
// header.
const questionNamePointer = 0xc000 | headerSize

// newWireRRset encodes one record for each RDATA in data.
func newWireRRset(t dnsdata.Type, ttl uint32, data [][]byte) wireRRset {
	return wireRRset{wire: string(appendRecords(nil, t, ttl, data)), rrtype: t, numRecords: uint16(len(data))}
}

func appendRecords(out []byte, t dnsdata.Type, ttl uint32, data [][]byte) []byte {
	for _, d := range data {
		out = append(appendRecordHeader(out, questionNamePointer, t, ttl, len(d)), d...)
	}
	return out
}

// appendRecordHeader appends the fields of a record that precede its RDATA. The owner is a
// compression pointer.
func appendRecordHeader(out []byte, owner uint16, t dnsdata.Type, ttl uint32, length int) []byte {
	be := binary.BigEndian
	out = be.AppendUint16(out, owner)
	out = be.AppendUint16(out, uint16(t))
	out = be.AppendUint16(out, classIN)
	out = be.AppendUint32(out, ttl)
	return be.AppendUint16(out, uint16(length))
}

// firstRDATA returns the data of the first record that appendRecords wrote to wire.
func firstRDATA(wire string) string { return wire[recordHeaderSize:][:bigEndian16(wire[10:])] }

// decode converts r back to an [dnsdata.RRset] with the given owner.
func (r wireRRset) decode(owner dnsdata.Name) dnsdata.RRset {
	s := dnsdata.RRset{Owner: owner, Type: r.rrtype}
	for rest := r.wire; rest != ""; {
		data := firstRDATA(rest)
		s.TTL = binary.BigEndian.Uint32([]byte(rest[6:10]))
		s.Data = append(s.Data, []byte(data))
		rest = rest[recordHeaderSize+len(data):]
	}
	return s
}

// newNameRRset returns an RRset, such as NS or CNAME, in which the data of each record is one name.
func newNameRRset(owner dnsdata.Name, t dnsdata.Type, ttl uint32, names []dnsdata.Name) dnsdata.RRset {
	s := dnsdata.RRset{Owner: owner, Type: t, TTL: ttl, Data: make([][]byte, 0, len(names))}
	for _, n := range names {
		s.Data = append(s.Data, []byte(n))
	}
	s.Data = dnsdata.SortRDATA(s.Data)
	return s
}
