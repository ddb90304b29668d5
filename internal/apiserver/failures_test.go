package apiserver_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver/servertest"
)

// A write that definitely did not happen must be distinguishable from one that may have.
func TestProposalErrorsMapToProblemCodes(t *testing.T) {
	for name, c := range map[string]struct {
		err       error
		applied   bool // the write takes effect despite the error
		code      string
		retryable bool // the response has a Retry-After header
	}{
		"no leader":            {fmt.Errorf("proposing: %w", cluster.ErrNoLeader), false, "no_leader", true},
		"not committed":        {cluster.ErrNotCommitted, false, "not_committed", true},
		"stopped":              {fmt.Errorf("%w: disk", cluster.ErrWritesStopped), false, "writes_stopped", true},
		"unknown, not applied": {cluster.ErrOutcomeUnknown, false, "outcome_unknown", false},
		"unknown, applied":     {cluster.ErrOutcomeUnknown, true, "outcome_unknown", false},
		"deadline exceeded":    {context.DeadlineExceeded, false, "outcome_unknown", false},
	} {
		t.Run(name, func(t *testing.T) {
			env := newTestEnv(t)
			env.ProposeErr = c.err
			env.ApplyDespiteProposeErr = c.applied
			before := env.EncodedState()
			resp := env.Do("POST", "/v1/tenants", `{"id":"initech"}`)
			if resp.Code != http.StatusServiceUnavailable || resp.Problem.Code != c.code {
				t.Errorf("POST = %d %s, want 503 %s", resp.Code, resp.Body, c.code)
			}
			if (resp.Header().Get("Retry-After") != "") != c.retryable {
				t.Errorf("header = %v, want Retry-After present = %t", resp.Header(), c.retryable)
			}
			if changed := string(before) != string(env.EncodedState()); changed != c.applied {
				t.Errorf("state changed = %v, want %v", changed, c.applied)
			}
			env.ProposeErr = nil
			env.MustDo(http.StatusCreated, "POST", "/v1/tenants", `{"id":"initech"}`) // a retry succeeds in either case
		})
	}
}

func TestOversizeChangeIsRefusedForGood(t *testing.T) {
	env := newTestEnv(t)
	env.ProposeErr = fmt.Errorf("%w: command 1 has 300000 bytes", cluster.ErrTooLarge)
	resp := env.MustDo(http.StatusRequestEntityTooLarge, "POST", "/v1/tenants", `{"id":"initech"}`)
	if !strings.Contains(resp.Problem.Detail, "256 KiB") || resp.Header().Get("Retry-After") != "" {
		t.Errorf("POST = %s with the header %v, want the limit and no Retry-After", resp.Body, resp.Header())
	}
}

func TestFullWriteQueueReturnsRetryAfter(t *testing.T) {
	env := newTestEnv(t)
	env.ProposeErr = fmt.Errorf("%w: 4096 writes wait already", cluster.ErrBusy)
	resp := env.Do("POST", "/v1/tenants", `{"id":"initech"}`)
	if resp.Code != http.StatusTooManyRequests || resp.Problem.Code != "rate_limited" {
		t.Errorf("POST = %d %s, want 429 rate_limited", resp.Code, resp.Body)
	}
	if resp.Header().Get("Retry-After") != "1" {
		t.Errorf("header = %v, want Retry-After: 1", resp.Header())
	}
	if !strings.Contains(resp.Problem.Detail, "this attempt changed nothing") {
		t.Errorf("detail = %q, want it to say that nothing changed", resp.Problem.Detail)
	}
}

func TestPropagationTimeoutReportsCommittedWrite(t *testing.T) {
	env := newTestEnv(t)
	env.PropagationErr = errors.New("waiting for node-3")
	resp := env.Do("POST", "/v1/tenants?wait=propagated", `{"id":"initech"}`)
	if resp.Code != http.StatusGatewayTimeout || resp.Problem.Code != "propagation_timeout" {
		t.Errorf("POST = %d %s, want 504 propagation_timeout", resp.Code, resp.Body)
	}
	if !strings.Contains(resp.Problem.Detail, "node-3") {
		t.Errorf("POST = %d %s, want it to name node-3", resp.Code, resp.Body)
	}
	if !strings.Contains(resp.Problem.Detail, "was committed at Raft index "+resp.Header().Get("Authd-Raft-Index")) {
		t.Errorf("POST = %d %s, want it to name the committed index", resp.Code, resp.Body)
	}
	env.MustDo(http.StatusOK, "GET", "/v1/tenants/initech", "")
}

// A token's secret appears in only one response. Returning an error instead would leave a valid
// token whose secret is lost.
func TestTokenIsReturnedDespitePropagationTimeout(t *testing.T) {
	env := newTestEnv(t)
	env.PropagationErr = errors.New("waiting for node-3")
	resp := env.Do("POST", "/v1/tokens?wait=propagated", `{"role":"staff"}`)
	var created api.CreatedToken
	if err := json.Unmarshal(resp.Body.Bytes(), &created); err != nil {
		t.Fatal(err)
	}
	if resp.Code != http.StatusCreated || created.Secret == "" {
		t.Errorf("POST /v1/tokens = %d %s, want 201 with the token", resp.Code, resp.Body)
	}
	if !strings.Contains(created.PropagationWarning, "node-3") {
		t.Errorf("POST /v1/tokens = %d %s, want a warning about node-3", resp.Code, resp.Body)
	}
}

// The details of an internal error go to the log, and never to the caller.
func TestInternalErrorIsLoggedNotReturned(t *testing.T) {
	env := newTestEnv(t)
	d := env.AddDelegatedDomain("acme", "send.customer.example")
	env.DerivedKeyErr = errors.New("a defect in the root secret")
	resp := env.Do("POST", "/v1/domains/"+d.ID+"/setup-links", "{}")
	if resp.Code != http.StatusInternalServerError || resp.Problem.Code != "internal" {
		t.Errorf("POST = %d %s, want 500 internal", resp.Code, resp.Body)
	}
	if strings.Contains(resp.Body.String(), "root") {
		t.Errorf("POST = %d %s, want the cause hidden", resp.Code, resp.Body)
	}
	if !strings.Contains(env.LogBuffer.String(), "a defect in the root secret") {
		t.Errorf("log = %s, want the cause of the error", env.LogBuffer)
	}
}

func TestHandlerRecoversFromPanic(t *testing.T) {
	env := newTestEnv(t)
	env.LocalNode.KEKs = nil // makes the next domain creation panic
	resp := env.Do("POST", "/v1/domains", `{"tenant":"acme","from":"send.customer.example","mode":"delegated"}`)
	if resp.Code != http.StatusInternalServerError || resp.Problem.Code != "internal" {
		t.Errorf("POST = %d %s, want 500 internal", resp.Code, resp.Body)
	}
	if !strings.Contains(env.LogBuffer.String(), "stack") {
		t.Errorf("log = %s, want a stack trace", env.LogBuffer)
	}
	env.MustDo(http.StatusOK, "GET", "/v1/status", "")
}

// With wait=propagated, a write waits for its own index. Without it, the write does not wait.
func TestWriteWaitsForPropagationOnlyIfAsked(t *testing.T) {
	env := newTestEnv(t)
	d := env.AddDelegatedDomain("acme", "send.customer.example")
	const records = "/v1/records/send.customer.example"
	for _, c := range []struct{ method, path, body string }{
		{"PATCH", records, servertest.RecordPatch("www/A", `{"ttl":300,"values":["192.0.2.1"]}`)},
		{"PATCH", records + "?wait=propagated", servertest.RecordDeletion("www/A")},
		{"POST", "/v1/tenants?wait=propagated", `{"id":"initech"}`},
		{"PATCH", "/v1/domains/" + d.ID + "?wait=propagated", `{"dmarc_policy":"v=DMARC1; p=none"}`},
		{"PATCH", "/v1/nameservers/ns1?wait=propagated", `{"addresses":["192.0.2.99"]}`},
		{"PATCH", "/v1/pools/default?wait=propagated", `{"spf":["ip4:198.51.100.0/24"]}`},
		{"POST", "/v1/domains/" + d.ID + "/purge?reason=test&wait=propagated", ""},
	} {
		env.WaitedIndexes = nil
		resp := env.Do(c.method, c.path, c.body)
		var want []uint64
		if strings.Contains(c.path, "wait=") {
			want = append(want, env.State().Index())
		}
		if resp.Code >= 300 || !slices.Equal(env.WaitedIndexes, want) {
			t.Errorf("%s %s = %d and waited for %v, want success and %v",
				c.method, c.path, resp.Code, env.WaitedIndexes, want)
		}
	}
}
