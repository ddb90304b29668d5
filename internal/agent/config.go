package agent

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"authd/api"
	"authd/internal/agent/keystore"
	"authd/internal/agent/signer"
	"authd/internal/textfile"
	"authd/internal/tomlfile"
)

// config is the contents of the agent's configuration file. deploy/agent.toml documents each key,
// and a test checks that it omits none.
type config struct {
	Nodes               []string          `toml:"nodes"`
	CAFile              string            `toml:"ca_file"`
	NodeTokenFile       string            `toml:"token_file"`
	Listen              []string          `toml:"listen"`
	MailServerTokenFile string            `toml:"client_token_file"`
	MetricsListen       []string          `toml:"metrics_listen"`
	Prefetch            bool              `toml:"prefetch"`
	CacheTTL            tomlfile.Duration `toml:"cache_ttl"`
	CacheDir            string            `toml:"cache_dir"`
	CacheKeyFile        string            `toml:"cache_key_file"`
	Milter              signer.Settings   `toml:"milter"`

	settings []byte // the fields above as JSON, with the paths as they were written
}

// loadConfig reads and validates the configuration file at path.
func loadConfig(path string) (*config, error) {
	text, err := tomlfile.Read(path)
	if err != nil {
		return nil, err
	}
	c := &config{Prefetch: true}
	if err := tomlfile.Parse(path, text, c); err != nil {
		return nil, err
	}
	if c.settings, err = json.Marshal(c); err != nil {
		return nil, err
	}
	paths := []*string{&c.CAFile, &c.NodeTokenFile, &c.MailServerTokenFile, &c.CacheDir, &c.CacheKeyFile}
	dir, err := filepath.Abs(filepath.Dir(path))
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	for _, p := range paths {
		if *p != "" && !filepath.IsAbs(*p) {
			*p = filepath.Join(dir, *p)
		}
	}
	if err := c.validate(); err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return c, nil
}

// validate checks c and fills in defaults. Its errors begin with the offending key.
func (c *config) validate() error {
	if len(c.Nodes) == 0 {
		return errors.New("nodes: missing: list the nodes' API addresses, such as https://192.0.2.11:8301")
	}
	for _, address := range c.Nodes {
		if err := rejectPlaintextURL(address); err != nil {
			return fmt.Errorf("nodes: %w", err)
		}
	}
	for _, l := range c.Listen {
		if err := validateLocalListenAddress(l, "127.0.0.1:8200", "replies contain private keys"); err != nil {
			return fmt.Errorf("listen: %w", err)
		}
	}
	for _, l := range c.MetricsListen {
		if _, err := netip.ParseAddrPort(l); err != nil {
			return fmt.Errorf("metrics_listen: %q is not an address such as 192.0.2.25:9301", l)
		}
	}
	for _, l := range c.Milter.Listen {
		err := validateLocalListenAddress(l, "127.0.0.1:8891", "the milter signs mail for any client that reaches it")
		if err != nil {
			return fmt.Errorf("milter: listen: %w", err)
		}
	}
	if err := c.Milter.Validate(); err != nil {
		return fmt.Errorf("milter: %w", err)
	}
	if c.CacheTTL < 0 {
		return fmt.Errorf("cache_ttl: %s must not be negative", time.Duration(c.CacheTTL))
	}
	if c.CacheTTL == 0 {
		c.CacheTTL = tomlfile.Duration(keystore.DefaultMaxAge)
	}
	if len(c.Listen)+len(c.Milter.Listen) == 0 {
		return errors.New("listen: missing: add a [milter] section, " +
			"or set client_token_file and an address for the mail server, such as 127.0.0.1:8200")
	}
	if c.CacheDir != "" && c.CacheKeyFile == "" {
		return fmt.Errorf("cache_key_file: missing: the cache is encrypted, so it needs a key file. " +
			"Use a path that is not on the same disk, such as /run/authd-dns-agent/cache.key")
	}
	if c.CacheDir != "" && filepath.Dir(c.CacheKeyFile) == filepath.Clean(c.CacheDir) {
		return fmt.Errorf("cache_key_file: the file is in cache_dir, so anyone who copies the cache has its key too. " +
			"Use a path that is not on the same disk, such as /run/authd-dns-agent/cache.key")
	}
	return nil
}

// hash returns a hash of the settings of c and of the credentials for the nodes. [Check] compares
// it with the running agent's hash, to tell whether that agent has loaded the current files.
//
// Every local user may read the hash, and could use it to guess a weak secret. So the hash does not
// cover the secret that the mail server sends, but only the modification time of that secret's
// file.
func (c *config) hash(client api.ClientConfig) string {
	text := slices.Concat(c.settings, []byte(client.Token), client.RootCAsPEM)
	if info, err := os.Stat(c.MailServerTokenFile); err == nil {
		text = fmt.Append(text, info.ModTime().UnixNano())
	}
	return fmt.Sprintf("%x", sha256.Sum256(text))
}

func isTCP(address string) bool { return !strings.HasPrefix(address, "unix:") }

// lacksClientToken reports whether c makes the agent offer keys on a TCP address, but has no
// client_token_file with the secret that the mail server must send.
func (c *config) lacksClientToken() bool {
	return c.MailServerTokenFile == "" && slices.ContainsFunc(c.Listen, isTCP)
}

// validateLocalListenAddress rejects an address that is malformed or that other machines can reach.
// The error suggests example, and risk explains the danger.
func validateLocalListenAddress(address, example, risk string) error {
	if path, ok := strings.CutPrefix(address, "unix:"); ok {
		if !filepath.IsAbs(path) {
			return fmt.Errorf("%q must be an absolute path, such as unix:/run/authd-dns-agent/keys.sock", address)
		}
		return nil
	}
	addrPort, err := netip.ParseAddrPort(address)
	if err != nil {
		return fmt.Errorf("%q is not an address such as %s or unix:/run/authd-dns-agent/keys.sock", address, example)
	}
	if !addrPort.Addr().IsLoopback() {
		return fmt.Errorf("%s can be reached from other machines, and %s: "+
			"use a loopback address such as %s, and run an agent on each mail server", address, risk, example)
	}
	return nil
}

// nodeClientConfig returns the API client configuration for reaching the nodes.
func (c *config) nodeClientConfig() (api.ClientConfig, error) {
	client := api.ClientConfig{NodeAddresses: c.Nodes, UserAgent: "authd-agent"}
	var err error
	if c.NodeTokenFile != "" {
		if client.Token, err = readToken(c.NodeTokenFile); err != nil {
			return client, err
		}
	} else if slices.ContainsFunc(c.Nodes, isTCP) {
		return client, errors.New("token_file: missing: set a file that contains a token; " +
			"create one with authd token add --role signer --save FILE")
	}
	if c.CAFile != "" {
		if client.RootCAsPEM, err = textfile.ReadTrimmed(c.CAFile); err != nil {
			return client, fmt.Errorf("ca_file: %w", err)
		}
	}
	return client, nil
}

// mailServerTokenHash returns the SHA-256 hash of the token that the mail server must send, or nil
// if none is configured.
func (c *config) mailServerTokenHash() ([]byte, error) {
	if c.MailServerTokenFile == "" {
		return nil, nil
	}
	text, err := readSecret(c.MailServerTokenFile)
	if err != nil {
		return nil, fmt.Errorf("client_token_file: %w", err)
	}
	if text == "" {
		return nil, fmt.Errorf("client_token_file: %s is empty", c.MailServerTokenFile)
	}
	sum := sha256.Sum256([]byte(text))
	return sum[:], nil
}

// listen listens on a TCP address, or on a Unix socket if address begins with "unix:". Only the
// agent's user and group can use the socket, unless its name is abstract.
func listen(address string) (net.Listener, error) {
	path, ok := strings.CutPrefix(address, "unix:")
	if !ok {
		return net.Listen("tcp", address)
	}
	if strings.HasPrefix(path, "@") {
		return net.Listen("unix", path)
	}
	if info, err := os.Lstat(path); err == nil && info.Mode().Type() == os.ModeSocket {
		if err := os.Remove(path); err != nil {
			// A killed agent left this socket behind.
			return nil, err
		}
	}
	l, err := net.Listen("unix", path)
	if err != nil {
		return nil, err
	}
	if err := os.Chmod(path, 0o660); err != nil {
		return nil, fmt.Errorf("%w; %w", err, l.Close())
	}
	return l, nil
}

// maxSecretBytes limits the size of a file that holds a token or another secret.
const maxSecretBytes = 4 << 10

// rejectPlaintextURL returns an error if secrets sent to address would cross the network
// unencrypted. Plain HTTP is allowed only for loopback addresses.
func rejectPlaintextURL(address string) error {
	u, err := url.Parse(address)
	if err != nil || !strings.HasPrefix(address, "http://") {
		return nil // api.NewClient reports all other errors
	}
	if !isLoopbackURL(u) {
		return fmt.Errorf("%s: anyone on the network path could read the keys: use https://", address)
	}
	return nil
}

// readToken reads an authd access token from a file.
func readToken(path string) (string, error) {
	token, err := readSecret(path)
	if err != nil {
		return "", fmt.Errorf("token_file: %w", err)
	}
	if !strings.HasPrefix(token, "authd_") || strings.ContainsAny(token, " \t\r\n") {
		return "", fmt.Errorf("token_file: %s must contain one token and nothing else: "+
			"create it with authd token add --role signer --save FILE", path)
	}
	return token, nil
}

// readSecret returns the trimmed contents of a small file. It rejects a world-accessible file.
func readSecret(path string) (string, error) {
	info, err := os.Stat(path)
	if err != nil {
		return "", err
	}
	if info.Mode().IsRegular() && info.Mode().Perm()&0o007 != 0 {
		return "", fmt.Errorf("%s is accessible to all users on this machine: run chmod o= %s", path, path)
	}
	if info.Size() > maxSecretBytes {
		return "", fmt.Errorf("%s is too large: %d bytes, but the maximum is %d", path, info.Size(), maxSecretBytes)
	}
	return textfile.ReadSecret(path)
}

// isLoopbackURL reports whether the host of u is localhost or a loopback address.
func isLoopbackURL(u *url.URL) bool {
	ip, err := netip.ParseAddr(u.Hostname())
	isLoopbackIP := err == nil && ip.IsLoopback()
	return u.Hostname() == "localhost" || isLoopbackIP
}
