//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// restoreCluster moves all machines to a new cluster that begins with the old one's final backup.
// Unlike an ordinary restore, it must therefore lose no change. With three nodes or more, the
// clients keep writing, and one node is always without a fault, so it must answer every query.
func restoreCluster(ctx context.Context, t *trial) error {
	if t.numVoters() == 1 {
		// The only voter cannot lose its majority, so the operator shuts the clients out.
		t.workload.pauseMu.Lock()
		defer t.workload.pauseMu.Unlock()
	}
	t.pause(ctx)
	old, err := t.stopAllButLeader(ctx)
	if err != nil {
		return err
	}
	t.workload.markFaultStart()
	backup := filepath.Join(t.dir, "final.snapshot")
	out, err := t.runAuthd(ctx, old, "backup", "save", backup)
	if err != nil && !strings.Contains(out, "was saved, but the backup may lack changes") {
		return err
	}
	t.workload.requireLatestValues()
	first, err := t.startNewCluster(ctx, old, backup)
	if err != nil {
		return err
	}
	if old != first {
		if err := old.stop(); err != nil {
			return err
		}
	}
	if err := os.Remove(backup); err != nil {
		return err
	}

	// The restore has ended the clients' token, so none of them can have overwritten a lost value.
	t.workload.requireLatestValues()
	t.findings, _ = t.workload.verifyOnlyRunningNode(first, nil)
	if err := t.addAdminToken(ctx, first); err != nil {
		return err
	}
	for _, n := range t.otherNodes(first) {
		if err := t.replaceNode(ctx, n); err != nil {
			return err
		}
	}
	if err := t.waitRecovered(ctx, t.nodes...); err != nil {
		return err
	}
	if err := t.waitHealthy(ctx, recoveryTimeout); err != nil {
		return err
	}
	t.isRestored = true
	// The check that follows each trial covers only that trial's domains.
	domains := t.workload.domains()
	if err := t.workload.waitAllNodesCaughtUp(ctx); err != nil {
		return err
	}
	t.workload.verifyDomains(&t.findings, domains)
	// The old data would excuse a later fault for losing these domains.
	return forEach(t.nodes, func(n *node) error { return os.RemoveAll(filepath.Join(n.dataDir(), "set-aside")) })
}

// stopAllButLeader returns the only node that it leaves running. With three nodes or more, it
// first stops a random one, which stands for the node that is no name server, and may be leading.
// It begins again if a stopped node has applied more than the remaining one.
func (t *trial) stopAllButLeader(ctx context.Context) (*node, error) {
	const maxAttempts = 3
	for range maxAttempts {
		if t.numVoters() > 1 {
			if err := t.shuffledNodes()[0].stop(); err != nil {
				return nil, err
			}
		}
		leader, err := t.findLeader(ctx)
		if err != nil {
			return nil, err
		}
		stopped := t.otherNodes(leader)
		if err := forEach(stopped, (*node).stop); err != nil {
			return nil, err
		}
		if isBehind, err := t.isBehind(ctx, leader, stopped); err != nil || !isBehind {
			return leader, err
		}
		if err := forEach(stopped, (*node).start); err != nil {
			return nil, err
		}
		if err := t.waitRecovered(ctx, stopped...); err != nil {
			return nil, err
		}
	}
	return nil, errors.New("the remaining node lacks changes after each attempt")
}

// isBehind reports whether one of the stopped nodes has applied more than the running one.
func (t *trial) isBehind(ctx context.Context, running *node, stopped []*node) (bool, error) {
	var highest uint64
	for _, n := range stopped {
		out, _ := t.runAuthd(ctx, n, "node", "recover", "--config", n.configPath) // it refuses without a reason
		_, number, _ := strings.Cut(out, "applied index is ")
		var index uint64
		if _, err := fmt.Sscanf(number, "%d", &index); err != nil {
			return false, fmt.Errorf("%s printed no applied index: %s", n.id(), out)
		}
		highest = max(highest, index)
	}
	status, _, err := running.fetchStatus(ctx)
	return highest > status.AppliedIndex, err
}

// startNewCluster restores a backup on a stopped machine, and returns that machine once it answers.
// old is the last running node of the old cluster. If it was the only voter, it is that machine.
func (t *trial) startNewCluster(ctx context.Context, old *node, backup string) (*node, error) {
	n := old
	if others := t.otherNodes(old); t.numVoters() > 1 {
		n = others[t.random.IntN(len(others))]
	} else if err := old.stop(); err != nil {
		return nil, err
	}
	out, err := t.runAuthd(ctx, n, "init", "--restore", backup, "--replace", "--yes", "--no-start",
		"--config", n.configPath, "--recovery-file", t.recoveryFile(), "--public-ip", "192.0.2.53")
	if err != nil {
		return nil, err
	}
	if err := errors.Join(n.setMemberID(out), n.start()); err != nil {
		return nil, err
	}
	// From its first answer on, the node must answer every query.
	err = waitFor(ctx, startTimeout, n.id()+" to answer", func() error {
		_, err := queryNode(n.num, t.workload.registers()[0].packedQuery)
		return err
	})
	n.faulty.Store(false)
	return n, err
}

// requireLatestValues forbids all nodes to serve less than any node has served or acknowledged.
func (w *workload) requireLatestValues() {
	for _, r := range w.registers() {
		for i := range r.maxSeenByNode {
			storeMax(&r.maxServedByAllNodes, r.maxSeenByNode[i].Load())
		}
	}
}
