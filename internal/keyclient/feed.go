package keyclient

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"authd/api"
)

const (
	// feedWaitSeconds is how long a node holds a feed request open while there are no changes. If
	// the node hangs, the client tries another one shortly afterwards.
	feedWaitSeconds = 10
	feedTimeout     = (feedWaitSeconds + 4) * time.Second
	// The retry delay doubles while a page of changes cannot be applied, for example because a
	// reload command fails.
	minApplyRetryDelay = time.Second
	maxApplyRetryDelay = time.Minute
)

// NextChanges reads the page of the change feed that follows the cursor after, waiting up to wait
// seconds for changes. If the cursor has expired, it restarts the feed from the beginning.
func (n *FailoverClient) NextChanges(ctx context.Context, after string, wait int) (api.SigningChanges, error) {
	read := func(after string) (api.SigningChanges, error) {
		return CallWithFailover(ctx, n, feedTimeout, func(ctx context.Context, c *api.Client) (api.SigningChanges, error) {
			return c.ListSigningChanges(ctx, after, wait)
		})
	}
	page, err := read(after)
	if p, ok := errors.AsType[*api.Problem](err); ok && p.Code == api.CodeGone && after != "" {
		return read("")
	}
	return page, err
}

// FollowChanges passes each page of the change feed to apply until ctx is done. If apply fails, it
// reads the same page again. Each time the feed cannot be read, it calls onUnreachable instead.
func (n *FailoverClient) FollowChanges(ctx context.Context, after string, logger *slog.Logger, apply func(context.Context, api.SigningChanges) error, onUnreachable func(context.Context) error) {
	lastError, delay := "", minApplyRetryDelay
	for ctx.Err() == nil {
		page, err := n.NextChanges(ctx, after, feedWaitSeconds)
		if err != nil {
			delay = minApplyRetryDelay
			err = errors.Join(err, onUnreachable(ctx))
		} else if err = apply(ctx, page); err != nil {
			delay = min(2*delay, maxApplyRetryDelay)
		}
		if err == nil {
			after = page.NextCursor
			if lastError != "" {
				logger.Info("resumed following the change feed")
			}
			lastError, delay = "", minApplyRetryDelay
			continue
		}
		if ctx.Err() != nil {
			return
		}
		if lastError != err.Error() {
			// Log each distinct error once, not on every retry.
			lastError = err.Error()
			logger.Warn("cannot follow the change feed", "error", err)
		}
		select {
		case <-time.After(delay):
		case <-ctx.Done():
		}
	}
}

// ErrTokenRequiresTenant means that the token needs a tenant with each request. It cannot be used
// where a key is selected by the From: domain alone, as it is by key files, the milter and mail
// vendors.
var ErrTokenRequiresTenant = errors.New("the token does not identify the sending tenant, and key files, the milter protocol and mail vendors cannot either: create one with authd token add --scope signer --enforces-from, or with --tenant for a single tenant")
