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

	"authd/internal/cmdenv"
)

// The systemd units of the authd-dns package.
const (
	nodeSystemdUnit   = "authd-dns.service"
	milterSystemdUnit = "authd-dns-milter.service"
	backupTimerUnit   = "authd-dns-backup.timer"
	backupServiceUnit = "authd-dns-backup.service"
)

// HasSystemdUnits reports whether this machine runs systemd and has the package's units installed.
func HasSystemdUnits() bool {
	for _, path := range []string{"/run/systemd/system", filepath.Join("/usr/lib/systemd/system", nodeSystemdUnit)} {
		if _, err := os.Stat(path); err != nil {
			return false
		}
	}
	return true
}

// A LocalNode is the node on this machine together with its milter. They run either as systemd
// services or in the foreground, as children of this process.
type LocalNode struct {
	stop                context.CancelFunc       // nil if they run as services
	milterStartRequests chan *syscall.Credential // receives the credential of a foreground milter
	done                chan struct{}
	err                 error
}

// StartLocalNode starts the installed node unless it is already running. Without systemd units, the
// node runs in the foreground and ends with this process. The milter needs a token from the node,
// so the caller starts it later with [LocalNode.StartMilter].
func StartLocalNode(env *cmdenv.Env) (*LocalNode, error) {
	if HasSystemdUnits() {
		return &LocalNode{}, enableUnit(env.Ctx, nodeSystemdUnit)
	}
	program, err := os.Executable()
	if err != nil {
		return nil, fmt.Errorf("start node: %w", err)
	}
	ctx, stop := context.WithCancel(env.Ctx)
	n := &LocalNode{stop: stop, milterStartRequests: make(chan *syscall.Credential, 1), done: make(chan struct{})}
	var wg sync.WaitGroup
	wg.Go(func() {
		select {
		case <-ctx.Done():
		case cred := <-n.milterStartRequests:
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

// runNode runs the node until it ends or ctx is done.
func runNode(ctx context.Context, program string, log io.Writer) error {
	cmd := exec.CommandContext(ctx, program, "serve", "--config", defaultConfigPath)
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	cmd.Stdout = cmdenv.RawWriter(log)
	cmd.Stderr = cmdenv.RawWriter(log)
	if err := cmd.Run(); err != nil && ctx.Err() == nil {
		return fmt.Errorf("authd %s ended: %w", strings.Join(cmd.Args[1:], " "), err)
	}
	return nil
}

// InForeground reports whether the node ends with this process.
func (n *LocalNode) InForeground() bool { return n.stop != nil }

// Done returns a channel that is closed when a foreground node has ended.
func (n *LocalNode) Done() <-chan struct{} { return n.done }

// Stop stops a foreground node. It has no effect on a service.
func (n *LocalNode) Stop() {
	if n.stop != nil {
		n.stop()
	}
}

// Wait waits until a foreground node has ended, and returns its error. For a service it returns nil
// at once.
func (n *LocalNode) Wait() error {
	if n.stop == nil {
		return nil
	}
	<-n.done
	return n.err
}

// enableUnit starts a systemd unit and enables it at boot.
func enableUnit(ctx context.Context, unit string) error {
	if out, err := exec.CommandContext(ctx, "systemctl", "enable", "--now", unit).CombinedOutput(); err != nil {
		return fmt.Errorf("start %s: %w\n%s\nFor details, run: journalctl -u %s", unit, err, out, strings.TrimSuffix(unit, ".service"))
	}
	return nil
}

// BackupDir is the directory of the nightly backups.
const BackupDir = defaultDataDir + "-backup"

// EnableBackups enables the nightly backups on this machine. The first time, it calls newToken to
// create their access token and saves a backup immediately.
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
		return fmt.Errorf("save first backup: %w\n%s\nFor details, run: journalctl -u %s", err, out, strings.TrimSuffix(backupServiceUnit, ".service"))
	}
	return nil
}
