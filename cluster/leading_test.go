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
var NewLeader func(LeaderConfig) (Leading, error)

// LeaderConfig is what tests set of leader.Config.
type LeaderConfig struct {
	Node           *Node
	KEKs           keys.KEKStore
	Customers      dnscheck.Prober
	Logger         *slog.Logger
	Now            func() time.Time
	Random         io.Reader
	Sleep, Refused time.Duration
	// Deliver is called for each event on its way to a webhook; nil: nobody gets any.
	Deliver func(Delivered) (status int)
	Ask     func(ctx context.Context, server string, names []zone.Name) ([]zone.TXTAnswer, error)
}

// Delivered is what tests see of a leader.Delivery.
type Delivered struct {
	Leader   string // the node that sends it
	ID       string
	Domain   string
	Seq      uint64
	From, To uint64
}

// Leading is a *leader.Leader.
type Leading interface {
	// Waits are the nodes that a domain's standbys wait for; of the zero token: all.
	Waits(ctx context.Context, id state.ID) []Wait
	// LastDNSCheck is when the leader last checked a domain's DNS and found something wrong, and when it
	// checks again.
	LastDNSCheck(ctx context.Context, id state.ID) (at, next int64, ok bool)
}

// Wait is leader.PropagationWait.
type Wait struct {
	Domain state.ID
	Key    uint32
	Node   string
	Since  int64
	Why    string
}

// withLeader gives a node that is not started its leader.
func (c *testCluster) withLeader(n *Node) {
	c.t.Helper()
	config := LeaderConfig{
		Node: n, KEKs: n.c.KEKs, Logger: n.logger, Now: n.c.Now, Random: n.c.Random, Sleep: 200 * time.Millisecond,
	}
	c.leads(&config)
	l, err := NewLeader(config)
	must(c.t, err)
	c.leaders.Store(n, l)
}

// leading is the leader of a node, which may not lead.
func (c *testCluster) leading(n *Node) Leading {
	l, _ := c.leaders.Load(n)
	return l.(Leading)
}
