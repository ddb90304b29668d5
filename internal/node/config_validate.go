package node

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"regexp"
	"slices"
	"strconv"
	"time"

	"authd/cluster/state/nodes"
	"authd/keys"
	"authd/zone"
)

// validate returns an error, naming the key, for the first invalid setting in c.
func (c *nodeConfig) validate() error {
	for _, required := range []struct {
		key   string
		isSet bool
	}{
		{"id", c.ID != ""},
		{"data_dir", c.DataDir != ""},
		{"dns.listen", len(c.DNS.Listen) > 0},
		{"api.listen", len(c.API.Listen) > 0},
		{"peer.listen", c.Peer.Listen != ""},
		{"peer.encrypted_ca_file", c.Peer.EncryptedCAFile != ""},
		{"keys.kek_file", c.Keys.KEKFile != "" || len(c.Keys.KEKCommand) > 0},
	} {
		if !required.isSet {
			return fmt.Errorf("%s: missing", required.key)
		}
	}
	if c.Keys.KEKFile != "" && len(c.Keys.KEKCommand) > 0 {
		return errors.New("keys.kek_file and keys.kek_command: set only one of them")
	}
	if err := c.Keys.KEKCommand.check(); err != nil {
		return fmt.Errorf("keys.kek_command: %w", err)
	}
	for i, host := range c.API.Hosts {
		if _, err := nodes.ParseAPIHost(host); err != nil {
			return fmt.Errorf("api.hosts[%d]: %w", i, err)
		}
	}
	if _, err := netip.ParseAddrPort(c.DNS.PropagationCheckAddress); err != nil && c.DNS.PropagationCheckAddress != "" {
		return fmt.Errorf("dns.propagation_check_address: %q is not an IP address and port, such as 192.0.2.10:53",
			c.DNS.PropagationCheckAddress)
	}
	if _, err := zone.ParseName(c.DNSChecks.SignedZone); err != nil && c.DNSChecks.SignedZone != "" {
		return fmt.Errorf("dns_checks.dnssec_test_name: %w", err)
	}
	_, logErr := c.Log.newLogger(io.Discard)
	return cmp.Or(
		checkNodeID(c.ID),
		c.checkNumericRanges(),
		checkTLSSettings("api", c.API.CertFile, c.API.KeyFile, c.API.PlainHTTP, c.API.Listen),
		checkTLSSettings("web", c.Web.CertFile, c.Web.KeyFile, c.Web.PlainHTTP, c.Web.Listen),
		checkHostPort("peer.listen", c.Peer.Listen),
		checkHostPort("peer.advertise", c.peerAddress()),
		c.checkDemo(),
		logErr,
	)
}

// Lower audit limits are most likely mistakes, because two audit files are always kept.
const (
	minAuditRetention = duration(24 * time.Hour)
	minAuditSize      = byteSize(256 << 20)
)

func (c *nodeConfig) checkNumericRanges() error {
	switch {
	case c.DNS.Workers < 0 || c.DNS.Workers > zone.MaxWorkers:
		return fmt.Errorf("dns.workers: %d is not between 0 and %d", c.DNS.Workers, zone.MaxWorkers)
	case c.Keys.BufferedPairs < 1 || c.Keys.BufferedPairs > keys.MaxBufferedPairs:
		return fmt.Errorf("keys.pregenerated_keys: %d is not between 1 and %d; the default is %d",
			c.Keys.BufferedPairs, keys.MaxBufferedPairs, keys.DefaultBufferedPairs)
	case c.DNS.CatchUpTimeout < 0:
		return fmt.Errorf("dns.catch_up_timeout: %s is negative", time.Duration(c.DNS.CatchUpTimeout))
	case c.DNSChecks.Timeout < 0:
		return fmt.Errorf("dns_checks.timeout: %s is negative", time.Duration(c.DNSChecks.Timeout))
	case c.Audit.Retention != 0 && c.Audit.Retention < minAuditRetention:
		return fmt.Errorf("audit.retention: %s is less than a day; use \"\" for no limit",
			time.Duration(c.Audit.Retention))
	case c.Audit.MaxSize != 0 && c.Audit.MaxSize < minAuditSize:
		return fmt.Errorf("audit.max_size: %d bytes is less than the minimum of 256MiB; use \"\" for no limit",
			c.Audit.MaxSize)
	}
	limit := zone.RateLimit(c.DNS.RateLimit)
	if err := limit.Check(); err != nil {
		return fmt.Errorf("dns.rate_limit.%w", err)
	}
	return nil
}

// signedZone returns the zone named by dns_checks.dnssec_test_name, or "" if it is not set.
func (c *dnsCheckConfig) signedZone() zone.Name {
	name, _ := zone.ParseName(c.SignedZone) // already validated
	return name
}

// propagationCheckAddress returns the address that other nodes query to check that this node serves
// a new key. It defaults to firstListener, the first bound DNS address.
func (c *dnsConfig) propagationCheckAddress(firstListener netip.AddrPort) netip.AddrPort {
	if a, err := netip.ParseAddrPort(c.PropagationCheckAddress); err == nil {
		return a
	}
	return firstListener
}

// checkTLSSettings returns an error if a listener's settings contradict each other, or would let
// tokens be read off the wire.
func checkTLSSettings(section, cert, key string, plainHTTP bool, listen configAddrs) error {
	if (cert == "") != (key == "") {
		return fmt.Errorf("%s.cert_file and %s.key_file: set both or neither", section, section)
	}
	if plainHTTP && cert != "" {
		return fmt.Errorf("%s.plain_http and %[1]s.cert_file: set only one of them", section)
	}
	for i, a := range listen {
		if plainHTTP && !a.Addr().IsLoopback() {
			return fmt.Errorf("%s.listen[%d]: %s is not a loopback address, so it requires TLS: "+
				"delete %[1]s.plain_http", section, i, a.AddrPort)
		}
	}
	return nil
}

func (c *nodeConfig) checkDemo() error {
	dns := c.Demo.DNS
	isAllowed := c.Demo.Enabled && dns.Addr().IsLoopback() && dns.Port() != 0
	if dns.IsValid() && !isAllowed {
		return fmt.Errorf("demo.dns: %s is not allowed: it is only for authd dev, on loopback; delete it", dns)
	}
	if a, isPublic := c.firstNonLoopbackAddr(); isPublic && c.Demo.Enabled {
		return fmt.Errorf("demo.enabled: not allowed with %s: a cluster that others can reach must verify domains", a)
	}
	return nil
}

// firstNonLoopbackAddr returns the first DNS, API or page address that is not on loopback.
func (c *nodeConfig) firstNonLoopbackAddr() (addr netip.AddrPort, ok bool) {
	for _, a := range slices.Concat(c.DNS.Listen, c.API.Listen, c.Web.Listen) {
		if !a.Addr().IsLoopback() {
			return a.AddrPort, true
		}
	}
	return addr, false
}

// checkFilePermissions returns an error if other users can write the node's CA file, which its
// milter trusts, or its data directory.
func (c *nodeConfig) checkFilePermissions() error {
	for _, f := range []struct{ key, path string }{
		{"peer.encrypted_ca_file", c.Peer.EncryptedCAFile},
		{"data_dir", c.DataDir},
	} {
		// A missing path is reported or created when it is opened.
		if info, err := os.Stat(f.path); err == nil && info.Mode().Perm()&0o002 != 0 {
			return fmt.Errorf("%s: %s is world-writable: run chmod o-w %s", f.key, f.path, f.path)
		}
	}
	return nil
}

// checkSecretFile returns an error if the file is missing or other users can read it.
// [keys.OpenKEKFile] makes the same check for keys.kek_file.
func checkSecretFile(key, path string) error {
	info, err := os.Stat(path)
	if err == nil {
		err = keys.CheckSecretFile(path, info)
	}
	if err != nil {
		return fmt.Errorf("%s: %w", key, err)
	}
	return nil
}

// checkNodeID restricts node IDs to a form that is safe in certificates, file names and logs.
func checkNodeID(id string) error {
	const maxIDLen = 63
	if id == "" || len(id) > maxIDLen {
		return fmt.Errorf("id: %q must have 1 to %d characters", id, maxIDLen)
	}
	if !regexp.MustCompile(`^[a-z0-9]([a-z0-9-]*[a-z0-9])?$`).MatchString(id) {
		return fmt.Errorf("id: %q may contain only a-z, 0-9 and hyphens, and must not begin or end with a hyphen", id)
	}
	return nil
}

func checkHostPort(key, text string) error {
	host, port, err := net.SplitHostPort(text)
	if err != nil {
		return fmt.Errorf("%s: %w", key, err)
	}
	if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 || host == "" {
		return fmt.Errorf("%s: %q is not host:port", key, text)
	}
	return nil
}
