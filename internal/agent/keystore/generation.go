package keystore

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"runtime/debug"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/bbolt"
	bbolterrors "go.etcd.io/bbolt/errors"
)

const (
	// maxParsedSets limits the key sets that are kept in memory, ready to sign.
	maxParsedSets = 5000
	// maxRequestedSets is the number of requested sets from which a name below its signing domain
	// replaces another such name. Only the number of those names is unbounded.
	maxRequestedSets = 100_000
	// maxValueSize exceeds the size of any key set.
	maxValueSize = 64 << 10
	// lockTimeout is how long an agent waits for its predecessor to exit.
	lockTimeout = 4 * time.Second
)

// These are the buckets of a generation. A [KeySet] is in one of the first three, whose sequence
// numbers count them.
const (
	listedBucket    = "listed"    // the sets of the feed's items
	requestedBucket = "requested" // the other sets, which a change must find quickly
	dueBucket       = "due"       // the sets that must be fetched, and whose lease the feed does not renew
	positionBucket  = "position"  // the [feedPosition], under the same name
)

var setBuckets = [...]string{listedBucket, requestedBucket, dueBucket}

// A feedPosition says how far a [generation] has followed the change feed. Later releases read it,
// so the JSON names never change.
type feedPosition struct {
	Cursor string `json:"Cursor"`
	// Source identifies the token, the settings and the release to which the cursor belongs.
	Source     []byte `json:"Source"`
	IsComplete bool   `json:"IsComplete"` // the full list has ended
	// ConfirmedAt is the start of the lease of all key sets that are not due.
	ConfirmedAt time.Time `json:"ConfirmedAt"`
	LogIndex    uint64    `json:"LogIndex"` // of the last page that announced anything
}

// A generation is a bbolt file that holds one full list of the feed, with the changes since. After
// any failure it is only read, and all its sets are due.
type generation struct {
	*cacheCipher
	db       *bbolt.DB
	logger   *slog.Logger
	isOnDisk bool
	maxSize  int64 // from which it takes no further names, or 0

	position atomic.Pointer[feedPosition] // never ahead of the key sets
	err      atomic.Pointer[error]        // the first failure

	writeMu    sync.Mutex // lets no write follow a failure
	verifyOnce sync.Once

	parsedMu sync.Mutex // guards parsed
	parsed   map[string]parsedSet
}

// A parsedSet is current for as long as the stored value has the same nonce.
type parsedSet struct {
	nonce string
	set   *KeySet
}

// openGeneration opens or creates the file at path. If path is empty, the file is in memory.
func (r *replica) openGeneration(path string) (*generation, error) {
	g := &generation{cacheCipher: r.cacheCipher, logger: r.logger, isOnDisk: path != "", parsed: map[string]parsedSet{}}
	options := &bbolt.Options{Timeout: lockTimeout, NoStatistics: true}
	if !g.isOnDisk {
		options.OpenFile = func(string, int, os.FileMode) (*os.File, error) { return createMemoryFile() }
	}
	_, missingErr := os.Stat(path)
	position := new(feedPosition)
	g.position.Store(position)
	err := catchDamage(func() (err error) {
		if g.db, err = bbolt.Open(path, 0o600, options); err != nil {
			return err
		}
		if missingErr != nil {
			return g.transact(g.db.Update, (*replicaTx).createBuckets)
		}
		key := []byte(positionBucket)
		return g.transact(g.db.View, func(tx *replicaTx) {
			must(g.unseal(key, tx.bucket(positionBucket).Get(key), position))
		})
	})
	if err != nil && g.db != nil {
		go g.db.Close()
	}
	return g, err
}

// close closes g, which may be nil.
func (g *generation) close() {
	if g == nil {
		return
	}
	if g.failure() == nil {
		_ = g.db.Close() // every write has been synced
	} else {
		go g.db.Close() // after a panic, it may never return
	}
	g.parsedMu.Lock()
	defer g.parsedMu.Unlock()
	clear(g.parsed)
}

var errDamaged = errors.New("damaged file")

// catchDamage runs f, and turns a panic into [errDamaged]. bbolt panics or faults on a damaged page.
func catchDamage(f func() error) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("%w: %v", errDamaged, p)
		}
	}()
	return f()
}

const diskFailureMessage = "writing the cache failed, so the agent keeps keys only in memory: " +
	"if it restarts while no node is reachable, it will have none"

// fail records and logs the first failure. It ignores nil.
func (g *generation) fail(err error) {
	switch {
	case err == nil, errors.Is(err, bbolterrors.ErrDatabaseNotOpen), !g.err.CompareAndSwap(nil, new(err)):
	case errors.Is(err, errDamaged):
		g.logger.Warn("the cache is damaged, so the agent loads all keys again", "error", err)
	default:
		g.logger.Error(diskFailureMessage, "error", err)
	}
}

// failure returns the first failure, or nil.
func (g *generation) failure() error { return *cmp.Or(g.err.Load(), new(error)) }

// transact runs f in the transaction that run begins.
func (g *generation) transact(run func(func(*bbolt.Tx) error) error, f func(*replicaTx)) error {
	return catchDamage(func() error {
		return run(func(tx *bbolt.Tx) error {
			f(&replicaTx{g, tx})
			return nil
		})
	})
}

// view runs f in a read-only transaction, unless g is closed. Damage ends f early.
func (g *generation) view(f func(*replicaTx)) { g.fail(g.transact(g.db.View, f)) }

// update runs f in a transaction, and waits for the disk.
func (g *generation) update(f func(*replicaTx)) error {
	g.writeMu.Lock()
	defer g.writeMu.Unlock()
	g.verifyOnce.Do(func() { g.view((*replicaTx).verify) })
	err := g.failure()
	if err == nil {
		err = g.transact(g.db.Update, f)
		g.fail(err)
	}
	return err
}

// lookup returns the entry for q, whose set may have no keys.
func (g *generation) lookup(q Query) (e replicaEntry) {
	position := g.position.Load() // first, so that it confirms no set that a later page replaces
	g.view(func(tx *replicaTx) {
		set, bucket := tx.getParsed(g.keyOf(q))
		if set == nil && q.Tenant != "" {
			// The best of all tenants' domains for a name is also the best of its own tenant.
			if set, bucket = tx.getParsed(g.keyOf(Query{FromDomain: q.FromDomain})); set != nil && set.Owner != q.Tenant {
				return
			}
		}
		if set != nil {
			e = replicaEntry{set, set.ConfirmedAt, bucket == dueBucket || g.failure() != nil}
			if bucket != dueBucket {
				e.confirmedAt = later(e.confirmedAt, position.ConfirmedAt)
			}
		}
	})
	return e
}

// listQueries returns up to limit queries of a bucket, beginning at the key start.
func (g *generation) listQueries(bucket string, start []byte, limit int) (list []Query) {
	g.view(func(tx *replicaTx) { list = tx.listQueries(bucket, start, nil, limit) })
	return list
}

func later(a, b time.Time) time.Time { return slices.MaxFunc([]time.Time{a, b}, time.Time.Compare) }
