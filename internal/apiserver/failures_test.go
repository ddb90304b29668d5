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
)

// A write that certainly did not happen and one that may have are told apart.
func TestWritesThatWereNotConfirmed(t *testing.T) {
	for name, c := range map[string]struct {
		err   error
		lost  bool // it happened all the same
		code  string
		again bool // the reply says that it may be sent again blindly
	}{
		"no leader":             {fmt.Errorf("proposing: %w", cluster.ErrNoLeader), false, "no_leader", true},
		"not committed":         {cluster.ErrNotCommitted, false, "not_committed", true},
		"stopped":               {fmt.Errorf("%w: disk", cluster.ErrWritesStopped), false, "writes_stopped", true},
		"unknown, not happened": {cluster.ErrOutcomeUnknown, false, "outcome_unknown", false},
		"unknown, happened":     {cluster.ErrOutcomeUnknown, true, "outcome_unknown", false},
		"time ran out":          {context.DeadlineExceeded, false, "outcome_unknown", false},
	} {
		t.Run(name, func(t *testing.T) {
			h := newHouse(t)
			h.ProposeErr, h.ApplyBeforeErr = c.err, c.lost
			before := h.Snapshot()
			a := h.Do("POST", "/v1/tenants", `{"id":"initech"}`)
			if a.Code != http.StatusServiceUnavailable || a.Problem.Code != c.code || (a.Header().Get("Retry-After") != "") != c.again {
				t.Errorf("%d %s %v", a.Code, a.Body, a.Header())
			}
			if changed := string(before) != string(h.Snapshot()); changed != c.lost {
				t.Errorf("changed: %v", changed)
			}
			h.ProposeErr = nil
			h.MustDo(http.StatusCreated, "POST", "/v1/tenants", `{"id":"initech"}`) // once more is right either way
		})
	}
}

func TestTooManyWritesAreToldWhenToTryAgain(t *testing.T) {
	h := newHouse(t)
	h.ProposeErr = fmt.Errorf("%w: 4096 writes wait already", cluster.ErrBusy)
	a := h.Do("POST", "/v1/tenants", `{"id":"initech"}`)
	if a.Code != http.StatusTooManyRequests || a.Problem.Code != "too_many" || a.Header().Get("Retry-After") != "1" || !strings.Contains(a.Problem.Detail, "this attempt changed nothing") {
		t.Errorf("%d %s %v", a.Code, a.Body, a.Header())
	}
}

func TestChangeThatIsNotServedEverywhereIsToldAsCommitted(t *testing.T) {
	h := newHouse(t)
	h.PropagationErr = errors.New("waiting for node-3")
	a := h.Do("POST", "/v1/tenants?wait=served", `{"id":"initech"}`)
	if a.Code != http.StatusGatewayTimeout || a.Problem.Code != "not_served_yet" || !strings.Contains(a.Problem.Detail, "node-3") || !strings.Contains(a.Problem.Detail, "is committed at index "+a.Header().Get("X-Authd-Index")) {
		t.Errorf("%d %s", a.Code, a.Body)
	}
	h.MustDo(http.StatusOK, "GET", "/v1/tenants/initech", "")
	if a := h.As("tenant:acme", "POST", "/v1/domains?wait=served", `{"tenant":"acme","domain":"send.customer.example","mode":"cname"}`); a.Code != http.StatusGatewayTimeout || strings.Contains(a.Problem.Detail, "node-3") {
		t.Errorf("a tenant reads of the platform's nodes: %d %s", a.Code, a.Body)
	}
}

// The secret of a token is in one reply alone. An error in its place would leave a valid
// token that nobody knows.
func TestATokenThatSomeNodesDoNotKnowYetIsShown(t *testing.T) {
	h := newHouse(t)
	h.PropagationErr = errors.New("waiting for node-3")
	a := h.Do("POST", "/v1/tokens?wait=served", `{"scope":"read"}`)
	var made api.CreatedToken
	if err := json.Unmarshal(a.Body.Bytes(), &made); err != nil || a.Code != http.StatusCreated || made.Token == "" || !strings.Contains(made.Warning, "node-3") {
		t.Errorf("%d %s, %v", a.Code, a.Body, err)
	}
}

// A fault of ours says nothing about itself to the caller, and all to the log.
func TestDefectIsLoggedAndNotTold(t *testing.T) {
	h := newHouse(t)
	d := h.AddDelegatedDomain("acme", "send.customer.example")
	h.DerivedKeyErr = errors.New("a defect in the root secret")
	a := h.Do("POST", "/v1/domains/"+d.ID+"/links", "{}")
	if a.Code != http.StatusInternalServerError || a.Problem.Code != "internal" || strings.Contains(a.Body.String(), "root") {
		t.Errorf("%d %s", a.Code, a.Body)
	}
	if !strings.Contains(h.LogBuffer.String(), "a defect in the root secret") {
		t.Errorf("the log: %s", h.LogBuffer)
	}
}

func TestPanicIsAProblemAndTheServerGoesOn(t *testing.T) {
	h := newHouse(t)
	h.Replica.KEKs = nil // the next domain panics
	a := h.Do("POST", "/v1/domains", `{"tenant":"acme","domain":"send.customer.example","mode":"delegated"}`)
	if a.Code != http.StatusInternalServerError || a.Problem.Code != "internal" || !strings.Contains(h.LogBuffer.String(), "stack") {
		t.Errorf("%d %s", a.Code, a.Body)
	}
	h.MustDo(http.StatusOK, "GET", "/v1/cluster", "")
}

// TestWaitAsksForWhatAWriteChanged, and for nothing where nobody waits.
func TestWaitAsksForWhatAWriteChanged(t *testing.T) {
	h := newHouse(t)
	d := h.AddDelegatedDomain("acme", "send.customer.example")
	shown := func() (all []string) {
		for _, q := range h.WaitedQuestions {
			all = append(all, q.String())
		}
		h.WaitedQuestions = nil
		return all
	}
	want := func(what string, names ...string) {
		t.Helper()
		got := shown()
		for _, name := range names {
			if !slices.Contains(got, name) {
				t.Errorf("%s: asked for %q, not for %s", what, got, name)
			}
		}
		if len(names) == 0 && len(got) > 0 {
			t.Errorf("%s: asked for %q", what, got)
		}
	}
	const www = "/v1/domains/send.customer.example/records/www/A"
	h.MustDo(http.StatusOK, "PUT", www, `{"ttl":300,"values":["192.0.2.1"]}`)
	want("nobody waits")
	h.MustDo(http.StatusOK, "PUT", www+"?wait=served", `{"ttl":300,"values":["192.0.2.2"]}`)
	want("a record", "A of www.send.customer.example.")
	h.MustDo(http.StatusNoContent, "DELETE", www+"?wait=served", "")
	want("its removal", "A of www.send.customer.example.")
	h.MustDo(http.StatusCreated, "POST", "/v1/tenants?wait=served", `{"id":"initech"}`)
	want("a tenant")
	h.MustDo(http.StatusOK, "PATCH", "/v1/domains/"+d.ID+"?wait=served", `{"dmarc":"v=DMARC1; p=none"}`)
	want("a policy", "TXT of _dmarc.send.customer.example.")
	h.MustDo(http.StatusOK, "PUT", "/v1/servers/ns1?wait=served", `{"addresses":["192.0.2.99"]}`)
	want("a name server", "A of ns1.p-dns.test.")
	h.MustDo(http.StatusOK, "PATCH", "/v1/pools/default?wait=served", `{"spf":["ip4:198.51.100.0/24"]}`)
	want("a pool, by a domain", "TXT of send.customer.example.")
	h.MustDo(http.StatusNoContent, "DELETE", "/v1/domains/"+d.ID+"?now=true&reason=test&wait=served", "")
	want("the end of a domain", "NS of send.customer.example.", "A of "+d.ID+".ns1.p-dns.test.")
}
