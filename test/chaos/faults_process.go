//go:build linux

package main

import (
	"context"
	"syscall"
	"time"
)

// crashNode kills n, waits until the other nodes accept writes, and restarts it.
func (t *trial) crashNode(ctx context.Context, n *node) error {
	if err := t.markFaultyAndInject(n, n.kill); err != nil {
		return err
	}
	if err := t.waitForWriteAfterFault(ctx); err != nil {
		return err
	}
	sleep(ctx, t.randomDuration(0, 500*time.Millisecond))
	if err := n.start(); err != nil {
		return err
	}
	return t.waitRecovered(ctx, n)
}

// crashAllNodes kills all nodes, and discards their unsynced data if losePower is set. It then
// checks the answers of one node running alone before it starts the others.
func (t *trial) crashAllNodes(ctx context.Context, losePower bool) error {
	for _, n := range t.nodes {
		n.faulty.Store(true)
	}
	t.workload.markFaultStart()
	for _, n := range t.nodes {
		if err := n.signal(syscall.SIGKILL); err != nil {
			return err
		}
	}
	if losePower {
		for _, n := range t.nodes {
			if err := n.disk.fail(); err != nil {
				return err
			}
		}
	}
	for _, n := range t.nodes {
		if err := n.kill(); err != nil {
			return err
		}
		if !losePower {
			continue
		}
		if err := n.disk.remount(); err != nil {
			return err
		}
	}
	first := t.nodes[t.random.IntN(numNodes)]
	if err := t.startAndVerifyAlone(ctx, first, losePower); err != nil {
		return err
	}
	for _, n := range t.otherNodes(first) {
		if err := n.start(); err != nil {
			return err
		}
	}
	if err := t.waitRecovered(ctx, t.nodes...); err != nil {
		return err
	}
	return t.waitForWriteAfterFault(ctx)
}

// startAndVerifyAlone starts n while all other nodes are down, and checks that it still has its
// data.
func (t *trial) startAndVerifyAlone(ctx context.Context, n *node, lostPower bool) error {
	var seen map[*txtRegister]int64
	if lostPower {
		// After a power loss, any node may have lost the writes that not all nodes had confirmed.
		seen = t.workload.resetMaxSeenToConfirmed(n)
	}
	if err := n.start(); err != nil {
		return err
	}
	// Wait only for DNS answers, because the node cannot become ready without a leader.
	err := waitFor(ctx, startTimeout, n.id()+" to answer alone", func() error {
		_, err := queryNode(n.num, t.workload.registers()[0].packedQuery)
		return err
	})
	if err != nil {
		return err
	}
	t.findings, t.unconfirmedWritesLost = t.workload.verifyOnlyRunningNode(n, seen)
	return nil
}

// resetMaxSeenToConfirmed lowers each node's bound for every register to the value that all nodes
// have confirmed. It returns the previous bounds of n.
func (w *workload) resetMaxSeenToConfirmed(n *node) map[*txtRegister]int64 {
	seen := map[*txtRegister]int64{}
	for _, r := range w.registers() {
		seen[r] = r.maxSeenByNode[n.num-1].Load()
		for i := range r.maxSeenByNode {
			r.maxSeenByNode[i].Store(r.maxServedByAllNodes.Load())
		}
	}
	return seen
}

func killAllNodes(ctx context.Context, t *trial) error { return t.crashAllNodes(ctx, false) }
func cutPower(ctx context.Context, t *trial) error     { return t.crashAllNodes(ctx, true) }

// suspendNode returns a fault that suspends a node with SIGSTOP for a random duration.
func suspendNode(minDuration, maxDuration time.Duration) nodeFault {
	return func(t *trial, ctx context.Context, n *node) error {
		d := t.randomDuration(minDuration, maxDuration)
		err := t.markFaultyAndInject(n, n.suspend)
		if err != nil {
			return err
		}
		sleep(ctx, d)
		if err := n.signal(syscall.SIGCONT); err != nil {
			return err
		}
		if err := t.waitForWriteAfterFault(ctx); err != nil {
			return err
		}
		return t.waitRecovered(ctx, n)
	}
}

// rollingRestart restarts the nodes one at a time, as during an upgrade.
func rollingRestart(ctx context.Context, t *trial) error {
	t.workload.markFaultStart()
	if err := t.restartInTurn(ctx, (*node).start); err != nil {
		return err
	}
	return t.waitForWriteAfterFault(ctx)
}

// restartInTurn stops one node at a time, calls start, and waits until the cluster is healthy.
func (t *trial) restartInTurn(ctx context.Context, start func(*node) error) error {
	for _, n := range t.nodes {
		if err := n.stop(); err != nil {
			return err
		}
		if err := start(n); err != nil {
			return err
		}
		if err := t.waitRecovered(ctx, n); err != nil {
			return err
		}
		if err := t.waitHealthy(ctx, recoveryTimeout); err != nil {
			return err
		}
	}
	return nil
}
