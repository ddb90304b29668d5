package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/internal/cmdenv"
)

// rejoinStatusTimeout is how long a running node may take to report its role.
const rejoinStatusTimeout = 10 * time.Second

// RejoinCmd implements "authd node rejoin".
type RejoinCmd struct {
	Config string `type:"path" default:"/etc/authd-dns/authd.toml" placeholder:"FILE" help:"Path of the node's configuration file (default: ${default})."`
	Yes    bool   `help:"Skip the confirmation prompt."`
}

func (RejoinCmd) Help() string {
	return `Run this command on a node whose data has diverged or is damaged, or whose disk was restored from a
snapshot. At its next start, the node moves its data to the set-aside subdirectory of data_dir, and
fetches the cluster's data from the leader. It answers no DNS queries until it has that data. Nothing
is deleted.

Another node must be able to become the leader. If this node is the only voter and another has the
good data, use "authd node recover" there instead. Never rejoin a clone of a running node.

    authd node rejoin
    systemctl restart authd-dns
`
}

// Run asks the node's next process to set its data aside.
func (c *RejoinCmd) Run(env *cmdenv.Env) error {
	config, err := LoadConfig(c.Config)
	if err != nil {
		return err
	}
	if _, err := os.Stat(config.DataDir); err != nil {
		return fmt.Errorf("%s has no data to set aside: %w", config.ID, err)
	}
	if leadsAsOnlyVoter(env.Ctx, config.ID, config.DataDir) {
		return fmt.Errorf("nothing was changed: %s is the leader and the only voter, so no node could send it the cluster's data. If another node has the data to keep, stop this node first, and see \"A node has diverged\" in the runbook", config.ID)
	}
	if !c.Yes {
		fmt.Fprintf(env.Stdout, "%s will stop using its data, and will need a leader to get a new copy. Changes that only this node has will no longer be served.\n", config.ID)
		if id, err := env.Prompter()("Type the ID of this node to continue: "); id != config.ID {
			return errors.Join(fmt.Errorf("nothing was changed: %q is not %s; type that ID, or use --yes", id, config.ID), err)
		}
	}
	path, err := cluster.RequestRejoin(config.DataDir, time.Now())
	if err = errors.Join(err, chownTreeToDirOwner(config.DataDir)); err != nil {
		return err
	}
	_, err = fmt.Fprintf(env.Stdout, "At its next start, %s moves its data to %s and rejoins the cluster. If the other nodes have a leader, run: systemctl restart authd-dns\n", config.ID, path)
	return err
}

// leadsAsOnlyVoter reports whether the node is running as the leader, and has no evidence of another
// voter. A stopped node's data cannot tell, because it may predate the other nodes.
func leadsAsOnlyVoter(ctx context.Context, id, dataDir string) bool {
	socket := filepath.Join(dataDir, "api.sock")
	conn, err := net.Dial("unix", socket)
	if err != nil {
		return false // the client would keep retrying
	}
	conn.Close()
	ctx, cancel := context.WithTimeout(ctx, rejoinStatusTimeout)
	defer cancel()
	client, err := api.NewClient(api.ClientConfig{NodeAddresses: []string{"unix:" + socket}})
	if err != nil {
		return false
	}
	defer client.Close()
	status, err := client.GetCluster(ctx)
	if err != nil || status.LeaderID != id || slices.ContainsFunc(status.Nodes, func(m api.Member) bool { return m.IsVoter && m.ID != id }) {
		return false
	}
	issues, err := client.ListIssues(ctx)
	return err != nil || !slices.ContainsFunc(issues.Items, func(i api.Issue) bool { return i.Code == "history_conflict" })
}
