package keyusage

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/fxamacker/cbor/v2"

	"authd/cluster/disk"
	"authd/cluster/state"
)

// usageFile is the content of the file: CBOR behind its SHA-256. The forms of
// its parts are those of the memory; there is no other reader. Hand-outs are encoded one
// share at a time, so that no mail server waits for all of them.
type usageFile struct {
	Version      int               `cbor:"1,keyasint"`
	Completeness savedAs           `cbor:"2,keyasint"`
	StateTime    int64             `cbor:"3,keyasint"` // machine time of the node when it was written
	Since        int64             `cbor:"4,keyasint"`
	Gaps         []gap             `cbor:"5,keyasint"`
	Queries      map[uint64]asked  `cbor:"6,keyasint"`
	Deliveries   []cbor.RawMessage `cbor:"7,keyasint"` // handedBy
	Latest       int64             `cbor:"8,keyasint"`
	Signers      []Signer          `cbor:"9,keyasint"` // by the numbers of Handed
	Activity     []SignerActivity  `cbor:"10,keyasint"`
}

// savedAs says what happened after a file was written.
type savedAs uint8

const (
	savedSome   savedAs = 0 // anything
	savedHanded savedAs = 1 // the node gave no key; it may have answered DNS
	savedAll    savedAs = 2 // nothing
)

const (
	usageVersion = 5
	// maxUsageFile bounds what a broken file makes us read.
	maxUsageFile = 512 << 20
)

// save writes the counts. The machine's time is read first: what it says was
// applied when the counts were taken.
func (e *Tracker) save(as savedAs) error {
	f := usageFile{Version: usageVersion, Completeness: as, StateTime: e.c.State().Time()}
	for i := range e.handed {
		e.mu.Lock()
		share, err := cbor.Marshal(e.handed[i])
		e.mu.Unlock()
		if err != nil {
			return fmt.Errorf("encoding key usage: %w", err)
		}
		f.Deliveries = append(f.Deliveries, share)
	}
	e.mu.Lock()
	f.Since, f.Gaps, f.Queries, f.Latest, f.Signers, f.Activity = e.since, e.gaps, e.asked, e.latest, e.signers.list, e.signers.lives
	body, err := cbor.Marshal(f)
	e.mu.Unlock()
	if err != nil {
		return fmt.Errorf("encoding key usage: %w", err)
	}
	sum := sha256.Sum256(body)
	err = disk.ReplaceFile(e.path, func(w io.Writer) error {
		_, first := w.Write(sum[:])
		_, second := w.Write(body)
		return errors.Join(first, second)
	})
	if err != nil {
		return fmt.Errorf("writing key usage: %w", err)
	}
	return nil
}

// load reads the saved counts. If the file is not complete, the time since it was saved is unknown.
func (e *Tracker) load(now int64) error {
	info, err := os.Stat(e.path)
	if errors.Is(err, os.ErrNotExist) {
		e.lost(0, now)
		return nil
	}
	if err != nil {
		return err
	}
	if info.Size() > maxUsageFile {
		return fmt.Errorf("%d bytes, at most %d", info.Size(), maxUsageFile)
	}
	data, err := os.ReadFile(e.path)
	if err != nil {
		return err
	}
	f, err := parseUsage(data)
	if err != nil {
		return err
	}
	e.since, e.gaps, e.latest = f.Since, f.Gaps, f.Latest
	if f.Queries != nil {
		e.asked = f.Queries
	}
	if e.handed, e.signers, e.entries, err = f.handed(); err != nil {
		return err
	}
	switch f.Completeness {
	case savedAll:
	case savedHanded:
		e.since, e.latest = now, max(e.latest, now)
	default:
		e.lost(f.StateTime, now)
	}
	return nil
}

func parseUsage(data []byte) (f usageFile, err error) {
	if len(data) < sha256.Size {
		return f, errors.New("cut short")
	}
	body := data[sha256.Size:]
	if sum := sha256.Sum256(body); !bytes.Equal(sum[:], data[:sha256.Size]) {
		return f, errors.New("its checksum is wrong")
	}
	if err := usageMode().Unmarshal(body, &f); err != nil && f.Version == usageVersion {
		return f, err
	}
	if f.Version != usageVersion {
		return f, fmt.Errorf("%w: version %d, this program reads %d: install the release that ran here before", state.ErrOtherRelease, f.Version, usageVersion)
	}
	return f, nil
}

func usageMode() cbor.DecMode {
	mode, err := cbor.DecOptions{MaxMapPairs: maxHanded, MaxArrayElements: maxHanded}.DecMode()
	if err != nil {
		panic("key usage: " + err.Error())
	}
	return mode
}

// handed decodes the hand-outs. It refuses those to signers that are not in the list.
func (f *usageFile) handed() (by handedBy, signers signerTable, entries int, err error) {
	by = newHanded()
	signers, ok := tableOf(f.Signers, f.Activity)
	if !ok || len(f.Deliveries) != handedShares {
		return by, signers, 0, errors.New("a signer is there twice, or hand-outs are missing")
	}
	mode := usageMode()
	for i, share := range f.Deliveries {
		if err := mode.Unmarshal(share, &by[i]); err != nil {
			return by, signers, 0, err
		}
		for _, list := range by[i] {
			entries += len(list)
			for _, h := range list {
				if int(h.Signer) >= len(f.Signers) || f.Signers[h.Signer] == (Signer{}) {
					return by, signers, 0, fmt.Errorf("signer %d is not there", h.Signer)
				}
			}
		}
	}
	return by, signers, entries, nil
}
