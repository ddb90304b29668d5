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
	part, err := read(after)
	if p, ok := errors.AsType[*api.Problem](err); ok && p.Code == api.CodeGone && after != "" {
		return read("")
	}
	return part, err
}

// Follow passes each part of the feed to take until ctx is done. If take fails, Follow reads the
// same part again. Each time the feed cannot be read, it calls alone instead.
func (n *FailoverClient) FollowChanges(ctx context.Context, after string, logger *slog.Logger, take func(context.Context, api.SigningChanges) error, alone func(context.Context) error) {
	failed, pause := "", minRetryDelay
	for ctx.Err() == nil {
		part, err := n.NextChanges(ctx, after, feedWaitSeconds)
		if err != nil {
			pause = minRetryDelay
			err = errors.Join(err, alone(ctx))
		} else if err = take(ctx, part); err != nil {
			pause = min(2*pause, maxRetryDelay)
		}
		if err == nil {
			if after = part.Next; failed != "" {
				logger.Info("following changes again")
			}
			failed, pause = "", minRetryDelay
			continue
		}
		if ctx.Err() != nil {
			return
		}
		if failed != err.Error() { // once, and not each second
			failed = err.Error()
			logger.Warn("not following changes", "error", err)
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done():
		}
	}
}

// ErrNoSender means that the token cannot be used where a key is selected by the From: domain
// alone, as it is by key files, the milter and mail vendors.
var ErrTokenRequiresTenant = errors.New("the token does not say who is sending, and neither do key files, the milter protocol or mail vendors: make one with authd token create --scope signer --checks-from, or with --tenant for a single tenant")
