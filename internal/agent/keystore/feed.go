package keystore

import (
	"context"
	"errors"
	"time"

	"authd/api"
	"authd/internal/agent/failover"
)

const (
	// feedWaitSeconds is how long a node holds a feed request open while there are no changes. The
	// wait adds to the reply's age, and delays the news that the node is stale.
	feedWaitSeconds = 4
	// feedRetryDelay does not grow, because a node may be back at any moment.
	feedRetryDelay = time.Second
	// refetchTimeout is how long one fetch may hold up the other key sets that are marked for refetch.
	refetchTimeout = 14 * time.Second
)

// followFeed reads the nodes' change feed until ctx is done, to keep the agent's copy of the keys
// current. If the token is revoked, it deletes all keys from memory and disk.
func (s *Store) followFeed(ctx context.Context) {
	logger, lastError := s.replica.logger, ""
	for {
		err := s.readPage(ctx, feedWaitSeconds)
		switch {
		case ctx.Err() != nil:
			return
		case err == nil && lastError != "":
			lastError = ""
			logger.Info("resumed following the change feed")
		case err != nil && err.Error() != lastError: // log each distinct error once, not on every retry
			lastError = err.Error()
			logger.Warn("cannot follow the change feed", "error", err)
		}
		if errors.Is(err, failover.ErrTokenRevoked) {
			s.nodes.ReportRevokedToken(ctx)
		} else if err != nil {
			wait(ctx, feedRetryDelay, nil)
		}
	}
}

// wait waits for up to d, and reports whether it has received from done. It ends early with ctx.
func wait(ctx context.Context, d time.Duration, done <-chan struct{}) bool {
	select {
	case <-done:
		return true
	case <-time.After(d):
	case <-ctx.Done():
	}
	return false
}

// readPage reads and stores the next page of the feed, for which it waits up to the given seconds.
func (s *Store) readPage(ctx context.Context, seconds int) error {
	s.replica.rewriteDeletedFile()
	page, err := s.nodes.NextChanges(ctx, s.replica.nextCursor(s.now()), seconds)
	if errors.Is(err, failover.ErrTokenRevoked) {
		s.replica.destroy()
	}
	if err != nil {
		return err
	}
	return s.applyChanges(page)
}

// applyChanges stores a page of the change feed and its cursor, in one transaction.
func (s *Store) applyChanges(page api.SigningChanges) (err error) {
	now := s.now()
	confirmedAt := leaseStart(page.Lease, now)
	isBehind := isStaleAndOlder(page.Lease, now, s.replica.confirmedAt())
	var requested []Query
	if page.StartsFullList {
		if isBehind || s.isListOutdated(page.Lease, now) {
			return failover.ErrStaleNode
		}
		if requested, err = s.replica.beginGeneration(feedPosition{LogIndex: page.Lease.LogIndex}, now); err != nil {
			return err
		}
	}

	g := s.replica.current()
	old := *g.position.Load()
	next := old
	next.Cursor = page.NextCursor
	next.Source = s.replica.source
	next.IsComplete = page.FullListComplete
	wouldShortenLease := old.IsComplete && isBehind
	if next.IsComplete && !wouldShortenLease {
		next.ConfirmedAt = confirmedAt
	}
	hasNews := !old.IsComplete || len(page.Items) > 0
	if hasNews {
		next.LogIndex = max(old.LogIndex, page.Lease.LogIndex)
	}
	isSameMinute := next.ConfirmedAt.Truncate(time.Minute).Equal(old.ConfirmedAt.Truncate(time.Minute))
	if !hasNews && isSameMinute { // an idle agent writes only once a minute
		g.position.Store(&next)
		return g.checkIntact()
	}

	return g.update(func(tx *replicaTx) error {
		for _, q := range requested {
			if err := tx.markForRefetch(q); err != nil {
				return err
			}
		}
		for _, item := range page.Items {
			if err := s.applyItem(tx, item, page.Lease, now); err != nil {
				return err
			}
		}
		if next.IsComplete {
			if err := tx.writeIndex(); err != nil {
				return err
			}
		}
		return tx.setPosition(next)
	})
}

// isListOutdated reports whether a full list of the keys, which came with the given lease, is from
// a node that lacks changes which the agent has already seen.
//
// A lower Raft log index does not prove that, because a cluster that was restored from a backup has
// a lower index too. So the lease must also show that the node is behind.
func (s *Store) isListOutdated(lease api.Lease, now time.Time) bool {
	if lease.LogIndex >= s.replica.current().position.Load().LogIndex {
		return false
	}
	isLagging := lease.AgeSeconds > 0 && leaseStart(lease, now).Before(s.replica.confirmedAt())
	return isLagging || failover.IsStale(lease)
}

// applyItem updates the agent's copy of the keys with one item of the change feed. The item's page
// came with the given lease, and arrived at the time now.
func (s *Store) applyItem(tx *replicaTx, item api.FromDomainKeys, lease api.Lease, now time.Time) error {
	q := Query{item.Tenant, item.From}
	position := tx.g.position.Load()
	if position.IsComplete { // the changes during a full list follow it
		if err := tx.markRequestedForRefetch(q); err != nil {
			return err
		}
	}
	set := newKeySet(q, api.SigningDocument{}, lease, now)
	if item.Keys != nil {
		set.Doc, set.Owner = *item.Keys, item.SigningTenant
	}
	r, stored, err := tx.get(q)
	if err != nil {
		return err
	}
	differs := stored == nil || !stored.hasSameKeys(set)
	// An item shows its node's latest keys, so an earlier page from another node may have been newer.
	isOutdated := set.LogIndex < position.LogIndex
	if stored != nil && !stored.HasKeys() && stored.LogIndex > 0 { // a refusal has no exact log index
		isOutdated = isOutdated || isStaleAndOlder(lease, now, stored.ConfirmedAt)
	}
	switch {
	case differs && stored != nil && stored.LogIndex > set.LogIndex:
		return nil // a reply has overtaken the feed, which will announce that change too
	case differs && isOutdated && set.HasKeys():
		return tx.markForRefetch(q)
	case set.HasKeys():
		return tx.replace(r, listedBucket, set)
	case !failover.LacksKeys(item):
		return tx.delete(r)
	case s.nodes.ListsKeys():
		return tx.markForRefetch(q)
	}
	return nil
}

// refetchMarked fetches the key sets that are marked for refetch, one after another, until a
// request fails. The next call continues after the set that failed, so that one set cannot hold up
// the others for long. Parallel requests are not needed, because [Store.Get] fetches a marked set
// at once if a message needs it.
func (s *Store) refetchMarked(ctx context.Context) {
	g := s.replica.current()
	if !g.position.Load().IsComplete {
		return // the list may still deliver them
	}
	for {
		marked := g.listQueries(refetchBucket, s.nextRefetchKey, 1)
		if len(marked) == 0 {
			s.nextRefetchKey = nil
			s.replica.dropPrevious()
			return
		}
		s.nextRefetchKey = append(g.cipher.keyOf(marked[0]), 0)
		if f := s.startFetch(marked[0]); !wait(ctx, refetchTimeout, f.stored) || !isAnswer(f.err) {
			return
		}
	}
}
