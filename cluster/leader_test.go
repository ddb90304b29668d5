package cluster_test

import (
	"context"
	"os"
	"testing"

	"authd/cluster"
	"authd/cluster/state"
	"authd/internal/leader"
)

// TestMain installs the real leader jobs for the tests in package cluster. Those cannot import
// internal/leader, because it imports package cluster.
func TestMain(m *testing.M) {
	cluster.NewLeader = func(c cluster.LeaderConfig) (cluster.LeaderUnderTest, error) {
		var deliver func(context.Context, leader.WebhookDelivery) leader.WebhookDeliveryResult
		if c.DeliverWebhook != nil {
			deliver = func(_ context.Context, d leader.WebhookDelivery) leader.WebhookDeliveryResult {
				delivery := cluster.WebhookDelivery{ID: d.ID}
				if d.Event != nil {
					delivery.Seq = d.Event.Seq
					delivery.Domain = d.Event.Domain
				}
				return leader.WebhookDeliveryResult{Status: c.DeliverWebhook(delivery)}
			}
		}
		l, err := leader.New(leader.Config{
			Node: c.Node, Serving: c.Node.ServingNodes, Keyring: c.Node.Keyring, KeyUsage: c.Node.KeyUsage, KEKs: c.KEKs, Prober: c.Prober, Logger: c.Logger, Now: c.Now, Random: c.Random,
			MaxRotatorRoundInterval: c.MaxRoundInterval, RejectionBackoff: c.RejectionBackoff, QueryTXT: c.QueryTXT, DeliverWebhook: deliver,
		})
		return leaderAdapter{l}, err
	}
	os.Exit(m.Run())
}

// A leaderAdapter implements [cluster.LeaderUnderTest] by converting the results of a
// [leader.Leader].
type leaderAdapter struct{ *leader.Leader }

func (l leaderAdapter) DomainWaits(ctx context.Context, id state.ID) (waits []cluster.PropagationWait) {
	for _, w := range l.DomainPropagationWaits(ctx, id) {
		waits = append(waits, cluster.PropagationWait(w))
	}
	return waits
}

func (l leaderAdapter) LastDNSCheck(ctx context.Context, id state.ID) (at, next int64, ok bool) {
	s, ok := l.Leader.LastDNSCheck(ctx, id)
	return s.CheckedAt, s.NextCheckAt, ok
}
