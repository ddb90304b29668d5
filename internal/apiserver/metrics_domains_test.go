package apiserver_test

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/internal/apiserver/servertest"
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

func TestMetricsTrackBulkRotationProgress(t *testing.T) {
	env := newTestEnv(t)
	env.wantMetrics(`authd_rotation_domains_remaining{kind="emergency",state="running"} 0`)
	for _, name := range []string{"a.example", "b.example", "c.example", "d.example"} {
		env.ConfirmStandbys(env.AddDomain("acme", name, api.ModeCNAME).ID)
	}
	r := servertest.Decode[api.BulkRotation](env, env.MustDo(http.StatusAccepted, "POST", "/v1/rotations",
		`{"scope":{"all":true},"emergency":true,"compromise_scope":"all_keys","old_key_action":"revoke","canary_percentages":[50,100],"reason":"leaked"}`))
	env.wantMetrics(`authd_rotation_domains_remaining{kind="emergency",state="running"} 4`, `authd_rotation_domains_remaining{kind="planned",state="running"} 0`)
	env.AdvanceRotations()
	env.wantMetrics(`authd_rotation_domains_remaining{kind="emergency",state="running"} 2`)
	env.MustDo(http.StatusOK, "PATCH", "/v1/rotations/"+r.ID, `{"state":"paused"}`)
	env.wantMetrics(`authd_rotation_domains_remaining{kind="emergency",state="paused"} 2`, `authd_rotation_domains_remaining{kind="emergency",state="running"} 0`)
	env.wantIssues("soon compromised_keys", "soon rotation_paused "+r.ID)
	env.AdvanceTime(4 * time.Hour)
	env.wantIssues("now emergency_rotation_stalled "+r.ID, "soon compromised_keys")
	env.MustDo(http.StatusOK, "PATCH", "/v1/rotations/"+r.ID, `{"state":"aborted"}`)
	env.wantMetrics(`authd_rotation_domains_remaining{kind="emergency",state="paused"} 0`)
}
