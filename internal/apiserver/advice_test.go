package apiserver_test

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"authd/api"
	"authd/cluster"
)

// TestAppGetsNoShellCommand calls every operation in every situation. TestAppMessagesNameNoCommand
// in archtest covers the errors that no situation provokes.
func TestAppGetsNoShellCommand(t *testing.T) {
	fault := func(err error) func(*testEnv, api.Domain) {
		return func(env *testEnv, _ api.Domain) { env.ProposeErr = fmt.Errorf("%w; run: authd status", err) }
	}
	for name, prepare := range map[string]func(*testEnv, api.Domain){
		"ready":     func(*testEnv, api.Domain) {},
		"deleted":   func(env *testEnv, d api.Domain) { env.Do("DELETE", "/v1/domains/"+d.ID, "") },
		"purged":    func(env *testEnv, d api.Domain) { env.Do("POST", "/v1/domains/"+d.ID+"/purge?reason=x", "") },
		"suspended": func(env *testEnv, _ api.Domain) { env.Do("PATCH", "/v1/tenants/acme", `{"suspended":true}`) },
		"keyless": func(env *testEnv, _ api.Domain) {
			env.Do("POST", "/v1/rotations/emergency", `{"tenant":"acme","reason":"x","stop_signing":true}`)
		},
		"stopped": fault(cluster.ErrWritesStopped),
		"old":     fault(cluster.ErrStorageVersionTooLow),
		"lost":    fault(cluster.ErrNotCommitted),
		"unknown": fault(cluster.ErrOutcomeUnknown),
	} {
		env := newTestEnv(t)
		d := env.AddDelegatedDomain("acme", "send.customer.example")
		prepare(env, d)
		calls := env.routeCases()
		for _, pattern := range slices.Backward(slices.Sorted(maps.Keys(calls))) { // deletions come last
			method, path, body := calls[pattern].buildRequest(pattern, d, "x")
			resp := env.callAs("app", method, path, body)
			// The request in a refusal is the refused one, and the OpenAPI documents are for all roles.
			text := strings.Replace(cmp.Or(resp.Problem.Detail, resp.Body.String()), "does not allow "+method, "", 1)
			if strings.HasPrefix(path, "/v1/") {
				text, _, _ = strings.Cut(text, `"problem`) // TestAppCanFollowEveryRemedy covers those
				env.CheckAdvice(name+": "+pattern, text)
			}
		}
	}
}
