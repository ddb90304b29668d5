package cluster

import (
	"bytes"
	"context"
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
	c := newTestCluster(t, 3)
	c.startAll()
	snapshot := saveBackup(t, c.waitForLeader())
	addTenants(t, c.waitForLeader(), "gone", 5)
	waitLogged := func(text string) {
		t.Helper()
		for id := range c.nodes {
			eventually(t, id+" to write "+text, func() bool {
				lines, _ := os.ReadFile(filepath.Join(c.dataDir(id), auditlog.EventLogName, "audit-0001.jsonl"))
				return bytes.Contains(lines, []byte(text))
			})
		}
	}
	waitLogged("gone-04")
	c.restoreOnLeader(snapshot)
	waitLogged(`"gap":`)
}

// Every node writes every event to its audit log, even if it was killed in between.
func TestAuditLogCompleteOnEveryNode(t *testing.T) {
	c := newTestCluster(t, 3)
	c.startAll()
	c.waitForLeader()
	add := func(id string) uint64 {
		t.Helper()
		ids := []string{"node-1", "node-2"}
		return addTenant(t, c.nodes[ids[len(id)%2]], id)
	}
	add("t1")
	c.kill("node-3")
	c.waitForLeader()
	last := add("t22")
	c.start("node-3")
	must(t, c.nodes["node-3"].WaitApplied(timeoutContext(t, testTimeout), last))
	must(t, c.nodes["node-1"].WaitApplied(timeoutContext(t, testTimeout), last))
	eventually(t, "all nodes to write their audit logs", func() bool {
		for _, id := range []string{"node-1", "node-2", "node-3"} {
			head, _ := c.nodes[id].State().AuditLog().Head()
			if lastAuditSeq(t, c.dataDir(id)) < head || head < 2 {
				return false
			}
		}
		return true
	})
}

// The response to a write is lost. A retry with the same idempotency key returns the original
// result.
func TestIdempotentRetryAppliesOnce(t *testing.T) {
	c := newTestCluster(t, 3)
	c.startAll()
	c.waitForLeader()
	n := c.nodes["node-1"]
	addTenant(t, n, "acme")
	actor := Actor{ID: "a1", Idempotency: state.NewIdempotency("a1", "key", []byte("suspend"))}
	ctx, cancel := context.WithCancel(context.Background())
	errc := make(chan error, 1)
	go func() {
		_, _, err := n.Propose(ctx, actor, accounts.PatchTenant{ID: "acme", Suspended: new(true)})
		errc <- err
	}()
	var original state.Result
	eventually(t, "the write to be committed", func() (ok bool) {
		original, ok = n.State().CachedIdempotentResult(actor.Idempotency)
		return ok
	})
	cancel()
	<-errc
	mustCommit(t, n, accounts.PatchTenant{ID: "acme", Suspended: new(false)})
	// The result is the same through every node.
	for _, id := range []string{"node-2", "node-3", "node-1"} {
		results, _ := proposeWithRetry(t, c.nodes[id], actor, accounts.PatchTenant{ID: "acme", Suspended: new(true)})
		if results[0].FirstAppliedIndex != original.FirstAppliedIndex || !results[0].Changed {
			t.Errorf("retry through %s = %+v, want the result of index %d", id, results[0], original.FirstAppliedIndex)
		}
	}
	if tenant, _ := n.State().Accounts().Tenant("acme"); tenant.Suspended {
		t.Error("the retry was applied a second time")
	}
}

// If the first key access after an idle period were committed only after a minute, an attacker
// could truncate the log before the cluster knew of the access.
func TestFirstKeyAccessIsCommittedImmediately(t *testing.T) {
	c := newTestCluster(t, 1)
	if c.tuning.accessLogHeadInterval < 30*time.Second {
		t.Fatalf("accessLogHeadInterval = %s, want at least 30s for the test to prove anything",
			c.tuning.accessLogHeadInterval)
	}
	c.startAll()
	n := c.waitForLeader()
	must(t, n.KeyAccessLog.RecordKeyRead(auditlog.KeyRead{TokenID: "one", Fingerprint: "1"}))
	eventually(t, "the head of the key access log to be committed", func() bool {
		h, ok := n.State().Nodes().KeyAccessHead("node-1")
		return ok && h.Seq == 1
	})
}

// The cluster learns the head of a node's key access log, even if the accesses happened without a
// quorum.
func TestKeyAccessLogHeadIsReplicated(t *testing.T) {
	c := newTestCluster(t, 3)
	c.tuning.accessLogHeadInterval = 200 * time.Millisecond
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
	c.waitForLeader()
	eventually(t, "all nodes to know the head", func() bool {
		for _, other := range c.nodes {
			h, ok := other.State().Nodes().KeyAccessHead("node-1")
			isLatest := ok && h.Seq == seq && h.LastEntryHash == hash
			if !isLatest || h.RepeatedFetches != repeats {
				return false
			}
		}
		return true
	})
	c.stop("node-1")
	must(t, os.RemoveAll(filepath.Join(c.dataDir("node-1"), auditlog.KeyAccessLogName)))
	c.start("node-1")
	n = c.nodes["node-1"]
	eventually(t, "the deleted log to be reported", func() bool {
		return strings.Contains(issueMessages(n), "the cluster recorded entry 1 with")
	})
	must(t, n.KeyAccessLog.RecordKeyRead(auditlog.KeyRead{TokenID: "one", Fingerprint: "1"}))
	eventually(t, "the key access log to continue", func() bool {
		h, _ := c.nodes["node-2"].State().Nodes().KeyAccessHead("node-1")
		return h.Seq == 2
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
