package cluster

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"

	"authd/state"
	"authd/state/accounts"
)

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

// An operator who goes back to v0.11.0 moves only the set-aside directory's contents back.
func TestDirectoriesOfV011AreSetAside(t *testing.T) {
	dir := t.TempDir()
	names := []string{"audit", "reads"}
	for _, name := range names {
		must(t, os.Mkdir(filepath.Join(dir, name), 0o700))
	}
	aside, err := SetNodeAside(dir)
	must(t, err)
	for _, name := range names {
		if _, err := os.Stat(filepath.Join(aside, name)); err != nil {
			t.Errorf("SetNodeAside did not move %s: %v", name, err)
		}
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
