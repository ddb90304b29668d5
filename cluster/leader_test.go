package cluster_test

import (
	"context"
	"os"
	"testing"

	"authd/cluster"
	"authd/internal/leader"
	"authd/internal/leader/webhook"
)

// TestMain installs the real leader jobs for the tests in package cluster. Those cannot import
// internal/leader, because it imports package cluster.
func TestMain(m *testing.M) {
	cluster.NewLeader = func(c cluster.LeaderConfig) cluster.LeaderUnderTest {
		var deliver func(context.Context, leader.WebhookDelivery) webhook.Result
		if c.DeliverWebhook != nil {
			deliver = func(_ context.Context, d leader.WebhookDelivery) webhook.Result {
				delivery := cluster.WebhookDelivery{ID: d.ID}
				if d.Event != nil {
					delivery.Seq = d.Event.Seq
					delivery.Domain = d.Event.Domain
				}
				return webhook.Result{Status: c.DeliverWebhook(delivery)}
			}
		}
		return leader.New(leader.Config{
			Node:             c.Node,
			Serving:          c.Node.ServingNodes,
			Keyring:          c.Node.Keyring,
			KEKs:             c.KEKs,
			Prober:           c.Prober,
			Logger:           c.Logger,
			Now:              c.Now,
			Random:           c.Random,
			MaxRoundInterval: c.MaxRoundInterval,
			DeliverWebhook:   deliver,
		})
	}
	os.Exit(m.Run())
}
