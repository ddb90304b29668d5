package node

import (
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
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

// handoverSocketAddr returns the address of the handover socket in dir. If the path is too long for
// a socket address (108 bytes, see unix(7)), it goes through a descriptor of dir, which cleanup
// closes.
func handoverSocketAddr(dir string) (address *net.UnixAddr, cleanup func(), err error) {
	const maxPathLen = 100
	path := filepath.Join(dir, handoverSocketFile)
	if len(path) <= maxPathLen {
		return &net.UnixAddr{Name: path, Net: "unixpacket"}, func() {}, nil
	}
	fd, err := unix.Open(dir, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, nil, err
	}
	name := fmt.Sprintf("/proc/self/fd/%d/%s", fd, handoverSocketFile)
	return &net.UnixAddr{Name: name, Net: "unixpacket"}, func() { unix.Close(fd) }, nil
}

// killPeerProcess kills the process at the other end of conn. It asks the kernel for the PID, because
// the process may be in another PID namespace.
func killPeerProcess(conn *net.UnixConn) error {
	raw, err := conn.SyscallConn()
	if err != nil {
		return err
	}
	var cred *unix.Ucred
	var credErr error
	if err := raw.Control(func(fd uintptr) { cred, credErr = unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED) }); err != nil {
		return err
	}
	if credErr != nil {
		return credErr
	}
	if cred.Pid <= 0 {
		return errors.New("the process is in another PID namespace; stop it there")
	}
	return unix.Kill(int(cred.Pid), unix.SIGKILL)
}
