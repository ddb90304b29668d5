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
	snapshotTitle = "authd snapshot, " // before the storage version
	// SnapshotHeader is the longest header, in bytes.
	MaxSnapshotHeaderSize = 128
)

func (l StorageVersion) snapshotHeader() []byte { return []byte(snapshotTitle + l.String() + "\n") }

// SnapshotStorageVersion reads the storage version from the first bytes of a snapshot: SnapshotHeader of them, or all.
func SnapshotStorageVersion(head []byte) (StorageVersion, error) {
	line, _, whole := strings.Cut(string(head[:min(len(head), MaxSnapshotHeaderSize)]), "\n")
	text, ok := strings.CutPrefix(line, snapshotTitle)
	switch {
	case !whole && strings.HasPrefix(snapshotTitle, line[:min(len(line), len(snapshotTitle))]):
		return StorageVersion{}, errors.New("cut short")
	case !whole || !ok:
		return StorageVersion{}, errors.New("this is no snapshot: its first line is another")
	}
	return ParseStorageVersion(text)
}

// Sections. Never renumber.
const (
	sectionMachine   = 1 // index, time, settings, numbers
	sectionPlatforms = 2
	sectionServers   = 3
	sectionPools     = 4
	sectionTenants   = 5
	sectionAccess    = 6
	sectionGone      = 7 // tombstones, 16 bytes each
	sectionGoneBound = 8
	sectionDomains   = 9
	sectionAudit     = 10 // the window of changes
	sectionResults   = 11 // results of requests with a key
	sectionRotations = 12
	sectionKeyIndex  = 13 // shards of the index of public keys: number and entries
	sectionKeyShared = 14 // and what it has of keys that several domains share
	sectionEnd       = 255
)

// Sizes of frames. A frame is closed once it holds frameAim bytes; one with a
// single large object may be longer, up to frameLimit.
const (
	frameAim    = 256 << 10
	frameLimit  = 16 << 20
	frameHeader = 1 + 4 + 4
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// snapshotMachine is what is small of a machine, as the snapshot holds it. New fields get new keys; old keys stay.
type snapshotMachine struct {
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
	Sweeps         []sweep                 `cbor:"13,keyasint,omitempty"`
	VendorNumber   uint32                  `cbor:"14,keyasint,omitempty"` // of the last vendor
	Vendors        []Vendor                `cbor:"15,keyasint,omitempty"`

	DeletedExposure int64 `cbor:"16,keyasint,omitempty"`
}

// WriteSnapshot writes the snapshot format: versioned, checksummed, the same bytes
// for the same machine.
func (m State) WriteSnapshot(w io.Writer) error {
	i := &snapshotWriter{w: bufio.NewWriterSize(w, 64<<10)}
	i.head(m.StorageVersion().snapshotHeader())
	i.machine(m.tables())
	i.end()
	if i.err == nil {
		i.err = i.w.Flush()
	}
	if i.err != nil {
		return fmt.Errorf("writing snapshot: %w", i.err)
	}
	return nil
}

// snapshotWriter fills frames. After the first failure it does nothing more.
type snapshotWriter struct {
	w       *bufio.Writer
	err     error
	total   uint32 // CRC-32C of the header and of all heads of frames
	frames  uint64
	section byte
	frame   []byte
}

func (i *snapshotWriter) write(b []byte) {
	if i.err == nil {
		_, i.err = i.w.Write(b)
	}
}

// head writes what the total counts.
func (i *snapshotWriter) head(b []byte) {
	i.total = crc32.Update(i.total, castagnoli, b)
	i.write(b)
}

func (i *snapshotWriter) machine(t *tables) {
	i.begin(sectionMachine)
	i.object(t.snapshot())
	i.begin(sectionPlatforms)
	for p := range t.zones.AllZones() {
		i.object(p)
	}
	i.begin(sectionServers)
	for _, s := range slices.SortedFunc(t.zones.NameServers(), func(a, b *platform.NameServer) int { return strings.Compare(a.Label, b.Label) }) {
		i.object(s)
	}
	i.begin(sectionPools)
	for p := range t.zones.Pools() {
		i.object(p)
	}
	i.begin(sectionTenants)
	for t := range t.accounts.Tenants("") {
		i.object(t)
	}
	i.begin(sectionAccess)
	for a := range t.accounts.Tokens() {
		i.object(a)
	}
	i.begin(sectionGone)
	t.gone.Scan(func(v [16]byte) bool { return i.item(v[:]) })
	i.begin(sectionGoneBound)
	t.goneBound.Scan(func(v [16]byte) bool { return i.item(v[:]) })
	i.begin(sectionDomains)
	t.domains.Scan(func(_ string, r record) bool { return i.domain(r) })
	i.audit(t)
	i.begin(sectionRotations)
	t.rotations.byNumber.Scan(func(_ uint32, r *BulkRotation) bool { return i.object(r) })
	i.keyIndex(&t.keys)
	i.flush()
}

// snapshot is the part of a machine that is small.
func (t *tables) snapshot() snapshotMachine {
	return snapshotMachine{
		Index: t.index, Time: t.time, Epoch: t.epoch, StorageVersion: t.version, VersionPinned: t.versionPinned,
		Settings: t.ownSettings, KEK: t.kek, Audit: t.audit.Chain(),
		Accounts: t.accounts.SnapshotHeader(), Nodes: t.nodes.SnapshotHeader(), PlatformConfig: t.zones.SnapshotHeader(),
		RotationNumber: t.rotations.last, Sweeps: t.sweeps, VendorNumber: t.vendorNumber, Vendors: t.vendorList(),
		DeletedExposure: t.deletedExposure,
	}
}

// begin closes the frame before and turns to a section.
func (i *snapshotWriter) begin(section byte) {
	i.flush()
	i.section = section
}

// object adds one CBOR object.
func (i *snapshotWriter) object(v any) bool {
	b, err := apply.Marshal(v)
	if err != nil && i.err == nil {
		i.err = err
	}
	return i.item(b)
}

// item adds one item with its length in front.
func (i *snapshotWriter) item(b []byte) bool {
	i.frame = append(binary.AppendUvarint(i.frame, uint64(len(b))), b...)
	return i.full(len(b))
}

// domain adds the record and the branch of a domain.
func (i *snapshotWriter) domain(r record) bool {
	i.frame = apply.AppendLengthPrefixed(apply.AppendLengthPrefixed(i.frame, r.meta), string(r.branch))
	return i.full(len(r.branch))
}

// full closes the frame where it is long enough; false where the snapshot has failed.
func (i *snapshotWriter) full(added int) bool {
	if len(i.frame) > frameLimit && i.err == nil {
		i.err = fmt.Errorf("an object of %d bytes, at most %d", added, frameLimit)
	}
	if len(i.frame) >= frameAim {
		i.flush()
	}
	return i.err == nil
}

func (i *snapshotWriter) flush() {
	if len(i.frame) == 0 {
		return
	}
	i.emit(i.section, i.frame)
	i.frames++
	i.frame = i.frame[:0]
}

func (i *snapshotWriter) emit(section byte, b []byte) {
	var h [frameHeader]byte
	h[0] = section
	binary.BigEndian.PutUint32(h[1:], uint32(len(b)))
	crc := crc32.Update(crc32.Checksum(h[:5], castagnoli), castagnoli, b)
	binary.BigEndian.PutUint32(h[5:], crc)
	i.head(h[:])
	i.write(b)
}

// end closes the snapshot.
func (i *snapshotWriter) end() {
	i.flush()
	var b [12]byte
	binary.BigEndian.PutUint64(b[:8], i.frames)
	binary.BigEndian.PutUint32(b[8:], i.total)
	i.emit(sectionEnd, b[:])
}
