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

// ReadSnapshot reads what WriteSnapshot wrote, in this or a released version, and makes
// every answer anew: whatever a snapshot from outside claims, DNS answers nothing
// that Render would not make. It fails on any damage; nothing of a damaged snapshot
// is returned.
func ReadSnapshot(r io.Reader) (State, error) { return ReadSnapshotSharing(r, State{}) }

// ReadSnapshotNear is ReadSnapshot where domains that near has just the same share its memory.
func ReadSnapshotSharing(r io.Reader, base State) (State, error) {
	return readState(&snapshotReader{rerender: true, base: base.tables()}, r)
}

// LoadSnapshot reads a snapshot of this node or of a peer. Answers of this release's Form
// are taken as they are, after a check of their shape. Domains that near has just the
// same share its memory.
func LoadSnapshot(r io.Reader, base State) (State, error) {
	return readState(&snapshotReader{base: base.tables()}, r)
}

// CheckSnapshot reads a snapshot to its end, and fails if a checksum does not fit. It decodes nothing, and holds one frame at a time.
func CheckSnapshot(r io.Reader) error {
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
		return State{}, fmt.Errorf("reading snapshot: %w", err)
	}
	return State{t: t}, nil
}

func (r *snapshotReader) readTables() (*tables, error) {
	if err := r.readHeader(); err != nil {
		return nil, err
	}
	w := &writer{tables: new(tables)}
	next, err := r.readLeadingSections(w)
	if err != nil {
		return nil, err
	}
	if (State{t: w.tables}).StorageVersion() != r.version {
		return nil, fmt.Errorf("the storage version in the header is not that of the data: %w", apply.ErrCorrupt)
	}
	indexes, next, err := r.readDomains(w, next)
	if err != nil {
		return nil, err
	}
	indexing := w.startIndexing(indexes)
	err = r.readTrailingSections(w, next)
	if indexing.Wait(); err != nil {
		return nil, err
	}
	w.applyCounts(indexes)
	if _, err := r.r.ReadByte(); err != io.EOF {
		return nil, errors.New("bytes behind the end")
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

// snapshotReader reads frames and checks them.
type snapshotReader struct {
	r           *bufio.Reader
	rerender    bool           // render every answer
	base        *tables        // domains may share its memory; nil: none
	version     StorageVersion // of the header
	headerCRC   uint32
	frames      uint64
	lastSection byte
	numKeys     int         // public keys of the domains
	spare       chan []byte // bodies of frames that nothing refers to any more
}

func (r *snapshotReader) readFull(b []byte) error {
	if _, err := io.ReadFull(r.r, b); err != nil {
		if err == io.EOF || err == io.ErrUnexpectedEOF {
			return errors.New("cut short")
		}
		return err
	}
	return nil
}

// frame is one checked frame.
type frame struct {
	section byte
	body    []byte
}

// next reads one frame. Memory grows with what was read, never with what a
// length claims.
func (r *snapshotReader) nextFrame() (frame, error) {
	prevCRC := r.headerCRC
	var h [frameHeaderSize]byte
	if err := r.readFull(h[:]); err != nil {
		return frame{}, err
	}
	r.headerCRC = crc32.Update(r.headerCRC, castagnoli, h[:])
	size := binary.BigEndian.Uint32(h[1:])
	if size > maxFrameSize+binary.MaxVarintLen64 {
		return frame{}, fmt.Errorf("frame %d: %d bytes, at most %d", r.frames, size, maxFrameSize)
	}
	body, err := r.readBody(int(size))
	if err != nil {
		return frame{}, err
	}
	crc := crc32.Update(crc32.Checksum(h[:5], castagnoli), castagnoli, body)
	if crc != binary.BigEndian.Uint32(h[5:]) {
		return frame{}, fmt.Errorf("frame %d: the checksum does not fit: damaged", r.frames)
	}
	f := frame{h[0], body}
	if f.section < r.lastSection {
		return frame{}, fmt.Errorf("frame %d: section %d behind section %d", r.frames, f.section, r.lastSection)
	}
	r.lastSection = f.section
	if f.section != sectionEnd {
		r.frames++
		return f, nil
	}
	if len(body) != 12 || binary.BigEndian.Uint64(body) != r.frames || binary.BigEndian.Uint32(body[8:]) != prevCRC {
		return frame{}, errors.New("the end does not fit what was read: damaged")
	}
	return f, nil
}

// body reads the bytes of a frame.
func (r *snapshotReader) readBody(size int) ([]byte, error) {
	const step = 2 * targetFrameSize
	var body []byte
	select {
	case body = <-r.spare:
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

// items walks a frame's items.
func (f frame) forEachItem(fn func(item string) error) error {
	r := newDecoder(string(f.body))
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

// shared reads every section before the domains and gives the first frame that
// it did not read.
func (r *snapshotReader) readLeadingSections(w *writer) (frame, error) {
	for {
		f, err := r.nextFrame()
		if err != nil {
			return frame{}, err
		}
		if f.section >= sectionDomains {
			return f, w.platformConfig.Render(w.StorageVersion())
		}
		if err := f.forEachItem(func(item string) error { return w.loadItem(f.section, item) }); err != nil {
			return frame{}, fmt.Errorf("section %d: %w", f.section, err)
		}
	}
}

// readShared reads one object; none may be there twice.
func (w *writer) loadItem(section byte, item string) error {
	switch section {
	case sectionCore:
		return decodeObject(item, func(core snapshotCore) bool {
			w.index, w.time, w.epoch, w.version, w.versionPinned = core.Index, core.Time, core.Epoch, core.StorageVersion, core.VersionPinned
			w.deletedExposure = core.DeletedExposure
			w.storeOwnSettings(core.Settings)
			w.kekVersion, w.loadedChain, w.rotations.last, w.rescheduleScans = core.KEK, core.Audit, core.RotationNumber, core.Sweeps
			return w.accounts.LoadHeader(core.Accounts) && w.nodes.LoadHeader(core.Nodes) && w.platformConfig.LoadHeader(core.PlatformConfig) && w.loadVendors(core.Vendors, core.VendorNumber)
		})
	case sectionZones:
		return decodeObject(item, func(p platform.Zone) bool { return w.platformConfig.LoadZone(&p) })
	case sectionServers:
		return decodeObject(item, func(s platform.NameServer) bool { return w.platformConfig.LoadNameServer(&s) })
	case sectionPools:
		return decodeObject(item, func(p platform.Pool) bool { return w.platformConfig.LoadPool(&p) })
	case sectionTenants:
		return decodeObject(item, func(t accounts.Tenant) bool { return w.accounts.LoadTenant(&t) })
	case sectionTokens:
		return decodeObject(item, func(a accounts.AccessToken) bool { return w.accounts.LoadToken(&a) })
	case sectionTombstones:
		return readTombstone(&w.tombstones, w.addTombstone, item)
	case sectionNameTombstones:
		return readTombstone(&w.nameTombstones, w.addTombstoneHash, item)
	}
	return errUnknownSection
}

// errSection is what is said of a section that this program doesn't know.
var errUnknownSection = otherReleaseError("this program doesn't know the section")

// object decodes one object and hands it on; keep says whether it is sound.
func decodeObject[T any](item string, load func(T) bool) error {
	var v T
	if err := apply.Unmarshal([]byte(item), &v); err != nil {
		return otherReleaseError("%w", err) // the frame's checksum fits
	}
	return corruptIf(!load(v))
}

// readTombstone adds a tombstone.
func readTombstone[V ~[16]byte](set *cow.Set, add func(V), item string) error {
	if len(item) != len(ID{}) || set.Has(idFromKey(item)) {
		return apply.ErrCorrupt
	}
	add(V(idFromKey(item)))
	return nil
}

func corruptIf(bad bool) error {
	if bad {
		return apply.ErrCorrupt
	}
	return nil
}
