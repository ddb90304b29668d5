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

// Package internal/leader imports this one, and the tests of whole nodes need a leader. So
// TestMain, which is of package cluster_test, puts it in here.

// NewLeader makes a leader.
var NewLeader func(LeaderConfig) (TestingLeader, error)

// LeaderConfig is what tests set of leader.Config.
type LeaderConfig struct {
	Node                               *Node
	KEKs                               keys.KEKStore
	Prober                             dnscheck.Prober
	Logger                             *slog.Logger
	Now                                func() time.Time
	Random                             io.Reader
	MaxRoundInterval, RejectionBackoff time.Duration
	// Deliver is called for each event on its way to a webhook; nil: nobody gets any.
	Deliver  func(WebhookDelivery) (status int)
	QueryTXT func(ctx context.Context, server string, names []zone.Name) ([]zone.TXTAnswer, error)
}

// Delivered is what tests see of a leader.Delivery.
type WebhookDelivery struct {
	Leader   string // the node that sends it
	ID       string
	Domain   string
	Seq      uint64
	From, To uint64
}

// Leading is a *leader.Leader.
type TestingLeader interface {
	// Waits are the nodes that a domain's standbys wait for; of the zero token: all.
	DomainWaits(ctx context.Context, id state.ID) []PropagationWait
	// LastDNSCheck is when the leader last checked a domain's DNS and found something wrong, and when it
	// checks again.
	LastDNSCheck(ctx context.Context, id state.ID) (at, next int64, ok bool)
}

// Wait is leader.PropagationWait.
type PropagationWait struct {
	Domain state.ID
	Key    uint32
	Node   string
	Since  int64
	Reason string
}

// withLeader gives a node that is not started its leader.
func (c *testCluster) attachLeaderJobs(n *Node) {
	c.t.Helper()
	config := LeaderConfig{
		Node: n, KEKs: n.config.KEKs, Logger: n.logger, Now: n.config.Now, Random: n.config.Random, MaxRoundInterval: 200 * time.Millisecond,
	}
	c.editLeaderConfig(&config)
	l, err := NewLeader(config)
	must(c.t, err)
	c.leaderJobs.Store(n, l)
}

// leading is the leader of a node, which may not lead.
func (c *testCluster) leaderJobsOf(n *Node) TestingLeader {
	l, _ := c.leaderJobs.Load(n)
	return l.(TestingLeader)
}
