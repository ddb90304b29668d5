package apiserver_test

import (
	"cmp"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
)

// lastUndo returns the undo request in the events of the last change, or nil if they have none.
func (env *testEnv) lastUndo() *api.UndoRequest {
	for e := range env.State().AuditLog().EventsBefore(1<<62) {
		if event := api.Event(*e); e.RaftIndex == env.State().Index() && event.Undo() != nil {
			return event.Undo()
		}
	}
	return nil
}

// undoLastChange sends the undo request of the last change. It uses desc in failure messages.
func (env *testEnv) undoLastChange(desc string) {
	env.Helper()
	if u := env.lastUndo(); u == nil {
		env.Errorf("%s: no event contains an undo request", desc)
	} else if resp := env.Do(u.Method, u.Path, string(u.Body)); resp.Code >= 300 {
		env.Errorf("%s: undo %s %s %s = %d %s, want success", desc, u.Method, u.Path, u.Body, resp.Code, resp.Body)
	}
}

// firstDifference returns excerpts of two strings around the first position at which they differ.
func firstDifference(before, after string) string {
	n := 0
	for n < min(len(before), len(after)) && before[n] == after[n] {
		n++
	}
	excerpt := func(text string) string { return text[max(0, n-80):min(len(text), n+80)] }
	return "before: … " + excerpt(before) + "\nafter: … " + excerpt(after)
}

// For each field that only an admin can change, GET must return the original value after the change
// is undone.
func TestEveryFieldChangeCanBeUndone(t *testing.T) {
	for _, c := range patchableResources {
		if strings.HasPrefix(c.path, "/v1/domains/") || strings.HasPrefix(c.path, "/v1/tenants/") {
			continue // see TestOnlyAdminRoutesRecordUndo
		}
		env, expandPath := newPatchableResourcesEnv(t)
		path := expandPath(c.path)
		get := func() string { return env.getWithoutSerials(path) }
		send := func(body string) servertest.Response {
			return env.Do(c.method, path, body)
		}
		initial, before := env.CurrentState, get()
		for _, req := range env.singleFieldChanges(c.path, c.body, send, get) {
			env.CurrentState = initial
			send(req)
			env.undoLastChange(path + " " + req)
			if get() != before {
				t.Errorf("%s: undoing %s did not restore the original: %s", path, req, firstDifference(before, get()))
			}
		}
	}
}

// Additions, removals, state switches and record changes can be undone too.
func TestRemovalsAndRecordsCanBeUndone(t *testing.T) {
	env, _ := newPatchableResourcesEnv(t)
	env.MustDo(http.StatusOK, "PATCH", "/v1/zones/p-dns.test/records", servertest.RecordPatch("mx1/A", `{"values":["192.0.2.25"]}`))
	env.MustDo(http.StatusOK, "PATCH", "/v1/pools/unused", `{"spf":["ip4:192.0.2.7"],"labels":{"a":"b"}}`)
	env.MustDo(http.StatusOK, "PUT", "/v1/zones/other.test", `{"contact":"a@p-dns.test"}`)
	env.MustDo(http.StatusOK, "PATCH", "/v1/nameservers/ns3", `{"addresses":["198.51.100.55"]}`)
	for _, c := range []struct{ method, path, body, readPath string }{
		{"PATCH", "/v1/zones/p-dns.test/records", servertest.RecordPatch("new/A", `{"values":["192.0.2.1"]}`), "/v1/zones/p-dns.test/records"},
		{"PATCH", "/v1/zones/p-dns.test/records", servertest.RecordPatch("mx1/TXT", `{"values":["text"],"replace_all_types":true}`), "/v1/zones/p-dns.test/records"},
		{"POST", "/v1/tokens", `{"scope":"read"}`, "/v1/tokens"},
		{"PATCH", "/v1/zones/p-dns.test/records", servertest.RecordPatch("mx1/A", `{"add":["192.0.2.26"]}`), "/v1/zones/p-dns.test/records"},
		{"DELETE", "/v1/pools/unused", "", "/v1/pools/unused"},
		{"PATCH", "/v1/pools/new", `{"spf":["ip4:192.0.2.7"]}`, "/v1/pools/new"},
		{"PUT", "/v1/zones/other.test", `{"contact":"b@p-dns.test"}`, "/v1/zones/other.test"},
		{"DELETE", "/v1/zones/other.test", "", "/v1/zones/other.test"},
		{"PATCH", "/v1/nameservers/ns2", `{"addresses":["198.51.100.54"]}`, "/v1/nameservers/ns2"},
		{"DELETE", "/v1/nameservers/ns3", "", "/v1/nameservers/ns3"},
		{"PATCH", "/v1/nameservers/copy?reason=x", `{"marked_down":true}`, "/v1/nameservers/copy"},
	} {
		before := env.getWithoutSerials(c.readPath)
		r := servertest.NewRequest(c.method, c.path, c.body)
		r.Header.Set("Authorization", "Bearer "+env.TokensByScope["admin"])
		if resp := env.Send(r); resp.Code >= 300 || env.getWithoutSerials(c.readPath) == before {
			t.Errorf("%s %s = %d %s, want a successful change", c.method, c.path, resp.Code, resp.Body)
			continue
		}
		env.undoLastChange(c.method + " " + c.path)
		if env.getWithoutSerials(c.readPath) != before {
			t.Errorf("undoing %s %s did not restore the original: %s", c.method, c.path, firstDifference(before, env.getWithoutSerials(c.readPath)))
		}
	}
}

// An admin replays an undo request with full rights, so a route that another scope can call must
// never record one, regardless of the caller. [routeScopeCases] lists every route, so new routes
// are covered.
func TestOnlyAdminRoutesRecordUndo(t *testing.T) {
	env := newTestEnv(t)
	d := env.AddDelegatedDomain("acme", "send.customer.example")
	env.MustDo(http.StatusOK, "PATCH", "/v1/domains/"+d.ID+"/records", servertest.RecordPatch("held/A", `{"values":["192.0.2.9"]}`))
	rotation := servertest.Decode[api.BulkRotation](env, env.MustDo(http.StatusAccepted, "POST", "/v1/rotations", `{"scope":{"tenant":"acme"}}`))
	bodies := map[string]string{
		"PATCH /v1/tenants/{tenant}":         `{"name":"Renamed"}`,
		"PATCH /v1/rotations/{id}":           `{"state":"paused"}`,
		"PATCH /v1/domains/{domain}/records": `{"items":[{"name":"new","type":"A","ttl":300,"values":["192.0.2.1"]}]}`,
	}
	initial, numEvents := env.CurrentState, 0
	last, _ := env.State().AuditLog().Head()
	for pattern, c := range routeScopeCases() {
		if c.permittedScopes == "" || strings.HasPrefix(pattern, "GET ") {
			continue
		}
		method, path, body := c.buildRequest(pattern, d, rotation.ID)
		for _, caller := range []string{"admin", "app", "app"} {
			env.CurrentState = initial
			env.callAs(caller, method, path, cmp.Or(bodies[pattern], body))
			for e := range env.State().AuditLog().EventsAfter(last) {
				numEvents++
				if event := api.Event(*e); event.Undo() != nil {
					t.Errorf("%s as %s recorded the undo %+v, want none", pattern, caller, event.Undo())
				}
			}
		}
	}
	if numEvents < 20 {
		t.Errorf("the calls caused %d events, want at least 20", numEvents)
	}
}


func TestOversizedUndoReturnsWarning(t *testing.T) {
	env := newTestEnv(t)
	const path = "/v1/zones/p-dns.test/records"
	var adds, removals []string
	for i := range 50 {
		adds = append(adds, fmt.Sprintf(`{"name":"t%d","type":"TXT","ttl":300,"values":["%s"]}`, i, strings.Repeat("x", 200)))
		removals = append(removals, fmt.Sprintf(`{"name":"t%d","type":"TXT","ttl":300,"values":[]}`, i))
	}
	change := func(items []string) (warning string) {
		return env.MustDo(http.StatusOK, "PATCH", path, `{"items":[`+strings.Join(items, ",")+`]}`).Header().Get(api.WarningHeader)
	}
	if warning := change(adds); warning != "" || env.lastUndo() == nil {
		t.Errorf("after adding records: warning %q, undo %v; want an undo and no warning", warning, env.lastUndo())
	}
	if warning := change(removals); !strings.Contains(warning, "cannot be undone") || env.lastUndo() != nil {
		t.Errorf("after removing 10 kB of records: warning %q, undo %v; want a warning and no undo", warning, env.lastUndo())
	}
}
