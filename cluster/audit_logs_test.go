package cluster

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"authd/cluster/auditlog"
	"authd/cluster/state"
	"authd/cluster/state/accounts"
)

// The restore itself must trigger a write of the audit log, so the test makes no further change
// after it.
func TestAuditLogRecordsRestoreOnEveryNode(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.startAll()
		c.settle()
		snapshot := saveBackup(t, c.leader())
		addTenants(t, c.leader(), "gone", 5)
		wantLogged := func(text string) {
			t.Helper()
			for id := range c.nodes {
				lines, err := os.ReadFile(filepath.Join(c.dataDir(id), auditlog.EventLogName, "audit-0001.jsonl"))
				must(t, err)
				if !bytes.Contains(lines, []byte(text)) {
					t.Errorf("audit log of %s lacks %s", id, text)
				}
			}
		}
		c.settle()
		wantLogged("gone-04")
		mustRestore(t, c.leader(), snapshot)
		c.settle()
		wantLogged(`"gap":`)
	})
}

// Every node writes every event to its audit log, even if it was killed in between.
func TestAuditLogCompleteOnEveryNode(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.startAll()
		c.settle()
		add := func(id string) uint64 {
			t.Helper()
			ids := []string{"node-1", "node-2"}
			return addTenant(t, c.nodes[ids[len(id)%2]], id)
		}
		add("t1")
		c.kill("node-3")
		c.settle()
		add("t22")
		c.start("node-3")
		c.settle()
		for id, n := range c.nodes {
			head, _ := n.State().AuditLog().Head()
			if got := lastAuditSeq(t, c.dataDir(id)); got < head || head < 2 {
				t.Errorf("%s has written %d of %d events, want all and at least 2", id, got, head)
			}
		}
	})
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

// If the first key access after an idle period were committed only after a minute, an attacker
// could truncate the log before the cluster knew of the access.
func TestFirstKeyAccessIsCommittedImmediately(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		if c.tuning.accessLogHeadInterval < 30*time.Second {
			t.Fatalf("accessLogHeadInterval = %s, want at least 30s for the test to prove anything",
				c.tuning.accessLogHeadInterval)
		}
		c.startAll()
		n := c.settle()
		must(t, n.KeyAccessLog.RecordKeyRead(auditlog.KeyRead{TokenID: "one", Fingerprint: "1"}))
		c.settle()
		if h, _ := n.State().Nodes().KeyAccessHead("node-1"); h.Seq != 1 {
			t.Fatalf("committed head = %+v, want entry 1", h)
		}
	})
}

// The cluster learns the head of a node's key access log, even if the accesses happened without a
// quorum.
func TestKeyAccessLogHeadIsReplicated(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.start("node-1")
		n := c.nodes["node-1"]
		for range 2 {
			must(t, n.KeyAccessLog.RecordKeyRead(auditlog.KeyRead{TokenID: "one", Fingerprint: "1"}))
		}
		seq, hash, repeats := n.KeyAccessLog.Head()
		if seq != 1 || repeats != 1 {
			t.Fatalf("key access log has %d entries and %d repeats, want 1 and 1", seq, repeats)
		}
		c.start("node-2", "node-3")
		time.Sleep(c.tuning.accessLogHeadInterval)
		c.settle()
		for id, other := range c.nodes {
			h, _ := other.State().Nodes().KeyAccessHead("node-1")
			if h.Seq != seq || h.LastEntryHash != hash || h.RepeatedFetches != repeats {
				t.Errorf("%s knows the head %+v, want entry %d with %d repeats", id, h, seq, repeats)
			}
		}
		c.stop("node-1")
		must(t, os.RemoveAll(filepath.Join(c.dataDir("node-1"), auditlog.KeyAccessLogName)))
		c.start("node-1")
		n = c.nodes["node-1"]
		c.settle()
		if issues := issueMessages(n); !strings.Contains(issues, "the cluster recorded entry 1 with") {
			t.Fatalf("issues = %q, want the deleted log", issues)
		}
		must(t, n.KeyAccessLog.RecordKeyRead(auditlog.KeyRead{TokenID: "one", Fingerprint: "1"}))
		time.Sleep(c.tuning.accessLogHeadInterval)
		c.settle()
		if h, _ := c.nodes["node-2"].State().Nodes().KeyAccessHead("node-1"); h.Seq != 2 {
			t.Fatalf("committed head = %+v, want entry 2", h)
		}
	})
}

// lastAuditSeq verifies the audit log in dir and returns the sequence number of its last event.
func lastAuditSeq(t *testing.T, dir string) uint64 {
	t.Helper()
	var chain auditlog.Verifier
	text, err := os.ReadFile(filepath.Join(dir, auditlog.EventLogName, "audit-0001.jsonl"))
	must(t, err)
	for line := range bytes.Lines(text) {
		if complete, ok := bytes.CutSuffix(line, []byte("\n")); ok {
			_, err := chain.VerifyLine(complete)
			must(t, err)
		}
	}
	if len(chain.Gaps) > 0 || chain.NumEntries > 0 && chain.FirstSeq != 1 {
		t.Fatalf("audit log has %d events from %d with gaps %+v, want no gaps from 1",
			chain.NumEntries, chain.FirstSeq, chain.Gaps)
	}
	seq, _ := chain.Head()
	return seq
}
