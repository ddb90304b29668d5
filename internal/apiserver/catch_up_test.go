package apiserver_test

import (
	"maps"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/api"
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
