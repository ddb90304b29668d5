package keystore

import (
	"errors"
	"io"
	"io/fs"
	"log/slog"
	"math"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/bbolt"

	"authd/internal/atomicfile"
)

// A feedPosition says how far a [generation] has followed the change feed. Later releases read it,
// so the JSON names never change.
type feedPosition struct {
	Cursor string `json:"Cursor"`
	// Source identifies the token, the settings and the release to which the cursor belongs.
	Source     []byte `json:"Source"`
	IsComplete bool   `json:"IsComplete"` // the full list has ended
	// ConfirmedAt is the start of the lease of all key sets that are not due.
	ConfirmedAt time.Time `json:"ConfirmedAt"`
	// LogIndex is the highest of the pages that announced anything. A reply with a lower one may have a
	// key that the feed has dropped. A restore sets the log back, but also begins a new generation.
	LogIndex uint64 `json:"LogIndex"`
	HasIndex bool   `json:"HasIndex,omitempty"` // the file has indexBucket
}

// A generation is a file that holds one full list of the feed, with the changes since. After any
// failure it is only read, and all its sets are due. It is safe for concurrent use.
type generation struct {
	cipher   *cacheCipher
	file     *dbFile
	logger   *slog.Logger
	isOnDisk bool
	maxSize  int64 // from which it takes no further names, or 0
	recent   recentSets

	logPanicOnce sync.Once

	position atomic.Pointer[feedPosition] // never ahead of the key sets
	pending  atomic.Pointer[pendingIndex] // nil once the list has ended
	err      atomic.Pointer[error]        // the first failure

	writeMu sync.Mutex // lets no write follow a failure, and guards intactAt
	// intactAt is the file's modification time when it was last verified or written.
	intactAt time.Time
}

// initialize prepares a new file.
func (g *generation) initialize(position feedPosition) error {
	position.HasIndex = true
	g.position.Store(&position)
	g.pending.Store(new(pendingIndex))
	_, err := g.file.transact(true, func(tx *bbolt.Tx) (struct{}, error) {
		for _, name := range append(setBuckets[:], indexBucket, positionBucket) {
			if _, err := tx.CreateBucket([]byte(name)); err != nil {
				return struct{}{}, err
			}
		}
		return struct{}{}, (&replicaTx{g: g, bolt: tx}).setPosition(position)
	})
	return err
}

// load prepares g for its existing file.
func (g *generation) load() error {
	position, err := g.file.transact(false, func(tx *bbolt.Tx) (feedPosition, error) {
		return (&replicaTx{g: g, bolt: tx}).getPosition()
	})
	g.position.Store(&position)
	if err != nil || position.IsComplete || !position.HasIndex {
		return err
	}
	pending, err := g.file.transact(false, func(bolt *bbolt.Tx) (*pendingIndex, error) {
		tx, err := newReplicaTx(g, bolt, nil)
		if err != nil {
			return nil, err
		}
		return tx.rebuildPendingIndex()
	})
	g.pending.Store(pending)
	return err
}

// close closes g, which may be nil.
func (g *generation) close() {
	if g != nil {
		g.file.close()
		g.recent.clear()
	}
}

// discard is like close, for a generation whose file is about to be deleted.
func (g *generation) discard() {
	if g != nil {
		g.file.discard()
		g.recent.clear()
	}
}

// fail records and logs the first failure. It ignores nil.
func (g *generation) fail(err error) {
	if err == nil || errors.Is(err, errClosed) {
		return
	}
	isFirst := g.err.CompareAndSwap(nil, new(err))
	switch {
	case g.file.isAbandoned():
		g.logPanicOnce.Do(func() { logPanic(g.logger, g.file.panicErr) })
	case !isFirst:
	case errors.Is(err, errDamaged):
		g.logger.Warn("the cache is damaged, so the agent loads all keys again", "error", err)
	default:
		g.logger.Error(diskFailureMessage, "error", err)
	}
}

func logPanic(logger *slog.Logger, err *panicError) {
	logger.Error("an operation on the cache panicked, so the agent loads all keys again. "+
		"Unless the disk has failed or another program has changed the file, please report this as a bug",
		"error", err, "stack", string(err.stack))
}

// failure returns the first failure, or nil.
func (g *generation) failure() error {
	if err := g.err.Load(); err != nil {
		return *err
	}
	return nil
}

// transact runs f in a transaction. An error fails g.
func (g *generation) transact[T any](isWritable bool, f func(*replicaTx) (T, error)) (T, error) {
	pending := g.pending.Load() // first, because the transaction may not yet see the written index
	value, err := g.file.transact(isWritable, func(bolt *bbolt.Tx) (value T, err error) {
		tx, err := newReplicaTx(g, bolt, pending)
		if err != nil {
			return value, err
		}
		return f(tx)
	})
	g.fail(err)
	return value, err
}

// update runs f in a transaction, and waits for the disk.
func (g *generation) update(f func(*replicaTx) error) error {
	g.writeMu.Lock()
	defer g.writeMu.Unlock()
	if err := g.checkIntactLocked(); err != nil {
		return err
	}
	if _, err := g.transact(true, func(tx *replicaTx) (struct{}, error) { return struct{}{}, f(tx) }); err != nil {
		return err
	}
	if info, err := g.file.os.Stat(); err == nil { // otherwise the next check verifies the file
		g.intactAt = info.ModTime()
	}
	return nil
}

// checkIntact returns g's failure, if it has any. It first verifies the file, unless only this process
// has changed that since the last time. Verifying may abandon a file that still has most keys, so call
// it only while a node answers.
func (g *generation) checkIntact() error {
	g.writeMu.Lock()
	defer g.writeMu.Unlock()
	return g.checkIntactLocked()
}

func (g *generation) checkIntactLocked() error {
	if err := g.failure(); err != nil {
		return err
	}
	info, err := g.file.os.Stat()
	if errors.Is(err, os.ErrClosed) {
		return errClosed
	} else if err != nil {
		g.fail(err)
		return err
	}
	if info.ModTime().Equal(g.intactAt) {
		return nil
	}
	g.intactAt = info.ModTime()
	_, err = g.transact(false, func(tx *replicaTx) (struct{}, error) {
		return struct{}{}, damaged(tx.verify(info.Size()))
	})
	return err
}

// isDeletedFrom reports whether path no longer leads to g's file.
func (g *generation) isDeletedFrom(path string) bool {
	own, err := g.file.os.Stat()
	if err != nil {
		return false
	}
	found, err := os.Stat(path)
	if err != nil {
		return errors.Is(err, fs.ErrNotExist)
	}
	return !os.SameFile(own, found)
}

// errMoved is the failure of a generation whose content is now in another one.
var errMoved = errors.New("the keys are in a new file")

// moveTo copies g's file to path. After that, g takes no more writes, which the copy would lack.
func (g *generation) moveTo(path string) error {
	g.writeMu.Lock()
	defer g.writeMu.Unlock()
	err := atomicfile.Write(path, func(w *os.File) error {
		_, err := io.Copy(w, io.NewSectionReader(g.file.os, 0, math.MaxInt64))
		return err
	})
	if err == nil {
		g.err.CompareAndSwap(nil, new(errMoved))
	}
	return err
}

// lookup returns the entry for q, whose set may have no keys. A failure gives an empty entry, for which
// the store asks a node.
func (g *generation) lookup(q Query) replicaEntry {
	position := g.position.Load() // first, so that it confirms no set that a later page replaces
	e, err := g.transact(false, func(tx *replicaTx) (replicaEntry, error) { return tx.lookup(q) })
	if err != nil || e.set == nil {
		return replicaEntry{}
	}
	if !e.needsRefetch {
		e.confirmedAt = later(e.confirmedAt, position.ConfirmedAt)
	}
	e.needsRefetch = e.needsRefetch || g.failure() != nil
	return e
}

// listQueries returns up to limit queries of a bucket, beginning at the key start. After a failure, it
// returns those that it could read.
func (g *generation) listQueries(bucket string, start []byte, limit int) []Query {
	list, _ := g.transact(false, func(tx *replicaTx) ([]Query, error) {
		return tx.listQueries(bucket, start, nil, limit)
	})
	return list
}

// later returns the later of two times.
func later(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}
