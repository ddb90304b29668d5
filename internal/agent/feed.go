package agent

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"authd/api"
)

// maxConcurrentFetches limits how many domains' keys are requested at a time.
const maxConcurrentFetches = 8

// applyChanges handles a page of the change feed. It refetches the key sets that changed, and then
// renews the lease of the others.
func (s *keyStore) applyChanges(page api.SigningChanges) {
	confirmedAt := leaseStart(page.Lease, s.now())
	s.mu.Lock()
	isListing := page.StartsFullList || s.inInitialListing
	s.inInitialListing = !page.FullListComplete
	s.feedLogIndex = page.Lease.LogIndex
	s.mu.Unlock()
	if s.prefetcher != nil {
		s.prefetcher.applyChanges(page)
	}
	switch {
	case page.StartsFullList:
		// The listing adds nothing for sets fetched from now on, but earlier sets may have missed a
		// change.
		s.markStale(func(keyQuery, string) bool { return true })
	case !isListing && len(page.Items) > 0:
		s.refetchChanged(page.Items)
	}
	if !page.FullListComplete {
		return
	}
	s.mu.Lock()
	save := confirmedAt.Sub(s.lastFeedReadSavedAt).Abs() >= time.Minute
	s.feedConfirmedAt = confirmedAt
	if save {
		s.lastFeedReadSavedAt = confirmedAt
	}
	s.mu.Unlock()
	if save {
		s.cache.saveLastFeedRead(confirmedAt)
		if s.prefetcher != nil {
			s.prefetcher.cache.saveLastFeedRead(confirmedAt)
		}
	}
}

// handleFeedError deletes all keys from memory and disk if the token was revoked.
func (s *keyStore) handleFeedError(err error) {
	if !errors.Is(err, errTokenRevoked) {
		return
	}
	s.mu.Lock()
	queries := slices.Collect(maps.Keys(s.sets))
	clear(s.sets)
	s.mu.Unlock()
	s.save(queries)
	if s.prefetcher != nil {
		s.prefetcher.applyChanges(api.SigningChanges{StartsFullList: true, FullListComplete: true})
	}
}

// markStale stops the feed from confirming the matching key sets, so that they are fetched again
// once they reach [revalidateAge]. It also restarts matching fetches that are in progress. It
// returns the queries of the marked sets.
func (s *keyStore) markStale(matches func(q keyQuery, domain string) bool) (marked []keyQuery) {
	s.mu.Lock()
	for q, set := range s.sets {
		if matches(q, set.signingDomain) {
			s.sets[q] = set.withoutRenewal()
			marked = append(marked, q)
		}
	}
	for q, f := range s.inFlight {
		f.keysChangedMidFetch = f.keysChangedMidFetch || matches(q, "")
	}
	s.mu.Unlock()
	s.save(marked)
	return marked
}

// refetchChanged fetches the key sets that items affect. That includes those of subdomains, because
// the platform's own domains sign names that the feed omits. An item that names a tenant affects no
// other.
func (s *keyStore) refetchChanged(items []api.FromDomainKeys) {
	changed := map[keyQuery]string{} // the new fingerprints
	for _, item := range items {
		changed[keyQuery{item.Tenant, item.From}] = feedFingerprint(item)
		signer := keyQuery{item.Tenant, item.SigningDomain}
		if _, ok := changed[signer]; !ok && item.SigningDomain != "" {
			changed[signer] = ""
		}
	}
	isChanged := func(tenant, name string) bool {
		_, forTenant := changed[keyQuery{tenant, name}]
		_, forAll := changed[keyQuery{"", name}]
		return forTenant || forAll
	}
	matches := func(q keyQuery, domain string) bool {
		for name := q.FromDomain; name != ""; _, name, _ = strings.Cut(name, ".") {
			if isChanged(q.Tenant, name) {
				return true
			}
		}
		return isChanged(q.Tenant, domain)
	}
	var wg sync.WaitGroup
	sem := make(chan struct{}, maxConcurrentFetches)
	for _, q := range s.markStale(matches) {
		sem <- struct{}{}
		wg.Go(func() {
			defer func() { <-sem }()
			s.refetchUntilMatch(q, cmp.Or(changed[q], changed[keyQuery{"", q.FromDomain}]))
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
		// A current node may have newer keys than the item, or those of another tenant with that name.
		if f.err != nil || want == "" || f.result.fingerprint == want || f.isNodeCurrent {
			return
		}
		time.Sleep(retryDelay)
	}
	s.logger.Warn("the nodes return different keys than the change feed lists", "from", q.FromDomain, "keys", want)
	s.markStale(func(other keyQuery, _ string) bool { return other == q })
}

// keysFingerprint identifies the keys in s by their DNS names and fingerprints. Names alone are
// not enough, because selectors are reused.
func keysFingerprint(s api.SigningDocument) string {
	selectors := make([]api.SigningSelector, len(s.Selectors))
	for i, k := range s.Selectors {
		selectors[i] = api.SigningSelector{Selector: k.Selector, Domain: k.Domain, Fingerprint: k.Fingerprint}
	}
	return feedFingerprint(api.FromDomainKeys{Selectors: selectors})
}

// feedFingerprint is like [keysFingerprint] for an item of the change feed.
func feedFingerprint(s api.FromDomainKeys) string {
	parts := make([]string, len(s.Selectors))
	for i, k := range s.Selectors {
		parts[i] = k.Selector + "._domainkey." + k.Domain + "=" + k.Fingerprint
	}
	slices.Sort(parts)
	return strings.Join(parts, " ")
}
