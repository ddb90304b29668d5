package apiserver_test

import (
	"bytes"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/internal/apiserver/nodes"
	"authd/internal/apiserver/servertest"
)

func TestWrongExpiredAndForeignTokensGetTheSameAnswer(t *testing.T) {
	h := newHouse(t)
	expired := h.AddToken(accounts.AccessToken{Scope: "admin", ExpiresAt: h.ClusterTime + 60, Note: "expired"})
	elsewhere := h.AddToken(accounts.AccessToken{Scope: "admin", Subnets: []netip.Prefix{netip.MustParsePrefix("198.51.100.0/24")}, Note: "elsewhere"})
	revoked := h.AddToken(accounts.AccessToken{Scope: "admin", Note: "revoked"})
	good := h.AddToken(accounts.AccessToken{Scope: "admin"})
	for token := range h.State().Accounts().Tokens() {
		if token.Note == "revoked" {
			h.MustDo(http.StatusNoContent, "DELETE", "/v1/tokens/"+token.ID, "")
		}
	}
	h.SetTime(h.Now.Add(3600 * 1e9))
	bodies := map[string]bool{}
	for name, header := range map[string]string{
		"a near miss": "Bearer " + good[:len(good)-1] + "_", "a prefix": "Bearer " + good[:len(good)-1],
		"expired":             "Bearer " + expired,
		"used from elsewhere": "Bearer " + elsewhere, "revoked": "Bearer " + revoked,
	} {
		bodies[refusedHeader(h, name, header)] = true
	}
	if len(bodies) != 1 {
		t.Errorf("%d different bodies: %v", len(bodies), bodies)
	}
	for name, header := range map[string]string{
		"none": "", "another scheme": "Basic " + good, "only a scheme": "Bearer", "empty": "Bearer ", "the token alone": good,
		"ten kilobytes": "Bearer " + strings.Repeat("a", 10<<10),
	} {
		if said := refusedHeader(h, name, header); !strings.Contains(said, "send the header Authorization: Bearer") {
			t.Errorf("%s: %s", name, said)
		}
	}
}

// refusedHeader is the reply to a request with an Authorization header that lets nobody in.
func refusedHeader(h *house, name, header string) string {
	h.Helper()
	r := httptest.NewRequest("GET", "/v1/cluster", nil)
	if header != "" {
		r.Header.Set("Authorization", header)
	}
	a := h.Send(r)
	if a.Code != http.StatusUnauthorized || a.Header().Get("WWW-Authenticate") == "" {
		h.Errorf("%s: %d %s", name, a.Code, a.Body)
	}
	return a.Body.String()
}

func TestNodeWithoutStateSaysSoAndNotThatTheTokenIsWrong(t *testing.T) {
	h := newHouse(t)
	h.Replica.Mutex.Lock()
	h.CurrentState = state.Empty()
	h.Replica.Mutex.Unlock()
	a := h.Send(httptest.NewRequest("GET", "/v1/cluster", nil))
	if a.Code != http.StatusServiceUnavailable || a.Header().Get("Retry-After") == "" || !strings.Contains(a.Body.String(), "no state yet") {
		t.Errorf("%d %s", a.Code, a.Body)
	}
}

func TestTokenCountsWhereItMayBeUsed(t *testing.T) {
	h := newHouse(t)
	h.AddToken(accounts.AccessToken{Scope: "admin", Subnets: []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24"), netip.MustParsePrefix("2001:db8::/32")}})
	for address, want := range map[string]int{
		"192.0.2.7:1000": 200, "[::ffff:192.0.2.7]:1000": 200, "[2001:db8::7]:1000": 200, "192.0.3.7:1000": 401, "[2001:db9::7]:1": 401, "nonsense": 401,
	} {
		r := httptest.NewRequest("GET", "/v1/cluster", nil)
		r.RemoteAddr = address
		r.Header.Set("X-Forwarded-For", "192.0.2.7") // which counts for nothing
		r.Header.Set("Authorization", "bearer "+h.Tokens["admin"])
		if a := h.Send(r); a.Code != want {
			t.Errorf("from %s: %d, not %d", address, a.Code, want)
		}
	}
}

// A token ends at its second.
func TestTokenIsGoodUntilItExpires(t *testing.T) {
	h := newHouse(t)
	h.AddToken(accounts.AccessToken{Scope: "admin", ExpiresAt: h.ClusterTime + 600})
	for after, want := range map[int64]int{599: 200, 600: 401} {
		h.SetTime(time.Unix(h.ClusterTime+after, 0))
		if a := h.Do("GET", "/v1/cluster", ""); a.Code != want {
			t.Errorf("%d s on: %d, not %d", after, a.Code, want)
		}
	}
}

// The matrix of scopes: what the calls come to.
func TestScopesAllowWhatTheyAreFor(t *testing.T) {
	h := newHouse(t)
	d := h.AddDelegatedDomain("acme", "send.customer.example")
	for _, c := range []struct {
		method, path, body          string
		read, signer, acme, foreign int
	}{
		{"GET", "/v1/tenants", "", 200, 403, 200, 200},
		{"GET", "/v1/tenants/acme", "", 200, 403, 200, 404},
		{"POST", "/v1/tenants", `{"id":"x"}`, 403, 403, 403, 403},
		{"PATCH", "/v1/tenants/acme", `{"suspended":true}`, 403, 403, 403, 403},
		{"POST", "/v1/domains", `{"tenant":"acme","domain":"send.customer.example","mode":"delegated"}`, 403, 403, 200, 403},
		{"GET", "/v1/domains", "", 200, 403, 200, 200},
		{"GET", "/v1/domains/" + d.ID, "", 200, 403, 200, 404},
		{"GET", "/v1/domains/send.customer.example", "", 200, 403, 200, 404},
		{"GET", "/v1/domains/" + d.ID + "/records?served=true", "", 200, 403, 200, 404},
		{"PATCH", "/v1/domains/" + d.ID, `{}`, 403, 403, 200, 404},
		{"PATCH", "/v1/domains/" + d.ID, `{"tenant":"globex"}`, 403, 403, 403, 404},
		{"POST", "/v1/domains/" + d.ID + "/verify", "", 403, 403, 200, 404},
		{"POST", "/v1/domains/" + d.ID + "/restore", "", 403, 403, 200, 404},
		{"POST", "/v1/domains/" + d.ID + "/rotate", `{"from":"nope"}`, 403, 403, 422, 404},
		{"DELETE", "/v1/domains/" + d.ID + "?now=true&reason=x", "", 403, 403, 403, 404},
		{"PUT", "/v1/domains/" + d.ID + "/records/x/A", `{"ttl":300,"values":["192.0.2.1"]}`, 403, 403, 200, 404},
		{"PUT", "/v1/domains/" + d.ID + "/records/sub/NS", `{"ttl":300,"values":["ns.example.test."]}`, 403, 403, 403, 404},
		{"POST", "/v1/domains/" + d.ID + "/keys/nope/revoke", `{"reason":"x","force":true}`, 403, 403, 403, 404},
		{"GET", "/v1/dkim/send.customer.example", "", 403, 200, 200, 404},
		{"GET", "/v1/pools", "", 200, 403, 403, 403},
		{"PATCH", "/v1/pools/default", `{}`, 403, 403, 403, 403},
		{"GET", "/v1/zones", "", 200, 403, 403, 403},
		{"PUT", "/v1/zones/q-dns.test", `{}`, 403, 403, 403, 403},
		{"GET", "/v1/servers", "", 200, 403, 403, 403},
		{"GET", "/v1/tokens", "", 403, 403, 403, 403},
		{"POST", "/v1/tokens", `{"scope":"admin"}`, 403, 403, 403, 403},
		{"GET", "/v1/cluster", "", 200, 403, 403, 403},
		{"GET", "/v1/cluster/snapshot", "", 403, 403, 403, 403},
		{"POST", "/v1/cluster/snapshot", "", 403, 403, 403, 403},
		{"POST", "/v1/cluster/snapshot/saved", "", 403, 403, 403, 403},
		{"POST", "/v1/cluster/leader", `{}`, 403, 403, 403, 403},
		{"POST", "/v1/import", `{"items":[]}`, 403, 403, 403, 403},
		{"GET", "/v1/audit", "", 403, 403, 200, 200},
		{"GET", "/v1/domains/" + d.ID + "/grants", "", 200, 403, 200, 404},
		{"GET", "/v1/domains/" + d.ID + "/timeline", "", 200, 403, 200, 404},
	} {
		for scope, want := range map[string]int{"read": c.read, "signer": c.signer, "tenant:acme": c.acme, "tenant:globex": c.foreign} {
			if a := h.As(scope, c.method, c.path, c.body); a.Code != want {
				t.Errorf("%s as %s %s: %d, not %d: %s", scope, c.method, c.path, a.Code, want, a.Body)
			}
		}
	}
}

// An admin-only choice inside an allowed call is 403 as well.
func TestTenantCannotOverrideOrBind(t *testing.T) {
	h := newHouse(t)
	for field, body := range map[string]string{
		"override": `{"tenant":"acme","domain":"customer.example","mode":"delegated","override":true}`,
		"targets":  `{"domain":"customer.example","mode":"cname","targets":{"bounce":"b.p-dns.test"}}`,
	} {
		if a := h.As("tenant:acme", "POST", "/v1/domains", body); a.Code != http.StatusForbidden || a.Problem.Field != field {
			t.Errorf("%s: %d %s", field, a.Code, a.Body)
		}
	}
}

func TestTenantSeesOnlyItsOwnInLists(t *testing.T) {
	h := newHouse(t)
	mine := h.AddDomain("acme", "send.customer.example", "delegated")
	h.AddDomain("globex", "send.customer2.example", "delegated")
	domains := servertest.Decode[api.DomainList](h, h.As("tenant:acme", "GET", "/v1/domains", ""))
	if len(domains.Items) != 1 || domains.Items[0].ID != mine.ID {
		t.Errorf("domains: %+v", domains.Items)
	}
	if other := servertest.Decode[api.DomainList](h, h.As("tenant:acme", "GET", "/v1/domains?tenant=globex", "")); len(other.Items) != 0 {
		t.Errorf("another tenant's domains: %+v", other.Items)
	}
	tenants := servertest.Decode[api.TenantList](h, h.As("tenant:acme", "GET", "/v1/tenants", ""))
	if len(tenants.Items) != 1 || tenants.Items[0].ID != "acme" {
		t.Errorf("tenants: %+v", tenants.Items)
	}
}

// A tenant is not told that another tenant domains the same name.
func TestNameIsAmbiguousOnlyForThoseWhoSeeBothDomains(t *testing.T) {
	h := newHouse(t)
	h.SetVerification(true)
	a := h.AddDomain("acme", "send.customer.example", "delegated")
	b := h.AddDomain("globex", "send.customer.example", "delegated")
	got := h.Do("GET", "/v1/domains/send.customer.example", "")
	if got.Code != http.StatusConflict || got.Problem.Code != "ambiguous" || len(got.Problem.Conflicts) != 2 {
		t.Errorf("admin: %d %s", got.Code, got.Body)
	}
	for _, token := range []string{a.ID, b.ID} {
		h.MustDo(http.StatusOK, "GET", "/v1/domains/"+token, "")
	}
	if own := servertest.Decode[api.Domain](h, h.As("tenant:globex", "GET", "/v1/domains/send.customer.example", "")); own.ID != b.ID {
		t.Errorf("globex sees %s, not %s", own.ID, b.ID)
	}
}

func TestTheListSaysThatTokensExpire(t *testing.T) {
	h := newHouse(t)
	said := func() string {
		text := ""
		for _, w := range servertest.Decode[api.IssueList](h, h.As("read", "GET", "/v1/wrong", "")).Items {
			if w.Code == "token" {
				text += w.Message + " " + w.Remedy + "\n"
			}
		}
		return text
	}
	if s := said(); s != "" {
		t.Errorf("with a token that never expires: %s", s)
	}
	for token := range h.State().Accounts().Tokens() {
		if token.Scope == accounts.ScopeAdmin && token.ExpiresAt == 0 {
			h.AddToken(accounts.AccessToken{Scope: accounts.ScopeAdmin, ExpiresAt: h.ClusterTime + 90*86400})
			h.MustDo(http.StatusNoContent, "DELETE", "/v1/tokens/"+token.ID, "")
		}
	}
	for days, want := range map[int]string{60: "", 80: "The last admin token expires on ", 91: "The last admin token expired on "} {
		h.SetTime(time.Unix(h.ClusterTime, 0).Add(time.Duration(days) * 24 * time.Hour))
		if s := said(); !strings.HasPrefix(s, want) || want == "" && s != "" || want != "" && !strings.Contains(s, "api.sock") {
			t.Errorf("after %d days: %q, want %q…", days, s, want)
		}
	}
	h.SetTime(time.Unix(h.ClusterTime, 0))
	h.AddToken(accounts.AccessToken{Scope: accounts.ScopeAdmin})
	day := int64(86400)
	h.AddToken(accounts.AccessToken{Scope: accounts.ScopeSigner, Note: "mx1", CreatedAt: h.ClusterTime, ExpiresAt: h.ClusterTime + 90*day})
	h.AddToken(accounts.AccessToken{Scope: accounts.ScopeSigner, Note: "mx2", CreatedAt: h.ClusterTime, ExpiresAt: h.ClusterTime + 90*day})
	h.AddToken(accounts.AccessToken{Scope: accounts.ScopeSigner, Note: "mx2", CreatedAt: h.ClusterTime, ExpiresAt: h.ClusterTime + 180*day}) // the next one
	h.AddToken(accounts.AccessToken{Scope: accounts.ScopeBackup, Note: "for a week", CreatedAt: h.ClusterTime, ExpiresAt: h.ClusterTime + 7*day})
	h.AddToken(accounts.AccessToken{Scope: "tenant:acme", Note: "of a customer", CreatedAt: h.ClusterTime, ExpiresAt: h.ClusterTime + 90*day})
	for days, want := range map[int]string{1: "", 60: "", 80: "(mx1) expires on ", 91: "(mx1) expired on ", 120: ""} {
		h.SetTime(time.Unix(h.ClusterTime+int64(days)*day, 0))
		if s := said(); !strings.Contains(s, want) || want == "" && s != "" || strings.Count(s, "\n") > 1 {
			t.Errorf("a mail server's token after %d days: %q, want …%q…", days, s, want)
		}
	}
}

// Who steals the token of the nightly job gets sealed keys, and cannot change a thing.
func TestBackupTokenSavesSnapshotsAndNothingElse(t *testing.T) {
	h := newHouse(t)
	before := h.Snapshot()
	if a := h.As("backup", "GET", "/v1/cluster/snapshot", ""); a.Code != http.StatusOK || a.Body.Len() == 0 {
		t.Errorf("saving: %d, %d bytes", a.Code, a.Body.Len())
	}
	for pattern, c := range everyCall() {
		if c.scopes == "anyone" || strings.Contains(c.scopes, "backup") {
			continue
		}
		method, path, _ := strings.Cut(pattern, " ")
		if a := h.As("backup", method, path, c.body); a.Code != http.StatusForbidden {
			t.Errorf("%s: %d", pattern, a.Code)
		}
	}
	if !bytes.Equal(before, h.Snapshot()) {
		t.Error("something was changed")
	}
}

// Each snapshot that is saved costs a core and holds a whole state: a thief of the backup's
// token must not have thousands of them written.
func TestFewSnapshotsAreSavedAtOnce(t *testing.T) {
	h := newHouse(t)
	saving := 0
	for range 100 {
		if h.Handler.Saves().TryAcquire("thief", 1) {
			saving++
		}
	}
	if saving == 0 || saving >= nodes.MaxConcurrentSaves {
		t.Errorf("one token has %d saved at once", saving)
	}
	if a := h.Do("GET", "/v1/cluster/snapshot", ""); a.Code != http.StatusOK {
		t.Errorf("and another has no place: %d", a.Code)
	}
	if !h.Handler.Saves().TryAcquire("a third", 1) {
		t.Error("what ended leaves no place")
	}
	h.Handler.Saves().TryAcquire("a fourth", 1)
	if a := h.Do("GET", "/v1/cluster/snapshot", ""); a.Code != http.StatusTooManyRequests || a.Header().Get("Retry-After") == "" {
		t.Errorf("with all places taken: %d %s", a.Code, a.Body)
	}
	if !h.HasMetric(`authd_api_refused_total{reason="snapshots"} 1`) {
		t.Error("it is not counted")
	}
}
