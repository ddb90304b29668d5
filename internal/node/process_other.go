//go:build !linux

package node

import (
	"errors"
	"net"
	"os/exec"
	"syscall"
)

// Harden does nothing: only authd dev runs nodes here, with keys that sign no real mail.
func HardenProcess() error { return nil }

// runConfined returns an error, because only Linux runs the milter beside a node.
func runConfined(*exec.Cmd, *syscall.Credential) error { return requireLinux() }

// notify does nothing: there is no systemd.
func sdNotify(string) error { return nil }

// onLinux is why no node of a real cluster runs here.
func requireLinux() error {
	return errors.New("nodes need Linux: on this machine, authd runs only to be tried: authd dev")
}

// handAddress: packets over Unix sockets are Linux's, so a node hands over to nobody. It restarts instead.
func handoverSocketAddr(string) (address *net.UnixAddr, cleanup func(), err error) {
	return nil, nil, errors.ErrUnsupported
}
