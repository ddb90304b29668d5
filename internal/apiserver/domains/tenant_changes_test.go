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
	atOnce    = 100     // changes that a tenant can make in a moment
	sizeOfOne = 4 << 10 // of the body of one
)

func TestATenantsOwnTokensAreToldToWait(t *testing.T) {
	h := newHouse(t)
	other := h.AddToken(accounts.AccessToken{Scope: "tenant:acme", Note: "another"})
	token := h.AddDelegatedDomain("acme", "send.customer.example").ID
	put := func(scope string, size int) servertest.Response {
		h.Helper()
		return h.As(scope, "PUT", "/v1/domains/"+token+"/records/www/TXT", `{"ttl":300,"values":["x"]}`+strings.Repeat(" ", size))
	}
	made := 0
	for ; made < 1000; made++ {
		if a := put("tenant:acme", 10); a.Code != http.StatusOK {
			break
		}
	}
	if made != atOnce {
		t.Errorf("%d changes at once", made)
	}
	before, drawn := h.Snapshot(), h.NumIDs
	a := h.As("tenant:acme", "POST", "/v1/domains", `{"tenant":"acme","domain":"send.customer2.example","mode":"cname"}`)
	if a.Code != http.StatusTooManyRequests || a.Problem.Code != "too_many" || !strings.Contains(a.Problem.Detail, `"acme"`) || !strings.Contains(a.Problem.Detail, "this attempt changed nothing") {
		t.Errorf("%d %s", a.Code, a.Body)
	}
	if h.NumIDs != drawn || !bytes.Equal(before, h.Snapshot()) {
		t.Error("the refused request made a key, or changed something")
	}
	h.Tokens["tenant:acme"] = other
	if a := put("tenant:acme", 10); a.Code != http.StatusTooManyRequests {
		t.Errorf("with another token of the tenant: %d", a.Code)
	}
	if a := h.As("tenant:acme", "GET", "/v1/domains/"+token, ""); a.Code != http.StatusOK {
		t.Errorf("reading: %d", a.Code)
	}
	for _, scope := range []string{"admin", "tenant:globex"} {
		if a := h.As(scope, "POST", "/v1/domains", `{"tenant":"globex","domain":"send.`+scope[:5]+`.example","mode":"cname"}`); a.Code != http.StatusCreated && a.Code != http.StatusUnprocessableEntity {
			t.Errorf("%s: %d %s", scope, a.Code, a.Body)
		}
	}
	if !strings.Contains(h.Do("GET", "/metrics", "").Body.String(), `authd_api_refused_total{reason="changes"} 3`) {
		t.Error("the metrics do not count it")
	}
	seconds, err := strconv.Atoi(a.Header().Get("Retry-After"))
	if err != nil || seconds < 1 {
		t.Fatalf("Retry-After: %q", a.Header().Get("Retry-After"))
	}
	h.SetTime(h.Now.Add(time.Duration(seconds) * time.Second))
	if a := put("tenant:acme", 60_000); a.Code != http.StatusOK { // counts for several
		t.Errorf("after Retry-After: %d %s", a.Code, a.Body)
	}
	made = 0
	for put("tenant:acme", 10).Code == http.StatusOK {
		made++
	}
	if made > atOnce/5-60_000/sizeOfOne {
		t.Errorf("%d more beside a large one", made)
	}
}

// Some clients and proxies send bodies in chunks and do not say how long they are. What
// counts is how long they were.
func TestABodyInChunksCountsForItsLength(t *testing.T) {
	h := newHouse(t)
	path := "/v1/domains/" + h.AddDelegatedDomain("acme", "send.customer.example").ID + "/records/www/TXT"
	made := func(size int) (n int) {
		h.SetTime(h.Now.Add(time.Minute))
		for ; n < 1000; n++ {
			r := servertest.NewRequest("PUT", path, `{"ttl":300,"values":["x"]}`+strings.Repeat(" ", size))
			r.ContentLength = -1
			r.Header.Set("Content-Type", "application/json")
			r.Header.Set("Authorization", "Bearer "+h.Tokens["tenant:acme"])
			if a := h.Send(r); a.Code != http.StatusOK {
				break
			}
		}
		return n
	}
	if n := made(0); n != atOnce {
		t.Errorf("%d short ones at once", n)
	}
	if n := made(9 * sizeOfOne); n != atOnce/10 {
		t.Errorf("%d that count for ten each", n)
	}
}

func TestAnAdminSetsHowManyChangesATenantMakes(t *testing.T) {
	h := newHouse(t)
	if s := servertest.Decode[api.Tenant](h, h.MustDo(http.StatusOK, "GET", "/v1/tenants/acme", "")); s.MaxChanges != 360 {
		t.Errorf("%+v", s)
	}
	if s := servertest.Decode[api.Tenant](h, h.MustDo(http.StatusOK, "PATCH", "/v1/tenants/acme", `{"max_changes":36000}`)); s.MaxChanges != 36000 {
		t.Errorf("%+v", s)
	}
	if s := servertest.Decode[api.Tenant](h, h.MustDo(http.StatusCreated, "POST", "/v1/tenants", `{"id":"new","max_changes":7}`)); s.MaxChanges != 7 {
		t.Errorf("%+v", s)
	}
	for _, bad := range []string{"-1", "3600001", `"many"`, "1.5"} {
		h.MustDo(http.StatusUnprocessableEntity, "PATCH", "/v1/tenants/acme", `{"max_changes":`+bad+`}`)
	}
	if a := h.As("tenant:acme", "PATCH", "/v1/tenants/acme", `{"max_changes":0}`); a.Code != http.StatusForbidden {
		t.Errorf("a tenant sets its own: %d", a.Code)
	}
}

// A rotation is one request, and makes a key for each domain. In an emergency, these keys go before others'.
func TestRotationsCountByTheirDomains(t *testing.T) {
	h := newHouse(t)
	for i := range 2 * domains.DomainsForChange {
		h.AddDomain("acme", fmt.Sprintf("c%d.example", i), "cname")
	}
	h.MustDo(http.StatusOK, "PATCH", "/v1/tenants/acme", `{"max_changes":1}`) // an hour, so it has saved three
	rotate := func(scope string) servertest.Response {
		return h.As(scope, "POST", "/v1/rotations", `{"scope":{"tenant":"acme"},"emergency":true,"reason":"leaked"}`)
	}
	for range 2 {
		if a := rotate("tenant:acme"); a.Code != http.StatusAccepted {
			t.Errorf("%d %s", a.Code, a.Body)
		}
	}
	if a := rotate("tenant:acme"); a.Code != http.StatusTooManyRequests || !strings.Contains(a.Problem.Detail, "nothing was rotated") || a.Header().Get("Retry-After") == "" {
		t.Errorf("%d %s", a.Code, a.Body)
	}
	if a := rotate("admin"); a.Code != http.StatusAccepted {
		t.Errorf("the operator: %d %s", a.Code, a.Body)
	}
}
