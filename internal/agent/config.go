package agent

import (
	"crypto/sha256"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"time"

	"authd/api"
	"authd/internal/keyclient"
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
	Prefetch            bool              `toml:"prefetch"`
	HoldPeriod          tomlfile.Duration `toml:"cache_ttl"`
	CacheDir            string            `toml:"cache_dir"`
	CacheKeyFile        string            `toml:"cache_key_file"`
	Milter              milterConfig      `toml:"milter"`
	Outputs             []outputConfig    `toml:"output"`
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
	paths := []*string{&c.CAFile, &c.NodeTokenFile, &c.MailServerTokenFile, &c.CacheDir, &c.CacheKeyFile}
	for i := range c.Outputs {
		paths = append(paths, &c.Outputs[i].Dir)
	}
	if err := keyclient.ResolvePaths(path, paths...); err != nil {
		return nil, err
	}
	if err := c.validate(); err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return c, nil
}

// validate checks c and fills in defaults. Its errors begin with the offending key.
func (c *config) validate() error {
	if err := keyclient.ValidateNodeAddresses(c.Nodes); err != nil {
		return err
	}
	for _, l := range c.Listen {
		if err := validateLocalListenAddress(l, "127.0.0.1:8200", "replies contain private keys"); err != nil {
			return fmt.Errorf("listen: %w", err)
		}
	}
	if err := c.Milter.validate(); err != nil {
		return fmt.Errorf("milter: %w", err)
	}
	if c.HoldPeriod < 0 {
		return fmt.Errorf("cache_ttl: %s must not be negative", time.Duration(c.HoldPeriod))
	}
	if c.HoldPeriod == 0 {
		c.HoldPeriod = tomlfile.Duration(defaultHoldPeriod)
	}
	if len(c.Listen)+len(c.Milter.Listen)+len(c.Outputs) == 0 {
		return fmt.Errorf("listen: missing: set an address for the mail server, such as 127.0.0.1:8200, or add a [milter] or [[output]] section")
	}
	dirs := map[string]bool{}
	names := map[string]bool{}
	for i := range c.Outputs {
		o := &c.Outputs[i]
		if err := o.validate(); err != nil {
			return fmt.Errorf("output: %w", err)
		}
		if dirs[o.Dir] {
			return fmt.Errorf("output: dir: %s is used twice", o.Dir)
		}
		if names[o.SignerName] {
			return fmt.Errorf("output: signer_name: %s is used twice: each mail server needs a unique name", o.SignerName)
		}
		dirs[o.Dir], names[o.SignerName] = true, true
	}
	if c.CacheDir != "" && c.CacheKeyFile == "" {
		return fmt.Errorf("cache_key_file: missing: the cache is encrypted, so it needs a key file. Use a path that is not on the same disk, such as /run/authd-dns-agent/cache.key")
	}
	if c.CacheDir != "" && filepath.Dir(c.CacheKeyFile) == filepath.Clean(c.CacheDir) {
		return fmt.Errorf("cache_key_file: the file is in cache_dir, so anyone who copies the cache has its key too. Use a path that is not on the same disk, such as /run/authd-dns-agent/cache.key")
	}
	return nil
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
		return fmt.Errorf("%s can be reached from other machines, and %s: use a loopback address such as %s, and run an agent on each mail server", address, risk, example)
	}
	return nil
}

// nodeClientConfig returns the API client configuration for reaching the nodes.
func (c *config) nodeClientConfig() (api.ClientConfig, error) {
	return keyclient.ClientConfig(c.Nodes, c.CAFile, c.NodeTokenFile, "authd-agent")
}

// mailServerTokenHash returns the SHA-256 hash of the token that the mail server must send, or nil
// if none is configured.
func (c *config) mailServerTokenHash() ([]byte, error) {
	if c.MailServerTokenFile == "" {
		return nil, nil
	}
	text, err := keyclient.ReadSecret(c.MailServerTokenFile)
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
// agent's user and group can use the socket.
func listen(address string) (net.Listener, error) {
	path, ok := strings.CutPrefix(address, "unix:")
	if !ok {
		return net.Listen("tcp", address)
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
