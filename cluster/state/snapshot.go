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

// Nodes load their own snapshots and those of other nodes: they check the sums and the shape
// of the answers, and copy them. A backup that an operator brings is read instead: every
// answer is made again, so a forged file cannot bring an answer that Render would not make.

// The snapshot is a header and frames. The header is a line of text with the storage version, so
// that a program that can't read the rest can say which release can. A frame is its section's number, its length and
// the CRC-32C of what follows; the last one says how many there were and what the
// CRC-32C of the header and of all their heads is. Sections come in order of
// their numbers and each is sorted by key, so that equal machines write equal
// bytes.
//
// Of a domain the snapshot holds the record and the branch, as they are in memory.
// Nodes take both as they are (LoadSnapshot).
// Indexes and counts are not in it, because they follow from the rest, except for
// the index of public keys, which only a hash of every key would give again.
const (
	snapshotMagic = "authd snapshot, " // before the storage version
	// SnapshotHeader is the longest header, in bytes.
	MaxSnapshotHeaderSize = 128
)

func (v StorageVersion) snapshotHeader() []byte { return []byte(snapshotMagic + v.String() + "\n") }

// SnapshotStorageVersion reads the storage version from the first bytes of a snapshot: SnapshotHeader of them, or all.
func SnapshotStorageVersion(head []byte) (StorageVersion, error) {
	line, _, complete := strings.Cut(string(head[:min(len(head), MaxSnapshotHeaderSize)]), "\n")
	text, ok := strings.CutPrefix(line, snapshotMagic)
	switch {
	case !complete && strings.HasPrefix(snapshotMagic, line[:min(len(line), len(snapshotMagic))]):
		return StorageVersion{}, errors.New("cut short")
	case !complete || !ok:
		return StorageVersion{}, errors.New("this is no snapshot: its first line is another")
	}
	return ParseStorageVersion(text)
}

// Sections. Never renumber.
const (
	sectionCore           = 1 // index, time, settings, numbers
	sectionZones          = 2
	sectionServers        = 3
	sectionPools          = 4
	sectionTenants        = 5
	sectionTokens         = 6
	sectionTombstones     = 7 // tombstones, 16 bytes each
	sectionNameTombstones = 8
	sectionDomains        = 9
	sectionAudit          = 10 // the window of changes
	sectionResults        = 11 // results of requests with a key
	sectionRotations      = 12
	sectionKeyIndex       = 13 // shards of the index of public keys: number and entries
	sectionKeyShared      = 14 // and what it has of keys that several domains share
	sectionEnd            = 255
)

// Sizes of frames. A frame is closed once it holds frameAim bytes; one with a
// single large object may be longer, up to frameLimit.
const (
	targetFrameSize = 256 << 10
	maxFrameSize    = 16 << 20
	frameHeaderSize = 1 + 4 + 4
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// snapshotMachine is what is small of a machine, as the snapshot holds it. New fields get new keys; old keys stay.
type snapshotCore struct {
	Index          uint64                  `cbor:"1,keyasint"`
	Time           int64                   `cbor:"2,keyasint"`
	Epoch          uint32                  `cbor:"3,keyasint,omitempty"`
	StorageVersion StorageVersion          `cbor:"4,keyasint,omitzero"` // zero: FirstStorageVersion
	VersionPinned  bool                    `cbor:"5,keyasint,omitempty"`
	Settings       Settings                `cbor:"6,keyasint"` // but those of Zones
	KEK            uint16                  `cbor:"7,keyasint,omitempty"`
	Audit          *audit.Chain            `cbor:"8,keyasint,omitempty"` // nil: nothing has changed yet
	Accounts       accounts.SnapshotHeader `cbor:"9,keyasint"`
	Nodes          nodes.SnapshotHeader    `cbor:"10,keyasint"`
	PlatformConfig platform.SnapshotHeader `cbor:"11,keyasint"`
	RotationNumber uint32                  `cbor:"12,keyasint,omitempty"` // of the last rotation of many domains
	Sweeps         []rescheduleScan        `cbor:"13,keyasint,omitempty"`
	VendorNumber   uint32                  `cbor:"14,keyasint,omitempty"` // of the last vendor
	Vendors        []Vendor                `cbor:"15,keyasint,omitempty"`

	DeletedExposure int64 `cbor:"16,keyasint,omitempty"`
}

// WriteSnapshot writes the snapshot format: versioned, checksummed, the same bytes
// for the same machine.
func (st State) WriteSnapshot(w io.Writer) error {
	sw := &snapshotWriter{w: bufio.NewWriterSize(w, 64<<10)}
	sw.writeHeader(st.StorageVersion().snapshotHeader())
	sw.writeTables(st.tables())
	sw.writeTrailer()
	if sw.err == nil {
		sw.err = sw.w.Flush()
	}
	if sw.err != nil {
		return fmt.Errorf("writing snapshot: %w", sw.err)
	}
	return nil
}

// snapshotWriter fills frames. After the first failure it does nothing more.
type snapshotWriter struct {
	w         *bufio.Writer
	err       error
	headerCRC uint32 // CRC-32C of the header and of all heads of frames
	frames    uint64
	section   byte
	frame     []byte
}

func (sw *snapshotWriter) write(b []byte) {
	if sw.err == nil {
		_, sw.err = sw.w.Write(b)
	}
}

// head writes what the total counts.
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
	sw.beginSection(sectionServers)
	for _, s := range slices.SortedFunc(t.platformConfig.NameServers(), func(a, b *platform.NameServer) int { return strings.Compare(a.Label, b.Label) }) {
		sw.writeObject(s)
	}
	sw.beginSection(sectionPools)
	for p := range t.platformConfig.Pools() {
		sw.writeObject(p)
	}
	sw.beginSection(sectionTenants)
	for tenant := range t.accounts.Tenants("") {
		sw.writeObject(tenant)
	}
	sw.beginSection(sectionTokens)
	for a := range t.accounts.Tokens() {
		sw.writeObject(a)
	}
	sw.beginSection(sectionTombstones)
	t.tombstones.Scan(func(v [16]byte) bool { return sw.writeItem(v[:]) })
	sw.beginSection(sectionNameTombstones)
	t.nameTombstones.Scan(func(v [16]byte) bool { return sw.writeItem(v[:]) })
	sw.beginSection(sectionDomains)
	t.domains.Scan(func(_ string, r storedDomain) bool { return sw.writeDomain(r) })
	sw.writeAuditAndResults(t)
	sw.beginSection(sectionRotations)
	t.rotations.byNumber.Scan(func(_ uint32, r *BulkRotation) bool { return sw.writeObject(r) })
	sw.writeKeyIndex(&t.publicKeys)
	sw.flush()
}

// snapshot is the part of a machine that is small.
func (t *tables) coreSnapshot() snapshotCore {
	return snapshotCore{
		Index: t.index, Time: t.time, Epoch: t.epoch, StorageVersion: t.version, VersionPinned: t.versionPinned,
		Settings: t.ownSettings, KEK: t.kekVersion, Audit: t.audit.Chain(),
		Accounts: t.accounts.SnapshotHeader(), Nodes: t.nodes.SnapshotHeader(), PlatformConfig: t.platformConfig.SnapshotHeader(),
		RotationNumber: t.rotations.last, Sweeps: t.rescheduleScans, VendorNumber: t.lastVendorNumber, Vendors: t.vendorList(),
		DeletedExposure: t.deletedExposure,
	}
}

// begin closes the frame before and turns to a section.
func (sw *snapshotWriter) beginSection(section byte) {
	sw.flush()
	sw.section = section
}

// object adds one CBOR object.
func (sw *snapshotWriter) writeObject(v any) bool {
	b, err := apply.Marshal(v)
	if err != nil && sw.err == nil {
		sw.err = err
	}
	return sw.writeItem(b)
}

// item adds one item with its length in front.
func (sw *snapshotWriter) writeItem(b []byte) bool {
	sw.frame = append(binary.AppendUvarint(sw.frame, uint64(len(b))), b...)
	return sw.flushIfFull(len(b))
}

// domain adds the record and the branch of a domain.
func (sw *snapshotWriter) writeDomain(r storedDomain) bool {
	sw.frame = apply.AppendLengthPrefixed(apply.AppendLengthPrefixed(sw.frame, r.meta), string(r.answers))
	return sw.flushIfFull(len(r.answers))
}

// full closes the frame where it is long enough; false where the snapshot has failed.
func (sw *snapshotWriter) flushIfFull(added int) bool {
	if len(sw.frame) > maxFrameSize && sw.err == nil {
		sw.err = fmt.Errorf("an object of %d bytes, at most %d", added, maxFrameSize)
	}
	if len(sw.frame) >= targetFrameSize {
		sw.flush()
	}
	return sw.err == nil
}

func (sw *snapshotWriter) flush() {
	if len(sw.frame) == 0 {
		return
	}
	sw.writeFrame(sw.section, sw.frame)
	sw.frames++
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

// end closes the snapshot.
func (sw *snapshotWriter) writeTrailer() {
	sw.flush()
	var b [12]byte
	binary.BigEndian.PutUint64(b[:8], sw.frames)
	binary.BigEndian.PutUint32(b[8:], sw.headerCRC)
	sw.writeFrame(sectionEnd, b[:])
}
