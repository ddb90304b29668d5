package cluster

import (
	"context"
	"io"
	"log/slog"
	"time"

	"authd/cluster/state"
	"authd/internal/dnscheck"
	"authd/keys"
	"authd/zone"
)

// Tests of whole nodes need the leader's jobs, but internal/leader imports this package. TestMain,
// in package cluster_test, therefore injects them through NewLeader.

// NewLeader creates the leader's jobs for a node and attaches them to it. TestMain sets it.
var NewLeader func(LeaderConfig) (LeaderUnderTest, error)

// LeaderConfig holds the fields of leader.Config that tests set.
type LeaderConfig struct {
	Node                               *Node
	KEKs                               keys.KEKStore
	Prober                             dnscheck.Prober
	Logger                             *slog.Logger
	Now                                func() time.Time
	Random                             io.Reader
	MaxRoundInterval, RejectionBackoff time.Duration
	// DeliverWebhook is called for each webhook delivery and returns the HTTP status. If it is nil,
	// nothing is delivered.
	DeliverWebhook func(WebhookDelivery) (status int)
	QueryTXT       func(ctx context.Context, server string, names []zone.Name) ([]zone.TXTAnswer, error)
}

// A WebhookDelivery holds the fields of a leader.WebhookDelivery that tests inspect.
type WebhookDelivery struct {
	ID     string
	Domain string
	Seq    uint64
}

// LeaderUnderTest is the part of *leader.Leader that tests use.
type LeaderUnderTest interface {
	// DomainWaits returns the nodes for which a domain's standby keys are waiting. The zero ID
	// selects all domains.
	DomainWaits(ctx context.Context, id state.ID) []PropagationWait
	// LastDNSCheck returns when the leader's last check of a domain's DNS found a problem, and when
	// the next check is due, in Unix seconds.
	LastDNSCheck(ctx context.Context, id state.ID) (at, next int64, ok bool)
}

// A PropagationWait mirrors leader.PropagationWait.
type PropagationWait struct {
	Domain state.ID
	Key    uint32
	Node   string
	Since  int64
	Reason string
}

// attachLeaderJobs creates the leader's jobs for a node that has not started yet.
func (c *testCluster) attachLeaderJobs(n *Node) {
	c.t.Helper()
	config := LeaderConfig{
		Node: n, KEKs: n.config.KEKs, Logger: n.logger, Now: n.Now, Random: n.config.Random, MaxRoundInterval: 200 * time.Millisecond,
	}
	c.editLeaderConfig(&config)
	l, err := NewLeader(config)
	must(c.t, err)
	c.leaderJobs.Store(n, l)
}

// leaderJobsOf returns the jobs attached to n, whether or not n is the leader.
func (c *testCluster) leaderJobsOf(n *Node) LeaderUnderTest {
	l, _ := c.leaderJobs.Load(n)
	return l.(LeaderUnderTest)
}
