package apiserver_test

import (
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"authd/api"
	"authd/cluster"
	"authd/cluster/keyusage"
	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/internal/apiserver"
	"authd/internal/apiserver/request"
	"authd/internal/apiserver/servertest"
	"authd/internal/leader"
)

// inner is what only the platform's staff may read: its network, its mail servers, and who else is a customer.
var inner = []string{
	"fra-1", "fra-2", "10.77.", "mx-inner", "rack 7", "/var/lib", "globex", "Globex", "mta-token",
}

// innerHouse is an API behind which everything has a name that strangers must not read, and every one of them is in trouble.
func innerHouse(t *testing.T) (h *house, d api.Domain, rotation string) {
	h = newHouse(t, func(c *apiserver.Config) { c.NodeID = "fra-1" })
	h.Members = []cluster.MemberStatus{{Member: cluster.Member{ID: "fra-1", Address: "10.77.0.1:7301", Voter: true}, Healthy: true, Serving: true}}
	for _, name := range []string{"disk", "leader", "fence"} {
		h.NodeIssues = append(h.NodeIssues, cluster.Issue{Code: name, Message: "fra-2 at 10.77.0.2 has no room in /var/lib, and mx-inner waits"})
	}
	d = h.AddDelegatedDomain("acme", "send.customer.example")
	h.AddDelegatedDomain("globex", "send.globex.example")
	h.Tokens["link"] = h.AddSetupLink(d.ID)
	h.MustDo(http.StatusOK, "PUT", "/v1/domains/"+d.ID+"/records/held/A", `{"ttl":300,"values":["192.0.2.1"]}`)
	h.MustDo(http.StatusOK, "PUT", "/v1/servers/copy", `{"addresses":["10.77.0.53"]}`)
	h.AddToken(accounts.AccessToken{Scope: accounts.ScopeSigner, Note: "rack 7", EnforcesFrom: true})
	rotation = servertest.Decode[api.BulkRotation](h, h.MustDo(http.StatusAccepted, "POST", "/v1/rotations", `{"scope":{"tenant":"acme"},"emergency":true,"old":"revoke","reason":"leaked"}`)).ID
	hook := accounts.AddWebhook{Webhook: accounts.Webhook{ID: "x", URL: "https://hooks.example/", Tenant: "acme"}}
	if results, _, err := h.Propose(t.Context(), cluster.Actor{ID: "test"}, hook); err != nil || results[0].Rejection != nil {
		t.Fatal(results, err)
	}

	server := keyusage.Signer{Token: "mta-token", Name: "mx-inner"}
	byAddress := keyusage.Signer{Token: "mta-token", Address: netip.MustParseAddr("10.77.0.25")}
	h.KeyReports = map[uint32]keyusage.KeyReport{}
	for _, k := range d.Keys {
		h.PendingPropagations = append(h.PendingPropagations, leader.PropagationWait{Domain: state.ID{}, Key: k.ID, Node: "fra-2", Since: h.ClusterTime, Reason: "10.77.0.2: timeout"})
		h.KeyReports[k.ID] = keyusage.KeyReport{UnreachableNodes: []string{"fra-2"}, LastDeliveryAt: h.ClusterTime, Signers: []keyusage.SignerFetch{{Signer: server, FetchedAt: h.ClusterTime}, {Signer: byAddress, FetchedAt: h.ClusterTime}}}
	}
	h.RotationSignersResult = keyusage.RotationSigners{At: h.Now, OnOldKeys: []keyusage.Signer{server, byAddress}, UnreportedNodes: []string{"fra-2"}}
	h.SignerStatuses = []keyusage.SignerStatus{{Signer: server, SignerActivity: keyusage.SignerActivity{LastSeenAt: h.ClusterTime}}}
	h.RevokedUses = []leader.RevokedKeyUse{{Signer: server, NumKeys: 3, Since: h.ClusterTime}}
	h.SecondaryStates = []leader.SecondaryState{{Name: "copy", Zone: servertest.MustName("p-dns.test"), Problem: "10.77.0.53: refused"}}
	return h, d, rotation
}

// Whoever has no token, a free account's, or a link to a set-up page reads nothing of the platform's network, in no reply and no error.
func TestStrangersReadNothingOfThePlatformsNetwork(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	elsewhere := fmt.Errorf("asking fra-2 at 10.77.0.2:7301 for /var/lib: mx-inner")
	for trouble, cause := range map[string]func(h *house){
		"none":    func(*house) {},
		"behind":  func(h *house) { h.PropagationErr = elsewhere },
		"stopped": func(h *house) { h.ProposeErr = fmt.Errorf("%w: %w", cluster.ErrWritesStopped, elsewhere) },
		"newer":   func(h *house) { h.ProposeErr = fmt.Errorf("%w: %w", cluster.ErrStorageVersion, elsewhere) },
		"busy":    func(h *house) { h.ProposeErr = fmt.Errorf("%w: %w", cluster.ErrBusy, elsewhere) },
		"lost":    func(h *house) { h.ProposeErr = fmt.Errorf("%w: %w", cluster.ErrNotCommitted, elsewhere) },
		"unknown": func(h *house) { h.ProposeErr = elsewhere },
	} {
		t.Run(trouble, func(t *testing.T) {
			h, d, rotation := innerHouse(t)
			cause(h)
			calls := everyCall()
			patterns := make([]string, 0, len(calls))
			for pattern := range calls {
				patterns = append(patterns, pattern)
			}
			slices.SortFunc(patterns, func(a, b string) int { // what removes things comes last
				return strings.Compare(strings.Replace(a, "DELETE", "Z", 1), strings.Replace(b, "DELETE", "Z", 1))
			})
			good := 0
			for _, pattern := range patterns {
				method, path, body := calls[pattern].of(pattern, d, rotation)
				wait := "?wait=served"
				if strings.Contains(path, "?") || !request.IsWrite(method) || trouble != "behind" {
					wait = ""
				}
				for _, scope := range []string{"", "tenant:acme", "link"} {
					a := h.call(scope, method, path+wait, body)
					if a.Code < 300 {
						good++
					}
					text := a.Body.String() + fmt.Sprint(a.Header())
					if i := slices.IndexFunc(inner, func(word string) bool { return strings.Contains(text, word) }); i >= 0 {
						t.Errorf("%s as %q: %d has %q in\n%s", pattern, scope, a.Code, inner[i], a.Body)
					}
				}
			}
			if good < 30 {
				t.Errorf("only %d calls were answered", good)
			}
		})
	}
}
