// Package dev implements "authd dev", which runs a real cluster on the loopback interface for
// demonstrations and development. Around the cluster it simulates customers and their DNS provider,
// a mail server, a receiver that verifies DKIM, and an attacker who steals a key. It is not meant
// for production.
//
// Start with [Command] and localCluster. The nodes run as child processes of a supervisor, and the
// simulation uses only their public API and DNS.
package dev

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"authd/api"
	"authd/api/english"
	"authd/internal/cmdenv"
	"authd/internal/node"
)

// Command is the "authd dev" command, which runs a cluster on the loopback interface. Its fields
// are the command's flags.
type Command struct {
	Nodes       *int   `placeholder:"N" help:"Number of nodes, from 1 to 9 (default: 3)."`
	DataDir     string `default:"authd-dev" type:"path" placeholder:"DIR" help:"Data directory of the cluster (default: ./authd-dev)."`
	DNSPort     *int   `placeholder:"PORT" help:"DNS port of node 1 (default: 5301). Further nodes use consecutive ports. Each node also uses its DNS port plus 2000 for peer traffic."`
	APIPort     *int   `placeholder:"PORT" help:"API port of node 1 (default: 8301). Further nodes use consecutive ports. The web pages use this port plus 19."`
	Examples    bool   `xor:"what" help:"Add example customers with every kind of misconfiguration, for developing integrations. No mail is sent."`
	Empty       bool   `xor:"what" help:"Start without customers, and send no mail."`
	KeyLocation string `placeholder:"nodes" enum:"nodes," default:"" help:"Set to nodes to sign on the nodes, so that the mail server holds no private keys."`
	TLS         bool   `help:"Serve the API and the web pages over TLS, as in production. The CA certificate is DIR/ca.pem."`
	Container   bool   `help:"Run in a container: accept connections on its private addresses, and send webhooks to private networks. Publish the ports only on 127.0.0.1, and never use the host's network, because the demo's controls have no password."`
}

// Help returns the detailed help text of the command.
func (Command) Help() string {
	return `Starts real nodes on this machine, each with its own data directory, and a mail server that
continuously sends mail for four customers. A receiver looks up each message's key in DNS and
verifies the signature. The last line of the output counts the messages:

    1,204 sent · 1,204 verified · 0 failed

The lines above it explain how to rotate a key, simulate a key theft, kill the leader, delete a
record, and act as a customer.

The customers' domains end in .example. Their simulated DNS provider is at http://127.0.0.1:8310, or
at the port in --api-port plus 9. A domain that you add works as soon as you create its records
there.

Keys follow the production rules with short waits. The receiver has no DNS cache, so a new key signs
within seconds, and an old one is revoked after minutes. With --empty, these waits take an hour
and 22 days, as in production.

With --examples, the customers have every kind of misconfiguration, as "authd domain list" shows. Only the
records of the tenant initech are checked in that mode. All other tenants' records are treated as
found.

    DIR/env             API address and token for your shell; load it with ". authd-dev/env"
    DIR/admin.token     admin token
    DIR/app.token       token for your application, except with --empty; see docs/how-to/application.md
    DIR/node-N.toml     configuration of node N
    DIR/node-N/         data, log, queries.log and process ID (in "pid") of node N
    DIR/leader/         the same files for the current leader

Press Ctrl-C to stop all nodes. Rerun the command to restart them with their data, or remove the
directory to start over.

Examples:

    authd dev
    authd dev --nodes 1 --data-dir /tmp/one --dns-port 5401 --api-port 8401
    authd dev --examples --data-dir /tmp/examples
`
}

// These are the limits, port layout and timeouts of a local cluster.
const (
	maxNodes       = 9
	peerPortOffset = 2000 // added to a node's DNS port
	// Example DNS and its control panel use the ports after those of the last possible node.
	exampleDNSPortOffset = maxNodes
	pagesProxyPortOffset = node.PagesPortOffset + maxNodes
	startupTimeout       = 60 * time.Second // for all nodes to become ready
	// Seeding can be slow on a busy machine, because keys are generated at the lowest priority.
	seedTimeout        = 5 * time.Minute
	shutdownTimeout    = time.Minute // for all nodes to stop
	pollInterval       = 30 * time.Millisecond
	leaderPollInterval = time.Second
)

// A localCluster is a cluster that runs on the loopback interface and keeps all of its files in one
// directory.
type localCluster struct {
	*cmdenv.Env
	dir              string
	numNodes         int
	dnsPort          int
	apiPort          int
	useTLS           bool // the API is served with the nodes' certificates
	useRemoteSigning bool // the nodes sign, and the mail server has no private keys
	simulateDNS      bool // Example DNS is running
	// hasExamples is set for --examples. No mail is sent then, and only the domains of demoTenant get
	// scheduled DNS checks.
	hasExamples bool
	containerID string // empty without --container
	leaderID    string
	admin       *api.Client // for any node
	adminToken  string
	display     *statusDisplay
	supervisor  *supervisor
	dnsProvider *fakeDNSProvider // nil unless simulateDNS is set
	mailServer  *mailServer      // nil until the mail server is started
}

// Run starts the cluster, creating it if necessary, and runs it until the context of env is
// canceled.
func (c *Command) Run(env *cmdenv.Env) (err error) {
	if err := os.MkdirAll(c.DataDir, 0o700); err != nil {
		return fmt.Errorf("starting cluster: %w", err)
	}
	lock, err := lockDirectory(c.DataDir)
	if err != nil {
		return err
	}
	defer lock.Close()
	d := &localCluster{
		Env:              env,
		dir:              c.DataDir,
		display:          newStatusDisplay(env.Stdout),
		useRemoteSigning: c.KeyLocation != "",
	}
	if err := d.resolveOptions(c); err != nil {
		return err
	}
	if d.supervisor, err = newSupervisor(d); err != nil {
		return fmt.Errorf("starting cluster: %w", err)
	}
	// Check the ports before writing any configuration, because it fixes the ports for good.
	if err := d.checkPortsFree(); err != nil {
		return err
	}
	if c.Container {
		if err := d.enterContainer(env.Ctx); err != nil {
			return fmt.Errorf("--container: %w", err)
		}
	}
	defer func() {
		if env.Ctx.Err() != nil {
			err = nil
		}
		err = errors.Join(err, d.supervisor.stopAll())
	}()
	fmt.Fprintf(d.Stdout, "Starting %s in %s\n", english.Count(d.numNodes, "node"), d.displayPath())
	if err := d.openCluster(); err != nil {
		return fmt.Errorf("preparing %s: %w", d.dir, err)
	}
	// Setup links point to this proxy, so they keep working after the user kills the node that created
	// them.
	proxy, err := startProxy(d.pagesProxyAddr(), d.allNodes(d.pagesAddr)...)
	if err != nil {
		return fmt.Errorf("start proxy for web pages: %w", err)
	}
	defer proxy.Close()
	if d.simulateDNS {
		d.dnsProvider, err = openFakeDNSProvider(d.path("example-dns.json"), d.exampleDNSAddr(), d.controlPanelAddr())
		if err != nil {
			return err
		}
		defer d.dnsProvider.close()
		panel, err := d.startControlPanel()
		if err != nil {
			return err
		}
		defer panel.Close()
	}
	if err := d.startCluster(); err != nil {
		return err
	}
	d.monitorNodes()
	d.display.finish()
	fmt.Fprintln(env.Stdout, "stopping")
	return nil
}

// lockDirectory takes an exclusive lock on dir, so that only one cluster uses it. The lock is
// released when the returned file is closed or the process exits.
func lockDirectory(dir string) (*os.File, error) {
	f, err := os.OpenFile(filepath.Join(dir, "lock"), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, fmt.Errorf("locking %s: %w", dir, err)
	}
	if err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		f.Close()
		return nil, fmt.Errorf("%s is in use by another authd dev: stop it, "+
			"or specify a different directory with --data-dir", dir)
	}
	return f, nil
}

// resolveOptions determines the cluster's size, ports and mode. For a new cluster they come from
// the flags. An existing cluster keeps its own, and conflicting flags are an error.
func (lc *localCluster) resolveOptions(c *Command) error {
	if lc.exists("node-1.toml") {
		config, err := node.LoadConfig(lc.path("node-1.toml"))
		if err != nil {
			return err
		}
		lc.numNodes = 1
		for lc.exists(nodeID(lc.numNodes+1) + ".toml") {
			lc.numNodes++
		}
		lc.dnsPort = int(config.DNS.Listen[0].Port())
		lc.apiPort = int(config.API.Listen[0].Port())
		lc.useTLS = !config.API.PlainHTTP
		lc.simulateDNS = config.Demo.DNS.IsValid()
		lc.hasExamples = config.Demo.Tenant == demoTenant
		conflict := ""
		switch {
		case c.Nodes != nil && *c.Nodes != lc.numNodes:
			conflict = fmt.Sprintf("with --nodes %d", lc.numNodes)
		case c.DNSPort != nil && *c.DNSPort != lc.dnsPort:
			conflict = fmt.Sprintf("with --dns-port %d", lc.dnsPort)
		case c.APIPort != nil && *c.APIPort != lc.apiPort:
			conflict = fmt.Sprintf("with --api-port %d", lc.apiPort)
		case c.TLS && !lc.useTLS:
			conflict = "without --tls"
		case c.Examples && !lc.hasExamples:
			conflict = "without --examples"
		}
		if conflict != "" {
			return cmdenv.Usagef("%s was created %s: omit the flag, or specify a different directory with --data-dir",
				lc.dir, conflict)
		}
		return nil
	}
	lc.useTLS = c.TLS
	lc.simulateDNS = !c.Empty
	lc.hasExamples = c.Examples
	lc.numNodes = *cmp.Or(c.Nodes, new(3))
	lc.dnsPort = *cmp.Or(c.DNSPort, new(5301))
	lc.apiPort = *cmp.Or(c.APIPort, new(8301))
	if lc.numNodes < 1 || lc.numNodes > maxNodes {
		return cmdenv.Usagef("--nodes: %d is not between 1 and %d", lc.numNodes, maxNodes)
	}
	const maxPort = 65535
	if distance := lc.dnsPort - lc.apiPort; distance > -node.PagesPortOffset && distance < 2*node.PagesPortOffset {
		return cmdenv.Usagef("--dns-port, --api-port: %d and %d are too close: DNS needs %d consecutive ports, "+
			"and the API needs %d", lc.dnsPort, lc.apiPort, node.PagesPortOffset, 2*node.PagesPortOffset)
	}
	if lc.dnsPort <= 0 || lc.apiPort <= 0 ||
		lc.dnsPort+peerPortOffset+lc.numNodes > maxPort || lc.apiPort+pagesProxyPortOffset > maxPort {
		return cmdenv.Usagef("--dns-port, --api-port: out of range for a %d-node cluster, "+
			"which also needs peer ports (DNS ports plus %d) and web ports (up to the API port plus %d)",
			lc.numNodes, peerPortOffset, pagesProxyPortOffset)
	}
	return nil
}

// checkPortsFree returns an error with advice if any port that the cluster needs is in use.
func (lc *localCluster) checkPortsFree() error {
	type port struct{ network, address string }
	needed := []port{{"tcp", lc.pagesProxyAddr()}}
	for i := 1; i <= lc.numNodes; i++ {
		needed = append(needed, port{"udp", lc.dnsAddr(i)}, port{"tcp", lc.dnsAddr(i)}, port{"tcp", lc.peerAddr(i)},
			port{"tcp", lc.apiAddr(i)}, port{"tcp", lc.pagesAddr(i)})
	}
	if lc.simulateDNS {
		needed = append(needed, port{"udp", lc.exampleDNSAddr()}, port{"tcp", lc.exampleDNSAddr()},
			port{"tcp", lc.controlPanelAddr()})
	}
	for _, p := range needed {
		err := checkPortFree(p.network, p.address)
		if err == nil {
			continue
		}
		if lc.exists("node-1.toml") {
			return fmt.Errorf("%s: %s was created with this port: stop the program that uses it, "+
				"or specify different ports and a different --data-dir", err, lc.displayPath())
		}
		return fmt.Errorf("%s. If another authd dev is running, use different ports and a different directory: "+
			"authd dev --dns-port 5401 --api-port 8401 --data-dir /tmp/second", err)
	}
	return nil
}

func checkPortFree(network, address string) error {
	if network == "udp" {
		c, err := net.ListenPacket(network, address)
		if err != nil {
			return err
		}
		return c.Close()
	}
	l, err := net.Listen(network, address)
	if err != nil {
		return err
	}
	return l.Close()
}

func (lc *localCluster) path(elements ...string) string {
	return filepath.Join(append([]string{lc.dir}, elements...)...)
}

func (lc *localCluster) exists(name string) bool {
	_, err := os.Stat(lc.path(name))
	return err == nil
}

// displayPath returns a path in the cluster's directory for display. It is relative to the working
// directory if it lies below it.
func (lc *localCluster) displayPath(elements ...string) string {
	path := lc.path(elements...)
	cwd, err := os.Getwd()
	if err != nil {
		return path
	}
	if relative, err := filepath.Rel(cwd, path); err == nil && filepath.IsLocal(relative) {
		return relative
	}
	return path
}

func nodeID(i int) string { return "node-" + strconv.Itoa(i) }

// dnsAddr, peerAddr, apiAddr and pagesAddr return the listening addresses of node i. Nodes are
// numbered from 1.
func (lc *localCluster) dnsAddr(i int) string { return loopbackAddr(lc.dnsPort + i - 1) }
func (lc *localCluster) peerAddr(i int) string {
	return loopbackAddr(lc.dnsPort + peerPortOffset + i - 1)
}
func (lc *localCluster) apiAddr(i int) string { return loopbackAddr(lc.apiPort + i - 1) }
func (lc *localCluster) pagesAddr(i int) string {
	return loopbackAddr(lc.apiPort + node.PagesPortOffset + i - 1)
}

// pagesProxyAddr returns the address of the proxy through which browsers reach the nodes' web
// pages.
func (lc *localCluster) pagesProxyAddr() string {
	return loopbackAddr(lc.apiPort + pagesProxyPortOffset)
}

// exampleDNSAddr and controlPanelAddr return the addresses of the simulated DNS provider's name
// server and control panel.
func (lc *localCluster) exampleDNSAddr() string {
	return loopbackAddr(lc.dnsPort + exampleDNSPortOffset)
}
func (lc *localCluster) controlPanelAddr() string {
	return loopbackAddr(lc.apiPort + exampleDNSPortOffset)
}

// apiURL returns the base URL of the API of node i.
func (lc *localCluster) apiURL(i int) string { return lc.scheme() + lc.apiAddr(i) }

func (lc *localCluster) scheme() string {
	if lc.useTLS {
		return "https://"
	}
	return "http://"
}

func loopbackAddr(port int) string { return "127.0.0.1:" + strconv.Itoa(port) }

// allNodes returns the given address of each node.
func (lc *localCluster) allNodes(address func(i int) string) (list []string) {
	for i := range lc.numNodes {
		list = append(list, address(i+1))
	}
	return list
}

// newClient returns an API client for the given nodes. A negative retryTimeout disables retries.
func (lc *localCluster) newClient(token string, retryTimeout time.Duration, urls ...string) (_ *api.Client, err error) {
	c := api.ClientConfig{NodeAddresses: urls, Token: token, RetryTimeout: retryTimeout, UserAgent: "authd-dev"}
	if lc.useTLS {
		if c.RootCAsPEM, err = os.ReadFile(lc.path("ca.pem")); err != nil {
			return nil, err
		}
	}
	return api.NewClient(c)
}

// writeEnvFile writes the shell script DIR/env, which sets the API addresses and the admin token,
// and adds this executable to PATH as "authd".
func (lc *localCluster) writeEnvFile() error {
	program := lc.path("bin", "authd")
	if err := os.MkdirAll(filepath.Dir(program), 0o700); err != nil {
		return err
	}
	if err := replaceSymlink(lc.supervisor.executable, program); err != nil {
		return err
	}
	env := fmt.Sprintf("export PATH='%s':\"$PATH\"\nexport AUTHD_ADDR=%s\nexport AUTHD_TOKEN=%s\n",
		filepath.Dir(program), strings.Join(lc.allNodes(lc.apiURL), ","), lc.adminToken)
	if lc.useTLS {
		env += fmt.Sprintf("export AUTHD_CA_FILE='%s'\n", lc.path("ca.pem"))
	}
	return os.WriteFile(lc.path("env"), []byte(env), 0o600)
}
