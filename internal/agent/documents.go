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
	recheck = time.Minute
	// refresh is after how long a document is asked for again behind a reply, while the agent follows changes. What
	// is no change of keys, such as another bounce host, comes this way.
	refresh = 10 * time.Minute
	// waitTime is for how long a mail server waits for the nodes. Then it gets what there is.
	waitTime = 3 * time.Second
	// maxDocuments bounds the memory: a document takes some 5 KB, and twice that if the agent signs with it. Names below a customer's domain have documents of
	// their own, so their number has no limit. The one that was not asked for the longest makes room.
	maxDocuments = 100_000
	// maxHold is for how long a document is given at most while no node answers, if nothing else is said.
	maxHold = 24 * time.Hour
)

// query is what a document is the answer to: who sends (empty: the token says so), and the domain in From:.
type query struct{ Tenant, From string }

// document says how to sign mail now. It never changes, but for the time when somebody asked for it.
type document struct {
	query
	body []byte // an api.Signing as JSON
	// at is when a node gave the document.
	at time.Time
	// hold is for how long the pool lets mail servers use it.
	hold  time.Duration
	signs bool // it has keys
	// imported is set if the domain signs with an imported key, which a limited token may not use.
	imported bool
	// keyless says that they stay on the nodes, which sign.
	keyless bool
	// domain is the customer's domain that signs.
	domain string
	keys   string // as keyclient.KeysFingerprint has them
	// dkimKeys reads the keys in body.
	dkimKeys func() ([]dkimKey, error)
	// followed says that the agent hears of changes of these keys. So the document is as good as the last news.
	followed bool
	asked    atomic.Int64 // when it was last given, in Unix seconds
}

func newDocument(q query, s api.SigningDocument, at time.Time) (*document, error) {
	body, err := json.Marshal(s)
	if err != nil {
		return nil, fmt.Errorf("encoding the keys for %s: %w", q.From, err)
	}
	d := &document{query: q, body: body, at: at, hold: time.Duration(s.CacheSeconds) * time.Second, signs: len(s.Selectors) > 0, keyless: len(s.Selectors) > 0 && s.Selectors[0].Key == "", domain: s.Domain, keys: keyclient.KeysFingerprint(s), dkimKeys: keysOnce(body)}
	d.imported = s.Imported
	if d.hold <= 0 {
		d.hold = maxHold
	}
	d.asked.Store(at.Unix())
	return d, nil
}

// documents are those that the mail server asked for. They are asked for again when they may have changed.
type documents struct {
	nodes  *keyclient.FailoverClient
	ahead  *ahead // has those that it did not ask for; nil: the configuration does not want them
	cache  *cache
	logger *slog.Logger
	hold   time.Duration
	now    func() time.Time

	mu      sync.RWMutex // guards all, flights and news
	all     map[query]*document
	flights map[query]*flight
	// news is when the agent last heard from a node that it follows. Zero: it follows none.
	news      time.Time
	newsSaved time.Time
	listing   bool // the list of all From: domains is not complete yet
}

// newDocuments begins with what the cache has.
func newDocuments(n *keyclient.FailoverClient, c *cache, hold time.Duration, logger *slog.Logger) (*documents, error) {
	d := &documents{nodes: n, cache: c, hold: hold, logger: logger, now: time.Now, all: map[query]*document{}, flights: map[query]*flight{}}
	kept, err := c.load()
	if err != nil {
		return nil, err
	}
	for _, o := range kept {
		d.all[o.query] = o
	}
	return d, nil
}

// flight is a question that is on its way to the nodes. All who want the answer wait for it.
type flight struct {
	done chan struct{}
	// changed says that the keys changed after the question was put. Guarded by documents.mu.
	changed bool
	// these are set before done is closed
	got *document
	err error
}

// errTooOld is why no key is given while no node answers.
var errTooOld = errors.New("no node answers, and this agent has no key that it may still give")

// get gives the document that answers a question, and how old it is.
func (d *documents) get(ctx context.Context, q query) (*document, time.Duration, error) {
	now := d.now()
	d.mu.RLock()
	have, news := d.all[q], d.news
	d.mu.RUnlock()
	if have != nil {
		if have.asked.Load() != now.Unix() {
			have.asked.Store(now.Unix())
		}
		age := have.age(now, news)
		if have.signs && age < recheck {
			if now.Sub(have.at) > refresh {
				d.fetch(q)
			}
			return have, age, nil
		}
	}
	if have == nil || !have.signs || !d.usable(have, now, news) {
		have = d.ahead.get(q, news)
	}
	usable := have != nil && d.usable(have, now, news)
	waiting := d.fetch(q)
	if usable && d.nodes.Unreachable() {
		return have, have.age(now, news), nil
	}
	ctx, cancel := context.WithTimeout(ctx, waitTime)
	defer cancel()
	select {
	case <-waiting.done:
		if waiting.err == nil {
			return waiting.got, 0, nil
		}
		if api.HasStatus(waiting.err, http.StatusNotFound) || !usable && keyclient.IsRejected(waiting.err) {
			return nil, 0, waiting.err
		}
	case <-ctx.Done():
	}
	if usable {
		return have, have.age(now, news), nil
	}
	return nil, 0, errTooOld
}

// age is for how long nobody has said that a document is still true.
func (o *document) age(now, news time.Time) time.Duration {
	at := o.at
	if o.followed && news.After(at) {
		at = news
	}
	return now.Sub(at).Abs() // a clock that was set back must not make a key good forever
}

// usable says whether a document may be given while no node answers.
func (d *documents) usable(o *document, now, news time.Time) bool {
	return o.age(now, news) <= min(d.hold, o.hold)
}

// fetch asks the nodes for a document, unless that is being done.
func (d *documents) fetch(q query) *flight {
	d.mu.Lock()
	defer d.mu.Unlock()
	if f := d.flights[q]; f != nil {
		return f
	}
	f := &flight{done: make(chan struct{})}
	d.flights[q] = f
	go d.fly(q, f)
	return f
}

// fly asks, and keeps the answer. If the keys change meanwhile, it asks again.
func (d *documents) fly(q query, f *flight) {
	defer close(f.done)
	for {
		at := d.now()
		signing, err := d.nodes.SigningKeys(context.Background(), q.Tenant, q.From)
		var got *document
		if err == nil {
			got, err = newDocument(q, signing, at)
		}
		landed, gone := d.land(q, f, got, err)
		if !landed {
			continue
		}
		for _, o := range gone {
			d.cache.remove(o)
		}
		if err == nil && got.signs {
			d.cache.put(got)
		}
		return
	}
}

// land keeps an answer, and says which documents are not kept any more. landed is false if the question has to be put
// again.
func (d *documents) land(q query, f *flight, got *document, err error) (landed bool, gone []query) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if f.changed && err == nil {
		f.changed = false
		return false, nil
	}
	delete(d.flights, q)
	f.got, f.err = got, err
	have := d.all[q]
	switch { // after another error, the agent keeps what it has
	case err == nil && got.signs:
		got.followed = !d.news.IsZero()
		if have == nil && len(d.all) >= maxDocuments {
			gone = append(gone, d.makeRoom())
		}
		d.all[q] = got
	case err == nil || api.HasStatus(err, http.StatusNotFound):
		// Anybody can write any name into From:, so only names that sign are kept.
		if have != nil {
			delete(d.all, q)
			gone = append(gone, q)
		}
	}
	return true, gone
}

// unfollowed is the same document for which news no longer count.
func (o *document) unfollowed() *document {
	c := &document{query: o.query, body: o.body, at: o.at, hold: o.hold, signs: o.signs, keyless: o.keyless, domain: o.domain, keys: o.keys, dkimKeys: o.dkimKeys}
	c.asked.Store(o.asked.Load())
	return c
}

// makeRoom removes a document. It looks at a few, in the map's random order, and takes the one that was not asked for
// the longest.
func (d *documents) makeRoom() query {
	const tries = 16
	var oldest *document
	seen := 0
	for _, o := range d.all {
		if oldest == nil || o.asked.Load() < oldest.asked.Load() {
			oldest = o
		}
		if seen++; seen == tries {
			break
		}
	}
	delete(d.all, oldest.query)
	return oldest.query
}
