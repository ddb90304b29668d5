package agent

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"authd/api"
	"authd/cluster/fairqueue"
	"authd/internal/keyclient"
)

// ahead has the keys of all customers before the mail server asks for them. So a customer's first mail is signed also while no
// node answers.
//
// An emergency does not wait for these keys. The agent fetches them under a name of its own, and tells authd at once that it
// signs with none of them. If the mail server asks for a key, the agent asks the nodes as usual. It gives a key from here
// only if none of them answers.
type keyPrefetcher struct {
	nodes  *keyclient.FailoverClient // with the name
	cache  *diskCache
	logger *slog.Logger
	now    func() time.Time

	mu   sync.Mutex // guards what follows
	sets map[keyQuery]*keySet
	// due are the documents to fetch, each with its keys as keyclient.FeedFingerprint has them.
	pending map[keyQuery]string
	// refused are names of suspended tenants. No key of a name above signs for them.
	suspended map[keyQuery]bool
	// places are for the names in all and due.
	capacity *fairqueue.Semaphore
	// listed has the names of the list so far; nil: there has been no list since the agent started.
	listed       map[keyQuery]bool
	listComplete bool            // the list is complete
	unreported   map[string]bool // domains of which authd has to hear that no key is in use
	wake         chan struct{}   // there is something to do
}

const (
	// aheadName follows the machine's name in the name under which the keys are fetched.
	prefetchSignerSuffix = ".ahead"
	// aheadFetches is how many keys are asked for at a time. Few, because nobody waits for them.
	maxConcurrentPrefetches = 2
	// aheadBatch is after how many keys the agent tells authd that it uses none of them.
	prefetchBatchSize = 100
)

func newKeyPrefetcher(n *keyclient.FailoverClient, c *diskCache, logger *slog.Logger) (*keyPrefetcher, error) {
	p := &keyPrefetcher{
		nodes: n, cache: c, logger: logger, now: time.Now, sets: map[keyQuery]*keySet{}, pending: map[keyQuery]string{}, suspended: map[keyQuery]bool{}, capacity: fairqueue.NewSemaphore(maxKeySets),
		unreported: map[string]bool{}, wake: make(chan struct{}, 1),
	}
	cached, err := c.load()
	for _, set := range cached {
		p.sets[set.keyQuery] = set
	}
	return p, err
}

// update notes which keys a part of the feed names.
func (p *keyPrefetcher) applyChanges(page api.SigningChanges) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if page.First {
		p.listed, p.listComplete = map[keyQuery]bool{}, false
		clear(p.suspended)
		p.capacity = fairqueue.NewSemaphore(maxKeySets)
	}
	for _, item := range page.Items {
		q := keyQuery{item.Tenant, item.From}
		if !p.listComplete {
			p.listed[q] = true
		}
		delete(p.suspended, q)
		current := p.sets[q]
		_, wasPending := p.pending[q]
		delete(p.pending, q)
		bucket, known := cmp.Or(item.RegisteredDomain, item.From), current != nil || wasPending
		if known && !p.listComplete { // the list counts all names anew
			p.capacity.ForceAcquire(bucket, 1)
		}
		switch {
		case len(item.Selectors) == 0:
			if known {
				p.capacity.Release(bucket, 1)
			}
			if p.remove(q); item.NoKey == api.NoKeyReject {
				p.suspended[q] = true
			}
		case !known && !p.capacity.TryAcquire(bucket, 1):
		case current == nil || current.fingerprint != keyclient.FeedFingerprint(item):
			p.pending[q] = keyclient.FeedFingerprint(item)
		}
	}
	if page.Complete && !p.listComplete {
		p.listComplete = true
		for q := range p.sets {
			if !p.listed[q] {
				p.remove(q)
			}
		}
		p.listed = map[keyQuery]bool{}
	}
	if len(p.pending) > 0 {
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

// get finds the document for mail that nobody asked about before; nil: there is none. A domain also signs for the names below
// it. news is when the agent last heard from a node.
func (p *keyPrefetcher) lookup(q keyQuery, lastContact time.Time) (found *keySet) {
	if p == nil {
		return nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for ok := true; ok; _, q.From, ok = strings.Cut(q.From, ".") {
		if p.suspended[q] {
			return nil
		}
		if set := p.sets[q]; found == nil && set != nil {
			found = set
			if _, changed := p.pending[q]; !changed && lastContact.After(set.fetchedAt) {
				copied := set.untrackedCopy()
				copied.fetchedAt = lastContact
				found = copied
			}
		}
		if !p.listComplete { // another domain may have a name in between
			return found
		}
	}
	return found
}

// aheadInterval is the pause between rounds that fetched nothing.
const prefetchRetryDelay = time.Second

// run fetches what is due, until ctx ends.
func (p *keyPrefetcher) run(ctx context.Context) {
	for {
		delay := prefetchRetryDelay
		if p.fetchBatch(ctx) {
			delay = 0
		}
		p.mu.Lock()
		idle := len(p.pending)+len(p.unreported) == 0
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

// fetch gets some documents, and tells authd that nobody signs with their keys. It says whether all of that worked.
func (p *keyPrefetcher) fetchBatch(ctx context.Context) bool {
	p.mu.Lock()
	batch := map[keyQuery]string{}
	for q, want := range p.pending {
		if batch[q] = want; len(batch) == prefetchBatchSize {
			break
		}
	}
	p.mu.Unlock()
	var g errgroup.Group
	g.SetLimit(maxConcurrentPrefetches)
	var failed atomic.Bool // no node answers, so the others need not be asked for
	for q, want := range batch {
		g.Go(func() error {
			if failed.Load() {
				return nil
			}
			fetchedAt := p.now()
			signing, err := p.nodes.SigningKeys(ctx, q.Tenant, q.From)
			if err != nil {
				failed.Store(!api.HasStatus(err, http.StatusNotFound))
			} else if keyclient.KeysFingerprint(signing) == want {
				p.store(q, signing, fetchedAt)
			}
			return nil
		})
	}
	_ = g.Wait() // what failed is due again
	reported := p.reportUnused(ctx)
	p.mu.Lock()
	defer p.mu.Unlock()
	for q, want := range batch {
		if p.pending[q] == want {
			return false // no node answers, or one is behind
		}
	}
	return reported
}

// keep keeps a document, unless its keys have changed meanwhile.
func (p *keyPrefetcher) store(q keyQuery, s api.SigningDocument, fetchedAt time.Time) {
	set, err := newKeySet(q, s, fetchedAt)
	if err != nil {
		p.logger.Warn("not keeping keys ahead", "from", q.From, "error", err)
		return
	}
	set.trackedByFeed = true
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, k := range s.Selectors {
		p.unreported[k.Domain] = true
	}
	if want, pending := p.pending[q]; pending && set.fingerprint == want {
		delete(p.pending, q)
		p.sets[q] = set
		p.cache.put(set)
	}
}

// reportUnused tells authd that no key is in use here.
func (p *keyPrefetcher) reportUnused(ctx context.Context) bool {
	p.mu.Lock()
	domains := slices.Sorted(maps.Keys(p.unreported))
	p.mu.Unlock()
	if len(domains) == 0 {
		return true
	}
	var report api.KeyUsageReport
	for _, domain := range domains[:min(len(domains), keyclient.MaxReportItems)] {
		report.Items = append(report.Items, api.DomainKeyUsage{Domain: domain, Selectors: []string{}})
	}
	if err := p.nodes.ReportKeyUsage(ctx, report); err != nil {
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, item := range report.Items {
		delete(p.unreported, item.Domain)
	}
	return true
}
