package node

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pelletier/go-toml/v2"

	"authd/cluster"
	"authd/cluster/state/accounts"
	"authd/cluster/state/nodes"
	"authd/internal/apiserver/tokens"
	"authd/internal/cmdenv"
	"authd/keys"
)

// WriteClusterFilesCmd implements "authd init --output-dir", which writes the files of a new cluster to
// a directory, with one subdirectory per node.
type WriteClusterFilesCmd struct {
	OutputDir  string            `group:"files" placeholder:"DIR" help:"Write the files for a new cluster to this directory, without starting a node."`
	Node       map[string]string `mapsep:"," group:"files" placeholder:"ID=HOST:PORT" help:"ID of each node, and the address at which the other nodes reach it."`
	DNSListen  []string          `group:"files" default:"0.0.0.0:53,[::]:53" help:"Addresses on which to serve DNS (default: ${default})."`
	APIIP      map[string]string `name:"api-ip" group:"files" mapsep:"," placeholder:"ID=IP" help:"API address of a node, if it differs from the address in --node."`
	APIPort    uint16            `name:"api-port" group:"files" default:"8301" help:"TLS port of the API (default: ${default}). The web pages use this port plus 10."`
	DataDir    string            `group:"files" default:"/var/lib/authd-dns" help:"Data directory on the nodes (default: ${default})."`
	BrandLabel string            `placeholder:"WORD" help:"Prefix of the record names that customers add to their DNS, such as mailer (default: the first label of the first platform zone)."`

	KEKCommand string `name:"kek-command" placeholder:"COMMAND" help:"Program that prints the key-encryption key, followed by its space-separated arguments. The key is then not written to a file. See docs/how-to/kek.md."`

	noAdminToken bool // root needs none, because it uses the Unix socket
}

// A clusterManifest is the content of cluster.toml, the values that are chosen once when a cluster
// is created.
type clusterManifest struct {
	ClusterID      string            `toml:"cluster_id"`
	AdminTokenHash string            `toml:"admin_token_hash"`
	Brand          string            `toml:"brand_label"`
	Members        []BootstrapMember `toml:"members"`
}

// Run writes the files and prints the next steps.
func (c *WriteClusterFilesCmd) Run(env *cmdenv.Env) error {
	written, isNew, err := c.writeAll(env.Ctx)
	if err != nil {
		return err
	}
	for _, id := range c.nodeIDs() {
		fmt.Fprintf(env.Stdout, "%s: %s/%s %s\n", id, c.OutputDir, id, map[bool]string{false: "unchanged", true: "prepared"}[written[id]])
	}
	if !isNew {
		return nil
	}
	_, err = fmt.Fprintf(env.Stdout, "\nAdmin token: %s/admin.token\n"+
		"Copy each node's directory to /etc/authd-dns on its machine, and give it to the user that runs authd\n(chown -R authd-dns: /etc/authd-dns). Start authd on each machine, and then run:\n"+
		"  authd status --addr https://HOST:%d --ca-file %s/ca.pem --token-file %s/admin.token\n"+
		"For the next steps, see docs/how-to/cluster.md.\n",
		c.OutputDir, c.APIPort, c.OutputDir, c.OutputDir)
	return err
}

// writeAll writes the files that are missing. written reports for each node whether it got new
// files, and isNew whether the cluster was just created.
func (c *WriteClusterFilesCmd) writeAll(ctx context.Context) (written map[string]bool, isNew bool, err error) {
	if err := c.checkFlags(); err != nil {
		return nil, false, err
	}
	if err := os.MkdirAll(c.OutputDir, 0o700); err != nil {
		return nil, false, fmt.Errorf("preparing cluster: %w", err)
	}
	keks, err := c.openKEKs(ctx)
	if err != nil {
		return nil, false, err
	}
	manifest, isNew, err := c.loadOrCreateManifest()
	if err != nil {
		return nil, false, fmt.Errorf("preparing cluster: %w", err)
	}
	ca, err := EnsureCA(c.OutputDir, manifest.ClusterID, keks)
	if err != nil {
		return nil, false, fmt.Errorf("preparing cluster: %w", err)
	}
	written = map[string]bool{}
	for _, id := range c.nodeIDs() {
		if written[id], err = c.writeNodeDir(ca, manifest, id); err != nil {
			return nil, false, fmt.Errorf("preparing %s: %w", id, err)
		}
	}
	return written, isNew, nil
}

// openKEKs returns the cluster's key-encryption keys. It generates one for a new cluster that has
// no command to print it.
func (c *WriteClusterFilesCmd) openKEKs(ctx context.Context) (keys.KEKStore, error) {
	if c.KEKCommand != "" {
		return runKEKCommandFlag(ctx, c.KEKCommand)
	}
	path := filepath.Join(c.OutputDir, "kek")
	if !fileExists(path) && fileExists(filepath.Join(c.OutputDir, "cluster.toml")) {
		return nil, fmt.Errorf("%s is missing: put the cluster's key-encryption key there, or use --kek-command", path)
	}
	return EnsureKEKFile(path)
}

func (c *WriteClusterFilesCmd) checkFlags() error {
	if len(c.Node) == 0 {
		return cmdenv.Usagef("--output-dir requires at least one --node, such as --node node-1=192.0.2.11:7301")
	}
	for _, id := range c.nodeIDs() {
		if err := checkNodeID("--node", id); err != nil {
			return cmdenv.UsageError{Err: err}
		}
		if err := checkHostPort("--node", c.Node[id]); err != nil {
			return cmdenv.UsageError{Err: err}
		}
		if _, err := c.apiAddr(id); err != nil {
			return err
		}
	}
	for id := range c.APIIP {
		if _, ok := c.Node[id]; !ok {
			return cmdenv.Usagef("--api-ip: %q is not listed in --node", id)
		}
	}
	return nil
}

// apiAddr returns the listen address of a node's API. It is a single, explicitly named address,
// because the machine may have others that attackers can reach.
func (c *WriteClusterFilesCmd) apiAddr(id string) (netip.AddrPort, error) {
	if flag, ok := c.APIIP[id]; ok {
		return parseAPIFlag(flag, c.APIPort)
	}
	host, _, err := net.SplitHostPort(c.Node[id])
	if err != nil {
		return netip.AddrPort{}, err // already validated
	}
	ip, err := netip.ParseAddr(host)
	if err != nil {
		return netip.AddrPort{}, cmdenv.Usagef("--node: %s has the host name %s, so its API address is unknown: add --api-ip %s=IP", id, host, id)
	}
	return netip.AddrPortFrom(ip, c.APIPort), nil
}

// parseAPIFlag parses an IP address given with --api-ip and combines it with port.
func parseAPIFlag(text string, port uint16) (netip.AddrPort, error) {
	ip, err := netip.ParseAddr(text)
	if err != nil {
		return netip.AddrPort{}, cmdenv.Usagef("--api-ip: %q is not an IP address; set the port with --api-port", text)
	}
	return netip.AddrPortFrom(ip, port), nil
}

func (c *WriteClusterFilesCmd) nodeIDs() []string {
	return slices.Sorted(maps.Keys(c.Node))
}

// loadOrCreateManifest reads cluster.toml, or creates it with the given nodes as the bootstrap
// members. It writes the file after the admin token and backup files, so those exist whenever it
// does.
func (c *WriteClusterFilesCmd) loadOrCreateManifest() (manifest clusterManifest, isNew bool, err error) {
	file := filepath.Join(c.OutputDir, "cluster.toml")
	text, err := os.ReadFile(file)
	if err == nil {
		if err := toml.Unmarshal(text, &manifest); err != nil {
			return manifest, false, fmt.Errorf("%s: %w", file, err)
		}
		return manifest, false, c.checkManifest(manifest)
	}
	if !errors.Is(err, os.ErrNotExist) {
		return manifest, false, err
	}
	token, err := EnsureAdminToken(c.OutputDir)
	if err != nil {
		return manifest, false, err
	}
	hash := TokenHash(token)
	if c.noAdminToken {
		hash = ""
	}
	if err := c.writeBackupFiles(); err != nil {
		return manifest, false, err
	}
	manifest = clusterManifest{ClusterID: NewClusterID(), AdminTokenHash: hash, Brand: c.BrandLabel}
	for _, id := range c.nodeIDs() {
		manifest.Members = append(manifest.Members, BootstrapMember{ID: id, Address: c.Node[id]})
	}
	if text, err = toml.Marshal(manifest); err != nil {
		return manifest, false, err
	}
	return manifest, true, createFile(file, text, 0o600)
}

// writeBackupFiles creates the key that decrypts backups, and the environment file of
// authd-dns-backup.service.
func (c *WriteClusterFilesCmd) writeBackupFiles() error {
	recipient, err := ensureBackupRecipient(filepath.Join(c.OutputDir, "backup.key"))
	if err != nil {
		return fmt.Errorf("create backup key: %w", err)
	}
	var nodes []string
	for _, id := range c.nodeIDs() {
		api, err := c.apiAddr(id)
		if err != nil {
			return err
		}
		host := api.Addr().String()
		if api.Addr().IsUnspecified() {
			host, _, _ = net.SplitHostPort(c.Node[id]) // already validated
		}
		nodes = append(nodes, "https://"+net.JoinHostPort(host, fmt.Sprint(c.APIPort)))
	}
	_, err = ensureFile(filepath.Join(c.OutputDir, "backup.env"), fmt.Appendf(nil, backupEnvTemplate, strings.Join(nodes, ","), recipient), 0o600)
	return err
}

// backupEnvTemplate is the environment file of authd-dns-backup.service. It also configures rclone.
const backupEnvTemplate = `AUTHD_ADDR=%s
AUTHD_BACKUP_RECIPIENT=%s
# To copy each backup to the bucket authd-backups of an S3-compatible store, set the last three variables to the store's
# endpoint and your access key, and uncomment the next line. The access key needs no delete permission: use the
# store's lifecycle rules to expire old files.
#AUTHD_BACKUP_COPY_COMMAND='rclone copy "$FILE" store:authd-backups'
RCLONE_CONFIG=/dev/null
RCLONE_CONFIG_STORE_TYPE=s3
RCLONE_CONFIG_STORE_PROVIDER=Other
RCLONE_CONFIG_STORE_NO_CHECK_BUCKET=true
RCLONE_CONFIG_STORE_ENDPOINT=
RCLONE_CONFIG_STORE_ACCESS_KEY_ID=
RCLONE_CONFIG_STORE_SECRET_ACCESS_KEY=
`

// checkManifest returns an error if --node gives a bootstrap member a different address than
// manifest does.
func (c *WriteClusterFilesCmd) checkManifest(manifest clusterManifest) error {
	for _, m := range manifest.Members {
		if flag, ok := c.Node[m.ID]; ok && flag != m.Address {
			return fmt.Errorf("%s is already configured with the address %s, not %s: use a different directory for a new cluster", m.ID, m.Address, flag)
		}
	}
	return nil
}

// EnsureKEKFile opens a file of key-encryption keys, and first creates it with a new key if it does
// not exist.
func EnsureKEKFile(path string) (keys.KEKStore, error) {
	if !fileExists(path) {
		if err := keys.CreateKEKFile(path, rand.Reader); err != nil {
			return nil, fmt.Errorf("create key-encryption key: %w", err)
		}
	}
	return keys.OpenKEKFile(path)
}

// EnsureAdminToken returns the first admin token of the cluster in dir, and creates it if
// necessary.
func EnsureAdminToken(dir string) (string, error) {
	tokenFile := filepath.Join(dir, "admin.token")
	err := CreateSecretFile(tokenFile, []byte(tokens.GenerateSecret(new(accounts.AccessToken))+"\n"))
	if err != nil && !errors.Is(err, os.ErrExist) {
		return "", err
	}
	content, err := os.ReadFile(tokenFile)
	if err != nil {
		return "", err
	}
	token, err := cmdenv.ParseTokenFile(string(content))
	if err != nil {
		return "", fmt.Errorf("%s: %w", tokenFile, err)
	}
	return token, nil
}

// NewClusterID returns a random ID, which identifies a cluster for its whole life.
func NewClusterID() string {
	var id [8]byte
	rand.Read(id[:]) // never fails (crypto/rand)
	return hex.EncodeToString(id[:])
}

// writeNodeDir writes the directory of node id, and reports whether any file was missing.
func (c *WriteClusterFilesCmd) writeNodeDir(ca nodes.CA, manifest clusterManifest, id string) (bool, error) {
	host, port, err := net.SplitHostPort(c.Node[id])
	if err != nil {
		return false, err
	}
	dir := filepath.Join(c.OutputDir, id)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return false, err
	}
	api, err := c.apiAddr(id)
	if err != nil {
		return false, err
	}
	var kek []byte
	if c.KEKCommand == "" {
		if kek, err = os.ReadFile(filepath.Join(c.OutputDir, "kek")); err != nil {
			return false, err
		}
	}
	file := ConfigTemplateData{
		Comment: "Node " + id + " of cluster " + manifest.ClusterID + ".",
		ID:      id, DataDir: c.DataDir,
		DNS: c.DNSListen,
		API: []string{api.String()}, Pages: pagesListenAddrs(api),
		PeerBind: "0.0.0.0:" + port, Advertise: c.Node[id],
		KEK: "kek", KEKCommand: strings.Fields(c.KEKCommand),
	}
	if strings.Contains(host, ":") {
		file.PeerBind = "[::]:" + port
	}
	for _, m := range manifest.Members {
		if m.ID == id {
			file.Members = manifest.Members
			file.ClusterID = manifest.ClusterID
			file.AdminTokenHash = manifest.AdminTokenHash
			file.Brand = manifest.Brand
		}
	}
	changed := false
	for _, f := range []struct {
		name    string
		content []byte
		mode    os.FileMode
	}{{"ca.pem", certificatePEM(ca), 0o644}, {"kek", kek, 0o600}, {cluster.CAFileName, cluster.EncodeCA(ca), 0o600}, {"authd.toml", file.Render(), 0o644}} {
		if f.name == "kek" && c.KEKCommand != "" {
			continue
		}
		wrote, err := ensureFile(filepath.Join(dir, f.name), f.content, f.mode)
		if err != nil {
			return false, err
		}
		changed = changed || wrote
	}
	return changed, nil
}

// ensureFile writes a file unless it exists, and reports whether it did. It returns an error if the
// file exists with different content.
func ensureFile(path string, content []byte, mode os.FileMode) (bool, error) {
	err := createFile(path, content, mode)
	if err == nil {
		return true, nil
	}
	if !errors.Is(err, os.ErrExist) {
		return false, err
	}
	existing, err := os.ReadFile(path)
	if err != nil {
		return false, err
	}
	if !bytes.Equal(existing, content) {
		return false, fmt.Errorf("%s already exists with different content: move it, or use a different directory", path)
	}
	return false, nil
}
