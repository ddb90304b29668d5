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
	// ConfirmedAt is the start of the lease of all key sets that are not marked for refetch.
	ConfirmedAt time.Time `json:"ConfirmedAt"`
	// LogIndex is the highest Raft log index of the pages that announced anything. A reply with a
	// lower index may have a key that the feed has dropped. A restore sets the log back, but also
	// begins a new generation.
	LogIndex uint64 `json:"LogIndex"`
	HasIndex bool   `json:"HasIndex,omitempty"` // the file has indexBucket
}

// A generation is one database file with the agent's key sets. It begins with a full list of all
// keys from the change feed, and then receives the later changes. Whenever the agent must list all
// keys again, it starts a new generation.
//
// After any failure, the agent no longer writes to the generation, and treats all its key sets as
// marked for refetch. A generation is safe for concurrent use.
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

// fail records and logs err if it is the first failure of g. From then on, g accepts no writes. It
// ignores nil.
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

// transact runs f in a transaction. It records an error as the failure of g, after which g accepts
// no more writes.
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

// checkIntact returns the error that has made g fail, or nil. It first verifies the whole file,
// unless the modification time shows that only this process has written to it since the last check.
//
// Verifying a damaged file can make bbolt panic, and then even the intact keys in it are
// unreadable. So call checkIntact only while a node answers, and can supply the keys again.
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

// errMoved is recorded as the failure of a [generation] whose file has been copied to a new one, so
// that nothing more is written to the old file.
var errMoved = errors.New("the keys are in a new file")

// moveTo copies g's file to path. It then makes g refuse all writes, because they would be missing
// from the copy.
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

// lookup returns the stored entry for q, whose key set may be one without keys. If the file cannot
// be read, lookup returns an empty entry, so that the store asks a node.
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

// listQueries returns the queries of up to limit key sets in a bucket, beginning at the database
// key start. If the file is damaged, it returns those that it could read.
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
