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
type ahead struct {
	nodes  *keyclient.FailoverClient // with the name
	cache  *cache
	logger *slog.Logger
	now    func() time.Time

	mu  sync.Mutex // guards what follows
	all map[query]*document
	// due are the documents to fetch, each with its keys as keyclient.FeedFingerprint has them.
	due map[query]string
	// refused are names of suspended tenants. No key of a name above signs for them.
	refused map[query]bool
	// places are for the names in all and due.
	places *fairqueue.Semaphore
	// listed has the names of the list so far; nil: there has been no list since the agent started.
	listed map[query]bool
	whole  bool            // the list is complete
	unused map[string]bool // domains of which authd has to hear that no key is in use
	news   chan struct{}   // there is something to do
}

const (
	// aheadName follows the machine's name in the name under which the keys are fetched.
	aheadName = ".ahead"
	// aheadFetches is how many keys are asked for at a time. Few, because nobody waits for them.
	aheadFetches = 2
	// aheadBatch is after how many keys the agent tells authd that it uses none of them.
	aheadBatch = 100
)

func newAhead(n *keyclient.FailoverClient, c *cache, logger *slog.Logger) (*ahead, error) {
	a := &ahead{
		nodes: n, cache: c, logger: logger, now: time.Now, all: map[query]*document{}, due: map[query]string{}, refused: map[query]bool{}, places: fairqueue.NewSemaphore(maxDocuments),
		unused: map[string]bool{}, news: make(chan struct{}, 1),
	}
	kept, err := c.load()
	for _, d := range kept {
		a.all[d.query] = d
	}
	return a, err
}

// update notes which keys a part of the feed names.
func (a *ahead) update(part api.SigningChanges) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if part.First {
		a.listed, a.whole = map[query]bool{}, false
		clear(a.refused)
		a.places = fairqueue.NewSemaphore(maxDocuments)
	}
	for _, item := range part.Items {
		q := query{item.Tenant, item.From}
		if !a.whole {
			a.listed[q] = true
		}
		delete(a.refused, q)
		have := a.all[q]
		_, waited := a.due[q]
		delete(a.due, q)
		of, there := cmp.Or(item.RegisteredDomain, item.From), have != nil || waited
		if there && !a.whole { // the list counts all names anew
			a.places.ForceAcquire(of, 1)
		}
		switch {
		case len(item.Selectors) == 0:
			if there {
				a.places.Release(of, 1)
			}
			if a.forget(q); item.NoKey == api.NoKeyReject {
				a.refused[q] = true
			}
		case !there && !a.places.TryAcquire(of, 1):
		case have == nil || have.keys != keyclient.FeedFingerprint(item):
			a.due[q] = keyclient.FeedFingerprint(item)
		}
	}
	if part.Complete && !a.whole {
		a.whole = true
		for q := range a.all {
			if !a.listed[q] {
				a.forget(q)
			}
		}
		a.listed = map[query]bool{}
	}
	if len(a.due) > 0 {
		select {
		case a.news <- struct{}{}:
		default:
		}
	}
}

func (a *ahead) forget(q query) {
	if a.all[q] != nil {
		delete(a.all, q)
		a.cache.remove(q)
	}
}

// get finds the document for mail that nobody asked about before; nil: there is none. A domain also signs for the names below
// it. news is when the agent last heard from a node.
func (a *ahead) get(q query, news time.Time) (found *document) {
	if a == nil {
		return nil
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	for ok := true; ok; _, q.From, ok = strings.Cut(q.From, ".") {
		if a.refused[q] {
			return nil
		}
		if d := a.all[q]; found == nil && d != nil {
			found = d
			if _, changed := a.due[q]; !changed && news.After(d.at) {
				copied := d.unfollowed()
				copied.at = news
				found = copied
			}
		}
		if !a.whole { // another domain may have a name in between
			return found
		}
	}
	return found
}

// aheadInterval is the pause between rounds that fetched nothing.
const aheadInterval = time.Second

// run fetches what is due, until ctx ends.
func (a *ahead) run(ctx context.Context) {
	for {
		pause := aheadInterval
		if a.fetch(ctx) {
			pause = 0
		}
		a.mu.Lock()
		idle := len(a.due)+len(a.unused) == 0
		a.mu.Unlock()
		if idle {
			select {
			case <-a.news:
			case <-ctx.Done():
			}
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return
		}
	}
}

// fetch gets some documents, and tells authd that nobody signs with their keys. It says whether all of that worked.
func (a *ahead) fetch(ctx context.Context) bool {
	a.mu.Lock()
	some := map[query]string{}
	for q, want := range a.due {
		if some[q] = want; len(some) == aheadBatch {
			break
		}
	}
	a.mu.Unlock()
	var all errgroup.Group
	all.SetLimit(aheadFetches)
	var failed atomic.Bool // no node answers, so the others need not be asked for
	for q, want := range some {
		all.Go(func() error {
			if failed.Load() {
				return nil
			}
			at := a.now()
			signing, err := a.nodes.SigningKeys(ctx, q.Tenant, q.From)
			if err != nil {
				failed.Store(!api.HasStatus(err, http.StatusNotFound))
			} else if keyclient.KeysFingerprint(signing) == want {
				a.keep(q, signing, at)
			}
			return nil
		})
	}
	_ = all.Wait() // what failed is due again
	reported := a.reportUnused(ctx)
	a.mu.Lock()
	defer a.mu.Unlock()
	for q, want := range some {
		if a.due[q] == want {
			return false // no node answers, or one is behind
		}
	}
	return reported
}

// keep keeps a document, unless its keys have changed meanwhile.
func (a *ahead) keep(q query, s api.SigningDocument, at time.Time) {
	d, err := newDocument(q, s, at)
	if err != nil {
		a.logger.Warn("not keeping keys ahead", "from", q.From, "error", err)
		return
	}
	d.followed = true
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, k := range s.Selectors {
		a.unused[k.Domain] = true
	}
	if want, due := a.due[q]; due && d.keys == want {
		delete(a.due, q)
		a.all[q] = d
		a.cache.put(d)
	}
}

// reportUnused tells authd that no key is in use here.
func (a *ahead) reportUnused(ctx context.Context) bool {
	a.mu.Lock()
	domains := slices.Sorted(maps.Keys(a.unused))
	a.mu.Unlock()
	if len(domains) == 0 {
		return true
	}
	var in api.KeyUsageReport
	for _, domain := range domains[:min(len(domains), keyclient.MaxReportItems)] {
		in.Items = append(in.Items, api.DomainKeyUsage{Domain: domain, Selectors: []string{}})
	}
	if err := a.nodes.ReportKeyUsage(ctx, in); err != nil {
		return false
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, item := range in.Items {
		delete(a.unused, item.Domain)
	}
	return true
}
