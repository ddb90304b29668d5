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

// A usageFile is a Tracker's state on disk, stored as a SHA-256 checksum followed by CBOR. It
// reuses the in-memory types, because no other program reads it. Deliveries are encoded one shard
// at a time, so that saving does not block signers for long.
type usageFile struct {
	Version          int               `cbor:"1,keyasint"`
	Complete         bool              `cbor:"2,keyasint"` // the node has delivered no key since the file was written
	StateTime        int64             `cbor:"3,keyasint"` // the replicated state's time when the file was written
	Gaps             []dataGap         `cbor:"5,keyasint"`
	DeliveryShards   []cbor.RawMessage `cbor:"7,keyasint"` // one element per shard of a deliveryTable
	Signers          []Signer          `cbor:"9,keyasint"` // indexed by delivery.SignerNumber
	SignerActivities []SignerActivity  `cbor:"10,keyasint"`
}

const (
	usageFileVersion = 6
	// maxUsageFileSize limits the bytes that are read from a corrupt file.
	maxUsageFileSize = 512 << 20
)

// save writes the tracker's data to disk. It reads the state's time first, so that the node had
// applied everything up to that time when the data was collected.
func (t *Tracker) save(complete bool) error {
	f := usageFile{Version: usageFileVersion, Complete: complete, StateTime: t.config.State().Time()}
	for i := range t.deliveries {
		t.mu.Lock()
		shard, err := cbor.Marshal(t.deliveries[i])
		t.mu.Unlock()
		if err != nil {
			return fmt.Errorf("encoding key usage: %w", err)
		}
		f.DeliveryShards = append(f.DeliveryShards, shard)
	}
	t.mu.Lock()
	f.Gaps = t.gaps
	f.Signers = t.signers.byNumber
	f.SignerActivities = t.signers.activities
	body, err := cbor.Marshal(f)
	t.mu.Unlock()
	if err != nil {
		return fmt.Errorf("encoding key usage: %w", err)
	}
	checksum := sha256.Sum256(body)
	err = disk.ReplaceFile(t.path, func(w io.Writer) error {
		_, checksumErr := w.Write(checksum[:])
		_, bodyErr := w.Write(body)
		return errors.Join(checksumErr, bodyErr)
	})
	if err != nil {
		return fmt.Errorf("writing key usage: %w", err)
	}
	return nil
}

// load reads the saved data. Unless the file is marked as complete, it treats usage since the file
// was written as unknown.
func (t *Tracker) load(now int64) error {
	info, err := os.Stat(t.path)
	if errors.Is(err, os.ErrNotExist) {
		t.recordGap(0, now)
		return nil
	}
	if err != nil {
		return err
	}
	if info.Size() > maxUsageFileSize {
		return fmt.Errorf("file size %d exceeds the limit of %d bytes", info.Size(), maxUsageFileSize)
	}
	data, err := os.ReadFile(t.path)
	if err != nil {
		return err
	}
	f, err := parseUsageFile(data)
	if err != nil {
		return err
	}
	t.gaps = f.Gaps
	if t.deliveries, t.signers, t.numDeliveries, err = f.decodeDeliveries(); err != nil {
		return err
	}
	if !f.Complete {
		t.recordGap(f.StateTime, now)
	}
	return nil
}

func parseUsageFile(data []byte) (f usageFile, err error) {
	if len(data) < sha256.Size {
		return f, errors.New("file is truncated")
	}
	body := data[sha256.Size:]
	if checksum := sha256.Sum256(body); !bytes.Equal(checksum[:], data[:sha256.Size]) {
		return f, errors.New("checksum mismatch")
	}
	if err := usageDecMode().Unmarshal(body, &f); err != nil && f.Version == usageFileVersion {
		return f, err
	}
	if f.Version != usageFileVersion {
		return f, fmt.Errorf("%w: file version is %d, but this release reads version %d: reinstall the release that this node ran before", state.ErrIncompatibleRelease, f.Version, usageFileVersion)
	}
	return f, nil
}

func usageDecMode() cbor.DecMode {
	mode, err := cbor.DecOptions{MaxMapPairs: maxDeliveries, MaxArrayElements: maxDeliveries}.DecMode()
	if err != nil {
		panic("key usage: " + err.Error())
	}
	return mode
}

// decodeDeliveries decodes the file's deliveries and signers, and counts the deliveries. It returns
// an error if a delivery refers to an unknown signer.
func (f *usageFile) decodeDeliveries() (table deliveryTable, signers signerTable, entries int, err error) {
	table = newDeliveryTable()
	signers, ok := newSignerTable(f.Signers, f.SignerActivities)
	if !ok || len(f.DeliveryShards) != NumShards {
		return table, signers, 0, errors.New("invalid signer table or missing delivery shards")
	}
	mode := usageDecMode()
	for i, shard := range f.DeliveryShards {
		if err := mode.Unmarshal(shard, &table[i]); err != nil {
			return table, signers, 0, err
		}
		for _, list := range table[i] {
			entries += len(list)
			for _, d := range list {
				if int(d.SignerNumber) >= len(f.Signers) || f.Signers[d.SignerNumber] == (Signer{}) {
					return table, signers, 0, fmt.Errorf("delivery refers to unknown signer %d", d.SignerNumber)
				}
			}
		}
	}
	return table, signers, entries, nil
}
