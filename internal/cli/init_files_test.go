package cli

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// A machine may have public addresses, so the generated configuration must bind the API only to an
// address that the operator specified.
func TestInitOutputDirBindsAPIToExplicitAddress(t *testing.T) {
	for name, tt := range map[string]struct{ node, api, want string }{
		"node address":                  {"192.0.2.11:7301", "", "192.0.2.11:8301"},
		"IPv6":                          {"[2001:db8::11]:7301", "", "[2001:db8::11]:8301"},
		"separate API address":          {"192.0.2.11:7301", "10.0.0.11", "10.0.0.11:8301"},
		"explicit wildcard address":     {"192.0.2.11:7301", "0.0.0.0", "0.0.0.0:8301"},
		"host name without --api-ip":    {"n1.example:7301", "", "!n1.example, so its API address is unknown: add --api-ip node-1=IP"},
		"host name with --api-ip":       {"n1.example:7301", "192.0.2.11", "192.0.2.11:8301"},
		"--api-ip is not an IP address": {"192.0.2.11:7301", "192.0.2.11:8301", `!--api-ip: "192.0.2.11:8301" is not an IP address`},
	} {
		dir := t.TempDir()
		args := []string{"init", "--output-dir", dir, "--node", "node-1=" + tt.node}
		if tt.api != "" {
			args = append(args, "--api-ip", "node-1="+tt.api)
		}
		var out, stderr bytes.Buffer
		code := Run(t.Context(), args, nil, &out, &stderr)
		if wantErr, wantFailure := strings.CutPrefix(tt.want, "!"); wantFailure {
			if code != ExitUsage || !strings.Contains(stderr.String(), wantErr) {
				t.Errorf("%s: Run() = %d, %q, want %d and an error with %q", name, code, stderr.String(), ExitUsage, wantErr)
			}
			continue
		}
		text, err := os.ReadFile(filepath.Join(dir, "node-1", "authd.toml"))
		if err != nil {
			t.Fatalf("%s: read generated configuration: %v\nstandard error: %s", name, err, stderr.String())
		}
		if !strings.Contains(string(text), fmt.Sprintf("listen    = [%q]\n", tt.want)) {
			t.Errorf("%s: want the API to listen only on %s, got configuration:\n%s", name, tt.want, text)
		}
	}
	var stderr bytes.Buffer
	if code := Run(t.Context(), []string{"init", "--output-dir", t.TempDir(), "--node", "node-1=192.0.2.1:7301", "--api-ip", "node-2=192.0.2.2"}, nil, &stderr, &stderr); code != ExitUsage {
		t.Errorf("Run() with --api-ip for an unknown node = %d, %q, want %d", code, stderr.String(), ExitUsage)
	}
}
