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
func TestListsWithoutQuorumAskForNoMissingDomain(t *testing.T) {
	env := servertest.New(t)
	delegated := env.AddDelegatedDomain("acme", "send.a.example")
	cname := env.AddDomain("acme", "b.example", api.ModeCNAME)
	env.AddDomain("acme", "gone.example", api.ModeCNAME)
	startAPI(t, env)(ExitOK, "domain", "purge", "gone.example", "--reason=test", "--yes")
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
	run(ExitOK, "audit", "list", "--domain=gone.example", "--type=token")
}

// A name that has its zone's name twice cannot be created. An existing one is listed and deleted as
// itself, not as www.
func TestDoubledRecordName(t *testing.T) {
	e := servertest.New(t)
	run := startAPI(t, e)
	d := e.AddDomain("acme", "send.shop.example", api.ModeDelegated)
	for zone, apex := range map[string]string{"p-dns.test": "p-dns.test", d.ID: d.Name} {
		www := "www." + apex + "."
		doubled := www + apex + "."
		for _, verb := range []string{"set", "add"} {
			wantOutput(t, run(ExitFailure, "record", verb, doubled, "A", "192.0.2.7", "--yes"), "twice", `"`+www+`"`)
		}
		run(ExitOK, "record", "set", www, "A", "192.0.2.1", "--yes")
		e.MustDo(http.StatusOK, "PATCH", "/v1/records/"+zone,
			servertest.RecordPatch(doubled+"/A", `{"ttl":300,"values":["192.0.2.7","192.0.2.8"]}`))
		wantOutput(t, run(ExitOK, "record", "list", zone), doubled)
		run(ExitOK, "record", "delete", doubled, "A", "192.0.2.8", "--yes")
		run(ExitOK, "record", "delete", doubled, "A", "--yes")
		if out := run(ExitOK, "record", "list", zone); strings.Contains(out, doubled) || !strings.Contains(out, www) {
			t.Errorf("after deleting %s, want only %s in:\n%s", doubled, www, out)
		}
	}
}
