package node

import (
	"fmt"
	"io"
	"net/netip"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"authd/cluster"
	"authd/internal/apiserver/servertest"
	"authd/internal/cmdenv"
	"authd/keys/keystest"
)

const testConfig = `# A test.
# Errors name the lines
# of this text.

id       = "node-1"
data_dir = "data"

[dns]
listen = ["127.0.0.1:5301"]

[api]
listen    = ["127.0.0.1:8301"]

[peer]
listen    = "127.0.0.1:7301"
encrypted_ca_file = "authority.pem"

[keys]
kek_file = "kek"

[demo]
`

// writeTestConfig writes a valid configuration and the files that it names to a new directory, and
// returns the configuration's path. edits are pairs of old and new text to replace in it.
func writeTestConfig(t *testing.T, edits ...string) string {
	t.Helper()
	dir := t.TempDir()
	ca, err := cluster.NewCA(keystest.NewKEKs([32]byte{1}), "test")
	if err != nil {
		t.Fatal(err)
	}
	if err := CreateSecretFile(filepath.Join(dir, cluster.CAFileName), cluster.EncodeCA(ca)); err != nil {
		t.Fatal(err)
	}
	if err := CreateSecretFile(filepath.Join(dir, "kek"), []byte("not looked at")); err != nil {
		t.Fatal(err)
	}
	text := testConfig
	for i := 0; i < len(edits); i += 2 {
		if !strings.Contains(text, edits[i]) {
			t.Fatalf("the configuration has no %q:\n%s", edits[i], text)
		}
		text = strings.Replace(text, edits[i], edits[i+1], 1)
	}
	file := filepath.Join(dir, "node.toml")
	if err := os.WriteFile(file, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
	return file
}

func TestConfigPathsAreRelativeToItsFile(t *testing.T) {
	file := writeTestConfig(t)
	c, err := LoadConfig(file)
	if err != nil {
		t.Fatal(err)
	}
	dir := filepath.Dir(file)
	if want := filepath.Join(dir, "data"); c.DataDir != want {
		t.Errorf("DataDir = %s, want %s", c.DataDir, want)
	}
	if want := filepath.Join(dir, "kek"); c.Keys.KEKFile != want {
		t.Errorf("KEKFile = %s, want %s", c.Keys.KEKFile, want)
	}
	if c.PIDFile != "" {
		t.Errorf("PIDFile = %s, want it to stay empty", c.PIDFile)
	}
}

func TestLoadConfigRejectsInvalidSettings(t *testing.T) {
	for name, c := range map[string]struct {
		edits []string
		want  string // FILE is replaced by the file's path
	}{
		"unknown key": {[]string{"[dns]\n", "[dns]\nlistne = []\n"},
			`FILE:9:1: unknown key "dns.listne"`},
		"unknown table": {[]string{"[dns]\n", "[dsn]\nworkers = 1\n[dns]\n"},
			`FILE:8:2: unknown key "dsn"`},
		"syntax": {[]string{"[dns]\n", "[dns\n"}, "FILE:8:5: "},
		"wrong type": {[]string{"[dns]\n", "[dns]\nworkers = \"two\"\n"},
			`FILE:9:11: dns.workers: cannot be a string, in: workers = "two"`},
		"string instead of list": {[]string{`["127.0.0.1:5301"]`, `"127.0.0.1:5301"`},
			`dns.listen: cannot be a string, in: listen = "127.0.0.1:5301"`},
		"not an address": {[]string{`"127.0.0.1:5301"`, `"localhost:domain"`},
			`FILE:9:11: dns.listen: invalid port "domain" parsing "localhost:domain", in: listen = ["localhost:domain"]`},
		"not a duration": {[]string{"[dns]\n", "[dns]\ncatch_up_timeout = \"soon\"\n"},
			"FILE:9:20: dns.catch_up_timeout"},
		"not a size": {[]string{"data_dir = ", "min_free_disk = \"3GB\"\ndata_dir = "},
			"FILE:6:17: min_free_disk"},
		"missing key":  {[]string{`id       = "node-1"`, ""}, "id: missing"},
		"missing list": {[]string{`listen = ["127.0.0.1:5301"]`, ""}, "dns.listen: missing"},
		"bad id": {[]string{`id       = "node-1"`, `id = "Node 1"`},
			`id: "Node 1" may contain only`},
		"plain HTTP off loopback": {[]string{`"127.0.0.1:8301"`, `"0.0.0.0:8301"`, "[api]",
			"[api]\nplain_http = true"}, "api.listen[0]: 0.0.0.0:8301 is not a loopback address"},
		"API certificate without key": {[]string{"[api]\n", "[api]\ncert_file = \"cert.pem\"\n"},
			"api.cert_file and api.key_file: set both"},
		"verification off with public DNS": {[]string{`"127.0.0.1:5301"`, `"192.0.2.1:53"`,
			"[demo]\n", "[demo]\nenabled = true\n"}, "demo.enabled: not allowed with 192.0.2.1:53"},
		"verification off with public pages": {[]string{"[peer]\n",
			"[web]\nlisten = [\"192.0.2.1:443\"]\ncert_file = \"cert.pem\"\nkey_file = \"key.pem\"\n[peer]\n",
			"[demo]\n", "[demo]\nenabled = true\n"}, "demo.enabled: not allowed with 192.0.2.1:443"},
		"pages without TLS": {[]string{"[peer]\n",
			"[web]\nlisten = [\"127.0.0.1:80\", \"[::]:80\"]\nplain_http = true\n[peer]\n"},
			"web.listen[1]: [::]:80 is not a loopback address, so it requires TLS: delete web.plain_http"},
		"pages key without certificate": {[]string{"[peer]\n", "[web]\nkey_file = \"key.pem\"\n[peer]\n"},
			"web.cert_file and web.key_file: set both"},
		"proxy without length": {[]string{"[peer]\n",
			"[web]\ntrusted_proxies = [\"192.0.2.1\"]\n[peer]\n"}, "web.trusted_proxies: "},
		"demo with public DNS": {[]string{`"127.0.0.1:5301"`, `"192.0.2.1:53"`, "[demo]\n",
			"[demo]\nenabled = true\ndns = \"127.0.0.1:5310\"\ntenant = \"*\"\n"},
			"demo.enabled: not allowed with 192.0.2.1:53"},
		"demo DNS with verification on": {[]string{"[demo]\n", "[demo]\ndns = \"127.0.0.1:5310\"\n"},
			"demo.dns: 127.0.0.1:5310 is not allowed"},
		"demo DNS off loopback": {[]string{"[demo]\n", "[demo]\nenabled = true\ndns = \"192.0.2.1:53\"\n"},
			"demo.dns: 192.0.2.1:53 is not allowed"},
		"link without a host": {[]string{`listen    = "127.0.0.1:7301"`, `listen = ":7301"`},
			`peer.listen: ":7301" is not host:port`},
		"too much stock": {[]string{"[keys]\n", "[keys]\npregenerated_keys = 501\n"},
			"keys.pregenerated_keys: 501 is not between 1 and 500"},
		"no stock": {[]string{"[keys]\n", "[keys]\npregenerated_keys = 0\n"},
			"keys.pregenerated_keys: 0 is not between 1 and 500"},
		"too many workers": {[]string{"[dns]\n", "[dns]\nworkers = 257\n"},
			"dns.workers: 257 is not between 0 and 256"},
		"negative rate": {[]string{"[dns]\n",
			"[dns.rate_limit]\nnxdomains_per_second = -1\n[dns]\n"},
			"dns.rate_limit.nxdomains_per_second: -1 is not between 0 and"},
		"prefix with host bits": {[]string{"[dns]\n",
			"[dns.rate_limit]\nexempt = [\"192.0.2.1/24\"]\n[dns]\n"},
			"dns.rate_limit.exempt[0]: 192.0.2.1/24 has host bits set: use 192.0.2.0/24"},
		"unknown log level": {[]string{"[dns]\n", "[log]\nlevel = \"loud\"\n[dns]\n"},
			`log.level: "loud" is not`},
		"unknown log format": {[]string{"[dns]\n", "[log]\nformat = \"xml\"\n[dns]\n"},
			`log.format: "xml" is not`},
		"API host with a port": {[]string{"[api]", "[api]\nhosts = ['192.0.2.1:8301']"},
			"api.hosts[0]: "},
		"plain HTTP with a certificate": {[]string{"[api]",
			"[api]\nplain_http = true\ncert_file = 'c'\nkey_file = 'k'"}, "set only one"},
		"small query log": {[]string{"[dns]\n", "[dns]\nquery_log_size = \"1MiB\"\n"},
			"dns.query_log_size: must be at least 8MiB"},
		"negative catch-up": {[]string{"[dns]\n", "[dns]\ncatch_up_timeout = \"-1s\"\n"},
			"dns.catch_up_timeout: -1s is negative"},
		"negative timeout": {[]string{"[dns]\n", "[dns_checks]\ntimeout = \"-1s\"\n[dns]\n"},
			"dns_checks.timeout: -1s is negative"},
		"signed name": {[]string{"[dns]\n",
			"[dns_checks]\ndnssec_test_name = \"a..test\"\n[dns]\n"},
			"dns_checks.dnssec_test_name: parsing name \"a..test\""},
		"id that ends in a -": {[]string{`id       = "node-1"`, `id = "node-"`},
			`id: "node-" may contain only`},
		"long id": {[]string{`id       = "node-1"`,
			`id = "` + strings.Repeat("n", 64) + `"`}, "1 to 63 characters"},
		"fractional days": {[]string{"[dns]\n", "[dns]\ncatch_up_timeout = \"1.5d\"\n"},
			`"1.5d" is not a number of days`},
		"too many days": {[]string{"[dns]\n", "[dns]\ncatch_up_timeout = \"99999999d\"\n"},
			"up to 36500"},
		"days without a unit": {[]string{"[dns]\n", "[dns]\ncatch_up_timeout = \"400\"\n"},
			"dns.catch_up_timeout: "},
	} {
		t.Run(name, func(t *testing.T) {
			file := writeTestConfig(t, c.edits...)
			_, err := LoadConfig(file)
			if err == nil {
				t.Fatal("LoadConfig() succeeded, want an error")
			}
			if want := strings.ReplaceAll(c.want, "FILE", file); !strings.Contains(err.Error(), want) {
				t.Errorf("LoadConfig() error:\n  %v\nwant it to contain:\n  %s", err, want)
			}
		})
	}
}

func TestConfigSignedZone(t *testing.T) {
	for text, want := range map[string]string{"": "", ".": ".", "Signed.test": "signed.test."} {
		c, err := LoadConfig(writeTestConfig(t, "[dns]\n", "[dns_checks]\ndnssec_test_name = \""+text+"\"\n[dns]\n"))
		if err != nil {
			t.Fatal(err)
		}
		if got := c.DNSChecks.signedZone().String(); got != want {
			t.Errorf("signedZone() for %q = %q, want %q", text, got, want)
		}
	}
}

func TestConfigDurationInDays(t *testing.T) {
	c, err := LoadConfig(writeTestConfig(t, "[dns]\n", "[dns]\ncatch_up_timeout = \"2d\"\n"))
	if err != nil || time.Duration(c.DNS.CatchUpTimeout) != 48*time.Hour {
		t.Errorf("LoadConfig() = %+v, %v, want a catch-up timeout of 48 hours", c, err)
	}
}

func TestConfigMayBeginWithAByteOrderMark(t *testing.T) {
	if _, err := LoadConfig(writeTestConfig(t, "# A test.", "\ufeff# A test.")); err != nil {
		t.Errorf("LoadConfig() with a byte order mark: %v", err)
	}
}

func TestConfigAddressesGetDefaultPorts(t *testing.T) {
	c, err := parseConfig("node.toml", []byte(`
[dns]
listen = ["192.0.2.1", "2001:db8::1", "[2001:db8::2]", "192.0.2.1:5301", "192.0.2.1:0"]
propagation_check_address = "192.0.2.1"
[api]
listen = ["192.0.2.1"]
[web]
listen = ["::1"]
[dmarc_reports]
listen = ["192.0.2.1"]
[peer]
listen = "2001:db8::1"
advertise = "n1.p-dns.test"
[dns_checks]
resolvers = ["9.9.9.9", "[2620:fe::fe]:5353"]
`))
	if err != nil {
		t.Fatal(err)
	}
	got := fmt.Sprintln(c.DNS.Listen, c.DNS.PropagationCheckAddress, c.API.Listen, c.Web.Listen,
		c.DMARCReports.Listen, c.Peer.Listen, c.Peer.Advertise, c.DNSChecks.Resolvers)
	const want = "[192.0.2.1:53 [2001:db8::1]:53 [2001:db8::2]:53 192.0.2.1:5301 192.0.2.1:0] 192.0.2.1:53 [192.0.2.1:8301] [[::1]:8311] [192.0.2.1:25] " +
		"[2001:db8::1]:7301 n1.p-dns.test:7301 [9.9.9.9:53 [2620:fe::fe]:5353]"
	if strings.Join(strings.Fields(got), " ") != want {
		t.Errorf("parsed addresses:\n%swant:\n%s", got, want)
	}
}

func TestConfigRejectsWorldReadableSecrets(t *testing.T) {
	for _, name := range []string{"kek", "key.pem"} {
		file := writeTestConfig(t, "[api]", "[api]\ncert_file = 'cert.pem'\nkey_file = 'key.pem'")
		servertest.WriteCertificate(t, filepath.Join(filepath.Dir(file), "cert.pem"),
			filepath.Join(filepath.Dir(file), "key.pem"), "api")
		secret := filepath.Join(filepath.Dir(file), name)
		if err := os.Chmod(secret, 0o604); err != nil {
			t.Fatal(err)
		}
		err := (&ServeCmd{Config: file, Check: true}).Run(&cmdenv.Env{Stdout: io.Discard})
		if err == nil || !strings.Contains(err.Error(), secret+" has mode 0604") ||
			!strings.Contains(err.Error(), "chmod 600") {
			t.Errorf("serve --check with %s in mode 0604 = %v, want an error with the mode and the remedy", name, err)
		}
	}
}

// Customers' mail depends on a node's DNS answers, which need no secret.
func TestNodeStartsWithoutOptionalSecrets(t *testing.T) {
	c, err := LoadConfig(writeTestConfig(t, `"kek"`, `"kek2"`, "[peer]",
		"cert_file = \"lost.pem\"\nkey_file = \"lost.pem\"\n\n[web.oidc]\nissuer = \"https://login.acme.test\"\nclient_secret_file = \"lost\"\n\n[peer]"))
	if err != nil {
		t.Fatal(err)
	}
	p := &process{config: startConfig{nodeConfig: c}, now: time.Now}
	keks, err := p.readConfiguredFiles()
	if err != nil || p.kekFileErr == nil {
		t.Fatalf("readConfiguredFiles() = %v with KEK error %v, want only the latter", err, p.kekFileErr)
	}
	// These are reported until a restart, which the KEK does not need.
	lasting := fmt.Sprint(p.nonFatalFileErrs)
	hasBoth := strings.Contains(lasting, "api.cert_file") && strings.Contains(lasting, "web.oidc.client_secret_file")
	if len(p.nonFatalFileErrs) != 2 || !hasBoth {
		t.Errorf("lasting errors = %s, want only those of the API certificate and the client secret", lasting)
	}
	if versions := keks.Versions(); len(versions) != 0 {
		t.Errorf("KEK versions without a file = %v, want none", versions)
	}
	if err := keystest.WriteKEKFile(c.Keys.KEKFile); err != nil {
		t.Fatal(err)
	}
	if versions := keks.Versions(); len(versions) != 1 {
		t.Errorf("KEK versions after creating the file = %v, want one", versions)
	}
}

// A new release may have other message codes than the operator's translations.
func TestNodeStartsWithOutdatedTranslations(t *testing.T) {
	file := writeTestConfig(t, "[peer]", "[web]\ntranslations_dir = \"words\"\n\n[peer]")
	dir := filepath.Join(filepath.Dir(file), "words")
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, "de.json"), []byte(`{"of-another-release":"Hallo"}`), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := (&ServeCmd{Config: file, Check: true}).Run(&cmdenv.Env{Stdout: io.Discard}); err == nil ||
		!strings.Contains(err.Error(), "web.translations_dir: de.json") {
		t.Errorf("serve --check = %v, want an error about de.json", err)
	}
	c, err := LoadConfig(file)
	if err != nil {
		t.Fatal(err)
	}
	p := &process{config: startConfig{nodeConfig: c}, now: time.Now}
	if _, err := p.readConfiguredFiles(); err != nil || strings.Contains(fmt.Sprint(p.nonFatalFileErrs), "words") {
		t.Errorf("readConfiguredFiles() returned %v and recorded %v, want no error about translations",
			err, p.nonFatalFileErrs)
	}
}

// A user who can write the CA file can fool clients, and one who can write the data directory can
// replace the state.
func TestConfigRejectsWorldWritablePaths(t *testing.T) {
	for name, key := range map[string]string{"authority.pem": "peer.encrypted_ca_file", "data": "data_dir"} {
		file := writeTestConfig(t)
		path := filepath.Join(filepath.Dir(file), name)
		if name == "data" {
			if err := os.Mkdir(path, 0o700); err != nil {
				t.Fatal(err)
			}
		}
		if err := os.Chmod(path, 0o777); err != nil {
			t.Fatal(err)
		}
		_, err := LoadConfig(file)
		if err == nil || !strings.Contains(err.Error(), key+": "+path+" is world-writable") {
			t.Errorf("LoadConfig() with world-writable %s = %v, want a permissions error", name, err)
		}
	}
}

// deploy/authd.toml documents the configuration, so it must have every key and no unknown ones.
func TestExampleConfigHasEveryKey(t *testing.T) {
	const example = "../../deploy/authd.toml"
	text, err := os.ReadFile(example)
	if err != nil {
		t.Fatal(err)
	}
	c, err := parseConfig(example, text)
	if err != nil {
		t.Fatal(err)
	}
	if time.Duration(c.DNS.CatchUpTimeout) != defaultCatchUpTimeout {
		t.Errorf("example's dns.catch_up_timeout = %s, want the default %s",
			time.Duration(c.DNS.CatchUpTimeout), defaultCatchUpTimeout)
	}
	var walk func(typ reflect.Type, table string) // table is a prefix such as "" or "dns."
	walk = func(typ reflect.Type, table string) {
		for f := range typ.Fields() {
			key := f.Tag.Get("toml")
			switch {
			case key == "":
				t.Errorf("field %s of %s has no toml tag", f.Name, typ.Name())
			case f.Type.Kind() == reflect.Struct && f.Type != reflect.TypeFor[netip.AddrPort]():
				if !strings.Contains(string(text), "\n["+table+key+"]\n") {
					t.Errorf("%s has no table [%s%s]", example, table, key)
				}
				walk(f.Type, table+key+".")
			case !strings.Contains(string(text), "\n"+key+" = "):
				t.Errorf("%s has no key %s%s", example, table, key)
			}
		}
	}
	walk(reflect.TypeFor[nodeConfig](), "")
}

func TestEmptyExemptListOverridesLoopbackDefault(t *testing.T) {
	for text, want := range map[string]bool{"": true, "[dns.rate_limit]\nexempt = []\n": false} {
		c, err := parseConfig("node.toml", []byte(text))
		if err != nil {
			t.Fatal(err)
		}
		if got := c.DNS.RateLimit.Exempt == nil; got != want {
			t.Errorf("parseConfig(%q): loopback exempt = %t, want %t", text, got, want)
		}
	}
}

func FuzzParseConfig(f *testing.F) {
	f.Add([]byte("id = \"node-1\"\n[dns]\nlisten = [\"127.0.0.1:53\"]\n"))
	f.Add([]byte("[dns]\nlistne = 1\n"))
	f.Add([]byte("[dns\n"))
	f.Add([]byte("min_free_disk = \"3GiB\"\n"))
	f.Fuzz(func(t *testing.T, text []byte) {
		c, err := parseConfig("node.toml", text)
		if (c == nil) == (err == nil) {
			t.Fatalf("parseConfig() = %v, %v, want exactly one to be nil", c, err)
		}
		if err != nil && !strings.HasPrefix(err.Error(), "node.toml:") {
			t.Fatalf("parseConfig() error = %v, want it to begin with the file name", err)
		}
	})
}

func TestByteSizes(t *testing.T) {
	for text, want := range map[string]byteSize{"": 0, "17B": 17, "2KiB": 2048, "512MiB": 512 << 20, "3GiB": 3 << 30} {
		var s byteSize
		if err := s.UnmarshalText([]byte(text)); err != nil || s != want {
			t.Errorf("UnmarshalText(%q) = %d, %v, want %d", text, s, err, want)
		}
	}
	for _, text := range []string{"3", "3GB", "-1B", "9999999999GiB", "GiB", "1.5GiB"} {
		var s byteSize
		if err := s.UnmarshalText([]byte(text)); err == nil {
			t.Errorf("UnmarshalText(%q) = %d, want an error", text, s)
		}
	}
}
