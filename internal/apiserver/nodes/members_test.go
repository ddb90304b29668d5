package nodes_test

import (
	"fmt"
	"net/http"
	"reflect"
	"strings"
	"testing"

	"authd/api"
	"authd/cluster"
	"authd/cluster/state"
	"authd/cluster/state/audit"
	"authd/internal/apiserver/servertest"
)

func TestClusterShowsItsNodes(t *testing.T) {
	h := servertest.New(t)
	c := servertest.Decode[api.Cluster](h, h.MustDo(http.StatusOK, "GET", "/v1/cluster", ""))
	if c.Leader != "node-1" || len(c.Nodes) != 1 || !reflect.DeepEqual(c.Nodes[0], api.Member{ID: "node-1", Address: "127.0.0.1:7301", Voter: true, Leader: true, Serving: true, AppliedIndex: 7, Healthy: true, Joining: false, MarkedDown: nil}) || !c.Settings.VerificationDisabled || c.Settings.Brand != "k" {
		t.Errorf("%+v", c)
	}
	c = servertest.Decode[api.Cluster](h, h.MustDo(http.StatusOK, "POST", "/v1/cluster/nodes", `{"id":"node-2","address":"192.0.2.12:7301"}`))
	if len(c.Nodes) != 2 || c.Nodes[1].ID != "node-2" || c.Nodes[1].Voter {
		t.Errorf("%+v", c)
	}
	c = servertest.Decode[api.Cluster](h, h.MustDo(http.StatusOK, "DELETE", "/v1/cluster/nodes/node-2", ""))
	if len(c.Nodes) != 1 {
		t.Errorf("%+v", c)
	}
	if a := h.Do("DELETE", "/v1/cluster/nodes/node-1", ""); a.Code != http.StatusConflict || !strings.Contains(a.Problem.Detail, "last voter") {
		t.Errorf("%d %s", a.Code, a.Body)
	}
	if a := h.Do("POST", "/v1/cluster/leader", ""); a.Code != http.StatusServiceUnavailable || a.Problem.Code != "no_leader" {
		t.Errorf("%d %s", a.Code, a.Body)
	}
}

func TestJoinTokensAreGoodForAWeekAtMost(t *testing.T) {
	h := servertest.New(t)
	for life, want := range map[string]int{"": 201, "1s": 201, "168h": 201, "168h0m1s": 422, "999ms": 422, "-1h": 422, "soon": 422} {
		a := h.Do("POST", "/v1/cluster/invitations", `{"id":"node-4","address":"192.0.2.14:7301","life":"`+life+`"}`)
		if a.Code != want || want == 422 && a.Problem.Field != "life" {
			t.Errorf("%q: %d %s", life, a.Code, a.Body)
		}
	}
}

func TestInvitationOfANodeNamesItAndItsPort(t *testing.T) {
	h := servertest.New(t)
	for body, want := range map[string]string{
		`{"address":"192.0.2.12"}`:                     "node-2",
		`{"address":"127.0.0.1"}`:                      "node-1", // at the port of its link
		`{"address":"2001:db8::12","id":"fra-2"}`:      "fra-2",
		`{"address":"node-2.example.com:7302"}`:        "node-2",
		`{"address":"192.0.2.12:7301","no_vote":true}`: "node-2",
	} {
		made := servertest.Decode[api.CreatedInvitation](h, h.MustDo(http.StatusCreated, "POST", "/v1/cluster/invitations", body))
		if made.ID != want || made.AlreadyMember != (want == "node-1") || made.Peer != "127.0.0.1:7301" || made.IncludesKEK || h.KEKShared {
			t.Errorf("%s: %+v", body, made)
		}
	}
	for _, address := range []string{"", "node-2", "https://192.0.2.12", "0.0.0.0"} {
		if a := h.Do("POST", "/v1/cluster/invitations", `{"address":"`+address+`"}`); a.Code != 422 || a.Problem.Field != "address" {
			t.Errorf("%q: %d %s", address, a.Code, a.Body)
		}
	}
}

func TestJoinTokenIsForAddressesAndNamesOfAnAPI(t *testing.T) {
	h := servertest.New(t)
	for host, want := range map[string]int{
		"10.0.0.14": 201, "2001:DB8::14": 201, "API.example.com.": 201,
		"node-1": 422, "10.0.0.14:8301": 422, "https://api.example.com": 422, "::": 422, "": 422,
	} {
		a := h.Do("POST", "/v1/cluster/invitations", `{"id":"node-4","address":"192.0.2.14:7301","api":["10.0.0.15","`+host+`"]}`)
		if a.Code != want || want == 422 && a.Problem.Field != "api[1]" {
			t.Errorf("%q: %d %s", host, a.Code, a.Body)
		}
	}
}

func TestSnapshotSavesAndRestores(t *testing.T) {
	h := servertest.New(t)
	d := h.AddDelegatedDomain("acme", "send.customer.example")
	saved := h.MustDo(http.StatusOK, "GET", "/v1/cluster/snapshot", "")
	if saved.Header().Get("Content-Type") != "application/octet-stream" || saved.Body.Len() == 0 {
		t.Fatalf("%v", saved.Header())
	}
	h.MustDo(http.StatusNoContent, "DELETE", "/v1/domains/"+d.ID+"?now=true&reason=test", "")
	h.IsFollower = true // any node takes the request
	h.MustDo(http.StatusOK, "POST", "/v1/cluster/snapshot", saved.Body.String())
	// It is the one that was saved, and who restored it is in its audit log.
	want, err := state.ReadSnapshot(saved.Body)
	if err != nil {
		t.Fatal(err)
	}
	head, _ := want.AuditLog().Head()
	var note *audit.Event
	for note = range h.State().AuditLog().EventsAfter(head) {
	}
	if note == nil || note.Type != "cluster.restored" || note.Seq != head+1 {
		t.Fatalf("%+v", note)
	}
	want, _, _ = want.Apply(note.Index, []state.Entry{{
		At: h.ClusterTime, Actor: note.Actor, Source: note.Source, Command: state.RecordClusterEvent{Event: "cluster.restored"},
	}})
	is := h.Snapshot()
	h.CurrentState = want
	if string(is) != string(h.Snapshot()) {
		t.Error("the state is another one")
	}
}

func TestChangesOfMembersAreInTheAudit(t *testing.T) {
	h := servertest.New(t)
	head, _ := h.State().AuditLog().Head()
	h.MustDo(http.StatusOK, "POST", "/v1/cluster/nodes?reason=growth", `{"id":"node-2","address":"192.0.2.2:7300"}`)
	h.MustDo(http.StatusOK, "DELETE", "/v1/cluster/nodes/node-2?reason=broken", "")
	var said []string
	for e := range h.State().AuditLog().EventsAfter(head) {
		said = append(said, e.Type+" "+string(e.Data)+" "+e.Reason)
	}
	if len(said) != 2 || said[0] != `node.added {"id":"node-2","address":"192.0.2.2:7300"} growth` || said[1] != `node.removed {"id":"node-2"} broken` {
		t.Errorf("%q", said)
	}
}

// A snapshot that breaks off must not look whole.
func TestSnapshotThatBreaksOffIsCut(t *testing.T) {
	h := servertest.New(t)
	h.FailReads = true
	defer func() {
		if recover() != http.ErrAbortHandler {
			t.Error("the connection was not cut")
		}
	}()
	h.Do("GET", "/v1/cluster/snapshot", "")
	t.Error("the reply ended as if it were whole")
}

func TestNothingWaitsForANodeThatAnOperatorDeclaredOff(t *testing.T) {
	h := servertest.New(t)
	h.Members = append(h.Members, cluster.MemberStatus{Member: cluster.Member{ID: "node-2", Address: "192.0.2.12:7301", Voter: true}})
	ask := func(path string, status int, words string) servertest.Response {
		t.Helper()
		path, reason, _ := strings.Cut(path, "?")
		node, to, _ := strings.Cut(path, "/")
		a := h.Do("PATCH", "/v1/cluster/nodes/"+node+"?"+reason, fmt.Sprintf(`{"off":%t}`, to == "off"))
		if a.Code != status || !strings.Contains(a.Body.String(), words) {
			t.Errorf("%s: %d %s, want %d and %q", path, a.Code, a.Body, status, words)
		}
		return a
	}
	ask("node-2/off", 422, "the node is off, or out of every address list for its TTL")
	ask("node-2/off?reason=+", 422, `"reason"`)
	ask("node-9/off?reason=dead", 404, "no node")
	if a := h.As("read", "PATCH", "/v1/cluster/nodes/node-2", `{"off":false}`); a.Code != http.StatusForbidden {
		t.Errorf("a reader: %d", a.Code)
	}
	if len(h.State().Nodes().DownNodes()) != 0 {
		t.Fatal("a refusal declared a node off")
	}
	c := servertest.Decode[api.Cluster](h, ask("node-2/off?reason=its+host+is+dead", 200, ""))
	if off := c.Nodes[1].MarkedDown; off == nil || off.Reason != "its host is dead" || off.Since.IsZero() || c.Nodes[0].MarkedDown != nil {
		t.Errorf("%+v", c.Nodes)
	}
	var last audit.Event
	for e := range h.State().AuditLog().EventsAfter(0) {
		last = *e
	}
	if last.Type != "node.off" || string(last.Data) != `{"id":"node-2","undo":{"method":"PATCH","path":"/v1/cluster/nodes/node-2","body":{"off":false}}}` || last.Reason != "its host is dead" {
		t.Errorf("the audit ends with %+v", last)
	}
	ask("node-1/off?reason=dead", 409, "the only serving node")
	ask("node-2/on", 409, "does not answer")
	h.Members[1].Healthy = true
	ask("node-2/on", 409, "is at index 0 of")
	h.Members[1].AppliedIndex = h.State().Index()
	if c := servertest.Decode[api.Cluster](h, ask("node-2/on", 200, "")); c.Nodes[1].MarkedDown != nil {
		t.Errorf("%+v", c.Nodes[1])
	}
}
