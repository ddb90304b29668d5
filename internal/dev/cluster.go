package dev

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"authd/api"
	"authd/internal/cmdenv"
	"authd/internal/node"
	"authd/state"
)

// openCluster creates the cluster unless it exists, and loads its admin token.
func (lc *localCluster) openCluster() error {
	if !lc.exists("node-1.toml") {
		// The configuration of node 1 is written last, because it fixes the options.
		for i := lc.numNodes; i >= 1; i-- {
			if err := lc.writeNodeConfig(i); err != nil {
				return err
			}
		}
	}
	if !lc.exists("admin.token") {
		if err := lc.createCluster(); err != nil {
			return err
		}
	}
	token, err := os.ReadFile(lc.path("admin.token"))
	if err != nil {
		return err
	}
	if lc.adminToken, err = cmdenv.ParseTokenFile(string(token)); err != nil {
		return fmt.Errorf("%s: %w", lc.path("admin.token"), err)
	}
	if lc.admin, err = lc.newClient(lc.adminToken, seedTimeout, lc.allNodes(lc.apiURL)...); err != nil {
		return err
	}
	return lc.writeEnvFile()
}

// nodeConfigTemplate is the format string for a demo node's configuration file. It has the node
// generate eight DKIM keys in advance. That is enough to add a few customers without waiting, and
// does not keep the machine busy.
const nodeConfigTemplate = `# A node of authd dev. deploy/authd.toml documents every key.

id = %[1]q
data_dir = %[1]q
pid_file = "%[1]s/pid"

[dns]
listen = [%[2]q]
query_log_size = "8MiB"

[api]
listen = [%[3]q]
plain_http = %[5]t

[web]
listen = [%[4]q]
plain_http = %[5]t

[peer]
listen = %[6]q
encrypted_ca_file = "authority.pem"

[keys]
kek_file = "kek"
pregenerated_keys = 8

[demo]
enabled = true
dns = %[7]q
tenant = %[8]q
`

func (lc *localCluster) writeNodeConfig(i int) error {
	name := nodeID(i)
	if err := os.MkdirAll(lc.path(name), 0o700); err != nil {
		return err
	}
	// All nodes share one login file, so that a console login code works only once in the whole
	// cluster.
	err := os.Symlink(filepath.Join("..", node.LoginCodeFile), lc.path(name, node.LoginCodeFile))
	if err != nil && !errors.Is(err, os.ErrExist) {
		return err
	}
	var demoDNS, tenant string
	if lc.simulateDNS {
		demoDNS = lc.exampleDNSAddr()
		tenant = state.VerifyAllTenants
	}
	if lc.hasExamples {
		tenant = demoTenant
	}
	text := fmt.Appendf(nil, nodeConfigTemplate,
		name, lc.dnsAddr(i), lc.apiAddr(i), lc.pagesAddr(i), !lc.useTLS, lc.peerAddr(i), demoDNS, tenant)
	if lc.containerID != "" {
		text = append(text, containerConfig...)
	}
	return os.WriteFile(lc.path(name+".toml"), text, 0o600)
}

// createCluster initializes node 1 and joins the others, as an operator would, and leaves them
// running. It saves the admin token last, and can be repeated until then.
func (lc *localCluster) createCluster() error {
	ctx, cancel := context.WithTimeout(lc.Ctx, startupTimeout)
	defer cancel()
	// The cluster's directory may be too deep for a socket's address.
	shortDir, err := os.MkdirTemp("/tmp", "authd-dev")
	if err != nil {
		return err
	}
	defer os.RemoveAll(shortDir)
	socket := filepath.Join(shortDir, "api.sock")
	if err := os.Symlink(lc.path(nodeID(1), "api.sock"), socket); err != nil {
		return err
	}
	root, err := api.NewClient(api.ClientConfig{NodeAddresses: []string{"unix:" + socket}})
	if err != nil {
		return err
	}
	defer root.Close()

	for i := 1; i <= lc.numNodes; i++ {
		if err := lc.installNode(ctx, root, i); err != nil {
			return err
		}
		if err := lc.supervisor.startNode(nodeID(i)); err != nil {
			return err
		}
	}
	// The number of voters is always odd.
	if err := lc.waitForVoters(ctx, root, (lc.numNodes-1)|1); err != nil {
		return err
	}
	// The token does not expire, because the cluster may be resumed months later.
	request := api.AddTokenRequest{Role: "admin", Note: "first admin token", NeverExpires: true}
	_, err = ensureToken(ctx, root, lc.path("admin.token"), request)
	return err
}

// installNode writes the files of node i, unless it has them. root is a client of node 1.
func (lc *localCluster) installNode(ctx context.Context, root *api.Client, i int) error {
	in := node.Installer{Config: lc.path(nodeID(i) + ".toml")}
	if err := in.Open(); err != nil || in.IsNode() {
		return err
	}
	if i == 1 {
		return in.Init(lc.Env, node.InitFlags{BrandLabel: seedBrand, RecoveryFile: lc.path("recovery.key")})
	}
	if err := lc.waitForVoters(ctx, root, 1); err != nil {
		return err
	}
	invitation, err := root.InviteNode(ctx, api.InviteNodeRequest{NodeID: nodeID(i), NodeAddress: lc.peerAddr(i)})
	if err != nil {
		return err
	}
	return in.Join(lc.Env, invitation.JoinAddress, string(invitation.JoinToken), false)
}

// waitForVoters waits until the cluster has a leader and at least want voters.
func (lc *localCluster) waitForVoters(ctx context.Context, root *api.Client, want int) error {
	return lc.poll(ctx, 1, "the voters", func() (bool, error) {
		status, err := root.GetStatus(ctx)
		voters := slices.DeleteFunc(status.Nodes, func(m api.Member) bool { return !m.IsVoter })
		return status.LeaderID != "" && len(voters) >= want, err
	})
}

// startCluster starts the nodes and waits until all are ready. It then seeds a new cluster, prints
// the guide and starts the mail server.
func (lc *localCluster) startCluster() error {
	for _, id := range lc.allNodes(nodeID) {
		if err := lc.supervisor.startNode(id); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithTimeout(lc.Ctx, startupTimeout)
	defer cancel()
	for i := 1; i <= lc.numNodes; i++ {
		if err := lc.waitForNode(ctx, i); err != nil {
			return err
		}
	}
	ctx, cancel = context.WithTimeout(lc.Ctx, seedTimeout)
	defer cancel()
	if err := lc.seedCluster(ctx); err != nil {
		return fmt.Errorf("seeding the cluster: %w", err)
	}
	if err := lc.updateLeaderSymlink(ctx); err != nil {
		return err
	}
	if err := lc.printGuide(ctx); err != nil || !lc.simulateDNS {
		return err
	}
	if err := lc.startMailServer(ctx); err != nil {
		return fmt.Errorf("starting the simulated mail server: %w", err)
	}
	return nil
}

// poll calls isDone until it reports true without an error. It fails if a node exits or ctx is
// done, in which case the error includes the log of node i.
func (lc *localCluster) poll(ctx context.Context, i int, what string, isDone func() (bool, error)) error {
	for ; ; time.Sleep(pollInterval) {
		if err := lc.supervisor.checkRunning(); err != nil {
			return err
		}
		done, err := isDone()
		if done && err == nil {
			return nil
		}
		if ctx.Err() != nil {
			return fmt.Errorf("waiting for %s: %w\n%s", what, cmp.Or(err, ctx.Err()), lc.supervisor.logTail(nodeID(i)))
		}
	}
}

// waitForNode waits until node i is ready, accepts the admin token and knows a leader.
func (lc *localCluster) waitForNode(ctx context.Context, i int) error {
	c, err := lc.newClient(lc.adminToken, -1, lc.apiURL(i))
	if err != nil {
		return err
	}
	defer c.Close()
	// A node that is marked down never reports that it is ready.
	servesMarkedDown := func(m api.Member) bool { return m.ID == nodeID(i) && m.MarkedDown != nil && m.ServesDNS }
	return lc.poll(ctx, i, nodeID(i), func() (bool, error) {
		status, err := c.GetStatus(ctx)
		if err == nil && !slices.ContainsFunc(status.Nodes, servesMarkedDown) {
			_, err = c.GetReadiness(ctx)
		}
		return status.LeaderID != "", err
	})
}

// monitorNodes reports node exits and leader changes until the command is interrupted.
func (lc *localCluster) monitorNodes() {
	tick := time.Tick(leaderPollInterval)
	for {
		select {
		case <-lc.Ctx.Done():
			return
		case <-tick:
			// An error means that no node answers. The node exits are reported separately.
			ctx, cancel := context.WithTimeout(lc.Ctx, startupTimeout)
			_ = lc.updateLeaderSymlink(ctx)
			cancel()
		case e := <-lc.supervisor.exits:
			lc.reportNodeExit(e)
		}
	}
}

// reportNodeExit prints that a node has exited, whether the cluster has lost its quorum, and how to
// restart the node.
func (lc *localCluster) reportNodeExit(e *nodeProcess) {
	running, consequence := 0, ""
	for _, id := range lc.allNodes(nodeID) {
		if _, ok := lc.supervisor.runningPID(id); ok {
			running++
		}
	}
	if running <= lc.numNodes/2 {
		consequence = "Quorum is lost: no changes are possible until a majority of the nodes is running. "
	}
	lc.display.printEvent("%s exited (%s). %sTo restart it, run:  %s",
		e.name, e.cmd.ProcessState, consequence, lc.restartCommand(e.name))
}

// killLeader kills the leader's process, and returns the text to show to the user.
func (lc *localCluster) killLeader() (string, error) {
	id, err := os.Readlink(lc.path("leader"))
	pid, isRunning := lc.supervisor.runningPID(id)
	if err != nil || !isRunning {
		return "", errors.New("no leader is running: wait for an election, or restart a node")
	}
	return "killed " + id + " with SIGKILL", syscall.Kill(pid, syscall.SIGKILL)
}

// updateLeaderSymlink points DIR/leader at the data directory of the current leader, and prints an
// event if the leader has changed.
func (lc *localCluster) updateLeaderSymlink(ctx context.Context) error {
	cluster, err := lc.admin.GetStatus(ctx)
	if err != nil || cluster.LeaderID == "" || cluster.LeaderID == lc.leaderID {
		return err
	}
	if lc.leaderID != "" {
		lc.display.printEvent("%s is now the leader", cluster.LeaderID)
	}
	lc.leaderID = cluster.LeaderID
	return replaceSymlink(lc.leaderID, lc.path("leader"))
}

func replaceSymlink(target, link string) error {
	if err := os.Remove(link); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return os.Symlink(target, link)
}
