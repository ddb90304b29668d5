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
	"authd/internal/apiserver/servertest"
	"authd/state"
	"authd/state/accounts"
)

// doWithIdempotencyKey sends a request as an admin with the given Idempotency-Key header.
func (env *testEnv) doWithIdempotencyKey(key, method, path, body string) servertest.Response {
	env.Helper()
	r := httptest.NewRequest(method, path, strings.NewReader(body))
	r.Header.Set("Content-Type", "application/json")
	r.Header.Set("Authorization", "Bearer "+env.Tokens["admin"])
	r.Header.Set("Idempotency-Key", key)
	return env.Send(r)
}

// Repeating any write must change nothing and return the original response.
func TestRepeatedWriteReplaysResponse(t *testing.T) {
	env := newTestEnv(t)
	d := env.AddDelegatedDomain("acme", "send.customer.example")
	active := env.AddDelegatedDomain("acme", "send.standing.example")
	deleting := env.AddDelegatedDomain("acme", "send.leaving.example")
	env.MustDo(200, "DELETE", "/v1/domains/"+deleting.ID, "")
	env.MustDo(200, "PATCH", "/v1/records/"+d.ID, servertest.RecordPatch("old/A", `{"ttl":300,"values":["192.0.2.1"]}`))
	env.MustDo(200, "PATCH", "/v1/records/p-dns.test",
		servertest.RecordPatch("old/A", `{"ttl":300,"values":["192.0.2.1"]}`))
	env.MustDo(200, "PATCH", "/v1/zones/q-dns.test", `{"contact":"hostmaster@p-dns.test"}`)
	env.MustDo(200, "PATCH", "/v1/pools/empty", `{}`)
	env.MustDo(200, "PATCH", "/v1/nameservers/ns9", `{"addresses":["192.0.2.9"]}`)
	writes := map[string][3]string{
		"a tenant":   {"POST", "/v1/tenants", `{"id":"new"}`},
		"suspending": {"PATCH", "/v1/tenants/globex", `{"suspended":true}`},
		"a domain": {"POST", "/v1/domains",
			`{"tenant":"acme","from":"customer2.example","mode":"cname","pool":"default"}`},
		"a change":   {"PATCH", "/v1/domains/" + d.ID, `{"dmarc_policy":"v=DMARC1; p=none"}`},
		"an end":     {"POST", "/v1/domains/" + active.ID + "/purge?reason=x", ""},
		"a return":   {"POST", "/v1/domains/" + deleting.ID + "/restore", ""},
		"a rotation": {"POST", "/v1/domains/" + d.ID + "/rotate", ""},
		"a record": {"PATCH", "/v1/records/" + d.ID,
			servertest.RecordPatch("new/A", `{"ttl":300,"values":["192.0.2.1"]}`)},
		"no record": {"PATCH", "/v1/records/" + d.ID, servertest.RecordDeletion("old/A")},
		"a zone's record": {"PATCH", "/v1/records/p-dns.test",
			servertest.RecordPatch("new/A", `{"ttl":300,"values":["192.0.2.1"]}`)},
		"no record any more": {"PATCH", "/v1/records/p-dns.test", servertest.RecordDeletion("old/A")},
		"a zone":             {"PATCH", "/v1/zones/r-dns.test", `{"contact":"hostmaster@p-dns.test"}`},
		"no zone":            {"DELETE", "/v1/zones/q-dns.test", ""},
		"a pool":             {"PATCH", "/v1/pools/more", `{}`},
		"no pool":            {"DELETE", "/v1/pools/empty", ""},
		"a server":           {"PATCH", "/v1/nameservers/ns8", `{"addresses":["192.0.2.8"]}`},
		"no server":          {"DELETE", "/v1/nameservers/ns9", ""},
	}
	// The names determine the order. Removals ("no zone") run first, because a new domain ("a
	// domain") would use the zone and prevent its removal.
	for _, name := range slices.Backward(slices.Sorted(maps.Keys(writes))) {
		c := writes[name]
		t.Run(name, func(t *testing.T) {
			env := env.forSubtest(t)
			first := env.doWithIdempotencyKey("key "+name, c[0], c[1], c[2])
			if first.Code >= 300 || first.Header().Get("Idempotent-Replayed") != "" {
				t.Fatalf("first request = %d %s, want success and no Idempotent-Replayed header",
					first.Code, first.Body)
			}
			before := env.EncodedState()
			// Also repeat it with wait=propagated, which does not make it a different request.
			sep := "?"
			if strings.Contains(c[1], "?") {
				sep = "&"
			}
			for _, path := range []string{c[1], c[1] + sep + "wait=propagated"} {
				replay := env.doWithIdempotencyKey("key "+name, c[0], path, c[2])
				if replay.Code != first.Code || replay.Body.String() != first.Body.String() {
					t.Errorf("repetition = %d %s, want %d %s", replay.Code, replay.Body, first.Code, first.Body)
				}
				if replay.Header().Get("Idempotent-Replayed") != "true" {
					t.Errorf("header of the repetition = %v, want Idempotent-Replayed", replay.Header())
				}
			}
			path, _, _ := strings.Cut(c[1], "?")
			other := env.doWithIdempotencyKey("key "+name, c[0], path+"?reason=other", c[2]+" ")
			if other.Code != 422 || other.Problem.Field != "Idempotency-Key" {
				t.Errorf("different request with the same key = %d %s, want 422 for Idempotency-Key",
					other.Code, other.Body)
			}
			if !bytes.Equal(before, env.EncodedState()) {
				t.Error("a repeated request changed the state")
			}
		})
	}
}

func TestIdempotencyKeyIsScopedToToken(t *testing.T) {
	env := newTestEnv(t)
	env.doWithIdempotencyKey("k", "POST", "/v1/tenants", `{"id":"one"}`)
	env.Tokens["admin"] = env.AddToken(accounts.AccessToken{Role: accounts.RoleAdmin})
	resp := env.doWithIdempotencyKey("k", "POST", "/v1/tenants", `{"id":"two"}`)
	if resp.Code != 201 || resp.Header().Get("Idempotent-Replayed") != "" {
		t.Errorf("same key with another token = %d %s, want 201 and no replay", resp.Code, resp.Body)
	}
}

// A key belongs to one request. The same body with a different method, path or query must not be
// treated as already done.
func TestIdempotencyKeyIsBoundToRequest(t *testing.T) {
	env := newTestEnv(t)
	d := env.AddDelegatedDomain("acme", "send.customer.example")
	toDelete := env.AddDelegatedDomain("acme", "send.left.example")
	for name, c := range map[string]struct{ first, other [2]string }{
		"another path": {[2]string{"PATCH", "/v1/tenants/acme"}, [2]string{"PATCH", "/v1/tenants/globex"}},
		"another verb": {[2]string{"POST", "/v1/domains/" + d.ID + "/setup-links"},
			[2]string{"POST", "/v1/domains/" + d.ID + "/rotate"}},
		"another method": {[2]string{"PATCH", "/v1/pools/empty"}, [2]string{"DELETE", "/v1/pools/empty"}},
		"another query": {[2]string{"DELETE", "/v1/domains/" + toDelete.ID + "?reason=a"},
			[2]string{"DELETE", "/v1/domains/" + toDelete.ID + "?reason=b"}},
	} {
		if resp := env.doWithIdempotencyKey(name, c.first[0], c.first[1], "{}"); resp.Code >= 300 {
			t.Fatalf("%s: first request = %d %s, want success", name, resp.Code, resp.Body)
		}
		resp := env.doWithIdempotencyKey(name, c.other[0], c.other[1], "{}")
		if resp.Code != http.StatusUnprocessableEntity || resp.Problem.Field != state.IdempotencyKeyHeader {
			t.Errorf("%s: second request = %d %s, want 422 for Idempotency-Key", name, resp.Code, resp.Body)
		}
	}
	r := httptest.NewRequest("POST", "/v1/tenants", strings.NewReader(`{"id":"two-keys"}`))
	r.Header.Set("Authorization", "Bearer "+env.Tokens["admin"])
	r.Header["Idempotency-Key"] = []string{"a", "b"}
	resp := env.Send(r)
	if resp.Code != http.StatusUnprocessableEntity || resp.Problem.Field != state.IdempotencyKeyHeader {
		t.Errorf("request with two keys = %d %s, want 422 for Idempotency-Key", resp.Code, resp.Body)
	}
}

// The first request commits, but its result is lost. The retry must return the same domain.
func TestRetryAfterUnknownOutcomeReturnsSameDomain(t *testing.T) {
	env := newTestEnv(t)
	const path, body = "/v1/domains", `{"tenant":"acme","from":"send.customer.example","mode":"delegated","pool":"default"}`
	env.ProposeErr = cluster.ErrOutcomeUnknown
	env.ApplyDespiteProposeErr = true
	first := env.doWithIdempotencyKey("k", "POST", path, body)
	if first.Code != 503 || first.Problem.Code != api.CodeOutcomeUnknown {
		t.Fatalf("first request = %d %s, want 503 outcome_unknown", first.Code, first.Body)
	}
	env.ProposeErr, env.ApplyDespiteProposeErr = nil, false
	head, _ := env.State().AuditLog().Head()
	resp := env.doWithIdempotencyKey("k", "POST", path, body)
	domains := env.State().DomainsNamed(servertest.MustName("send.customer.example"))
	if resp.Code != 201 {
		t.Fatalf("retry = %d %s, want 201", resp.Code, resp.Body)
	}
	if len(domains) != 1 {
		t.Fatalf("%d domains exist after the retry, want 1", len(domains))
	}
	if servertest.Decode[api.Domain](env, resp).ID != domains[0].ID.String() {
		t.Errorf("retry = %s, want the ID %s", resp.Body, domains[0].ID)
	}
	if after, _ := env.State().AuditLog().Head(); after != head {
		t.Error("the retry added audit events, want none")
	}
}

func TestConcurrentRequestsWithOneKeyCreateOneDomain(t *testing.T) {
	env := newTestEnv(t)
	var wg sync.WaitGroup
	ids := make([]string, 8)
	for i := range ids {
		wg.Go(func() {
			resp := env.doWithIdempotencyKey("k", "POST", "/v1/domains",
				`{"tenant":"acme","from":"send.customer.example","mode":"delegated","pool":"default"}`)
			var d api.Domain
			if err := json.Unmarshal(resp.Body.Bytes(), &d); err != nil || resp.Code != 201 {
				t.Errorf("POST /v1/domains = %d %s, want 201", resp.Code, resp.Body)
			}
			ids[i] = d.ID
		})
	}
	wg.Wait()
	for _, id := range ids {
		if id != ids[0] {
			t.Errorf("got domain IDs %s and %s, want them equal", id, ids[0])
		}
	}
}

func TestRejectedRequestCanBeRetriedWithSameKey(t *testing.T) {
	env := newTestEnv(t)
	if resp := env.doWithIdempotencyKey("k", "DELETE", "/v1/pools/both", ""); resp.Code != 204 {
		t.Fatalf("DELETE pool = %d %s, want 204", resp.Code, resp.Body)
	}
	resp := env.doWithIdempotencyKey("l", "POST", "/v1/domains",
		`{"tenant":"acme","from":"x.customer.example","mode":"delegated","pool":"both"}`)
	if resp.Code != 422 {
		t.Fatalf("add domain to a missing pool = %d %s, want 422", resp.Code, resp.Body)
	}
	env.MustDo(200, "PATCH", "/v1/pools/both", `{}`)
	if resp := env.doWithIdempotencyKey("l", "POST", "/v1/domains",
		`{"tenant":"acme","from":"x.customer.example","mode":"delegated","pool":"both"}`); resp.Code != 201 {
		t.Errorf("retry after the pool was created = %d %s, want 201", resp.Code, resp.Body)
	}
}

// A token's secret appears in only one response, so a repeated request returns an error that names
// the token.
func TestRepeatedTokenCreationReturnsConflict(t *testing.T) {
	env := newTestEnv(t)
	first := servertest.Decode[api.CreatedToken](env,
		env.doWithIdempotencyKey("k", "POST", "/v1/tokens", `{"role":"staff"}`))
	replay := env.doWithIdempotencyKey("k", "POST", "/v1/tokens", `{"role":"staff"}`)
	if replay.Code != 409 || !strings.Contains(replay.Problem.Detail, first.Details.ID) {
		t.Errorf("repeated POST /v1/tokens = %d %s, want 409 with the token's ID", replay.Code, replay.Body)
	}
	if n := strings.Count(env.MustDo(200, "GET", "/v1/tokens", "").Body.String(), `"staff"`); n != 2 {
		t.Errorf("%d tokens have role staff, want 2", n)
	}
}

func TestIdempotencyKeyOnUnsupportedRequests(t *testing.T) {
	env := newTestEnv(t)
	if resp := env.doWithIdempotencyKey("k", "GET", "/v1/tenants", ""); resp.Code != http.StatusOK {
		t.Errorf("GET with a key = %d %s, want 200", resp.Code, resp.Body)
	}
	resp := env.doWithIdempotencyKey("k", "POST", "/v1/cluster/backup/confirm", `{}`)
	if resp.Code != http.StatusNotImplemented {
		t.Errorf("backup confirmation with a key = %d %s, want 501", resp.Code, resp.Body)
	}
	if resp := env.doWithIdempotencyKey("k", "POST", "/v1/tenants",
		strings.Repeat(" ", api.MaxBodySize+1)); resp.Code != http.StatusRequestEntityTooLarge {
		t.Errorf("oversized body with a key = %d %s, want 413", resp.Code, resp.Body)
	}
}
