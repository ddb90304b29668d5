package disk

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"runtime/debug"

	"go.etcd.io/bbolt"
)

// checkLogStructure returns an error that wraps [ErrCorrupt] if the pages of the bbolt file at path
// do not form a valid tree. It writes nothing.
//
// bbolt walks the tree when it opens a file for writing, but does so in a goroutine of its own, in
// which a damaged page would crash the process.
func checkLogStructure(path string) (err error) {
	info, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) || err == nil && info.Size() == 0 {
		return nil
	}
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("%w: %v", ErrCorrupt, r)
		}
	}()
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{ReadOnly: true, Timeout: fileLockTimeout})
	if err != nil {
		return err
	}
	defer db.Close()
	return db.View(func(tx *bbolt.Tx) error {
		root := tx.Cursor().Bucket()
		stats := root.Stats()
		if int64(stats.BranchAlloc+stats.LeafAlloc) > tx.Size() {
			return fmt.Errorf("%w: the pages are larger than the file", ErrCorrupt)
		}
		return tx.ForEach(func(name []byte, b *bbolt.Bucket) error {
			if b == nil || string(name) != "logs" && string(name) != "conf" {
				return fmt.Errorf("%w: unknown bucket", ErrCorrupt)
			}
			return checkKeyOrder(b)
		})
	})
}

// checkKeyOrder checks that the keys of b are sorted, and that a search finds each of them.
func checkKeyOrder(b *bbolt.Bucket) error {
	var previous []byte
	return b.ForEach(func(key, _ []byte) error {
		if len(key) > bbolt.MaxKeySize || bytes.Compare(previous, key) >= 0 || b.Get(key) == nil {
			return fmt.Errorf("%w: keys are out of order", ErrCorrupt)
		}
		previous = key
		return nil
	})
}
