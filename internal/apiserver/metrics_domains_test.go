package apiserver_test

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/internal/apiserver"
	"authd/state"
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
