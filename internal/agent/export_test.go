package agent

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"

	"authd/api"
)

// A fakeClusterWithFeed is a fake cluster that also serves a change feed with fixed items.
type fakeClusterWithFeed struct {
	*fakeCluster
	items []api.FromDomainKeys
}

func (f fakeClusterWithFeed) RoundTrip(r *http.Request) (*http.Response, error) {
	if !strings.HasSuffix(r.URL.Path, "/dkim/changes") {
		return f.fakeCluster.RoundTrip(r)
	}
	w := httptest.NewRecorder()
	if r.URL.Query().Get("after") != "" {
		f.items = []api.FromDomainKeys{} // no changes after the listing
	}
	err := json.NewEncoder(w).Encode(api.SigningChanges{Items: f.items, NextCursor: "1.a", StartsFullList: len(f.items) > 0, FullListComplete: true})
	return w.Result(), err
}

// An emergency rotation waits until all signers have the next key, so an export must not count as a
// signer.
func TestExportReportsKeysAsUnused(t *testing.T) {
	c := newFakeCluster()
	c.setKey("a.example", "s1")
	item := api.FromDomainKeys{From: "a.example", SigningDomain: "a.example", Selectors: []api.SigningSelector{{Selector: "s1", Domain: "a.example", Algorithm: "rsa", Checksum: api.KeyChecksum("")}}}
	nodes := fakeClusterWithFeed{c, []api.FromDomainKeys{item, {From: "b.example", SigningDomain: "b.example", Selectors: []api.SigningSelector{}, NoKeyAction: "defer"}}}
	domains, err := Export(t.Context(), api.ClientConfig{NodeAddresses: []string{"http://one"}, Transport: nodes}, filepath.Join(t.TempDir(), "opendkim"))
	if err != nil || domains != 1 {
		t.Fatalf("Export() = %d, %v; want 1, nil", domains, err)
	}
	if len(c.usageReports) == 0 {
		t.Error("Export sent no usage report, want at least one")
	}
	for _, report := range c.usageReports {
		if len(report.Items) != 1 || report.Items[0].Domain != "a.example" || len(report.Items[0].Selectors) != 0 {
			t.Errorf("usage report = %+v, want a.example with no selectors", report)
		}
	}
}

func TestExportFetchesEachKeyOnce(t *testing.T) {
	c := newFakeCluster()
	c.setKey("a.example", "s1")
	item := api.FromDomainKeys{From: "a.example", SigningDomain: "a.example", Selectors: []api.SigningSelector{{Selector: "s1", Domain: "a.example", Algorithm: "rsa", Checksum: api.KeyChecksum("")}}}
	cfg := api.ClientConfig{NodeAddresses: []string{"http://one"}, Transport: fakeClusterWithFeed{c, []api.FromDomainKeys{item}}}
	if _, err := Export(t.Context(), cfg, filepath.Join(t.TempDir(), "opendkim")); err != nil {
		t.Fatal(err)
	}
	if fetches := c.requestCountByNode["one"] - len(c.usageReports); fetches != 1 {
		t.Errorf("Export fetched the key %d times, want 1", fetches)
	}
}
