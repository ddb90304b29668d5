package agent

import (
	"context"
	"errors"
	"time"

	"authd/api"
)

var errStaleNode = errors.New("the node's keys are older than the agent's")

// followFeed keeps the replica current until ctx is done. If the token is revoked, it deletes all
// keys from memory and disk.
func (s *keyStore) followFeed(ctx context.Context) {
	logger, lastError := s.nodes.logger, ""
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
		if errors.Is(err, errTokenRevoked) {
			s.nodes.reportRevokedToken(ctx)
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
func (s *keyStore) readPage(ctx context.Context, seconds int) error {
	page, err := s.nodes.NextChanges(ctx, s.replica.nextCursor(s.now()), seconds)
	if errors.Is(err, errTokenRevoked) {
		s.replica.destroy()
	}
	if err != nil {
		return err
	}
	return s.applyChanges(page)
}

// applyChanges stores a page of the change feed and its cursor, in one transaction.
func (s *keyStore) applyChanges(page api.SigningChanges) (err error) {
	now := s.now()
	confirmedAt := leaseStart(page.Lease, now)
	isBehind := isStale(page.Lease) && confirmedAt.Before(s.replica.confirmedAt())
	var requested []keyQuery
	if page.StartsFullList {
		if isBehind {
			return errStaleNode
		}
		if requested, err = s.replica.beginGeneration(now); err != nil {
			return err
		}
	}
	g := s.replica.current()
	old := *g.position.Load()
	next := old
	next.Cursor, next.Source, next.IsComplete = page.NextCursor, s.replica.source, page.FullListComplete
	if next.IsComplete && !(old.IsComplete && isBehind) {
		next.ConfirmedAt = confirmedAt
	}
	if page.StartsFullList || len(page.Items) > 0 {
		next.LogIndex = page.Lease.LogIndex
	} else if old.IsComplete && next.ConfirmedAt.Truncate(time.Minute).Equal(old.ConfirmedAt.Truncate(time.Minute)) {
		g.position.Store(&next) // an idle agent writes only once a minute
		return nil
	}
	return g.update(func(tx *replicaTx) {
		for _, q := range requested {
			tx.markDue(q)
		}
		for _, item := range page.Items {
			q := keyQuery{item.Tenant, item.From}
			if old.IsComplete { // the changes during a full list follow it
				tx.markRequestedDue(q)
			}
			set := newKeySet(q, api.SigningDocument{}, page.Lease, now)
			if item.Keys != nil {
				set.Doc, set.Owner = *item.Keys, item.SigningTenant
			}
			key := tx.keyOf(q)
			switch stored, _ := tx.get(key); {
			case stored != nil && stored.LogIndex > set.LogIndex && !stored.hasSameKeys(set):
				// A reply has overtaken the feed, which will announce that change too.
			case set.hasKeys():
				tx.put(listedBucket, key, set)
			case !lacksKeys(item):
				tx.delete(key)
			case s.nodes.listsKeys:
				tx.markDue(q)
			}
		}
		tx.setPosition(next)
	})
}

// fetchDue fetches the key sets that are due, until a request fails. The next call continues after
// that set, which therefore delays no other for long. One request at a time is enough, because a
// message that needs such a set fetches it itself.
func (s *keyStore) fetchDue(ctx context.Context) {
	g := s.replica.current()
	if !g.position.Load().IsComplete {
		return // the list may still deliver them
	}
	for {
		due := g.listQueries(dueBucket, s.nextDueKey, 1)
		if len(due) == 0 {
			s.nextDueKey = nil
			s.replica.dropPrevious()
			return
		}
		s.nextDueKey = append(g.keyOf(due[0]), 0)
		if f := s.startFetch(due[0]); !wait(ctx, feedTimeout, f.stored) || f.err != nil && !meansNoKeys(f.err) {
			return
		}
	}
}
