package node

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/user"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/internal/cmdenv"
	"authd/keys"
)

// The milter parses mail from the Internet, so it must not share the node's user, which can read
// the key-encryption key and use the admin socket. It has its own user, directory and signer token,
// and reaches the node through the API's TLS port.
const (
	milterName       = "authd-dns-milter" // of its user, group and unit
	milterDir        = "/etc/authd-dns-milter"
	MilterConfigPath = milterDir + "/milter.toml" // configures the milter that runs on a node

	// MilterAddress is where a node's milter accepts mail to sign from the local mail server.
	MilterAddress = "127.0.0.1:8891"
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
token_file = "/run/authd-dns-milter/token"
# To let Prometheus scrape the milter, name an address of this machine:
# metrics_listen = ["192.0.2.11:9301"]

[milter]
listen = ["` + MilterAddress + `"]
# If your applications send from other machines, through this mail server, list their networks here:
# trusted_networks = ["192.0.2.0/24"]
# An SMTP login is treated as a tenant ID and can send only for that tenant. These logins can send for any tenant:
# trusted_logins = ["billing"]
`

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
	return milterNodesPattern.ReplaceAllLiteral(config,
		[]byte("nodes = ["+strings.Join(urls, ", ")+"]"+milterNodesComment))
}

// UpdateMilterNodes makes the milter on this machine, if there is one, use the cluster's members
// and the nodes that are about to join at the given peer addresses. admin is a client of the local
// node.
func UpdateMilterNodes(ctx context.Context, admin *api.Client, joining ...string) error {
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
	status, err := admin.GetStatus(ctx)
	if err != nil {
		return err
	}
	var peers []string
	for _, m := range status.Nodes {
		if m.ID != c.ID {
			peers = append(peers, m.PeerAddress)
		}
	}
	text := withMilterNodes(old, c.localAPIAddr(), append(peers, joining...))
	if bytes.Equal(text, old) {
		return nil
	}
	if err := replaceFile(MilterConfigPath, text, 0o644); err != nil || !hasSystemdUnits() {
		return err
	}
	return systemctl(ctx, milterName, "try-restart")
}

// SetUpMilter starts a milter if this machine sends mail: if it has a milter's configuration, or a
// pool's SPF record lists its address. An idle milter would page when its node dies. SetUpMilter
// does nothing unless the node is installed from the package.
func (in *Installer) SetUpMilter(env *cmdenv.Env, admin *api.Client) error {
	if _, err := user.LookupGroup(milterName); err != nil || in.Config != defaultConfigPath {
		return nil //nolint:nilerr // the package creates the group
	}
	pools, err := admin.ListPools(env.Ctx)
	if err != nil || !fileExists(MilterConfigPath) && !listsAddress(pools, in.PublicAddress()) {
		return err
	}
	// The token is added only once, so that repeating an unfinished installation does not undo a
	// revocation.
	if !fileExists(filepath.Join(in.DataDir, milterTokenAddedFile)) {
		if err := in.addMilterToken(env.Ctx, admin); err != nil {
			return err
		}
	}
	return in.startMilter(env, admin)
}

// listsAddress reports whether the SPF record of a pool has a mechanism for ip alone. A network
// does not count, because it may also hold machines that send no mail.
func listsAddress(pools []api.Pool, ip netip.Addr) bool {
	for _, p := range pools {
		for _, mechanism := range p.SPF {
			_, value, _ := strings.Cut(mechanism, ":")
			if value == ip.String() || value == netip.PrefixFrom(ip, ip.BitLen()).String() {
				return true
			}
		}
	}
	return false
}

// startMilter writes the milter's files, which only root can change and only the milter can read,
// and restarts it if systemd runs.
func (in *Installer) startMilter(env *cmdenv.Env, admin *api.Client) error {
	group, err := user.LookupGroup(milterName)
	if err != nil {
		return err
	}
	gid, _ := strconv.Atoi(group.Gid) // always a number on Linux
	ca, err := cluster.ReadCA(in.config.Peer.EncryptedCAFile)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(milterDir, 0o700); err != nil {
		return err
	}
	// The operator may have edited an existing configuration.
	err = createFile(MilterConfigPath, fmt.Appendf(nil, milterConfigTemplate, in.config.localAPIAddr()), 0o644)
	if err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	err = errors.Join(
		os.Chown(milterDir, 0, gid), os.Chmod(milterDir, 0o750),
		replaceFile(milterDir+"/ca.pem", certificatePEM(ca), 0o644),
		UpdateMilterNodes(env.Ctx, admin),
	)
	if err != nil {
		return err
	}
	if in.config.API.CertFile != "" {
		fmt.Fprintf(env.Stderr, "authd: warning: the milter defers mail unless nodes and ca_file in %s "+
			"match the certificate in api.cert_file\n", MilterConfigPath)
	}
	if in.UsesSystemd() {
		return systemctl(env.Ctx, milterName, "enable", "restart")
	}
	fmt.Fprintf(env.Stdout, "Without systemd, run as root: authd node write-milter-token; "+
		"then run the milter as %s: authd agent run --config %s\n", milterName, MilterConfigPath)
	return nil
}

// addMilterToken adds a token for the milter, unless it has one.
func (in *Installer) addMilterToken(ctx context.Context, admin *api.Client) error {
	if _, err := admin.AddMilterToken(ctx, milterTokenRequest(in.config, in.PublicIP)); err != nil {
		return err
	}
	return in.setMarker(milterTokenAddedFile, true)
}

// ForgetMilterToken makes [Installer.SetUpMilter] add a token again. Call it when the node's data
// is replaced.
func (in *Installer) ForgetMilterToken() error { return in.setMarker(milterTokenAddedFile, false) }

// ensureToken creates a token and saves it at path, unless the node accepts the one that is there.
func (in *Installer) ensureToken(ctx context.Context, admin *api.Client, path string, r api.AddTokenRequest) error {
	saved, _ := os.ReadFile(path) // a new machine has none
	if token := strings.TrimSpace(string(saved)); token != "" {
		client, err := api.NewClient(api.ClientConfig{NodeAddresses: []string{in.Socket()}, Token: token})
		if err != nil {
			return err
		}
		defer client.Close()
		// A backup token may not read itself, but only a valid token gets that answer.
		if _, err := client.GetCurrentToken(ctx); err == nil || api.HasStatus(err, http.StatusForbidden) {
			return nil
		}
	}
	created, err := admin.AddToken(ctx, r)
	if err != nil {
		return err
	}
	return replaceFile(path, []byte(string(created.Secret)+"\n"), 0o600)
}

// EnableMilterCmd implements "authd node enable-milter".
type EnableMilterCmd struct{}

func (EnableMilterCmd) Help() string {
	return `Run this as root on a node whose machine sends mail. It sets up the milter, which signs at
` + MilterAddress + `, and restarts it. It keeps an existing configuration, renews the copy of the CA
certificate, and replaces a revoked token. From then on, the cluster pages if the milter is silent.

    authd node enable-milter
`
}

// Run adds a token if the milter has none, and starts the milter.
func (EnableMilterCmd) Run(env *cmdenv.Env) error {
	config, err := loadStartConfig(defaultConfigPath)
	if err != nil {
		return fmt.Errorf("read the configuration of this machine's node: %w", err)
	}
	in := Installer{Config: defaultConfigPath, DataDir: config.DataDir, config: config.nodeConfig}
	admin, err := api.NewClient(api.ClientConfig{NodeAddresses: []string{in.Socket()}})
	if err != nil {
		return err
	}
	defer admin.Close()
	if err := in.addMilterToken(env.Ctx, admin); err != nil {
		return err
	}
	return in.startMilter(env, admin)
}

// milterTokenTimeout limits how long a node that does not respond delays the milter's start.
const milterTokenTimeout = 5 * time.Second

// WriteMilterTokenCmd implements "authd node write-milter-token". The token reads all DKIM keys,
// so a disk holds it only sealed under the KEK.
type WriteMilterTokenCmd struct {
	Config    string `type:"path" default:"/etc/authd-dns/authd.toml" placeholder:"FILE" help:"Path of the node's configuration file (default: ${default})."`
	MilterDir string `hidden:"" default:"/etc/authd-dns-milter"`
	RunDir    string `hidden:"" default:"/run/authd-dns-milter"`
}

func (WriteMilterTokenCmd) Help() string {
	return `The milter's unit runs this command as root before each start. It gets the token from the local node,
and writes it to /run/authd-dns-milter/token. If the node is down, it uses an encrypted copy,
provided that the key-encryption key is in a file. It never replaces a revoked token.

    authd node write-milter-token
`
}

// Run writes the token, with the owner and the group of the milter's directory.
func (c *WriteMilterTokenCmd) Run(env *cmdenv.Env) error {
	config, err := loadStartConfig(c.Config)
	if err != nil {
		return err
	}
	token, err := c.loadToken(env, config.nodeConfig)
	if err != nil {
		return fmt.Errorf("get the milter's token from %s: %w", config.ID, err)
	}
	err = errors.Join(os.MkdirAll(c.RunDir, 0o700), copyOwner(c.RunDir, c.MilterDir), os.Chmod(c.RunDir, 0o750))
	if err != nil {
		return err
	}
	return replaceFile(filepath.Join(c.RunDir, "token"), token, 0o640)
}

// loadToken asks the node for the token, and falls back to the sealed copy.
func (c *WriteMilterTokenCmd) loadToken(env *cmdenv.Env, config *nodeConfig) ([]byte, error) {
	socket := "unix:" + config.socketPath()
	admin, err := api.NewClient(api.ClientConfig{NodeAddresses: []string{socket}, RetryTimeout: -1})
	if err != nil {
		return nil, err
	}
	defer admin.Close()
	ctx, cancel := context.WithTimeout(env.Ctx, milterTokenTimeout)
	defer cancel()
	// A start never adds a token, because an intruder in the milter can make its unit restart.
	created, nodeErr := admin.GetMilterToken(ctx)
	token := []byte(created.Secret)

	// Root must not run keys.kek_command, because the node's user can change it.
	keks, err := keys.OpenKEKFile(config.Keys.KEKFile)
	if err != nil {
		return token, nodeErr
	}
	path := filepath.Join(c.MilterDir, "token.sealed")
	binding := keys.SealBinding{Owner: config.ID, Label: "milter-token"}
	if nodeErr != nil {
		sealed, err := os.ReadFile(path)
		if err != nil {
			return nil, nodeErr
		}
		fmt.Fprintf(env.Stderr, "authd: warning: using the saved token: %v\n", nodeErr)
		return keks.Open(binding, sealed)
	}
	sealed, err := keks.Seal(rand.Reader, binding, token)
	if err == nil {
		err = replaceFile(path, sealed, 0o600)
	}
	if err != nil { // a full disk must not stop mail
		fmt.Fprintf(env.Stderr, "authd: warning: cannot save a copy of the token: %v\n", err)
	}
	return token, nil
}

// milterTokenRequest asks for a token that works only from this machine. Other nodes may see any
// of its addresses. publicIP may be zero.
func milterTokenRequest(c *nodeConfig, publicIP netip.Addr) api.MilterTokenRequest {
	var r api.MilterTokenRequest
	peer := hostIP(c.peerAddress())
	for _, ip := range []netip.Addr{c.localAPIAddr().Addr(), interfaceAddress(peer), peer, publicIP} {
		subnet := netip.PrefixFrom(ip, ip.BitLen()).String()
		if ip.IsValid() && !slices.Contains(r.AllowedSubnets, subnet) {
			r.AllowedSubnets = append(r.AllowedSubnets, subnet)
		}
	}
	return r
}
