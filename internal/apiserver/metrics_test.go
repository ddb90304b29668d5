package apiserver_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/internal/apiserver"
	"authd/state"
	"authd/state/accounts"
)

// wantMetrics checks that /metrics contains each of the given lines.
func (env *testEnv) wantMetrics(lines ...string) {
	env.Helper()
	text := env.Do("GET", "/metrics", "").Body.String()
	for _, line := range lines {
		if !strings.Contains(text, "\n"+line+"\n") {
			env.Errorf("metrics do not contain the line %s", line)
		}
	}
}

func TestMetricsTrackRotationProgress(t *testing.T) {
	const name = "authd_rotation_domains_remaining"
	env := newTestEnv(t)
	env.AddDomain("acme", "a.example", api.ModeCNAME)
	env.AddDomain("globex", "b.example", api.ModeCNAME)
	env.MustDo(http.StatusAccepted, "POST", "/v1/rotations", `{"all":true}`)
	env.MustDo(http.StatusAccepted, "POST", "/v1/rotations/emergency", `{"tenant":"acme","reason":"leaked"}`)
	env.RunKeyJobs()
	env.wantMetrics(name+`{kind="emergency"} 1`, name+`{kind="planned"} 2`)
	env.AdvanceTime(2 * time.Hour)
	env.RunKeyJobs()
	env.wantMetrics(name+`{kind="emergency"} 0`, name+`{kind="planned"} 0`)
}

func TestMetricsTrackOldestActiveKey(t *testing.T) {
	const name = "authd_oldest_active_key_age_seconds"
	env := newTestEnv(t)
	env.wantMetrics(name + " 0")
	for _, tenant := range []string{"acme", "globex"} {
		env.AddDomain(tenant, tenant+".example", api.ModeCNAME)
		env.RunKeyJobs()
		env.AdvanceTime(time.Hour)
	}
	ageOf := func(domain string) string {
		for _, k := range env.GetDomainAs("admin", domain).Keys {
			if k.Stage == api.KeyActive {
				return fmt.Sprint(name, " ", env.Now.Unix()-k.Since.Unix())
			}
		}
		return "no active key"
	}
	env.wantMetrics(ageOf("acme.example"))
	env.MustDo(http.StatusOK, "PATCH", "/v1/tenants/acme", `{"suspended":true}`)
	env.wantMetrics(ageOf("globex.example"), `authd_api_request_duration_seconds_count{route="GET /metrics"} 2`)
}

// The oldest key is at each position of the scan in turn, for every number of domains per scrape. Until
// a pass ends, the age is that of the pass before, if there was one.
func TestOldestActiveKeyAcrossScrapes(t *testing.T) {
	oldestFirst := []int{2, 0, 4, 1, 3}
	env := newTestEnv(t)
	env.SetDNSVerification(true)
	var domains []api.Domain
	for i := range oldestFirst {
		domains = append(domains, env.AddDomain(fmt.Sprint("t", i), fmt.Sprintf("d%d.example", i), api.ModeCNAME))
	}
	for _, i := range oldestFirst {
		env.ObserveAllRecords(domains[i].Name, domains[i].Tenant)
		env.RunKeyJobs()
		env.AdvanceTime(time.Hour)
	}
	var states []state.State
	var ages []time.Duration // of the oldest key in each state
	for _, i := range oldestFirst {
		list := env.GetDomainAs("admin", domains[i].ID).Keys
		active := list[slices.IndexFunc(list, func(k api.Key) bool { return k.Stage == api.KeyActive })]
		states = append(states, env.State())
		ages = append(ages, env.Now.Sub(time.Unix(active.Since.Unix(), 0)))
		env.MustDo(http.StatusOK, "PATCH", "/v1/tenants/"+domains[i].Tenant, `{"suspended":true}`)
	}
	states = append(states, env.State())
	ages = append(ages, 0)

	for limit := 1; limit <= len(domains); limit++ {
		advance := apiserver.NewOldestKeyScan()
		want, wantOK := time.Duration(0), false
		for pass, st := range states {
			for left := len(domains); left > 0; left -= limit {
				if left <= limit {
					want, wantOK = ages[pass], true
				}
				if got, ok := advance(st, env.Now, limit); got != want || ok != wantOK {
					t.Fatalf("pass %d, %d domains left: advance(%d) = %v, %t; want %v, %t",
						pass, left, limit, got, ok, want, wantOK)
				}
			}
		}
	}
}

// The reason for rejecting a token appears only in the log, because the response must not tell an
// attacker whether the token is valid elsewhere.
func TestRejectedTokensAreCountedAndLogged(t *testing.T) {
	env := newTestEnv(t)
	valid := env.Tokens["signer"]
	expired := env.AddToken(accounts.AccessToken{Role: "staff", ExpiresAt: env.ClusterTime + 60})
	elsewhere := env.AddToken(accounts.AccessToken{
		Role:           "staff",
		AllowedSubnets: []netip.Prefix{netip.MustParsePrefix("198.51.100.0/24")},
	})
	env.SetTime(env.Now.Add(3600 * 1e9))
	for _, token := range []string{"", "authd_unknown", expired, elsewhere, valid} {
		r := httptest.NewRequest("GET", "/v1/status", nil)
		if token != "" {
			r.Header.Set("Authorization", "Bearer "+token)
		}
		if resp := env.Send(r); resp.Code != http.StatusUnauthorized && resp.Code != http.StatusForbidden {
			t.Errorf("GET /v1/status = %d %s, want 401 or 403", resp.Code, resp.Body)
		}
	}
	for reason, n := range map[string]int{
		apiserver.AuthReasonNoToken:   1,
		apiserver.AuthReasonBadToken:  3,
		apiserver.AuthReasonWrongRole: 1,
	} {
		if line := fmt.Sprintf("authd_api_auth_failures_total{reason=%q} %d", reason, n); !env.HasMetric(line) {
			t.Errorf("metrics do not contain %s", line)
		}
	}
	log := env.LogBuffer.String()
	for _, detail := range []string{"unknown token", "the token has expired",
		"not valid from this address", "role signer does not allow"} {
		if strings.Count(log, detail) != 1 || !strings.Contains(log, "from=192.0.2.1") {
			t.Errorf("want exactly one log line with \"%s\" and the source address, got:\n%s", detail, log)
		}
	}
	for _, token := range []string{valid, expired, elsewhere} {
		if strings.Contains(log, token) {
			t.Error("the log contains a token's secret")
		}
	}
}

// An attacker who tries millions of tokens must not be able to flood the log or the metrics.
func TestTokenGuessingDoesNotFloodLogOrMetrics(t *testing.T) {
	env := newTestEnv(t)
	series := strings.Count(env.DoAs("metrics", "GET", "/metrics", "").Body.String(), "\n")
	before := env.LogBuffer.Len()
	for i := range 3000 {
		r := httptest.NewRequest("GET", "/v1/status", nil)
		r.RemoteAddr = fmt.Sprintf("[2001:db8::%x]:1000", i)
		r.Header.Set("Authorization", fmt.Sprintf("Bearer authd_%d", i))
		env.Send(r)
	}
	if lines := strings.Count(env.LogBuffer.String()[before:], "\n"); lines == 0 || lines > 300 {
		t.Errorf("log has %d new lines, want 1 to 300", lines)
	}
	// The first rejection on a route adds a series, regardless of the client.
	if added := strings.Count(env.DoAs("metrics", "GET", "/metrics", "").Body.String(), "\n") - series; added > 40 {
		t.Errorf("metrics have %d new lines, want at most 40", added)
	}
}

func TestCreatedAdminTokensAreCounted(t *testing.T) {
	env := newTestEnv(t)
	if !env.HasMetric("authd_api_admin_tokens_added_total 0") {
		t.Error("the counter is not exported with value 0 at startup, so its first increment would be missed")
	}
	env.MustDo(http.StatusCreated, "POST", "/v1/tokens", `{"role":"signer"}`)
	env.MustDo(http.StatusCreated, "POST", "/v1/tokens", `{"role":"admin"}`)
	if resp := env.DoAs("staff", "POST", "/v1/tokens", `{"role":"admin"}`); resp.Code != http.StatusForbidden {
		t.Errorf("create admin token with role staff = %d, want 403", resp.Code)
	}
	if !env.HasMetric("authd_api_admin_tokens_added_total 1") {
		t.Error("authd_api_admin_tokens_added_total is not 1 after one admin token was created")
	}
}
