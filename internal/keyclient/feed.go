package keyclient

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"authd/api"
)

const (
	// feedWaitSeconds is how long a node holds a feed request open while there are no changes.
	// If the node hangs, the client asks another one shortly afterwards.
	feedWaitSeconds = 10
	feedTimeout     = (feedWaitSeconds + 4) * time.Second
	// The delay after an error doubles while a part cannot be applied, for example because a reload
	// command fails.
	minRetryDelay = time.Second
	maxRetryDelay = time.Minute
)

// Next reads the part of the change feed that follows the cursor after, waiting up to wait seconds
// for changes. If the cursor has expired, Next restarts the feed.
func (n *FailoverClient) NextChanges(ctx context.Context, after string, wait int) (api.SigningChanges, error) {
	read := func(after string) (api.SigningChanges, error) {
		return CallWithFailover(ctx, n, feedTimeout, func(ctx context.Context, c *api.Client) (api.SigningChanges, error) {
			return c.SigningChangesAfter(ctx, after, wait)
		})
	}
	page, err := read(after)
	if p, ok := errors.AsType[*api.Problem](err); ok && p.Code == api.CodeGone && after != "" {
		return read("")
	}
	return page, err
}

// Follow passes each part of the feed to take until ctx is done. If take fails, Follow reads the
// same part again. Each time the feed cannot be read, it calls alone instead.
func (n *FailoverClient) FollowChanges(ctx context.Context, after string, logger *slog.Logger, apply func(context.Context, api.SigningChanges) error, onUnreachable func(context.Context) error) {
	lastError, delay := "", minRetryDelay
	for ctx.Err() == nil {
		page, err := n.NextChanges(ctx, after, feedWaitSeconds)
		if err != nil {
			delay = minRetryDelay
			err = errors.Join(err, onUnreachable(ctx))
		} else if err = apply(ctx, page); err != nil {
			delay = min(2*delay, maxRetryDelay)
		}
		if err == nil {
			if after = page.Next; lastError != "" {
				logger.Info("following changes again")
			}
			lastError, delay = "", minRetryDelay
			continue
		}
		if ctx.Err() != nil {
			return
		}
		if lastError != err.Error() { // once, and not each second
			lastError = err.Error()
			logger.Warn("not following changes", "error", err)
		}
		select {
		case <-time.After(delay):
		case <-ctx.Done():
		}
	}
}

// ErrNoSender means that the token cannot be used where a key is selected by the From: domain
// alone, as it is by key files, the milter and mail vendors.
var ErrTokenRequiresTenant = errors.New("the token does not say who is sending, and neither do key files, the milter protocol or mail vendors: make one with authd token create --scope signer --checks-from, or with --tenant for a single tenant")
