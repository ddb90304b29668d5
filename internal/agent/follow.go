package agent

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"authd/api"
	"authd/internal/keyclient"
)

// update takes a part of the feed: documents that changed are asked for at once. When all are here, the others are known to
// be true.
func (d *documents) update(_ context.Context, part api.SigningChanges) error {
	if d.ahead != nil {
		d.ahead.update(part)
	}
	if part.First || !part.Complete {
		// The list has nothing new about documents that are asked for from now on. Those from before may be old.
		if part.First {
			d.doubt(func(string, string) bool { return true })
			d.mu.Lock()
			d.listing = !part.Complete
			d.news = d.now()
			d.mu.Unlock()
		}
		return nil
	}
	d.mu.Lock()
	listed := d.listing
	d.listing = false
	d.mu.Unlock()
	if !listed && len(part.Items) > 0 {
		d.renew(part.Items)
	}
	now := d.now()
	d.mu.Lock()
	save := now.Sub(d.newsSaved) >= time.Minute
	if d.news = now; save {
		d.newsSaved = now
	}
	d.mu.Unlock()
	if save {
		d.cache.noteContact(now)
		if d.ahead != nil {
			d.ahead.cache.noteContact(now)
		}
	}
	return nil
}

// doubt makes the agent ask for documents again before it gives them, once they are older than a minute.
func (d *documents) doubt(about func(from, domain string) bool) (doubted []query) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for q, o := range d.all {
		if about(o.From, o.domain) {
			d.all[q] = o.unfollowed()
			doubted = append(doubted, q)
		}
	}
	for q, f := range d.flights {
		f.changed = f.changed || about(q.From, "")
	}
	return doubted
}

// renew asks for the documents that changes are about. A domain also signs for the names below it.
func (d *documents) renew(items []api.FromDomainKeys) {
	changed := map[string]string{} // the selectors now
	for _, i := range items {
		changed[i.From] = keyclient.FeedFingerprint(i)
		if _, ok := changed[i.Domain]; !ok && i.Domain != "" {
			changed[i.Domain] = ""
		}
	}
	about := func(from, domain string) bool {
		if _, ok := changed[domain]; ok {
			return true
		}
		for name := from; name != ""; _, name, _ = strings.Cut(name, ".") {
			if _, ok := changed[name]; ok {
				return true
			}
		}
		return false
	}
	var all sync.WaitGroup
	places := make(chan struct{}, fetches)
	for _, q := range d.doubt(about) {
		places <- struct{}{}
		all.Go(func() {
			defer func() { <-places }()
			d.renewOne(q, changed[q.From])
		})
	}
	all.Wait()
}

// renewOne asks until the document has the selectors that the feed named: another node may be behind.
func (d *documents) renewOne(q query, want string) {
	const tries, pause = 5, 100 * time.Millisecond
	for range tries {
		f := d.fetch(q)
		<-f.done
		if f.err != nil || want == "" || f.got.keys == want {
			return
		}
		time.Sleep(pause)
	}
	d.logger.Warn("the nodes give other keys than they name", "from", q.From, "keys", want)
	d.doubt(func(from, _ string) bool { return from == q.From })
}

// once makes the files say what is true now.
func (f *files) once(ctx context.Context) error {
	for after := f.state.Cursor; ; {
		part, err := f.nodes.NextChanges(ctx, after, 0)
		if err == nil {
			err = f.take(ctx, part)
		} else {
			err = errors.Join(err, f.alone(ctx))
		}
		if err != nil {
			return fmt.Errorf("%s: %w", f.Dir, err)
		}
		if after = part.Next; part.Complete && len(part.Items) == 0 {
			return nil
		}
	}
}
