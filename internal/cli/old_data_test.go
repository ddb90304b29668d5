package cli

import (
	"archive/zip"
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"authd/cluster"
)

// TestDataOfV011IsRefused runs the commands that open a data directory on one that v0.11.0 wrote.
func TestDataOfV011IsRefused(t *testing.T) {
	const procedure = "Come from v0.11.0"
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	guide, err := os.ReadFile("../../docs/how-to/upgrade.md")
	check(err)
	if !bytes.Contains(guide, []byte("\n## "+procedure+"\n")) {
		t.Errorf("upgrade.md has no section %q", procedure)
	}
	archive, err := zip.OpenReader("../../testdata/history/node-3.zip")
	check(err)
	defer archive.Close()
	oldData, err := fs.Sub(archive, "node-1")
	check(err)

	t.Chdir(t.TempDir())
	const nodeFlags = " --config authd.toml --data-dir data --dns-listen 127.0.0.1:53"
	const initCommand = "init --no-start --address 127.0.0.1 --recovery-file recovery.key" + nodeFlags
	if code := Run(t.Context(), strings.Fields(initCommand), nil, io.Discard, t.Output()); code != ExitOK {
		t.Fatalf("authd %s = %d, want success", initCommand, code)
	}
	check(os.RemoveAll("data"))
	check(os.CopyFS("data", oldData))

	wantRefusal := func(commands ...string) {
		t.Helper()
		before := hashWorkingDir(t)
		for _, command := range commands {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute) // in case a node starts
			var stderr bytes.Buffer
			code := Run(ctx, strings.Fields(command), nil, io.Discard, &stderr)
			cancel()
			if code != ExitFailure || !strings.Contains(stderr.String(), procedure) {
				t.Errorf("authd %s = %d, %q; want a failure that names %q", command, code, &stderr, procedure)
			}
			if after := hashWorkingDir(t); after != before {
				t.Fatalf("authd %s changed the files from\n%sto\n%s", command, before, after)
			}
		}
	}
	joinCommand := "join 127.0.0.1 " + cluster.JoinToken{}.SecretText() + nodeFlags
	wantRefusal(initCommand, initCommand+" --restore authd.toml", joinCommand)
	wantRefusal(
		"serve --config authd.toml",
		"serve --check --config authd.toml",
		"node recover --yes --reason test --config authd.toml",
		"node recover-compromised --yes --recovery-file recovery.key --config authd.toml",
	)

	// The snapshot has the version too.
	check(os.Remove("data/storage-version"))
	wantRefusal("serve --config authd.toml")

	check(os.Rename("authd.toml", "backup"))
	wantRefusal(initCommand, initCommand+" --restore backup", joinCommand)
}

// hashWorkingDir lists all below the working directory, with the hash of each file.
func hashWorkingDir(t *testing.T) (list string) {
	t.Helper()
	err := filepath.WalkDir(".", func(path string, e fs.DirEntry, err error) error {
		var data []byte
		if err == nil && e.Type().IsRegular() {
			data, err = os.ReadFile(path)
		}
		list += fmt.Sprintf("%x %s\n", sha256.Sum256(data), path)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return list
}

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
