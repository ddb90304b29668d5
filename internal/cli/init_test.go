package cli

import (
	"bytes"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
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
