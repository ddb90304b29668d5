package keystore

import (
	"bytes"
	"cmp"
	"errors"
	"log/slog"
	"math"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// diskRetryDelay is how long a replica stays in memory after the disk has failed. Each retry
	// costs a full list.
	diskRetryDelay = time.Hour
	// maxFallbackSize limits a generation that is in memory only because the disk has failed.
	maxFallbackSize = 192 << 20
)

const diskFailureMessage = "the agent cannot write its cache, so it keeps new keys only in memory: " +
	"if it restarts while no node is reachable, it will lack them"

// A replica is the agent's copy of the key sets. With it, the agent can serve keys at once after a
// restart, and while no node is reachable. It is safe for concurrent use.
//
// The copy can become unusable: the cursor of the change feed expires, the token or the release
// changes, the file is damaged, or the disk fails. In each case, the agent downloads all keys again
// into a new file, a [generation]. Until the download is complete, the previous generation supplies
// the missing sets if no node answers. The previous file is then deleted, which also removes any
// old keys in its freed pages.
type replica struct {
	dir             *directory
	source          []byte // see [feedPosition]
	logger          *slog.Logger
	maxFallbackSize int64 // the constant, except in tests

	generations atomic.Pointer[generations]
	diskFailure atomic.Pointer[diskFailure] // nil while the replica uses the disk

	mu sync.Mutex // serializes changes to the two fields above
}

type generations struct {
	current, previous *generation // previous may be nil
	mayHaveOldFiles   bool        // see [directory.lookupOldFile]
}

// A diskFailure records an error of the disk, because of which the agent keeps new keys in memory
// instead of in a file.
type diskFailure struct {
	err     error
	retryAt time.Time
	// keepsFiles is set if the failure came from opening the files, which must then stay as they are.
	keepsFiles bool
}

// A replicaEntry is what the agent's copy of the keys has for one query: the key set, when a node
// last confirmed it, and whether it is marked for refetch.
type replicaEntry struct {
	set          *KeySet   // or nil
	confirmedAt  time.Time // when a node last confirmed set, directly or through the feed
	needsRefetch bool      // it may have changed since
}

// hasKeys reports whether e has a set with keys.
func (e replicaEntry) hasKeys() bool { return e.set != nil && e.set.HasKeys() }

// openReplica opens the replica that opts describes. Mail needs no disk while a node answers, so it
// keeps the keys in memory if the disk fails. It returns an error if another agent uses the files.
func openReplica(opts Options) (*replica, error) {
	dir := newDirectory(opts)
	r := &replica{
		dir:             dir,
		source:          dir.cipher.hashSource(opts.Source),
		logger:          opts.Logger,
		maxFallbackSize: maxFallbackSize,
	}
	current, currentErr := dir.load(currentFile)
	if errors.Is(currentErr, errInUse) {
		return nil, currentErr
	}
	previous, previousErr := dir.load(previousFile)
	if errors.Is(previousErr, errInUse) {
		current.close()
		return nil, previousErr
	}
	if err := cmp.Or(currentErr, previousErr); err != nil {
		r.logger.Error(diskFailureMessage, "error", err)
		r.diskFailure.Store(&diskFailure{err: err, retryAt: opts.Now().Add(diskRetryDelay), keepsFiles: true})
	}
	if current == nil {
		var position feedPosition
		if previous != nil {
			position.LogIndex = previous.position.Load().LogIndex
		}
		var err error
		if current, err = r.createGeneration(position, opts.Now()); err != nil {
			previous.close()
			return nil, err
		}
	}
	r.generations.Store(&generations{current: current, previous: previous, mayHaveOldFiles: opts.Dir != ""})
	return r, nil
}

// mayTryDisk reports whether the agent should try to create its next file of keys on disk, and not
// in memory. After a failure of the disk, it reports false until the time for a retry has come and
// the files are writable.
func (r *replica) mayTryDisk(now time.Time) bool {
	failure := r.diskFailure.Load()
	if failure == nil {
		return r.dir.path != ""
	}
	return !now.Before(failure.retryAt) && r.dir.checkWritable() == nil
}

// createGeneration returns a new, empty [generation]. It creates it on disk, as currentFile, if
// that is possible, and otherwise in memory.
func (r *replica) createGeneration(position feedPosition, now time.Time) (*generation, error) {
	if r.mayTryDisk(now) {
		g, err := r.dir.create(position)
		if err == nil {
			r.diskFailure.Store(nil)
			return g, nil
		}
		r.logger.Error(diskFailureMessage, "error", err)
		r.diskFailure.Store(&diskFailure{err: err, retryAt: now.Add(diskRetryDelay)})
	}
	g, err := r.dir.createInMemory(position)
	if err == nil && r.dir.path != "" {
		g.maxSize = r.maxFallbackSize
	}
	return g, err
}

func (r *replica) current() *generation { return r.generations.Load().current }

// lookup returns the entry for q. If the agent has no keys for q, the entry's set is nil, even if a
// set without keys is stored.
func (r *replica) lookup(q Query) replicaEntry {
	e := r.find(q)
	if !e.hasKeys() {
		e.set = nil
	}
	return e
}

// find is like [replica.lookup], but also returns a stored set that has no keys, such as one that
// records a node's answer that the domain is unknown.
func (r *replica) find(q Query) replicaEntry {
	gs := r.generations.Load()
	isComplete := gs.current.position.Load().IsComplete
	e := gs.current.lookup(q)
	awaitsList := e.set == nil && !isComplete
	awaitsFetch := e.needsRefetch && !e.hasKeys()
	if awaitsList || awaitsFetch {
		if older := r.lookupOlder(gs, q); older.hasKeys() {
			e = older
			e.needsRefetch = true
		}
	}
	return e
}

// lookupOlder returns the entry for q from the previous file of keys or, failing that, from the
// files that a release up to v0.18 has left.
func (r *replica) lookupOlder(gs *generations, q Query) (e replicaEntry) {
	if gs.previous != nil {
		e = gs.previous.lookup(q)
	}
	if e.set == nil && gs.mayHaveOldFiles {
		e = r.dir.lookupOldFile(q)
	}
	return e
}

// confirmedAt returns the last time at which a node confirmed the agent's keys through the change
// feed, in the current file of keys or an older one.
func (r *replica) confirmedAt() time.Time {
	gs := r.generations.Load()
	at := gs.current.position.Load().ConfirmedAt
	if gs.previous != nil {
		at = later(at, gs.previous.position.Load().ConfirmedAt)
	}
	if gs.mayHaveOldFiles {
		at = later(at, r.dir.oldFeedConfirmedAt(r.dir.path))
	}
	return at
}

// nextCursor returns the cursor from which to continue reading the change feed. It returns "" if
// the agent must download the full list of keys again.
func (r *replica) nextCursor(now time.Time) string {
	g := r.current()
	p := g.position.Load()
	shouldReturnToDisk := p.IsComplete && !g.isOnDisk && r.mayTryDisk(now)
	if g.failure() != nil || shouldReturnToDisk || !bytes.Equal(p.Source, r.source) {
		return ""
	}
	return p.Cursor
}

// rewriteDeletedFile writes the current file of keys again if another program has deleted or
// replaced it. The running agent still has the deleted file open, and can copy from it. Without the
// copy, it would find no keys after its next restart.
func (r *replica) rewriteDeletedFile() {
	r.mu.Lock()
	defer r.mu.Unlock()
	gs := *r.generations.Load()
	deleted := gs.current
	if !deleted.isOnDisk || deleted.failure() != nil || !deleted.isDeletedFrom(filepath.Join(r.dir.path, currentFile)) {
		return
	}
	r.logger.Warn("the cache file was deleted or replaced, so the agent writes it again")
	var err error
	if gs.current, err = r.dir.rewrite(deleted); err != nil {
		deleted.fail(err)
		return
	}
	gs.current.position.Store(deleted.position.Load()) // an idle agent has not written its latest one
	r.generations.Store(&gs)
	deleted.discard()
}

// beginGeneration starts a new, empty file of keys, into which the agent will download the full
// list from the change feed. That list omits some names, such as those that only a wildcard covers.
// So beginGeneration returns the queries that the mail server has requested so far, for the caller
// to have them fetched again.
func (r *replica) beginGeneration(position feedPosition, now time.Time) (requested []Query, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	gs := *r.generations.Load()
	err = gs.current.failure()
	hasDiskFailed := gs.current.isOnDisk && err != nil && !errors.Is(err, errDamaged) && !errors.Is(err, errMoved)
	if hasDiskFailed && r.diskFailure.Load() == nil {
		r.diskFailure.Store(&diskFailure{err: err, retryAt: now.Add(diskRetryDelay)})
	}
	// Of two generations, the newer one stays, unless only the older one is complete.
	obsolete := gs.current
	isOnlyOlderComplete := gs.previous != nil && gs.previous.position.Load().IsComplete &&
		!gs.current.position.Load().IsComplete
	if !isOnlyOlderComplete {
		obsolete, gs.previous = gs.previous, gs.current
		if gs.previous.isOnDisk && r.mayChangeFiles() {
			r.dir.setCurrentAside()
		}
	}
	if gs.current, err = r.createGeneration(position, now); err != nil {
		return nil, err
	}
	r.generations.Store(&gs)
	r.release(obsolete)
	return slices.Concat(
		r.dir.listOldRequests(),
		gs.previous.listQueries(requestedBucket, nil, math.MaxInt),
		gs.previous.listQueries(refetchBucket, nil, math.MaxInt),
	), nil
}

// mayChangeFiles reports whether the replica may rename or delete the files that it no longer needs.
func (r *replica) mayChangeFiles() bool {
	if failure := r.diskFailure.Load(); failure != nil && failure.keepsFiles {
		return false
	}
	return r.dir.path != "" && r.dir.checkWritable() == nil
}

// release closes g, which a newer generation has replaced. It does nothing if g is nil.
func (r *replica) release(g *generation) {
	switch {
	case g == nil:
	case g.isOnDisk && !r.mayChangeFiles():
		g.close()
	default:
		g.discard()
	}
}

// dropPrevious deletes the older files of keys, once the current generation is complete, has not
// failed, and has no key set that is marked for refetch.
//
// It does so even if the current generation is only in memory because the disk is full. Otherwise a
// restarted agent would load the old file, and sign with keys that have since been replaced.
func (r *replica) dropPrevious() {
	r.mu.Lock()
	defer r.mu.Unlock()
	gs := r.generations.Load()
	g := gs.current
	if gs.previous == nil && !gs.mayHaveOldFiles {
		return
	}
	if !g.position.Load().IsComplete || len(g.listQueries(refetchBucket, nil, 1)) > 0 || g.failure() != nil {
		return
	}
	r.generations.Store(&generations{current: g})
	r.release(gs.previous)
	switch {
	case !r.mayChangeFiles():
	case g.isOnDisk:
		r.dir.removeAllBut(currentFile)
	default:
		r.dir.removeAllBut("")
	}
}

// destroy deletes all keys from memory and disk, for good.
func (r *replica) destroy() {
	gs := r.generations.Load()
	gs.current.discard()
	gs.previous.discard()
	r.dir.removeAllBut("")
}

// close closes the files. The replica then stores nothing.
func (r *replica) close() {
	gs := r.generations.Load()
	gs.current.close()
	gs.previous.close()
}
