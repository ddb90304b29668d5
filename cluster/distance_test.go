package cluster_test

import (
	"fmt"
	"net/http"
	"testing"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver"
	"authd/internal/apiserver/servertest"
	"authd/internal/testenv"
)

// A load balancer gives each of a client's requests to another node, and the nodes are far apart.
// The client must not be able to tell them from a single server.
func TestClientReadsItsWritesAtDistantNodes(t *testing.T) {
	testenv.MarkSlow(t)
	cluster.RunSim(t, 3, func(t *testing.T, sim *cluster.Sim) {
		w := newWorld(t, sim, "")
		var nodes []*servertest.Handler
		for _, id := range []string{"node-1", "node-2", "node-3"} {
			w.Configure(func(c *apiserver.Config) { w.connectAPITo(c, id) })
			nodes = append(nodes, w.Handler)
		}
		for _, roundTrip := range []time.Duration{40 * time.Millisecond, 160 * time.Millisecond} {
			sim.SetRoundTrip(roundTrip)
			for first := range nodes { // so that the leader gets each request once
				next := first
				do := func(status int, role, method, path, body string) servertest.Response {
					t.Helper()
					w.Handler = nodes[next%len(nodes)]
					resp := w.DoAs(role, method, path, body)
					if resp.Code != status {
						t.Fatalf("round trip %s: %s %s at node-%d = %d %s, want %d",
							roundTrip, method, path, next%len(nodes)+1, resp.Code, resp.Body, status)
					}
					next++
					return resp
				}
				tenant := fmt.Sprint("t", roundTrip.Milliseconds(), "-", first)
				token := servertest.Decode[api.CreatedToken](w,
					do(http.StatusCreated, "admin", "POST", "/v1/tokens", `{"role":"app"}`))
				w.Tokens["app"] = string(token.Secret)
				do(http.StatusCreated, "app", "POST", "/v1/tenants", `{"id":"`+tenant+`"}`)
				do(http.StatusOK, "app", "GET", "/v1/tenants/"+tenant, "")

				do(http.StatusOK, "admin", "PATCH", "/v1/tenants/"+tenant, `{"pool":"both"}`)
				add := `{"tenant":"` + tenant + `","from":"` + tenant + `.example"}`
				d := servertest.Decode[api.Domain](w, do(http.StatusCreated, "app", "POST", "/v1/domains", add))
				if d.Pool != "both" {
					t.Errorf("round trip %s: new domain is in pool %s, which its tenant has left", roundTrip, d.Pool)
				}
				do(http.StatusOK, "app", "GET", "/v1/domains/"+d.ID, "")

				do(http.StatusNoContent, "admin", "DELETE", "/v1/tokens/"+token.Details.ID, "")
				do(http.StatusUnauthorized, "app", "GET", "/v1/domains/"+d.ID, "")
			}
		}
	})
}
