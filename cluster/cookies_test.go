package cluster

import (
	"testing"
	"time"

	"authd/state/nodes"
	"authd/zone"
)

func TestLeaderRotatesDNSCookieSecrets(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.editConfig = func(config *Config) { config.TrustWallClock = true }
		c.enableLeaderJobs()
		// settleSecrets returns the secrets of all nodes, which must have been rotated since start.
		settleSecrets := func(start time.Time) nodes.CookieSecrets {
			t.Helper()
			leader := c.settle()
			s := leader.State().Nodes().CookieSecrets()
			if now := leader.Now(); s.RotatedAt < start.Unix() || s.RotatedAt > now.Unix() {
				t.Errorf("RotatedAt = %d, want from %d to %d", s.RotatedAt, start.Unix(), now.Unix())
			}
			for id, n := range c.nodes {
				if n.State().Nodes().CookieSecrets() != s {
					t.Errorf("%s has other secrets than the leader", id)
				}
			}
			return s
		}
		c.startAll()
		first := settleSecrets(time.Now())
		if first.Previous != (zone.CookieSecret{}) {
			t.Errorf("first secrets = %+v, want no previous secret", first)
		}
		c.setAllClocks(day)
		if second := settleSecrets(time.Now().Add(day)); second.Previous != first.Current {
			t.Errorf("secrets after a day = %+v, want a rotation of %+v", second, first)
		}
	})
}
