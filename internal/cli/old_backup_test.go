package cli

import (
	"bytes"
	"io"
	"os"
	"runtime"
	"strings"
	"testing"
)

// TestCommandsRefuseOldBackup gives the commands that read a backup those of v0.11.0 that this
// release cannot use.
func TestCommandsRefuseOldBackup(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("authd init needs Linux")
	}
	dir := t.TempDir()
	if err := os.CopyFS(dir, os.DirFS("../../testdata/history/v0.11.0")); err != nil {
		t.Fatal(err)
	}
	t.Chdir(dir)
	if err := os.Chmod("recovery.key", 0o600); err != nil {
		t.Fatal(err)
	}

	const initCommand = "init --no-start --address 127.0.0.1 --dns-listen 127.0.0.1:53 " +
		"--config etc/authd.toml --data-dir data --recovery-file recovery.key --restore "
	before := hashWorkingDir(t)
	for name, wants := range map[string][]string{
		"refused-pools.snapshot":     {"token 155afc71f8f2423c is limited to pools", "revoke", "another backup"},
		"refused-tracked.snapshot":   {"token 4c38a64fa5c6d7c9 is tracked", "revoke", "another backup"},
		"refused-version-2.snapshot": {"storage version 2", "restore it with v0.11.0", "another backup"},
	} {
		for _, command := range []string{
			initCommand + name,
			"backup verify --identity recovery.key " + name,
		} {
			var stderr bytes.Buffer
			code := Run(t.Context(), strings.Fields(command), nil, io.Discard, &stderr)
			for _, want := range wants {
				if code != ExitFailure || !strings.Contains(stderr.String(), want) {
					t.Errorf("authd %s = %d, %q; want a failure with %q", command, code, &stderr, want)
				}
			}
			if after := hashWorkingDir(t); after != before {
				t.Fatalf("authd %s changed the files from\n%sto\n%s", command, before, after)
			}
		}
	}

	// The operator applies the remedy, and repeats the command.
	command := initCommand + "backup.snapshot"
	if code := Run(t.Context(), strings.Fields(command), nil, io.Discard, t.Output()); code != ExitOK {
		t.Errorf("authd %s = %d, want success", command, code)
	}
}
