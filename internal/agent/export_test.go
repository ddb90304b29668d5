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

// listed is a cluster that also lists its From: domains.
type listed struct {
	*cluster
	items []api.FromDomainKeys
}

func (l listed) RoundTrip(r *http.Request) (*http.Response, error) {
	if !strings.HasSuffix(r.URL.Path, "/dkim/changes") {
		return l.cluster.RoundTrip(r)
	}
	w := httptest.NewRecorder()
	if r.URL.Query().Get("after") != "" {
		l.items = []api.FromDomainKeys{} // nothing new
	}
	err := json.NewEncoder(w).Encode(api.SigningChanges{Items: l.items, Next: "1.a", First: len(l.items) > 0, Complete: true})
	return w.Result(), err
}

// An emergency waits until mail servers have the next key. Nobody signs with an export while authd runs.
func TestNobodySignsWithAnExport(t *testing.T) {
	c := newCluster()
	c.sign("a.example", "s1")
	sign := api.FromDomainKeys{From: "a.example", Domain: "a.example", Selectors: []api.SigningSelector{{Selector: "s1", Domain: "a.example", Algorithm: "rsa", Checksum: api.KeyChecksum("")}}}
	nodes := listed{c, []api.FromDomainKeys{sign, {From: "b.example", Domain: "b.example", Selectors: []api.SigningSelector{}, NoKey: "delay"}}}
	domains, err := Export(t.Context(), api.Config{Nodes: []string{"http://one"}, Transport: nodes}, filepath.Join(t.TempDir(), "opendkim"))
	if err != nil || domains != 1 {
		t.Fatalf("the keys of %d domains, %v", domains, err)
	}
	if len(c.used) == 0 {
		t.Error("authd did not hear that nobody uses the keys")
	}
	for _, told := range c.used {
		if len(told.Items) != 1 || told.Items[0].Domain != "a.example" || len(told.Items[0].Selectors) != 0 {
			t.Errorf("authd heard %+v", told)
		}
	}
}
