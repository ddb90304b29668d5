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
	"authd/internal/keyclient"
)

const (
	// recheck is after how long a document is asked for again before it is given. Changes that the agent follows
	// come sooner.
	revalidateAge = time.Minute
	// refresh is after how long a document is asked for again behind a reply, while the agent follows changes. What
	// is no change of keys, such as another bounce host, comes this way.
	backgroundRefreshAge = 10 * time.Minute
	// waitTime is for how long a mail server waits for the nodes. Then it gets what there is.
	fetchWaitTimeout = 3 * time.Second
	// maxDocuments bounds the memory: a document takes some 5 KB, and twice that if the agent signs with it. Names below a customer's domain have documents of
	// their own, so their number has no limit. The one that was not asked for the longest makes room.
	maxKeySets = 100_000
	// maxHold is for how long a document is given at most while no node answers, if nothing else is said.
	defaultHoldPeriod = 24 * time.Hour
)

// query is what a document is the answer to: who sends (empty: the token says so), and the domain in From:.
type keyQuery struct{ Tenant, From string }

// document says how to sign mail now. It never changes, but for the time when somebody asked for it.
type keySet struct {
	keyQuery
	body []byte // an api.Signing as JSON
	// at is when a node gave the document.
	fetchedAt time.Time
	// hold is for how long the pool lets mail servers use it.
	holdPeriod time.Duration
	hasKeys    bool // it has keys
	// imported is set if the domain signs with an imported key, which a limited token may not use.
	imported bool
	// keyless says that they stay on the nodes, which sign.
	signsRemotely bool
	// domain is the customer's domain that signs.
	domain      string
	fingerprint string // as keyclient.KeysFingerprint has them
	// dkimKeys reads the keys in body.
	dkimKeys func() ([]dkimKey, error)
	// followed says that the agent hears of changes of these keys. So the document is as good as the last news.
	trackedByFeed bool
	lastUsed      atomic.Int64 // when it was last given, in Unix seconds
}

func newKeySet(q keyQuery, signing api.SigningDocument, fetchedAt time.Time) (*keySet, error) {
	body, err := json.Marshal(signing)
	if err != nil {
		return nil, fmt.Errorf("encoding the keys for %s: %w", q.From, err)
	}
	set := &keySet{keyQuery: q, body: body, fetchedAt: fetchedAt, holdPeriod: time.Duration(signing.CacheSeconds) * time.Second, hasKeys: len(signing.Selectors) > 0, signsRemotely: len(signing.Selectors) > 0 && signing.Selectors[0].Key == "", domain: signing.Domain, fingerprint: keyclient.KeysFingerprint(signing), dkimKeys: lazyDKIMKeys(body)}
	set.imported = signing.Imported
	if set.holdPeriod <= 0 {
		set.holdPeriod = defaultHoldPeriod
	}
	set.lastUsed.Store(fetchedAt.Unix())
	return set, nil
}

// documents are those that the mail server asked for. They are asked for again when they may have changed.
type keyStore struct {
	nodes      *keyclient.FailoverClient
	prefetcher *keyPrefetcher // has those that it did not ask for; nil: the configuration does not want them
	cache      *diskCache
	logger     *slog.Logger
	holdPeriod time.Duration
	now        func() time.Time

	mu       sync.RWMutex // guards all, flights and news
	sets     map[keyQuery]*keySet
	inFlight map[keyQuery]*keyFetch
	// news is when the agent last heard from a node that it follows. Zero: it follows none.
	lastContact      time.Time
	lastContactSaved time.Time
	listInProgress   bool // the list of all From: domains is not complete yet
}

// newDocuments begins with what the cache has.
func newKeyStore(n *keyclient.FailoverClient, c *diskCache, holdPeriod time.Duration, logger *slog.Logger) (*keyStore, error) {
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

// flight is a question that is on its way to the nodes. All who want the answer wait for it.
type keyFetch struct {
	done chan struct{}
	// changed says that the keys changed after the question was put. Guarded by documents.mu.
	stale bool
	// these are set before done is closed
	result *keySet
	err    error
}

// errTooOld is why no key is given while no node answers.
var errNoUsableKey = errors.New("no node answers, and this agent has no key that it may still give")

// get gives the document that answers a question, and how old it is.
func (s *keyStore) get(ctx context.Context, q keyQuery) (*keySet, time.Duration, error) {
	now := s.now()
	s.mu.RLock()
	cached, lastContact := s.sets[q], s.lastContact
	s.mu.RUnlock()
	if cached != nil {
		if cached.lastUsed.Load() != now.Unix() {
			cached.lastUsed.Store(now.Unix())
		}
		age := cached.age(now, lastContact)
		if cached.hasKeys && age < revalidateAge {
			if now.Sub(cached.fetchedAt) > backgroundRefreshAge {
				s.startFetch(q)
			}
			return cached, age, nil
		}
	}
	if cached == nil || !cached.hasKeys || !s.isUsable(cached, now, lastContact) {
		cached = s.prefetcher.lookup(q, lastContact)
	}
	usable := cached != nil && s.isUsable(cached, now, lastContact)
	fetch := s.startFetch(q)
	if usable && s.nodes.Unreachable() {
		return cached, cached.age(now, lastContact), nil
	}
	ctx, cancel := context.WithTimeout(ctx, fetchWaitTimeout)
	defer cancel()
	select {
	case <-fetch.done:
		if fetch.err == nil {
			return fetch.result, 0, nil
		}
		if api.HasStatus(fetch.err, http.StatusNotFound) || !usable && keyclient.IsRejected(fetch.err) {
			return nil, 0, fetch.err
		}
	case <-ctx.Done():
	}
	if usable {
		return cached, cached.age(now, lastContact), nil
	}
	return nil, 0, errNoUsableKey
}

// age is for how long nobody has said that a document is still true.
func (k *keySet) age(now, lastContact time.Time) time.Duration {
	confirmedAt := k.fetchedAt
	if k.trackedByFeed && lastContact.After(confirmedAt) {
		confirmedAt = lastContact
	}
	return now.Sub(confirmedAt).Abs() // a clock that was set back must not make a key good forever
}

// usable says whether a document may be given while no node answers.
func (s *keyStore) isUsable(set *keySet, now, lastContact time.Time) bool {
	return set.age(now, lastContact) <= min(s.holdPeriod, set.holdPeriod)
}

// fetch asks the nodes for a document, unless that is being done.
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

// fly asks, and keeps the answer. If the keys change meanwhile, it asks again.
func (s *keyStore) runFetch(q keyQuery, f *keyFetch) {
	defer close(f.done)
	for {
		fetchedAt := s.now()
		signing, err := s.nodes.SigningKeys(context.Background(), q.Tenant, q.From)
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

// land keeps an answer, and says which documents are not kept any more. landed is false if the question has to be put
// again.
func (s *keyStore) finishFetch(q keyQuery, f *keyFetch, fetched *keySet, err error) (finished bool, removed []keyQuery) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if f.stale && err == nil {
		f.stale = false
		return false, nil
	}
	delete(s.inFlight, q)
	f.result, f.err = fetched, err
	cached := s.sets[q]
	switch { // after another error, the agent keeps what it has
	case err == nil && fetched.hasKeys:
		fetched.trackedByFeed = !s.lastContact.IsZero()
		if cached == nil && len(s.sets) >= maxKeySets {
			removed = append(removed, s.evictOne())
		}
		s.sets[q] = fetched
	case err == nil || api.HasStatus(err, http.StatusNotFound):
		// Anybody can write any name into From:, so only names that sign are kept.
		if cached != nil {
			delete(s.sets, q)
			removed = append(removed, q)
		}
	}
	return true, removed
}

// unfollowed is the same document for which news no longer count.
func (k *keySet) untrackedCopy() *keySet {
	c := &keySet{keyQuery: k.keyQuery, body: k.body, fetchedAt: k.fetchedAt, holdPeriod: k.holdPeriod, hasKeys: k.hasKeys, signsRemotely: k.signsRemotely, domain: k.domain, fingerprint: k.fingerprint, dkimKeys: k.dkimKeys}
	c.lastUsed.Store(k.lastUsed.Load())
	return c
}

// makeRoom removes a document. It looks at a few, in the map's random order, and takes the one that was not asked for
// the longest.
func (s *keyStore) evictOne() keyQuery {
	const sampleSize = 16
	var oldest *keySet
	sampled := 0
	for _, set := range s.sets {
		if oldest == nil || set.lastUsed.Load() < oldest.lastUsed.Load() {
			oldest = set
		}
		if sampled++; sampled == sampleSize {
			break
		}
	}
	delete(s.sets, oldest.keyQuery)
	return oldest.keyQuery
}
