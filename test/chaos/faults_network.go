//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"
)

// isolate partitions n from its peers in one or both directions, until healPartition is called. DNS
// and API clients can still reach n.
func (t *trial) isolate(n *node, canReceive, canSend bool) error {
	var errs []error
	for _, o := range t.otherNodes(n) {
		if !canSend {
			errs = append(errs, blockTraffic(n, o))
		}
		if !canReceive {
			errs = append(errs, blockTraffic(o, n))
		}
	}
	return errors.Join(errs...)
}

func (tc *testCluster) healPartition(n *node) error {
	var errs []error
	for _, o := range tc.otherNodes(n) {
		errs = append(errs, unblockTraffic(n, o), unblockTraffic(o, n))
	}
	return errors.Join(errs...)
}

// partitionNode returns a fault that isolates a node for a random duration. The node must keep
// answering DNS queries, so it is not marked as faulty.
func partitionNode(canReceive, canSend bool, minDuration, maxDuration time.Duration) nodeFault {
	return func(t *trial, ctx context.Context, n *node) error {
		d := t.randomDuration(minDuration, maxDuration)
		t.workload.markFaultStart()
		if err := t.isolate(n, canReceive, canSend); err != nil {
			return err
		}
		sleep(ctx, d)
		if err := t.healPartition(n); err != nil {
			return err
		}
		return t.waitForWriteAfterFault(ctx)
	}
}

// flapLinks repeatedly blocks and unblocks one direction between two random nodes.
func flapLinks(ctx context.Context, t *trial) error {
	t.workload.markFaultStart()
	for end := time.Now().Add(8 * time.Second); time.Now().Before(end); {
		from := t.nodes[t.random.IntN(numNodes)]
		to := t.otherNodes(from)[t.random.IntN(numNodes-1)]
		if err := blockTraffic(from, to); err != nil {
			return err
		}
		sleep(ctx, t.randomDuration(100*time.Millisecond, 1500*time.Millisecond))
		if t.random.IntN(3) > 0 {
			if err := unblockTraffic(from, to); err != nil {
				return err
			}
		}
	}
	for _, n := range t.nodes {
		if err := t.healPartition(n); err != nil {
			return err
		}
	}
	return t.waitForWriteAfterFault(ctx)
}

// blockInboundPeers prevents other nodes from connecting to the leader n, so that they cannot
// forward writes, while n can still connect to them. It waits until they accept writes again.
func (t *trial) blockInboundPeers(ctx context.Context, n *node) (err error) {
	t.workload.markFaultStart()
	if err := n.setPeerPortBlocked(true); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, n.setPeerPortBlocked(false)) }()
	return t.writeThroughEachNode(ctx, t.otherNodes(n)...)
}

// writeThroughEachNode waits until each of the nodes has accepted a write.
func (t *trial) writeThroughEachNode(ctx context.Context, nodes ...*node) error {
	for _, n := range nodes {
		body := recordBody("level", registerValue(t.workload.uniqueValueCounter.Add(1)))
		if err := t.retryRequest(ctx, n, http.MethodPatch, recordsPath(delegatedDomainName(0)), body, nil); err != nil {
			return fmt.Errorf("write through %s: %w", n.id(), err)
		}
	}
	return nil
}

// changeAllPeerAddrs changes the peer addresses of all nodes at once. It then registers the new
// addresses through the API, as an operator would.
func changeAllPeerAddrs(ctx context.Context, t *trial) error {
	network := 1 + t.random.IntN(200)
	shift := t.random.IntN(numNodes)
	t.workload.markFaultStart()
	for i, n := range t.nodes {
		n.faulty.Store(true)
		next := peerAddress(network, 1+(i+shift)%numNodes)
		if err := n.setPeerAddr(next); err != nil {
			return err
		}
		if err := n.updateAdvertisedAddr(); err != nil {
			return err
		}
	}
	for _, n := range t.nodes {
		if err := t.healPartition(n); err != nil {
			return err
		}
	}
	if err := t.restartAll(); err != nil {
		return err
	}
	chosen := t.nodes[t.random.IntN(numNodes)]
	for _, n := range t.otherNodes(chosen) {
		if err := t.setAddress(ctx, chosen, n); err != nil {
			return err
		}
	}
	if err := t.waitRecovered(ctx, t.nodes...); err != nil {
		return err
	}
	return t.writeThroughEachNode(ctx, t.nodes...)
}

// restartAll kills all nodes and then starts them again.
func (t *trial) restartAll() error {
	return errors.Join(forEach(t.nodes, (*node).kill), forEach(t.nodes, (*node).start))
}

// removeIPv6 removes the IPv6 addresses of all nodes for a while, and meanwhile restarts one node.
// The nodes must keep answering over IPv4, and must answer over IPv6 once the addresses are back.
func removeIPv6(ctx context.Context, t *trial) (err error) {
	defer func() {
		for _, n := range t.nodes {
			err = errors.Join(err, n.setIPv6(true))
		}
	}()
	t.workload.markFaultStart()
	for _, n := range t.nodes {
		if err := n.setIPv6(false); err != nil {
			return err
		}
	}
	chosen := t.nodes[t.random.IntN(numNodes)]
	err = t.killAndRestart(ctx, chosen)
	if err == nil {
		err = t.writeThroughEachNode(ctx, t.nodes...)
	}
	if err != nil {
		return err
	}
	for _, n := range t.nodes {
		if err := n.setIPv6(true); err != nil {
			return err
		}
	}
	for _, n := range t.nodes {
		err := waitFor(ctx, recoveryTimeout, n.id()+" to answer over IPv6", func() error {
			_, err := queryServer(clientFacingAddr6(n.num), t.workload.registers()[0].packedQuery)
			return err
		})
		if err != nil {
			return err
		}
	}
	return nil
}
