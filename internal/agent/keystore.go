package agent

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"authd/api"
)

const (
	// revalidateAge is the age at which a key set is fetched again before it is served. Changes
	// announced by the feed take effect sooner.
	revalidateAge = time.Minute
	// backgroundRefreshAge is the time since its last fetch after which a key set that the feed
	// keeps current is served and then fetched again in the background. That picks up changes that
	// the feed omits, such as a new bounce host.
	backgroundRefreshAge = 10 * time.Minute
	// fetchWaitTimeout is how long a mail server's request waits for the nodes before it falls back
	// to cached keys.
	fetchWaitTimeout = 3 * time.Second
	// maxKeySets limits memory use. A key set takes about 5 KB, or twice that if the agent signs
	// with it. Each subdomain of a platform's domain has its own set, so their number is otherwise
	// unbounded. The least recently used set is evicted.
	maxKeySets = 100_000
	// defaultMaxAge is the default of cache_ttl, which can only shorten a lease.
	defaultMaxAge = 7 * 24 * time.Hour
)

// A keyQuery identifies a sender by its tenant and the domain in From:. If Tenant is empty, the
// agent's token determines the tenant.
type keyQuery struct {
	Tenant     string `json:"Tenant"` // stored in a [cacheEntry]
	FromDomain string `json:"FromDomain"`
}

// A keySet is a node's answer to a [keyQuery]: the keys that currently sign the sender's mail. It
// is immutable except for lastRequestedUnix.
type keySet struct {
	keyQuery
	signingJSON []byte // an api.SigningDocument encoded as JSON
	// confirmedAt is when the data of the node that delivered the set was last known to be current.
	confirmedAt time.Time
	// maxAge is the length of the lease, which starts at each confirmation.
	maxAge      time.Duration
	hasKeys     bool
	noKeyReason string // the node's explanation, unless hasKeys
	// imported is set if the domain signs with an imported key, which a limited token may not use.
	imported bool
	// signsRemotely is set if the private keys stay on the nodes, which compute the signatures.
	signsRemotely bool
	// signingDomain is the customer domain that signs.
	signingDomain string
	fingerprint   string // see keysFingerprint
	// dkimKeys returns the parsed keys in signingJSON.
	dkimKeys func() ([]dkimKey, error)
	// renewedByFeed is set if the change feed announces changes to these keys. Every successful
	// read of the feed then confirms the set.
	renewedByFeed     bool
	lastRequestedUnix *atomic.Int64 // when the set was last requested, in Unix seconds
}

func newKeySet(q keyQuery, signing api.SigningDocument, requestedAt time.Time) (*keySet, error) {
	lease := signing.Lease
	signing.Lease = api.Lease{} // the agent enforces it on behalf of the mail server
	body, err := json.Marshal(signing)
	if err != nil {
		return nil, fmt.Errorf("encoding the keys for %s: %w", q.FromDomain, err)
	}
	set := &keySet{
		keyQuery:          q,
		signingJSON:       body,
		confirmedAt:       leaseStart(lease, requestedAt),
		maxAge:            time.Duration(lease.MaxAgeSeconds) * time.Second,
		hasKeys:           len(signing.Selectors) > 0,
		noKeyReason:       signing.NoKeyReason,
		imported:          signing.UsesImportedKey,
		signsRemotely:     len(signing.Selectors) > 0 && signing.Selectors[0].PrivateKey == "",
		signingDomain:     signing.Domain,
		fingerprint:       keysFingerprint(signing),
		dkimKeys:          lazyDKIMKeys(body),
		lastRequestedUnix: new(atomic.Int64),
	}
	set.lastRequestedUnix.Store(requestedAt.Unix())
	return set, nil
}

// withoutRenewal returns a copy of k whose lease the change feed no longer renews.
func (k *keySet) withoutRenewal() *keySet {
	c := *k
	c.renewedByFeed = false
	return &c
}

// A keyStore holds the key sets that the mail server has requested, and fetches them again when
// they may have changed. It is safe for concurrent use.
type keyStore struct {
	nodes      *failoverClient
	prefetcher *keyPrefetcher // nil if prefetching is disabled
	cache      *diskCache
	logger     *slog.Logger
	maxAge     time.Duration
	timeout    time.Duration // fetchWaitTimeout, except in tests
	now        func() time.Time

	saveMu sync.Mutex // keeps an older version of a set from reaching the disk last

	mu       sync.RWMutex // guards the fields below
	sets     map[keyQuery]*keySet
	inFlight map[keyQuery]*keyFetch
	// feedConfirmedAt is the start of the lease from the change feed, or zero if this process has
	// not read it. feedLogIndex is the log index of the latest page.
	feedLogIndex        uint64
	feedConfirmedAt     time.Time
	lastFeedReadSavedAt time.Time
	inInitialListing    bool // the feed's initial listing is not complete yet
}

// newKeyStore returns a store that initially holds the key sets in c.
func newKeyStore(n *failoverClient, c *diskCache, maxAge time.Duration, logger *slog.Logger) (*keyStore, error) {
	s := &keyStore{
		nodes:    n,
		cache:    c,
		maxAge:   maxAge,
		logger:   logger,
		timeout:  fetchWaitTimeout,
		now:      time.Now,
		sets:     map[keyQuery]*keySet{},
		inFlight: map[keyQuery]*keyFetch{},
	}
	cached, err := c.load()
	if err != nil {
		return nil, err
	}
	for _, set := range cached {
		s.sets[set.keyQuery] = set
	}
	return s, nil
}

// A keyFetch is a request to the nodes that is in progress. All callers with the same query wait
// for it.
type keyFetch struct {
	done chan struct{}
	// keysChangedMidFetch is set if the keys changed after the request was sent. It is guarded by
	// keyStore.mu.
	keysChangedMidFetch bool
	// These fields are set before done is closed.
	result        *keySet
	err           error
	isNodeCurrent bool // the node had all changes that the feed has announced
}

// errNoUsableKey means that no node answers and the key set is missing or past its lease.
var errNoUsableKey = errors.New("no node is reachable, and the agent has no unexpired key for this domain")

// get returns the key set for q and its age. It fetches a set that is missing or old, and falls
// back to a cached or prefetched one if no node answers.
func (s *keyStore) get(ctx context.Context, q keyQuery) (*keySet, time.Duration, error) {
	if s.nodes.tokenRevoked.Load() {
		return nil, 0, errTokenRevoked
	}
	now := s.now()
	s.mu.RLock()
	cached, feedConfirmedAt := s.sets[q], s.feedConfirmedAt
	s.mu.RUnlock()
	if cached != nil {
		if cached.lastRequestedUnix.Load() != now.Unix() {
			cached.lastRequestedUnix.Store(now.Unix())
		}
		age := cached.timeSinceConfirmed(now, feedConfirmedAt)
		if cached.hasKeys && age < min(revalidateAge, cached.maxAge, s.maxAge) {
			if now.Sub(cached.confirmedAt) > backgroundRefreshAge {
				s.startFetch(q)
			}
			return cached, age, nil
		}
	}
	if cached == nil || !cached.hasKeys || !s.hasLease(cached, now, feedConfirmedAt) {
		cached = s.prefetcher.lookup(q)
	}
	usable := cached != nil && s.hasLease(cached, now, feedConfirmedAt)
	fetch := s.startFetch(q)
	if usable && s.nodes.AllNodesUnreachable() {
		return cached, cached.timeSinceConfirmed(now, feedConfirmedAt), nil
	}
	ctx, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	select {
	case <-fetch.done:
		if fetch.err == nil && s.hasLease(fetch.result, now, feedConfirmedAt) {
			return fetch.result, fetch.result.timeSinceConfirmed(now, feedConfirmedAt), nil
		}
		if errors.Is(fetch.err, errTokenRevoked) {
			return nil, 0, fetch.err
		}
		if api.HasStatus(fetch.err, http.StatusNotFound) || !usable && isRejected(fetch.err) {
			return nil, 0, fetch.err
		}
	case <-ctx.Done():
	}
	if usable {
		return cached, cached.timeSinceConfirmed(now, feedConfirmedAt), nil
	}
	return nil, 0, errNoUsableKey
}

// timeSinceConfirmed returns the time since a node last confirmed the key set, directly or through
// the feed.
func (k *keySet) timeSinceConfirmed(now, feedConfirmedAt time.Time) time.Duration {
	confirmedAt := k.confirmedAt
	if k.renewedByFeed && feedConfirmedAt.After(confirmedAt) {
		confirmedAt = feedConfirmedAt
	}
	return now.Sub(confirmedAt).Abs() // setting the clock back must not extend a key's life
}

// hasLease reports whether set may still be served.
func (s *keyStore) hasLease(set *keySet, now, feedConfirmedAt time.Time) bool {
	return set.timeSinceConfirmed(now, feedConfirmedAt) <= min(s.maxAge, set.maxAge)
}

// startFetch starts fetching the key set for q, or returns the fetch that is already in progress.
func (s *keyStore) startFetch(q keyQuery) *keyFetch {
	s.mu.Lock()
	defer s.mu.Unlock()
	if f := s.inFlight[q]; f != nil {
		return f
	}
	f := &keyFetch{done: make(chan struct{})}
	s.inFlight[q] = f
	go s.runFetch(q, f)
	return f
}

// runFetch fetches the key set for q and stores it. It repeats the request if the keys change in
// the meantime.
func (s *keyStore) runFetch(q keyQuery, f *keyFetch) {
	defer close(f.done)
	for {
		requestedAt := s.now()
		signing, err := s.nodes.SigningKeys(context.Background(), q.Tenant, q.FromDomain)
		var fetched *keySet
		if err == nil {
			fetched, err = newKeySet(q, signing, requestedAt)
		}
		if finished, changed := s.finishFetch(q, f, fetched, signing.Lease, err); finished {
			s.save(changed)
			return
		}
	}
}

// save makes the disk cache match the store for the given queries.
func (s *keyStore) save(queries []keyQuery) {
	for _, q := range queries {
		s.saveMu.Lock()
		s.mu.RLock()
		set := s.sets[q]
		s.mu.RUnlock()
		if set != nil {
			s.cache.put(set)
		} else {
			s.cache.remove(q)
		}
		s.saveMu.Unlock()
	}
}

// finishFetch stores the result of a fetch and returns the queries whose key sets it changed. If
// finished is false, the result is stale and the caller must repeat the request.
func (s *keyStore) finishFetch(q keyQuery, f *keyFetch, fetched *keySet, lease api.Lease,
	err error) (finished bool, changed []keyQuery) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if f.keysChangedMidFetch && err == nil {
		f.keysChangedMidFetch = false
		return false, nil
	}
	delete(s.inFlight, q)
	f.result, f.err = fetched, err
	f.isNodeCurrent = lease.LogIndex >= s.feedLogIndex
	cached := s.sets[q]
	switch {
	// After any other error, the cached set stays.
	case err == nil && cached != nil && isStale(lease) && fetched.confirmedAt.Before(cached.confirmedAt):
		f.result = cached // the node knows less than the agent
	case err == nil && fetched.hasKeys:
		// The feed will not repeat a change that it has announced, and that this node lacked.
		fetched.renewedByFeed = !s.feedConfirmedAt.IsZero() && f.isNodeCurrent
		changed = append(changed, q)
		if cached == nil && len(s.sets) >= maxKeySets {
			changed = append(changed, s.evictOne())
		}
		s.sets[q] = fetched
	case err == nil || api.HasStatus(err, http.StatusNotFound):
		// A sender can put any name in From:, so only names that have keys are cached.
		if cached != nil {
			delete(s.sets, q)
			changed = append(changed, q)
		}
	}
	return true, changed
}

// evictOne removes one key set and returns its query. It approximates LRU by choosing the least
// recently used of a few sets in random map order.
func (s *keyStore) evictOne() keyQuery {
	const sampleSize = 16
	var oldest *keySet
	sampled := 0
	for _, set := range s.sets {
		if oldest == nil || set.lastRequestedUnix.Load() < oldest.lastRequestedUnix.Load() {
			oldest = set
		}
		sampled++
		if sampled == sampleSize {
			break
		}
	}
	delete(s.sets, oldest.keyQuery)
	return oldest.keyQuery
}
