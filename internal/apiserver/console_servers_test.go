package apiserver_test

import (
	"net/http"
	"net/netip"
	"strings"
	"testing"

	"authd/api"
	"authd/cluster/keyusage"
	"authd/internal/apiserver/servertest"
)

// kumoMailServer is a mail server that is identified only by its token and address.
var kumoMailServer = keyusage.SignerFromAddr("kumo", netip.MustParseAddr("192.0.2.7"))

// A named mail server is shown with the key that it reports using, even if it has already fetched
// the next one.
func TestConsoleShowsMailServersOnOldKey(t *testing.T) {
	env := newTestEnv(t)
	d := env.AddDelegatedDomain("acme", "send.customer.example")
	old := servertest.SelectorsByStage(d)[api.KeyActive][0]
	env.ConfirmStandbys(d.ID)
	env.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/rotate", "")
	late := keyusage.Signer{TokenID: "mta", Name: "mx-late"}
	switched := keyusage.Signer{TokenID: "mta", Name: "mx-done"}
	env.KeyReports = map[uint32]keyusage.KeyReport{
		1: {Signers: []keyusage.SignerFetch{{Signer: late, FetchedAt: env.ClusterTime - 60}, {Signer: switched, FetchedAt: env.ClusterTime - 90, NewerKeyFetchedAt: env.ClusterTime - 30}, {Signer: kumoMailServer, FetchedAt: env.ClusterTime - 60}}},
		2: {Signers: []keyusage.SignerFetch{{Signer: late, FetchedAt: env.ClusterTime - 50}, {Signer: switched, FetchedAt: env.ClusterTime - 50}, {Signer: kumoMailServer, FetchedAt: env.ClusterTime - 20}}},
	}
	b := newBrowser(env)
	b.signIn(env.TokensByScope["admin"])
	rows := b.open("GET", "/domains/"+d.ID, nil).elements("tr")
	for name, want := range map[string]string{"mx-late": "Old key", "mx-done": "Current key", "192.0.2.7": "Current key"} {
		found := false
		for _, row := range rows {
			text := textContent(row)
			found = found || strings.Contains(text, name) && strings.Contains(text, want) && strings.Contains(text, old) == (want == "Old key")
		}
		if !found {
			t.Errorf("no table row shows %s with %q", name, want)
		}
	}
}

// A node that crashed has lost its latest key fetches. It is then unknown whether a mail server
// still has the old key, or whether any has a key at all.
func TestConsoleShowsIncompleteKeyUsage(t *testing.T) {
	env := newTestEnv(t)
	d := env.AddDelegatedDomain("acme", "send.customer.example")
	env.ConfirmStandbys(d.ID)
	env.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/rotate", "")
	b := newBrowser(env)
	b.signIn(env.TokensByScope["admin"])
	old := []keyusage.SignerFetch{{Signer: kumoMailServer, FetchedAt: env.ClusterTime - 60}}
	for name, c := range map[string]struct {
		uses           map[uint32]keyusage.KeyReport
		want, unwanted string
	}{
		"no fetches":                  {map[uint32]keyusage.KeyReport{1: {}, 2: {}}, "No mail server has fetched a key", "It is unknown"},
		"no fetches, incomplete data": {map[uint32]keyusage.KeyReport{1: {}, 2: {SignersIncomplete: true}}, "It is unknown which mail servers fetched this domain’s keys: a node lost its usage data", "No mail server has fetched a key"},
		"old key fetched":             {map[uint32]keyusage.KeyReport{1: {Signers: old}, 2: {}}, "Old key", "Unknown"},
		"old key fetched, incomplete data for new key": {map[uint32]keyusage.KeyReport{1: {Signers: old}, 2: {SignersIncomplete: true}}, "May have fetched a newer key", "Old key"},
		"old key fetched, node unreachable":            {map[uint32]keyusage.KeyReport{1: {Signers: old}, 2: {UnreachableNodes: []string{"node-2"}}}, "node-2 did not report key usage", "Old key"},
		"new key created after the crash":              {map[uint32]keyusage.KeyReport{1: {Signers: old, SignersIncomplete: true}, 2: {}}, "Old key", "May have fetched a newer key"},
	} {
		env.KeyReports = c.uses
		if text := b.open("GET", "/domains/"+d.ID, nil).mainText; !strings.Contains(text, c.want) || strings.Contains(text, c.unwanted) {
			t.Errorf("%s: want a page with %q and without %q, got:\n%s", name, c.want, c.unwanted, text)
		}
	}
}
