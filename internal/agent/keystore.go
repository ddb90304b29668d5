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
	// with it. Each subdomain of a customer's domain has its own set, so their number is otherwise
	// unbounded. The least recently used set is evicted.
	maxKeySets = 100_000
	// defaultHoldPeriod is how long a key set is served while no node answers, unless the
	// configuration or the pool specifies a period.
	defaultHoldPeriod = 24 * time.Hour
)

// A keyQuery identifies a sender by its tenant and the domain in From:. If Tenant is empty, the
// agent's token determines the tenant.
type keyQuery struct{ Tenant, FromDomain string }

// A keySet is a node's answer to a [keyQuery]: the keys that currently sign the sender's mail. It
// is immutable except for lastRequestedUnix.
type keySet struct {
	keyQuery
	signingJSON []byte // an api.SigningDocument encoded as JSON
	// fetchedAt is when the set was requested from a node.
	fetchedAt time.Time
	// holdPeriod is how long the pool lets mail servers use the keys without confirmation.
	holdPeriod time.Duration
	hasKeys    bool
	// imported is set if the domain signs with an imported key, which a limited token may not use.
	imported bool
	// signsRemotely is set if the private keys stay on the nodes, which compute the signatures.
	signsRemotely bool
	// signingDomain is the customer domain that signs.
	signingDomain string
	fingerprint   string // see keysFingerprint
	// dkimKeys returns the parsed keys in signingJSON.
	dkimKeys func() ([]dkimKey, error)
	// trackedByFeed is set if the change feed announces changes to these keys. Every successful
	// read of the feed then confirms the set.
	trackedByFeed     bool
	lastRequestedUnix atomic.Int64 // when the set was last requested, in Unix seconds
}

func newKeySet(q keyQuery, signing api.SigningDocument, fetchedAt time.Time) (*keySet, error) {
	body, err := json.Marshal(signing)
	if err != nil {
		return nil, fmt.Errorf("encoding the keys for %s: %w", q.FromDomain, err)
	}
	set := &keySet{keyQuery: q, signingJSON: body, fetchedAt: fetchedAt, holdPeriod: time.Duration(signing.CacheSeconds) * time.Second, hasKeys: len(signing.Selectors) > 0, signsRemotely: len(signing.Selectors) > 0 && signing.Selectors[0].PrivateKey == "", signingDomain: signing.Domain, fingerprint: keysFingerprint(signing), dkimKeys: lazyDKIMKeys(body)}
	set.imported = signing.UsesImportedKey
	if set.holdPeriod <= 0 {
		set.holdPeriod = defaultHoldPeriod
	}
	set.lastRequestedUnix.Store(fetchedAt.Unix())
	return set, nil
}

// A keyStore holds the key sets that the mail server has requested, and fetches them again when
// they may have changed. It is safe for concurrent use.
type keyStore struct {
	nodes      *failoverClient
	prefetcher *keyPrefetcher // nil if prefetching is disabled
	cache      *diskCache
	logger     *slog.Logger
	holdPeriod time.Duration
	now        func() time.Time

	mu       sync.RWMutex // guards the fields below
	sets     map[keyQuery]*keySet
	inFlight map[keyQuery]*keyFetch
	// lastFeedReadAt is when the agent last read the change feed, or zero if it never has.
	lastFeedReadAt      time.Time
	lastFeedReadSavedAt time.Time
	inInitialListing    bool // the feed's initial listing is not complete yet
}

// newKeyStore returns a store that initially holds the key sets in c.
func newKeyStore(n *failoverClient, c *diskCache, holdPeriod time.Duration, logger *slog.Logger) (*keyStore, error) {
	s := &keyStore{nodes: n, cache: c, holdPeriod: holdPeriod, logger: logger, now: time.Now, sets: map[keyQuery]*keySet{}, inFlight: map[keyQuery]*keyFetch{}}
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
	result *keySet
	err    error
}

// errNoUsableKey means that no node answers and the key set is missing or past its hold period.
var errNoUsableKey = errors.New("no node is reachable, and the agent has no unexpired key for this domain")

// get returns the key set for q and its age. It fetches a set that is missing or old, and falls
// back to a cached or prefetched one if no node answers.
func (s *keyStore) get(ctx context.Context, q keyQuery) (*keySet, time.Duration, error) {
	now := s.now()
	s.mu.RLock()
	cached, lastContact := s.sets[q], s.lastFeedReadAt
	s.mu.RUnlock()
	if cached != nil {
		if cached.lastRequestedUnix.Load() != now.Unix() {
			cached.lastRequestedUnix.Store(now.Unix())
		}
		age := cached.timeSinceConfirmed(now, lastContact)
		if cached.hasKeys && age < revalidateAge {
			if now.Sub(cached.fetchedAt) > backgroundRefreshAge {
				s.startFetch(q)
			}
			return cached, age, nil
		}
	}
	if cached == nil || !cached.hasKeys || !s.isWithinHoldPeriod(cached, now, lastContact) {
		cached = s.prefetcher.lookup(q, lastContact)
	}
	usable := cached != nil && s.isWithinHoldPeriod(cached, now, lastContact)
	fetch := s.startFetch(q)
	if usable && s.nodes.AllNodesUnreachable() {
		return cached, cached.timeSinceConfirmed(now, lastContact), nil
	}
	ctx, cancel := context.WithTimeout(ctx, fetchWaitTimeout)
	defer cancel()
	select {
	case <-fetch.done:
		if fetch.err == nil {
			return fetch.result, 0, nil
		}
		if api.HasStatus(fetch.err, http.StatusNotFound) || !usable && isRejected(fetch.err) {
			return nil, 0, fetch.err
		}
	case <-ctx.Done():
	}
	if usable {
		return cached, cached.timeSinceConfirmed(now, lastContact), nil
	}
	return nil, 0, errNoUsableKey
}

// timeSinceConfirmed returns the time since a node last confirmed the key set, directly or through
// the feed.
func (k *keySet) timeSinceConfirmed(now, lastContact time.Time) time.Duration {
	confirmedAt := k.fetchedAt
	if k.trackedByFeed && lastContact.After(confirmedAt) {
		confirmedAt = lastContact
	}
	return now.Sub(confirmedAt).Abs() // setting the clock back must not extend a key's life
}

// isWithinHoldPeriod reports whether set is within its hold period, and so may be served while no
// node answers.
func (s *keyStore) isWithinHoldPeriod(set *keySet, now, lastContact time.Time) bool {
	return set.timeSinceConfirmed(now, lastContact) <= min(s.holdPeriod, set.holdPeriod)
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
		fetchedAt := s.now()
		signing, err := s.nodes.SigningKeys(context.Background(), q.Tenant, q.FromDomain)
		var fetched *keySet
		if err == nil {
			fetched, err = newKeySet(q, signing, fetchedAt)
		}
		finished, removed := s.finishFetch(q, f, fetched, err)
		if !finished {
			continue
		}
		for _, old := range removed {
			s.cache.remove(old)
		}
		if err == nil && fetched.hasKeys {
			s.cache.put(fetched)
		}
		return
	}
}

// finishFetch stores the result of a fetch and returns the queries whose key sets it removed. If
// finished is false, the result is stale and the caller must repeat the request.
func (s *keyStore) finishFetch(q keyQuery, f *keyFetch, fetched *keySet, err error) (finished bool, removed []keyQuery) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if f.keysChangedMidFetch && err == nil {
		f.keysChangedMidFetch = false
		return false, nil
	}
	delete(s.inFlight, q)
	f.result, f.err = fetched, err
	cached := s.sets[q]
	switch {
	// After any other error, the cached set stays.
	case err == nil && fetched.hasKeys:
		fetched.trackedByFeed = !s.lastFeedReadAt.IsZero()
		if cached == nil && len(s.sets) >= maxKeySets {
			removed = append(removed, s.evictOne())
		}
		s.sets[q] = fetched
	case err == nil || api.HasStatus(err, http.StatusNotFound):
		// A sender can put any name in From:, so only names that have keys are cached.
		if cached != nil {
			delete(s.sets, q)
			removed = append(removed, q)
		}
	}
	return true, removed
}

// copyUntrackedByFeed returns a copy of k that reading the change feed no longer confirms.
func (k *keySet) copyUntrackedByFeed() *keySet {
	c := &keySet{keyQuery: k.keyQuery, signingJSON: k.signingJSON, fetchedAt: k.fetchedAt, holdPeriod: k.holdPeriod, hasKeys: k.hasKeys, signsRemotely: k.signsRemotely, signingDomain: k.signingDomain, fingerprint: k.fingerprint, dkimKeys: k.dkimKeys}
	c.lastRequestedUnix.Store(k.lastRequestedUnix.Load())
	return c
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
