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
	Node             *Node
	KEKs             keys.KEKStore
	Prober           dnscheck.Prober
	Logger           *slog.Logger
	Now              func() time.Time
	Random           io.Reader
	MaxRoundInterval time.Duration
	// DeliverWebhook is called for each webhook delivery and returns the HTTP status. If it is nil,
	// nothing is delivered.
	DeliverWebhook func(WebhookDelivery) (status int)
	QuerySOA       func(ctx context.Context, server string, apex zone.Name) (uint32, error)
}

// A WebhookDelivery holds the fields of a leader.WebhookDelivery that tests inspect.
type WebhookDelivery struct {
	ID     string
	Domain string
	Seq    uint64
}

// LeaderUnderTest is the part of *leader.Leader that tests use.
type LeaderUnderTest interface {
	PropagationWait() time.Duration
	VerifyDomain(ctx context.Context, id state.ID) (queries int, err error)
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
