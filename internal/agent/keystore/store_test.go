package keystore

import (
	"net/http"
	"path/filepath"
	"testing"
	"time"

	"authd/api"
	"authd/internal/agent/agenttest"
	"authd/internal/agent/failover"
)

const sampleFromDomain = "send.acme.example"

var sampleQuery = Query{FromDomain: sampleFromDomain}

// A testAgent is a store together with its fake cluster and clock.
type testAgent struct {
	store   *Store
	cluster *agenttest.Cluster
	clock   *agenttest.Clock
}

// newTestAgent opens a store with opts, and closes it when the test ends.
func newTestAgent(t testing.TB, c *agenttest.Cluster, opts Options) *testAgent {
	t.Helper()
	a := &testAgent{cluster: c, clock: agenttest.NewClock()}
	opts.Now, opts.Timeout = a.clock.Now, agenttest.Timeout
	a.store = openTestStore(t, newTestClient(t, c.ClientConfig(), false), opts)
	return a
}

func newTestClient(t testing.TB, config api.ClientConfig, listsKeys bool) *failover.Client {
	t.Helper()
	nodes, err := failover.New(config, failover.Options{ListsKeys: listsKeys, Timeout: agenttest.Timeout})
	if err != nil {
		t.Fatal(err)
	}
	return nodes
}

func openTestStore(t testing.TB, nodes *failover.Client, opts Options) *Store {
	t.Helper()
	store, err := Open(nodes, opts)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(store.Close)
	return store
}

// onDisk returns the options of a store that has new directories.
func onDisk(t testing.TB) Options {
	return Options{Dir: filepath.Join(t.TempDir(), "cache"), KeyFile: filepath.Join(t.TempDir(), "key")}
}

// prefetch makes the agent expect keys in the feed.
func (a *testAgent) prefetch(t *testing.T) {
	a.store.nodes = newTestClient(t, a.cluster.ClientConfig(), true)
}

// An outcome is a class of results of [Store.Get].
type outcome string

const (
	served      outcome = "served"
	notFound    outcome = "not found"
	unavailable outcome = "unavailable"
)

// get asks the store for q, and fails the test unless the outcome is want.
func (a *testAgent) get(t *testing.T, q Query, want outcome) (*KeySet, time.Duration) {
	t.Helper()
	set, age, err := a.store.GetWithHosts(t.Context(), q)
	a.store.Flush()
	var got outcome
	switch {
	case err == nil:
		got = served
	case api.HasStatus(err, http.StatusNotFound):
		got = notFound
	case !failover.IsRejected(err):
		got = unavailable
	}
	if got != want {
		t.Fatalf("GetWithHosts(%+v) has the error %v, want the outcome %q", q, err, want)
	}
	return set, age
}

// activeSelector returns the selector that the store serves for a From: domain.
func (a *testAgent) activeSelector(t *testing.T, from string) string {
	t.Helper()
	set, _ := a.get(t, Query{FromDomain: from}, served)
	return set.Doc.Selector
}

func TestReplyBehindFeedIsNotStored(t *testing.T) {
	s := newAgentFollowingFeed(t)
	const from = "news." + sampleFromDomain
	s.cluster.SetKey(from, "one")
	s.cluster.BeforeNextReply = func() {
		s.cluster.SetKey(from, "two")
		s.cluster.Lease = api.Lease{MaxAgeSeconds: 86400, LogIndex: 5}
		s.apply(t, atIndex(5, agenttest.FeedPage("2", 3, acmeFeedItem("two"))))
	}
	s.activeSelector(t, from)
	if got := s.activeSelector(t, from); got != "two" {
		t.Errorf("selector after a change during the fetch = %q, want two", got)
	}
}
