package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
)

// insideEnv marks the process that is in namespaces of its own.
const inNamespacesEnv = "AUTHD_CHAOS_INSIDE"

// inside says whether this process may make networks and mounts as it likes.
func inOwnNamespaces() bool { return os.Getenv(inNamespacesEnv) != "" }

// reenter runs this program again as the first process of its own network,
// process and mount namespaces: the kernel undoes what it made when it ends,
// however it ends. It returns the program's exit status.
func reexecInNamespaces(stdout, stderr *os.File, plainDirs bool) (int, error) {
	if os.Getuid() != 0 && !plainDirs {
		return 1, errors.New("entering namespaces: faults of disks need loop mounts, and they need root: run as root, or with -plain")
	}
	c := exec.Command("/proc/self/exe", os.Args[1:]...)
	c.Args[0] = os.Args[0]
	c.Env = append(os.Environ(), inNamespacesEnv+"=1")
	c.Stdout, c.Stderr = stdout, stderr
	c.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags:   syscall.CLONE_NEWNET | syscall.CLONE_NEWPID,
		Unshareflags: syscall.CLONE_NEWNS, // and mounts private, so that none leaks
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

// settle makes a place of our own where ip keeps named network namespaces.
func mountPrivateRunDir() error {
	if err := syscall.Mount("tmpfs", "/run", "tmpfs", 0, "size=1m"); err != nil {
		return fmt.Errorf("mounting /run: %w", err)
	}
	return os.Mkdir("/run/netns", 0o755)
}

// run runs a program to its end.
func runCommand(name string, args ...string) error {
	out, err := exec.Command(name, args...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("%s %s: %w: %s", name, strings.Join(args, " "), err, strings.TrimSpace(string(out)))
	}
	return nil
}

// The network: a bridge that the nodes and this process are on. Clients find a node at its address. The other nodes find it at its
// home, which can change.
const (
	bridgeName   = "chaos0"
	hostAddress  = "192.0.2.1" // RFC 5737
	hostAddress6 = "2001:db8::1"
	peerNetwork  = "10.0.0.0/8"
)

// address of node i, and of its network card.
func clientFacingAddr(i int) string  { return fmt.Sprintf("192.0.2.1%d", i) }
func clientFacingAddr6(i int) string { return fmt.Sprintf("2001:db8::1%d", i) }
func nodeMAC(i int) string           { return fmt.Sprintf("02:00:00:00:02:1%d", i) }

// home is the address of node i for the other nodes, in one of several networks.
func peerAddress(network, i int) string { return fmt.Sprintf("10.%d.0.1%d", network, i) }

// nobody is a network card that is not there: what is sent to it is lost without
// a word, as in a network that is cut.
const blackholeMAC = "02:00:00:00:ff:ff"

// buildNetwork makes the bridge and one namespace a node.
func createNetwork(nodes int) error {
	steps := [][]string{
		{"link", "set", "lo", "up"},
		{"link", "add", bridgeName, "type", "bridge"},
		{"addr", "add", hostAddress + "/24", "dev", bridgeName},
		{"addr", "add", hostAddress6 + "/64", "dev", bridgeName, "nodad"},
		{"link", "set", bridgeName, "up"},
	}
	for i := 1; i <= nodes; i++ {
		ns, hostVeth := netnsName(i), fmt.Sprintf("chaos%d", i)
		steps = append(steps,
			[]string{"netns", "add", ns},
			[]string{"link", "add", hostVeth, "type", "veth", "peer", "name", "eth0", "address", nodeMAC(i), "netns", ns},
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

// settleAt gives a node another home. The others reach it there after join.
func (n *node) setPeerAddr(addr string) error {
	if err := runCommand("ip", "-n", netnsName(n.num), "addr", "flush", "dev", "eth0", "to", peerNetwork); err != nil {
		return err
	}
	n.peerAddr = addr
	return runCommand("ip", "-n", netnsName(n.num), "addr", "add", addr+"/8", "dev", "eth0")
}

// setIPv6 gives a node its IPv6 address, or takes away all that it has.
func (n *node) setIPv6(on bool) error {
	if !on {
		return runCommand("ip", "-n", netnsName(n.num), "-6", "addr", "flush", "dev", "eth0")
	}
	return runCommand("ip", "-n", netnsName(n.num), "addr", "replace", clientFacingAddr6(n.num)+"/64", "dev", "eth0", "nodad")
}

// setFirewall decides whether other nodes can connect to a node. It can connect to them in any case.
func (n *node) setFirewall(blocked bool) error {
	rules := "add table inet chaos; delete table inet chaos"
	if blocked {
		rules += "; add table inet chaos { chain in { type filter hook input priority 0; tcp dport 7301 drop; }; }"
	}
	return runCommand("nsenter", "--net=/run/netns/"+netnsName(n.num), "nft", rules)
}

// neighbour says to which card one node sends what is for another.
func setNeighborMAC(from, to *node, mac string) error {
	for _, addr := range []string{to.peerAddr, clientFacingAddr(to.num)} {
		if err := runCommand("ip", "-n", netnsName(from.num), "neigh", "replace", addr, "lladdr", mac, "nud", "permanent", "dev", "eth0"); err != nil {
			return err
		}
	}
	return nil
}

// cut loses everything that goes from one node to another, without a word to
// either; the other direction is as it was.
func blockTraffic(from, to *node) error { return setNeighborMAC(from, to, blackholeMAC) }

// join undoes cut.
func unblockTraffic(from, to *node) error { return setNeighborMAC(from, to, nodeMAC(to.num)) }
