package state

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"slices"
	"strings"

	"authd/state/accounts"
	"authd/state/apply"
	"authd/state/audit"
	"authd/state/internal/codec"
	"authd/state/internal/cow"
	"authd/state/nodes"
	"authd/state/platform"
)

// A node loads its own snapshots and those of its peers by verifying the checksums and the
// structure of the answers, and copying them. For a backup that an operator supplies, every answer
// is rendered again, so that a forged file cannot introduce an answer that zone.Render would not
// produce.
//
// Loading does not repeat the validation of commands, because a rule that a later release adds would
// make earlier backups unreadable. It checks only what the code relies on: the syntax of names and
// IDs, order, uniqueness, the lengths of lists, and that package zone can render the records. Those
// checks are part of the format, and can never become stricter.

// A snapshot consists of a header and frames. The header is a line of text with the storage
// version, so that a program that cannot read the rest can name a release that can. Each frame
// starts with its section number, its length and a CRC-32C. The last frame holds the number of
// frames and the CRC-32C of the header and all frame headers. Sections are in numeric order and
// sorted by key, so equal states produce identical snapshots.
//
// Domains are stored in their in-memory encoding, including their answers. Indexes and counters are
// derived on loading.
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
	StorageVersion  StorageVersion          `cbor:"4,keyasint"`
	Settings        Settings                `cbor:"6,keyasint"` // without the part that PlatformConfig holds
	KEKVersion      uint16                  `cbor:"7,keyasint,omitempty"`
	Audit           *audit.ChainEnds        `cbor:"8,keyasint,omitempty"` // nil if there has been no event
	Accounts        accounts.SnapshotHeader `cbor:"9,keyasint"`
	Nodes           nodes.SnapshotHeader    `cbor:"10,keyasint"`
	PlatformConfig  platform.SnapshotHeader `cbor:"11,keyasint"`
	Watermarks      Watermarks              `cbor:"12,keyasint"`
	RescheduleScans []rescheduleScan        `cbor:"13,keyasint,omitempty"`

	StolenKeysCachedUntil int64         `cbor:"16,keyasint,omitempty"`
	TimeJumps             TimeJumps     `cbor:"17,keyasint,omitzero"`
	Position              LogPosition   `cbor:"18,keyasint,omitzero"`
	EarlierTerms          []LogPosition `cbor:"19,keyasint,omitempty"`
	Origin                Origin        `cbor:"20,keyasint,omitzero"`
	AllMemberIDs          []string      `cbor:"21,keyasint,omitempty"`
	RewoundAt             int64         `cbor:"22,keyasint,omitempty"`
}

// WriteSnapshot writes st to w in the versioned, checksummed snapshot format. Equal states produce
// identical bytes.
func (st State) WriteSnapshot(w io.Writer) error {
	sw := &snapshotWriter{w: bufio.NewWriterSize(w, 64<<10)}
	sw.writeHeader(st.StorageVersion().snapshotHeaderLine())
	sw.writeTables(st)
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

func (sw *snapshotWriter) writeTables(st State) {
	sw.beginSection(sectionCore)
	sw.writeObject(st.coreSnapshot())
	sw.beginSection(sectionZones)
	for p := range st.platformConfig.AllZones() {
		sw.writeObject(p)
	}
	sw.beginSection(sectionNameServers)
	byLabel := func(a, b *platform.NameServer) int { return strings.Compare(a.Label, b.Label) }
	for _, s := range slices.SortedFunc(st.platformConfig.NameServers(), byLabel) {
		sw.writeObject(s)
	}
	sw.beginSection(sectionPools)
	for p := range st.platformConfig.Pools() {
		sw.writeObject(p)
	}
	sw.beginSection(sectionTenants)
	for tenant := range st.accounts.StoredTenants() {
		sw.writeObject(tenant)
	}
	sw.beginSection(sectionTokens)
	for a := range st.accounts.Tokens() {
		sw.writeObject(a)
	}
	sw.beginSection(sectionTombstones)
	st.tombstones.ids.Scan(func(v [16]byte) bool { return sw.writeItem(v[:]) })
	sw.beginSection(sectionNameTombstones)
	st.tombstones.names.Scan(func(v [16]byte) bool { return sw.writeItem(v[:]) })
	sw.beginSection(sectionDomains)
	st.domains.Scan(func(_ string, r storedDomain) bool { return sw.writeDomain(r) })
	sw.writeAuditAndResults(st)
	sw.beginSection(sectionRotations)
	for _, r := range st.rotations {
		sw.writeObject(r)
	}
	sw.flush()
}

// coreSnapshot returns the small parts of st for a snapshot.
func (st State) coreSnapshot() snapshotCore {
	return snapshotCore{
		Index: st.raftIndex, Time: st.time, TimeJumps: st.timeJumps, Epoch: st.epoch, StorageVersion: st.storedVersion,
		Position: st.history.position, EarlierTerms: st.history.earlierTerms,
		Origin: st.history.origin, AllMemberIDs: st.history.allMemberIDs,
		Settings: st.nonPlatformSettings, KEKVersion: st.kekVersion, Audit: st.audit.ChainEnds(),
		Accounts:       st.accounts.SnapshotHeader(),
		Nodes:          st.nodes.SnapshotHeader(),
		PlatformConfig: st.platformConfig.SnapshotHeader(),
		Watermarks:     st.watermarks, RescheduleScans: st.rescheduleScans,
		StolenKeysCachedUntil: st.stolenKeysCachedUntil,
		RewoundAt:             st.rewoundAt,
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

// ReadUntrustedSnapshot reads a snapshot from an untrusted source, written by this or an earlier
// release. It renders every answer again, so that DNS serves nothing that [zone.Render] would not
// produce. It fails on any corruption, and returns no partial state.
func ReadUntrustedSnapshot(r io.Reader) (State, error) {
	return readState(&snapshotReader{rerender: true, shareMemoryWith: Empty()}, r)
}

// LoadTrustedSnapshot reads a snapshot written by this node or a peer. Unlike
// [ReadUntrustedSnapshot], it only checks the structure of the answers and does not render them
// again. base is the state that the node has so far. A domain that is identical there shares its
// memory.
func LoadTrustedSnapshot(r io.Reader, base State) (State, error) {
	return readState(&snapshotReader{shareMemoryWith: base}, r)
}

// VerifySnapshotChecksums verifies the checksums of a whole snapshot. It decodes nothing, and holds
// only one frame in memory.
func VerifySnapshotChecksums(r io.Reader) error {
	return scanFrames(bufio.NewReaderSize(r, 64<<10), func(snapshotFrame) error { return nil })
}

// scanFrames verifies the frames of a snapshot, and calls visit for each. They share one buffer.
func scanFrames(r *bufio.Reader, visit func(snapshotFrame) error) error {
	sr := &snapshotReader{r: r, freeBuffers: make(chan []byte, 1)}
	if err := sr.readHeader(); err != nil {
		return err
	}
	for sr.lastSection != sectionEnd {
		f, err := sr.nextFrame()
		if err != nil {
			return err
		}
		if err := visit(f); err != nil {
			return fmt.Errorf("section %d: %w", f.section, err)
		}
		sr.recycle(f)
	}
	return nil
}

// expectEOF returns an error unless r has been read to its end.
func expectEOF(r io.ByteReader) error {
	if _, err := r.ReadByte(); err != io.EOF {
		return errors.New("trailing data after the last frame")
	}
	return nil
}

func readState(sr *snapshotReader, r io.Reader) (State, error) {
	sr.r = bufio.NewReaderSize(r, 64<<10)
	w, err := sr.readTables()
	if err != nil {
		return State{}, fmt.Errorf("read snapshot: %w", err)
	}
	return w.State, nil
}

func (r *snapshotReader) readTables() (*writer, error) {
	if err := r.readHeader(); err != nil {
		return nil, err
	}
	w := Empty().fork()
	next, err := r.readSectionsBeforeDomains(w)
	if err != nil {
		return nil, err
	}
	if w.State.StorageVersion() != r.version {
		return nil, fmt.Errorf("storage version in the header does not match the data: %w", apply.ErrCorrupt)
	}
	indexes, next, err := r.readDomains(w, next)
	if err != nil {
		return nil, err
	}
	indexing := indexes.startIndexing(w)
	err = r.readSectionsAfterDomains(w, next)
	indexing.Wait()
	if err != nil {
		return nil, err
	}
	indexes.storeCounts(w)
	return w, expectEOF(r.r)
}

func (r *snapshotReader) readHeader() error {
	head, err := r.r.Peek(MaxSnapshotHeaderSize)
	if err != nil && err != io.EOF {
		return err
	}
	version, err := SnapshotStorageVersion(head)
	if err == nil {
		err = version.Check()
	}
	if err != nil {
		return err
	}
	r.version = version
	head = head[:bytes.IndexByte(head, '\n')+1]
	r.headerCRC = crc32.Checksum(head, castagnoli)
	_, err = r.r.Discard(len(head))
	return err
}

// A snapshotReader reads and verifies the frames of a snapshot.
type snapshotReader struct {
	r               *bufio.Reader
	rerender        bool           // render all answers again
	shareMemoryWith State          // state with which domains may share memory
	version         StorageVersion // from the header
	headerCRC       uint32
	numFrames       uint64
	lastSection     byte
	auditChain      *audit.ChainEnds // from the core section
	freeBuffers     chan []byte      // frame buffers that can be reused
}

func (r *snapshotReader) readFull(b []byte) error {
	if _, err := io.ReadFull(r.r, b); err != nil {
		if err == io.EOF || err == io.ErrUnexpectedEOF {
			return errors.New("snapshot is truncated")
		}
		return err
	}
	return nil
}

// A snapshotFrame is a part of one snapshot section whose checksum has been verified.
type snapshotFrame struct {
	section byte
	body    []byte
}

// nextFrame reads and verifies one frame. It allocates in proportion to the data actually read, not
// to the length in the frame's header.
func (r *snapshotReader) nextFrame() (snapshotFrame, error) {
	prevCRC := r.headerCRC
	var h [frameHeaderSize]byte
	if err := r.readFull(h[:]); err != nil {
		return snapshotFrame{}, err
	}
	r.headerCRC = crc32.Update(r.headerCRC, castagnoli, h[:])
	size := binary.BigEndian.Uint32(h[1:])
	if size > maxSnapshotFrameSize+binary.MaxVarintLen64 {
		return snapshotFrame{}, fmt.Errorf("frame %d: %d bytes, want at most %d",
			r.numFrames, size, maxSnapshotFrameSize)
	}
	body, err := r.readBody(int(size))
	if err != nil {
		return snapshotFrame{}, err
	}
	crc := crc32.Update(crc32.Checksum(h[:5], castagnoli), castagnoli, body)
	if crc != binary.BigEndian.Uint32(h[5:]) {
		return snapshotFrame{}, fmt.Errorf("frame %d: checksum mismatch: corrupt data", r.numFrames)
	}
	f := snapshotFrame{h[0], body}
	if f.section < r.lastSection {
		return snapshotFrame{}, fmt.Errorf("frame %d: section %d follows section %d",
			r.numFrames, f.section, r.lastSection)
	}
	r.lastSection = f.section
	if f.section != sectionEnd {
		r.numFrames++
		return f, nil
	}
	if len(body) != 12 || binary.BigEndian.Uint64(body) != r.numFrames || binary.BigEndian.Uint32(body[8:]) != prevCRC {
		return snapshotFrame{}, errors.New("trailer does not match the frames read: corrupt data")
	}
	return f, nil
}

// readBody reads a frame body of the given size.
func (r *snapshotReader) readBody(size int) ([]byte, error) {
	const step = 2 * targetSnapshotFrameSize
	var body []byte
	select {
	case body = <-r.freeBuffers:
		body = body[:0]
	default:
	}
	for len(body) < size {
		start := len(body)
		body = slices.Grow(body, min(size-start, step))[:start+min(size-start, step)]
		if err := r.readFull(body[start:]); err != nil {
			return nil, err
		}
	}
	return body, nil
}

// recycle lets a later frame reuse the buffer of f.
func (r *snapshotReader) recycle(f snapshotFrame) {
	select {
	case r.freeBuffers <- f.body:
	default:
	}
}

// forEachItem calls fn for each item in f, and stops at the first error.
func (f snapshotFrame) forEachItem(fn func(item string) error) error {
	c := codec.NewDecoder(string(f.body))
	for c.Rest() != "" {
		var item string
		c.String(&item)
		if c.Err() != nil {
			return c.Err()
		}
		if err := fn(item); err != nil {
			return err
		}
	}
	return nil
}

// readSectionsBeforeDomains reads all sections that precede the domains, and returns the first
// frame after them.
func (r *snapshotReader) readSectionsBeforeDomains(w *writer) (snapshotFrame, error) {
	for {
		f, err := r.nextFrame()
		if err != nil {
			return snapshotFrame{}, err
		}
		if f.section >= sectionDomains {
			return f, w.platformConfig.Render(w.storageVersion())
		}
		if err := f.forEachItem(func(item string) error { return r.loadItem(w, f.section, item) }); err != nil {
			return snapshotFrame{}, fmt.Errorf("section %d: %w", f.section, err)
		}
	}
}

// loadItem loads one item of a section that precedes the domains. Duplicates are an error.
func (r *snapshotReader) loadItem(w *writer, section byte, item string) error {
	switch section {
	case sectionCore:
		return decodeObject(item, func(core snapshotCore) bool {
			w.raftIndex = core.Index
			w.time = core.Time
			w.timeJumps = core.TimeJumps
			w.history = History{core.Position, core.EarlierTerms, core.Origin, core.AllMemberIDs}
			w.epoch = core.Epoch
			w.rewoundAt = core.RewoundAt
			w.storedVersion = core.StorageVersion
			w.stolenKeysCachedUntil = core.StolenKeysCachedUntil
			w.storeNonPlatformSettings(core.Settings)
			w.kekVersion = core.KEKVersion
			r.auditChain = core.Audit
			w.watermarks = core.Watermarks
			w.rescheduleScans = core.RescheduleScans
			return w.accounts.LoadHeader(core.Accounts) && w.nodes.LoadHeader(core.Nodes) &&
				w.platformConfig.LoadHeader(core.PlatformConfig)
		})
	case sectionZones:
		return decodeObject(item, func(p platform.Zone) bool { return w.platformConfig.LoadZone(&p) })
	case sectionNameServers:
		return decodeObject(item, func(s platform.NameServer) bool { return w.platformConfig.LoadNameServer(&s) })
	case sectionPools:
		return decodeObject(item, func(p platform.Pool) bool { return w.platformConfig.LoadPool(&p) })
	case sectionTenants:
		return decodeObject(item, func(v accounts.Tenant) bool { return w.accounts.LoadTenant(&v) })
	case sectionTokens:
		return decodeObject(item, func(a accounts.AccessToken) bool { return w.accounts.LoadToken(&a) })
	case sectionTombstones:
		return readTombstone(&w.tombstones.ids, w.tombstones.addID, item)
	case sectionNameTombstones:
		return readTombstone(&w.tombstones.names, w.tombstones.addName, item)
	}
	return errUnknownSection
}

// errUnknownSection is returned for a snapshot section that this release does not know.
var errUnknownSection = incompatibleReleaseError("unknown snapshot section")

// decodeObject decodes a CBOR item and passes it to load, which reports whether it is valid.
func decodeObject[T any](item string, load func(T) bool) error {
	var v T
	if err := apply.Unmarshal([]byte(item), &v); err != nil {
		return incompatibleReleaseError("%w", err) // not corruption, because the frame's checksum matched
	}
	return corruptIf(!load(v))
}

// readTombstone validates item as a new member of set, and passes it to add.
func readTombstone[V ~[16]byte](set *cow.Set, add func(V), item string) error {
	if len(item) != len(ID{}) || set.Has(idFromTableKey(item)) {
		return apply.ErrCorrupt
	}
	add(V(idFromTableKey(item)))
	return nil
}

func corruptIf(bad bool) error {
	if bad {
		return apply.ErrCorrupt
	}
	return nil
}

// A snapshotIdempotentResult is the cached result of an idempotent request, as a snapshot stores
// it.
type snapshotIdempotentResult struct {
	IdempotencyKeyHash [16]byte `cbor:"1,keyasint"`
	RequestHash        [16]byte `cbor:"2,keyasint"`
	ID                 ID       `cbor:"3,keyasint"`
	Index              uint64   `cbor:"4,keyasint"`
	At                 int64    `cbor:"5,keyasint"`
	Changed            bool     `cbor:"6,keyasint"`
}

func (r cachedResult) toSnapshot(key string) snapshotIdempotentResult {
	hash := [16]byte([]byte(key))
	return snapshotIdempotentResult{hash, r.requestHash, r.objectID, r.raftIndex, r.appliedAt, r.changed}
}

// writeAuditAndResults writes the events, without their hashes, and then the cached results, oldest
// first.
func (sw *snapshotWriter) writeAuditAndResults(st State) {
	sw.beginSection(sectionAudit)
	st.audit.ScanEncodedEvents(func(event string) bool { return sw.writeItem([]byte(event)) })
	sw.beginSection(sectionIdempotentResults)
	st.idempotentResults.keyBySeq.Scan(func(_ uint64, key string) bool {
		v, _ := st.idempotentResults.byKey.Get(key)
		return sw.writeObject(v.toSnapshot(key))
	})
}

// readSectionsAfterDomains reads all sections that follow the domains, starting with the frame f.
func (r *snapshotReader) readSectionsAfterDomains(w *writer, f snapshotFrame) error {
	chain := audit.ChainEnds{}
	if r.auditChain != nil {
		chain = *r.auditChain
	}
	var events []string
	for f.section != sectionEnd {
		err := f.forEachItem(func(item string) error {
			switch f.section {
			case sectionAudit:
				if len(events) == audit.MaxEvents {
					return apply.ErrCorrupt
				}
				events = append(events, item)
				return nil
			case sectionIdempotentResults:
				return decodeObject(item, w.idempotentResults.load)
			case sectionRotations:
				return decodeObject(item, w.loadRotation)
			}
			return errUnknownSection
		})
		if err != nil {
			return fmt.Errorf("section %d: %w", f.section, err)
		}
		r.recycle(f)
		if f, err = r.nextFrame(); err != nil {
			return err
		}
	}
	log, err := audit.Load(chain, events)
	w.audit = log
	return err
}

func (w *writer) loadRotation(r Rotation) bool {
	isNew := r.ID != ID{} && w.rotations.find(r.ID) == nil
	w.rotations = append(w.rotations, &r)
	// Storage version 4 allows twice as many as commands can add, and the list never shrinks.
	return isNew && r.StolenKeys <= StolenGenerated && len(w.rotations) <= 2*MaxStoredRotations
}

func (c *idempotencyCache) load(v snapshotIdempotentResult) bool {
	key := string(v.IdempotencyKeyHash[:])
	_, duplicate := c.byKey.Get(key)
	c.add(key, cachedResult{
		requestHash: v.RequestHash,
		objectID:    v.ID,
		raftIndex:   v.Index,
		appliedAt:   v.At,
		changed:     v.Changed,
	})
	return !duplicate && v.At >= 0 && c.keyBySeq.Len() <= maxCachedResults
}
