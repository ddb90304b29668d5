package node

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"authd/cluster"
	"authd/internal/textfile"
	"authd/internal/tomlfile"
	"authd/keys"
	"authd/state/nodes"
	"authd/zone"
	"authd/zone/dnsdata"
)

// A nodeConfig is a node's configuration file. It holds only local settings; those on which nodes
// must agree are set through the API and replicated.
//
// deploy/authd.toml documents every key, and a test checks that it is complete.
type nodeConfig struct {
	ID          string   `toml:"id"`
	DataDir     string   `toml:"data_dir"`
	MinFreeDisk byteSize `toml:"min_free_disk"`
	PIDFile     string   `toml:"pid_file"`

	DNS          dnsConfig          `toml:"dns"`
	API          apiConfig          `toml:"api"`
	Web          webConfig          `toml:"web"`
	DMARCReports dmarcReportsConfig `toml:"dmarc_reports"`
	Peer         peerConfig         `toml:"peer"`
	Keys         keysConfig         `toml:"keys"`
	DNSChecks    dnsCheckConfig     `toml:"dns_checks"`
	Webhooks     webhooksConfig     `toml:"webhooks"`
	Demo         demoConfig         `toml:"demo"`
	Log          logConfig          `toml:"log"`
}

type dnsConfig struct {
	Listen                  configAddrs     `toml:"listen"`
	Workers                 int             `toml:"workers"`
	NSID                    string          `toml:"nsid"`
	CatchUpTimeout          duration        `toml:"catch_up_timeout"`
	PropagationCheckAddress string          `toml:"propagation_check_address"`
	QueryLogSize            byteSize        `toml:"query_log_size"`
	RateLimit               rateLimitConfig `toml:"rate_limit"`
}

// rateLimitConfig must have the same fields as [zone.RateLimit], to which it is converted.
type rateLimitConfig struct {
	Off       bool           `toml:"disabled"`
	Answers   int            `toml:"responses_per_second"`
	NXDomains int            `toml:"nxdomains_per_second"`
	Errors    int            `toml:"errors_per_second"`
	Total     int            `toml:"total_per_second"`
	Exempt    []netip.Prefix `toml:"exempt"` // nil exempts loopback addresses
}

type apiConfig struct {
	Hosts     []string    `toml:"hosts"`
	PlainHTTP bool        `toml:"plain_http"`
	Listen    configAddrs `toml:"listen"`
	CertFile  string      `toml:"cert_file"`
	KeyFile   string      `toml:"key_file"`
}

type webConfig struct {
	Listen          configAddrs    `toml:"listen"`
	CertFile        string         `toml:"cert_file"`
	KeyFile         string         `toml:"key_file"`
	PlainHTTP       bool           `toml:"plain_http"`
	TrustedProxies  []netip.Prefix `toml:"trusted_proxies"`
	TranslationsDir string         `toml:"translations_dir"`
	OIDC            oidcConfig     `toml:"oidc"`
}

type oidcConfig struct {
	Issuer           string            `toml:"issuer"`
	ClientID         string            `toml:"client_id"`
	ClientSecretFile string            `toml:"client_secret_file"`
	ConsoleURL       string            `toml:"console_url"`
	GroupsClaim      string            `toml:"groups_claim"`
	Scopes           []string          `toml:"scopes"`
	Groups           map[string]string `toml:"group_roles"`
}

type dmarcReportsConfig struct {
	Listen  configAddrs `toml:"listen"`
	SaveDir string      `toml:"save_dir"`
}

type peerConfig struct {
	Listen          string `toml:"listen"`
	Advertise       string `toml:"advertise"`
	EncryptedCAFile string `toml:"encrypted_ca_file"`
}

type keysConfig struct {
	KEKFile       string     `toml:"kek_file"`
	KEKCommand    kekCommand `toml:"kek_command"`
	BufferedPairs int        `toml:"pregenerated_keys"`
}

type dnsCheckConfig struct {
	Resolvers              configAddrs    `toml:"resolvers"`
	Timeout                duration       `toml:"timeout"`
	QueriesPerSecond       uint16         `toml:"queries_per_second"`
	NameServerPort         uint16         `toml:"nameserver_port"`
	AllowedPrivateNetworks []netip.Prefix `toml:"allowed_private_networks"`
	SignedZone             string         `toml:"dnssec_test_name"`
}

type webhooksConfig struct {
	AllowedPrivateNetworks []netip.Prefix `toml:"allowed_private_networks"`
}

type demoConfig struct {
	Enabled bool           `toml:"enabled"`
	DNS     netip.AddrPort `toml:"dns"`
	Tenant  string         `toml:"tenant"`
}

type logConfig struct {
	Level  string `toml:"level"`
	Format string `toml:"format"`
}

// LoadConfig reads and validates a node's configuration file. Every error names the file and either
// the position or the key.
func LoadConfig(path string) (*nodeConfig, error) {
	text, err := tomlfile.Read(path)
	if err != nil {
		return nil, err
	}
	c, err := decodeConfig(path, text, path)
	if err != nil {
		return nil, err
	}
	if err := c.checkFilePermissions(); err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return c, nil
}

// decodeConfig parses and validates text, the contents of path, without reading any other file. It
// resolves relative paths against the directory of configPath.
func decodeConfig(path string, text []byte, configPath string) (*nodeConfig, error) {
	c, err := parseConfig(path, text)
	if err != nil {
		return nil, err
	}
	if err := c.resolvePaths(filepath.Dir(configPath)); err != nil {
		return nil, fmt.Errorf("resolve configuration paths: %w", err)
	}
	if err := c.validate(); err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return c, nil
}

// parseConfig parses text and applies defaults. It does not resolve paths or validate values.
func parseConfig(path string, text []byte) (*nodeConfig, error) {
	c := &nodeConfig{Keys: keysConfig{BufferedPairs: keys.DefaultBufferedPairs}}
	if err := tomlfile.Parse(path, text, c); err != nil {
		return nil, err
	}
	c.setDefaultPorts()
	return c, nil
}

// kekCredentialName is the systemd credential that holds the key-encryption keys if keys.kek_file
// is not set (LoadCredential=kek:…).
const kekCredentialName = "kek"

// resolvePaths makes the paths in c absolute, relative to dir.
func (c *nodeConfig) resolvePaths(dir string) error {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return err
	}
	credentials := os.Getenv("CREDENTIALS_DIRECTORY")
	if c.Keys.KEKFile == "" && len(c.Keys.KEKCommand) == 0 && credentials != "" {
		c.Keys.KEKFile = filepath.Join(credentials, kekCredentialName)
	}
	for _, p := range []*string{
		&c.DataDir, &c.PIDFile, &c.API.CertFile, &c.API.KeyFile, &c.Web.CertFile, &c.Web.KeyFile,
		&c.Web.TranslationsDir, &c.Web.OIDC.ClientSecretFile,
		&c.Peer.EncryptedCAFile, &c.Keys.KEKFile, &c.DMARCReports.SaveDir,
	} {
		if *p != "" && !filepath.IsAbs(*p) {
			*p = filepath.Join(dir, *p)
		}
	}
	return nil
}

type duration = tomlfile.Duration

// A byteSize is a number of bytes, written in TOML like "3GiB".
type byteSize int64

// UnmarshalText parses an integer followed by B, KiB, MiB or GiB.
func (s *byteSize) UnmarshalText(text []byte) error {
	if len(text) == 0 {
		*s = 0
		return nil
	}
	for _, unit := range []struct {
		suffix string
		bytes  int64
	}{{"KiB", 1 << 10}, {"MiB", 1 << 20}, {"GiB", 1 << 30}, {"B", 1}} {
		digits, ok := strings.CutSuffix(string(text), unit.suffix)
		if !ok {
			continue
		}
		n, err := strconv.ParseInt(strings.TrimSpace(digits), 10, 64)
		if err != nil || n < 0 || n > math.MaxInt64/unit.bytes {
			break
		}
		*s = byteSize(n * unit.bytes)
		return nil
	}
	return fmt.Errorf("%q is not a size such as 512MiB or 3GiB", text)
}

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
	if _, err := dnsdata.ParseName(c.DNSChecks.SignedZone); err != nil && c.DNSChecks.SignedZone != "" {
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

func (c *nodeConfig) checkNumericRanges() error {
	switch {
	case c.DNS.Workers < 0 || c.DNS.Workers > zone.MaxWorkers:
		return fmt.Errorf("dns.workers: %d is not between 0 and %d", c.DNS.Workers, zone.MaxWorkers)
	case c.Keys.BufferedPairs < 1 || c.Keys.BufferedPairs > keys.MaxBufferedPairs:
		return fmt.Errorf("keys.pregenerated_keys: %d is not between 1 and %d; the default is %d",
			c.Keys.BufferedPairs, keys.MaxBufferedPairs, keys.DefaultBufferedPairs)
	case c.DNS.QueryLogSize > 0 && c.DNS.QueryLogSize < minQueryLogSize:
		return fmt.Errorf(`dns.query_log_size: must be at least %dMiB, or "" for no log`, minQueryLogSize>>20)
	case c.DNS.CatchUpTimeout < 0:
		return fmt.Errorf("dns.catch_up_timeout: %s is negative", time.Duration(c.DNS.CatchUpTimeout))
	case c.DNSChecks.Timeout < 0:
		return fmt.Errorf("dns_checks.timeout: %s is negative", time.Duration(c.DNSChecks.Timeout))
	}
	limit := zone.RateLimit(c.DNS.RateLimit)
	if err := limit.Check(); err != nil {
		return fmt.Errorf("dns.rate_limit.%w", err)
	}
	return nil
}

// signedZone returns the zone named by dns_checks.dnssec_test_name, or "" if it is not set.
func (c *dnsCheckConfig) signedZone() dnsdata.Name {
	name, _ := dnsdata.ParseName(c.SignedZone) // already validated
	return name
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

// checkFilePermissions returns an error if other users can write the node's CA file or its data
// directory.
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

// newLogger returns a logger that writes to w in the configured format.
func (c logConfig) newLogger(w io.Writer) (*slog.Logger, error) {
	var level slog.Level
	if level.UnmarshalText([]byte(cmp.Or(c.Level, "info"))) != nil {
		return nil, fmt.Errorf("log.level: %q is not debug, info, warn or error", c.Level)
	}
	options := &slog.HandlerOptions{Level: level}
	switch c.Format {
	case "", "text":
		return slog.New(slog.NewTextHandler(w, options)), nil
	case "json":
		return slog.New(slog.NewJSONHandler(w, options)), nil
	}
	return nil, fmt.Errorf("log.format: %q is not text or json", c.Format)
}

// Customers' mail depends on DNS answers, so a node that has data starts even if its configuration
// file is broken or missing. It then uses the configuration of its last start, a copy of which it
// keeps in the data directory.

// lastGoodConfigFile is the copy, in the data directory, of the configuration with which the node
// last started. Its relative paths refer to the directory of the original.
const lastGoodConfigFile = "authd.toml"

// A startConfig is the configuration with which a node starts: either the configured file or the
// last good copy.
type startConfig struct {
	*nodeConfig
	path    string // the file that text was read from
	text    []byte // the file's contents
	loadErr error  // why the last good copy is used; nil if it is not
}

// loadStartConfig reads the configuration at path, and falls back to the last good copy if that
// fails.
func loadStartConfig(path string) (startConfig, error) {
	text, err := tomlfile.Read(path)
	if err == nil {
		var c *nodeConfig
		if c, err = decodeConfig(path, text, path); err == nil {
			return startConfig{nodeConfig: c, path: path, text: text}, nil
		}
	}
	for _, dir := range candidateDataDirs(path, text) {
		last := filepath.Join(dir, lastGoodConfigFile)
		text, readErr := textfile.Read(last)
		if readErr != nil {
			continue
		}
		c, decodeErr := decodeConfig(last, text, path)
		if decodeErr == nil && c.DataDir == dir && cluster.HasData(dir) {
			return startConfig{nodeConfig: c, path: last, text: text, loadErr: err}, nil
		}
	}
	return startConfig{}, err
}

var dataDirLinePattern = regexp.MustCompile(`(?m)^\s*data_dir\s*=\s*["']([^"'\n]+)["']`)

// candidateDataDirs returns the possible data directories of a node whose configuration is
// unusable: the one on the file's data_dir line, and those that systemd created for the service
// (systemd.exec(5)).
func candidateDataDirs(path string, text []byte) (dirs []string) {
	if m := dataDirLinePattern.FindSubmatch(text); m != nil {
		dir := string(m[1])
		if !filepath.IsAbs(dir) {
			dir = filepath.Join(filepath.Dir(path), dir)
		}
		dirs = append(dirs, filepath.Clean(dir))
	}
	return append(dirs, filepath.SplitList(os.Getenv("STATE_DIRECTORY"))...)
}

// saveAsLastGood copies the configuration to the data directory, unless the copy is already
// current.
func (c *startConfig) saveAsLastGood() error {
	path := filepath.Join(c.DataDir, lastGoodConfigFile)
	if old, err := os.ReadFile(path); err == nil && string(old) == string(c.text) {
		return nil
	}
	if err := replaceFile(path, c.text, 0o600); err != nil {
		return fmt.Errorf("saving a fallback copy of the configuration: %w", err)
	}
	return nil
}
