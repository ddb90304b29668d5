package e2e

import (
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// TestNodeFilesArePrivateWithZeroUmask checks that a node's files are private even under umask 0.
// They hold customers' names, the audit log and sealed keys, and some libraries create files that
// are world-accessible unless the umask prevents it.
func TestNodeFilesArePrivateWithZeroUmask(t *testing.T) {
	markLongParallel(t)
	dir := t.TempDir()
	binary := buildAuthd(t)
	zeroUmaskAuthd := filepath.Join(dir, "loose")
	if err := writeProgram(zeroUmaskAuthd, []byte("#!/bin/sh\numask 0\nexec "+binary+" \"$@\"\n")); err != nil {
		t.Fatal(err)
	}
	outDir := filepath.Join(dir, "made")
	if err := os.Mkdir(outDir, 0o700); err != nil {
		t.Fatal(err)
	}
	t.Run("cluster", func(t *testing.T) {
		// The cluster stops at the end of the subtest, so the files written at shutdown are checked
		// too.
		startDevClusterWithBinary(t, zeroUmaskAuthd, filepath.Join(outDir, "dev"))
		socket := "unix:" + filepath.Join(outDir, "dev", "node-1", "api.sock")
		for _, args := range [][]string{
			{"export", filepath.Join(outDir, "export")},
			{"backup", "save", filepath.Join(outDir, "state.snapshot")},
			{"token", "add", "--role", "backup", "--save", filepath.Join(outDir, "backup.token")},
			{
				"init", "--no-start", "--address", "127.0.0.1", "--dns-listen", "127.0.0.1:53",
				"--config", outDir + "/etc/authd.toml", "--data-dir", outDir + "/data",
				"--recovery-file", outDir + "/recovery.key",
			},
		} {
			command := exec.Command(zeroUmaskAuthd, args...)
			command.Env = append(os.Environ(), "AUTHD_ADDR="+socket)
			if out, err := command.CombinedOutput(); err != nil {
				t.Errorf("%s: %v\n%s", strings.Join(args, " "), err, out)
			}
		}
	})
	seen := map[string]bool{}
	err := filepath.WalkDir(outDir, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		info, err := d.Info()
		if err != nil {
			return err
		}
		seen[d.Name()] = true
		if d.Type() == fs.ModeSymlink {
			return nil // only the target's mode matters
		}
		allowed := fs.FileMode(0)
		if d.Name() == "ca.pem" || filepath.Ext(path) == ".toml" {
			allowed = 0o044
		}
		if others := info.Mode().Perm() & 0o077; others&^allowed != 0 {
			t.Errorf("%s has mode %v, which grants too much to group or others", path, info.Mode())
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"raft.db", "state.bin", "meta.json",
		"applied", "kek", "env", "api.sock", "state.snapshot", "backup.token", "authority.pem"} {
		if !seen[name] {
			t.Errorf("no file named %s was written, so its mode was not checked", name)
		}
	}
}
