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
	err := json.NewEncoder(w).Encode(feedPage(r.URL.Query().Get("after"), 1, f.items...))
	return w.Result(), err
}

// An export is not a signer, so it acknowledges nothing.
func TestExportOnlyFetchesEachKeyOnce(t *testing.T) {
	c := newFakeCluster()
	c.setKey("a.example", "s1")
	item := api.FromDomainKeys{From: "a.example", SigningDomain: "a.example", Selectors: []api.SigningSelector{{Selector: "s1", Domain: "a.example", Algorithm: "rsa", Fingerprint: "f0"}}}
	nodes := fakeClusterWithFeed{c, []api.FromDomainKeys{item, {From: "b.example", SigningDomain: "b.example", Selectors: []api.SigningSelector{}, NoKeyAction: "defer"}}}
	domains, err := Export(t.Context(), api.ClientConfig{NodeAddresses: []string{"http://one"}, Transport: nodes}, filepath.Join(t.TempDir(), "opendkim"))
	if err != nil || domains != 1 {
		t.Fatalf("Export() = %d, %v; want 1, nil", domains, err)
	}
	if n := c.requestCountByNode["one"]; n != 1 {
		t.Errorf("Export sent %d requests besides those for the feed, want 1", n)
	}
}
