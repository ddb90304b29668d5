package node

import (
	"fmt"
	"math"
	"net/netip"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"authd/internal/tomlfile"
	"authd/keys"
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
	Audit        auditConfig        `toml:"audit"`
	Log          logConfig          `toml:"log"`
}

type dnsConfig struct {
	Listen                  configAddrs     `toml:"listen"`
	Workers                 int             `toml:"workers"`
	NSID                    string          `toml:"nsid"`
	CatchUpTimeout          duration        `toml:"catch_up_timeout"`
	PropagationCheckAddress string          `toml:"propagation_check_address"`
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

type auditConfig struct {
	Retention duration `toml:"retention"`
	MaxSize   byteSize `toml:"max_size"`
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

// kekCredentialName is the systemd credential that holds the KEKs if keys.kek_file is not set
// (LoadCredential=kek:…).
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
