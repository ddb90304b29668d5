package secondaryconf

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"authd/api"
	"authd/test/testnet"
)

func testSecondaryConfig() Config {
	return Config{
		Name:          "backup1",
		TSIGKeyName:   "authd-backup1",
		TSIGAlgorithm: "hmac-sha256",
		TSIGSecret:    "c2VjcmV0IG9mIGEgc2Vjb25kYXJ5IGZvciB0ZXN0cyE=",
		Primaries:     []string{"192.0.2.53", "2001:db8::53"},
		Zones:         []string{"p-dns.test", "q-dns.test"},
	}
}

// This test checks only the syntax. End-to-end tests run real secondaries with these
// configurations.
func TestSecondaryConfigPassesServerCheckers(t *testing.T) {
	delegated := testSecondaryConfig()
	delegated.CatalogZone = "catalog.authd.invalid"
	signing, follower := delegated, delegated
	signing.SignsZones = true
	signing.DownstreamSecondaries = []string{"198.51.100.53", "2001:db8:1::53"}
	follower.SigningSecondary = &api.SigningSecondary{
		TSIGKeyName: "authd-signer1",
		TSIGSecret:  delegated.TSIGSecret,
		Addresses:   []string{"203.0.113.53"},
	}
	followerWithoutCatalog := follower
	followerWithoutCatalog.CatalogZone = ""
	for _, c := range []struct {
		name, software string
		config         Config
		command        []string
	}{
		{"knot", "knot", testSecondaryConfig(), []string{"knotc", "-c", "FILE", "conf-check"}},
		{"knot-delegated", "knot", delegated, []string{"knotc", "-c", "FILE", "conf-check"}},
		{"bind", "bind", testSecondaryConfig(), []string{"named-checkconf", "FILE"}},
		{"bind-delegated", "bind", delegated, []string{"named-checkconf", "FILE"}},
		{"nsd", "nsd", testSecondaryConfig(), []string{"nsd-checkconf", "FILE"}},
		{"knot-signs", "knot", signing, []string{"knotc", "-c", "FILE", "conf-check"}},
		{"knot-follows", "knot", follower, []string{"knotc", "-c", "FILE", "conf-check"}},
		{"bind-signs", "bind", signing, []string{"named-checkconf", "FILE"}},
		{"bind-follows", "bind", follower, []string{"named-checkconf", "FILE"}},
		{"nsd-follows", "nsd", followerWithoutCatalog, []string{"nsd-checkconf", "FILE"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			command := c.command
			text, err := c.config.Render(c.software)
			if err != nil {
				t.Fatal(err)
			}
			program := testnet.RequirePrograms(t, command[0])[0]
			file := filepath.Join(t.TempDir(), "conf")
			if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
			args := strings.Split(strings.ReplaceAll(strings.Join(command[1:], " "), "FILE", file), " ")
			if out, err := exec.Command(program, args...).CombinedOutput(); err != nil {
				t.Errorf("%s rejected the configuration: %v\n%s\n%s", command[0], err, out, text)
			}
		})
	}
}

func TestSecondaryConfigListsPrimariesAndZones(t *testing.T) {
	c := testSecondaryConfig()
	for _, software := range Software {
		text, err := c.Render(software)
		if err != nil {
			t.Fatal(err)
		}
		for _, want := range append(append([]string{c.TSIGKeyName, string(c.TSIGSecret), c.TSIGAlgorithm},
			c.Primaries...), c.Zones...) {
			if !strings.Contains(text, want) {
				t.Errorf("%s configuration does not contain %q:\n%s", software, want, text)
			}
		}
	}
}

func TestSecondaryConfigRejectsInvalidInput(t *testing.T) {
	for want, change := range map[string]func(*Config){
		`"p-dns.test; };" is not a valid name`:  func(c *Config) { c.Zones = []string{"p-dns.test; };"} },
		`"192.0.2.53 # x" is not an IP address`: func(c *Config) { c.Primaries = []string{"192.0.2.53 # x"} },
		"the TSIG secret is not valid base64":   func(c *Config) { c.TSIGSecret = "a\nb" },
		"there is no platform zone yet":         func(c *Config) { c.Zones = nil },
		"no name server has an address":         func(c *Config) { c.Primaries = nil },
		`"$(id)" is not a valid name`:           func(c *Config) { c.TSIGKeyName = "$(id)" },
	} {
		c := testSecondaryConfig()
		change(&c)
		if _, err := c.Render("powerdns"); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Render(powerdns) = %v, want an error containing %q", err, want)
		}
	}
	_, err := testSecondaryConfig().Render("djbdns")
	if err == nil || !strings.Contains(err.Error(), `for djbdns: choose one of knot, bind, nsd, powerdns`) {
		t.Errorf("Render(djbdns) = %v, want an error that lists all supported servers", err)
	}
	signing := testSecondaryConfig()
	signing.SignsZones = true
	if _, err := signing.Render("nsd"); err == nil ||
		!strings.Contains(err.Error(), "as a signing secondary: choose one of knot, bind") {
		t.Errorf("Render(nsd) for a signing secondary = %v, want an error that lists knot and bind", err)
	}
	delegated := testSecondaryConfig()
	delegated.CatalogZone = "catalog.authd.invalid"
	if _, err := delegated.Render("nsd"); err == nil ||
		!strings.Contains(err.Error(), "with delegated domains: choose one of knot, bind, powerdns") {
		t.Errorf("Render(nsd) with a catalog zone = %v, want an error that lists knot, bind and powerdns", err)
	}
}

func TestSecondaryConfigNamesInvalidCatalog(t *testing.T) {
	c := testSecondaryConfig()
	c.CatalogZone = "bad;catalog"
	if _, err := c.Render("bind"); err == nil || !strings.Contains(err.Error(), c.CatalogZone) {
		t.Errorf("Render() = %v, want an error that names %q", err, c.CatalogZone)
	}
}
