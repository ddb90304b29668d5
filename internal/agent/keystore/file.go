package keystore

import (
	"errors"
	"fmt"
	"os"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"go.etcd.io/bbolt"
	bbolterrors "go.etcd.io/bbolt/errors"
)

var (
	// errDamaged means that a file's content is wrong, or was encrypted with another key. Any other
	// error comes from the operating system, and says nothing about the content.
	errDamaged = errors.New("damaged file")
	errClosed  = errors.New("the file is closed")
)

// damaged returns an error that matches both [errDamaged] and err, or nil if err is nil.
func damaged(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%w: %w", errDamaged, err)
}

// A panicError reports a panic during an operation on a [dbFile]. The cause may be a damaged file
// or a bug. In both cases the agent must load its keys into a new file, so the error matches
// [errDamaged].
type panicError struct {
	value any
	stack []byte
}

func (e *panicError) Error() string        { return fmt.Sprint("panic: ", e.value) }
func (e *panicError) Is(target error) bool { return target == errDamaged }

// An openFunc is [os.OpenFile], or a replacement.
type openFunc = func(path string, flag int, perm os.FileMode) (*os.File, error)

// A dbFile is a bbolt database whose file may be damaged at any time. It is safe for concurrent use.
//
// bbolt maps the file into memory, and trusts its content. It panics if a page is damaged, or faults if
// the file was truncated, and it may hold a lock at that moment. All other transactions would then wait
// forever, even those that have already begun. So each operation runs in its own goroutine, and the
// first panic abandons the database: its callers return at once, and no further operation starts.
type dbFile struct {
	db *bbolt.DB
	os *os.File // the one that db uses

	lastTxID atomic.Int64 // of the latest commit by this process

	abandonOnce sync.Once
	abandoned   chan struct{} // closed once panicErr is set
	panicErr    *panicError
}

// lockTimeout is how long a starting agent waits for the lock on its file of keys, which the
// previous agent process holds until it exits.
const lockTimeout = 4 * time.Second

// openDBFile opens the database at path. Unless it is read-only, a missing one is created.
func openDBFile(path string, open openFunc, isReadOnly bool) (*dbFile, error) {
	f := &dbFile{abandoned: make(chan struct{})}
	options := &bbolt.Options{Timeout: lockTimeout, NoStatistics: true, ReadOnly: isReadOnly}
	options.OpenFile = func(path string, flag int, perm os.FileMode) (_ *os.File, err error) {
		f.os, err = open(path, flag, perm)
		return f.os, err
	}
	var err error
	f.db, err = f.run(func() (*bbolt.DB, error) { return bbolt.Open(path, 0o600, options) })
	_, isSystemError := errors.AsType[syscall.Errno](err)
	switch {
	case err == nil:
		return f, nil
	case f.isAbandoned():
		f.close()
		return nil, err
	case isSystemError, errors.Is(err, bbolterrors.ErrTimeout):
		return nil, err
	}
	return nil, damaged(err)
}

// run calls op, which uses the database, in a new goroutine, and returns its result. If op or any
// other operation on f has panicked, run returns that [panicError] at once, although op may still
// be running.
func (f *dbFile) run[T any](op func() (T, error)) (T, error) {
	var zero T
	if f.isAbandoned() {
		return zero, f.panicErr
	}
	var value T
	done := make(chan error, 1)
	go func() {
		defer func() {
			if p := recover(); p != nil {
				f.abandon(&panicError{p, debug.Stack()})
			}
		}()
		debug.SetPanicOnFault(true)
		var err error
		value, err = op()
		done <- err
	}()
	select {
	case err := <-done:
		return value, err
	case <-f.abandoned:
		return zero, f.panicErr
	}
}

func (f *dbFile) abandon(err *panicError) {
	f.abandonOnce.Do(func() {
		f.panicErr = err
		close(f.abandoned)
	})
}

func (f *dbFile) isAbandoned() bool {
	select {
	case <-f.abandoned:
		return true
	default:
		return false
	}
}

// transact runs op in a transaction, and commits a writable transaction if op succeeds. It does not
// use [bbolt.DB.Update], because that rolls back after a panic, and so would go on using a damaged
// file.
func (f *dbFile) transact[T any](isWritable bool, op func(*bbolt.Tx) (T, error)) (T, error) {
	return f.run(func() (value T, err error) {
		lastTxID := f.lastTxID.Load()
		tx, err := f.db.Begin(isWritable)
		if errors.Is(err, bbolterrors.ErrDatabaseNotOpen) {
			return value, errClosed
		} else if err != nil {
			return value, err
		}
		id := int64(tx.ID())
		if isWritable {
			lastTxID++
		}
		// If the latest header is damaged, bbolt silently uses the one before, with its replaced keys.
		if id < lastTxID {
			err = damaged(errors.New("the latest transaction is lost"))
		} else {
			value, err = op(tx)
		}
		if err != nil || !isWritable {
			_ = tx.Rollback() // it fails only if the transaction has ended
			return value, err
		}
		if err := tx.Commit(); err != nil {
			return value, err
		}
		f.lastTxID.Store(id)
		return value, nil
	})
}

// close closes the file. Each commit has been synced, so an error loses nothing.
func (f *dbFile) close() {
	_, _ = f.run(func() (struct{}, error) { return struct{}{}, f.db.Close() })
	if f.isAbandoned() {
		// The file stays mapped until the process ends, and that would keep it locked.
		_ = syscall.Flock(int(f.os.Fd()), syscall.LOCK_UN)
		_ = f.os.Close()
	}
}

// discard closes a file that is about to be deleted. If bbolt has panicked, the file stays mapped
// into memory, so discard also truncates it to free its disk space.
func (f *dbFile) discard() {
	if f.isAbandoned() {
		_ = f.os.Truncate(0) // or its mapping would keep the disk space
	}
	f.close()
}
