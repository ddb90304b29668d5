package nodes_test

import (
	"net/http"
	"strings"
	"testing"

	"authd/api"
	"authd/cluster"
	"authd/cluster/state/audit"
	"authd/internal/apiserver/servertest"
)

func TestKeyEncryptionKeyIsRotatedOnlyWhereEveryNodeHoldsIt(t *testing.T) {
	h := servertest.New(t)
	h.AddDomain("acme", "customer.example", "cname")
	h.Members[0].KEKVersions = []uint16{1, 2}
	h.Members = append(h.Members, cluster.MemberStatus{Member: cluster.Member{ID: "node-2", Voter: true}, KEKVersions: []uint16{1}},
		cluster.MemberStatus{Member: cluster.Member{ID: "node-3"}})
	rotate := func(status int, words string) {
		t.Helper()
		a := h.Do("POST", "/v1/cluster/kek", `{"version":2,"reason":"an operator left"}`)
		if a.Code != status || !strings.Contains(a.Body.String(), words) {
			t.Errorf("%d %s, want %d and %q", a.Code, a.Body, status, words)
		}
	}
	rotate(http.StatusConflict, "node-2 does not hold version 2")
	h.Members[1].KEKVersions = []uint16{1, 2}
	rotate(http.StatusConflict, "node-3 does not answer")
	if h.State().KEKVersion() != 0 {
		t.Error("a refusal chose a version")
	}
	h.Members = h.Members[:2]
	rotate(http.StatusOK, `"left":2`)
	got := servertest.Decode[api.KEKStatus](h, h.MustDo(http.StatusOK, "GET", "/v1/cluster/kek", ""))
	if got.Version != 2 || got.KeysByVersion["1"] != 2 || got.Remaining != 2 || len(got.Nodes) != 2 {
		t.Errorf("%+v", got)
	}
	if a := h.As("read", "POST", "/v1/cluster/kek", `{"version":2}`); a.Code != http.StatusForbidden {
		t.Errorf("a reader rotates: %d", a.Code)
	}
	if a := h.Do("POST", "/v1/cluster/kek", `{"version":0}`); a.Code != http.StatusUnprocessableEntity {
		t.Errorf("version 0: %d", a.Code)
	}
	if a := h.Do("POST", "/v1/cluster/kek", `{"version":70000}`); a.Code != http.StatusUnprocessableEntity {
		t.Errorf("a version that is none: %d", a.Code)
	}
	var last audit.Event
	for e := range h.State().AuditLog().EventsAfter(0) {
		last = *e
	}
	if last.Type != "cluster.kek_changed" || last.Reason != "an operator left" {
		t.Errorf("the audit ends with %+v", last)
	}
}
