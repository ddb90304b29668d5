package nodes_test

import (
	"fmt"
	"net/http"
	"reflect"
	"strings"
	"testing"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver/servertest"
	"authd/state"
	"authd/state/audit"
)

func TestListMoveAndRemoveMembers(t *testing.T) {
	env := servertest.New(t)
	c := servertest.Decode[api.Status](env, env.MustDo(http.StatusOK, "GET", "/v1/status", ""))
	if c.LeaderID != "node-1" || len(c.Nodes) != 1 {
		t.Fatalf("cluster = %+v, want node-1 as its only member and leader", c)
	}
	wantMember := api.Member{
		ID:           "node-1",
		PeerAddress:  "127.0.0.1:7301",
		IsVoter:      true,
		IsLeader:     true,
		ServesDNS:    true,
		AppliedIndex: 7,
		Healthy:      true,
	}
	if !reflect.DeepEqual(c.Nodes[0], wantMember) {
		t.Errorf("member = %+v, want %+v", c.Nodes[0], wantMember)
	}
	if !c.VerificationDisabled {
		t.Errorf("cluster = %+v, want verification disabled", c)
	}
	const path, body = "/v1/cluster/nodes/node-2/address", `{"peer_address":"192.0.2.12:7301"}`
	env.MustDo(http.StatusNotFound, "POST", path, body) // only a join adds a node
	env.Members = append(env.Members, cluster.MemberStatus{Member: cluster.Member{ID: "node-2"}})
	env.MustDo(http.StatusNoContent, "POST", path, body)
	c = servertest.Decode[api.Status](env, env.Do("GET", "/v1/status", ""))
	if len(c.Nodes) != 2 || c.Nodes[1].PeerAddress != "192.0.2.12:7301" || c.Nodes[1].IsVoter {
		t.Errorf("cluster after moving node-2 = %+v, want a nonvoter at the new address", c)
	}
	env.MustDo(http.StatusNoContent, "DELETE", "/v1/cluster/nodes/node-2", "")
	c = servertest.Decode[api.Status](env, env.Do("GET", "/v1/status", ""))
	if len(c.Nodes) != 1 {
		t.Errorf("cluster after removing node-2 = %+v, want one member", c)
	}
	resp := env.Do("DELETE", "/v1/cluster/nodes/node-1", "")
	if resp.Code != http.StatusConflict || !strings.Contains(resp.Problem.Detail, "last voter") {
		t.Errorf("remove the last voter = %d %s, want 409", resp.Code, resp.Body)
	}
}

func newInvitationRequest(body string) *http.Request {
	r := servertest.NewRequest("POST", "/v1/cluster/invitations", body)
	r.Header.Set("Content-Type", "application/json")
	return r
}

func TestAccessTokenCannotCreateJoinToken(t *testing.T) {
	env := servertest.New(t)
	const body = `{"address":"192.0.2.12"}`
	for via, r := range map[string]*http.Request{
		"network": newInvitationRequest(body),
		"socket":  servertest.OnLocalSocket(newInvitationRequest(body)),
	} {
		r.Header.Set("Authorization", "Bearer "+env.Tokens["admin"])
		if resp := env.Send(r); resp.Code != http.StatusForbidden || env.Invited != (cluster.Member{}) {
			t.Errorf("invitation with an admin token on the %s = %d %s, want 403", via, resp.Code, resp.Body)
		}
	}
}

func TestInvitationDefaultsPort(t *testing.T) {
	env := servertest.New(t)
	invite := func(body string) servertest.Response {
		return env.Send(servertest.OnLocalSocket(newInvitationRequest(body)))
	}
	for body, want := range map[string]cluster.Member{
		`{"address":"192.0.2.12"}`:                      {Address: "192.0.2.12:7301", Voter: true},
		`{"address":"2001:db8::12","id":"fra-2"}`:       {ID: "fra-2", Address: "[2001:db8::12]:7301", Voter: true},
		`{"address":"b.example:7302","non_voter":true}`: {Address: "b.example:7302"},
	} {
		created := servertest.Decode[api.CreatedInvitation](env, invite(body))
		if env.Invited != want || created.JoinAddress != "127.0.0.1:7301" {
			t.Errorf("%s invited %+v through %q, want %+v through 127.0.0.1:7301",
				body, env.Invited, created.JoinAddress, want)
		}
	}
	for _, address := range []string{"", "node-2", "https://192.0.2.12", "0.0.0.0"} {
		if resp := invite(`{"address":"` + address + `"}`); resp.Code != 422 || resp.Problem.Field != "address" {
			t.Errorf("invitation for address %q = %d %s, want 422 for field address", address, resp.Code, resp.Body)
		}
	}
}

func TestBackupHasWholeState(t *testing.T) {
	env := servertest.New(t)
	env.AddDelegatedDomain("acme", "send.customer.example")
	saved := env.MustDo(http.StatusOK, "GET", "/v1/cluster/backup", "")
	if saved.Header().Get("Content-Type") != "application/octet-stream" || saved.Body.Len() == 0 {
		t.Fatalf("snapshot response has header %v, want application/octet-stream and a nonempty body", saved.Header())
	}
	st, err := state.ReadUntrustedSnapshot(saved.Body)
	if err != nil || st.Checksum() != env.State().Checksum() {
		t.Errorf("reading the backup = %v, want the node's state", err)
	}
}

func TestMembershipChangesAreAudited(t *testing.T) {
	env := servertest.New(t)
	head, _ := env.State().AuditLog().Head()
	env.Members = append(env.Members, cluster.MemberStatus{Member: cluster.Member{ID: "node-2"}})
	env.MustDo(http.StatusNoContent, "POST",
		"/v1/cluster/nodes/node-2/address?reason=moved", `{"peer_address":"192.0.2.2:7300"}`)
	env.MustDo(http.StatusNoContent, "DELETE", "/v1/cluster/nodes/node-2?reason=broken", "")
	var got []string
	for e := range env.State().AuditLog().EventsAfter(head) {
		got = append(got, api.Event(*e).Summary()+" "+e.Reason)
	}
	if len(got) != 2 ||
		got[0] != "The node node-2 was updated. The peer address changed to 192.0.2.2:7300. moved" ||
		got[1] != "The node node-2 was deleted. broken" {
		t.Errorf("audit events = %q, want the move and the deletion with their reasons", got)
	}
}

// A truncated snapshot must not look complete.
func TestFailedSnapshotAbortsResponse(t *testing.T) {
	env := servertest.New(t)
	env.FailKeyOpensAndSnapshots = true
	defer func() {
		if recover() != http.ErrAbortHandler {
			t.Error("handler did not panic with http.ErrAbortHandler")
		}
	}()
	env.Do("GET", "/v1/cluster/backup", "")
	t.Error("response ended normally, want it aborted")
}

func TestSetNodeDown(t *testing.T) {
	env := servertest.New(t)
	env.Members = append(env.Members,
		cluster.MemberStatus{Member: cluster.Member{ID: "node-2", Address: "192.0.2.12:7301", Voter: true}})
	patchNode := func(path string, status int, wantText string) servertest.Response {
		t.Helper()
		path, reason, _ := strings.Cut(path, "?")
		node, action, _ := strings.Cut(path, "/")
		resp := env.Do("PATCH", "/v1/cluster/nodes/"+node+"?"+reason,
			fmt.Sprintf(`{"marked_down":%t}`, action == "off"))
		if resp.Code != status || !strings.Contains(resp.Body.String(), wantText) {
			t.Errorf("PATCH %s = %d %s, want %d and %q", path, resp.Code, resp.Body, status, wantText)
		}
		return resp
	}
	patchNode("node-2/off", 422, "it is powered off, or its address was deleted from DNS")
	patchNode("node-2/off?reason=+", 422, `"reason"`)
	patchNode("node-9/off?reason=dead", 404, "not found")
	if len(env.State().Nodes().DownNodes()) != 0 {
		t.Fatal("a rejected request marked a node down")
	}
	patchNode("node-2/off?reason=its+host+is+dead", 204, "")
	c := servertest.Decode[api.Status](env, env.Do("GET", "/v1/status", ""))
	if mark := c.Nodes[1].MarkedDown; mark == nil || mark.Reason != "its host is dead" || mark.Since.IsZero() {
		t.Errorf("mark of node-2 = %+v, want the reason and a time", mark)
	}
	if c.Nodes[0].MarkedDown != nil {
		t.Errorf("mark of node-1 = %+v, want none", c.Nodes[0].MarkedDown)
	}
	var last audit.Event
	for e := range env.State().AuditLog().EventsAfter(0) {
		last = *e
	}
	if c := api.Event(last).Decode(); c.ID != "node-2" ||
		!c.Updates("marked_down") || last.Reason != "its host is dead" {
		t.Errorf("last audit event = %+v, want marked_down with the reason", last)
	}
	patchNode("node-1/off?reason=dead", 409, "the only node that serves DNS")
	patchNode("node-2/on", 409, "is unreachable")
	env.Members[1].Healthy = true
	patchNode("node-2/on", 409, "only up to index 0 of")
	env.Members[1].AppliedIndex = env.State().Index()
	patchNode("node-2/on", 204, "")
	if c := servertest.Decode[api.Status](env, env.Do("GET", "/v1/status", "")); c.Nodes[1].MarkedDown != nil {
		t.Errorf("node-2 = %+v, want it no longer marked down", c.Nodes[1])
	}
}
