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
	nodeUnit          = "authd-dns.service"
	milterUnit        = "authd-dns-milter.service"
	backupTimerUnit   = "authd-dns-backup.timer"
	backupServiceUnit = "authd-dns-backup.service"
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
	stop        context.CancelFunc       // nil: they are services, which go on without this command
	startMilter chan *syscall.Credential // starts the milter in the foreground, as that user
	done        chan struct{}
	err         error
}

// Start starts the node, unless it runs. Without services, it ends with this command. The milter
// needs a token from the node, so the caller starts it later with [Running.StartMilter].
func StartLocalNode(env *cmdenv.Env) (*LocalNode, error) {
	if HasSystemdUnits() {
		return &LocalNode{}, enableUnit(env.Ctx, nodeUnit)
	}
	program, err := os.Executable()
	if err != nil {
		return nil, fmt.Errorf("starting this node: %w", err)
	}
	ctx, stop := context.WithCancel(env.Ctx)
	n := &LocalNode{stop: stop, startMilter: make(chan *syscall.Credential, 1), done: make(chan struct{})}
	var wg sync.WaitGroup
	wg.Go(func() {
		select {
		case <-ctx.Done():
		case cred := <-n.startMilter:
			superviseMilter(ctx, env.Stderr, func() error { return runMilter(ctx, program, cred, env.Stderr) })
		}
	})
	go func() {
		n.err = runNode(ctx, program, env.Stderr)
		stop()
		wg.Wait()
		close(n.done)
	}()
	return n, nil
}

// successorPollInterval is how often runNode checks that the node's successor still runs.
const successorPollInterval = time.Second

// runNode runs the node until it ends or ctx is done.
func runNode(ctx context.Context, program string, log io.Writer) error {
	cmd := exec.CommandContext(ctx, program, "serve", "--config", defaultConfigPath)
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	cmd.Stdout, cmd.Stderr = cmdenv.RawWriter(log), cmdenv.RawWriter(log)
	if err := cmd.Run(); err != nil && ctx.Err() == nil {
		return fmt.Errorf("authd %s ended: %w", strings.Join(cmd.Args[1:], " "), err)
	}
	// After a reload, the node goes on in a successor, which has the lock on the data directory.
	dir := defaultDataDir
	if config, err := LoadConfig(defaultConfigPath); err == nil {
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
func (n *LocalNode) InForeground() bool { return n.stop != nil }

// Ended is closed when a node in the foreground has ended.
func (n *LocalNode) Done() <-chan struct{} { return n.done }

// Stop stops a node in the foreground. A service goes on.
func (n *LocalNode) Stop() {
	if n.stop != nil {
		n.stop()
	}
}

// Wait waits until a node in the foreground has ended, and says why it did.
func (n *LocalNode) Wait() error {
	if n.stop == nil {
		return nil
	}
	<-n.done
	return n.err
}

// enable starts a unit now and after each boot.
func enableUnit(ctx context.Context, unit string) error {
	if out, err := exec.CommandContext(ctx, "systemctl", "enable", "--now", unit).CombinedOutput(); err != nil {
		return fmt.Errorf("starting %s: %w\n%s\nThe log says why: journalctl -u %s", unit, err, out, strings.TrimSuffix(unit, ".service"))
	}
	return nil
}

// BackupDir is where the nightly backups are.
const BackupDir = defaultDataDir + "-backup"

// BackUp starts the nightly backups on this machine, and saves the first one now. token makes an access token for them.
func EnableBackups(ctx context.Context, newToken func() (string, error)) error {
	err := cmdenv.SaveSecret(filepath.Join(defaultConfigDir, "backup.token"), newToken)
	if errors.Is(err, os.ErrExist) {
		return enableUnit(ctx, backupTimerUnit)
	}
	if err != nil {
		return err
	}
	if err := enableUnit(ctx, backupTimerUnit); err != nil {
		return err
	}
	if out, err := exec.CommandContext(ctx, "systemctl", "start", backupServiceUnit).CombinedOutput(); err != nil {
		return fmt.Errorf("saving the first backup: %w\n%s\nThe log says why: journalctl -u %s", err, out, strings.TrimSuffix(backupServiceUnit, ".service"))
	}
	return nil
}
