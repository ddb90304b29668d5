package cli

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cespare/xxhash/v2"

	"authd/cluster/disk"
)

// TestOldDataIsRefused runs the commands that read a data directory on one that is too old.
func TestOldDataIsRefused(t *testing.T) {
	const cause = "has storage version 3"
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	t.Chdir(t.TempDir())
	const nodeFlags = " --config authd.toml --data-dir data --dns-listen 127.0.0.1:53"
	const initCommand = "init --no-start --address 127.0.0.1 --recovery-file recovery.key" + nodeFlags
	if code := Run(t.Context(), strings.Fields(initCommand), nil, io.Discard, t.Output()); code != ExitOK {
		t.Fatalf("authd %s = %d, want success", initCommand, code)
	}
	check(disk.WriteCheckedFile("data/storage-version", "storage version 3\n"))

	wantRefusal := func(commands ...string) {
		t.Helper()
		before := hashWorkingDir(t)
		for _, command := range commands {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute) // in case a node starts
			var stderr bytes.Buffer
			code := Run(ctx, strings.Fields(command), nil, io.Discard, &stderr)
			cancel()
			if code != ExitFailure || !strings.Contains(stderr.String(), cause) {
				t.Errorf("authd %s = %d, %q; want a failure that names %q", command, code, &stderr, cause)
			}
			if after := hashWorkingDir(t); after != before {
				t.Fatalf("authd %s changed the files from\n%sto\n%s", command, before, after)
			}
		}
	}
	wantRefusal(
		"serve --config authd.toml",
		"serve --check --config authd.toml",
		"node recover --yes --reason test --config authd.toml",
		"node recover-compromised --yes --recovery-file recovery.key --config authd.toml",
	)
}

// hashWorkingDir lists all below the working directory, with the hash of each file.
func hashWorkingDir(t *testing.T) (list string) {
	t.Helper()
	err := filepath.WalkDir(".", func(path string, e fs.DirEntry, err error) error {
		var data []byte
		if err == nil && e.Type().IsRegular() {
			data, err = os.ReadFile(path)
		}
		list += fmt.Sprintf("%016x %s\n", xxhash.Sum64(data), path)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return list
}
