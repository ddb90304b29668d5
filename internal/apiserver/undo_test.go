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

// lastUndo is the undo in the events of the last change; nil: they have none.
func (h *house) lastUndo() *api.UndoRequest {
	for e := range h.State().AuditLog().EventsBefore(1<<62, "") {
		if event := api.Event(*e); e.Index == h.State().Index() && event.Undo() != nil {
			return event.Undo()
		}
	}
	return nil
}

// undo undoes the last change.
func (h *house) undo(what string) {
	h.Helper()
	if u := h.lastUndo(); u == nil {
		h.Errorf("%s: no event says how to undo it", what)
	} else if a := h.Do(u.Method, u.Path, string(u.Body)); a.Code >= 300 {
		h.Errorf("%s: %s %s %s: %d %s", what, u.Method, u.Path, u.Body, a.Code, a.Body)
	}
}

// differs shows where two texts begin to differ.
func differs(was, is string) string {
	n := 0
	for n < min(len(was), len(is)) && was[n] == is[n] {
		n++
	}
	part := func(text string) string { return text[max(0, n-80):min(len(text), n+80)] }
	return "was … " + part(was) + "\nis … " + part(is)
}

// For each field that only an admin can change: after the change and its undo, GET says what it said before.
func TestEachChangeCanBeUndone(t *testing.T) {
	for _, c := range changeable {
		if strings.HasPrefix(c.path, "/v1/domains/") || strings.HasPrefix(c.path, "/v1/tenants/") {
			continue // see TestOnlyAdminRoutesRecordUndo
		}
		h, called := fieldHouse(t)
		path := called(c.path)
		message := func() string { return h.message(path) }
		send := func(body string) servertest.Response { return h.Do(c.method, path, h.whole(c.method, path, body)) }
		before, was := h.CurrentState, message()
		for _, one := range h.changes(c.path, c.body, send, message) {
			h.CurrentState = before
			send(one)
			if h.undo(path + " " + one); message() != was {
				t.Errorf("%s: %s and its undo: %s", path, one, differs(was, message()))
			}
		}
	}
}

// The same for what is removed, added or switched, and for records.
func TestRemovalsAndRecordsCanBeUndone(t *testing.T) {
	h, _ := fieldHouse(t)
	h.MustDo(http.StatusOK, "PUT", "/v1/zones/p-dns.test/records/mx1/A", `{"values":["192.0.2.25"]}`)
	h.MustDo(http.StatusOK, "PATCH", "/v1/pools/unused", `{"spf":["ip4:192.0.2.7"],"labels":{"a":"b"}}`)
	h.MustDo(http.StatusOK, "PUT", "/v1/zones/other.test", `{"contact":"a@p-dns.test"}`)
	h.MustDo(http.StatusOK, "PUT", "/v1/servers/ns3", `{"addresses":["198.51.100.55"]}`)
	for _, c := range []struct{ method, path, body, reads string }{
		{"PUT", "/v1/zones/p-dns.test/records/new/A", `{"values":["192.0.2.1"]}`, "/v1/zones/p-dns.test/records"},
		{"PUT", "/v1/zones/p-dns.test/records/mx1/TXT?only=true", `{"values":["text"]}`, "/v1/zones/p-dns.test/records"},
		{"POST", "/v1/tokens", `{"scope":"read"}`, "/v1/tokens"},
		{"PATCH", "/v1/zones/p-dns.test/records/mx1/A", `{"add":["192.0.2.26"]}`, "/v1/zones/p-dns.test/records"},
		{"DELETE", "/v1/pools/unused", "", "/v1/pools/unused"},
		{"PATCH", "/v1/pools/new", `{"spf":["ip4:192.0.2.7"]}`, "/v1/pools/new"},
		{"DELETE", "/v1/pools/default/tenants/globex", "", "/v1/pools/default"},
		{"PUT", "/v1/zones/other.test", `{"contact":"b@p-dns.test"}`, "/v1/zones/other.test"},
		{"DELETE", "/v1/zones/other.test", "", "/v1/zones/other.test"},
		{"PUT", "/v1/servers/ns2", `{"addresses":["198.51.100.54"]}`, "/v1/servers/ns2"},
		{"DELETE", "/v1/servers/ns3", "", "/v1/servers/ns3"},
		{"PATCH", "/v1/servers/copy?reason=x", `{"off":true}`, "/v1/servers/copy"},
	} {
		was := h.message(c.reads)
		r := servertest.NewRequest(c.method, c.path, c.body)
		r.Header.Set("Authorization", "Bearer "+h.Tokens["admin"])
		if a := h.Send(r); a.Code >= 300 || h.message(c.reads) == was {
			t.Errorf("%s %s changed nothing: %d %s", c.method, c.path, a.Code, a.Body)
			continue
		}
		if h.undo(c.method + " " + c.path); h.message(c.reads) != was {
			t.Errorf("%s %s and its undo: %s", c.method, c.path, differs(was, h.message(c.reads)))
		}
	}
}

// An admin replays an undo with full rights, so no route that another scope can use records one,
// whoever calls it. The table of scopes lists every route, so new routes are covered.
func TestOnlyAdminRoutesRecordUndo(t *testing.T) {
	h := newHouse(t)
	d := h.AddDelegatedDomain("acme", "send.customer.example")
	h.MustDo(http.StatusOK, "PUT", "/v1/domains/"+d.ID+"/records/held/A", `{"values":["192.0.2.9"]}`)
	rotation := servertest.Decode[api.BulkRotation](h, h.MustDo(http.StatusAccepted, "POST", "/v1/rotations", `{"scope":{"tenant":"acme"}}`))
	bodies := map[string]string{
		"PATCH /v1/tenants/{tenant}":         `{"name":"Renamed"}`,
		"PATCH /v1/rotations/{id}":           `{"state":"paused"}`,
		"PATCH /v1/domains/{domain}/records": `{"items":[{"name":"new","type":"A","ttl":300,"values":["192.0.2.1"]}]}`,
	}
	before, changed := h.CurrentState, 0
	last, _ := h.State().AuditLog().Head()
	for pattern, c := range everyCall() {
		if c.scopes == "" || strings.HasPrefix(pattern, "GET ") {
			continue
		}
		method, path, body := c.of(pattern, d, rotation.ID)
		for _, caller := range []string{"admin", "app", "tenant:acme"} {
			h.CurrentState = before
			h.call(caller, method, path, cmp.Or(bodies[pattern], body))
			for e := range h.State().AuditLog().EventsAfter(last) {
				changed++
				if event := api.Event(*e); event.Undo() != nil {
					t.Errorf("%s as %s recorded the undo %+v, want none", pattern, caller, event.Undo())
				}
			}
		}
	}
	if changed < 20 {
		t.Errorf("the calls caused %d events, want at least 20", changed)
	}
}

// A tenant claims a victim's name, writes and deletes a record, and renames the claim. An undo of
// the deletion by name would then publish the record in the victim's zone.
func TestUndoCannotPublishInAnotherTenantsDomain(t *testing.T) {
	const records = "/v1/domains/send.bank.example/records"
	h := newHouse(t)
	victim := h.AddDelegatedDomain("acme", "send.bank.example")
	h.SetVerification(true)
	last, _ := h.State().AuditLog().Head()
	attack := func(method, path, body string) servertest.Response {
		t.Helper()
		a := h.As("tenant:globex", method, path, body)
		if a.Code >= 300 {
			t.Fatalf("%s %s = %d %s, want success", method, path, a.Code, a.Body)
		}
		return a
	}
	claim := servertest.Decode[api.Domain](h, attack("POST", "/v1/domains", `{"from":"bank.example","mode":"delegated"}`))
	attack("PUT", records+"/x/TXT", `{"values":["v=spf1 ip4:203.0.113.66 -all"]}`)
	attack("DELETE", records+"/x/TXT", "")
	attack("PATCH", "/v1/domains/"+claim.ID, `{"mode":"cname"}`)

	for e := range h.State().AuditLog().EventsAfter(last) {
		if event := api.Event(*e); event.Undo() != nil {
			u := event.Undo()
			h.Do(u.Method, u.Path, string(u.Body))
		}
	}
	if got := h.MustDo(http.StatusOK, "GET", "/v1/domains/"+victim.ID+"/records?served=true", "").Body.String(); strings.Contains(got, "203.0.113.66") {
		t.Errorf("after staff undid every change of the attacker, the victim's zone has %s", got)
	}
}

func TestAnUndoThatIsTooLongGetsAWarning(t *testing.T) {
	h := newHouse(t)
	const path = "/v1/zones/p-dns.test/records"
	var all, none []string
	for i := range 50 {
		all = append(all, fmt.Sprintf(`{"name":"t%d","type":"TXT","ttl":300,"values":["%s"]}`, i, strings.Repeat("x", 200)))
		none = append(none, fmt.Sprintf(`{"name":"t%d","type":"TXT","ttl":300,"values":[]}`, i))
	}
	change := func(items []string) (warning string) {
		return h.MustDo(http.StatusOK, "PATCH", path, `{"items":[`+strings.Join(items, ",")+`]}`).Header().Get(api.WarningHeader)
	}
	if warning := change(all); warning != "" || h.lastUndo() == nil {
		t.Errorf("records were added: warning %q, undo %v", warning, h.lastUndo())
	}
	if warning := change(none); !strings.Contains(warning, "cannot be undone") || h.lastUndo() != nil {
		t.Errorf("10 kB of records were removed: warning %q, undo %v", warning, h.lastUndo())
	}
}
