package agent

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"authd/api"
)

// applyChanges handles a page of the change feed. It refetches the key sets that changed, and then
// treats all other tracked sets as confirmed.
func (s *keyStore) applyChanges(_ context.Context, page api.SigningChanges) error {
	if s.prefetcher != nil {
		s.prefetcher.applyChanges(page)
	}
	if page.StartsFullList || !page.FullListComplete {
		// The initial listing adds nothing for sets fetched from now on, but earlier sets may have
		// missed a change.
		if page.StartsFullList {
			s.markStale(func(string, string) bool { return true })
			s.mu.Lock()
			s.inInitialListing = !page.FullListComplete
			s.lastFeedReadAt = s.now()
			s.mu.Unlock()
		}
		return nil
	}
	s.mu.Lock()
	endsListing := s.inInitialListing
	s.inInitialListing = false
	s.mu.Unlock()
	if !endsListing && len(page.Items) > 0 {
		s.refetchChanged(page.Items)
	}
	now := s.now()
	s.mu.Lock()
	save := now.Sub(s.lastFeedReadSavedAt) >= time.Minute
	s.lastFeedReadAt = now
	if save {
		s.lastFeedReadSavedAt = now
	}
	s.mu.Unlock()
	if save {
		s.cache.saveLastFeedRead(now)
		if s.prefetcher != nil {
			s.prefetcher.cache.saveLastFeedRead(now)
		}
	}
	return nil
}

// markStale stops the feed from confirming the matching key sets, so that they are fetched again
// once they reach [revalidateAge]. It also restarts matching fetches that are in progress. It
// returns the queries of the marked sets.
func (s *keyStore) markStale(matches func(from, domain string) bool) (marked []keyQuery) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for q, set := range s.sets {
		if matches(set.FromDomain, set.signingDomain) {
			s.sets[q] = set.copyUntrackedByFeed()
			marked = append(marked, q)
		}
	}
	for q, f := range s.inFlight {
		f.keysChangedMidFetch = f.keysChangedMidFetch || matches(q.FromDomain, "")
	}
	return marked
}

// refetchChanged fetches the key sets that items affect, including those of subdomains, for which a
// domain also signs.
func (s *keyStore) refetchChanged(items []api.FromDomainKeys) {
	changed := map[string]string{} // the new fingerprint, by domain
	for _, item := range items {
		changed[item.From] = feedFingerprint(item)
		if _, ok := changed[item.SigningDomain]; !ok && item.SigningDomain != "" {
			changed[item.SigningDomain] = ""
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
			s.refetchUntilMatch(q, changed[q.FromDomain])
		})
	}
	wg.Wait()
}

// refetchUntilMatch fetches the key set for q until it has the fingerprint want, because the node
// that answers may lag behind the feed. It gives up after a few attempts.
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
	s.logger.Warn("the nodes return different keys than the change feed lists", "from", q.FromDomain, "keys", want)
	s.markStale(func(from, _ string) bool { return from == q.FromDomain })
}

// syncOnce applies the change feed to the files until it has caught up.
func (f *fileWriter) syncOnce(ctx context.Context) error {
	for after := f.state.FeedCursor; ; {
		page, err := f.nodes.NextChanges(ctx, after, 0)
		if err == nil {
			err = f.applyChanges(ctx, page)
		} else {
			err = errors.Join(err, f.handleOffline(ctx))
		}
		if err != nil {
			return fmt.Errorf("%s: %w", f.Dir, err)
		}
		after = page.NextCursor
		if page.FullListComplete && len(page.Items) == 0 {
			return nil
		}
	}
}
