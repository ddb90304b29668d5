package apiserver_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"authd/api"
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
