package domains_test

import (
	"strings"
	"testing"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver/servertest"
)

func TestEmergencyNamesStaleNodes(t *testing.T) {
	env := servertest.New(t)
	d := env.AddSigningDomain("send.customer.test", api.ModeDelegated)
	env.Members[0].Issues = []cluster.Issue{{Code: "duplicate_node", Subject: "node-3"}}
	env.Members = append(env.Members, cluster.MemberStatus{Member: cluster.Member{ID: "node-2"}, ServingDNS: true})
	single := env.Do("POST", "/v1/domains/"+d.ID+"/rotate", `{"emergency":true,"old_key_action":"revoke","reason":"leaked"}`)
	bulk := env.Do("POST", "/v1/rotations", `{"scope":{"all":true},"emergency":true,"reason":"leaked"}`)
	for _, resp := range []servertest.Response{single, bulk} {
		if got, want := resp.Header().Get(api.WarningHeader), "node-2 and the duplicate of node-3"; !strings.Contains(got, want) {
			t.Errorf("warning = %q, want it to name %s; body: %s", got, want, resp.Body)
		}
	}
	if at := servertest.Decode[api.RotateResponse](t, single).Emergency.ExposureEndsAt; at != nil {
		t.Errorf("exposure_ends_at = %s, want null", at)
	}
}
