package state

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"slices"
	"strings"

	"authd/cluster/state/accounts"
	"authd/cluster/state/apply"
	"authd/cluster/state/audit"
	"authd/cluster/state/nodes"
	"authd/cluster/state/platform"
)

// A node loads its own snapshots and those of its peers by verifying the checksums and the
// structure of the answers, and copying them. For a backup that an operator supplies, every answer
// is rendered again, so that a forged file cannot introduce an answer that zone.Render would not
// produce.

// A snapshot consists of a header and frames. The header is a line of text with the storage
// version, so that a program that cannot read the rest can name a release that can. Each frame
// starts with its section number, its length and a CRC-32C. The last frame holds the number of
// frames and the CRC-32C of the header and all frame headers. Sections are in numeric order and
// sorted by key, so equal states produce identical snapshots.
//
// Domains are stored in their in-memory encoding, including their answers. Indexes and counters are
// derived on loading, except for the public key index, which would require hashing every key.
const (
	snapshotMagic = "authd snapshot, " // followed by the storage version
	// MaxSnapshotHeaderSize is the maximum length of a snapshot's header line, in bytes.
	MaxSnapshotHeaderSize = 128
)

func (v StorageVersion) snapshotHeaderLine() []byte { return []byte(snapshotMagic + v.String() + "\n") }

// SnapshotStorageVersion parses the storage version from head, the first MaxSnapshotHeaderSize
// bytes of a snapshot, or all of a shorter one.
func SnapshotStorageVersion(head []byte) (StorageVersion, error) {
	line, _, complete := strings.Cut(string(head[:min(len(head), MaxSnapshotHeaderSize)]), "\n")
	text, ok := strings.CutPrefix(line, snapshotMagic)
	switch {
	case !complete && strings.HasPrefix(snapshotMagic, line[:min(len(line), len(snapshotMagic))]):
		return StorageVersion{}, errors.New("snapshot is truncated")
	case !complete || !ok:
		return StorageVersion{}, errors.New("not a snapshot: invalid header line")
	}
	return ParseStorageVersion(text)
}

// These section numbers are stored in snapshots and must not change.
const (
	sectionCore              = 1 // a snapshotCore
	sectionZones             = 2
	sectionNameServers       = 3
	sectionPools             = 4
	sectionTenants           = 5
	sectionTokens            = 6
	sectionTombstones        = 7 // IDs of deleted domains, 16 bytes each
	sectionNameTombstones    = 8
	sectionDomains           = 9
	sectionAudit             = 10 // the retained events
	sectionIdempotentResults = 11 // cached results of idempotent requests
	sectionRotations         = 12
	sectionKeyIndex          = 13 // shards of the public key index, each with its number
	sectionSharedKeys        = 14 // entries of the public key index for shared keys
	sectionEnd               = 255
)

// These sizes are in bytes. A frame is written once it reaches targetSnapshotFrameSize. One with a
// large object may be longer, up to maxSnapshotFrameSize.
const (
	targetSnapshotFrameSize = 256 << 10
	maxSnapshotFrameSize    = 16 << 20
	frameHeaderSize         = 1 + 4 + 4
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// A snapshotCore holds the parts of a state that are small enough for one object. New fields need
// new CBOR keys, and existing keys must not change.
type snapshotCore struct {
	Index           uint64                  `cbor:"1,keyasint"`
	Time            int64                   `cbor:"2,keyasint"`
	Epoch           uint32                  `cbor:"3,keyasint,omitempty"`
	StorageVersion  StorageVersion          `cbor:"4,keyasint,omitzero"` // zero means FirstStorageVersion
	Settings        Settings                `cbor:"6,keyasint"`          // without the part that PlatformConfig holds
	KEKVersion      uint16                  `cbor:"7,keyasint,omitempty"`
	Audit           *audit.ChainEnds        `cbor:"8,keyasint,omitempty"` // nil if there has been no event
	Accounts        accounts.SnapshotHeader `cbor:"9,keyasint"`
	Nodes           nodes.SnapshotHeader    `cbor:"10,keyasint"`
	PlatformConfig  platform.SnapshotHeader `cbor:"11,keyasint"`
	Watermarks      Watermarks              `cbor:"12,keyasint"`
	RescheduleScans []rescheduleScan        `cbor:"13,keyasint,omitempty"`

	LeaksCachedUntil int64         `cbor:"16,keyasint,omitempty"`
	TimeJumps        TimeJumps     `cbor:"17,keyasint,omitzero"`
	Position         LogPosition   `cbor:"18,keyasint,omitzero"`
	EarlierTerms     []LogPosition `cbor:"19,keyasint,omitempty"`
	Origin           Origin        `cbor:"20,keyasint,omitzero"`
	AllMemberIDs     []string      `cbor:"21,keyasint,omitempty"`
}

// WriteSnapshot writes st to w in the versioned, checksummed snapshot format. Equal states produce
// identical bytes.
func (st State) WriteSnapshot(w io.Writer) error {
	sw := &snapshotWriter{w: bufio.NewWriterSize(w, 64<<10)}
	sw.writeHeader(st.StorageVersion().snapshotHeaderLine())
	sw.writeTables(st.tables())
	sw.writeTrailer()
	if sw.err == nil {
		sw.err = sw.w.Flush()
	}
	if sw.err != nil {
		return fmt.Errorf("write snapshot: %w", sw.err)
	}
	return nil
}

// A snapshotWriter groups items into frames. After the first error, it writes nothing more.
type snapshotWriter struct {
	w         *bufio.Writer
	err       error
	headerCRC uint32 // CRC-32C of the header line and all frame headers
	numFrames uint64
	section   byte
	frame     []byte
}

func (sw *snapshotWriter) write(b []byte) {
	if sw.err == nil {
		_, sw.err = sw.w.Write(b)
	}
}

// writeHeader writes b and includes it in headerCRC.
func (sw *snapshotWriter) writeHeader(b []byte) {
	sw.headerCRC = crc32.Update(sw.headerCRC, castagnoli, b)
	sw.write(b)
}

func (sw *snapshotWriter) writeTables(t *tables) {
	sw.beginSection(sectionCore)
	sw.writeObject(t.coreSnapshot())
	sw.beginSection(sectionZones)
	for p := range t.platformConfig.AllZones() {
		sw.writeObject(p)
	}
	sw.beginSection(sectionNameServers)
	byLabel := func(a, b *platform.NameServer) int { return strings.Compare(a.Label, b.Label) }
	for _, s := range slices.SortedFunc(t.platformConfig.NameServers(), byLabel) {
		sw.writeObject(s)
	}
	sw.beginSection(sectionPools)
	for p := range t.platformConfig.Pools() {
		sw.writeObject(p)
	}
	sw.beginSection(sectionTenants)
	for tenant := range t.accounts.StoredTenants() {
		sw.writeObject(tenant)
	}
	sw.beginSection(sectionTokens)
	for a := range t.accounts.Tokens() {
		sw.writeObject(a)
	}
	sw.beginSection(sectionTombstones)
	t.idTombstones.Scan(func(v [16]byte) bool { return sw.writeItem(v[:]) })
	sw.beginSection(sectionNameTombstones)
	t.nameTombstones.Scan(func(v [16]byte) bool { return sw.writeItem(v[:]) })
	sw.beginSection(sectionDomains)
	t.domains.Scan(func(_ string, r storedDomain) bool { return sw.writeDomain(r) })
	sw.writeAuditAndResults(t)
	sw.beginSection(sectionRotations)
	for _, r := range t.rotations {
		sw.writeObject(r)
	}
	sw.writeKeyIndex(&t.publicKeys)
	sw.flush()
}

// coreSnapshot returns the small parts of t for a snapshot.
func (t *tables) coreSnapshot() snapshotCore {
	return snapshotCore{
		Index: t.raftIndex, Time: t.time, TimeJumps: t.timeJumps, Epoch: t.epoch, StorageVersion: t.storedVersion,
		Position: t.position, EarlierTerms: t.earlierTerms, Origin: t.origin, AllMemberIDs: t.allMemberIDs,
		Settings: t.nonPlatformSettings, KEKVersion: t.kekVersion, Audit: t.audit.ChainEnds(),
		Accounts:       t.accounts.SnapshotHeader(),
		Nodes:          t.nodes.SnapshotHeader(),
		PlatformConfig: t.platformConfig.SnapshotHeader(),
		Watermarks:     t.watermarks, RescheduleScans: t.rescheduleScans,
		LeaksCachedUntil: t.leaksCachedUntil,
	}
}

// beginSection flushes the current frame and starts the given section.
func (sw *snapshotWriter) beginSection(section byte) {
	sw.flush()
	sw.section = section
}

// writeObject adds v as a CBOR item. It reports false after an error.
func (sw *snapshotWriter) writeObject(v any) bool {
	b, err := apply.Marshal(v)
	if err != nil && sw.err == nil {
		sw.err = err
	}
	return sw.writeItem(b)
}

// writeItem adds b with a length prefix. It reports false after an error.
func (sw *snapshotWriter) writeItem(b []byte) bool {
	sw.frame = append(binary.AppendUvarint(sw.frame, uint64(len(b))), b...)
	return sw.flushIfFull(len(b))
}

// writeDomain adds the metadata and the answers of a domain. It reports false after an error.
func (sw *snapshotWriter) writeDomain(r storedDomain) bool {
	sw.frame = apply.AppendLengthPrefixed(apply.AppendLengthPrefixed(sw.frame, r.encodedFields), string(r.answers))
	return sw.flushIfFull(len(r.answers))
}

// flushIfFull writes the current frame if it has reached targetSnapshotFrameSize. It reports false
// after an error.
func (sw *snapshotWriter) flushIfFull(added int) bool {
	if len(sw.frame) > maxSnapshotFrameSize && sw.err == nil {
		sw.err = fmt.Errorf("object of %d bytes exceeds the frame limit of %d", added, maxSnapshotFrameSize)
	}
	if len(sw.frame) >= targetSnapshotFrameSize {
		sw.flush()
	}
	return sw.err == nil
}

func (sw *snapshotWriter) flush() {
	if len(sw.frame) == 0 {
		return
	}
	sw.writeFrame(sw.section, sw.frame)
	sw.numFrames++
	sw.frame = sw.frame[:0]
}

func (sw *snapshotWriter) writeFrame(section byte, b []byte) {
	var h [frameHeaderSize]byte
	h[0] = section
	binary.BigEndian.PutUint32(h[1:], uint32(len(b)))
	crc := crc32.Update(crc32.Checksum(h[:5], castagnoli), castagnoli, b)
	binary.BigEndian.PutUint32(h[5:], crc)
	sw.writeHeader(h[:])
	sw.write(b)
}

// writeTrailer writes the final frame of the snapshot.
func (sw *snapshotWriter) writeTrailer() {
	sw.flush()
	var b [12]byte
	binary.BigEndian.PutUint64(b[:8], sw.numFrames)
	binary.BigEndian.PutUint32(b[8:], sw.headerCRC)
	sw.writeFrame(sectionEnd, b[:])
}
