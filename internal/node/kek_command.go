package node

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"authd/internal/cmdenv"
	"authd/internal/tomlfile"
	"authd/keys"
)

const (
	kekCommandTimeout        = 30 * time.Second
	kekStartupTimeout        = 5 * time.Second // how long DNS waits for the command
	kekPipeTimeout           = 5 * time.Second // for the command's children to close its output
	maxKEKCommandOutputBytes = 64 << 10

	minKEKCommandBackoff = time.Second
	maxKEKCommandBackoff = time.Minute
	// kekRefreshInterval is how often a working command runs again. That finds new versions, and
	// reveals a broken command before a restart depends on it.
	kekRefreshInterval = 10 * time.Minute
)

// A kekCommand is a program that prints the key-encryption keys, followed by its arguments.
type kekCommand []string

// check returns an error if c is not empty and its program depends on PATH or the working
// directory.
func (c kekCommand) check() error {
	if len(c) > 0 && !filepath.IsAbs(c[0]) {
		return fmt.Errorf("%q is not an absolute path, such as /usr/bin/vault", c[0])
	}
	return nil
}

// run runs the command and parses its output. Standard error is discarded, and errors quote neither
// the output nor the arguments, because all of them may contain secrets.
func (c kekCommand) run(ctx context.Context) (keys.KEKStore, error) {
	ctx, cancelTimeout := context.WithTimeoutCause(ctx, kekCommandTimeout,
		fmt.Errorf("timed out after %v", kekCommandTimeout))
	defer cancelTimeout()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	out := &boundedOutput{buf: make([]byte, 0, maxKEKCommandOutputBytes), onOverflow: cancel}
	defer func() { clear(out.buf) }()

	cmd := exec.CommandContext(ctx, c[0], c[1:]...)
	cmd.Dir = "/"
	cmd.Stdout = out
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // so that Cancel reaches a script's children
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.WaitDelay = kekPipeTimeout
	err := cmd.Run()
	if ctx.Err() != nil {
		err = context.Cause(ctx)
	}
	if err != nil {
		return nil, fmt.Errorf("run %s: %w", c[0], err)
	}
	store, err := keys.ParseKEKs(out.buf)
	if err != nil {
		return nil, fmt.Errorf("parse the output of %s: %w", c[0], err)
	}
	return store, nil
}

// A boundedOutput is a writer that never grows buf, so that no copy of a key is left in memory.
type boundedOutput struct {
	buf        []byte
	onOverflow func(error) // called when buf is too small
}

func (w *boundedOutput) Write(p []byte) (int, error) {
	if len(p) > cap(w.buf)-len(w.buf) {
		err := fmt.Errorf("more than %d bytes of output", cap(w.buf))
		w.onOverflow(err)
		return 0, err
	}
	w.buf = append(w.buf, p...)
	return len(p), nil
}

var errKEKCommandFlagMissing = errors.New("this node uses keys.kek_command: pass the program as --kek-command")

// parseKEKCommandFlag parses the value of --kek-command.
func parseKEKCommandFlag(flag string) (kekCommand, error) {
	c := kekCommand(strings.Fields(flag))
	if len(c) == 0 || strings.ContainsAny(flag, `"'|`) {
		return nil, cmdenv.Usagef("--kek-command: must be a program and its arguments, without quotes or pipes; " +
			"use a script if you need them")
	}
	if err := c.check(); err != nil {
		return nil, cmdenv.Usagef("--kek-command: %w", err)
	}
	return c, nil
}

// runKEKCommandFlag runs the program in the value of --kek-command, and returns the key-encryption
// keys that it prints. Commands other than "authd serve" use this flag, and never run the program
// that the configuration names. Root runs those commands, and the node's user can edit the
// configuration, so that user could otherwise make root run any program.
func runKEKCommandFlag(ctx context.Context, flag string) (keys.KEKStore, error) {
	c, err := parseKEKCommandFlag(flag)
	if err != nil {
		return nil, err
	}
	store, err := c.run(ctx)
	if err != nil {
		return nil, fmt.Errorf("--kek-command: %w; run it manually to see its error output", err)
	}
	return store, nil
}

// runKEKCommand runs keys.kek_command. As root, it fails if another user could have chosen the
// program, for example through the last good configuration in the data directory.
func (c *startConfig) runKEKCommand(ctx context.Context) (keys.KEKStore, error) {
	if os.Geteuid() == 0 {
		if err := c.checkKEKCommandTamperProof(0); err != nil {
			return nil, fmt.Errorf("refusing to run the command as root: %w: run the node as its own user, "+
				"or make the path writable only by root", err)
		}
	}
	return c.Keys.KEKCommand.run(ctx)
}

// checkKEKCommandTamperProof returns an error if a user other than root and uid could have chosen
// what keys.kek_command runs.
func (c *startConfig) checkKEKCommandTamperProof(uid int) error {
	for _, path := range []string{c.path, c.Keys.KEKCommand[0]} {
		if err := checkNoUntrustedWriters(path, uid); err != nil {
			return err
		}
	}
	// The path may have led to another user's file when c was read.
	text, err := tomlfile.Read(c.path)
	if err != nil {
		return err
	}
	if bytes.Equal(text, c.text) {
		return nil
	}
	current, err := parseConfig(c.path, text)
	if err != nil || !slices.Equal(current.Keys.KEKCommand, c.Keys.KEKCommand) {
		return fmt.Errorf("%s no longer contains this command", c.path)
	}
	return nil
}

// checkNoUntrustedWriters returns an error if a user other than root and uid can change the file at
// an absolute path, or any directory or symbolic link that leads to it.
func checkNoUntrustedWriters(path string, uid int) error {
	const maxLinks = 40 // as in Linux
	dir := "/"          // contains no symbolic links, so filepath.Join resolves ".." correctly
	rest := strings.Split(path, "/")
	for links := 0; len(rest) > 0; {
		next := filepath.Join(dir, rest[0])
		rest = rest[1:]
		info, err := os.Lstat(next)
		if err != nil {
			return err
		}
		if owner, _ := ownerOf(info); owner != 0 && owner != uid {
			return fmt.Errorf("%s belongs to user %d", next, owner)
		}
		if info.Mode()&fs.ModeSymlink == 0 {
			isSticky := info.IsDir() && info.Mode()&fs.ModeSticky != 0
			if info.Mode().Perm()&0o022 != 0 && !isSticky {
				return fmt.Errorf("%s is writable by its group or by others", next)
			}
			dir = next
			continue
		}
		links++
		if links > maxLinks {
			return fmt.Errorf("%s: %w", path, syscall.ELOOP)
		}
		target, err := os.Readlink(next)
		if err != nil {
			return err
		}
		if filepath.IsAbs(target) {
			dir = "/"
		}
		rest = append(strings.Split(target, "/"), rest...)
	}
	return nil
}

// commandKEKStore is a [keys.KEKStore] with the keys of the last successful run of
// keys.kek_command. Its KEKStore methods never wait for the command.
type commandKEKStore struct {
	fetch            func(context.Context) (keys.KEKStore, error)
	lastResult       atomic.Pointer[kekCommandResult]
	guard            atomic.Pointer[keys.KEKReloadGuard]
	firstRunDone     chan struct{} // closed when the first run has ended
	markFirstRunDone func()
}

type kekCommandResult struct {
	store keys.KEKStore
	err   error // the result of the last run
}

var errKEKPending = errors.New("the command has not finished yet")

func newCommandKEKStore(fetch func(context.Context) (keys.KEKStore, error)) *commandKEKStore {
	k := &commandKEKStore{fetch: fetch, firstRunDone: make(chan struct{})}
	k.markFirstRunDone = sync.OnceFunc(func() { close(k.firstRunDone) })
	k.lastResult.Store(&kekCommandResult{keys.EmptyKEKStore(), errKEKPending})
	return k
}

// SetGuard makes k consult guard after each successful run of the command.
func (k *commandKEKStore) SetGuard(guard keys.KEKReloadGuard) { k.guard.Store(&guard) }

// refresh runs the command once. If that fails, or the guard rejects the output, k keeps its keys.
func (k *commandKEKStore) refresh(ctx context.Context) error {
	defer k.markFirstRunDone()
	store, err := k.fetch(ctx)
	if guard := k.guard.Load(); err == nil && guard != nil {
		err = (*guard)(k.store(), store)
	}
	if err != nil {
		store = k.store()
	}
	k.lastResult.Store(&kekCommandResult{store, err})
	return err
}

// keepFresh runs the command now and then periodically, until ctx is done.
func (k *commandKEKStore) keepFresh(ctx context.Context, logger *slog.Logger) {
	backoff := minKEKCommandBackoff
	for {
		delay := kekRefreshInterval
		switch err := k.refresh(ctx); {
		case ctx.Err() != nil:
			return
		case err != nil:
			logger.Error("keys.kek_command failed", "error", err, "has_keys", len(k.Versions()) > 0, "retry_in",
				backoff)
			delay = backoff
			backoff = min(2*backoff, maxKEKCommandBackoff)
		case backoff > minKEKCommandBackoff:
			logger.Info("keys.kek_command works again")
			backoff = minKEKCommandBackoff
		}
		if !sleep(ctx, delay) {
			return
		}
	}
}

// CommandError returns the error of the last run, for the node's health report.
func (k *commandKEKStore) CommandError() error { return k.lastResult.Load().err }

func (k *commandKEKStore) store() keys.KEKStore { return k.lastResult.Load().store }

// Seal implements [keys.KEKStore].
func (k *commandKEKStore) Seal(random io.Reader, b keys.SealBinding, compact []byte) ([]byte, error) {
	return k.store().Seal(random, b, compact)
}

// SealWithVersion implements [keys.KEKStore].
func (k *commandKEKStore) SealWithVersion(
	random io.Reader, version uint16, b keys.SealBinding, compact []byte,
) ([]byte, error) {
	return k.store().SealWithVersion(random, version, b, compact)
}

// Open implements [keys.KEKStore].
func (k *commandKEKStore) Open(b keys.SealBinding, sealed []byte) ([]byte, error) {
	return k.store().Open(b, sealed)
}

// MAC implements [keys.KEKStore].
func (k *commandKEKStore) MAC(version uint16, text []byte) ([32]byte, error) {
	return k.store().MAC(version, text)
}

// Versions implements [keys.KEKStore].
func (k *commandKEKStore) Versions() []uint16 { return k.store().Versions() }

// awaitKEKCommand waits for the first run of keys.kek_command, which prints the key-encryption
// keys. Without those, the node cannot issue its certificate, and so cannot connect to its peers
// and catch up. A node with data waits only briefly, and then answers DNS from its disk.
func (p *process) awaitKEKCommand(ctx context.Context) {
	if p.kekCommandStore == nil {
		return
	}
	var timeout <-chan time.Time
	if p.hadDataAtStartup {
		timeout = time.After(kekStartupTimeout)
	}
	select {
	case <-p.kekCommandStore.firstRunDone:
	case <-timeout:
	case <-ctx.Done():
	}
}

// kekFileForJoiningNode returns the contents of this node's file of key-encryption keys, which a
// joining node writes to its own disk. It returns an error if this node gets the keys from a
// command, because they must then stay off all disks.
func (p *process) kekFileForJoiningNode() ([]byte, error) {
	if p.kekCommandStore != nil {
		return nil, errors.New("the KEK comes from keys.kek_command and must not be written to the new node's disk: " +
			"run authd join with --kek-command")
	}
	return readRegularFile(p.config.Keys.KEKFile)
}
