package apiserver_test

import (
	"context"
	"maps"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver"
	"authd/internal/apiserver/listen"
	"authd/internal/apiserver/servertest"
	"authd/internal/fairqueue"
	"authd/state"
	"authd/state/accounts"
)

// ownCopyOperations never wait for the leader. The list is written by hand, like wantOperations.
const ownCopyOperations = `get-sender get-signing-keys list-signing-changes sign-digest check-alignment
	submit-dmarc-report check-certificate-allowed get-status get-metrics get-health get-readiness get-openapi`

// A node that lacks the newest tenant, domain, token and settings must answer like one that has them.
func TestEveryOperationAtLaggingNode(t *testing.T) {
	env := newTestEnv(t)
	withoutToken := env.State()
	env.AddToken(accounts.AccessToken{Role: accounts.RoleAdmin})
	withoutObjects := env.State()
	env.MustDo(http.StatusCreated, "POST", "/v1/tenants", `{"id":"new"}`)
	env.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", `{"rotation_days":80}`)
	d := env.AddDelegatedDomain("new", "send.customer.example")
	env.Tokens["link"] = env.AddSetupLink(d.ID)
	current := env.State()

	// A node calls the API at a replica that has st, and counts how often that catches up. Each node
	// has its own handler, because some operations may be called only once in a while.
	type node func(role, method, path, body string) (_ servertest.Response, catchUps int)
	newNode := func(st state.State) node {
		env.Configure(func(*apiserver.Config) {})
		handler := env.Handler
		return func(role, method, path, body string) (_ servertest.Response, catchUps int) {
			env.Handler, env.CurrentState = handler, st
			env.OnTryCatchUp = func() { env.CurrentState = current; catchUps++ }
			resp := env.callAs(role, method, path, body)
			return resp, catchUps
		}
	}
	currentNode, rootsNode := newNode(current), newNode(withoutObjects)
	laggingNodes := []node{newNode(withoutObjects), newNode(withoutToken)}
	patterns, cases := env.Handler.Routes().Patterns(), env.routeCases()
	for _, id := range slices.Sorted(maps.Keys(patterns)) {
		c := cases[patterns[id]]
		method, path, body := c.buildRequest(patterns[id], d, "x")
		if _, catchUps := rootsNode("root", method, path, body); catchUps != 0 {
			t.Errorf("%s as root waited for the leader", id)
		}
		i := slices.IndexFunc(c.callers, func(role string) bool { return role != "root" })
		if i < 0 {
			continue
		}
		want, _ := currentNode(c.callers[i], method, path, body)
		for _, call := range laggingNodes {
			got, catchUps := call(c.callers[i], method, path, body)
			hasSameIndex := got.Header().Get("Authd-Raft-Index") == want.Header().Get("Authd-Raft-Index")
			hasSameBody := method != http.MethodGet || got.Body.String() == want.Body.String() // writes draw IDs
			switch {
			case slices.Contains(strings.Fields(ownCopyOperations), id):
				if catchUps != 0 {
					t.Errorf("%s waited for the leader", id)
				}
			case got.Code != want.Code || !hasSameIndex || !hasSameBody:
				t.Errorf("%s at a lagging node = %d %.200s, want %d %.200s, at the same index",
					id, got.Code, got.Body, want.Code, want.Body)
			case catchUps != 1:
				t.Errorf("%s caught up %d times, want 1", id, catchUps)
			}
		}
	}
}

func TestTokenRevokedAtAnotherNodeIsRefused(t *testing.T) {
	env := newTestEnv(t)
	token := servertest.Decode[api.Token](env, env.DoAs("app", "GET", "/v1/tokens/self", ""))
	before := env.State()
	env.MustDo(http.StatusNoContent, "DELETE", "/v1/tokens/"+token.ID, "")
	after := env.State()
	env.CurrentState = before
	env.OnTryCatchUp = func() { env.CurrentState = after }
	if resp := env.DoAs("app", "GET", "/v1/tenants", ""); resp.Code != http.StatusUnauthorized {
		t.Errorf("GET /v1/tenants with a revoked token = %d, want 401", resp.Code)
	}
}

func TestWrongTokensRarelyReachLeader(t *testing.T) {
	env := newTestEnv(t)
	catchUps := 0
	env.OnTryCatchUp = func() { catchUps++ }
	count := func(role string, requests, wantStatus int) int {
		t.Helper()
		catchUps = 0
		for range requests {
			if resp := env.DoAs(role, "GET", "/v1/tenants", ""); resp.Code != wantStatus {
				t.Fatalf("GET /v1/tenants as %q = %d, want %d", role, resp.Code, wantStatus)
			}
		}
		return catchUps
	}
	env.Tokens["wrong"] = "authd_wrong"
	if got := count("", 1, http.StatusUnauthorized); got != 0 {
		t.Errorf("a request without a token caused %d catch-ups, want 0", got)
	}
	if got := count("wrong", 500, http.StatusUnauthorized); got > 100 {
		t.Errorf("500 wrong tokens caused %d catch-ups, want at most 100", got)
	}
	if got := count("app", 1, http.StatusOK); got != 1 {
		t.Errorf("a valid token during the flood caused %d catch-ups, want 1", got)
	}
	env.SetTime(env.Now.Add(time.Second))
	if got := count("wrong", 1, http.StatusUnauthorized); got != 1 {
		t.Errorf("an unknown token a second after the flood caused %d catch-ups, want 1", got)
	}
}

// While the leader hangs, the application's other requests pile up. Its sender requests have the
// same token and address, so they need room in admission control, and a connection. A node
// therefore lets only so many requests wait, and answers the others at once.
func TestWaitingRequestsLeaveRoomForSenderRequest(t *testing.T) {
	limits := listen.DefaultLimits()
	for _, tt := range []struct{ protoMajor, minWaiting, maxWaiting int }{
		{1, 100, limits.MaxConnsPerAddr - 20},
		{2, 1000, (limits.MaxConnsPerAddr - 20) * limits.MaxStreamsPerConn},
	} {
		env := newTestEnv(t)
		env.Handler.Routes().AdmissionControl.RequestSlots = fairqueue.NewSemaphore(16)
		get := func(path string) {
			r := servertest.NewRequest("GET", path, "")
			r.ProtoMajor = tt.protoMajor
			r.Header.Set("Authorization", "Bearer "+env.Tokens["app"])
			if resp := env.Send(r); resp.Code != http.StatusOK {
				t.Errorf("GET %s with HTTP/%d = %d %s, want 200", path, tt.protoMajor, resp.Code, resp.Body)
			}
		}
		// Each request sends the next one while it waits. The second pass finds any leaked slot.
		for range 2 {
			numWaiting := 0
			env.OnTryCatchUp = func() {
				if numWaiting++; numWaiting <= tt.maxWaiting {
					get("/v1/tenants/acme/senders/customer.example")
					get("/v1/tenants/acme")
				}
			}
			get("/v1/tenants/acme")
			if numWaiting < tt.minWaiting || numWaiting > tt.maxWaiting {
				t.Errorf("%d requests with HTTP/%d waited at once, want %d to %d",
					numWaiting, tt.protoMajor, tt.minWaiting, tt.maxWaiting)
			}
		}
	}
}

// net/http cancels the context of a request whose client has closed the sending half of its
// connection, but still sends the response.
func TestHalfClosedConnectionDoesNotSkipCatchingUp(t *testing.T) {
	env := newTestEnv(t)
	token := servertest.Decode[api.Token](env, env.DoAs("app", "GET", "/v1/tokens/self", ""))
	before := env.State()
	env.MustDo(http.StatusNoContent, "DELETE", "/v1/tokens/"+token.ID, "")
	after := env.State()
	env.CurrentState = before
	env.OnTryCatchUp = func() { env.CurrentState = after }
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	r := servertest.NewRequest("GET", "/v1/tenants/acme", "").WithContext(ctx)
	r.Header.Set("Authorization", "Bearer "+env.Tokens["app"])
	if resp := env.Send(r); resp.Code != http.StatusUnauthorized {
		t.Errorf("GET /v1/tenants/acme with a revoked token = %d, want 401", resp.Code)
	}
}

// doubts lists the reasons why a node may lack changes.
var doubts = map[string]func(*testEnv){
	"stale":           func(env *testEnv) { env.Lag = time.Minute },
	"no leader":       func(env *testEnv) { env.NodeCondition.NoLeader = true },
	"cannot catch up": func(env *testEnv) { env.Lag = time.Second },
}

// A node that lacks the newest tenant and domain, and cannot get them, must not refuse a request
// for good that a current node accepts.
func TestNodeThatMayLackChangesDeniesNothing(t *testing.T) {
	for doubt, cause := range doubts {
		env := newTestEnv(t)
		old := env.State()
		env.MustDo(http.StatusCreated, "POST", "/v1/tenants", `{"id":"new"}`)
		d := env.AddDelegatedDomain("new", "send.customer.example")
		env.Tokens["link"] = env.AddSetupLink(d.ID)
		patterns, cases := env.Handler.Routes().Patterns(), env.routeCases()
		cases[patterns["update-tenant"]] = routeCase{callers: []string{"app"}, body: `{"name":"New"}`}
		numRetries := 0
		for _, id := range slices.Sorted(maps.Keys(patterns)) {
			c := cases[patterns[id]]
			method, path, body := c.buildRequest(patterns[id], d, "x")
			if id == "purge-domain" {
				path += "?reason=test"
			}
			for _, role := range c.callers {
				waits := role != "root" && !slices.Contains(strings.Fields(ownCopyOperations), id)
				if doubt == "cannot catch up" && !waits {
					continue
				}
				env.CurrentState, env.ProposeErr = old, cluster.ErrNoLeader
				cause(env)
				resp := env.callAs(role, method, path, body)
				namesNewObject := strings.Contains(path, d.ID) || strings.Contains(path, "/tenants/new") || role == "link"
				asksToRetry := resp.Code == http.StatusServiceUnavailable && resp.Header().Get("Retry-After") != ""
				if asksToRetry {
					numRetries++
				}
				if resp.Code == http.StatusNotFound || namesNewObject && waits && !asksToRetry {
					t.Errorf("%s: %s as %s = %d %.200s, want 503 with Retry-After", doubt, id, role, resp.Code, resp.Body)
				}
			}
		}
		if numRetries == 0 {
			t.Errorf("%s: no operation asked for a retry, so the test shows nothing", doubt)
		}
	}
}

// Doubt only keeps a node from denying, rejecting and approving. Every other read that a current node
// serves succeeds too, and the operations for mail never wait.
func TestNodeThatMayLackChangesServesWhatItHas(t *testing.T) {
	mayFail := map[string][]string{
		"stale":     {"confirm-backup", "check-alignment", "sign-digest"},
		"no leader": {"confirm-backup", "check-alignment"},
	}
	for doubt, exceptions := range mayFail {
		numServed := 0
		for id, pattern := range newTestEnv(t).Handler.Routes().Patterns() {
			synctest.Test(t, func(t *testing.T) {
				call := func(cause func(*testEnv)) (status int, elapsed time.Duration) {
					env := newTestEnv(t)
					d := env.AddSigningDomain("send.customer.example", api.ModeDelegated)
					env.Tokens["link"] = env.AddSetupLink(d.ID)
					c := env.routeCases()[pattern]
					method, path, body := c.buildRequest(pattern, d, "x")
					cause(env)
					start := time.Now()
					return env.callAs(c.callers[len(c.callers)-1], method, path, body).Code, time.Since(start)
				}
				want, usualTime := call(func(*testEnv) {})
				if want >= 300 {
					return
				}
				got, elapsed := call(doubts[doubt])
				if (got == want) == slices.Contains(exceptions, id) {
					t.Errorf("%s: %s = %d, and %d at a current node; want a difference only for %q", doubt, id, got, want, exceptions)
				}
				if slices.Contains(strings.Fields(ownCopyOperations), id) && elapsed > usualTime {
					t.Errorf("%s: %s waited for %v", doubt, id, elapsed-usualTime)
				}
				numServed++
			})
		}
		if numServed < 39 {
			t.Errorf("%s: only %d operations succeed at a current node", doubt, numServed)
		}
	}
}

func TestNodeThatMayLackChangesDeniesWhatCannotExist(t *testing.T) {
	for doubt, cause := range doubts {
		env := newTestEnv(t)
		d := env.AddDelegatedDomain("acme", "send.customer.example")
		env.Tokens["link"] = env.AddSetupLink(d.ID)
		env.MustDo(http.StatusNoContent, "POST", "/v1/domains/"+d.ID+"/purge?reason=test", "")
		env.Tokens["wrong"] = "authd_wrong"
		cause(env)
		for _, tt := range []struct {
			role, method, path string
			want               int
		}{
			{"admin", "GET", "/v1/tenants/acme", http.StatusOK},
			{"admin", "GET", "/v1/nothing", http.StatusNotFound},
			{"admin", "GET", "/v1/domains/" + d.ID, http.StatusNotFound},
			{"admin", "DELETE", "/v1/domains/" + d.ID, http.StatusNotFound},
			{"admin", "GET", "/v1/records/" + d.ID, http.StatusNotFound},
			{"link", "GET", "/v1/setup", http.StatusUnauthorized},
			{"wrong", "GET", "/v1/tenants", http.StatusUnauthorized},
		} {
			if resp := env.DoAs(tt.role, tt.method, tt.path, ""); resp.Code != tt.want {
				t.Errorf("%s: %s %s = %d %s, want %d", doubt, tt.method, tt.path, resp.Code, resp.Body, tt.want)
			}
		}
	}
}

// A node is stale until just after its first election. Root's commands, such as authd init, then
// already look for objects that they have yet to create.
func TestRootCatchesUpAtStaleNode(t *testing.T) {
	env := newTestEnv(t)
	env.Lag = time.Minute
	env.OnTryCatchUp = func() { env.Lag = 0 }
	if resp := env.callAs("root", "GET", "/v1/tenants/new", ""); resp.Code != http.StatusNotFound {
		t.Errorf("GET /v1/tenants/new = %d %s, want 404", resp.Code, resp.Body)
	}
}
