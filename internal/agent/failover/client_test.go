package failover

import (
	"archive/zip"
	"cmp"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"authd/api"
	"authd/internal/agent/agenttest"
)

func TestFeedLeavesStaleNode(t *testing.T) {
	c := agenttest.NewCluster()
	c.Lease = api.Lease{AgeSeconds: 3600, MaxAgeSeconds: 86400}
	nodes, err := New(c.ClientConfig(), Options{Timeout: agenttest.Timeout})
	if err != nil {
		t.Fatal(err)
	}
	for range 2 {
		if _, err := nodes.NextChanges(t.Context(), "1", 0); err != nil {
			t.Fatal(err)
		}
	}
	if c.RequestCountByNode["two"] != 1 {
		t.Errorf("requests = %v, want one for each node", c.RequestCountByNode)
	}
}

// The token must not cross the network in plain text, and no node may send the agent to a socket.
func TestAgentLearnsOnlyHTTPS(t *testing.T) {
	config := api.ClientConfig{NodeAddresses: []string{"https://one"}, Token: "t"}
	nodes, err := New(config, Options{})
	if err != nil {
		t.Fatal(err)
	}
	nodes.learn([]api.NodeEndpoint{
		{ID: "a", URL: "http://two"}, {ID: "b", URL: "unix:api.sock"}, {ID: "c", URL: "https://"}, {ID: "d", URL: "https://one"},
	})
	for _, n := range nodes.listNodes()[1:] {
		t.Errorf("the agent learned of %s", n.address)
	}
}

// The README in testdata/history describes the recordings. v0.17.0 learned no nodes.
func TestLearnedNodesOfReleasesLoad(t *testing.T) {
	paths, _ := filepath.Glob("../../../testdata/history/*/agent.zip")
	numLoaded := 0
	for _, path := range paths {
		archive, err := zip.OpenReader(path)
		if err != nil {
			t.Fatal(err)
		}
		defer archive.Close()
		text, err := fs.ReadFile(archive, "cache/nodes.json")
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		var saved struct{ Configured []string }
		dir := t.TempDir()
		if err := cmp.Or(err, json.Unmarshal(text, &saved), os.WriteFile(dir+"/nodes.json", text, 0o600)); err != nil {
			t.Fatal(err)
		}
		fc := &Client{config: api.ClientConfig{NodeAddresses: saved.Configured}}
		if err := fc.LoadLearnedNodes(dir); err != nil || len(fc.members) == 0 || fc.members[0].ID != "node-1" {
			t.Errorf("%s: learned nodes = %+v, %v; want those of %s", path, fc.members, err, text)
		}
		numLoaded++
	}
	if numLoaded == 0 {
		t.Error("no release has recorded a list of nodes")
	}
}
