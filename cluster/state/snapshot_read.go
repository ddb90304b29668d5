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

	"authd/cluster/state/accounts"
	"authd/cluster/state/apply"
	"authd/cluster/state/cow"
	"authd/cluster/state/platform"
)

// ReadUntrustedSnapshot reads a snapshot from an untrusted source, written by this or an earlier
// release. It renders every answer again, so that DNS serves nothing that [zone.Render] would not
// produce. It fails on any corruption, and returns no partial state.
func ReadUntrustedSnapshot(r io.Reader) (State, error) { return ReadSnapshotSharingMemory(r, State{}) }

// ReadSnapshotSharingMemory is like [ReadUntrustedSnapshot], but domains that are identical in base
// share its memory.
func ReadSnapshotSharingMemory(r io.Reader, base State) (State, error) {
	return readState(&snapshotReader{rerender: true, shareMemoryWith: base.tables()}, r)
}

// LoadTrustedSnapshot reads a snapshot written by this node or a peer. Unlike
// [ReadUntrustedSnapshot], it only checks the structure of the answers and does not render them
// again. Domains that are identical in base share its memory.
func LoadTrustedSnapshot(r io.Reader, base State) (State, error) {
	return readState(&snapshotReader{shareMemoryWith: base.tables()}, r)
}

// VerifySnapshotChecksums verifies the checksums of a whole snapshot. It decodes nothing, and holds
// only one frame in memory.
func VerifySnapshotChecksums(r io.Reader) error {
	sr := &snapshotReader{r: bufio.NewReaderSize(r, 64<<10)}
	err := sr.readHeader()
	for err == nil && sr.lastSection != sectionEnd {
		_, err = sr.nextFrame()
	}
	return err
}

func readState(sr *snapshotReader, r io.Reader) (State, error) {
	sr.r = bufio.NewReaderSize(r, 64<<10)
	t, err := sr.readTables()
	if err != nil {
		return State{}, fmt.Errorf("read snapshot: %w", err)
	}
	return t.state(), nil
}

func (r *snapshotReader) readTables() (*tables, error) {
	if err := r.readHeader(); err != nil {
		return nil, err
	}
	w := &writer{tables: new(tables)}
	next, err := r.readSectionsBeforeDomains(w)
	if err != nil {
		return nil, err
	}
	if w.state().StorageVersion() != r.version {
		return nil, fmt.Errorf("storage version in the header does not match the data: %w", apply.ErrCorrupt)
	}
	indexes, next, err := r.readDomains(w, next)
	if err != nil {
		return nil, err
	}
	indexing := w.startIndexing(indexes)
	err = r.readSectionsAfterDomains(w, next)
	indexing.Wait()
	if err != nil {
		return nil, err
	}
	w.storeDomainCounts(indexes)
	if _, err := r.r.ReadByte(); err != io.EOF {
		return nil, errors.New("trailing data after the last frame")
	}
	return w.tables, nil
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
	r                 *bufio.Reader
	rerender          bool           // render all answers again
	shareMemoryWith   *tables        // state with which domains may share memory, or nil
	version           StorageVersion // from the header
	headerCRC         uint32
	numFrames         uint64
	lastSection       byte
	keysNotYetIndexed int         // keys of the domains that the key index has yet to account for
	freeBuffers       chan []byte // frame buffers that can be reused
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
	r := newDecodingCodec(string(f.body))
	for r.in != "" {
		item := r.readString()
		if r.err != nil {
			return r.err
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
			return f, w.platformConfig.Render(w.StorageVersion())
		}
		if err := f.forEachItem(func(item string) error { return w.loadSnapshotItem(f.section, item) }); err != nil {
			return snapshotFrame{}, fmt.Errorf("section %d: %w", f.section, err)
		}
	}
}

// loadSnapshotItem loads one item of a section that precedes the domains. Duplicates are an error.
func (w *writer) loadSnapshotItem(section byte, item string) error {
	switch section {
	case sectionCore:
		return decodeObject(item, func(core snapshotCore) bool {
			w.raftIndex = core.Index
			w.time = core.Time
			w.timeJumps = core.TimeJumps
			w.position, w.earlierTerms = core.Position, core.EarlierTerms
			w.origin, w.allMemberIDs = core.Origin, core.AllMemberIDs
			w.epoch = core.Epoch
			w.storedVersion = core.StorageVersion
			w.leaksCachedUntil = core.LeaksCachedUntil
			w.storeNonPlatformSettings(core.Settings)
			w.kekVersion = core.KEKVersion
			w.snapshotAuditChain = core.Audit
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
		return decodeObject(item, func(t accounts.Tenant) bool { return w.accounts.LoadTenant(&t) })
	case sectionTokens:
		return decodeObject(item, func(a accounts.AccessToken) bool { return w.accounts.LoadToken(&a) })
	case sectionTombstones:
		return readTombstone(&w.idTombstones, w.addIDTombstone, item)
	case sectionNameTombstones:
		return readTombstone(&w.nameTombstones, w.addNameTombstoneByHash, item)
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
