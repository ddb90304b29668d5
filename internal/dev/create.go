package dev

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"authd/api"
	"authd/cluster/state"
	"authd/internal/cmdenv"
	"authd/internal/node"
)

// openCluster creates the cluster unless it exists, and loads its admin token.
func (d *localCluster) openCluster() error {
	if !d.exists("node-1.toml") {
		// The configuration of node 1 is written last, because it fixes the options.
		for i := d.numNodes; i >= 1; i-- {
			if err := d.writeNodeConfig(i); err != nil {
				return err
			}
		}
	}
	if !d.exists("admin.token") {
		if err := d.createCluster(); err != nil {
			return err
		}
	}
	token, err := os.ReadFile(d.path("admin.token"))
	if err != nil {
		return err
	}
	if d.adminToken, err = cmdenv.ParseTokenFile(string(token)); err != nil {
		return fmt.Errorf("%s: %w", d.path("admin.token"), err)
	}
	if d.admin, err = d.newClient(d.adminToken, seedTimeout, d.allNodes(d.apiURL)...); err != nil {
		return err
	}
	return d.writeEnvFile()
}

// nodeConfigTemplate is the format of a node's configuration. Eight spare keys are enough to add a
// few customers without waiting, and too few to load the machine.
const nodeConfigTemplate = `# A node of authd dev. deploy/authd.toml documents every key.

id = %[1]q
data_dir = %[1]q
pid_file = "%[1]s/pid"

[dns]
listen = [%[2]q]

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

func (d *localCluster) writeNodeConfig(i int) error {
	name := nodeID(i)
	if err := os.MkdirAll(d.path(name), 0o700); err != nil {
		return err
	}
	// All nodes share one login file, so that a console login code works only once in the whole
	// cluster.
	err := os.Symlink(filepath.Join("..", node.LoginCodeFile), d.path(name, node.LoginCodeFile))
	if err != nil && !errors.Is(err, os.ErrExist) {
		return err
	}
	var demoDNS, tenant string
	if d.simulateDNS {
		demoDNS = d.exampleDNSAddr()
		tenant = state.VerifyAllTenants
	}
	if d.onlyDemoTenantDNS {
		tenant = demoTenant
	}
	text := fmt.Appendf(nil, nodeConfigTemplate,
		name, d.dnsAddr(i), d.apiAddr(i), d.pagesAddr(i), !d.useTLS, d.peerAddr(i), demoDNS, tenant)
	return os.WriteFile(d.path(name+".toml"), text, 0o600)
}

// createCluster initializes node 1 and joins the others, as an operator would, and leaves them
// running. It saves the admin token last, and can be repeated until then.
func (d *localCluster) createCluster() error {
	ctx, cancel := context.WithTimeout(d.Ctx, startupTimeout)
	defer cancel()
	// The cluster's directory may be too deep for a socket's address.
	shortDir, err := os.MkdirTemp("/tmp", "authd-dev")
	if err != nil {
		return err
	}
	defer os.RemoveAll(shortDir)
	socket := filepath.Join(shortDir, "api.sock")
	if err := os.Symlink(d.path(nodeID(1), "api.sock"), socket); err != nil {
		return err
	}
	root, err := api.NewClient(api.ClientConfig{NodeAddresses: []string{"unix:" + socket}})
	if err != nil {
		return err
	}
	defer root.Close()

	for i := 1; i <= d.numNodes; i++ {
		if err := d.installNode(ctx, root, i); err != nil {
			return err
		}
		if err := d.supervisor.startNode(nodeID(i)); err != nil {
			return err
		}
	}
	// The number of voters is always odd.
	if err := d.waitForVoters(ctx, root, (d.numNodes-1)|1); err != nil {
		return err
	}
	// The token does not expire, because the cluster may be resumed months later.
	request := api.AddTokenRequest{Role: "admin", Note: "first admin token", NeverExpires: true}
	_, err = ensureToken(ctx, root, d.path("admin.token"), request)
	return err
}

// installNode writes the files of node i, unless it has them. root is a client of node 1.
func (d *localCluster) installNode(ctx context.Context, root *api.Client, i int) error {
	in := node.Installer{Config: d.path(nodeID(i) + ".toml")}
	if err := in.Open(); err != nil || in.IsNode() {
		return err
	}
	if i == 1 {
		return in.Init(d.Env, node.InitFlags{BrandLabel: seedBrand, RecoveryFile: d.path("recovery.key")})
	}
	if err := d.waitForVoters(ctx, root, 1); err != nil {
		return err
	}
	invitation, err := root.InviteNode(ctx, api.InviteNodeRequest{NodeID: nodeID(i), NodeAddress: d.peerAddr(i)})
	if err != nil {
		return err
	}
	return in.Join(d.Env, invitation.JoinAddress, string(invitation.JoinToken), false)
}

// waitForVoters waits until the cluster has a leader and at least want voters.
func (d *localCluster) waitForVoters(ctx context.Context, root *api.Client, want int) error {
	return d.poll(ctx, 1, "the voters", func() (bool, error) {
		status, err := root.GetStatus(ctx)
		voters := slices.DeleteFunc(status.Nodes, func(m api.Member) bool { return !m.IsVoter })
		return status.LeaderID != "" && len(voters) >= want, err
	})
}
