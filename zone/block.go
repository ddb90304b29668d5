package zone

// A block is how answers lie in memory: the answers of a domain (Branch) or of a
// platform zone, pointer-free, in one allocation.
//
//	header   form, flags, number of anchors and nodes, tenant, pool, serial,
//	         where the attachment begins
//	index    a node each: 32 bits of the hash of its full name, where it is; by hash
//	anchors  kind, platform zone, name
//	nodes    anchor, flags, labels in front of the anchor's name, RRsets
//	attachment
//
// Integers are little-endian. RRsets are records as a message has them, with the
// name of the question (a pointer to offset 12) as their owner.
type block = string

// blockForm is the version of this layout. Another one comes with a storage version (see Plan), and blocks of
// both then stand beside each other.
const blockFormat = 1

// Offsets in the header.
const (
	offsetFormat     = 0  // octet; entMark: not a block, see entBranch
	offsetNumAnchors = 2  // 16 bits
	offsetNumNodes   = 4  // 32 bits
	offsetTenant     = 8  // 32 bits
	offsetPool       = 12 // 32 bits
	offsetSerial     = 16 // 32 bits
	offsetAttachment = 20 // 32 bits
	blockHeaderSize  = 24

	indexEntrySize   = 8 // hash and offset, 32 bits each
	anchorHeaderSize = 6 // kind, platform (32 bits), length of the name
	nodeHeaderSize   = 7 // anchor (16), flags (16), RRsets (16), length of the labels (8)
	rrsetHeaderSize  = 6 // type, records, octets: 16 bits each
	recordHeaderSize = 12
)

// anchorKind is what an anchor is the beginning of.
type anchorKind uint8

const (
	anchorZone     anchorKind = 1 // a zone of its own, with SOA
	anchorTarget   anchorKind = 2 // a part of a platform zone
	anchorUnproven anchorKind = 3 // an unproven zone: kept, not answered
	anchorPlatform anchorKind = 4 // a platform zone
)

// Flags of a node.
const (
	nodeAlwaysExists = 1 << iota // exists whether it has records or not (RFC 8020)
	nodeApex                     // has the zone's SOA
	nodePoolMail                 // has the pool's MX and SPF
	nodePoolClick                // has the pool's link host
	nodePoolDMARC                // has the pool's DMARC policy
	nodeNameServer               // has the addresses of a name server, whose label follows
	nodeZoneCut                  // has NS and is not an apex
	nodeCountQueries             // TXT queries are counted: a key that signs no more
	nodeAtOrBelowCut             // is at or below a cut
	nodeDKIMKey                  // has a DKIM key of the domain's own
	nodeSerialTXT                // has the zone's serial as text: see SerialName
)

func readUint16(s string, off int) int {
	_ = s[off+1]
	return int(s[off]) | int(s[off+1])<<8
}

func readUint32(s string, off int) uint32 {
	_ = s[off+3]
	return uint32(s[off]) | uint32(s[off+1])<<8 | uint32(s[off+2])<<16 | uint32(s[off+3])<<24
}

// anchor is one anchor of a block.
type anchor struct {
	index    int
	kind     anchorKind
	platform uint32
	name     string
}

// anchorAt reads the anchor at an offset and gives that of the next.
func readAnchor(b block, off int) (a anchor, next int) {
	next = off + anchorHeaderSize + int(b[off+5])
	return anchor{kind: anchorKind(b[off]), platform: readUint32(b, off+1), name: b[off+anchorHeaderSize : next]}, next
}

// firstAnchor is where the anchors of a block begin.
func firstAnchorOffset(b block) int {
	return blockHeaderSize + int(readUint32(b, offsetNumNodes))*indexEntrySize
}

// findAnchor finds the anchor with exactly the name of suffix. Hidden ones are
// not found.
func findAnchor(b block, suffix []byte) (anchor, bool) {
	off := firstAnchorOffset(b)
	for i := range readUint16(b, offsetNumAnchors) {
		a, next := readAnchor(b, off)
		if len(a.name) == len(suffix) && a.name == string(suffix) && a.kind != anchorUnproven {
			a.index = i
			return a, true
		}
		off = next
	}
	return anchor{}, false
}

// anchors lists all anchors of a block, off the query path.
func listAnchors(b block) []anchor {
	list := make([]anchor, 0, readUint16(b, offsetNumAnchors))
	off := firstAnchorOffset(b)
	for i := range readUint16(b, offsetNumAnchors) {
		a, next := readAnchor(b, off)
		a.index = i
		list = append(list, a)
		off = next
	}
	return list
}

// node is one owner name in a block; without one the zero value.
type node struct {
	b   block
	off int
}

func (n node) isValid() bool      { return n.b != "" }
func (n node) anchorIndex() int   { return readUint16(n.b, n.off) }
func (n node) flags() int         { return readUint16(n.b, n.off+2) }
func (n node) numRRsets() int     { return readUint16(n.b, n.off+4) }
func (n node) hasFlag(f int) bool { return n.flags()&f != 0 }

// labels are those in front of the anchor's name.
func (n node) relativeName() string {
	off := n.off + nodeHeaderSize
	return n.b[off : off+int(n.b[n.off+6])]
}

// server is the label of the name server whose addresses the node has.
func (n node) serverLabel() string {
	off := n.off + nodeHeaderSize + int(n.b[n.off+6])
	return n.b[off+1 : off+1+int(n.b[off])]
}

// records is where the node's RRsets begin.
func (n node) rrsetsOffset() int {
	off := n.off + nodeHeaderSize + int(n.b[n.off+6])
	if n.hasFlag(nodeNameServer) {
		off += 1 + int(n.b[off])
	}
	return off
}

// records is a prebuilt RRset: records as a message has them, whose owner is a
// pointer to the question's name.
type wireRRset struct {
	wire   string
	rrtype Type
	count  uint16
}

// set is the node's own RRset of a type; without records where it has none.
func (n node) findRRset(t Type) wireRRset {
	off := n.rrsetsOffset()
	for range n.numRRsets() {
		r, next := readRRset(n.b, off)
		if r.rrtype >= t { // in order
			if r.rrtype == t {
				return r
			}
			break
		}
		off = next
	}
	return wireRRset{}
}

func readRRset(b block, off int) (r wireRRset, next int) {
	next = off + rrsetHeaderSize + readUint16(b, off+4)
	return wireRRset{rrtype: Type(readUint16(b, off)), count: uint16(readUint16(b, off+2)), wire: b[off+rrsetHeaderSize : next]}, next
}

// nodeHash is the part of a name's hash that the index keeps.
func nodeHash(h uint64) uint32 { return uint32(h >> 16) }

// firstNode is the position in the index of the first node with a hash, if any. Its
// comparisons compile to conditional moves: the processor would predict branches wrong
// half of the time.
func searchNodeIndex(b block, h uint32) int {
	first, remaining := 0, int(readUint32(b, offsetNumNodes))
	for remaining > 0 {
		half := (remaining + 1) / 2
		next := first
		if readUint32(b, blockHeaderSize+(first+half-1)*indexEntrySize) < h {
			next = first + half
		}
		first = next
		remaining -= half
	}
	return first
}

// nodeAt is the node at a position in the index, if its hash is h.
func nodeWithHashAt(b block, i int, h uint32) (node, bool) {
	if i >= int(readUint32(b, offsetNumNodes)) || readUint32(b, blockHeaderSize+i*indexEntrySize) != h {
		return node{}, false
	}
	return node{b: b, off: int(readUint32(b, blockHeaderSize+i*indexEntrySize+4))}, true
}

// nodeEnd is where the node at a position in the index ends: the next one, in the
// order of the index, begins there, or what is behind all nodes.
func nodeEnd(b block, i int) int {
	if i+1 < int(readUint32(b, offsetNumNodes)) {
		return int(readUint32(b, blockHeaderSize+(i+1)*indexEntrySize+4))
	}
	return int(readUint32(b, offsetAttachment))
}

// findNode finds the node of the anchor whose labels in front are these.
func findNode(b block, a int, hash uint64, labels []byte) (node, bool) {
	h := nodeHash(hash)
	for i := searchNodeIndex(b, h); ; i++ {
		n, ok := nodeWithHashAt(b, i, h)
		if !ok {
			return node{}, false
		}
		if n.anchorIndex() == a && n.relativeName() == string(labels) {
			return n, true
		}
	}
}

// findWildcard finds the node "*" and these labels (RFC 4592 section 2.1.1);
// parent is the hash of what the labels and the anchor make.
func findWildcard(b block, a int, parent uint64, labels []byte) (node, bool) {
	h := nodeHash(hashLabel(parent, []byte{'*'}))
	for i := searchNodeIndex(b, h); ; i++ {
		n, ok := nodeWithHashAt(b, i, h)
		if !ok {
			return node{}, false
		}
		if l := n.relativeName(); n.anchorIndex() == a && len(l) == len(labels)+2 && l[:2] == "\x01*" && l[2:] == string(labels) {
			return n, true
		}
	}
}

// entMark is the first octet of what is no block but the name of an empty
// non-terminal: a name that exists because anchors lie below it (RFC 8020).
const entMarker = 0xff

// entBranch is what a slot of the tree holds for an empty non-terminal.
func entPlaceholder(n Name) Answers { return Answers(append([]byte{entMarker}, n...)) }

func isENT(b Answers) bool { return b[offsetFormat] == entMarker }
