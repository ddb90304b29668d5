package node

import (
	"fmt"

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

// requireLinux returns nil on Linux and an error on other systems.
func requireLinux() error { return nil }
