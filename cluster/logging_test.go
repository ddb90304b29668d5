package cluster

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"authd/state"
	"authd/state/accounts"
)

// A node with an outdated disk reconnects every second until an operator intervenes.
func TestRejectedPeersLoggedOncePerMinute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log bytes.Buffer
		n := &Node{logger: slog.New(slog.NewTextHandler(&log, nil))}
		const minutes = 10
		for i := range minutes * 60 {
			for _, peer := range []string{"192.0.2.7", "192.0.2.8"} {
				n.logRejectedPeer("node connection refused", peer, "error", fmt.Sprintf("attempt %d", i))
			}
			time.Sleep(time.Second)
		}
		lines := strings.Split(strings.TrimSpace(log.String()), "\n")
		if len(lines) != 2*minutes {
			t.Fatalf("logged %d lines for two peers in %d minutes, want %d", len(lines), minutes, 2*minutes)
		}
		if strings.Contains(lines[0], "suppressed") || !strings.Contains(lines[2], "suppressed=59") ||
			!strings.Contains(lines[2], "attempt 60") {
			t.Errorf("logged\n%s\n%s\nwant no suppressed count in the first line, and 59 with attempt 60 in the second",
				lines[0], lines[2])
		}
		if count := n.peerRejections.Load(); count != 2*minutes*60 {
			t.Errorf("peerRejections = %d, want %d", count, 2*minutes*60)
		}
	})
}

func TestLogLimiterBoundsSubjects(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l LogLimiter
		allowed := 0
		for i := range 10 * maxLogSubjects {
			if _, ok := l.Allow(fmt.Sprintf("192.0.2.%d", i)); ok {
				allowed++
			}
		}
		if allowed != maxLogSubjects+1 || len(l.subjects) != maxLogSubjects+1 {
			t.Errorf("allowed %d messages and tracked %d subjects, want %d each",
				allowed, len(l.subjects), maxLogSubjects+1)
		}
		time.Sleep(logRepeatInterval)
		if suppressed, ok := l.Allow("198.51.100.1"); !ok || suppressed != 0 || len(l.subjects) != 1 {
			t.Errorf("after a minute: allowed = %t, suppressed = %d, subjects = %d, want true, 0, 1",
				ok, suppressed, len(l.subjects))
		}
	})
}

// A uniqueLogKeysHandler fails the test if a log record repeats a key. A JSON parser might use the
// first value, use the last, or reject the line (RFC 8259, section 4).
type uniqueLogKeysHandler struct {
	slog.Handler
	t    testing.TB
	keys []string // added by WithAttrs
}

func (h uniqueLogKeysHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	keys := slices.Clone(h.keys)
	for _, a := range attrs {
		keys = append(keys, a.Key)
	}
	return uniqueLogKeysHandler{h.Handler.WithAttrs(attrs), h.t, keys}
}

func (h uniqueLogKeysHandler) Handle(ctx context.Context, r slog.Record) error {
	keys := append([]string{slog.TimeKey, slog.LevelKey, slog.MessageKey, slog.SourceKey}, h.keys...)
	r.Attrs(func(a slog.Attr) bool {
		if slices.Contains(keys, a.Key) {
			h.t.Errorf("the log line %q has the key %q twice", r.Message, a.Key)
		}
		keys = append(keys, a.Key)
		return true
	})
	return h.Handler.Handle(ctx, r)
}

// Raft logs the keys "node" and "time", which every log line of a node already has.
func TestRaftLoggerRepeatsNoAttributeKeys(t *testing.T) {
	var out bytes.Buffer
	l := newRaftLogger(slog.New(uniqueLogKeysHandler{slog.NewJSONHandler(&out, nil), t, nil}).With("node", "node-1"))
	l.Warn("entering candidate state", "node", "Node at 192.0.2.11:7301 [Candidate]", "time", 3, "term", 7)
	line := out.String()
	if strings.Count(line, `"node":"node-1"`) != 1 || !strings.Contains(line, `"raft":{"node":"Node at`) {
		t.Errorf("log line = %s, want one top-level node key and Raft's attributes in a group", line)
	}
	out.Reset()
	l.Warn("initial configuration", "servers", hclog.Fmt("%+v", []int{1, 2}))
	if line := out.String(); !strings.Contains(line, `"servers":"[1 2]"`) {
		t.Errorf("log line = %s, want servers formatted as [1 2]", line)
	}
}

// An auditRecorder is a log handler that disables every level, and collects the hashes in the audit
// lines that it gets nevertheless.
type auditRecorder struct {
	slog.Handler
	mu     sync.Mutex
	hashes []string
	// release, if not nil, blocks each line until it is closed.
	release chan struct{}
}

func (r *auditRecorder) Handle(_ context.Context, line slog.Record) error {
	if r.release != nil {
		<-r.release
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for a := range line.Attrs {
		if line.Message == "audit" && a.Key == "hash" {
			r.hashes = append(r.hashes, a.Value.String())
		}
	}
	return nil
}

// recordAuditLines gives each node one recorder for all its starts.
func recordAuditLines(c *simCluster) map[string]*auditRecorder {
	recorders := map[string]*auditRecorder{}
	for _, m := range c.initialMembers {
		recorders[m.ID] = &auditRecorder{Handler: slog.DiscardHandler}
	}
	c.editConfig = func(config *Config) { config.Logger = slog.New(recorders[config.ID]) }
	return recorders
}

// check requires one line for each event of st, in order.
func (r *auditRecorder) check(t *testing.T, id string, st state.State) {
	t.Helper()
	var want []string
	for e := range st.AuditLog().EventsAfter(0) {
		want = append(want, e.Hash)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(want) < 2 || !slices.Equal(r.hashes, want) {
		t.Errorf("%s logged the events %.6q, want %.6q, which must be at least two", id, r.hashes, want)
	}
}

// A node that restarts logs the events that it has missed, and no others.
func TestEveryNodeLogsEachEventOnce(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		recorders := recordAuditLines(c)
		c.startAll()
		addTenant(t, c.settle(), "first")
		for _, id := range []string{"node-1", "node-2", "node-3"} {
			c.settle()
			c.kill(id)
			addTenant(t, c.settle(), "while-killed-"+id)
			c.start(id)
			addTenant(t, c.settle(), "before-stop-"+id)
			c.stop(id)
			addTenant(t, c.settle(), "while-stopped-"+id)
			c.start(id)
		}
		c.settle()
		for id, n := range c.nodes {
			recorders[id].check(t, id, n.State())
		}
	})
}

// A log that is not being read delays no write. The node still logs every event before it stops,
// because it will not do so after its next start.
func TestStoppingNodeLogsRemainingEvents(t *testing.T) {
	// Chance decides whether the logging goroutine sees the last change or the stop first.
	for range 10 {
		runCluster(t, 1, func(t *testing.T, c *simCluster) {
			r := recordAuditLines(c)["node-1"]
			r.release = make(chan struct{})
			c.startAll()
			n := c.settle()
			addTenant(t, n, "first")
			c.settle()
			addTenant(t, n, "second")
			context.AfterFunc(n.ctx, func() { close(r.release) })
			c.stop("node-1")
			r.check(t, "node-1", n.State())
		})
	}
}

// The response to a write is lost. A retry with the same idempotency key returns the original
// result.
func TestIdempotentRetryAppliesOnce(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.startAll()
		c.settle()
		n := c.nodes["node-1"]
		addTenant(t, n, "acme")
		actor := Actor{ID: "a1", Idempotency: state.NewIdempotency("a1", "key", []byte("suspend"))}
		_, _, err := n.Propose(t.Context(), actor, accounts.PatchTenant{ID: "acme", Suspended: new(true)})
		must(t, err)
		original, ok := n.State().CachedIdempotentResult(actor.Idempotency)
		if !ok {
			t.Fatal("the result of the write was not kept")
		}
		mustCommit(t, n, accounts.PatchTenant{ID: "acme", Suspended: new(false)})
		// The result is the same through every node.
		for _, id := range []string{"node-2", "node-3", "node-1"} {
			results, _, err := c.nodes[id].Propose(t.Context(), actor,
				accounts.PatchTenant{ID: "acme", Suspended: new(true)})
			must(t, err)
			if results[0].FirstAppliedIndex != original.FirstAppliedIndex || !results[0].Changed {
				t.Errorf("retry through %s = %+v, want the result of index %d",
					id, results[0], original.FirstAppliedIndex)
			}
		}
		if tenant, _ := n.State().Accounts().Tenant("acme"); tenant.Suspended {
			t.Error("the retry was applied a second time")
		}
	})
}
