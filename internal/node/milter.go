package node

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"authd/api"
	"authd/internal/cmdenv"
)

// The milter parses mail from the Internet, so it must not share the node's user, which can read
// the key-encryption key and use the admin socket. It has its own user, directory and signer token,
// and reaches the node through the API's TLS port.
const (
	milterUser       = "authd-dns-milter"
	milterDir        = "/etc/authd-dns-milter"
	MilterConfigPath = milterDir + "/milter.toml" // configures the milter that runs on a node
	milterTokenFile  = milterDir + "/token"

	// fallbackMilterUID is the milter's user and group ID if no package has created milterUser.
	// Debian and systemd do not allocate it. Unlike the user "nobody", it is not shared with other
	// daemons.
	fallbackMilterUID = 65533

	milterDialTimeout       = 10 * time.Second
	milterStopTimeout       = 5 * time.Second
	minMilterRestartBackoff = time.Second
	maxMilterRestartBackoff = 30 * time.Second
)

// milterNodesComment marks the line of the milter's configuration that [UpdateMilterNodes] replaces.
const milterNodesComment = " # updated by authd"

var milterNodesPattern = regexp.MustCompile(`(?m)^nodes = .*` + milterNodesComment + `$`)

// milterConfigTemplate is the format of the milter's configuration. Its argument is the address of
// the node's API.
const milterConfigTemplate = `# Configuration of the milter, which signs mail for the mail server on this machine.
# /usr/share/doc/authd-dns/deploy/agent.toml explains all keys.

# The milter asks the other nodes while the first is down. To edit the list, delete the comment after it.
nodes = ["https://%s"]` + milterNodesComment + `
ca_file = "ca.pem"
token_file = "token"

[milter]
listen = ["` + MilterAddress + `"]
# If your applications send from other machines, through this mail server, list their networks here:
# trusted_networks = ["192.0.2.0/24"]
# An SMTP login is treated as a tenant ID and can send only for that tenant. These logins can send for any tenant:
# trusted_logins = ["billing"]
`

// milterUserAndGroup returns the user and group that the milter runs as.
func milterUserAndGroup() (*syscall.Credential, error) {
	u, err := user.Lookup(milterUser)
	if _, unknown := errors.AsType[user.UnknownUserError](err); unknown {
		return &syscall.Credential{Uid: fallbackMilterUID, Gid: fallbackMilterUID}, nil
	}
	if err != nil {
		return nil, err
	}
	uid, uidErr := strconv.ParseUint(u.Uid, 10, 32)
	gid, gidErr := strconv.ParseUint(u.Gid, 10, 32)
	return &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}, errors.Join(uidErr, gidErr)
}

// localAPIAddr returns the address at which programs on this machine reach the node's API.
func localAPIAddr(c *nodeConfig) (netip.AddrPort, error) {
	addrs := c.API.Listen.addrPorts()
	if len(addrs) == 0 {
		return netip.AddrPort{}, fmt.Errorf("%s has no address in api.listen", defaultConfigPath)
	}
	if addrs[0].Addr().IsUnspecified() {
		public, err := PublicAddress()
		return netip.AddrPortFrom(public, addrs[0].Port()), err
	}
	return addrs[0], nil
}

// writeMilterFiles creates the milter's directory with everything but the token. It keeps an
// existing configuration, which the operator may have edited.
func writeMilterFiles(c *nodeConfig) error {
	address, err := localAPIAddr(c)
	if err != nil {
		return err
	}
	ca, err := c.caCertificatePEM()
	if err != nil {
		return err
	}
	if err := os.MkdirAll(milterDir, 0o700); err != nil {
		return err
	}
	caFile := filepath.Join(milterDir, "ca.pem")
	if old, err := os.ReadFile(caFile); err == nil && !bytes.Equal(old, ca) {
		// The machine was a node of another cluster.
		if err := os.Remove(caFile); err != nil {
			return err
		}
	}
	for path, text := range map[string][]byte{caFile: ca, MilterConfigPath: fmt.Appendf(nil, milterConfigTemplate, address)} {
		if err := createFile(path, text, 0o644); err != nil && !errors.Is(err, fs.ErrExist) {
			return err
		}
	}
	return nil
}

// withMilterNodes returns the milter's configuration with a list of the local API and the APIs of the
// nodes at the given peer addresses. It assumes that all nodes use the same API port.
func withMilterNodes(config []byte, local netip.AddrPort, peers []string) []byte {
	urls := []string{strconv.Quote("https://" + local.String())}
	for _, peer := range peers {
		ensurePort(&peer, peerPort)
		host, _, _ := net.SplitHostPort(peer) // the cluster has validated it
		url := strconv.Quote("https://" + net.JoinHostPort(host, strconv.Itoa(int(local.Port()))))
		if !slices.Contains(urls, url) {
			urls = append(urls, url)
		}
	}
	return milterNodesPattern.ReplaceAllLiteral(config, []byte("nodes = ["+strings.Join(urls, ", ")+"]"+milterNodesComment))
}

// UpdateMilterNodes makes the milter on this machine, if there is one, use the cluster's members
// and the nodes that are about to join at the given peer addresses. The node must be running.
func UpdateMilterNodes(ctx context.Context, joining ...string) error {
	old, err := os.ReadFile(MilterConfigPath)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	c, err := LoadConfig(defaultConfigPath)
	if err != nil {
		return err
	}
	local, err := localAPIAddr(c)
	if err != nil {
		return err
	}
	admin, err := api.NewClient(api.ClientConfig{NodeAddresses: []string{"unix:" + filepath.Join(c.DataDir, "api.sock")}, UserAgent: "authd-cli"})
	if err != nil {
		return err
	}
	defer admin.Close()
	status, err := admin.GetCluster(ctx)
	if err != nil {
		return err
	}
	var peers []string
	for _, m := range status.Nodes {
		if m.ID != c.ID {
			peers = append(peers, m.PeerAddress)
		}
	}
	text := withMilterNodes(old, local, append(peers, joining...))
	if bytes.Equal(text, old) {
		return nil
	}
	const tmp = MilterConfigPath + ".new"
	_ = os.Remove(tmp) // an interrupted attempt may have left it
	if err := createFile(tmp, text, 0o644); err != nil {
		return err
	}
	if err := os.Rename(tmp, MilterConfigPath); err != nil || !HasSystemdUnits() {
		return err
	}
	if out, err := exec.CommandContext(ctx, "systemctl", "try-restart", milterSystemdUnit).CombinedOutput(); err != nil {
		return fmt.Errorf("restart %s: %w\n%s", milterSystemdUnit, err, out)
	}
	return nil
}

// ensureMilterToken creates a token for the milter unless the node accepts the saved one, and
// reports whether it did. The saved token stops working after a revocation or the restore of an
// older backup.
func ensureMilterToken(ctx context.Context, c *nodeConfig) (created bool, err error) {
	socket := []string{"unix:" + filepath.Join(c.DataDir, "api.sock")}
	saved, err := os.ReadFile(milterTokenFile)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return false, err
	}
	if token := strings.TrimSpace(string(saved)); token != "" {
		milter, err := api.NewClient(api.ClientConfig{NodeAddresses: socket, Token: token, UserAgent: "authd-cli"})
		if err != nil {
			return false, err
		}
		defer milter.Close()
		if _, err := milter.GetCurrentToken(ctx); !api.HasStatus(err, http.StatusUnauthorized) {
			return false, err
		}
	}
	if err := os.Remove(milterTokenFile); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return false, err
	}

	// The token works only from this machine. Other nodes may see its public address.
	local, err := localAPIAddr(c)
	if err != nil {
		return false, err
	}
	subnet := func(a netip.Addr) string { return netip.PrefixFrom(a, a.BitLen()).String() }
	token := api.AddTokenRequest{Scope: "signer", EnforcesFrom: true, AllowedSubnets: []string{subnet(local.Addr())}, Note: "milter on " + c.ID}
	if public, err := PublicAddress(); err == nil && public != local.Addr() {
		token.AllowedSubnets = append(token.AllowedSubnets, subnet(public))
	}
	admin, err := api.NewClient(api.ClientConfig{NodeAddresses: socket, UserAgent: "authd-cli"})
	if err != nil {
		return false, err
	}
	defer admin.Close()
	return true, cmdenv.SaveSecret(milterTokenFile, func() (string, error) {
		createdToken, err := admin.AddToken(ctx, token)
		return string(createdToken.Secret), err
	})
}

// checkMilterTLS returns an error if the milter would reject the certificate of the node's API.
func checkMilterTLS(ctx context.Context, c *nodeConfig) error {
	address, err := localAPIAddr(c)
	if err != nil {
		return err
	}
	ca, err := c.caCertificatePEM()
	if err != nil {
		return err
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	dialer := tls.Dialer{NetDialer: &net.Dialer{Timeout: milterDialTimeout}, Config: &tls.Config{RootCAs: roots}}
	conn, err := dialer.DialContext(ctx, "tcp", address.String())
	if err != nil {
		return err
	}
	return conn.Close()
}

// setUpMilter writes the milter's files, which only root can change and only the milter can read.
// It returns the milter's credential, and reports whether the token is new. If this process cannot
// act for another user, it writes a warning and returns a nil credential. The node must be running.
func setUpMilter(ctx context.Context, warnings io.Writer) (cred *syscall.Credential, newToken bool, err error) {
	c, err := LoadConfig(defaultConfigPath)
	if err != nil {
		return nil, false, err
	}
	if err := writeMilterFiles(c); err != nil {
		return nil, false, err
	}
	if err := UpdateMilterNodes(ctx); err != nil {
		return nil, false, err
	}
	if newToken, err = ensureMilterToken(ctx, c); err != nil {
		return nil, false, err
	}
	if newToken {
		if err := checkMilterTLS(ctx, c); err != nil {
			fmt.Fprintf(warnings, "authd: warning: the milter cannot reach this node's API, so it will defer mail: %v. "+
				"Set nodes in %s to an address that a node's certificate includes\n", err, MilterConfigPath)
		}
	}
	if cred, err = milterUserAndGroup(); err != nil {
		return nil, false, err
	}
	for path, mode := range map[string]fs.FileMode{milterDir: 0o750, milterTokenFile: 0o640} {
		err := os.Chown(path, 0, int(cred.Gid))
		// EINVAL means that a user namespace has no such ID.
		if errors.Is(err, syscall.EPERM) || errors.Is(err, syscall.EINVAL) {
			fmt.Fprintf(warnings, "authd: warning: cannot switch to another user (%v). The milter runs as the node's user, and can read the key-encryption key. "+
				"Run the agent on another machine or in another container (see docs/how-to/signing.md)\n", err)
			return nil, newToken, nil
		}
		if err := errors.Join(err, os.Chmod(path, mode)); err != nil {
			return nil, false, err
		}
	}
	return cred, newToken, nil
}

// StartMilter writes the milter's files and token, and starts it. The node must be running.
func (n *LocalNode) StartMilter(env *cmdenv.Env) error {
	cred, newToken, err := setUpMilter(env.Ctx, env.Stderr)
	if err != nil {
		return fmt.Errorf("set up the milter: %w", err)
	}
	if n.InForeground() {
		n.milterStartRequests <- cred
		return nil
	}
	return startMilterService(env.Ctx, newToken)
}

// StartMilter is like [LocalNode.StartMilter] for a node that has joined. If the node only renewed
// its certificate, a milter with a valid token is left alone, because the operator may have
// disabled it.
func (j JoinedNode) StartMilter(env *cmdenv.Env) error {
	_, newToken, err := setUpMilter(env.Ctx, env.Stderr)
	if err != nil {
		return fmt.Errorf("set up the milter: %w", err)
	}
	if j.WasConfigured && !newToken {
		return nil
	}
	return startMilterService(env.Ctx, newToken)
}

// runMilter runs the milter with the given credential until it ends or ctx is done.
func runMilter(ctx context.Context, program string, cred *syscall.Credential, log io.Writer) error {
	// The milter's user may be unable to enter the program's directory, such as /root.
	cmd := exec.CommandContext(ctx, "/proc/self/exe", "agent", "--config", MilterConfigPath)
	cmd.Args[0] = program
	cmd.Dir = "/"
	cmd.Env = []string{} // root's environment may hold an admin token
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	cmd.WaitDelay = milterStopTimeout
	// A SanitizingWriter is not a file, so the milter gets a pipe instead of root's terminal. It
	// also keeps escape sequences from reaching the terminal.
	cmd.Stdout = cmdenv.SanitizingWriter{W: log}
	cmd.Stderr = cmd.Stdout
	return runConfined(cmd, cred)
}

// superviseMilter calls run again whenever it returns, until ctx is done. The delay doubles up to
// maxMilterRestartBackoff, and starts over after a run that lasted at least that long.
func superviseMilter(ctx context.Context, log io.Writer, run func() error) {
	for backoff := minMilterRestartBackoff; ; backoff = min(2*backoff, maxMilterRestartBackoff) {
		started := time.Now()
		err := run()
		if ctx.Err() != nil {
			return
		}
		if time.Since(started) >= maxMilterRestartBackoff {
			backoff = minMilterRestartBackoff
		}
		reason := "exit status 0"
		if err != nil {
			reason = err.Error()
		}
		fmt.Fprintf(log, "authd: warning: the milter exited (%s). Mail is deferred until it restarts in %v.\n", reason, backoff)
		select {
		case <-ctx.Done():
			return
		case <-time.After(backoff):
		}
	}
}

// startMilterService enables the milter's unit. A running milter must restart to read a new token.
func startMilterService(ctx context.Context, restart bool) error {
	if restart {
		if out, err := exec.CommandContext(ctx, "systemctl", "stop", milterSystemdUnit).CombinedOutput(); err != nil {
			return fmt.Errorf("stop %s: %w\n%s", milterSystemdUnit, err, out)
		}
	}
	return enableUnit(ctx, milterSystemdUnit)
}
