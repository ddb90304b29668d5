package apiserver_test

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/internal/apiserver/servertest"
)

// scraped checks lines of the metrics.
func (h *house) scraped(lines ...string) {
	h.Helper()
	text := h.Do("GET", "/metrics", "").Body.String()
	for _, line := range lines {
		if !strings.Contains(text, "\n"+line+"\n") {
			h.Errorf("no line %s in the metrics", line)
		}
	}
}

func TestRotationsAreSeenInTheMetricsFromBeginToEnd(t *testing.T) {
	h := newHouse(t)
	h.scraped(`authd_rotation_domains_left{kind="emergency",state="running"} 0`)
	for _, name := range []string{"a.example", "b.example", "c.example", "d.example"} {
		h.ConfirmStandbys(h.AddDomain("acme", name, "cname").ID)
	}
	r := servertest.Decode[api.BulkRotation](h, h.MustDo(http.StatusAccepted, "POST", "/v1/rotations",
		`{"scope":{"all":true},"emergency":true,"compromised":"store","old":"revoke","canary":[50,100],"reason":"leaked"}`))
	h.scraped(`authd_rotation_domains_left{kind="emergency",state="running"} 4`, `authd_rotation_domains_left{kind="planned",state="running"} 0`)
	h.AdvanceRotations()
	h.scraped(`authd_rotation_domains_left{kind="emergency",state="running"} 2`)
	h.MustDo(http.StatusOK, "PATCH", "/v1/rotations/"+r.ID, `{"state":"paused"}`)
	h.scraped(`authd_rotation_domains_left{kind="emergency",state="paused"} 2`, `authd_rotation_domains_left{kind="emergency",state="running"} 0`)
	h.has("soon compromised_keys", "soon rotation_paused "+r.ID)
	h.AdvanceTime(4 * time.Hour)
	h.has("now emergency_waits "+r.ID, "soon compromised_keys")
	h.MustDo(http.StatusOK, "PATCH", "/v1/rotations/"+r.ID, `{"state":"aborted"}`)
	h.scraped(`authd_rotation_domains_left{kind="emergency",state="paused"} 0`)
}

// Anybody can have an account, and pause an emergency for ever.
func TestRotationsOfTenantsCallNobodyOut(t *testing.T) {
	h := newHouse(t)
	h.ConfirmStandbys(h.AddDomain("acme", "a.example", "cname").ID)
	a := h.As("tenant:acme", "POST", "/v1/rotations", `{"scope":{"tenant":"acme"},"emergency":true,"reason":"leaked"}`)
	if r := servertest.Decode[api.BulkRotation](h, a); a.Code != http.StatusAccepted || r.StartedByTenant != "acme" {
		t.Errorf("%d %s", a.Code, a.Body)
	}
	h.scraped(`authd_rotation_domains_left{kind="emergency",state="running"} 0`)
	h.AdvanceRotations()
	h.AdvanceTime(4 * time.Hour)
	h.has("soon compromised_keys") // never "now", which pages somebody
}
