package dev

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"slices"
	"time"

	"authd/api"
)

// startCluster starts the nodes and waits until all are ready. It then seeds a new cluster, prints
// the guide and starts the mail server.
func (d *localCluster) startCluster() error {
	for i := 1; i <= d.numNodes; i++ {
		if err := d.supervisor.startNode(nodeID(i)); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithTimeout(d.Ctx, startupTimeout)
	defer cancel()
	for i := 1; i <= d.numNodes; i++ {
		if err := d.waitForNode(ctx, i); err != nil {
			return err
		}
	}
	c, err := d.newAdminClient(0, seedTimeout)
	if err != nil {
		return err
	}
	ctx, cancel = context.WithTimeout(d.Ctx, seedTimeout)
	defer cancel()
	if err := d.seedCluster(ctx, c); err != nil {
		return fmt.Errorf("seeding the cluster: %w", err)
	}
	if err := d.updateLeaderSymlink(ctx, c); err != nil {
		return err
	}
	if err := d.printGuide(ctx, c); err != nil || !d.simulateDNS {
		return err
	}
	if err := d.startMailServer(ctx, c); err != nil {
		return fmt.Errorf("starting the simulated mail server: %w", err)
	}
	return nil
}

// waitForNode waits until node i is ready, accepts the admin token and knows a leader.
func (d *localCluster) waitForNode(ctx context.Context, i int) error {
	c, err := d.newAdminClient(i, -1)
	if err != nil {
		return err
	}
	defer c.Close()
	for {
		if err := d.checkRunning(i); err != nil {
			return err
		}
		_, err := c.GetReadiness(ctx)
		switch reply, clusterErr := c.GetStatus(ctx); {
		case clusterErr != nil:
			err = clusterErr
		case reply.LeaderID == "":
			err = errors.New("no known leader")
		case isNotReadyError(err) && isServingButMarkedDown(&reply, nodeID(i)):
			err = nil
		}
		if err == nil {
			return nil
		}
		select {
		case <-ctx.Done():
			if d.Ctx.Err() != nil {
				return d.Ctx.Err()
			}
			return fmt.Errorf("%s is not ready after %s: %w\n%s", nodeID(i), startupTimeout, err, d.supervisor.logTail(nodeID(i)))
		case <-time.After(pollInterval):
		}
	}
}

// isNotReadyError reports whether err is a node's reply that it is not ready.
func isNotReadyError(err error) bool {
	p, ok := errors.AsType[*api.Problem](err)
	return ok && p.Status == http.StatusServiceUnavailable
}

// isServingButMarkedDown reports whether a node answers DNS but has been marked down. Such a node
// never reports that it is ready.
func isServingButMarkedDown(c *api.Status, id string) bool {
	return slices.ContainsFunc(c.Nodes, func(m api.Member) bool { return m.ID == id && m.MarkedDown != nil && m.ServesDNS })
}

// monitorNodes reports node exits and leader changes until the command is interrupted.
func (d *localCluster) monitorNodes() {
	c, err := d.newAdminClient(0, startupTimeout)
	if err != nil {
		return // cannot happen, because startCluster created the same client
	}
	defer c.Close()
	tick := time.NewTicker(leaderPollInterval)
	defer tick.Stop()
	for {
		select {
		case <-d.Ctx.Done():
			return
		case <-tick.C:
			// An error means that no node answers. The node exits are reported separately.
			_ = d.updateLeaderSymlink(d.Ctx, c)
		case e := <-d.supervisor.exits:
			d.reportNodeExit(e)
		}
	}
}

// reportNodeExit prints that a node has exited, whether the cluster has lost its quorum, and how to
// restart the node.
func (d *localCluster) reportNodeExit(e nodeExit) {
	running, consequence := 0, ""
	for i := range d.numNodes {
		if _, ok := d.supervisor.runningPID(nodeID(i + 1)); ok {
			running++
		}
	}
	if running <= d.numNodes/2 {
		consequence = "Quorum is lost: no changes are possible until a majority of the nodes is running. "
	}
	d.display.printEvent("%s exited (%s). %sTo restart it, run:  authd serve --config %s 2>>%s &", e.name, e.status, consequence, d.displayPath(e.name+".toml"), d.displayPath(e.name, "log"))
}

// updateLeaderSymlink points DIR/leader at the data directory of the current leader, and prints an
// event if the leader has changed.
func (d *localCluster) updateLeaderSymlink(ctx context.Context, c *api.Client) error {
	cluster, err := c.GetStatus(ctx)
	if err != nil || cluster.LeaderID == "" || cluster.LeaderID == d.leaderID {
		return err
	}
	if d.leaderID != "" {
		d.display.printEvent("%s is now the leader", cluster.LeaderID)
	}
	d.leaderID = cluster.LeaderID
	link := d.path("leader")
	if err := os.Remove(link); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return os.Symlink(d.leaderID, link)
}
