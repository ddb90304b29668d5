package cli

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/internal/apiserver/servertest"
)

// A node without a quorum answers 503 for a missing domain, and the client retries that for long.
func TestRecordListWithoutQuorumAsksForNoMissingDomain(t *testing.T) {
	env := servertest.New(t)
	delegated := env.AddDelegatedDomain("acme", "send.a.example")
	cname := env.AddDomain("acme", "b.example", api.ModeCNAME)
	zone, _ := env.State().PlatformConfig().FirstZone()
	apex := zone.Apex.Host()
	env.Lag, env.NodeCondition.NoLeader = time.Minute, true
	run := startHandler(t, env, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		trial := httptest.NewRecorder()
		if env.Handler.ServeHTTP(trial, r); trial.Code == http.StatusServiceUnavailable {
			t.Errorf("%s %s = 503, want no such request", r.Method, r.URL)
			w.WriteHeader(http.StatusNotFound)
			return
		}
		env.Handler.ServeHTTP(w, r)
	}))
	for _, name := range []string{apex, strings.ToUpper(apex) + ".", delegated.Name, delegated.ID, "a.example"} {
		wantOutput(t, run(ExitOK, "record", "list", name), `IN\s+SOA`)
	}
	wantOutput(t, run(ExitOK, "record", "list", cname.Name), `serves no zone b.example`)
	wantOutput(t, run(ExitFailure, "record", "list", "mx1."+apex), `is a name within `+apex)
}
