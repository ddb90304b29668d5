package apiserver_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
)

// lastUndo is the undo in the events of the last change; nil: they have none.
func (h *house) lastUndo() *api.Undo {
	for e := range h.Machine().Audit().Before(1<<62, "") {
		if event := api.Event(*e); e.Index == h.Machine().Index() && event.Undo() != nil {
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
	} else if a := h.Ask(u.Method, u.Path, string(u.Body)); a.Code >= 300 {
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

// For each field that a program can change: after the change and its undo, GET says what it said before.
func TestEachChangeCanBeUndone(t *testing.T) {
	stays := map[string]string{
		`{"mode":`:   "the domain is made anew for it, with new keys",
		`{"tenant":`: "the keys that the first tenant could read are replaced, and the second one does not learn who it was",
	}
	for _, c := range changeable {
		h, called := fieldHouse(t)
		path := called(c.path)
		message := func() string { return h.message(path) }
		send := func(body string) servertest.Answer { return h.Ask(c.method, path, h.whole(c.method, path, body)) }
		before, was := h.Data, message()
	changes:
		for _, one := range h.changes(c.path, c.body, send, message) {
			for begin := range stays {
				if strings.HasPrefix(one, begin) {
					continue changes
				}
			}
			h.Data = before
			send(one)
			if h.undo(path + " " + one); message() != was {
				t.Errorf("%s: %s and its undo: %s", path, one, differs(was, message()))
			}
		}
	}
}

// The same for what is removed, added or switched, and for records.
func TestRemovalsAndRecordsCanBeUndone(t *testing.T) {
	h, called := fieldHouse(t)
	domain := called("/v1/domains/DOMAIN")
	h.Live("acme", "records.acme.example")
	h.Must(http.StatusOK, "PUT", domain+"/records/shop/CNAME", `{"values":["shops.example."]}`)
	h.Must(http.StatusOK, "PUT", domain+"/records/@/TXT", `{"values":["\"site-verification=123\""]}`)
	h.Must(http.StatusOK, "PUT", "/v1/zones/p-dns.test/records/mx1/A", `{"values":["192.0.2.25"]}`)
	h.Must(http.StatusOK, "PATCH", "/v1/pools/unused", `{"spf":["ip4:192.0.2.7"],"labels":{"a":"b"}}`)
	h.Must(http.StatusOK, "PUT", "/v1/zones/other.test", `{"contact":"a@p-dns.test"}`)
	h.Must(http.StatusOK, "PUT", "/v1/servers/ns3", `{"addresses":["198.51.100.55"]}`)
	for _, c := range []struct{ method, path, body, reads string }{
		{"DELETE", domain + "/records/shop/CNAME", "", domain + "/records"},
		{"PUT", domain + "/records/new/A", `{"values":["192.0.2.1"]}`, domain + "/records"},
		{"PUT", domain + "/records/shop/A?only=true", `{"values":["192.0.2.1"]}`, domain + "/records"},
		{"PUT", "/v1/domains/records.acme.example/records/www/A", `{"values":["192.0.2.1"]}`, "/v1/domains/records.acme.example/records"},
		{"POST", "/v1/tokens", `{"scope":"read"}`, "/v1/tokens"},
		{"POST", "/v1/webhooks", `{"url":"https://hooks.example/"}`, "/v1/webhooks"},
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
	h.Must(http.StatusOK, "DELETE", domain, "")
	if h.undo("a removed domain"); strings.Contains(h.message(domain), `"state":"leaving"`) {
		t.Error("the domain is still leaving")
	}
}

// The request that adds a domain may add its tenant first. The undo is in the event of the domain all the same.
func TestAnAddedDomainCanBeUndone(t *testing.T) {
	h := newHouse(t)
	for _, tenant := range []string{"acme", "newcomer"} {
		path := h.Must(http.StatusCreated, "POST", "/v1/domains", `{"tenant":"`+tenant+`","domain":"`+tenant+`.example","mode":"cname"}`).Header().Get("Location")
		if e := servertest.Read[api.AuditPage](h, h.Ask("GET", "/v1/audit?type=domain.added&domain="+tenant+".example", "")).Items; len(e) != 1 || e[0].Undo() == nil {
			t.Errorf("%s: no undo in %+v", tenant, e)
		}
		h.undo(tenant)
		if a := h.Ask("GET", path, ""); a.Code != http.StatusNotFound && !strings.Contains(a.Body.String(), `"state":"leaving"`) {
			t.Errorf("%s: after the undo: %s", tenant, a.Body)
		}
	}
}

// A paused rotation can go on. One that has ended cannot, so the log must not offer that.
func TestOnlyThePauseOfARotationCanBeUndone(t *testing.T) {
	h := newHouse(t)
	h.Live("acme", "send.customer.example")
	path := "/v1/rotations/" + servertest.Read[struct{ ID string }](h, h.Ask("POST", "/v1/rotations", `{"scope":{"all":true}}`)).ID
	h.Must(http.StatusOK, "PATCH", path, `{"state":"paused"}`)
	if h.undo("a pause"); !strings.Contains(h.message(path), `"state":"running"`) {
		t.Errorf("after the undo of the pause: %s", h.message(path))
	}
	before := h.Data
	for _, end := range []string{"aborted", "rolled_back"} {
		h.Data = before
		h.Must(http.StatusOK, "PATCH", path, `{"state":"`+end+`"}`)
		if u := h.lastUndo(); u != nil {
			t.Errorf("%s has the undo %s, which gets %d", end, u.Body, h.Ask(u.Method, u.Path, string(u.Body)).Code)
		}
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
		return h.Must(http.StatusOK, "PATCH", path, `{"items":[`+strings.Join(items, ",")+`]}`).Header().Get(api.WarningHeader)
	}
	if warning := change(all); warning != "" || h.lastUndo() == nil {
		t.Errorf("records were added: warning %q, undo %v", warning, h.lastUndo())
	}
	if warning := change(none); !strings.Contains(warning, "cannot be undone") || h.lastUndo() != nil {
		t.Errorf("10 kB of records were removed: warning %q, undo %v", warning, h.lastUndo())
	}
}
