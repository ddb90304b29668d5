package keystore

import (
	"errors"
	"fmt"

	"go.etcd.io/bbolt"
)

// verify returns an error if the file of keys, which has the given size, is damaged.
//
// The agent calls it before the first write, because a write makes bbolt trust the sizes in a
// damaged page, which could exhaust the memory. The check also reveals lost keys while the nodes
// can still supply them, and not only during an outage.
func (tx *replicaTx) verify(fileSize int64) error {
	if fileSize < tx.bolt.Size() {
		return errors.New("the file was truncated")
	}
	if err := tx.verifyPageSizes(); err != nil {
		return err
	}
	if _, err := tx.getPosition(); err != nil {
		return err
	}
	for name, b := range tx.buckets {
		if err := tx.verifyValues(b); err != nil {
			return fmt.Errorf("bucket %q: %w", name, err)
		}
	}
	// bbolt's own check finds a page that is used twice, or is also free. It comes last, because a
	// fault in its goroutine would end the agent.
	var last error
	for err := range tx.bolt.Check(bbolt.WithKVStringer(omitData{})) {
		last = err
	}
	return last
}

func (tx *replicaTx) verifyPageSizes() error {
	numPages := int(tx.bolt.Size()) / tx.bolt.DB().Info().PageSize
	for id := 0; id < numPages; id++ {
		page, err := tx.bolt.Page(id)
		if err != nil {
			return err
		}
		if page.Type != "free" {
			id += page.OverflowCount
		}
		if id >= numPages {
			return errors.New("a page extends beyond the file")
		}
	}
	return nil
}

// verifyValues checks that each value in the bucket b can be decrypted, that a search for its key
// finds it, and that the bucket has as many values as its sequence number says.
func (tx *replicaTx) verifyValues(b *bbolt.Bucket) error {
	var count uint64
	var buffer []byte
	err := b.ForEach(func(key, value []byte) (err error) {
		count++
		if buffer, err = tx.g.cipher.open(buffer[:0], key, value); err != nil {
			return err
		}
		if b.Get(key) == nil {
			return errors.New("a branch page leads away from a value")
		}
		return nil
	})
	if err == nil && count != b.Sequence() {
		return errors.New("a value is missing")
	}
	return err
}

// omitData is a bbolt.KVStringer that keeps database keys and values out of the errors of bbolt's
// consistency check. In a damaged file their lengths may be wrong, so it is not safe to print them.
type omitData struct{}

func (omitData) KeyToString([]byte) string   { return "" }
func (omitData) ValueToString([]byte) string { return "" }
