package cluster_test

import (
	"context"
	"os"
	"testing"

	"authd/cluster"
	"authd/cluster/state"
	"authd/internal/leader"
)

// TestMain gives the tests of whole nodes their leader, which imports package cluster.
func TestMain(m *testing.M) {
	cluster.NewLeader = func(c cluster.LeaderConfig) (cluster.Leading, error) {
		var deliver func(context.Context, leader.Delivery) leader.DeliveryResult
		if c.Deliver != nil {
			deliver = func(_ context.Context, d leader.Delivery) leader.DeliveryResult {
				one := cluster.Delivered{ID: d.ID, From: d.From, To: d.To}
				if d.Event != nil {
					one.Seq, one.Domain = d.Event.Seq, d.Event.Domain
				}
				return leader.DeliveryResult{Status: c.Deliver(one)}
			}
		}
		l, err := leader.New(leader.Config{
			Node: c.Node, Serving: c.Node.Serving, Keyring: c.Node.Keyring, KeyUsage: c.Node.KeyUsage, KEKs: c.KEKs, Prober: c.Customers, Logger: c.Logger, Now: c.Now, Random: c.Random,
			MaxRoundInterval: c.Sleep, RejectionBackoff: c.Refused, QueryTXT: c.Ask, DeliverWebhook: deliver,
		})
		return leading{l}, err
	}
	os.Exit(m.Run())
}

// leading has the leader's answers in types of package cluster.
type leading struct{ *leader.Leader }

func (l leading) Waits(ctx context.Context, id state.ID) (all []cluster.Wait) {
	for _, w := range l.DomainPropagationWaits(ctx, id) {
		all = append(all, cluster.Wait(w))
	}
	return all
}

func (l leading) LastDNSCheck(ctx context.Context, id state.ID) (at, next int64, ok bool) {
	s, ok := l.Leader.LastDNSCheck(ctx, id)
	return s.CheckedAt, s.NextCheckAt, ok
}
