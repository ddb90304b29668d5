package domains_test

import (
	"net/http"
	"strings"
	"testing"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver/servertest"
)

func TestEmergencyNamesStaleNodes(t *testing.T) {
	env := servertest.New(t)
	d := env.AddSigningDomain("send.customer.test", api.ModeDelegated)
	env.Members[0].Issues = []cluster.Issue{{Code: "node_diverged", Subject: "the duplicate of node-3"}}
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

func TestBulkExposureHasNoEndWithStaleNodes(t *testing.T) {
	h := newFixture(t)
	h.ConfirmStandbys(h.AddDomain("acme", "c.customer.example", api.ModeDelegated).ID)
	id := servertest.Decode[api.BulkRotation](h, h.MustDo(http.StatusAccepted, "POST", "/v1/rotations", `{"scope":{"all":true},"emergency":true,"old_key_action":"revoke","reason":"leaked"}`)).ID
	h.AdvanceRotations()
	if h.GetRotation(id).ExposureEndsAt == nil {
		t.Fatal("exposure_ends_at = null in a healthy cluster, want a time")
	}
	for _, subject := range []string{"", "node-3"} {
		h.Members[0].Issues = []cluster.Issue{{Code: "node_diverged", Subject: subject}}
		if r := h.GetRotation(id); r.ExposureEndsAt != nil || !strings.Contains(r.MailAtRisk, "revoked keys") {
			t.Errorf("%q: exposure ends at %v with mail at risk %q, want no end and a warning", subject, r.ExposureEndsAt, r.MailAtRisk)
		}
	}
}
