package node

import (
	"fmt"
	"net"
	"os"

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
