package cluster

import (
	"slices"
	"testing"
	"time"
)

func TestAPIEndpointsFollowMembership(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.editConfig = func(config *Config) { config.APIURL = "https://" + config.ID + ".test" }
		c.startAll()
		leader := c.settle()
		var want []APIEndpoint
		for _, m := range leader.Members.list() {
			want = append(want, APIEndpoint{m.ID, "https://" + m.ID + ".test"})
		}
		check := func(when string) {
			t.Helper()
			time.Sleep(time.Minute)
			if got := leader.APIEndpoints(); !slices.Equal(got, want) {
				t.Errorf("%s: APIEndpoints() = %v, want %v", when, got, want)
			}
		}
		check("at first")
		lost := c.follower().config.ID
		c.stop(lost)
		check("with a node down")
		must(t, leader.Members.Remove(t.Context(), lost))
		want = slices.DeleteFunc(want, func(e APIEndpoint) bool { return e.ID == lost })
		check("after its deletion")
	})
}
