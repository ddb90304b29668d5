package cluster

import (
	"sync/atomic"
	"testing"
	"time"

	"authd/cluster/state/nodes"
	"authd/zone"
)

func TestLeaderRotatesDNSCookieSecrets(t *testing.T) {
	c := newTestCluster(t, 3)
	var clock atomic.Int64
	clock.Store(time.Now().Unix())
	c.editConfig = func(config *Config) { config.Now = func() time.Time { return time.Unix(clock.Load(), 0) } }
	c.startAll()
	waitSecrets := func(ok func(nodes.CookieSecrets) bool) (s nodes.CookieSecrets) {
		eventually(t, "all nodes to have the same cookie secrets", func() bool {
			s = c.waitForLeader().State().Nodes().CookieSecrets()
			for _, n := range c.nodes {
				if n.State().Nodes().CookieSecrets() != s {
					return false
				}
			}
			return ok(s)
		})
		return s
	}
	first := waitSecrets(func(s nodes.CookieSecrets) bool { return s.RotatedAt != 0 })
	if first.RotatedAt != clock.Load() || first.Previous != (zone.CookieSecret{}) {
		t.Errorf("first secrets = %+v, want no previous secret and rotation time %d", first, clock.Load())
	}
	clock.Add(24 * 3600)
	second := waitSecrets(func(s nodes.CookieSecrets) bool { return s.RotatedAt != first.RotatedAt })
	if second.Previous != first.Current || second.RotatedAt != clock.Load() {
		t.Errorf("secrets after a day = %+v, want a rotation of %+v", second, first)
	}
}
