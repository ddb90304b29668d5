package failover

import (
	"context"
	"slices"
	"time"

	"authd/api"
)

const (
	// feedTimeout is how long a node may hang before the client tries another.
	feedTimeout = 14 * time.Second
	// KeysPerPage keeps a page of the feed at about 300 kB, which a slow network carries in time.
	KeysPerPage = 250
	// revokedPollInterval is how often an agent polls with a revoked token. It is half of the time
	// without a request after which the nodes assume that an agent has stopped.
	revokedPollInterval = time.Minute
)

// NextChanges reads the page of the change feed that follows the cursor after, waiting up to the
// given seconds for changes. If the cursor has expired, it restarts the feed from the beginning.
func (fc *Client) NextChanges(ctx context.Context, after string, seconds int) (api.SigningChanges, error) {
	options := []api.RequestOption{api.WithUnsignedMail(fc.listUnsigned())}
	if fc.listsKeys {
		options = append(options, api.WithKeys(KeysPerPage))
	}
	page, err := fc.try(ctx, feedTimeout, func(ctx context.Context, c *api.Client) (api.SigningChanges, error) {
		return c.ListSigningChanges(ctx, after, seconds, options...)
	})
	if err == nil || IsAuthError(err) {
		fc.feedDenied.Store(err != nil)
	}
	if api.HasCode(err, api.CodeGone) && after != "" {
		return fc.NextChanges(ctx, "", seconds)
	}
	omitsRequestedKeys := fc.listsKeys && slices.ContainsFunc(page.Items, LacksKeys)
	if IsStale(page.Lease) || IsRejected(err) || omitsRequestedKeys {
		fc.preferNodeAfter(fc.preferredNode.Load()) // another node may know more
	}
	fc.learn(page.Nodes)
	return page, err
}

// LacksKeys reports whether an item of the change feed names selectors, but comes without their
// keys. If the client has asked for keys, that means that the node could not decrypt them.
func LacksKeys(item api.FromDomainKeys) bool { return len(item.Selectors) > 0 && item.Keys == nil }

// ReportRevokedToken keeps polling all nodes with the revoked token until ctx is done, so that the
// cluster's status shows operators that this mail server still uses it. The polls ask for no keys,
// because a node that has not yet heard of the revocation would deliver them.
func (fc *Client) ReportRevokedToken(ctx context.Context) {
	for ctx.Err() == nil {
		for _, n := range fc.listCandidates() {
			reqCtx, cancel := context.WithTimeout(ctx, fc.timeout)
			_, _ = n.api.ListSigningChanges(reqCtx, "", 1)
			cancel()
		}
		select {
		case <-time.After(revokedPollInterval):
		case <-ctx.Done():
		}
	}
}

// ListDomains reads all From: domains from one node. It returns the last page, with the items of all.
func ListDomains(ctx context.Context, c *api.Client, options ...api.RequestOption) (all api.SigningChanges, err error) {
	for !all.FullListComplete {
		reqCtx, cancel := context.WithTimeout(ctx, feedTimeout)
		page, err := c.ListSigningChanges(reqCtx, all.NextCursor, 0, options...)
		cancel()
		if err != nil {
			return page, err
		}
		page.Items = append(all.Items, page.Items...)
		all = page
	}
	return all, nil
}
