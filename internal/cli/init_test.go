package cli

import (
	"bytes"
	"io"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/internal/cmdenv"
)

// A machine may have public addresses, so the API must listen on no wildcard by default.
func TestInitBindsAPIToExplicitAddress(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("authd init needs Linux")
	}
	for flags, want := range map[string]string{
		"--address 127.0.0.11":                       `["127.0.0.11:8301"]`,
		"--address 192.0.2.11 --api-ip 10.0.0.11":    `["10.0.0.11:8301","127.0.0.1:8301"]`,
		"--address 2001:db8::1 --api-ip 2001:db8::2": `["[2001:db8::2]:8301","127.0.0.1:8301"]`,
		"--address n1.example --api-ip 0.0.0.0":      `["0.0.0.0:8301"]`,
		"--address n1.example":                       `["127.0.0.1:8301"]`,
	} {
		dir := t.TempDir()
		config := filepath.Join(dir, "authd.toml")
		args := strings.Fields("init --no-start --recovery-file - --dns-listen 127.0.0.1:53 " + flags)
		args = append(args, "--config", config, "--data-dir", filepath.Join(dir, "data"))
		var stderr bytes.Buffer
		if code := Run(t.Context(), args, nil, io.Discard, &stderr); code != ExitOK {
			t.Fatalf("init %s = %d, want success: %s", flags, code, &stderr)
		}
		if text, err := os.ReadFile(config); !strings.Contains(string(text), "[api]\nlisten = "+want) {
			t.Errorf("init %s: want the API to listen on %s, got (error %v):\n%s", flags, want, err, text)
		}
	}
}

func TestInitChoosesName(t *testing.T) {
	for _, tt := range []struct{ zone, brand, answer, want string }{
		{"p.acme.example", "", "", "Acme"},
		{"p.acme.example", "mailer", "\n", "Mailer"},
		{"p.acme.example", "", " Äcme Mail \n", "Äcme Mail"},
		{"test", "", "", "Test"},
		{"p.acme.example", "", "a\x1b[Db\n", ""},
		{"p.acme.example", "", "\xc4cme\n", ""},
		{"p.acme.example", "", strings.Repeat("a", 61), ""},
	} {
		c := initClusterCmd{Zone: tt.zone}
		c.BrandLabel = tt.brand
		err := c.chooseName(&cmdenv.Env{Ctx: t.Context(), Stdin: strings.NewReader(tt.answer), Stdout: io.Discard})
		if (err != nil) != (tt.want == "") || err == nil && c.Name != tt.want {
			t.Errorf("chooseName(%+v) = %q, %v", tt, c.Name, err)
		}
	}
}

func TestIPv6Advice(t *testing.T) {
	for _, tt := range []struct{ spf, ipv6, want string }{
		{"ip4:192.0.2.0/24", "2001:db8::11", "--spf ip4:192.0.2.0/24,ip6:2001:db8::11\n"},
		{"ip4:192.0.2.11", "", ""},
		{"ip4:192.0.2.11", "fd00::11", ""},
		{"ip4:192.0.2.11 ip6:2001:db8::/64", "2001:db8::11", "inet_protocols=ipv4 && systemctl restart postfix\n"},
		{"ip4:192.0.2.25", "2001:db8::11", ""}, // another machine sends
	} {
		ipv6, _ := netip.ParseAddr(tt.ipv6)
		got := ipv6Advice(strings.Fields(tt.spf), netip.MustParseAddr("192.0.2.11"), ipv6)
		if (got == "") != (tt.want == "") || !strings.HasSuffix(got, tt.want) {
			t.Errorf("ipv6Advice(%s, %s) = %q, want it to end in %q", tt.spf, tt.ipv6, got, tt.want)
		}
	}
}

// After a restore on a new machine, a thief may answer at any other node's address.
func TestRestoreKeepsNoAddressOfAnotherNode(t *testing.T) {
	const public = "192.0.2.12"
	fixture := servertest.New(t)
	server := httptest.NewServer(fixture.Handler)
	defer server.Close()
	client, err := api.NewClient(api.ClientConfig{NodeAddresses: []string{server.URL}, Token: fixture.Tokens["admin"]})
	if err != nil {
		t.Fatal(err)
	}
	s := &session{Env: &cmdenv.Env{Ctx: t.Context(), Stdout: io.Discard}, api: client}
	for before, want := range map[string]string{
		"192.0.2.12 2001:db8::12":              "192.0.2.12 2001:db8::12",
		"192.0.2.11":                           public,
		"192.0.2.11 2001:db8::11":              public,
		"192.0.2.12 192.0.2.13":                public,
		"192.0.2.12 192.0.2.13 2001:db8::12":   public,
		"192.0.2.12 2001:db8::12 2001:db8::13": public,
	} {
		settings := api.NameServerSettings{Addresses: strings.Fields(before)}
		if _, err := client.SetNameserver(s.Ctx, "ns2", settings, api.SkipAddressCheck()); err != nil {
			t.Fatal(err)
		}
		ps := platformSetup{session: s, publicAddr: netip.MustParseAddr(public)}
		if err := ps.moveLostNameServers(); err != nil {
			t.Fatal(err)
		}
		after, err := client.GetNameserver(s.Ctx, "ns2")
		if got := strings.Join(after.Addresses, " "); err != nil || got != want {
			t.Errorf("ns2 had %s, and now has %q (error %v); want %q", before, got, err, want)
		}
	}
}
