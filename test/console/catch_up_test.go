package console

import (
	"maps"
	"net/http"
	"testing"
	"time"
)

// A page calls the API many times. With distant nodes, it would take seconds if each call waited
// for the leader.
func TestEachPageCatchesUpOnce(t *testing.T) {
	env := newTestEnv(t)
	d, rotation := env.addSampleData()
	link := env.AddSetupLink(d.ID)
	b := newBrowser(env)
	b.signIn(env.Tokens["admin"])
	for _, path := range []string{
		"/", "/domains", "/dns-failures", "/domains.csv", "/domains/" + d.ID, "/domains/" + d.ID + "/history",
		"/pools/default", "/tenants", "/tenants/acme", "/rotations", "/rotations/" + rotation, "/cluster", "/audit",
		"/webhooks", "/s/" + link, "/s/" + link + "/steps.txt",
	} {
		catchUps := 0
		env.OnTryCatchUp = func() { catchUps++ }
		if status := b.getStatus(path); status != http.StatusOK || catchUps != 1 {
			t.Errorf("GET %s = %d after %d catch-ups, want 200 after 1", path, status, catchUps)
		}
	}
}

func TestLogoutAtAnotherNodeEndsSession(t *testing.T) {
	env := newTestEnv(t)
	b := newBrowser(env)
	page := b.signIn(env.Tokens["admin"])
	copied, before := maps.Clone(b.cookies), env.State()
	b.submitForm(page, "/logout", nil)
	after := env.State()

	b.cookies, env.CurrentState = copied, before
	if status := b.getStatus("/tenants"); status != http.StatusOK {
		t.Fatalf("GET /tenants at a node that cannot learn of the logout = %d, want 200", status)
	}
	env.OnTryCatchUp = func() { env.CurrentState = after }
	if status := b.getStatus("/tenants"); status != http.StatusSeeOther {
		t.Errorf("GET /tenants at a node that lags behind the logout = %d, want 303", status)
	}
}

// A customer who is told that a link does not work throws it away.
func TestNewSetupLinkAtLaggingNodeAsksToTryAgain(t *testing.T) {
	env := newTestEnv(t)
	before := env.State()
	d, _ := env.addSampleData()
	path := "/s/" + env.AddSetupLink(d.ID)
	env.CurrentState = before
	b := newBrowser(env)
	if status := b.getStatus(path); status != http.StatusNotFound {
		t.Errorf("GET of an unknown link at a current node = %d, want 404", status)
	}
	env.Lag = time.Second
	if status := b.getStatus(path); status != http.StatusServiceUnavailable {
		t.Errorf("GET of a new link at a lagging node = %d, want 503", status)
	}
}
