package apiserver_test

import (
	"bytes"
	"encoding/json"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"

	"authd/api"
	"authd/cluster"
	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/internal/apiserver/servertest"
)

// keyed sends a request as admin with an Idempotency-Key.
func (h *house) keyed(key, method, path, body string) servertest.Response {
	h.Helper()
	r := httptest.NewRequest(method, path, strings.NewReader(body))
	r.Header.Set("Content-Type", "application/json")
	r.Header.Set("Authorization", "Bearer "+h.Tokens["admin"])
	r.Header.Set("Idempotency-Key", key)
	return h.Send(r)
}

// Every write, repeated: nothing happens again, and the answer is the first one.
func TestRepeatedWriteIsAnsweredAsTheFirst(t *testing.T) {
	h := newHouse(t)
	d := h.AddDelegatedDomain("acme", "send.customer.example")
	standing := h.AddDelegatedDomain("acme", "send.standing.example")
	leaving := h.AddDelegatedDomain("acme", "send.leaving.example")
	h.MustDo(200, "DELETE", "/v1/domains/"+leaving.ID, "")
	h.MustDo(200, "PUT", "/v1/domains/"+d.ID+"/records/old/A", `{"ttl":300,"values":["192.0.2.1"]}`)
	h.MustDo(200, "PUT", "/v1/zones/p-dns.test/records/old/A", `{"ttl":300,"values":["192.0.2.1"]}`)
	h.MustDo(200, "PUT", "/v1/zones/q-dns.test", `{"contact":"hostmaster@p-dns.test"}`)
	h.MustDo(200, "PATCH", "/v1/pools/empty", `{}`)
	h.MustDo(200, "PUT", "/v1/servers/ns9", `{"addresses":["192.0.2.9"]}`)
	writes := map[string][3]string{
		"a tenant":           {"POST", "/v1/tenants", `{"id":"new"}`},
		"suspending":         {"PATCH", "/v1/tenants/globex", `{"suspended":true}`},
		"a domain":           {"POST", "/v1/domains", `{"tenant":"acme","domain":"customer2.example","mode":"cname","pool":"default"}`},
		"a change":           {"PATCH", "/v1/domains/" + d.ID, `{"labels":{"a":"b"}}`},
		"an end":             {"DELETE", "/v1/domains/" + standing.ID + "?now=true&reason=x", ""},
		"a return":           {"POST", "/v1/domains/" + leaving.ID + "/restore", ""},
		"a rotation":         {"POST", "/v1/domains/" + d.ID + "/rotate", `{"reason":"x"}`},
		"a record":           {"PUT", "/v1/domains/" + d.ID + "/records/new/A", `{"ttl":300,"values":["192.0.2.1"]}`},
		"no record":          {"DELETE", "/v1/domains/" + d.ID + "/records/old/A", ""},
		"a zone's record":    {"PUT", "/v1/zones/p-dns.test/records/new/A", `{"ttl":300,"values":["192.0.2.1"]}`},
		"no record any more": {"DELETE", "/v1/zones/p-dns.test/records/old/A", ""},
		"a zone":             {"PUT", "/v1/zones/r-dns.test", `{"contact":"hostmaster@p-dns.test"}`},
		"no zone":            {"DELETE", "/v1/zones/q-dns.test", ""},
		"a pool":             {"PATCH", "/v1/pools/more", `{}`},
		"no pool":            {"DELETE", "/v1/pools/empty", ""},
		"a server":           {"PUT", "/v1/servers/ns8", `{"addresses":["192.0.2.8"]}`},
		"no server":          {"DELETE", "/v1/servers/ns9", ""},
	}
	// What ends goes first ("no zone"), because a new domain ("a domain") needs it.
	for _, what := range slices.Backward(slices.Sorted(maps.Keys(writes))) {
		c := writes[what]
		t.Run(what, func(t *testing.T) {
			h := h.in(t)
			if what == "a rotation" {
				h.ConfirmStandbys(d.ID)
			}
			first := h.keyed("key "+what, c[0], c[1], c[2])
			if first.Code >= 300 || first.Header().Get("Idempotent-Replayed") != "" {
				t.Fatalf("%d %s", first.Code, first.Body)
			}
			before := h.Snapshot()
			// With wait=served too, which changes nothing of what is asked.
			sep := "?"
			if strings.Contains(c[1], "?") {
				sep = "&"
			}
			for _, path := range []string{c[1], c[1] + sep + "wait=served"} {
				again := h.keyed("key "+what, c[0], path, c[2])
				if again.Code != first.Code || again.Body.String() != first.Body.String() || again.Header().Get("Idempotent-Replayed") != "true" {
					t.Errorf("first %d %s\nthen %d %s", first.Code, first.Body, again.Code, again.Body)
				}
			}
			other := h.keyed("key "+what, c[0], c[1]+sep+"reason=other", c[2]+" ")
			if other.Code != 422 || other.Problem.Field != "Idempotency-Key" {
				t.Errorf("another request with the key: %d %s", other.Code, other.Body)
			}
			if !bytes.Equal(before, h.Snapshot()) {
				t.Error("something changed")
			}
		})
	}
}

func TestAnotherTokensKeyIsAnother(t *testing.T) {
	h := newHouse(t)
	h.keyed("k", "POST", "/v1/tenants", `{"id":"one"}`)
	h.Tokens["admin"] = h.AddToken(accounts.AccessToken{Scope: accounts.ScopeAdmin})
	if a := h.keyed("k", "POST", "/v1/tenants", `{"id":"two"}`); a.Code != 201 || a.Header().Get("Idempotent-Replayed") != "" {
		t.Errorf("%d %s", a.Code, a.Body)
	}
}

// A key is of one request: the same body sent elsewhere, or otherwise, is not
// passed off as done.
func TestKeyIsOfOneMethodPathAndQuery(t *testing.T) {
	h := newHouse(t)
	d, left := h.AddDelegatedDomain("acme", "send.customer.example"), h.AddDelegatedDomain("acme", "send.left.example")
	for name, c := range map[string]struct{ first, other [2]string }{
		"another path":   {[2]string{"PATCH", "/v1/tenants/acme"}, [2]string{"PATCH", "/v1/tenants/globex"}},
		"another verb":   {[2]string{"POST", "/v1/domains/" + d.ID + "/links"}, [2]string{"POST", "/v1/domains/" + d.ID + "/rotate"}},
		"another method": {[2]string{"PATCH", "/v1/pools/empty"}, [2]string{"DELETE", "/v1/pools/empty"}},
		"another query":  {[2]string{"DELETE", "/v1/domains/" + left.ID + "?reason=a"}, [2]string{"DELETE", "/v1/domains/" + left.ID + "?reason=a&now=true"}},
	} {
		if a := h.keyed(name, c.first[0], c.first[1], "{}"); a.Code >= 300 {
			t.Fatalf("%s: %d %s", name, a.Code, a.Body)
		}
		if a := h.keyed(name, c.other[0], c.other[1], "{}"); a.Code != http.StatusUnprocessableEntity || a.Problem.Field != state.IdempotencyField {
			t.Errorf("%s: %d %s", name, a.Code, a.Body)
		}
	}
	r := httptest.NewRequest("POST", "/v1/tenants", strings.NewReader(`{"id":"two-keys"}`))
	r.Header.Set("Authorization", "Bearer "+h.Tokens["admin"])
	r.Header["Idempotency-Key"] = []string{"a", "b"}
	if a := h.Send(r); a.Code != http.StatusUnprocessableEntity || a.Problem.Field != state.IdempotencyField {
		t.Errorf("two keys: %d %s", a.Code, a.Body)
	}
}

// The reply is lost; the retry gives the same domain.
func TestRetryAfterAnUnknownOutcomeGivesTheSameDomain(t *testing.T) {
	h := newHouse(t)
	const path, body = "/v1/domains", `{"tenant":"acme","domain":"send.customer.example","mode":"delegated","pool":"default"}`
	h.ProposeErr, h.ApplyBeforeErr = cluster.ErrOutcomeUnknown, true
	lost := h.keyed("k", "POST", path, body)
	if lost.Code != 503 || lost.Problem.Code != api.CodeOutcomeUnknown {
		t.Fatalf("%d %s", lost.Code, lost.Body)
	}
	h.ProposeErr, h.ApplyBeforeErr = nil, false
	head, _ := h.State().AuditLog().Head()
	a := h.keyed("k", "POST", path, body)
	domains := h.State().DomainsNamed(servertest.MustName("send.customer.example"))
	if a.Code != 201 || len(domains) != 1 || servertest.Decode[api.Domain](h, a).ID != domains[0].ID.String() {
		t.Errorf("%d domains, %d %s", len(domains), a.Code, a.Body)
	}
	if after, _ := h.State().AuditLog().Head(); after != head {
		t.Error("it happened again")
	}
}

func TestRacingRequestsWithOneKeyMakeOneDomain(t *testing.T) {
	h := newHouse(t)
	var all sync.WaitGroup
	tokens := make([]string, 8)
	for i := range tokens {
		all.Go(func() {
			a := h.keyed("k", "POST", "/v1/domains", `{"tenant":"acme","domain":"send.customer.example","mode":"delegated","pool":"default"}`)
			var d api.Domain
			if err := json.Unmarshal(a.Body.Bytes(), &d); err != nil || a.Code != 201 {
				t.Errorf("%d %s", a.Code, a.Body)
			}
			tokens[i] = d.ID
		})
	}
	all.Wait()
	for _, token := range tokens {
		if token != tokens[0] {
			t.Errorf("two domains: %s and %s", token, tokens[0])
		}
	}
}

func TestRefusedRequestIsDecidedAnewWithItsKey(t *testing.T) {
	h := newHouse(t)
	if a := h.keyed("k", "DELETE", "/v1/pools/both", ""); a.Code != 204 {
		t.Fatalf("%d %s", a.Code, a.Body)
	}
	if a := h.keyed("l", "POST", "/v1/domains", `{"tenant":"acme","domain":"x.customer.example","mode":"delegated","pool":"both"}`); a.Code != 422 {
		t.Fatalf("%d %s", a.Code, a.Body)
	}
	h.MustDo(200, "PATCH", "/v1/pools/both", `{}`)
	if a := h.keyed("l", "POST", "/v1/domains", `{"tenant":"acme","domain":"x.customer.example","mode":"delegated","pool":"both"}`); a.Code != 201 {
		t.Errorf("%d %s", a.Code, a.Body)
	}
}

// A secret is in one reply alone: a repetition does not pretend to have it.
func TestRepeatedTokenIsNamedNotShown(t *testing.T) {
	h := newHouse(t)
	first := servertest.Decode[api.CreatedToken](h, h.keyed("k", "POST", "/v1/tokens", `{"scope":"read"}`))
	again := h.keyed("k", "POST", "/v1/tokens", `{"scope":"read"}`)
	if again.Code != 409 || !strings.Contains(again.Problem.Detail, first.Details.ID) {
		t.Errorf("%d %s", again.Code, again.Body)
	}
	if n := strings.Count(h.MustDo(200, "GET", "/v1/tokens", "").Body.String(), `"read"`); n != 2 {
		t.Errorf("%d tokens with scope read", n)
	}
}

func TestKeyOfAReadIsNobodysBusiness(t *testing.T) {
	h := newHouse(t)
	if a := h.keyed("k", "GET", "/v1/tenants", ""); a.Code != http.StatusOK {
		t.Errorf("%d %s", a.Code, a.Body)
	}
	if a := h.keyed("k", "POST", "/v1/cluster/leader", `{}`); a.Code != http.StatusNotImplemented {
		t.Errorf("%d %s", a.Code, a.Body)
	}
	if a := h.keyed("k", "POST", "/v1/tenants", strings.Repeat(" ", api.MaxBodySize+1)); a.Code != http.StatusRequestEntityTooLarge {
		t.Errorf("%d %s", a.Code, a.Body)
	}
}
