package node

import (
	"bytes"
	"context"
	"errors"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"authd/keys"
)

const (
	testKEK     = "c2VjcmV0IHNlY3JldCBzZWNyZXQgc2VjcmV0IDEyMzQ="
	testKEKLine = "1 " + testKEK
)

func TestKEKCommandRun(t *testing.T) {
	sh := func(script string) kekCommand { return kekCommand{"/bin/sh", "-c", script} }
	for _, tt := range []struct {
		command kekCommand
		want    string // part of the error
	}{
		{kekCommand{"/bin/echo", testKEKLine}, ""},
		{kekCommand{"/bin/echo", "$(echo " + testKEKLine + ")"}, "parse the output"}, // no shell
		{sh("echo " + testKEKLine + "; echo " + testKEK + " >&2; exit 3"), "exit status 3"},
		{sh("echo " + testKEK), "line 1"},
		{sh("true"), "no key"},
		{sh("trap '' PIPE; while :; do echo " + testKEKLine + "; done"), "more than 65536 bytes"},
		{kekCommand{"/nonexistent/program"}, "no such file"},
	} {
		store, err := tt.command.run(t.Context())
		switch {
		case tt.want == "" && (err != nil || !slices.Equal(store.Versions(), []uint16{1})):
			t.Errorf("run(%q) = %v, %v, want version 1", tt.command, store, err)
		case tt.want != "" &&
			(err == nil || !strings.Contains(err.Error(), tt.want) || strings.Contains(err.Error(), testKEK)):
			t.Errorf("run(%q) = %v, want an error with %q and without the key", tt.command, err, tt.want)
		}
	}
}

func TestKEKCommandCancelKillsChildren(t *testing.T) {
	fifo := filepath.Join(t.TempDir(), "fifo")
	if err := syscall.Mkfifo(fifo, 0o600); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	done := make(chan error, 1)
	go func() {
		_, err := kekCommand{"/bin/sh", "-c", `(sleep 60; echo survived) >"$0" & wait`, fifo}.run(ctx)
		done <- err
	}()
	f, err := os.Open(fifo) // returns when the child has opened the other end
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	cancel()
	if err := <-done; !errors.Is(err, context.Canceled) {
		t.Errorf("run() = %v, want %v", err, context.Canceled)
	}
	if text, err := io.ReadAll(f); err != nil || len(text) > 0 {
		t.Errorf("the command's child wrote %q, %v, want it killed", text, err)
	}
}

func TestKEKCommandRetriesWithBackoff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const successfulRun = 9 // the only run that succeeds
		var delays []time.Duration
		last := time.Now()
		ctx, cancel := context.WithCancel(t.Context())
		var k *commandKEKStore
		k = newCommandKEKStore(func(context.Context) (keys.KEKStore, error) {
			delays = append(delays, time.Since(last)/time.Second)
			last = time.Now()
			run := len(delays)
			if got, want := len(k.Versions()) > 0, run > successfulRun; got != want {
				t.Errorf("before run %d, has keys = %t, want %t", run, got, want)
			}
			if err := k.CommandError(); (err == nil) != (run == successfulRun+1) {
				t.Errorf("before run %d, CommandError() = %v, want nil only after the successful run", run, err)
			}
			switch run {
			case successfulRun:
				return keys.ParseKEKs([]byte(testKEKLine))
			case successfulRun + 2:
				cancel()
			}
			return nil, errors.New("sealed")
		})
		k.keepFresh(ctx, slog.New(slog.DiscardHandler))
		if want := []time.Duration{0, 1, 2, 4, 8, 16, 32, 60, 60, 600, 1}; !slices.Equal(delays, want) {
			t.Errorf("seconds between runs = %d, want %d", delays, want)
		}
	})
}

func TestKEKCommandConfig(t *testing.T) {
	t.Setenv("CREDENTIALS_DIRECTORY", "/run/credentials/test") // must not add a kek_file
	for setting, want := range map[string]string{
		`kek_command = ["/bin/echo", "a b"]`:                "",
		`kek_command = ["vault"]`:                           "not an absolute path",
		`kek_command = "/bin/echo a"`:                       "kek_command",
		"kek_command = [\"/bin/echo\"]\nkek_file = \"kek\"": "only one",
	} {
		_, err := LoadConfig(writeTestConfig(t, `kek_file = "kek"`, setting))
		if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("LoadConfig(%s) = %v, want %q", setting, err, want)
		}
	}
}

func TestKEKCommandRejectedIfOthersCanModifyIt(t *testing.T) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	for name, tt := range map[string]struct {
		path string // made writable by others
		ok   bool
	}{
		"nothing":               {"unrelated", true},
		"configuration":         {"etc/authd.toml", false},
		"its directory":         {"etc", false},
		"program":               {"opt/bin/print", false},
		"directory of a link":   {"links", false},
		"above a link's target": {"opt", false},
	} {
		dir := t.TempDir()
		must(os.Chmod(dir, 0o700)) // independent of the umask
		for _, sub := range []string{"unrelated", "etc", "links", "opt/bin"} {
			must(os.MkdirAll(filepath.Join(dir, sub), 0o700))
		}
		must(os.WriteFile(filepath.Join(dir, "opt/bin/print"), nil, 0o700))
		must(os.Symlink("../opt/bin", filepath.Join(dir, "links/bin")))
		c := startConfig{path: filepath.Join(dir, "etc/authd.toml"), nodeConfig: &nodeConfig{}}
		c.Keys.KEKCommand = kekCommand{filepath.Join(dir, "links/bin/print")}
		must(os.WriteFile(c.path, nil, 0o600))
		must(os.Chmod(filepath.Join(dir, tt.path), 0o770))
		if err := c.checkKEKCommandTamperProof(os.Geteuid()); (err == nil) != tt.ok {
			t.Errorf("checkKEKCommandTamperProof with writable %s = %v, want ok = %t", name, err, tt.ok)
		}
		if !tt.ok {
			continue
		}
		c.text = []byte("# read from another file")
		if err := c.checkKEKCommandTamperProof(os.Geteuid()); err == nil {
			t.Error("checkKEKCommandTamperProof with a replaced configuration = nil, want an error")
		}
		if os.Geteuid() == 0 {
			// Otherwise the file already belongs to a user other than root.
			must(os.Chown(c.path, 4321, 4321))
		}
		if err := checkNoUntrustedWriters(c.path, 0); err == nil {
			t.Error("checkNoUntrustedWriters(another user's file, 0) = nil, want an error")
		}
	}
}

func TestKEKCommandKeepsKeyOutOfFiles(t *testing.T) {
	source := filepath.Join(t.TempDir(), "vault")
	if err := os.WriteFile(source, []byte(testKEKLine), 0o600); err != nil {
		t.Fatal(err)
	}
	root := t.TempDir()
	recovery := filepath.Join(root, "recovery.key")
	for _, name := range []string{"first", "restored"} {
		if err := initNode(t, filepath.Join(root, name), recovery, "/bin/cat "+source); err != nil {
			t.Fatal(err)
		}
	}
	if err := initNode(t, t.TempDir(), recovery, ""); err == nil || !strings.Contains(err.Error(), "--kek-command") {
		t.Errorf("Init without the command = %v, want an error that names --kek-command", err)
	}
	err := filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		text, err := os.ReadFile(path)
		if entry.Name() == "kek" || bytes.Contains(text, []byte(testKEK)) {
			t.Errorf("%s holds a key-encryption key", path)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}
