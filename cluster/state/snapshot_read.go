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
func ReadSnapshotSharing(r io.Reader, near State) (State, error) {
	return read(&snapshotReader{anew: true, near: near.tables()}, r)
}

// LoadSnapshot reads a snapshot of this node or of a peer. Answers of this release's Form
// are taken as they are, after a check of their shape. Domains that near has just the
// same share its memory.
func LoadSnapshot(r io.Reader, near State) (State, error) {
	return read(&snapshotReader{near: near.tables()}, r)
}

// CheckSnapshot reads a snapshot to its end, and fails if a checksum does not fit. It decodes nothing, and holds one frame at a time.
func CheckSnapshot(r io.Reader) error {
	i := &snapshotReader{r: bufio.NewReaderSize(r, 64<<10)}
	err := i.header()
	for err == nil && i.last != sectionEnd {
		_, err = i.next()
	}
	return err
}

func read(i *snapshotReader, r io.Reader) (State, error) {
	i.r = bufio.NewReaderSize(r, 64<<10)
	t, err := i.snapshot()
	if err != nil {
		return State{}, fmt.Errorf("reading snapshot: %w", err)
	}
	return State{t: t}, nil
}

func (r *snapshotReader) snapshot() (*tables, error) {
	if err := r.header(); err != nil {
		return nil, err
	}
	w := &writer{tables: new(tables)}
	next, err := r.shared(w)
	if err != nil {
		return nil, err
	}
	if (State{t: w.tables}).StorageVersion() != r.version {
		return nil, fmt.Errorf("the storage version in the header is not that of the data: %w", apply.ErrCorrupt)
	}
	indexes, next, err := r.domains(w, next)
	if err != nil {
		return nil, err
	}
	under := w.indexAll(indexes)
	err = r.history(w, next)
	if under.Wait(); err != nil {
		return nil, err
	}
	w.countAll(indexes)
	if _, err := r.r.ReadByte(); err != io.EOF {
		return nil, errors.New("bytes behind the end")
	}
	return w.tables, nil
}

func (r *snapshotReader) header() error {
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
	r.total = crc32.Checksum(head, castagnoli)
	_, err = r.r.Discard(len(head))
	return err
}

// snapshotReader reads frames and checks them.
type snapshotReader struct {
	r       *bufio.Reader
	anew    bool           // render every answer
	near    *tables        // domains may share its memory; nil: none
	version StorageVersion // of the header
	total   uint32
	frames  uint64
	last    byte
	keys    int         // public keys of the domains
	spare   chan []byte // bodies of frames that nothing refers to any more
}

func (r *snapshotReader) full(b []byte) error {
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
func (r *snapshotReader) next() (frame, error) {
	before := r.total
	var h [frameHeader]byte
	if err := r.full(h[:]); err != nil {
		return frame{}, err
	}
	r.total = crc32.Update(r.total, castagnoli, h[:])
	size := binary.BigEndian.Uint32(h[1:])
	if size > frameLimit+binary.MaxVarintLen64 {
		return frame{}, fmt.Errorf("frame %d: %d bytes, at most %d", r.frames, size, frameLimit)
	}
	body, err := r.body(int(size))
	if err != nil {
		return frame{}, err
	}
	crc := crc32.Update(crc32.Checksum(h[:5], castagnoli), castagnoli, body)
	if crc != binary.BigEndian.Uint32(h[5:]) {
		return frame{}, fmt.Errorf("frame %d: the checksum does not fit: damaged", r.frames)
	}
	f := frame{h[0], body}
	if f.section < r.last {
		return frame{}, fmt.Errorf("frame %d: section %d behind section %d", r.frames, f.section, r.last)
	}
	r.last = f.section
	if f.section != sectionEnd {
		r.frames++
		return f, nil
	}
	if len(body) != 12 || binary.BigEndian.Uint64(body) != r.frames || binary.BigEndian.Uint32(body[8:]) != before {
		return frame{}, errors.New("the end does not fit what was read: damaged")
	}
	return f, nil
}

// body reads the bytes of a frame.
func (r *snapshotReader) body(size int) ([]byte, error) {
	const step = 2 * frameAim
	var body []byte
	select {
	case body = <-r.spare:
		body = body[:0]
	default:
	}
	for len(body) < size {
		start := len(body)
		body = slices.Grow(body, min(size-start, step))[:start+min(size-start, step)]
		if err := r.full(body[start:]); err != nil {
			return nil, err
		}
	}
	return body, nil
}

// items walks a frame's items.
func (f frame) items(each func(item string) error) error {
	r := reading(string(f.body))
	for r.s != "" {
		item := r.next()
		if r.err != nil {
			return r.err
		}
		if err := each(item); err != nil {
			return err
		}
	}
	return nil
}

// shared reads every section before the domains and gives the first frame that
// it did not read.
func (r *snapshotReader) shared(w *writer) (frame, error) {
	for {
		f, err := r.next()
		if err != nil {
			return frame{}, err
		}
		if f.section >= sectionDomains {
			return f, w.zones.Render(w.StorageVersion())
		}
		if err := f.items(func(item string) error { return w.readShared(f.section, item) }); err != nil {
			return frame{}, fmt.Errorf("section %d: %w", f.section, err)
		}
	}
}

// readShared reads one object; none may be there twice.
func (w *writer) readShared(section byte, item string) error {
	switch section {
	case sectionMachine:
		return object(item, func(m snapshotMachine) bool {
			w.index, w.time, w.epoch, w.version, w.versionPinned = m.Index, m.Time, m.Epoch, m.StorageVersion, m.VersionPinned
			w.deletedExposure = m.DeletedExposure
			w.keepSettings(m.Settings)
			w.kek, w.chain, w.rotations.last, w.sweeps = m.KEK, m.Audit, m.RotationNumber, m.Sweeps
			return w.accounts.LoadHeader(m.Accounts) && w.nodes.LoadHeader(m.Nodes) && w.zones.LoadHeader(m.PlatformConfig) && w.readVendors(m.Vendors, m.VendorNumber)
		})
	case sectionPlatforms:
		return object(item, func(p platform.Zone) bool { return w.zones.LoadZone(&p) })
	case sectionServers:
		return object(item, func(s platform.NameServer) bool { return w.zones.LoadNameServer(&s) })
	case sectionPools:
		return object(item, func(p platform.Pool) bool { return w.zones.LoadPool(&p) })
	case sectionTenants:
		return object(item, func(t accounts.Tenant) bool { return w.accounts.LoadTenant(&t) })
	case sectionAccess:
		return object(item, func(a accounts.AccessToken) bool { return w.accounts.LoadToken(&a) })
	case sectionGone:
		return readTombstone(&w.gone, w.addTombstone, item)
	case sectionGoneBound:
		return readTombstone(&w.goneBound, w.addTombstoneHash, item)
	}
	return errSection
}

// errSection is what is said of a section that this program doesn't know.
var errSection = otherRelease("this program doesn't know the section")

// object decodes one object and hands it on; keep says whether it is sound.
func object[T any](item string, keep func(T) bool) error {
	var v T
	if err := apply.Unmarshal([]byte(item), &v); err != nil {
		return otherRelease("%w", err) // the frame's checksum fits
	}
	return damagedIf(!keep(v))
}

// readTombstone adds a tombstone.
func readTombstone[V ~[16]byte](set *cow.Set, add func(V), item string) error {
	if len(item) != len(ID{}) || set.Has(idOf(item)) {
		return apply.ErrCorrupt
	}
	add(V(idOf(item)))
	return nil
}

func damagedIf(bad bool) error {
	if bad {
		return apply.ErrCorrupt
	}
	return nil
}
