package node

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"os/user"
	"slices"
	"strconv"
	"strings"

	"authd/api"
	"authd/cluster"
	"authd/internal/cmdenv"
)

const (
	agentName = "authd-dns-agent" // of its package, user, group and unit
	agentDir  = "/etc/" + agentName

	// AgentConfigPath is the configuration file of an agent that is installed from the package.
	AgentConfigPath = agentDir + "/agent.toml"
)

// agentConfigTemplate is the format of the configuration that [Installer.EnableAgent] writes. Its
// argument is the address of the node's API.
const agentConfigTemplate = `# The agent signs mail for the mail server on this machine. All keys are described in
# /usr/share/doc/authd-dns/deploy/agent.toml.

# List the APIs of all your nodes. If one is down, the agent asks the next.
nodes = ["https://%s"]
ca_file = "ca.pem"
token_file = "token"
# To let Prometheus scrape the agent, name an address of this machine:
# metrics_listen = ["192.0.2.11:9301"]
cache_dir = "/var/lib/authd-dns-agent"
cache_key_file = "/run/authd-dns-agent/cache.key"

[milter]
listen = ["127.0.0.1:8891"]
# If your applications send from other machines, through this mail server, list their networks here:
# trusted_networks = ["192.0.2.0/24"]
# An SMTP login is treated as a tenant ID and can send only for that tenant. These logins can send for any tenant:
# trusted_logins = ["billing"]
`

// EnableAgent gives the agent on this machine a token and a configuration, and starts it as a milter.
// From then on, it is an agent like any other, and the node takes no care of it.
//
// EnableAgent keeps the files of an agent that is already set up. It does nothing unless the node has
// the package's paths.
func (in *Installer) EnableAgent(env *cmdenv.Env, admin *api.Client) error {
	if in.Config != defaultConfigPath {
		return nil
	}
	group, groupErr := user.LookupGroup(agentName)
	files, dirErr := os.ReadDir(agentDir)
	isInstalled := groupErr == nil && dirErr == nil
	// The package brings only agent.toml, of which editors leave copies.
	isCredential := func(f fs.DirEntry) bool { return !strings.Contains(f.Name(), "agent.toml") }
	switch {
	case !isInstalled && in.UsesSystemd():
		return errors.New("the package " + agentName + " is missing. Install it, and repeat this command. " +
			"If another machine sends the mail, add --mail-server-ip instead")
	case !isInstalled: // as in a container
		fmt.Fprintln(env.Stdout, "No agent is installed here. To sign mail, follow docs/how-to/mail-servers.md.")
		return nil
	case slices.ContainsFunc(files, isCredential):
		fmt.Fprintf(env.Stderr, "authd: warning: %s already has an agent's files, which were not changed. "+
			"To see whether they work with this cluster, run: authd agent check\n", agentDir)
	default:
		gid, _ := strconv.Atoi(group.Gid) // always a number on Linux
		if err := in.writeAgentFiles(env.Ctx, admin, gid); err != nil {
			return err
		}
	}
	if in.config.API.CertFile != "" {
		fmt.Fprintf(env.Stderr, "authd: warning: the agent defers mail unless nodes and ca_file in %s "+
			"match the certificate in api.cert_file\n", AgentConfigPath)
	}
	if in.UsesSystemd() {
		return systemctl(env.Ctx, agentName, "enable --now")
	}
	fmt.Fprintf(env.Stdout, "Without systemd, run this as %s: authd agent run --config %s\n", agentName, AgentConfigPath)
	return nil
}

// writeAgentFiles adds a token, and writes the agent's files. Only root can change them, and besides
// root, only the group gid can read the token.
func (in *Installer) writeAgentFiles(ctx context.Context, admin *api.Client, gid int) error {
	ca, err := cluster.ReadCA(in.config.Peer.EncryptedCAFile)
	if err != nil {
		return err
	}
	// Avoid loopback, so that all nodes see the agent at the same address.
	apiAddr := in.config.API.Listen[0].AddrPort
	if apiAddr.Addr().IsUnspecified() {
		apiAddr = netip.AddrPortFrom(hostIP(in.PeerAddress()), apiAddr.Port())
	}
	if interfaceAddress(apiAddr.Addr()) != apiAddr.Addr() { // the node has a host name, or is behind NAT
		apiAddr = in.config.localAPIAddr()
	}
	token, err := admin.AddToken(ctx, in.agentTokenRequest(apiAddr.Addr()))
	if err != nil {
		return err
	}
	// The operator may have edited the package's example.
	if err := os.Rename(AgentConfigPath, AgentConfigPath+".orig"); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return errors.Join(
		createFile(AgentConfigPath, fmt.Appendf(nil, agentConfigTemplate, apiAddr), 0o644),
		createFile(agentDir+"/ca.pem", certificatePEM(ca), 0o644),
		createFile(agentDir+"/token", []byte(string(token.Secret)+"\n"), 0o640),
		os.Lchown(agentDir+"/token", 0, gid),
	)
}

// agentTokenRequest asks for a token that works only from this machine. The local node sees the agent
// at apiIP, and behind NAT, the others may see another address.
func (in *Installer) agentTokenRequest(apiIP netip.Addr) api.AddTokenRequest {
	r := api.AddTokenRequest{Role: "signer", EnforcesFrom: true, Note: "agent on " + in.ID()}
	peer := hostIP(in.PeerAddress())
	for _, ip := range []netip.Addr{apiIP, interfaceAddress(peer), peer, in.PublicIP} {
		subnet := netip.PrefixFrom(ip, ip.BitLen()).String()
		if ip.IsValid() && !slices.Contains(r.AllowedSubnets, subnet) {
			r.AllowedSubnets = append(r.AllowedSubnets, subnet)
		}
	}
	return r
}
