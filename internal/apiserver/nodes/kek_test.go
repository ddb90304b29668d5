package nodes_test

import (
	"net/http"
	"strings"
	"testing"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver/servertest"
	"authd/state/audit"
)

func TestKEKRotationRequiresKeyOnAllNodes(t *testing.T) {
	env := servertest.New(t)
	env.AddDomain("acme", "customer.example", api.ModeCNAME)
	env.Members[0].KEKVersions = []uint16{1, 2}
	env.Members = append(env.Members,
		cluster.MemberStatus{Member: cluster.Member{ID: "node-2", Voter: true}, KEKVersions: []uint16{1}},
		cluster.MemberStatus{Member: cluster.Member{ID: "node-3"}})
	rotate := func(status int, wantText string) {
		t.Helper()
		resp := env.Do("POST", "/v1/cluster/kek", `{"target_version":2,"reason":"an operator left"}`)
		if resp.Code != status || !strings.Contains(resp.Body.String(), wantText) {
			t.Errorf("POST /v1/cluster/kek = %d %s, want %d and %q", resp.Code, resp.Body, status, wantText)
		}
	}
	rotate(http.StatusConflict, "node-2 does not have KEK version 2")
	env.Members[1].KEKVersions = []uint16{1, 2}
	rotate(http.StatusConflict, "node-3 is unreachable")
	if env.State().KEKVersion() != 0 {
		t.Error("a rejected rotation changed the KEK version")
	}
	env.Members = env.Members[:2]
	rotate(http.StatusOK, `"keys_to_reencrypt":1`)
	rotate(http.StatusOK, `"current_version":2`)
	env.MustDo(http.StatusConflict, "POST", "/v1/cluster/kek", `{"target_version":1}`)
	got := servertest.Decode[api.Status](env, env.MustDo(http.StatusOK, "GET", "/v1/status", "")).KEK
	if got.CurrentVersion != 2 {
		t.Errorf("KEK status = %+v, want version 2", got)
	}
	if got.KeyCountByVersion["1"] != 1 || got.KeysToReencrypt != 1 {
		t.Errorf("KEK status = %+v, want 1 key left under version 1", got)
	}
	if len(got.Nodes) != 2 {
		t.Errorf("KEK status = %+v, want 2 nodes", got)
	}
	if resp := env.Do("POST", "/v1/cluster/kek", `{"target_version":0}`); resp.Code != http.StatusUnprocessableEntity {
		t.Errorf("rotation to version 0 = %d, want 422", resp.Code)
	}
	if resp := env.Do("POST", "/v1/cluster/kek",
		`{"target_version":70000}`); resp.Code != http.StatusUnprocessableEntity {
		t.Errorf("rotation to version 70000 = %d, want 422", resp.Code)
	}
	var last audit.Event
	for e := range env.State().AuditLog().EventsAfter(0) {
		last = *e
	}
	if !api.Event(last).Decode().Updates("kek_version") || last.Reason != "an operator left" {
		t.Errorf("last audit event = %+v, want a new kek_version with the reason", last)
	}
}
