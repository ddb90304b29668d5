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
func (s *keyStore) applyChanges(_ context.Context, page api.SigningChanges) error {
	if s.prefetcher != nil {
		s.prefetcher.applyChanges(page)
	}
	if page.First || !page.Complete {
		// The list has nothing new about documents that are asked for from now on. Those from before may be old.
		if page.First {
			s.markStale(func(string, string) bool { return true })
			s.mu.Lock()
			s.listInProgress = !page.Complete
			s.lastContact = s.now()
			s.mu.Unlock()
		}
		return nil
	}
	s.mu.Lock()
	endsListing := s.listInProgress
	s.listInProgress = false
	s.mu.Unlock()
	if !endsListing && len(page.Items) > 0 {
		s.refetchChanged(page.Items)
	}
	now := s.now()
	s.mu.Lock()
	save := now.Sub(s.lastContactSaved) >= time.Minute
	if s.lastContact = now; save {
		s.lastContactSaved = now
	}
	s.mu.Unlock()
	if save {
		s.cache.saveLastContact(now)
		if s.prefetcher != nil {
			s.prefetcher.cache.saveLastContact(now)
		}
	}
	return nil
}

// doubt makes the agent ask for documents again before it gives them, once they are older than a minute.
func (s *keyStore) markStale(matches func(from, domain string) bool) (marked []keyQuery) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for q, set := range s.sets {
		if matches(set.From, set.domain) {
			s.sets[q] = set.untrackedCopy()
			marked = append(marked, q)
		}
	}
	for q, f := range s.inFlight {
		f.stale = f.stale || matches(q.From, "")
	}
	return marked
}

// renew asks for the documents that changes are about. A domain also signs for the names below it.
func (s *keyStore) refetchChanged(items []api.FromDomainKeys) {
	changed := map[string]string{} // the selectors now
	for _, item := range items {
		changed[item.From] = keyclient.FeedFingerprint(item)
		if _, ok := changed[item.Domain]; !ok && item.Domain != "" {
			changed[item.Domain] = ""
		}
	}
	matches := func(from, domain string) bool {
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
	var wg sync.WaitGroup
	sem := make(chan struct{}, maxConcurrentFetches)
	for _, q := range s.markStale(matches) {
		sem <- struct{}{}
		wg.Go(func() {
			defer func() { <-sem }()
			s.refetchUntilMatch(q, changed[q.From])
		})
	}
	wg.Wait()
}

// renewOne asks until the document has the selectors that the feed named: another node may be behind.
func (s *keyStore) refetchUntilMatch(q keyQuery, want string) {
	const maxAttempts, retryDelay = 5, 100 * time.Millisecond
	for range maxAttempts {
		f := s.startFetch(q)
		<-f.done
		if f.err != nil || want == "" || f.result.fingerprint == want {
			return
		}
		time.Sleep(retryDelay)
	}
	s.logger.Warn("the nodes give other keys than they name", "from", q.From, "keys", want)
	s.markStale(func(from, _ string) bool { return from == q.From })
}

// once makes the files say what is true now.
func (f *fileWriter) syncOnce(ctx context.Context) error {
	for after := f.state.Cursor; ; {
		page, err := f.nodes.NextChanges(ctx, after, 0)
		if err == nil {
			err = f.applyChanges(ctx, page)
		} else {
			err = errors.Join(err, f.handleOffline(ctx))
		}
		if err != nil {
			return fmt.Errorf("%s: %w", f.Dir, err)
		}
		if after = page.Next; page.Complete && len(page.Items) == 0 {
			return nil
		}
	}
}
