package keystore

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	bbolterrors "go.etcd.io/bbolt/errors"
)

const (
	cacheSuffix  = ".sealed" // the guides delete the keys by it
	currentFile  = "keys" + cacheSuffix
	previousFile = "previous" + cacheSuffix
	// diskRetryDelay is how long a replica stays in memory after the disk has failed. Each retry
	// costs a full list.
	diskRetryDelay = time.Hour
	// maxFallbackSize limits a generation that is in memory only because the disk has failed.
	maxFallbackSize = 192 << 20
)

// A replica holds the key sets, so that the agent can serve them at once after a restart, and while
// no node is reachable. It is safe for concurrent use.
//
// It has one remedy for an expired cursor, another token or release, a damaged file and a full disk:
// it lists the feed again, into a new [generation]. Until that is complete, the previous one supplies
// the missing sets if no node answers. Its file is then deleted, with any keys in its freed pages.
type replica struct {
	*cacheCipher
	dir             string // "" if the keys stay in memory
	source          []byte // see [feedPosition]
	logger          *slog.Logger
	maxFallbackSize int64 // the constant, except in tests

	generations atomic.Pointer[generations]

	mu          sync.Mutex // serializes changes to generations, and guards retryDiskAt
	retryDiskAt time.Time  // zero unless the disk has failed
}

type generations struct {
	current, previous *generation // previous may be nil
	mayHaveOldFiles   bool        // see [replica.lookupOldFile]
}

// A replicaEntry is what the replica knows about a query.
type replicaEntry struct {
	set         *KeySet   // or nil
	confirmedAt time.Time // when a node last confirmed set, directly or through the feed
	isDue       bool      // it may have changed since
}

// openReplica opens the replica in dir, or one in memory if dir is empty. It creates the encryption
// key if that does not exist. If source has changed, the feed is listed again.
func openReplica(dir, keyFile, source string, logger *slog.Logger) (r *replica, err error) {
	r = &replica{dir: dir, logger: logger, maxFallbackSize: maxFallbackSize}
	key, gs := make([]byte, cacheKeySize), &generations{mayHaveOldFiles: dir != ""}
	rand.Read(key) // never fails
	if dir != "" {
		if key, err = loadOrStoreKey(keyFile, key); err != nil {
			return nil, fmt.Errorf("opening cache_key_file: %w", err)
		}
		if err := os.MkdirAll(dir, 0o700); err != nil {
			return nil, fmt.Errorf("opening cache_dir: %w", err)
		}
	}
	r.cacheCipher = newCacheCipher(key)
	r.source = r.keyOf(Query{Tenant: source})
	if gs.current, err = r.openFile(currentFile); err == nil {
		gs.previous, err = r.openFile(previousFile)
	}
	if err == nil && gs.current == nil {
		gs.current, err = r.createGeneration(time.Now())
	}
	r.generations.Store(gs)
	return r, err
}

// openFile returns the generation in the named file, or nil if there is none that can be read.
func (r *replica) openFile(name string) (*generation, error) {
	path := filepath.Join(r.dir, name)
	if _, err := os.Stat(path); r.dir == "" || err != nil {
		return nil, nil
	}
	g, err := r.openGeneration(path)
	if errors.Is(err, bbolterrors.ErrTimeout) {
		return nil, fmt.Errorf("opening cache_dir: another agent uses %s", path)
	}
	if err != nil {
		r.logger.Info("removing a cache file that is damaged or encrypted with another key", "error", err)
		_ = os.Remove(path) // only to make room
		return nil, nil
	}
	return g, nil
}

// createGeneration returns an empty generation in currentFile or, failing that, in memory.
func (r *replica) createGeneration(now time.Time) (*generation, error) {
	if r.dir != "" && !now.Before(r.retryDiskAt) {
		path := filepath.Join(r.dir, currentFile)
		_ = os.Remove(path) // if that fails, so does a write
		g, err := r.openGeneration(path)
		if err == nil {
			r.retryDiskAt = time.Time{}
			return g, nil
		}
		r.logger.Error(diskFailureMessage, "error", err)
		r.retryDiskAt = now.Add(diskRetryDelay)
	}
	g, err := r.openGeneration("")
	if err == nil && r.dir != "" {
		g.maxSize = r.maxFallbackSize
	}
	return g, err
}

func (r *replica) current() *generation { return r.generations.Load().current }

// lookup returns the entry for q. Its set has keys, or is nil.
func (r *replica) lookup(q Query) replicaEntry {
	gs := r.generations.Load()
	isComplete := gs.current.position.Load().IsComplete
	e := gs.current.lookup(q)
	if e.set == nil && !isComplete || e.isDue && !e.set.HasKeys() {
		var older replicaEntry
		if gs.previous != nil {
			older = gs.previous.lookup(q)
		}
		if older.set == nil && gs.mayHaveOldFiles {
			older = r.lookupOldFile(q)
		}
		e = replicaEntry{older.set, older.confirmedAt, e.isDue || older.set != nil}
	}
	if e.set != nil && !e.set.HasKeys() {
		e.set = nil
	}
	return e
}

// confirmedAt returns when the feed last confirmed any of the keys.
func (r *replica) confirmedAt() time.Time {
	gs := r.generations.Load()
	at := later(gs.current.position.Load().ConfirmedAt, cmp.Or(gs.previous, gs.current).position.Load().ConfirmedAt)
	if gs.mayHaveOldFiles {
		at = later(at, r.oldFeedConfirmedAt(r.dir))
	}
	return at
}

// nextCursor returns the cursor from which to follow the feed, which is "" for a full list.
func (r *replica) nextCursor(now time.Time) string {
	r.mu.Lock()
	defer r.mu.Unlock()
	g := r.current()
	p := g.position.Load()
	shouldRetryDisk := p.IsComplete && !r.retryDiskAt.IsZero() && now.After(r.retryDiskAt)
	if g.failure() != nil || shouldRetryDisk || !bytes.Equal(p.Source, r.source) {
		return ""
	}
	return p.Cursor
}

// beginGeneration makes an empty generation the current one. It returns the queries that the mail
// server has requested so far, because a full list may omit them.
func (r *replica) beginGeneration(now time.Time) (requested []Query, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	gs := *r.generations.Load()
	if err := gs.current.failure(); err != nil && !errors.Is(err, errDamaged) && gs.current.isOnDisk {
		r.retryDiskAt = now.Add(diskRetryDelay)
	}
	// Of two generations, the newer one stays, unless only the older one is complete.
	obsolete := gs.current
	if gs.previous == nil || gs.current.position.Load().IsComplete || !gs.previous.position.Load().IsComplete {
		obsolete, gs.previous = gs.previous, gs.current
		if gs.previous.isOnDisk {
			// If this fails, only a restart during the list lacks those keys.
			_ = os.Rename(filepath.Join(r.dir, currentFile), filepath.Join(r.dir, previousFile))
		}
	}
	if gs.current, err = r.createGeneration(now); err != nil {
		return nil, err
	}
	r.generations.Store(&gs)
	obsolete.close()
	list := func(bucket string) []Query { return gs.previous.listQueries(bucket, nil, math.MaxInt) }
	return slices.Concat(r.listOldRequests(), list(requestedBucket), list(dueBucket)), nil
}

// dropPrevious deletes all that precedes the current generation, if that needs it no more.
func (r *replica) dropPrevious() {
	r.mu.Lock()
	defer r.mu.Unlock()
	gs := r.generations.Load()
	g := gs.current
	isNeeded := !g.position.Load().IsComplete || len(g.listQueries(dueBucket, nil, 1)) > 0 || g.failure() != nil
	if isNeeded || gs.previous == nil && !gs.mayHaveOldFiles {
		return
	}
	r.generations.Store(&generations{current: g})
	gs.previous.close()
	r.removeFiles(func(name string) bool { return name != currentFile || !g.isOnDisk })
}

// destroy deletes all keys from memory and disk, for good.
func (r *replica) destroy() {
	r.Close()
	r.removeFiles(func(string) bool { return true })
}

// Close closes the files. The replica then stores nothing.
func (r *replica) Close() {
	gs := r.generations.Load()
	gs.current.close()
	gs.previous.close()
}

// removeFiles deletes the files with keys whose names match.
func (r *replica) removeFiles(match func(name string) bool) {
	entries, err := os.ReadDir(r.dir)
	for _, e := range entries {
		if name := e.Name(); (name == oldPrefetchDir || strings.HasSuffix(name, cacheSuffix)) && match(name) {
			err = errors.Join(err, os.RemoveAll(filepath.Join(r.dir, name)))
		}
	}
	if err != nil && r.dir != "" {
		r.logger.Error("cannot delete keys from the cache", "error", err)
	}
}
