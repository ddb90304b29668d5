package node

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"authd/internal/cmdenv"
)

// Units of the package authd-dns.
const (
	nodeUnit   = "authd-dns.service"
	milterUnit = "authd-dns-milter.service"
	backupUnit = "authd-dns-backup.timer"
	backupNow  = "authd-dns-backup.service"
)

// HasServices says whether systemd runs this machine, and has the units of the package.
func HasSystemdUnits() bool {
	for _, path := range []string{"/run/systemd/system", filepath.Join("/usr/lib/systemd/system", nodeUnit)} {
		if _, err := os.Stat(path); err != nil {
			return false
		}
	}
	return true
}

// Running is the node on this machine, and the agent that signs its mail.
type LocalNode struct {
	stop   context.CancelFunc       // nil: they are services, which go on without this command
	milter chan *syscall.Credential // starts the milter in the foreground, as that user
	ended  chan struct{}
	why    error
}

// Start starts the node, unless it runs. Without services, it ends with this command. The milter
// needs a token from the node, so the caller starts it later with [Running.StartMilter].
func StartLocalNode(a *cmdenv.Env) (*LocalNode, error) {
	if HasSystemdUnits() {
		return &LocalNode{}, enable(a.Ctx, nodeUnit)
	}
	program, err := os.Executable()
	if err != nil {
		return nil, fmt.Errorf("starting this node: %w", err)
	}
	ctx, stop := context.WithCancel(a.Ctx)
	r := &LocalNode{stop: stop, milter: make(chan *syscall.Credential, 1), ended: make(chan struct{})}
	var milter sync.WaitGroup
	milter.Go(func() {
		select {
		case <-ctx.Done():
		case as := <-r.milter:
			superviseMilter(ctx, a.Stderr, func() error { return runMilter(ctx, program, as, a.Stderr) })
		}
	})
	go func() {
		r.why = runNode(ctx, program, a.Stderr)
		stop()
		milter.Wait()
		close(r.ended)
	}()
	return r, nil
}

// successorPollInterval is how often runNode checks that the node's successor still runs.
const successorPollInterval = time.Second

// runNode runs the node until it ends or ctx is done.
func runNode(ctx context.Context, program string, log io.Writer) error {
	c := exec.CommandContext(ctx, program, "serve", "--config", configFile)
	c.Cancel = func() error { return c.Process.Signal(syscall.SIGTERM) }
	c.Stdout, c.Stderr = cmdenv.RawWriter(log), cmdenv.RawWriter(log)
	if err := c.Run(); err != nil && ctx.Err() == nil {
		return fmt.Errorf("authd %s ended: %w", strings.Join(c.Args[1:], " "), err)
	}
	// After a reload, the node goes on in a successor, which has the lock on the data directory.
	dir := dataDir
	if config, err := LoadConfig(configFile); err == nil {
		dir = config.DataDir
	}
	for ctx.Err() == nil && IsDataDirLocked(dir) {
		select {
		case <-ctx.Done():
		case <-time.After(successorPollInterval):
		}
	}
	return nil
}

// Foreground says whether the node ends with this command.
func (r *LocalNode) InForeground() bool { return r.stop != nil }

// Ended is closed when a node in the foreground has ended.
func (r *LocalNode) Done() <-chan struct{} { return r.ended }

// Stop stops a node in the foreground. A service goes on.
func (r *LocalNode) Stop() {
	if r.stop != nil {
		r.stop()
	}
}

// Wait waits until a node in the foreground has ended, and says why it did.
func (r *LocalNode) Wait() error {
	if r.stop == nil {
		return nil
	}
	<-r.ended
	return r.why
}

// enable starts a unit now and after each boot.
func enable(ctx context.Context, unit string) error {
	if out, err := exec.CommandContext(ctx, "systemctl", "enable", "--now", unit).CombinedOutput(); err != nil {
		return fmt.Errorf("starting %s: %w\n%s\nThe log says why: journalctl -u %s", unit, err, out, strings.TrimSuffix(unit, ".service"))
	}
	return nil
}

// BackupDir is where the nightly backups are.
const BackupDir = dataDir + "-backup"

// BackUp starts the nightly backups on this machine, and saves the first one now. token makes an access token for them.
func EnableBackups(ctx context.Context, token func() (string, error)) error {
	err := cmdenv.SaveSecret(filepath.Join(configDir, "backup.token"), token)
	if errors.Is(err, os.ErrExist) {
		return enable(ctx, backupUnit)
	}
	if err != nil {
		return err
	}
	if err := enable(ctx, backupUnit); err != nil {
		return err
	}
	if out, err := exec.CommandContext(ctx, "systemctl", "start", backupNow).CombinedOutput(); err != nil {
		return fmt.Errorf("saving the first backup: %w\n%s\nThe log says why: journalctl -u %s", err, out, strings.TrimSuffix(backupNow, ".service"))
	}
	return nil
}
