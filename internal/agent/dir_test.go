package agent

import (
	"os"
	"path/filepath"
	"strconv"
	"testing"

	"authd/zone/zonetest"
)

// The agent runs as root, and another user owns the output directory or one of its parents. That
// user's symbolic links must not lead root outside the directories that the user owns.
func TestDirRejectsSymlinkEscape(t *testing.T) {
	if os.Getuid() != 0 {
		zonetest.FailUnlessShort(t, "writing to other users' directories requires root: run as root")
		return
	}
	const otherUID = 12345
	for name, link := range map[string]string{
		"a directory of a domain": "theirs/files/keys/a.example",
		"all keys":                "theirs/files/keys",
		"the whole directory":     "theirs/files",
	} {
		top := t.TempDir()
		outside := filepath.Join(top, "outside")
		path := filepath.Join(top, link)
		for _, dir := range []string{outside, filepath.Dir(path)} {
			if err := os.MkdirAll(dir, 0o755); err != nil {
				t.Fatal(err)
			}
		}
		target, err := filepath.Rel(filepath.Dir(path), outside)
		if err != nil {
			t.Fatal(err)
		}
		if err := os.Symlink(target, path); err != nil {
			t.Fatal(err)
		}
		for dir := filepath.Dir(path); dir != top; dir = filepath.Dir(dir) {
			if err := os.Chown(dir, otherUID, otherUID); err != nil {
				t.Fatal(err)
			}
		}
		d := &atomicDir{Path: filepath.Join(top, "theirs/files"), FileMode: 0o600, UID: otherUID, GID: -1}
		if err := d.WriteFile("keys/a.example/s1.pem", []byte("secret")); err == nil {
			t.Errorf("%s: WriteFile through another user's symlink succeeded, want an error", name)
		}
		if entries, err := os.ReadDir(outside); err != nil || len(entries) > 0 {
			t.Errorf("%s: ReadDir(outside) = %d files, %v; want 0, nil", name, len(entries), err)
		}
	}
}

// Symbolic links that only root can change, such as /var/run, are part of the system and are
// trusted.
func TestDirFollowsTrustedSymlinks(t *testing.T) {
	top := t.TempDir()
	if err := os.Mkdir(filepath.Join(top, "real"), 0o700); err != nil {
		t.Fatal(err)
	}
	for name, target := range map[string]string{
		"absolute": filepath.Join(top, "real"),
		"relative": "../" + filepath.Base(top) + "/real",
	} {
		if err := os.Symlink(target, filepath.Join(top, name)); err != nil {
			t.Fatal(err)
		}
		trusted, rest, err := resolveTrustedPrefix(filepath.Join(top, name, "x", "y"))
		if err != nil || trusted != filepath.Join(top, "real") || rest != "x/y" {
			t.Errorf("%s: resolveTrustedPrefix() = %q, %q, %v; want %q, \"x/y\", nil",
				name, trusted, rest, err, filepath.Join(top, "real"))
		}
	}
	loop := filepath.Join(top, "loop")
	if err := os.Symlink(loop, loop); err != nil {
		t.Fatal(err)
	}
	if _, err := (&atomicDir{Path: loop, FileMode: 0o600, UID: -1, GID: -1}).Open(); err == nil {
		t.Error("Open of a symlink loop succeeded, want an error")
	}
}

func TestCheckNoOtherWriters(t *testing.T) {
	if os.Getuid() != 0 {
		zonetest.FailUnlessShort(t, "only root can give files to others: run as root")
		return
	}
	const mailUID, otherUID = 12345, 12346
	dir := t.TempDir()
	for _, tt := range []struct {
		uid, gid int
		mode     os.FileMode
		want     string
	}{
		{0, 0, 0o755, ""},
		{mailUID, 0, 0o755, ""},
		{mailUID, 0, 0o770, ""},
		{otherUID, 0, 0o755, "user " + strconv.Itoa(otherUID) + " can write to it"},
		{0, 0, 0o777, "it is world-writable"},
		{0, 0, 0o777 | os.ModeSticky, "it is world-writable"},
	} {
		if err := os.Chown(dir, tt.uid, tt.gid); err != nil {
			t.Fatal(err)
		}
		if err := os.Chmod(dir, tt.mode); err != nil {
			t.Fatal(err)
		}
		info, err := os.Stat(dir)
		if err != nil {
			t.Fatal(err)
		}
		err = checkNoOtherWriters(info, mailUID)
		if (err == nil) != (tt.want == "") || err != nil && err.Error() != tt.want {
			t.Errorf("checkNoOtherWriters(owner %d, mode %o) = %v, want %q", tt.uid, tt.mode, err, tt.want)
		}
	}
}
