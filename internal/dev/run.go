package dev

import (
	"cmp"
	"context"
	"errors"
	"fmt"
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
	ctx, cancel = context.WithTimeout(d.Ctx, seedTimeout)
	defer cancel()
	if err := d.seedCluster(ctx); err != nil {
		return fmt.Errorf("seeding the cluster: %w", err)
	}
	if err := d.updateLeaderSymlink(ctx); err != nil {
		return err
	}
	if err := d.printGuide(ctx); err != nil || !d.simulateDNS {
		return err
	}
	if err := d.startMailServer(ctx); err != nil {
		return fmt.Errorf("starting the simulated mail server: %w", err)
	}
	return nil
}

// poll calls isDone until it reports true without an error. It fails if a node exits or ctx is
// done, in which case the error includes the log of node i.
func (d *localCluster) poll(ctx context.Context, i int, what string, isDone func() (bool, error)) error {
	for ; ; time.Sleep(pollInterval) {
		if err := d.supervisor.checkRunning(); err != nil {
			return err
		}
		done, err := isDone()
		if done && err == nil {
			return nil
		}
		if ctx.Err() != nil {
			return fmt.Errorf("waiting for %s: %w\n%s", what, cmp.Or(err, ctx.Err()), d.supervisor.logTail(nodeID(i)))
		}
	}
}

// waitForNode waits until node i is ready, accepts the admin token and knows a leader.
func (d *localCluster) waitForNode(ctx context.Context, i int) error {
	c, err := d.newClient(d.adminToken, -1, d.apiURL(i))
	if err != nil {
		return err
	}
	defer c.Close()
	// A node that is marked down never reports that it is ready.
	servesMarkedDown := func(m api.Member) bool { return m.ID == nodeID(i) && m.MarkedDown != nil && m.ServesDNS }
	return d.poll(ctx, i, nodeID(i), func() (bool, error) {
		status, err := c.GetStatus(ctx)
		if err == nil && !slices.ContainsFunc(status.Nodes, servesMarkedDown) {
			_, err = c.GetReadiness(ctx)
		}
		return status.LeaderID != "", err
	})
}

// monitorNodes reports node exits and leader changes until the command is interrupted.
func (d *localCluster) monitorNodes() {
	tick := time.NewTicker(leaderPollInterval)
	defer tick.Stop()
	for {
		select {
		case <-d.Ctx.Done():
			return
		case <-tick.C:
			// An error means that no node answers. The node exits are reported separately.
			ctx, cancel := context.WithTimeout(d.Ctx, startupTimeout)
			_ = d.updateLeaderSymlink(ctx)
			cancel()
		case e := <-d.supervisor.exits:
			d.reportNodeExit(e)
		}
	}
}

// reportNodeExit prints that a node has exited, whether the cluster has lost its quorum, and how to
// restart the node.
func (d *localCluster) reportNodeExit(e *nodeProcess) {
	running, consequence := 0, ""
	for i := range d.numNodes {
		if _, ok := d.supervisor.runningPID(nodeID(i + 1)); ok {
			running++
		}
	}
	if running <= d.numNodes/2 {
		consequence = "Quorum is lost: no changes are possible until a majority of the nodes is running. "
	}
	d.display.printEvent("%s exited (%s). %sTo restart it, run:  authd serve --config %s 2>>%s &",
		e.name, e.cmd.ProcessState, consequence, d.displayPath(e.name+".toml"), d.displayPath(e.name, "log"))
}

// updateLeaderSymlink points DIR/leader at the data directory of the current leader, and prints an
// event if the leader has changed.
func (d *localCluster) updateLeaderSymlink(ctx context.Context) error {
	cluster, err := d.admin.GetStatus(ctx)
	if err != nil || cluster.LeaderID == "" || cluster.LeaderID == d.leaderID {
		return err
	}
	if d.leaderID != "" {
		d.display.printEvent("%s is now the leader", cluster.LeaderID)
	}
	d.leaderID = cluster.LeaderID
	return replaceSymlink(d.leaderID, d.path("leader"))
}

func replaceSymlink(target, link string) error {
	if err := os.Remove(link); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return os.Symlink(target, link)
}
