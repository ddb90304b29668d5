package node

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"os/user"
	"slices"
	"strconv"
	"syscall"

	"github.com/pelletier/go-toml/v2"

	"authd/api"
	"authd/cluster"
	"authd/internal/atomicfile"
	"authd/internal/cmdenv"
)

const (
	agentName = "authd-dns-agent" // of its package, user, group and unit
	agentDir  = "/etc/" + agentName

	// agentConfigPath is the configuration file of an agent that is installed from the package.
	agentConfigPath = agentDir + "/agent.toml"

	// The agent's milter gets the first free port in this range.
	usualMilterPort = 8891 // also that of OpenDKIM
	maxMilterPort   = 8899
)

// agentConfigTemplate is the format of the configuration that [Installer.EnableAgent] writes. Its
// arguments are the addresses of the node's API and of the milter.
const agentConfigTemplate = `# The agent signs mail for the mail server on this machine. All keys are described in
# /usr/share/doc/authd-dns/deploy/agent.toml.

# The agent learns of the other nodes from this one. Behind NAT, list the APIs of all of them.
nodes = ["https://%s"]
ca_file = "ca.pem"
token_file = "token"
# To let Prometheus scrape the agent, name an address of this machine:
# metrics_listen = ["192.0.2.11:9301"]
cache_dir = "/var/lib/authd-dns-agent"
cache_key_file = "/run/authd-dns-agent/cache.key"

[milter]
listen = ["%s"]
# If your applications send from other machines, through this mail server, list their addresses here.
# Never list a machine that forwards incoming mail.
# trusted_networks = ["192.0.2.30"]
# An SMTP login is treated as a tenant ID and can send only for that tenant. These logins can send for any tenant:
# trusted_logins = ["billing"]
`

// EnableAgent gives the agent on this machine a token and a configuration, and starts it as a
// milter. From then on, the agent runs independently, like one on another machine.
//
// EnableAgent keeps the files of an agent that is already set up. It does nothing unless the node's
// configuration is at the default path, where the package puts it.
func (in *Installer) EnableAgent(env *cmdenv.Env, admin *api.Client) error {
	if in.Config != defaultConfigPath {
		return nil
	}
	group, groupErr := user.LookupGroup(agentName)
	_, dirErr := os.ReadDir(agentDir)
	isInstalled := groupErr == nil && dirErr == nil
	switch {
	case !isInstalled && in.UsesSystemd():
		return errors.New("the package " + agentName + " is missing. Install it, and repeat this command. " +
			"If another machine sends the mail, add --mail-server-ip instead")
	case !isInstalled: // as in a container
		fmt.Fprintln(env.Stdout, "No agent is installed here. To sign mail, follow docs/how-to/mail-servers.md.")
		return nil
	case isAgentSetUp(agentDir):
		fmt.Fprintf(env.Stderr, "authd: warning: %s already has an agent's files, which were not changed. "+
			"To see whether they work with this cluster, run: authd agent check\n", agentDir)
	default:
		milter, err := freeMilterAddress(net.ListenTCP)
		if err != nil {
			return err
		}
		gid, _ := strconv.Atoi(group.Gid) // always a number on Linux
		if err := in.writeAgentFiles(env.Ctx, admin, gid, milter); err != nil {
			return err
		}
		if milter.Port != usualMilterPort {
			fmt.Fprintf(env.Stderr, "authd: warning: another program has port %d, so the agent listens at %s. "+
				"If the program is OpenDKIM, follow step 3 of docs/how-to/migrate.md.\n", usualMilterPort, milter)
		}
	}
	if in.UsesSystemd() {
		return systemctl(env.Ctx, agentName, "enable --now")
	}
	fmt.Fprintf(env.Stdout, "Without systemd, run this as %s: authd agent run --config %s\n", agentName, agentConfigPath)
	return nil
}

// freeMilterAddress returns the first loopback address, from usualMilterPort up, at which no
// program listens. The agent must not be configured with a port that OpenDKIM uses. It could take
// that port while OpenDKIM restarts, and the mail that OpenDKIM should sign would then leave
// unsigned.
func freeMilterAddress(listen func(string, *net.TCPAddr) (*net.TCPListener, error)) (*net.TCPAddr, error) {
	for port := usualMilterPort; port <= maxMilterPort; port++ {
		addr := &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: port}
		l, err := listen("tcp", addr)
		if err == nil {
			return addr, l.Close()
		}
		if !errors.Is(err, syscall.EADDRINUSE) {
			return nil, err
		}
	}
	return nil, fmt.Errorf("the milter needs one of the ports %d to %d, but other programs have them all. "+
		"Free one, and repeat this command", usualMilterPort, maxMilterPort)
}

// isAgentSetUp reports whether an agent seems to be configured in dir already, so that its files
// must not be overwritten. That is so if dir has a token file, or an agent.toml that is unreadable
// or has another token_file than the example that the package installs.
func isAgentSetUp(dir string) bool {
	if fileExists(dir + "/token") {
		return true
	}
	text, err := readRegularFile(dir + "/agent.toml")
	if errors.Is(err, fs.ErrNotExist) {
		return false
	}
	var config struct {
		TokenFile string `toml:"token_file"`
	}
	return err != nil || toml.Unmarshal(text, &config) != nil || config.TokenFile != "token"
}

// writeAgentFiles adds a token, and writes the agent's files. Only root can change them, and besides
// root, only the group gid can read the token.
func (in *Installer) writeAgentFiles(ctx context.Context, admin *api.Client, gid int, milter net.Addr) error {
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
	err = errors.Join(
		replaceKeepingOriginal(agentConfigPath, fmt.Appendf(nil, agentConfigTemplate, apiAddr, milter)),
		replaceKeepingOriginal(agentDir+"/ca.pem", certificatePEM(ca)),
	)
	if err != nil {
		return err
	}
	token, err := admin.AddToken(ctx, in.agentTokenRequest(apiAddr.Addr()))
	if err != nil {
		return err
	}
	// The token appears last, and complete, because a later run takes it for a finished setup.
	return atomicfile.Write(agentDir+"/token", func(f *os.File) error {
		return errors.Join(fillFile(f, []byte(token.Secret+"\n"), 0o640), f.Chown(0, gid))
	})
}

// replaceKeepingOriginal writes a public file. If it has other content, which may be the operator's,
// it is first renamed to end in ".orig", with a number if that name is taken.
func replaceKeepingOriginal(path string, content []byte) error {
	if old, err := readRegularFile(path); err == nil && bytes.Equal(old, content) {
		return nil
	}
	kept := path + ".orig"
	for n := 2; fileExists(kept); n++ {
		kept = fmt.Sprint(path, ".orig", n)
	}
	if err := os.Rename(path, kept); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return replaceFile(path, content, 0o644)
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
