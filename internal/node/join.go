package node

import (
	"cmp"
	"context"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"

	"authd/cluster"
	"authd/internal/cmdenv"
	"authd/keys"
)

// JoinCmd adds this machine to an existing cluster, and writes the files that "authd serve" needs.
type JoinCmd struct {
	Peer       string   `arg:"" placeholder:"ADDRESS" help:"Address of the node that printed the join command."`
	Token      string   `arg:"" placeholder:"TOKEN" help:"Join token, or - for standard input."`
	KEKFile    string   `type:"existingfile" placeholder:"FILE" help:"File with the cluster's key-encryption key, if you copied it to this machine yourself."`
	KEKCommand string   `name:"kek-command" placeholder:"COMMAND" help:"Program that prints the key-encryption key, followed by its space-separated arguments. The key is then not written to a file. See docs/how-to/kek.md."`
	DNSListen  []string `placeholder:"IP:PORT" help:"Addresses on which to serve DNS (default: port 53 on all addresses, or only on the public address if another program uses port 53)."`
	APIIP      string   `name:"api-ip" placeholder:"IP" help:"IP address of the API (default: the node's address)."`
	APIPort    uint16   `name:"api-port" default:"8301" help:"TLS port of the API (default: ${default})."`
	ConfigDir  string   `default:"/etc/authd-dns" help:"Directory for the node's files (default: ${default})."`
	DataDir    string   `default:"/var/lib/authd-dns" help:"Data directory (default: ${default})."`
}

// TrimDefaultPeerPort removes the port from a peer address if it is the default.
func TrimDefaultPeerPort(address string) string {
	if host, port, err := net.SplitHostPort(address); err == nil && port == strconv.Itoa(peerPort) {
		return host
	}
	return address
}

// A JoinedNode describes this machine's node after it has joined a cluster.
type JoinedNode struct {
	ID            string
	Address       string // its peer address
	WasConfigured bool   // the machine already had this node's files

	// WantsMilter reports whether the caller should call [JoinedNode.StartMilter].
	WantsMilter bool
}

// ConfigPath returns the path of the node's configuration file.
func (c *JoinCmd) ConfigPath() string { return filepath.Join(c.ConfigDir, "authd.toml") }

// JoinCluster redeems the join token and writes the node's files. It keeps existing files, except
// for the sealed CA.
func (c *JoinCmd) JoinCluster(env *cmdenv.Env) (JoinedNode, error) {
	wasConfigured := fileExists(c.ConfigPath())
	joined, err := c.requestJoinAndWriteFiles(env)
	wantsMilter := c.ConfigDir == defaultConfigDir && fileExists(MilterConfigPath)
	return JoinedNode{ID: joined.ID, Address: joined.Address, WasConfigured: wasConfigured, WantsMilter: wantsMilter}, err
}

func (c *JoinCmd) requestJoinAndWriteFiles(env *cmdenv.Env) (joined cluster.JoinResult, err error) {
	ensurePort(&c.Peer, peerPort)
	if err := checkHostPort("ADDRESS", c.Peer); err != nil {
		return joined, cmdenv.UsageError{Err: err}
	}
	if c.APIIP != "" {
		if _, err := parseAPIFlag(c.APIIP, c.APIPort); err != nil {
			return joined, err
		}
	}
	token, err := c.readToken(env)
	if err != nil {
		return joined, err
	}
	if err := c.checkPreconditions(token); err != nil {
		return joined, err
	}
	request := cluster.JoinRequest{Token: token, WantsKEK: c.KEKFile == "" && c.usesKEKFile() && !fileExists(filepath.Join(c.ConfigDir, "kek"))}
	if config, err := LoadConfig(c.ConfigPath()); err == nil {
		request.PreviousNodeID = config.ID
	}
	if joined, err = cluster.Join(env.Ctx, c.Peer, request); err != nil {
		return joined, err
	}
	// An existing file may be sealed under a retired KEK version.
	if err := replaceFile(filepath.Join(c.ConfigDir, cluster.CAFileName), cluster.EncodeCA(joined.CA), 0o600); err != nil {
		return joined, fmt.Errorf("joining: %w", err)
	}
	if err := c.writeMissingFiles(joined); err != nil {
		return joined, fmt.Errorf("joining: %w", err)
	}
	if config, err := LoadConfig(c.ConfigPath()); err == nil {
		// If the configuration is invalid, authd serve will report that.
		c.DataDir = config.DataDir
		if c.ConfigDir == defaultConfigDir && request.PreviousNodeID == "" {
			if err := writeMilterFiles(config); err != nil {
				return joined, fmt.Errorf("joining: %w", err)
			}
		}
	}
	return joined, nil
}

// usesKEKFile reports whether the node reads its key-encryption key from the file kek in c.Dir. An
// existing configuration decides that, and one that cannot be parsed is assumed not to.
func (c *JoinCmd) usesKEKFile() bool {
	if !fileExists(c.ConfigPath()) {
		return c.KEKCommand == ""
	}
	config, err := loadConfigWithoutFileChecks(c.ConfigPath())
	if err != nil {
		return false
	}
	path, err := filepath.Abs(filepath.Join(c.ConfigDir, "kek"))
	return err == nil && config.Keys.KEKFile == path
}

// checkPreconditions checks that the files can be written, before the single-use token is spent.
func (c *JoinCmd) checkPreconditions(token cluster.JoinToken) error {
	if err := checkKEKCommandFlag(c.KEKCommand, c.ConfigPath()); err != nil {
		return err
	}
	if c.KEKFile != "" && !c.usesKEKFile() {
		return cmdenv.Usagef("--kek-file: this node does not read its key-encryption key from %s: omit the flag", filepath.Join(c.ConfigDir, "kek"))
	}
	if c.KEKFile != "" {
		if _, err := keys.OpenKEKFile(c.KEKFile); err != nil {
			return fmt.Errorf("reading --kek-file: %w", err)
		}
	}
	if len(c.DNSListen) == 0 && !fileExists(c.ConfigPath()) {
		local, err := primaryAddress()
		if err != nil {
			return err
		}
		if c.DNSListen, err = availableDNSAddrs(local); err != nil {
			return err
		}
	}
	if err := os.MkdirAll(c.ConfigDir, 0o700); err != nil {
		return fmt.Errorf("joining: %w", err)
	}
	text, err := os.ReadFile(filepath.Join(c.ConfigDir, "ca.pem"))
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if token.MatchesCA(block.Bytes) {
			return nil
		}
	}
	return fmt.Errorf("%s belongs to a node of another cluster. If you no longer need that node, delete it with this command, and then join again: systemctl stop authd-dns; rm -r %[1]s/* %s/*", c.ConfigDir, c.DataDir)
}

func fileExists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

func (c *JoinCmd) readToken(env *cmdenv.Env) (cluster.JoinToken, error) {
	text := c.Token
	if text == "-" {
		var err error
		if text, err = env.ReadTokenFile("-"); err != nil {
			return cluster.JoinToken{}, fmt.Errorf("reading the join token: %w", err)
		}
	}
	return cluster.ParseJoinToken(text)
}

// writeMissingFiles writes the CA certificate, KEK and configuration, unless they exist.
func (c *JoinCmd) writeMissingFiles(joined cluster.JoinResult) (err error) {
	kek := joined.KEK
	if c.KEKFile != "" {
		if kek, err = os.ReadFile(c.KEKFile); err != nil {
			return err
		}
	}
	host, port, err := net.SplitHostPort(joined.Address)
	if err != nil {
		return err
	}
	api, err := parseAPIFlag(cmp.Or(c.APIIP, host), c.APIPort)
	if err != nil {
		// The node was added by host name. The token is already spent, so fall back to loopback
		// instead of failing.
		api = netip.AddrPortFrom(netip.AddrFrom4([4]byte{127, 0, 0, 1}), c.APIPort)
	}
	file := ConfigTemplateData{
		Comment: "Node " + joined.ID + " of cluster " + joined.ClusterID + ".",
		ID:      joined.ID, DataDir: c.DataDir, DNS: c.DNSListen,
		API: []string{api.String()}, Pages: pagesListenAddrs(api),
		PeerBind: "0.0.0.0:" + port, Advertise: joined.Address,
		KEK: "kek", KEKCommand: strings.Fields(c.KEKCommand),
	}
	if strings.Contains(host, ":") {
		file.PeerBind = "[::]:" + port
	}
	type content struct {
		name string
		text []byte
		mode os.FileMode
	}
	files := []content{{"ca.pem", certificatePEM(joined.CA), 0o644}, {"kek", kek, 0o600}, {"authd.toml", file.Render(), 0o644}}
	for _, f := range files {
		if f.name == "kek" && len(kek) == 0 {
			continue
		}
		if err := createFile(filepath.Join(c.ConfigDir, f.name), f.text, f.mode); err != nil && !errors.Is(err, os.ErrExist) {
			return err
		}
	}
	return nil
}

// StartService enables and starts the node's systemd service, and returns once the node answers
// DNS. If the node already existed, it restarts the service instead. After Ctrl-C it returns
// [context.Canceled], and the node continues to start.
func (j JoinedNode) StartService(env *cmdenv.Env) error {
	args := []string{"enable", "--quiet", "--now", "authd-dns"}
	if j.WasConfigured {
		args = []string{"restart", "authd-dns"}
	}
	cmd := exec.CommandContext(env.Ctx, "systemctl", args...)
	cmd.Stdout = cmdenv.RawWriter(env.Stderr)
	cmd.Stderr = cmdenv.RawWriter(env.Stderr)
	err := cmd.Run()
	if errors.Is(err, exec.ErrNotFound) {
		return errors.New("systemd is not available on this machine: start the node as \"Without systemd\" in docs/how-to/grow.md describes")
	}
	interrupted := err != nil && (env.Ctx.Err() != nil || cmd.ProcessState != nil && cmd.ProcessState.ExitCode() < 0) // Ctrl-C also reaches systemctl
	if err != nil && !interrupted {
		return fmt.Errorf("systemctl %s: %w; for details, run: journalctl -u authd-dns", strings.Join(args, " "), err)
	}
	if interrupted {
		return context.Canceled
	}
	return nil
}
