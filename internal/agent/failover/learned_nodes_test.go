package failover_test

import (
	"context"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"authd/api"
	"authd/internal/agent/agenttest"
	"authd/internal/agent/failover"
	"authd/internal/agent/keystore"
)

// A growingCluster is a agenttest.Cluster whose feed lists its members. Packets to some may get lost.
type growingCluster struct {
	*agenttest.Cluster
	dropMu    sync.Mutex // guards isDropped
	isDropped map[string]bool
}

func newGrowingCluster(hosts ...string) *growingCluster {
	c := &growingCluster{Cluster: agenttest.NewCluster(), isDropped: map[string]bool{}}
	c.FeedDelay = time.Second
	c.setMembers(hosts...)
	return c
}

// setMembers sets the list in the feed. A host that ends in "?" has no URL.
func (c *growingCluster) setMembers(hosts ...string) {
	var members []api.NodeEndpoint
	for _, host := range hosts {
		id, lacksURL := strings.CutSuffix(host, "?")
		members = append(members, api.NodeEndpoint{ID: id})
		if !lacksURL {
			members[len(members)-1].URL = "https://" + host
		}
	}
	c.Lock()
	defer c.Unlock()
	c.FeedPages = map[string]api.SigningChanges{"": {FullListComplete: true, Nodes: members}}
}

func (c *growingCluster) drop(hosts ...string) {
	c.dropMu.Lock()
	defer c.dropMu.Unlock()
	for _, host := range hosts {
		c.isDropped[host] = true
	}
}

func (c *growingCluster) RoundTrip(r *http.Request) (*http.Response, error) {
	c.dropMu.Lock()
	isDropped := c.isDropped[r.URL.Host]
	c.dropMu.Unlock()
	if isDropped {
		<-r.Context().Done()
		return nil, r.Context().Err()
	}
	resp, err := c.Cluster.RoundTrip(r)
	if err != nil {
		err = &net.OpError{Op: "dial", Err: err}
	}
	return resp, err
}

// A testAgent is a store together with its client.
type testAgent struct {
	*keystore.Store
	nodes *failover.Client
}

// startAgent starts an agent on a machine that has just booted, and gives it a minute.
func (c *growingCluster) startAgent(t *testing.T, dir string, configured ...string) (_ *testAgent, stop func()) {
	t.Helper()
	nodes, err := failover.New(api.ClientConfig{NodeAddresses: configured, Token: "t", Transport: c}, failover.Options{})
	if err != nil {
		t.Fatal(err)
	}
	if err := nodes.LoadLearnedNodes(dir); err != nil {
		t.Fatal(err)
	}
	store, err := keystore.Open(nodes, keystore.Options{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(store.Close)
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	wg.Go(func() { nodes.ProbeNodes(ctx) })
	wg.Go(func() { store.Run(ctx) })
	time.Sleep(time.Minute)
	return &testAgent{store, nodes}, func() {
		cancel()
		wg.Wait()
		time.Sleep(time.Minute) // for fetches in the background
	}
}

// getsNewKey reports whether store gets the key of a domain that it has never heard of.
func (c *growingCluster) getsNewKey(t *testing.T, store *testAgent) bool {
	time.Sleep(time.Minute)
	from := time.Now().Format("t150405.example")
	c.SetKey(from, "s1")
	set, _, err := store.Get(t.Context(), keystore.Query{FromDomain: from})
	return err == nil && set.HasKeys()
}

func TestAgentLearnsOfNodes(t *testing.T) {
	for _, tt := range []struct {
		name       string
		laterList  []string // what the feed lists after the agent has learned of all three nodes
		configured string   // after a reboot, or "" for none
		want       bool     // whether the agent uses node three once the others are down
	}{
		{"same list", []string{"one", "two", "three"}, "", true},
		{"stale node", nil, "", true},
		{"node that does not know the URL", []string{"one", "two", "three?"}, "", true},
		{"deleted", []string{"one", "two"}, "", false},
		{"reboot", []string{"one", "two", "three"}, "https://one", true},
		{"deleted, then reboot", []string{"one", "two"}, "https://one", false},
		{"pointed at another cluster", []string{"one", "two", "three"}, "https://restored", false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, dir := newGrowingCluster("one", "two", "three"), t.TempDir()
				store, stop := c.startAgent(t, dir, "https://one")
				c.setMembers(tt.laterList...)
				time.Sleep(time.Minute)
				c.SetDown(true, "one", "restored")
				c.drop("two")
				if tt.configured != "" {
					stop()
					store, stop = c.startAgent(t, dir, tt.configured)
				}
				defer stop()
				if got := c.getsNewKey(t, store); got != tt.want {
					t.Errorf("the agent gets a key from node three = %t, want %t", got, tt.want)
				}
			})
		})
	}
}

func TestConfiguredNodesComeFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newGrowingCluster("one", "two", "three")
		store, stop := c.startAgent(t, t.TempDir(), "https://two", "https://three")
		defer stop()
		c.SetDown(true, "two")
		if !c.getsNewKey(t, store) || store.nodes.PreferredAddress() != "https://three" {
			t.Errorf("the agent uses %s, want https://three", store.nodes.PreferredAddress())
		}
	})
}

// Behind NAT or a firewall, the agent learns of addresses that never respond.
func TestUnreachableLearnedNodesDoNotSlowSigning(t *testing.T) {
	for name, fault := range map[string]func(*growingCluster){
		"none":                    func(*growingCluster) {},
		"configured node is down": func(c *growingCluster) { c.SetDown(true, "one") },
		"configured node is cut off": func(c *growingCluster) {
			c.Lock()
			defer c.Unlock()
			c.Lease = api.Lease{AgeSeconds: 3600, MaxAgeSeconds: 86400}
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newGrowingCluster("one", "two", "three")
				c.drop("two", "three")
				c.SetKey("shop.example", "s1")
				store, stop := c.startAgent(t, t.TempDir(), "https://one")
				defer stop()
				for i := range 100 {
					start := time.Now()
					_, _, err := store.Get(t.Context(), keystore.Query{FromDomain: "shop.example"})
					if took := time.Since(start); err != nil || took > 0 {
						t.Fatalf("message %d waited %s for its key, with error %v; want neither", i, took, err)
					}
					if i == 0 {
						fault(c)
					}
					time.Sleep(3300 * time.Millisecond)
				}
			})
		})
	}
}

func TestCheckAsksLearnedNodes(t *testing.T) {
	for _, tt := range []struct {
		name                        string
		members, down               []string
		wantResponses, wantProblems int
	}{
		{"all work", []string{"one", "two", "three"}, nil, 3, 0},
		{"learned node is down", []string{"one", "two", "three"}, []string{"two"}, 2, 0},
		{"configured node is down", []string{"one", "two", "three"}, []string{"one"}, 2, 1},
		{"configured node was deleted", []string{"two", "three", "four"}, []string{"one"}, 3, 0},
		{"all are down", nil, []string{"one", "two", "three"}, 0, 1},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, dir := newGrowingCluster("one", "two", "three"), t.TempDir()
				_, stop := c.startAgent(t, dir, "https://one")
				stop()
				c.setMembers(tt.members...)
				c.SetDown(true, tt.down...)
				var out strings.Builder
				config := api.ClientConfig{NodeAddresses: []string{"https://one"}, Token: "t", Transport: c}
				_, problems, err := failover.Survey(t.Context(), config, dir, slog.New(slog.DiscardHandler), &out)
				if err != nil || len(problems) != tt.wantProblems || strings.Count(out.String(), "responded") != tt.wantResponses {
					t.Errorf("Survey() = %v, %v, and printed:\n%s\nwant %d problems and %d responses",
						problems, err, &out, tt.wantProblems, tt.wantResponses)
				}
			})
		})
	}
}
