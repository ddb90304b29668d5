package zone

import (
	"strings"

	"authd/zone/dnsdata"
)

// A recordBlock is the memory layout of a domain's [Answers] or of a platform zone. It is a single
// allocation without pointers, made of these sections:
//
//	header      format, flags, anchor and node counts, tenant, pool, serial
//	node index  per node, 32 bits of the hash of its full name and its offset; sorted by hash
//	anchors     kind, platform zone, name
//	nodes       anchor, flags, name relative to the anchor, RRsets
//
// Integers are little-endian. RRsets are stored in wire format, with a compression pointer to the
// question name (offset 12) as their owner.
type recordBlock = string

// blockFormatVersion is the version of the block layout. A new layout requires a new
// [Plan.StorageVersion], and blocks of both formats then coexist.
const blockFormatVersion = 1

// Offsets of the fields in a block header, and sizes of a block's fixed parts, in bytes.
const (
	blockOffsetFormat     = 0  // 8 bits; emptyNonTerminalMarker if the value is an emptyNonTerminalPlaceholder
	blockOffsetNumAnchors = 2  // 16 bits
	blockOffsetNumNodes   = 4  // 32 bits
	blockOffsetTenant     = 8  // 32 bits
	blockOffsetPool       = 12 // 32 bits
	blockOffsetSerial     = 16 // 32 bits
	blockHeaderSize       = 20

	nodeIndexEntrySize = 8 // hash and offset, 32 bits each
	anchorHeaderSize   = 6 // kind (8 bits), platform zone (32), name length (8)
	nodeHeaderSize     = 7 // anchor (16 bits), flags (16), RRset count (16), name length (8)
	rrsetHeaderSize    = 6 // type, record count and data length, 16 bits each
	recordHeaderSize   = 12
)

// An anchorKind says what an [anchor] is the root of, such as a delegated zone, a platform zone or
// a CNAME target.
type anchorKind uint8

const (
	anchorDelegatedZone anchorKind = 1 // a delegated zone with its own SOA record
	anchorCNAMETarget   anchorKind = 2 // a domain's subtree within a platform zone
	anchorUnprovenZone  anchorKind = 3 // the zone of an unverified domain, which is not served
	anchorPlatformZone  anchorKind = 4 // a platform zone
)

// Node flags.
const (
	nodeFlagAlwaysExists = 1 << iota // exists even without records of its own (RFC 8020)
	nodeFlagApex                     // serves the zone's SOA record
	nodeFlagPoolMail                 // serves the pool's MX and SPF records
	nodeFlagPoolTracking             // serves the pool's link host records
	nodeFlagPoolDMARC                // serves the pool's DMARC policy
	nodeFlagNameServer               // serves the addresses of the name server whose label follows the name
	nodeFlagZoneCut                  // has NS records and is not an apex
	nodeFlagAtOrBelowCut             // lies at or below a zone cut
	nodeFlagDKIMKey                  // holds one of the domain's managed DKIM keys
	nodeFlagSerialTXT                // serves the zone's serial as a TXT record; see SerialName
	nodeFlagNoPoolSPF                // limits nodeFlagPoolMail to MX records
)

func readUint16(s string, off int) int {
	_ = s[off+1]
	return int(s[off]) | int(s[off+1])<<8
}

func readUint32(s string, off int) uint32 {
	_ = s[off+3]
	return uint32(s[off]) | uint32(s[off+1])<<8 | uint32(s[off+2])<<16 | uint32(s[off+3])<<24
}

// An anchor is the root of a subtree in a [recordBlock], which holds the records of one domain or
// platform zone. It is a name such as a zone apex or a CNAME target. The [Index] finds a block by
// the names of its anchors, and node names are relative to them.
type anchor struct {
	indexInBlock       int
	kind               anchorKind
	platformZoneNumber uint32
	name               string
}

// readAnchor decodes the anchor at offset off and returns it with the offset of the next anchor.
func readAnchor(b recordBlock, off int) (a anchor, next int) {
	next = off + anchorHeaderSize + int(b[off+5])
	return anchor{
		kind:               anchorKind(b[off]),
		platformZoneNumber: readUint32(b, off+1),
		name:               b[off+anchorHeaderSize : next],
	}, next
}

// firstAnchorOffset returns the offset of the first anchor in b.
func firstAnchorOffset(b recordBlock) int {
	return blockHeaderSize + countNodes(b)*nodeIndexEntrySize
}

// findAnchor returns the [anchor] of b whose name equals suffix. It skips the apex of a delegated
// domain that is not verified, because that zone is not served.
func findAnchor(b recordBlock, suffix []byte) (anchor, bool) {
	off := firstAnchorOffset(b)
	for i := range readUint16(b, blockOffsetNumAnchors) {
		a, next := readAnchor(b, off)
		if a.name == string(suffix) && a.kind != anchorUnprovenZone {
			a.indexInBlock = i
			return a, true
		}
		off = next
	}
	return anchor{}, false
}

// listAnchors returns all anchors of b, which are the roots of its subtrees, such as a zone apex or
// a CNAME target. It allocates, so the query path must not call it.
func listAnchors(b recordBlock) []anchor {
	list := make([]anchor, 0, readUint16(b, blockOffsetNumAnchors))
	off := firstAnchorOffset(b)
	for i := range readUint16(b, blockOffsetNumAnchors) {
		a, next := readAnchor(b, off)
		a.indexInBlock = i
		list = append(list, a)
		off = next
	}
	return list
}

// A node is one owner name in a [recordBlock], with its records. It has nothing to do with a
// cluster's nodes. The zero value means that there is no such name.
type node struct {
	block  recordBlock
	offset int
}

func (n node) isValid() bool      { return n.block != "" }
func (n node) anchorIndex() int   { return readUint16(n.block, n.offset) }
func (n node) flags() int         { return readUint16(n.block, n.offset+2) }
func (n node) numRRsets() int     { return readUint16(n.block, n.offset+4) }
func (n node) hasFlag(f int) bool { return n.flags()&f != 0 }

// relativeName returns the name of n relative to its [anchor], such as the apex of its zone, as
// labels in wire format.
func (n node) relativeName() string {
	off := n.offset + nodeHeaderSize
	return n.block[off : off+int(n.block[n.offset+6])]
}

// nameServerLabel returns the label, such as "ns1", of the name server whose addresses are served
// at the name n. n must have the flag nodeFlagNameServer.
func (n node) nameServerLabel() string {
	off := n.offset + nodeHeaderSize + int(n.block[n.offset+6])
	return n.block[off+1 : off+1+int(n.block[off])]
}

// rrsetsOffset returns the offset of the node's first RRset in its block.
func (n node) rrsetsOffset() int {
	off := n.offset + nodeHeaderSize + int(n.block[n.offset+6])
	if n.hasFlag(nodeFlagNameServer) {
		off += 1 + int(n.block[off])
	}
	return off
}

// A wireRRset is an RRset in wire format, ready to be copied into a reply. The owner of each record
// is a compression pointer to the question name.
type wireRRset struct {
	wire       string
	rrtype     dnsdata.Type
	numRecords uint16
}

// findRRset returns the node's own RRset of type t, or the zero value if it has none.
func (n node) findRRset(t dnsdata.Type) wireRRset {
	off := n.rrsetsOffset()
	for range n.numRRsets() {
		r, next := readRRset(n.block, off)
		if r.rrtype == t {
			return r
		}
		if r.rrtype > t { // RRsets are sorted by type
			break
		}
		off = next
	}
	return wireRRset{}
}

func readRRset(b recordBlock, off int) (r wireRRset, next int) {
	next = off + rrsetHeaderSize + readUint16(b, off+4)
	return wireRRset{
		rrtype:     dnsdata.Type(readUint16(b, off)),
		numRecords: uint16(readUint16(b, off+2)),
		wire:       b[off+rrsetHeaderSize : next],
	}, next
}

func countNodes(b recordBlock) int { return int(readUint32(b, blockOffsetNumNodes)) }

// nodeAt returns the node at position i of b's node index.
func nodeAt(b recordBlock, i int) node {
	return node{b, int(readUint32(b, blockHeaderSize+i*nodeIndexEntrySize+4))}
}

// nodeHash returns the 32 bits of a name's hash that a block's node index stores.
func nodeHash(h uint64) uint32 { return uint32(h >> 16) }

// searchNodeIndex returns the position of the first entry in b's node index whose hash is at least
// h. The binary search is written to compile to conditional moves, because the CPU would mispredict
// half of the branches.
func searchNodeIndex(b recordBlock, h uint32) int {
	first := 0
	remaining := countNodes(b)
	for remaining > 0 {
		half := (remaining + 1) / 2
		next := first
		if readUint32(b, blockHeaderSize+(first+half-1)*nodeIndexEntrySize) < h {
			next = first + half
		}
		first = next
		remaining -= half
	}
	return first
}

// nodeWithHashAt returns the node at position i of b's node index, and reports whether there is
// such a node and its hash is h.
func nodeWithHashAt(b recordBlock, i int, h uint32) (node, bool) {
	if i >= countNodes(b) || readUint32(b, blockHeaderSize+i*nodeIndexEntrySize) != h {
		return node{}, false
	}
	return nodeAt(b, i), true
}

// nodeEndOffset returns the offset at which the node at position i of the node index ends. Nodes
// are stored in index order.
func nodeEndOffset(b recordBlock, i int) int {
	if i+1 < countNodes(b) {
		return nodeAt(b, i+1).offset
	}
	return len(b)
}

// findNode returns the entry of b for a name, and reports whether there is one. labels is the name
// relative to the [anchor] with the index a, and hash is the hash of the full name.
func findNode(b recordBlock, a int, hash uint64, labels []byte) (node, bool) {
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

// findWildcard returns the entry of b for the wildcard directly below a name (RFC 4592, section
// 2.1.1). labels is that name relative to the [anchor] with the index a, and parent is its hash.
func findWildcard(b recordBlock, a int, parent uint64, labels []byte) (node, bool) {
	h := nodeHash(hashLabel(parent, []byte{'*'}))
	for i := searchNodeIndex(b, h); ; i++ {
		n, ok := nodeWithHashAt(b, i, h)
		if !ok {
			return node{}, false
		}
		rest, isWildcard := strings.CutPrefix(n.relativeName(), "\x01*")
		if isWildcard && n.anchorIndex() == a && rest == string(labels) {
			return n, true
		}
	}
}

// emptyNonTerminalMarker is the first byte of an index value that holds the name of an empty
// non-terminal instead of a block. Such a name exists only because domains have names below it (RFC
// 8020).
const emptyNonTerminalMarker = 0xff

// emptyNonTerminalPlaceholder returns the value that the index stores for the empty non-terminal n.
func emptyNonTerminalPlaceholder(n dnsdata.Name) Answers {
	return Answers(append([]byte{emptyNonTerminalMarker}, n...))
}

func isEmptyNonTerminal(b Answers) bool { return b[blockOffsetFormat] == emptyNonTerminalMarker }
