package agent

import (
	"cmp"
	"context"
	"log/slog"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"authd/api"
	"authd/internal/fairqueue"
)

// A keyPrefetcher fetches the keys of all customers before the mail server requests them, so that a
// customer's first message is signed even while no node is reachable.
//
// When the mail server requests a key, the agent queries the nodes as usual, and serves a
// prefetched key only if no node answers.
type keyPrefetcher struct {
	nodes  *failoverClient
	cache  *diskCache
	logger *slog.Logger
	now    func() time.Time

	mu   sync.Mutex // guards the fields below
	sets map[keyQuery]*keySet
	// pendingFingerprints maps each query that must be fetched to the fingerprint of its keys in
	// the feed.
	pendingFingerprints map[keyQuery]string
	// capacity limits the entries in sets and pendingFingerprints, and divides them among
	// registered domains.
	capacity *fairqueue.Semaphore
	// seenInInitialListing contains the queries seen so far in the feed's initial listing. It is
	// nil until the first listing begins.
	seenInInitialListing map[keyQuery]bool
	initialListingDone   bool          // the initial listing has been read to the end
	wake                 chan struct{} // signals run that there are pending queries
}

const (
	// maxConcurrentPrefetches is small, because no message waits for these requests. More would save
	// CPU time, but delay mail's requests on a slow link, and use up a load balancer's connections.
	maxConcurrentPrefetches = 2
	// prefetchBatchSize is the number of queries that one round fetches.
	prefetchBatchSize = 100
)

func newKeyPrefetcher(n *failoverClient, c *diskCache, logger *slog.Logger) (*keyPrefetcher, error) {
	p := &keyPrefetcher{
		nodes:               n,
		cache:               c,
		logger:              logger,
		now:                 time.Now,
		sets:                map[keyQuery]*keySet{},
		pendingFingerprints: map[keyQuery]string{},
		capacity:            fairqueue.NewSemaphore(maxKeySets),
		wake:                make(chan struct{}, 1),
	}
	cached, err := c.load()
	for _, set := range cached {
		p.sets[set.keyQuery] = set
	}
	return p, err
}

// applyChanges schedules fetches for the new keys in a page of the feed, and removes the keys of
// domains that no longer sign.
func (p *keyPrefetcher) applyChanges(page api.SigningChanges) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if page.StartsFullList {
		p.seenInInitialListing = map[keyQuery]bool{}
		p.initialListingDone = false
		clear(p.pendingFingerprints)
		p.capacity = fairqueue.NewSemaphore(maxKeySets)
	}
	for _, item := range page.Items {
		q := keyQuery{item.Tenant, item.From}
		if !p.initialListingDone {
			p.seenInInitialListing[q] = true
		}
		current := p.sets[q]
		_, wasPending := p.pendingFingerprints[q]
		delete(p.pendingFingerprints, q)
		bucket := cmp.Or(item.RegisteredDomain, item.From)
		known := current != nil || wasPending
		if known && !p.initialListingDone {
			// A new listing starts with empty capacity, so count existing entries again.
			p.capacity.ForceAcquire(bucket, 1)
		}
		switch {
		case len(item.Selectors) == 0:
			if known {
				p.capacity.Release(bucket, 1)
			}
			p.remove(q)
		case !known && !p.capacity.TryAcquire(bucket, 1):
		case current == nil || !current.renewedByFeed:
			p.pendingFingerprints[q] = feedFingerprint(item)
		case current.fingerprint != feedFingerprint(item):
			p.pendingFingerprints[q] = feedFingerprint(item)
			p.sets[q] = current.withoutRenewal()
			p.cache.put(p.sets[q])
		}
	}
	if page.FullListComplete && !p.initialListingDone {
		p.initialListingDone = true
		for q := range p.sets {
			if !p.seenInInitialListing[q] {
				p.remove(q)
			}
		}
		p.seenInInitialListing = map[keyQuery]bool{}
	}
	if len(p.pendingFingerprints) > 0 {
		select {
		case p.wake <- struct{}{}:
		default:
		}
	}
}

func (p *keyPrefetcher) remove(q keyQuery) {
	if p.sets[q] != nil {
		delete(p.sets, q)
		p.cache.remove(q)
	}
}

// lookup returns the prefetched keys for q, or nil. A nil prefetcher has no keys.
func (p *keyPrefetcher) lookup(q keyQuery) *keySet {
	if p == nil {
		return nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.sets[q]
}

// prefetchRetryDelay is the delay after a batch that did not succeed completely.
const prefetchRetryDelay = time.Second

// run fetches pending keys until ctx is done.
func (p *keyPrefetcher) run(ctx context.Context) {
	for {
		delay := prefetchRetryDelay
		if p.fetchBatch(ctx) {
			delay = 0
		}
		p.mu.Lock()
		idle := len(p.pendingFingerprints) == 0
		p.mu.Unlock()
		if idle {
			select {
			case <-p.wake:
			case <-ctx.Done():
			}
		}
		select {
		case <-time.After(delay):
		case <-ctx.Done():
			return
		}
	}
}

// fetchBatch fetches some pending keys, and reports whether it got them all.
func (p *keyPrefetcher) fetchBatch(ctx context.Context) bool {
	p.mu.Lock()
	batch := map[keyQuery]string{}
	for q, want := range p.pendingFingerprints {
		batch[q] = want
		if len(batch) == prefetchBatchSize {
			break
		}
	}
	p.mu.Unlock()
	var g errgroup.Group
	g.SetLimit(maxConcurrentPrefetches)
	var failed atomic.Bool // no node answers, so skip the rest of the batch
	for q, want := range batch {
		g.Go(func() error {
			if failed.Load() {
				return nil
			}
			requestedAt := p.now()
			signing, err := p.nodes.SigningKeys(ctx, q.Tenant, q.FromDomain)
			if err != nil {
				failed.Store(!api.HasStatus(err, http.StatusNotFound))
			} else if keysFingerprint(signing) == want {
				p.store(q, signing, requestedAt)
			}
			return nil
		})
	}
	_ = g.Wait() // failed queries stay pending
	p.mu.Lock()
	defer p.mu.Unlock()
	for q, want := range batch {
		if p.pendingFingerprints[q] == want {
			return false // the nodes are unreachable, or one is lagging
		}
	}
	return true
}

// store saves fetched keys, unless the feed has announced different ones in the meantime.
func (p *keyPrefetcher) store(q keyQuery, s api.SigningDocument, requestedAt time.Time) {
	set, err := newKeySet(q, s, requestedAt)
	if err != nil {
		p.logger.Warn("discarding prefetched keys", "from", q.FromDomain, "error", err)
		return
	}
	set.renewedByFeed = true
	p.mu.Lock()
	defer p.mu.Unlock()
	if want, pending := p.pendingFingerprints[q]; pending && set.fingerprint == want {
		delete(p.pendingFingerprints, q)
		p.sets[q] = set
		p.cache.put(set)
	}
}
