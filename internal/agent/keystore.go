package agent

import (
	"context"
	"errors"
	"net/http"
	"reflect"
	"sync"
	"time"

	"authd/api"
)

const (
	// revalidateAge is the time since its last confirmation after which a key set is fetched again
	// before it is served. While the agent follows the feed, no set gets that old.
	revalidateAge = time.Minute
	// refreshInterval is how often a key set in use is fetched again for what the feed omits.
	refreshInterval = 10 * time.Minute
	// fetchWaitTimeout is how long a mail server's request waits for the nodes before it falls back
	// to stored keys. hostsWaitTimeout applies instead if only the hosts may have changed.
	fetchWaitTimeout, hostsWaitTimeout = 3 * time.Second, 100 * time.Millisecond
	// maxPendingWrites limits the replies that wait for the disk. Further ones are not stored.
	maxPendingWrites = 64
	// defaultMaxAge is the default of cache_ttl, which can only shorten a lease.
	defaultMaxAge = 7 * 24 * time.Hour
)

// A keyStore gives the mail server its keys. It takes them from the replica while the change feed
// vouches for them, and otherwise asks the nodes. It is safe for concurrent use.
type keyStore struct {
	nodes         *failoverClient
	replica       *replica
	maxAge        time.Duration
	timeout       time.Duration // fetchWaitTimeout, except in tests
	hostsTimeout  time.Duration // hostsWaitTimeout, except in tests
	now           func() time.Time
	pendingWrites chan struct{}
	fetches       sync.WaitGroup
	nextDueKey    []byte // where fetchDue continues

	mu        sync.Mutex // guards the fields below
	inFlight  map[keyQuery]*keyFetch
	fetchedAt map[keyQuery]time.Time // of the last attempt for a stored set
}

func newKeyStore(n *failoverClient, r *replica, maxAge time.Duration) *keyStore {
	return &keyStore{
		nodes:         n,
		replica:       r,
		maxAge:        maxAge,
		timeout:       fetchWaitTimeout,
		hostsTimeout:  hostsWaitTimeout,
		now:           time.Now,
		pendingWrites: make(chan struct{}, maxPendingWrites),
		inFlight:      map[keyQuery]*keyFetch{},
		fetchedAt:     map[keyQuery]time.Time{},
	}
}

// errNoUsableKey means that no node answers and the key set is missing or past its lease.
var errNoUsableKey = errors.New("no node is reachable, and the agent has no unexpired key for this domain")

// get returns the key set for q and its age. It fetches a set that is missing or in doubt, and falls
// back to the stored one if no node answers.
func (s *keyStore) get(ctx context.Context, q keyQuery) (*keySet, time.Duration, error) {
	if s.nodes.tokenRevoked.Load() {
		return nil, 0, errTokenRevoked
	}
	now, stored := s.now(), s.replica.lookup(q)
	age := now.Sub(stored.confirmedAt).Abs() // setting the clock back must not extend a key's life
	usable := stored.set != nil && age <= min(s.maxAge, stored.set.MaxAge)
	if usable && !stored.isDue && age < revalidateAge {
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
		if errors.Is(err, errTokenRevoked) || api.HasStatus(err, http.StatusNotFound) || !usable && isRejected(err) {
			return nil, 0, err
		}
	}
	if usable {
		return stored.set, age, nil
	}
	return nil, 0, errNoUsableKey
}

// getWithHosts is like get, for a caller that passes on the bounce host and the link host. The feed
// does not announce their changes, and a listed set may be months old.
func (s *keyStore) getWithHosts(ctx context.Context, q keyQuery) (*keySet, time.Duration, error) {
	set, age, err := s.get(ctx, q)
	if err != nil {
		return nil, 0, err
	}
	f := s.startRefresh(set)
	if f != nil && wait(ctx, s.hostsTimeout, f.done) && f.err == nil && f.result.hasSameKeys(set) {
		set = f.result
	}
	return set, age, nil
}

// startRefresh starts fetching set again. It returns nil if that was done within refreshInterval.
func (s *keyStore) startRefresh(set *keySet) *keyFetch {
	s.mu.Lock()
	fetchedAt := s.fetchedAt[set.Query]
	s.mu.Unlock()
	if now := s.now(); min(now.Sub(fetchedAt), now.Sub(set.ConfirmedAt)) <= refreshInterval {
		return nil
	}
	return s.startFetch(set.Query)
}

// A keyFetch is a request to the nodes that is in progress. All callers with the same query wait
// for it.
type keyFetch struct {
	done   chan struct{} // closed once result or err is set
	stored chan struct{} // closed later, because mail must not wait for the disk
	result *keySet
	err    error
}

// startFetch starts fetching the key set for q, or returns the fetch that is already in progress.
func (s *keyStore) startFetch(q keyQuery) *keyFetch {
	s.mu.Lock()
	defer s.mu.Unlock()
	if f := s.inFlight[q]; f != nil {
		return f
	}
	f := &keyFetch{done: make(chan struct{}), stored: make(chan struct{})}
	s.inFlight[q] = f
	s.fetches.Go(func() { s.runFetch(q, f) })
	return f
}

// runFetch fetches the key set for q, and stores it if it has news.
func (s *keyStore) runFetch(q keyQuery, f *keyFetch) {
	defer close(f.stored)
	g := s.replica.current()
	logIndex, requestedAt := g.position.Load().LogIndex, s.now()
	doc, err := s.nodes.SigningKeys(context.Background(), q.Tenant, q.FromDomain)
	if meansNoKeys(err) {
		doc.Lease.LogIndex = logIndex // a refusal has no lease, and may be older than an item that has overtaken it
	}
	set, old := newKeySet(q, doc, doc.Lease, requestedAt).prepare(), s.replica.lookup(q)
	if err == nil && old.set != nil && isStale(doc.Lease) && set.ConfirmedAt.Before(old.confirmedAt) {
		err = errStaleNode
	}
	if f.err = err; err == nil {
		f.result = set
	}
	s.mu.Lock()
	delete(s.inFlight, q)
	if len(s.fetchedAt) >= maxRequestedSets {
		clear(s.fetchedAt)
	}
	if old.set != nil {
		s.fetchedAt[q] = requestedAt
	}
	s.mu.Unlock()
	close(f.done)

	if err != nil && !meansNoKeys(err) || !old.isChangedBy(set) {
		return
	}
	select {
	case s.pendingWrites <- struct{}{}:
		_ = g.update(func(tx *replicaTx) { tx.applyReply(set, old) }) // the feed repairs a failed generation
		<-s.pendingWrites
	default:
	}
}

// meansNoKeys reports whether err is a node's final answer that a query has no keys.
func meansNoKeys(err error) bool {
	return api.HasStatus(err, http.StatusNotFound) || api.HasCode(err, api.CodeSendingTenantRequired)
}

// isChangedBy reports whether a node's reply is worth a write.
func (e replicaEntry) isChangedBy(reply *keySet) bool {
	if e.set == nil { // A sender can put any name in From:, so only names that have keys are stored.
		return e.isDue || reply.hasKeys()
	}
	doc := e.set.Doc
	doc.PrivateKey, doc.Selectors = reply.Doc.PrivateKey, reply.Doc.Selectors // whose format may differ
	isSame := e.set.hasSameKeys(reply) && reflect.DeepEqual(doc, reply.Doc)
	return e.isDue || !isSame || reply.ConfirmedAt.Sub(e.confirmedAt) > revalidateAge/2
}

// applyReply stores the reply to a request, for which the replica had the entry old.
func (tx *replicaTx) applyReply(reply *keySet, old replicaEntry) {
	key := tx.keyOf(reply.Query)
	stored, bucket := tx.get(key)
	switch {
	case reply.LogIndex < tx.position.Load().LogIndex:
		// The reply may lack a change that the feed has announced, and will not repeat.
	case stored != nil && stored.LogIndex > reply.LogIndex:
	case !reply.hasKeys() && old.set == nil:
		tx.delete(key)
	case bucket == listedBucket && stored.hasSameKeys(reply):
		set := *reply
		set.Owner = stored.Owner
		tx.put(listedBucket, key, &set)
	default:
		tx.putRequested(key, reply) // even without keys, to hide those that a lookup would fall back to
	}
}
