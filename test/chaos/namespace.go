//go:build linux

package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
)

// inNamespacesEnvVar is the environment variable that reexecInNamespaces sets for its child.
const inNamespacesEnvVar = "AUTHD_CHAOS_INSIDE"

// inOwnNamespaces reports whether this process runs in private namespaces, where it may create
// networks and mounts.
func inOwnNamespaces() bool { return os.Getenv(inNamespacesEnvVar) != "" }

// reexecInNamespaces runs this program again as the init process of new network, PID and mount
// namespaces, and returns its exit status. The kernel cleans up everything that the child created,
// however it exits.
func reexecInNamespaces(stdout, stderr *os.File, plainDirs bool) (int, error) {
	if os.Getuid() != 0 && !plainDirs {
		return 1, errors.New("enter namespaces: disk faults need loop mounts, which require root; run as root or use -plain")
	}
	c := exec.Command("/proc/self/exe", os.Args[1:]...)
	c.Args[0] = os.Args[0]
	c.Env = append(os.Environ(), inNamespacesEnvVar+"=1")
	c.Stdout, c.Stderr = stdout, stderr
	c.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags:   syscall.CLONE_NEWNET | syscall.CLONE_NEWPID,
		Unshareflags: syscall.CLONE_NEWNS, // also makes mounts private, so that none leaks
		Pdeathsig:    syscall.SIGTERM,
	}
	if os.Getuid() != 0 {
		c.SysProcAttr.Cloneflags |= syscall.CLONE_NEWUSER
		c.SysProcAttr.UidMappings = []syscall.SysProcIDMap{{ContainerID: 0, HostID: os.Getuid(), Size: 1}}
		c.SysProcAttr.GidMappings = []syscall.SysProcIDMap{{ContainerID: 0, HostID: os.Getgid(), Size: 1}}
	}
	err := c.Run()
	if exit := (*exec.ExitError)(nil); errors.As(err, &exit) {
		return max(exit.ExitCode(), 1), nil
	}
	return 0, err
}

// mountPrivateRunDir mounts a tmpfs on /run, where the ip command keeps named network namespaces.
func mountPrivateRunDir() error {
	if err := syscall.Mount("tmpfs", "/run", "tmpfs", 0, "size=1m"); err != nil {
		return fmt.Errorf("mount /run: %w", err)
	}
	return os.Mkdir("/run/netns", 0o755)
}

// runCommand runs a program and waits for it to exit. An error includes the program's output.
func runCommand(name string, args ...string) error {
	out, err := exec.Command(name, args...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("%s %s: %w: %s", name, strings.Join(args, " "), err, strings.TrimSpace(string(out)))
	}
	return nil
}

// A bridgeName connects the nodes and this process. Each node has a fixed address for clients, and
// a peer address, which can change, for the other nodes.
const (
	bridgeName   = "chaos0"
	hostAddress  = "192.0.2.1" // RFC 5737
	hostAddress6 = "2001:db8::1"
	peerNetwork  = "10.0.0.0/8"
)

// clientFacingAddr returns the IPv4 address at which clients reach node i.
func clientFacingAddr(i int) string  { return fmt.Sprintf("192.0.2.1%d", i) }
func clientFacingAddr6(i int) string { return fmt.Sprintf("2001:db8::1%d", i) }
func nodeMAC(i int) string           { return fmt.Sprintf("02:00:00:00:02:1%d", i) }

// peerAddress returns the address at which other nodes reach node i in the given subnet of
// peerNetwork.
func peerAddress(network, i int) string { return fmt.Sprintf("10.%d.0.1%d", network, i) }

// blackholeMAC belongs to no interface. Packets sent to it are silently lost, as in a network
// partition.
const blackholeMAC = "02:00:00:00:ff:ff"

// createNetwork creates the bridge and one network namespace per node.
func createNetwork(nodes int) error {
	steps := [][]string{
		{"link", "set", "lo", "up"},
		{"link", "add", bridgeName, "type", "bridge"},
		{"addr", "add", hostAddress + "/24", "dev", bridgeName},
		{"addr", "add", hostAddress6 + "/64", "dev", bridgeName, "nodad"},
		{"link", "set", bridgeName, "up"},
	}
	for i := 1; i <= nodes; i++ {
		ns := netnsName(i)
		hostVeth := fmt.Sprintf("chaos%d", i)
		steps = append(steps,
			[]string{"netns", "add", ns},
			[]string{"link", "add", hostVeth, "type", "veth", "peer",
				"name", "eth0", "address", nodeMAC(i), "netns", ns},
			[]string{"link", "set", hostVeth, "master", bridgeName, "up"},
			[]string{"-n", ns, "link", "set", "lo", "up"},
			[]string{"-n", ns, "addr", "add", clientFacingAddr(i) + "/24", "dev", "eth0"},
			[]string{"-n", ns, "link", "set", "eth0", "up"},
		)
	}
	for _, s := range steps {
		if err := runCommand("ip", s...); err != nil {
			return err
		}
	}
	return nil
}

func netnsName(i int) string { return fmt.Sprintf("node%d", i) }

// setPeerAddr changes n's peer address. Other nodes can reach the new address after unblockTraffic.
func (n *node) setPeerAddr(addr string) error {
	if err := runCommand("ip", "-n", netnsName(n.num), "addr", "flush", "dev", "eth0", "to", peerNetwork); err != nil {
		return err
	}
	n.peerAddr = addr
	return runCommand("ip", "-n", netnsName(n.num), "addr", "add", addr+"/8", "dev", "eth0")
}

// setIPv6 adds n's IPv6 address, or removes all of its IPv6 addresses.
func (n *node) setIPv6(on bool) error {
	if !on {
		return runCommand("ip", "-n", netnsName(n.num), "-6", "addr", "flush", "dev", "eth0")
	}
	return runCommand("ip", "-n", netnsName(n.num), "addr", "replace",
		clientFacingAddr6(n.num)+"/64", "dev", "eth0", "nodad")
}

// setPeerPortBlocked blocks or allows connections to n's peer port. It does not affect outgoing
// connections.
func (n *node) setPeerPortBlocked(blocked bool) error {
	rules := "add table inet chaos; delete table inet chaos"
	if blocked {
		rules += "; add table inet chaos { chain in { type filter hook input priority 0; tcp dport 7301 drop; }; }"
	}
	return runCommand("nsenter", "--net=/run/netns/"+netnsName(n.num), "nft", rules)
}

// setNeighborMAC sets the MAC address to which one node sends its packets for another.
func setNeighborMAC(from, to *node, mac string) error {
	for _, addr := range []string{to.peerAddr, clientFacingAddr(to.num)} {
		err := runCommand("ip", "-n", netnsName(from.num), "neigh",
			"replace", addr, "lladdr", mac, "nud", "permanent", "dev", "eth0")
		if err != nil {
			return err
		}
	}
	return nil
}

// blockTraffic silently drops all packets from one node to another. The opposite direction is not
// affected.
func blockTraffic(from, to *node) error { return setNeighborMAC(from, to, blackholeMAC) }

// unblockTraffic undoes blockTraffic.
func unblockTraffic(from, to *node) error { return setNeighborMAC(from, to, nodeMAC(to.num)) }
