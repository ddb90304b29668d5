package keyclient

import (
	"errors"
	"fmt"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"authd/api"
)

// maxSecretBytes limits the size of a file that holds a token or another secret.
const maxSecretBytes = 4 << 10

// ResolvePaths makes each non-empty relative path absolute, relative to the directory of
// configFile.
func ResolvePaths(configFile string, paths ...*string) error {
	dir, err := filepath.Abs(filepath.Dir(configFile))
	if err != nil {
		return fmt.Errorf("%s: %w", configFile, err)
	}
	for _, p := range paths {
		if *p != "" && !filepath.IsAbs(*p) {
			*p = filepath.Join(dir, *p)
		}
	}
	return nil
}

// ValidateNodeAddresses validates the value of the configuration key "nodes".
func ValidateNodeAddresses(addresses []string) error {
	if len(addresses) == 0 {
		return errors.New("nodes: missing: list the nodes' API addresses, such as https://192.0.2.11:8301")
	}
	for _, address := range addresses {
		if err := RejectPlaintextURL(address); err != nil {
			return fmt.Errorf("nodes: %w", err)
		}
	}
	return nil
}

// ClientConfig builds an API client configuration from the configuration keys nodes, ca_file and
// token_file. The token file may be empty only if all nodes are Unix sockets.
func ClientConfig(nodes []string, caFile, tokenFile, userAgent string) (api.ClientConfig, error) {
	c := api.ClientConfig{NodeAddresses: nodes, UserAgent: userAgent}
	isRemote := func(address string) bool { return !strings.HasPrefix(address, "unix:") }
	var err error
	if tokenFile != "" {
		if c.Token, err = readToken(tokenFile); err != nil {
			return c, err
		}
	} else if slices.ContainsFunc(nodes, isRemote) {
		return c, errors.New("token_file: missing: set a file that contains a token; create one with authd token add --scope signer --save FILE")
	}
	if caFile != "" {
		if c.RootCAsPEM, err = os.ReadFile(caFile); err != nil {
			return c, fmt.Errorf("ca_file: %w", err)
		}
	}
	return c, nil
}

// RejectPlaintextURL returns an error if secrets sent to address would cross the network
// unencrypted. Plain HTTP is allowed only for loopback addresses.
func RejectPlaintextURL(address string) error {
	u, err := url.Parse(address)
	if err != nil || !strings.HasPrefix(address, "http://") {
		return nil // api.NewClient reports all other errors
	}
	if ip, err := netip.ParseAddr(u.Hostname()); u.Hostname() != "localhost" && (err != nil || !ip.IsLoopback()) {
		return fmt.Errorf("%s: anyone on the network path could read the keys: use https://", address)
	}
	return nil
}

// readToken reads an authd access token from a file.
func readToken(path string) (string, error) {
	token, err := ReadSecret(path)
	if err != nil {
		return "", fmt.Errorf("token_file: %w", err)
	}
	if !strings.HasPrefix(token, "authd_") || strings.ContainsAny(token, " \t\r\n") {
		return "", fmt.Errorf("token_file: %s must contain one token and nothing else: create it with authd token add --scope signer --save FILE", path)
	}
	return token, nil
}

// ReadSecret returns the trimmed contents of a small file. It rejects a world-accessible file.
func ReadSecret(path string) (string, error) {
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
	text, err := os.ReadFile(path)
	return strings.TrimSpace(string(text)), err
}
