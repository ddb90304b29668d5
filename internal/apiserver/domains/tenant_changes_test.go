package domains_test

import (
	"bytes"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/cluster/state/accounts"
	"authd/internal/apiserver/domains"
	"authd/internal/apiserver/servertest"
)

const (
	maxChangesPerBurst = 100     // changes that a tenant can make in one burst
	bodyBytesPerChange = 4 << 10 // body bytes that count as one more change
)

func TestTenantChangesAreRateLimited(t *testing.T) {
	h := newFixture(t)
	other := h.AddToken(accounts.AccessToken{Scope: "tenant:acme", Note: "another"})
	domainID := h.AddDelegatedDomain("acme", "send.customer.example").ID
	put := func(scope string, size int) servertest.Response {
		h.Helper()
		return h.DoAs(scope, "PATCH", "/v1/domains/"+domainID+"/records", servertest.RecordPatch("www/TXT", `{"ttl":300,"values":["x"]}`)+strings.Repeat(" ", size))
	}
	accepted := 0
	for ; accepted < 1000; accepted++ {
		if a := put("tenant:acme", 10); a.Code != http.StatusOK {
			break
		}
	}
	if accepted != maxChangesPerBurst {
		t.Errorf("accepted %d changes in a burst, want %d", accepted, maxChangesPerBurst)
	}
	before, numIDs := h.EncodedState(), h.NumGeneratedIDs
	a := h.DoAs("tenant:acme", "POST", "/v1/domains", `{"tenant":"acme","domain":"send.customer2.example","mode":"cname"}`)
	if a.Code != http.StatusTooManyRequests || a.Problem.Code != "rate_limited" || !strings.Contains(a.Problem.Detail, `"acme"`) || !strings.Contains(a.Problem.Detail, "this attempt changed nothing") {
		t.Errorf("change over the limit = %d %s, want 429 rate_limited naming the tenant", a.Code, a.Body)
	}
	if h.NumGeneratedIDs != numIDs || !bytes.Equal(before, h.EncodedState()) {
		t.Error("the rejected request generated an ID or changed the state")
	}
	h.TokensByScope["tenant:acme"] = other
	if a := put("tenant:acme", 10); a.Code != http.StatusTooManyRequests {
		t.Errorf("change with another token of the tenant = %d, want 429", a.Code)
	}
	if a := h.DoAs("tenant:acme", "GET", "/v1/domains/"+domainID, ""); a.Code != http.StatusOK {
		t.Errorf("read over the change limit = %d, want 200", a.Code)
	}
	for _, scope := range []string{"admin", "tenant:globex"} {
		if a := h.DoAs(scope, "POST", "/v1/domains", `{"tenant":"globex","domain":"send.`+scope[:5]+`.example","mode":"cname"}`); a.Code != http.StatusCreated && a.Code != http.StatusUnprocessableEntity {
			t.Errorf("change as %s = %d %s, want 201 or 422", scope, a.Code, a.Body)
		}
	}
	if !strings.Contains(h.Do("GET", "/metrics", "").Body.String(), `authd_api_limit_rejections_total{reason="tenant_changes"} 3`) {
		t.Error("metrics do not count 3 rejected changes")
	}
	seconds, err := strconv.Atoi(a.Header().Get("Retry-After"))
	if err != nil || seconds < 1 {
		t.Fatalf("Retry-After = %q, want a positive number", a.Header().Get("Retry-After"))
	}
	h.SetTime(h.Now.Add(time.Duration(seconds) * time.Second))
	if a := put("tenant:acme", 60_000); a.Code != http.StatusOK {
		// The large body counts as several changes.
		t.Errorf("change after Retry-After = %d %s, want 200", a.Code, a.Body)
	}
	accepted = 0
	for put("tenant:acme", 10).Code == http.StatusOK {
		accepted++
	}
	if accepted > maxChangesPerBurst/5-60_000/bodyBytesPerChange {
		t.Errorf("accepted %d more changes after a large one, want at most %d", accepted, maxChangesPerBurst/5-60_000/bodyBytesPerChange)
	}
}

// Some clients and proxies send chunked bodies without a Content-Length. Those are charged by their
// actual length.
func TestChunkedBodyIsChargedByLength(t *testing.T) {
	h := newFixture(t)
	path := "/v1/domains/" + h.AddDelegatedDomain("acme", "send.customer.example").ID + "/records"
	countAccepted := func(size int) (n int) {
		h.SetTime(h.Now.Add(time.Minute))
		for ; n < 1000; n++ {
			r := servertest.NewRequest("PATCH", path, servertest.RecordPatch("www/TXT", `{"ttl":300,"values":["x"]}`)+strings.Repeat(" ", size))
			r.ContentLength = -1
			r.Header.Set("Content-Type", "application/json")
			r.Header.Set("Authorization", "Bearer "+h.TokensByScope["tenant:acme"])
			if a := h.Send(r); a.Code != http.StatusOK {
				break
			}
		}
		return n
	}
	if n := countAccepted(0); n != maxChangesPerBurst {
		t.Errorf("accepted %d short requests in a burst, want %d", n, maxChangesPerBurst)
	}
	if n := countAccepted(9 * bodyBytesPerChange); n != maxChangesPerBurst/10 {
		t.Errorf("accepted %d requests that count as ten changes each, want %d", n, maxChangesPerBurst/10)
	}
}

func TestOnlyAdminSetsTenantChangeLimit(t *testing.T) {
	h := newFixture(t)
	if s := servertest.Decode[api.Tenant](h, h.MustDo(http.StatusOK, "GET", "/v1/tenants/acme", "")); s.MaxChangesPerHour != 360 {
		t.Errorf("tenant = %+v, want the default of 360 changes", s)
	}
	if s := servertest.Decode[api.Tenant](h, h.MustDo(http.StatusOK, "PATCH", "/v1/tenants/acme", `{"max_changes_per_hour":36000}`)); s.MaxChangesPerHour != 36000 {
		t.Errorf("patched tenant = %+v, want 36000 changes", s)
	}
	if s := servertest.Decode[api.Tenant](h, h.MustDo(http.StatusCreated, "POST", "/v1/tenants", `{"id":"new","max_changes_per_hour":7}`)); s.MaxChangesPerHour != 7 {
		t.Errorf("new tenant = %+v, want 7 changes", s)
	}
	for _, bad := range []string{"-1", "3600001", `"many"`, "1.5"} {
		h.MustDo(http.StatusUnprocessableEntity, "PATCH", "/v1/tenants/acme", `{"max_changes_per_hour":`+bad+`}`)
	}
	if a := h.DoAs("tenant:acme", "PATCH", "/v1/tenants/acme", `{"max_changes_per_hour":0}`); a.Code != http.StatusForbidden {
		t.Errorf("tenant setting its own limit = %d, want 403", a.Code)
	}
}

// A bulk rotation is one request, but generates a key for each domain. In an emergency, those keys
// take precedence over other tenants'.
func TestBulkRotationIsChargedPerDomain(t *testing.T) {
	h := newFixture(t)
	for i := range 2 * domains.RotatedDomainsPerChange {
		h.AddDomain("acme", fmt.Sprintf("c%d.example", i), api.ModeCNAME)
	}
	h.MustDo(http.StatusOK, "PATCH", "/v1/tenants/acme", `{"max_changes_per_hour":1}`) // per hour, so the tenant has accumulated three
	rotate := func(scope string) servertest.Response {
		return h.DoAs(scope, "POST", "/v1/rotations", `{"scope":{"tenant":"acme"},"emergency":true,"reason":"leaked"}`)
	}
	for range 2 {
		if a := rotate("tenant:acme"); a.Code != http.StatusAccepted {
			t.Errorf("rotation within the limit = %d %s, want 202", a.Code, a.Body)
		}
	}
	if a := rotate("tenant:acme"); a.Code != http.StatusTooManyRequests || !strings.Contains(a.Problem.Detail, "nothing was rotated") || a.Header().Get("Retry-After") == "" {
		t.Errorf("rotation over the limit = %d %s, want 429 with Retry-After", a.Code, a.Body)
	}
	if a := rotate("admin"); a.Code != http.StatusAccepted {
		t.Errorf("rotation by an admin = %d %s, want 202", a.Code, a.Body)
	}
}
