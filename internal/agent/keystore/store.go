package keystore

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net/http"
	"sync"
	"time"

	"authd/api"
	"authd/internal/agent/failover"
)

const (
	// revalidateAge is the time since its last confirmation after which a key set is fetched again
	// before it is served. While the agent follows the feed, no set gets that old.
	revalidateAge = time.Minute
	// refreshInterval is how often a key set in use is fetched again for the changes that the feed
	// does not announce, such as those of the bounce host.
	refreshInterval = 10 * time.Minute
	// fetchWaitTimeout is how long a mail server's request waits for the nodes before it falls back
	// to stored keys. hostsWaitTimeout applies instead if only the hosts may have changed.
	fetchWaitTimeout, hostsWaitTimeout = 3 * time.Second, 100 * time.Millisecond
	// maxPendingWrites limits the replies that wait for the disk. Further ones are not stored.
	maxPendingWrites = 64
)

// DefaultMaxAge is the default of the setting cache_ttl, which limits how long the agent uses keys
// that no node has confirmed. If the lease of the keys is shorter, the lease applies.
const DefaultMaxAge = 7 * 24 * time.Hour

// Options holds the settings of a [Store]. With the zero value, the keys stay in memory.
type Options struct {
	// Dir is the directory for the file of keys, and KeyFile holds the key that encrypts it. The store
	// creates both.
	Dir, KeyFile string
	// Source identifies all that the content of the feed depends on, such as the token. If it differs
	// from that of the stored keys, the store lists the feed again.
	Source string
	// MaxAge limits how long an unconfirmed key set is served. Zero means [DefaultMaxAge].
	MaxAge time.Duration
	// Timeout, if not zero, replaces the times for which a caller waits for the nodes.
	Timeout time.Duration
	Now     func() time.Time // nil means [time.Now]
	Logger  *slog.Logger     // nil discards the log

	openFile openFunc // nil means [os.OpenFile]
}

// A Store gives the mail server its keys. It answers from the agent's own copy if a node has
// recently confirmed that copy, usually through the change feed. Otherwise it asks the nodes. It is
// safe for concurrent use.
type Store struct {
	nodes          *failover.Client
	replica        *replica
	maxAge         time.Duration
	timeout        time.Duration // see fetchWaitTimeout
	hostsTimeout   time.Duration // see hostsWaitTimeout
	now            func() time.Time
	pendingWrites  chan struct{}
	fetches        sync.WaitGroup
	nextRefetchKey []byte // where refetchMarked continues

	mu        sync.Mutex // guards the fields below
	inFlight  map[Query]*keyFetch
	fetchedAt map[Query]time.Time // of the last attempt for a stored set
}

// Open returns a store with the keys that an earlier process has left. The caller must close it.
// If the files cannot be used, Open still succeeds, and [Store.DiskError] gives the cause.
func Open(nodes *failover.Client, opts Options) (*Store, error) {
	if opts.Now == nil {
		opts.Now = time.Now
	}
	if opts.Logger == nil {
		opts.Logger = slog.New(slog.DiscardHandler)
	}
	r, err := openReplica(opts)
	if err != nil {
		return nil, err
	}
	return &Store{
		nodes:         nodes,
		replica:       r,
		maxAge:        cmp.Or(opts.MaxAge, DefaultMaxAge),
		timeout:       cmp.Or(opts.Timeout, fetchWaitTimeout),
		hostsTimeout:  cmp.Or(opts.Timeout, hostsWaitTimeout),
		now:           opts.Now,
		pendingWrites: make(chan struct{}, maxPendingWrites),
		inFlight:      map[Query]*keyFetch{},
		fetchedAt:     map[Query]time.Time{},
	}, nil
}

// Run keeps the keys current until ctx is done.
func (s *Store) Run(ctx context.Context) {
	var wg sync.WaitGroup
	wg.Go(func() { s.followFeed(ctx) })
	for ; ctx.Err() == nil; wait(ctx, feedRetryDelay, nil) {
		s.refetchMarked(ctx)
	}
	wg.Wait()
}

// Flush waits until the fetches in progress have ended, and their replies are stored. [Store.Get]
// returns earlier, because mail must not wait for the disk.
func (s *Store) Flush() { s.fetches.Wait() }

// Close closes the file of keys.
func (s *Store) Close() { s.replica.close() }

// DiskError returns the reason why the store keeps new keys only in memory, although it has a directory.
// It returns nil if all is well.
func (s *Store) DiskError() error {
	if failure := s.replica.diskFailure.Load(); failure != nil {
		return failure.err
	}
	return nil
}

// Now returns the current time on the store's clock, which tests can replace. The store uses that
// clock to measure how long ago a node confirmed a key set.
func (s *Store) Now() time.Time { return s.now() }

// MaxAge returns how long the agent may go on using an answer after a node last confirmed it.
func (s *Store) MaxAge() time.Duration { return s.maxAge }

// errNoUsableKey means that no node answers and the key set is missing or past its lease.
var errNoUsableKey = errors.New("no node is reachable, and the agent has no unexpired key for this domain")

// Get returns the key set for q, and the time since a node last confirmed it. It asks the nodes if
// the stored set is missing, is marked for refetch, or has not been confirmed within revalidateAge.
// If no node answers, it returns the stored set until its lease ends.
func (s *Store) Get(ctx context.Context, q Query) (*KeySet, time.Duration, error) {
	if s.nodes.IsTokenRevoked() {
		return nil, 0, failover.ErrTokenRevoked
	}
	now, stored := s.now(), s.replica.lookup(q)
	age := now.Sub(stored.confirmedAt).Abs() // setting the clock back must not extend a key's life
	usable := stored.set != nil && age <= min(s.maxAge, stored.set.MaxAge)
	if usable && !stored.needsRefetch && age < revalidateAge {
		if stored.set.Owner == "" {
			s.startRefresh(stored.set) // unlike the feed, a reply omits a key that its node cannot decrypt
		}
		return stored.set, age, nil
	}
	fetch := s.startFetch(q)
	if usable && s.nodes.AllNodesUnreachable() {
		return stored.set, age, nil
	}
	if wait(ctx, s.timeout, fetch.done) {
		if set := fetch.result; set != nil {
			if age := now.Sub(set.ConfirmedAt).Abs(); age <= min(s.maxAge, set.MaxAge) {
				return set, age, nil
			}
		}
		err := fetch.err
		overridesStored := errors.Is(err, failover.ErrTokenRevoked) || api.HasStatus(err, http.StatusNotFound)
		isOnlyAnswer := !usable && failover.IsRejected(err)
		if overridesStored || isOnlyAnswer {
			return nil, 0, err
		}
	}
	if usable {
		return stored.set, age, nil
	}
	return nil, 0, errNoUsableKey
}

// GetWithHosts is like [Store.Get], for a caller that also uses the bounce host and the link host
// in the key set. The change feed does not announce changes of those hosts, so the stored ones may
// be months old. GetWithHosts therefore fetches the set again once in each refreshInterval, and
// waits briefly for the reply.
func (s *Store) GetWithHosts(ctx context.Context, q Query) (*KeySet, time.Duration, error) {
	set, age, err := s.Get(ctx, q)
	if err != nil {
		return nil, 0, err
	}
	f := s.startRefresh(set)
	if f != nil && wait(ctx, s.hostsTimeout, f.done) && f.err == nil && f.result.hasSameKeys(set) {
		set = f.result
	}
	return set, age, nil
}

// startRefresh starts fetching set from the nodes again. It does nothing, and returns nil, if the
// set was delivered or requested within the last refreshInterval.
func (s *Store) startRefresh(set *KeySet) *keyFetch {
	s.mu.Lock()
	fetchedAt := s.fetchedAt[set.Query]
	s.mu.Unlock()
	if now := s.now(); min(now.Sub(fetchedAt), now.Sub(set.ConfirmedAt)) <= refreshInterval {
		return nil
	}
	return s.startFetch(set.Query)
}
