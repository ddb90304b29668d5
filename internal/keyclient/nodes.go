package keyclient

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"sync/atomic"
	"time"

	"authd/api"
)

// FailoverClient is a client for the nodes of one cluster. A request goes first to the node that
// answered last, and then to the others. It is safe for concurrent use.
type FailoverClient struct {
	nodes              []node
	preferredNodeIndex atomic.Uint32 // index of the node that answered last
	// unreachableUntil is the time, in Unix nanoseconds, until which callers skip the nodes after
	// none of them answered. It is zero once a node answers again.
	unreachableUntil atomic.Int64
	lastReplyAt      atomic.Int64 // when a node last answered, in Unix seconds
	logger           *slog.Logger
}

type node struct {
	address string
	api     *api.Client
}

const (
	// RequestTimeout limits a request to one node. Mail servers wait about five seconds for a key,
	// so two nodes may hang.
	RequestTimeout = 2 * time.Second
	// unreachableBackoff is how long callers skip the nodes after none of them answered.
	unreachableBackoff = time.Second
)

// NewFailoverClient returns a client for the nodes in c. The caller must close it.
func NewFailoverClient(c api.ClientConfig, logger *slog.Logger) (*FailoverClient, error) {
	n := &FailoverClient{logger: logger}
	for _, address := range c.NodeAddresses {
		nodeConfig := c
		nodeConfig.NodeAddresses, nodeConfig.RetryTimeout = []string{address}, -1 // fail over to the next node instead of retrying
		client, err := api.NewClient(nodeConfig)
		if err != nil {
			return nil, err
		}
		n.nodes = append(n.nodes, node{address, client})
	}
	return n, nil
}

// Close closes the connections to all nodes.
func (n *FailoverClient) Close() {
	for _, member := range n.nodes {
		member.api.Close()
	}
}

// AllNodesUnreachable reports whether a request failed on all nodes within the last second.
func (n *FailoverClient) AllNodesUnreachable() bool {
	return time.Now().UnixNano() < n.unreachableUntil.Load()
}

// CallWithFailover invokes call for one node after another until one answers. The timeout applies
// to each node separately. A rejection that the other nodes would repeat counts as an answer.
func CallWithFailover[T any](ctx context.Context, n *FailoverClient, timeout time.Duration, call func(context.Context, *api.Client) (T, error)) (T, error) {
	var zero T
	var errs, deniedErr error
	first := n.preferredNodeIndex.Load()
	for i := range n.nodes {
		index := (first + uint32(i)) % uint32(len(n.nodes))
		reqCtx, cancel := context.WithTimeout(ctx, timeout)
		out, err := call(reqCtx, n.nodes[index].api)
		cancel()
		switch {
		case err == nil || IsRejected(err) && !IsAuthError(err):
			n.preferredNodeIndex.Store(index)
			n.lastReplyAt.Store(time.Now().Unix())
			if n.unreachableUntil.Swap(0) != 0 {
				n.logger.Info("a node is reachable again", "address", n.nodes[index].address)
			}
			return out, err
		case IsAuthError(err):
			// A lagging node may not know a new token yet.
			deniedErr = err
		}
		errs = errors.Join(errs, fmt.Errorf("%s: %w", n.nodes[index].address, err))
		if ctx.Err() != nil {
			return zero, errs
		}
	}
	if deniedErr != nil {
		return zero, deniedErr
	}
	if n.unreachableUntil.Swap(time.Now().Add(unreachableBackoff).UnixNano()) == 0 {
		n.logger.Warn("no node is reachable: continuing with the keys fetched so far", "error", errs)
	}
	return zero, errs
}

// SigningKeys returns the keys that currently sign mail from a domain. If tenant is empty, the
// token determines the sender.
func (n *FailoverClient) SigningKeys(ctx context.Context, tenant, from string) (api.SigningDocument, error) {
	return CallWithFailover(ctx, n, RequestTimeout, func(ctx context.Context, c *api.Client) (api.SigningDocument, error) {
		if tenant != "" {
			return c.GetTenantSigningKeys(ctx, tenant, from)
		}
		return c.GetSigningKeys(ctx, from)
	})
}

// LastReplyUnix returns the Unix time at which a node last answered, or 0 if none has.
func (n *FailoverClient) LastReplyUnix() int64 { return n.lastReplyAt.Load() }

// FullUsageReportInterval is how often a client reports all keys in use, in case a node lost track.
const FullUsageReportInterval = time.Hour

// MaxUsageReportItems is the maximum number of domains in one report.
const MaxUsageReportItems = 1000

// ReportKeyUsage reports to the cluster which keys are in use.
func (n *FailoverClient) ReportKeyUsage(ctx context.Context, in api.KeyUsageReport) error {
	_, err := CallWithFailover(ctx, n, RequestTimeout, func(ctx context.Context, c *api.Client) (api.KeyUsageResponse, error) {
		return c.ReportKeyUsage(ctx, in)
	})
	return err
}

// IsRejected reports whether err is a definite rejection by a working node: an API error with a
// status below 500 other than 429.
func IsRejected(err error) bool {
	p, ok := errors.AsType[*api.Problem](err)
	return ok && p.Status < http.StatusInternalServerError && p.Status != http.StatusTooManyRequests
}

// IsAuthError reports whether err means that a node rejected the token, with status 401 or 403.
func IsAuthError(err error) bool {
	return api.HasStatus(err, http.StatusUnauthorized) || api.HasStatus(err, http.StatusForbidden)
}
