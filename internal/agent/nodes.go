package agent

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

// nodes are those of one cluster. A question goes to the node that answered last, and then to the others.
type nodes struct {
	all  []node
	last atomic.Uint32 // the node that answered last
	// silentUntil is when to wait for nodes again, in Unix nanoseconds, after none of them answered.
	silentUntil atomic.Int64
	answered    atomic.Int64 // when a node last answered, in Unix seconds
	logger      *slog.Logger
}

type node struct {
	address string
	api     *api.Client
}

const (
	// answerTime is for how long one node may think. Mail servers wait for us for about five seconds, so two nodes may
	// hang.
	answerTime = 2 * time.Second
	// publishTime is the same for a change that all nodes have to know.
	publishTime = 30 * time.Second
	// silence is for how long nobody waits for the nodes after none of them answered.
	silence = time.Second
)

func newNodes(c api.Config, logger *slog.Logger) (*nodes, error) {
	n := &nodes{logger: logger}
	for _, address := range c.Nodes {
		one := c
		one.Nodes, one.Patience = []string{address}, -1 // the next node, instead of the same one again
		client, err := api.NewClient(one)
		if err != nil {
			return nil, err
		}
		n.all = append(n.all, node{address, client})
	}
	return n, nil
}

func (n *nodes) close() {
	for _, one := range n.all {
		one.api.Close()
	}
}

// silent says whether no node answered a moment ago.
func (n *nodes) silent() bool { return time.Now().UnixNano() < n.silentUntil.Load() }

// ask puts a question to one node after the other, until one answers. A refusal that other nodes would repeat is an
// answer too. limit is for how long one node may think.
func ask[T any](ctx context.Context, n *nodes, limit time.Duration, question func(context.Context, *api.Client) (T, error)) (T, error) {
	var none T
	var failed, denied error
	first := n.last.Load()
	for i := range n.all {
		at := (first + uint32(i)) % uint32(len(n.all))
		one, cancel := context.WithTimeout(ctx, limit)
		out, err := question(one, n.all[at].api)
		cancel()
		switch {
		case err == nil || refused(err) && !isDenied(err):
			n.last.Store(at)
			n.answered.Store(time.Now().Unix())
			if n.silentUntil.Swap(0) != 0 {
				n.logger.Info("a node answers again", "address", n.all[at].address)
			}
			return out, err
		case isDenied(err): // a node that is behind does not know a new token yet
			denied = err
		}
		failed = errors.Join(failed, fmt.Errorf("%s: %w", n.all[at].address, err))
		if ctx.Err() != nil {
			return none, failed
		}
	}
	if denied != nil {
		return none, denied
	}
	if n.silentUntil.Swap(time.Now().Add(silence).UnixNano()) == 0 {
		n.logger.Warn("no node answers: the mail server gets the keys that this agent has", "error", failed)
	}
	return none, failed
}

// signing asks how to sign mail now.
func (n *nodes) signing(ctx context.Context, q query) (api.Signing, error) {
	return ask(ctx, n, answerTime, func(ctx context.Context, c *api.Client) (api.Signing, error) {
		if q.Tenant != "" {
			return c.SigningKeysOf(ctx, q.Tenant, q.From)
		}
		return c.SigningKeys(ctx, q.From)
	})
}

// maxReportItems is of how many domains one report can tell.
const maxReportItems = 1000

// report tells authd which keys are in use.
func (n *nodes) report(ctx context.Context, in api.KeysInUse) error {
	_, err := ask(ctx, n, answerTime, func(ctx context.Context, c *api.Client) (api.KeysInUseNoted, error) { return c.ReportInUse(ctx, in) })
	return err
}

// publish has authd publish the records that a mail vendor wants for a domain.
func (n *nodes) publish(ctx context.Context, domain string, in api.VendorRecords, options ...api.Option) error {
	_, err := ask(ctx, n, publishTime, func(ctx context.Context, c *api.Client) (struct{}, error) {
		return struct{}{}, c.PutVendorRecords(ctx, domain, in, options...)
	})
	return err
}

// refused says whether an error is a refusal by a node that works.
func refused(err error) bool {
	p, ok := errors.AsType[*api.Problem](err)
	return ok && p.Status < http.StatusInternalServerError && p.Status != http.StatusTooManyRequests
}

// isDenied says whether a node refused the token.
func isDenied(err error) bool {
	return api.HasStatus(err, http.StatusUnauthorized) || api.HasStatus(err, http.StatusForbidden)
}
