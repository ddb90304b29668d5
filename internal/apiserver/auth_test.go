package apiserver_test

import (
	"bytes"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/internal/apiserver/nodes"
	"authd/internal/apiserver/servertest"
	"authd/state"
	"authd/state/accounts"
)

func TestInvalidTokensGetIdenticalResponses(t *testing.T) {
	env := newTestEnv(t)
	expired := env.AddToken(accounts.AccessToken{Role: "admin", ExpiresAt: env.ClusterTime + 60, Note: "expired"})
	elsewhere := env.AddToken(accounts.AccessToken{
		Role:           "admin",
		AllowedSubnets: []netip.Prefix{netip.MustParsePrefix("198.51.100.0/24")},
		Note:           "elsewhere",
	})
	revoked := env.AddToken(accounts.AccessToken{Role: "admin", Note: "revoked"})
	good := env.AddToken(accounts.AccessToken{Role: "admin"})
	for token := range env.State().Accounts().Tokens() {
		if token.Note == "revoked" {
			env.MustDo(http.StatusNoContent, "DELETE", "/v1/tokens/"+token.ID, "")
		}
	}
	env.SetTime(env.Now.Add(3600 * 1e9))
	bodies := map[string]bool{}
	for name, header := range map[string]string{
		"a near miss": "Bearer " + good[:len(good)-1] + "_", "a prefix": "Bearer " + good[:len(good)-1],
		"expired":             "Bearer " + expired,
		"used from elsewhere": "Bearer " + elsewhere, "revoked": "Bearer " + revoked,
	} {
		bodies[unauthorizedBody(env, name, header)] = true
	}
	if len(bodies) != 1 {
		t.Errorf("invalid tokens got %d different response bodies, want 1: %v", len(bodies), bodies)
	}
	for name, header := range map[string]string{
		"none":            "",
		"another scheme":  "Basic " + good,
		"only a scheme":   "Bearer",
		"empty":           "Bearer ",
		"the token alone": good,
		"ten kilobytes":   "Bearer " + strings.Repeat("a", 10<<10),
	} {
		body := unauthorizedBody(env, name, header)
		if !strings.Contains(body, "send the header Authorization: Bearer") {
			t.Errorf("%s: body = %s, want a hint about the Authorization header", name, body)
		}
	}
}

// unauthorizedBody sends a request with the given Authorization header, checks that it fails with
// status 401, and returns the response body.
func unauthorizedBody(env *testEnv, name, header string) string {
	env.Helper()
	r := httptest.NewRequest("GET", "/v1/status", nil)
	if header != "" {
		r.Header.Set("Authorization", header)
	}
	resp := env.Send(r)
	if resp.Code != http.StatusUnauthorized || resp.Header().Get("WWW-Authenticate") == "" {
		env.Errorf("%s: GET /v1/status = %d %s, want 401 with WWW-Authenticate", name, resp.Code, resp.Body)
	}
	return resp.Body.String()
}

func TestNodeWithoutStateReturnsUnavailable(t *testing.T) {
	env := newTestEnv(t)
	env.LocalNode.Mutex.Lock()
	env.CurrentState = state.Empty()
	env.LocalNode.Mutex.Unlock()
	resp := env.Send(httptest.NewRequest("GET", "/v1/status", nil))
	if resp.Code != http.StatusServiceUnavailable || resp.Header().Get("Retry-After") == "" ||
		!strings.Contains(resp.Body.String(), "no data yet") {
		t.Errorf("GET /v1/status = %d %s, want 503 \"no data yet\" with Retry-After", resp.Code, resp.Body)
	}
}

func TestTokenIsRestrictedToItsSubnets(t *testing.T) {
	env := newTestEnv(t)
	env.AddToken(accounts.AccessToken{
		Role:           "admin",
		AllowedSubnets: []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24"), netip.MustParsePrefix("2001:db8::/32")},
	})
	for address, want := range map[string]int{
		"192.0.2.7:1000":          200,
		"[::ffff:192.0.2.7]:1000": 200,
		"[2001:db8::7]:1000":      200,
		"192.0.3.7:1000":          401,
		"[2001:db9::7]:1":         401,
		"nonsense":                401,
	} {
		r := httptest.NewRequest("GET", "/v1/status", nil)
		r.RemoteAddr = address
		r.Header.Set("X-Forwarded-For", "192.0.2.7") // must be ignored
		r.Header.Set("Authorization", "bearer "+env.Tokens["admin"])
		if resp := env.Send(r); resp.Code != want {
			t.Errorf("request from %s = %d, want %d", address, resp.Code, want)
		}
	}
}

// A token becomes invalid at exactly the second of its expiry.
func TestTokenIsValidUntilExpiry(t *testing.T) {
	env := newTestEnv(t)
	env.AddToken(accounts.AccessToken{Role: "admin", ExpiresAt: env.ClusterTime + 600})
	for after, want := range map[int64]int{599: 200, 600: 401} {
		env.SetTime(time.Unix(env.ClusterTime+after, 0))
		if resp := env.Do("GET", "/v1/status", ""); resp.Code != want {
			t.Errorf("request after %d s = %d, want %d", after, resp.Code, want)
		}
	}
}

func TestNameClaimedByTwoTenantsIsAmbiguous(t *testing.T) {
	env := newTestEnv(t)
	env.SetDNSVerification(true)
	acmeDomain := env.AddDomain("acme", "send.customer.example", api.ModeDelegated)
	globexDomain := env.AddDomain("globex", "send.customer.example", api.ModeDelegated)
	got := env.Do("GET", "/v1/domains/send.customer.example", "")
	if got.Code != http.StatusConflict || got.Problem.Code != "ambiguous_domain" ||
		len(got.Problem.ConflictingDomainIDs) != 2 {
		t.Errorf("GET by name as admin = %d %s, want 409 ambiguous_domain with 2 conflicts", got.Code, got.Body)
	}
	for _, id := range []string{acmeDomain.ID, globexDomain.ID} {
		env.MustDo(http.StatusOK, "GET", "/v1/domains/"+id, "")
	}
}

// Each login through single sign-on creates a token for twelve hours, which nobody needs to replace.
func TestShortLivedAdminTokenIsNoIssue(t *testing.T) {
	const day = 24 * time.Hour
	for lifetime, want := range map[time.Duration]bool{12 * time.Hour: false, 14 * day: false, 14*day + time.Second: true} {
		env := newTestEnv(t)
		older := slices.Collect(env.State().Accounts().Tokens())
		start := time.Unix(env.ClusterTime, 0)
		env.AddToken(accounts.AccessToken{Role: accounts.RoleAdmin, ExpiresAt: start.Add(lifetime).Unix()})
		for _, token := range older {
			if token.Role == accounts.RoleAdmin {
				env.MustApply(accounts.RevokeAccessToken{ID: token.ID})
			}
		}
		for _, age := range []time.Duration{time.Hour, 60 * day} {
			env.SetTime(start.Add(age))
			status := servertest.Decode[api.Status](env, env.DoAs("staff", "GET", "/v1/status", ""))
			got := slices.ContainsFunc(status.Issues, func(i api.Issue) bool { return i.Kind == api.IssueCredentialExpiring })
			if got != want {
				t.Errorf("only admin token, for %v, at the age of %v: credential_expiring = %t, want %t", lifetime, age, got, want)
			}
		}
	}
}

func TestExpiringTokenIsReportedAsIssue(t *testing.T) {
	env := newTestEnv(t)
	tokenIssues := func() string {
		text := ""
		for _, issue := range servertest.Decode[api.Status](env, env.DoAs("staff", "GET", "/v1/status", "")).Issues {
			if issue.Kind == "credential_expiring" {
				text += issue.Message + " " + issue.Remedy + "\n"
			}
		}
		return text
	}
	if s := tokenIssues(); s != "" {
		t.Errorf("token issues with a token that never expires = %s, want none", s)
	}
	for token := range env.State().Accounts().Tokens() {
		if token.Role == accounts.RoleAdmin && token.ExpiresAt == 0 {
			env.AddToken(accounts.AccessToken{Role: accounts.RoleAdmin, ExpiresAt: env.ClusterTime + 90*86400})
			env.MustDo(http.StatusNoContent, "DELETE", "/v1/tokens/"+token.ID, "")
		}
	}
	for days, want := range map[int]string{
		60: "",
		80: "The last admin token expires on ",
		91: "The last admin token expired on ",
	} {
		env.SetTime(time.Unix(env.ClusterTime, 0).Add(time.Duration(days) * 24 * time.Hour))
		s := tokenIssues()
		if !strings.HasPrefix(s, want) || (s == "") != (want == "") {
			t.Errorf("token issues after %d days = %q, want prefix %q", days, s, want)
		}
		if want != "" && !strings.Contains(s, "api.sock") {
			t.Errorf("token issues after %d days = %q, want a remedy that names api.sock", days, s)
		}
	}
	env.SetTime(time.Unix(env.ClusterTime, 0))
	env.AddToken(accounts.AccessToken{Role: accounts.RoleAdmin})
	day := int64(86400)
	env.AddToken(accounts.AccessToken{
		Role:      accounts.RoleSigner,
		Note:      "mx1",
		CreatedAt: env.ClusterTime,
		ExpiresAt: env.ClusterTime + 90*day,
	})
	env.AddToken(accounts.AccessToken{
		Role:      accounts.RoleBackup,
		Note:      "for a week",
		CreatedAt: env.ClusterTime,
		ExpiresAt: env.ClusterTime + 7*day,
	})
	for days, want := range map[int]string{1: "", 60: "", 80: "(mx1) expires on ", 91: "(mx1) expired on ", 120: ""} {
		env.SetTime(time.Unix(env.ClusterTime+int64(days)*day, 0))
		s := tokenIssues()
		if !strings.Contains(s, want) || (s == "") != (want == "") {
			t.Errorf("issues for a mail server's token after %d days = %q, want %q", days, s, want)
		}
		if strings.Count(s, "\n") > 1 {
			t.Errorf("issues for a mail server's token after %d days = %q, want at most one", days, s)
		}
	}
}

// An attacker who steals the nightly backup job's token gets only sealed keys, and cannot change
// anything.
func TestBackupTokenCanOnlySaveSnapshots(t *testing.T) {
	env := newTestEnv(t)
	before := env.EncodedState()
	if resp := env.DoAs("backup", "GET", "/v1/cluster/backup", ""); resp.Code != http.StatusOK || resp.Body.Len() == 0 {
		t.Errorf("GET snapshot = %d with %d bytes, want 200 with a body", resp.Code, resp.Body.Len())
	}
	if !bytes.Equal(before, env.EncodedState()) {
		t.Error("the backup token changed the state")
	}
}

// Saving a snapshot occupies a CPU core and keeps a whole state in memory, so a stolen backup token
// must not be able to start thousands of saves.
func TestConcurrentSnapshotSavesAreLimited(t *testing.T) {
	env := newTestEnv(t)
	acquired := 0
	for range 100 {
		if env.Handler.SnapshotSlots().TryAcquire("thief", 1) {
			acquired++
		}
	}
	if acquired == 0 || acquired >= nodes.MaxConcurrentSnapshotSaves {
		t.Errorf("one token acquired %d slots, want between 1 and %d", acquired, nodes.MaxConcurrentSnapshotSaves-1)
	}
	if resp := env.Do("GET", "/v1/cluster/backup", ""); resp.Code != http.StatusOK {
		t.Errorf("GET snapshot with another token = %d, want 200", resp.Code)
	}
	if !env.Handler.SnapshotSlots().TryAcquire("a third", 1) {
		t.Error("a finished save did not release its slot")
	}
	env.Handler.SnapshotSlots().TryAcquire("a fourth", 1)
	resp := env.Do("GET", "/v1/cluster/backup", "")
	if resp.Code != http.StatusTooManyRequests || resp.Header().Get("Retry-After") == "" {
		t.Errorf("GET snapshot with all slots in use = %d %s, want 429 with Retry-After", resp.Code, resp.Body)
	}
	if !env.HasMetric(`authd_api_limit_rejections_total{reason="concurrent_backups"} 1`) {
		t.Error("metrics do not count the rejected save")
	}
}

func TestLateRenewalOfShortLivedTokenPages(t *testing.T) {
	env := newTestEnv(t)
	const hour = 3600
	env.AddToken(accounts.AccessToken{Role: accounts.RoleApp, Note: "weekly", ExpiresAt: env.ClusterTime + 168*hour})
	env.AddToken(accounts.AccessToken{Role: accounts.RoleSigner, Note: "export", ExpiresAt: env.ClusterTime + hour})
	for hours, want := range map[int64]int{2: 0, 150: 0, 160: 1, 170: 1} {
		env.SetTime(time.Unix(env.ClusterTime+hours*hour, 0))
		pages := 0
		for _, issue := range servertest.Decode[api.Status](t, env.Do("GET", "/v1/status", "")).Issues {
			if issue.Kind == api.IssueCredentialExpiring && issue.Severity == api.IssueCritical {
				pages++
			}
		}
		if pages != want {
			t.Errorf("after %d hours, %d tokens page, want %d", hours, pages, want)
		}
	}
}
