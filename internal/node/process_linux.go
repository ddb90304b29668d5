package node

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"runtime"
	"syscall"

	"golang.org/x/sys/unix"
)

// HardenProcess keeps private keys out of core dumps and away from other processes of the same
// user, by disabling core files, ptrace and /proc/PID/mem.
func HardenProcess() error {
	if err := unix.Setrlimit(unix.RLIMIT_CORE, &unix.Rlimit{}); err != nil {
		return fmt.Errorf("disable core dumps: %w", err)
	}
	if err := unix.Prctl(unix.PR_SET_DUMPABLE, 0, 0, 0, 0); err != nil {
		return fmt.Errorf("disable core dumps: %w", err)
	}
	return nil
}

// runConfined runs cmd with the given credential, or as this user if it is nil. The process cannot
// gain privileges, and is killed when this one ends. It has its own session, because a process can
// type commands into its controlling terminal (TIOCSTI).
func runConfined(cmd *exec.Cmd, cred *syscall.Credential) error {
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: cred, Setsid: true, Pdeathsig: syscall.SIGKILL}
	done := make(chan error)
	go func() {
		// Pdeathsig and no_new_privs belong to the thread that starts the child. The goroutine
		// never unlocks it, so that no other goroutine inherits the restriction.
		runtime.LockOSThread()
		if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
			done <- fmt.Errorf("set no_new_privs: %w", err)
			return
		}
		done <- cmd.Run()
	}()
	return <-done
}

// sdNotify sends a state change to the service manager, like sd_notify(3). It does nothing if there
// is no service manager.
func sdNotify(state string) error {
	path := os.Getenv("NOTIFY_SOCKET")
	if path == "" {
		return nil
	}
	conn, err := net.DialUnix("unixgram", nil, &net.UnixAddr{Name: path, Net: "unixgram"})
	if err != nil {
		return fmt.Errorf("notifying the service manager: %w", err)
	}
	defer conn.Close()
	if _, err := conn.Write([]byte(state)); err != nil {
		return fmt.Errorf("notifying the service manager: %w", err)
	}
	return nil
}

// requireLinux returns nil on Linux and an error on other systems.
func requireLinux() error { return nil }
