package failover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"authd/api"
)

// A Client is a client for the nodes of one cluster. A request goes first to the node that
// answered last, then to the other configured nodes, and then to those that it has learned of. It is
// safe for concurrent use.
type Client struct {
	config        api.ClientConfig
	nodes         atomic.Pointer[[]*node] // the configured ones, followed by the learned ones
	preferredNode atomic.Pointer[node]    // the node that answered last

	nodesChanged    chan struct{}      // wakes ProbeNodes
	learnedNodesDir string             // "" if the learned nodes are not saved
	learnMu         sync.Mutex         // guards members, and serializes changes to nodes
	members         []api.NodeEndpoint // the latest list from the change feed

	// unreachableUntil is the time, in Unix nanoseconds, until which callers skip the nodes after
	// none of them answered. It is zero once a node answers again.
	unreachableUntil atomic.Int64
	lastReplyAt      atomic.Int64 // when a node last answered, in Unix seconds
	// tokenRevoked is set once a node has said so. It is final, because a lagging node would still
	// accept the token.
	tokenRevoked atomic.Bool
	// feedDenied is set from when the nodes refuse the token for the feed until one accepts it. They
	// do not call a token revoked if they have forgotten it, or if it comes from the wrong address.
	feedDenied   atomic.Bool
	listUnsigned func() []api.UnsignedMail // reported with each poll of the feed
	listsKeys    bool                      // the feed is to carry the keys
	logger       *slog.Logger
	timeout      time.Duration
}

type node struct {
	address       string
	api           *api.Client
	isLearned     bool
	isUnreachable atomic.Bool // the result of the latest probe
}

// newNode returns a node at address, with the token and CA of c.
func newNode(c api.ClientConfig, address string) (*node, error) {
	c.NodeAddresses = []string{address}
	c.RetryTimeout = -1 // fail over to the next node instead of retrying
	client, err := api.NewClient(c)
	return &node{address: address, api: client}, err
}

const (
	// requestTimeout limits a request to one node. Mail servers wait about five seconds for a key,
	// so two nodes may hang.
	requestTimeout = 2 * time.Second
	// unreachableBackoff is how long callers skip the nodes after none of them answered.
	unreachableBackoff = time.Second
)

// Options holds the settings of a [Client]. The zero value is valid.
type Options struct {
	ListsKeys bool          // the feed is to carry the keys
	Timeout   time.Duration // of a request to one node; zero means two seconds
	Logger    *slog.Logger  // nil discards the log
}

// New returns a client for the nodes in c. The caller must close it.
func New(c api.ClientConfig, opts Options) (*Client, error) {
	fc := &Client{
		config:       c,
		nodesChanged: make(chan struct{}, 1),
		listUnsigned: func() []api.UnsignedMail { return nil },
		listsKeys:    opts.ListsKeys,
		logger:       cmp.Or(opts.Logger, slog.New(slog.DiscardHandler)),
		timeout:      cmp.Or(opts.Timeout, requestTimeout),
	}
	var nodes []*node
	for _, address := range c.NodeAddresses {
		n, err := newNode(c, address)
		if err != nil {
			return nil, err
		}
		nodes = append(nodes, n)
	}
	fc.nodes.Store(&nodes)
	return fc, nil
}

// Close closes the connections to all nodes.
func (fc *Client) Close() {
	for _, n := range fc.listNodes() {
		n.api.Close()
	}
}

// ReportUnsigned makes the client call list whenever it polls the change feed, and send the result
// to the node. The result describes the mail that the agent was not allowed to sign. Call
// ReportUnsigned before any request.
func (fc *Client) ReportUnsigned(list func() []api.UnsignedMail) { fc.listUnsigned = list }

// ListsKeys reports whether the client asks the nodes to include the private keys in the pages of
// the change feed.
func (fc *Client) ListsKeys() bool { return fc.listsKeys }

// listNodes returns all nodes. The caller must not modify the list.
func (fc *Client) listNodes() []*node { return *fc.nodes.Load() }

// listCandidates returns the nodes in the order in which to try them. A node that is known to be
// unreachable comes last if the configuration names it, and is omitted if the client has only
// learned of it from other nodes.
func (fc *Client) listCandidates() []*node {
	var reachable, unreachable []*node
	preferred := fc.preferredNode.Load()
	for _, n := range fc.listNodes() {
		switch isUnreachable := n.isUnreachable.Load(); {
		case !isUnreachable && n == preferred:
			reachable = slices.Insert(reachable, 0, n)
		case !isUnreachable:
			reachable = append(reachable, n)
		case !n.isLearned:
			unreachable = append(unreachable, n)
		}
	}
	return append(reachable, unreachable...)
}

// preferNodeAfter makes later requests go first to the next reachable node after n in the list of
// nodes. The list wraps around, so repeated calls try every reachable node.
func (fc *Client) preferNodeAfter(n *node) {
	nodes := fc.listNodes()
	next := slices.Index(nodes, n) + 1
	for _, n := range slices.Concat(nodes[next:], nodes[:next]) {
		if !n.isUnreachable.Load() {
			fc.preferredNode.Store(n)
			return
		}
	}
}

// AllNodesUnreachable reports whether a request failed on all nodes within the last second.
func (fc *Client) AllNodesUnreachable() bool {
	return time.Now().UnixNano() < fc.unreachableUntil.Load()
}

// LastReplyAt returns when a node last answered, in Unix seconds, or 0 if none has.
func (fc *Client) LastReplyAt() int64 { return fc.lastReplyAt.Load() }

// IsTokenRevoked reports whether a node has said that the agent's token was revoked. Once true, the
// result never changes.
func (fc *Client) IsTokenRevoked() bool { return fc.tokenRevoked.Load() }

// IsTokenRefused reports whether the nodes refuse the token, for whatever reason.
func (fc *Client) IsTokenRefused() bool {
	return fc.tokenRevoked.Load() || fc.feedDenied.Load()
}

// try invokes call for one node after another until one answers. The timeout applies to each node
// separately. A rejection that the other nodes would repeat counts as an answer.
func (fc *Client) try[T any](
	ctx context.Context, timeout time.Duration, call func(context.Context, *api.Client) (T, error),
) (out T, err error) {
	if fc.tokenRevoked.Load() {
		return out, ErrTokenRevoked
	}
	var errs, deniedErr error
	preferred := fc.preferredNode.Load()
	for _, n := range fc.listCandidates() {
		if errors.Is(errs, ErrStaleNode) && n.isUnreachable.Load() {
			break // the agent is cut off together with that node, and mail must not wait for the others
		}
		reqCtx, cancel := context.WithTimeout(ctx, timeout)
		out, err = call(reqCtx, n.api)
		cancel()
		if api.HasCode(err, api.CodeTokenRevoked) {
			fc.tokenRevoked.Store(true)
			return out, ErrTokenRevoked
		}
		isFinalRejection := err != nil && IsRejected(err) && !IsAuthError(err)
		switch {
		case err == nil || isFinalRejection:
			fc.preferredNode.CompareAndSwap(preferred, n) // unless the feed has left that node meanwhile
			fc.lastReplyAt.Store(time.Now().Unix())
			if fc.unreachableUntil.Swap(0) != 0 {
				fc.logger.Info("a node is reachable again", "address", n.address)
			}
			return out, err
		case IsAuthError(err):
			// A lagging node may not know a new token yet.
			deniedErr = err
		}
		errs = errors.Join(errs, fmt.Errorf("%s: %w", n.address, err))
		if ctx.Err() != nil {
			return out, errs
		}
	}
	if deniedErr != nil {
		return out, deniedErr
	}
	if errors.Is(errs, ErrStaleNode) {
		return out, ErrStaleNode
	}
	if fc.unreachableUntil.Swap(time.Now().Add(unreachableBackoff).UnixNano()) == 0 {
		fc.logger.Warn("no node is reachable: continuing with the keys fetched so far", "error", errs)
	}
	return out, errs
}

// ErrStaleNode means that the nodes which answered have older data than the agent.
var ErrStaleNode = errors.New("the node's keys are older than the agent's")

// SigningKeys returns the keys that currently sign mail from a domain. If tenant is empty, the
// token determines the sender. If isOutdated reports true for the lease of a reply, the next node is asked.
func (fc *Client) SigningKeys(
	ctx context.Context, tenant, from string, isOutdated func(api.Lease) bool,
) (api.SigningDocument, error) {
	return fc.try(ctx, fc.timeout, func(ctx context.Context, c *api.Client) (api.SigningDocument, error) {
		doc, err := c.GetSigningKeys(ctx, tenant, from)
		if err == nil && isOutdated(doc.Lease) {
			return api.SigningDocument{}, ErrStaleNode
		}
		return doc, err
	})
}

// SignDigest calls [api.Client.SignDigest].
func (fc *Client) SignDigest(ctx context.Context, in api.SignRequest) (api.SignResponse, error) {
	return fc.try(ctx, fc.timeout, func(ctx context.Context, c *api.Client) (api.SignResponse, error) {
		return c.SignDigest(ctx, in)
	})
}

// CheckAlignment calls [api.Client.CheckAlignment].
func (fc *Client) CheckAlignment(
	ctx context.Context, tenant, from, mailFrom string,
) (api.AlignmentResponse, error) {
	return fc.try(ctx, fc.timeout, func(ctx context.Context, c *api.Client) (api.AlignmentResponse, error) {
		return c.CheckAlignment(ctx, tenant, from, mailFrom)
	})
}

// staleAge is how long a node may go without catching up with a leader before it counts as stale.
const staleAge = 10 * time.Second

// IsStale reports whether the lease of a reply shows that the node's data is older than staleAge.
// Such a node is probably cut off from the others.
func IsStale(l api.Lease) bool { return time.Duration(l.AgeSeconds)*time.Second > staleAge }

// ErrTokenRevoked is the error of all requests once a node has said that the token was revoked.
var ErrTokenRevoked = errors.New("the agent's token was revoked or has expired, so mail is deferred: " +
	"put a new token in token_file, and restart the agent")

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
