package events_test

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver/request"
	"authd/internal/apiserver/servertest"
	"authd/state"
	"authd/state/accounts"
	"authd/state/audit"
)

func TestAuditLogRecordsActorAndReason(t *testing.T) {
	env := newTestEnv(t)
	last := servertest.Decode[api.AuditPage](env, env.MustDo(200, "GET", "/v1/audit?limit=1000", "")).NewestSeq
	env.MustDo(200, "PATCH", "/v1/tenants/acme?reason=late+payment", `{"suspended":true}`)
	page := servertest.Decode[api.AuditPage](env, env.MustDo(200, "GET", fmt.Sprintf("/v1/audit?after=%d", last), ""))
	if len(page.Items) != 1 || page.NextCursor != nil {
		t.Fatalf("audit page = %+v, want one event and no next page", page)
	}
	e := page.Items[0]
	if e.Seq != last+1 {
		t.Errorf("event = %+v, want the number %d", e, last+1)
	}
	if e.Type != "tenant.updated" || e.Tenant != "acme" {
		t.Errorf("event = %+v, want tenant.updated for acme", e)
	}
	if e.Reason != "late payment" || e.ClientAddress != "192.0.2.1" || e.Actor == "" {
		t.Errorf("event = %+v, want the request's reason, address and actor", e)
	}
	if e.Hash != page.HeadHash {
		t.Errorf("event = %+v, want the hash of the head, %s", e, page.HeadHash)
	}
}

func TestAuditPagesListEveryEvent(t *testing.T) {
	env := newTestEnv(t)
	page := servertest.Decode[api.AuditPage](env, env.MustDo(200, "GET", "/v1/audit?limit=3", ""))
	hash := ""
	count := uint64(0)
	for {
		if len(page.Items) > 3 {
			t.Errorf("page has %d events, want at most 3", len(page.Items))
		}
		for _, e := range page.Items {
			count++
			if hash = e.Hash; e.Seq != count {
				t.Fatalf("got event %d, want %d", e.Seq, count)
			}
		}
		if page.NextCursor == nil {
			break
		}
		page = servertest.Decode[api.AuditPage](env,
			env.MustDo(200, "GET", fmt.Sprintf("/v1/audit?limit=3&after=%d", *page.NextCursor), ""))
	}
	if count != page.NewestSeq || hash != page.HeadHash {
		t.Errorf("read %d events ending in hash %s, want %d ending in %s", count, hash, page.NewestSeq, page.HeadHash)
	}
}

// overflowAuditLog makes more changes than the audit log retains.
func (env *testEnv) overflowAuditLog() {
	env.Helper()
	for n := 0; n < audit.MaxEvents+1000; n += state.MaxBatchCommands {
		commands := make([]state.Command, state.MaxBatchCommands)
		for i := range commands {
			commands[i] = accounts.PatchTenant{ID: "acme", Suspended: new(i%2 == 0)}
		}
		if _, _, err := env.Propose(context.Background(), cluster.Actor{ID: "test"}, commands...); err != nil {
			env.Fatal(err)
		}
	}
}

func TestTrimmedEventsReturnGone(t *testing.T) {
	env := newTestEnv(t)
	env.overflowAuditLog()
	const path = "/v1/audit?after=3"
	resp := env.Do("GET", path, "")
	if resp.Code != http.StatusGone || resp.Problem.Code != api.CodeGone ||
		!strings.Contains(resp.Problem.Detail, "events 4 to") {
		t.Errorf("GET %s = %d %s, want 410 naming the trimmed events", path, resp.Code, resp.Body)
	}
	page := servertest.Decode[api.AuditPage](env, env.MustDo(200, "GET", "/v1/audit?limit=1", ""))
	if page.OldestSeq != page.Items[0].Seq || page.NewestSeq-page.OldestSeq+1 != audit.MaxEvents {
		t.Errorf("audit page = %+v, want it to start at the oldest of %d retained events", page, audit.MaxEvents)
	}
}

// A filter that matches few events must not make one request scan the whole log.
func TestFilteredAuditScanIsLimited(t *testing.T) {
	env := newTestEnv(t)
	commands := slices.Repeat([]state.Command{state.RecordClusterEvent{Action: state.ClusterRestored}},
		request.MaxScanPerPage)
	if _, _, err := env.Propose(t.Context(), cluster.Actor{ID: "test"}, commands...); err != nil {
		t.Fatal(err)
	}
	page := servertest.Decode[api.AuditPage](env, env.DoAs("staff", "GET", "/v1/audit?actor=nobody", ""))
	if page.NextCursor == nil || *page.NextCursor != request.MaxScanPerPage {
		t.Errorf("next = %s with %d events in the log, want %d",
			servertest.MustJSON(t, page.NextCursor), page.NewestSeq, request.MaxScanPerPage)
	}
}

// A lagging node waits for an event that the client saw on another node. If the event never
// arrives, it belongs to a different history.
func TestAuditWaitsForUnappliedEvents(t *testing.T) {
	env := newTestEnv(t)
	head, _ := env.State().AuditLog().Head()
	env.OnWaitApplied = func() {
		env.OnWaitApplied = nil
		env.MustDo(201, "POST", "/v1/tenants", `{"id":"one"}`)
		env.MustDo(201, "POST", "/v1/tenants", `{"id":"two"}`)
	}
	page := servertest.Decode[api.AuditPage](env, env.MustDo(200, "GET", fmt.Sprintf("/v1/audit?after=%d", head+1), ""))
	if len(page.Items) != 1 || page.Items[0].Tenant != "two" {
		t.Errorf("events = %+v, want the one for tenant two", page.Items)
	}
	r := httptest.NewRequest("GET", "/v1/audit?after=999999", nil)
	r.Header.Set("Authorization", "Bearer "+env.Tokens["admin"])
	ctx, cancel := context.WithTimeout(r.Context(), 50*time.Millisecond)
	defer cancel()
	resp := env.Send(r.WithContext(ctx))
	if resp.Code != http.StatusGone || !strings.Contains(resp.Problem.Detail, "backup") {
		t.Errorf("GET after an unknown event = %d %s, want 410 that mentions a backup", resp.Code, resp.Body)
	}
	env.Lag = time.Hour
	ctx, cancel = context.WithTimeout(r.Context(), 50*time.Millisecond)
	defer cancel()
	if resp := env.Send(r.WithContext(ctx)); resp.Code != http.StatusServiceUnavailable ||
		resp.Problem.Code != api.CodeNoLeader {
		t.Errorf("GET after an unknown event on a partitioned node = %d %s, want 503 no_leader", resp.Code, resp.Body)
	}
}

// Between two polls, a restored history can grow past the follower's position.
func TestAuditRevealsRestoreToFollower(t *testing.T) {
	env := newTestEnv(t)
	backup := env.State()
	env.MustDo(201, "POST", "/v1/tenants", `{"id":"one"}`)
	page := servertest.Decode[api.AuditPage](env, env.DoAs("staff", "GET", "/v1/audit", ""))
	poll := fmt.Sprintf("/v1/audit?after=%d&after_hash=%s", page.NewestSeq, page.HeadHash)
	if resp := env.DoAs("staff", "GET", poll, ""); resp.Code != http.StatusOK {
		t.Errorf("poll before the restore = %d %s, want 200", resp.Code, resp.Body)
	}
	env.CurrentState = backup
	env.MustDo(201, "POST", "/v1/tenants", `{"id":"two"}`)
	env.MustDo(201, "POST", "/v1/tenants", `{"id":"three"}`)
	if resp := env.DoAs("staff", "GET", poll, ""); resp.Code != http.StatusGone || resp.Problem.Field != "after_hash" {
		t.Errorf("poll after the restore = %d %s, want 410 for after_hash", resp.Code, resp.Body)
	}
}
