package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"runtime"

	"authd/internal/cmdenv"
)

// Where the packages keep a node, and where its unit is.
const (
	defaultConfigDir  = "/etc/authd-dns"
	defaultConfigPath = defaultConfigDir + "/authd.toml"
	defaultDataDir    = "/var/lib/authd-dns"

	// Socket is where the API of the node on this machine is. It needs no token.
	LocalAPISocket = "unix:" + defaultDataDir + "/api.sock"
	// RecoveryFile has all keys that a cluster cannot do without.
	RecoveryFile = "/root/authd-recovery.key"
	// MilterAddress is where a node signs the mail of the mail server on its machine.
	MilterAddress = "127.0.0.1:8891"

	firstNodeID = "node-1"
)

// First makes this machine the first node of a cluster. Each step can be repeated, if one was interrupted.
type Installer struct {
	Brand string
	// KEKCommand is the value of --kek-command. If it is set, no file gets the key-encryption key.
	KEKCommand string
	// Own is an address of this machine. Its API and its pages are there.
	LocalAddr netip.Addr
	// Public is the address at which resolvers and other nodes reach this machine. Behind NAT, it is not Own.
	PublicAddr netip.Addr

	dnsListen []string
}

// IsNode says whether this machine has a node's configuration.
func IsInstalled() bool {
	_, err := os.Stat(defaultConfigPath)
	return err == nil
}

// PublicAddress is the address at which others reach the node on this machine.
func PublicAddress() (netip.Addr, error) {
	c, err := LoadConfig(defaultConfigPath)
	if err != nil {
		return netip.Addr{}, err
	}
	addr, err := netip.ParseAddrPort(cmp.Or(c.Peer.Advertise, c.Peer.Listen))
	if err != nil {
		return netip.Addr{}, fmt.Errorf("%s: link.advertise has no IP address: %w", defaultConfigPath, err)
	}
	return addr.Addr(), nil
}

// KEKFile has the key-encryption keys of the node on this machine; empty: there is no node, or it has keys.kek_command.
func InstalledKEKFile() string {
	c, err := LoadConfig(defaultConfigPath)
	if err != nil {
		return ""
	}
	return c.Keys.KEKFile
}

// CheckMachine refuses machines that cannot be nodes.
func CheckCanInstall() error {
	if runtime.GOOS != "linux" {
		return errors.New("a node needs Linux, and this is not Linux: to try authd here, type authd dev")
	}
	if os.Geteuid() != 0 {
		return errors.New("this needs root, because DNS has port 53: type it again with sudo")
	}
	return nil
}

// NewFirst finds the machine's addresses, and checks that nobody else answers DNS there. given is its public address; empty: that of its
// network interface.
func NewInstaller(publicAddr, brand string) (*Installer, error) {
	local, err := primaryAddress()
	if err != nil {
		return nil, err
	}
	inst := &Installer{LocalAddr: local, PublicAddr: local, Brand: brand}
	switch {
	case publicAddr != "":
		if inst.PublicAddr, err = netip.ParseAddr(publicAddr); err != nil {
			return nil, cmdenv.Usagef("--address: %q is not an IP address", publicAddr)
		}
		if isLocalAddress(inst.PublicAddr) {
			inst.LocalAddr = inst.PublicAddr
		}
	case local.IsPrivate():
		return nil, fmt.Errorf("this machine has the address %s, which only its own network can reach: give the public one, with --address", local)
	}
	inst.dnsListen, err = availableDNSAddrs(inst.LocalAddr)
	return inst, err
}

// ownAddress is the address from which this machine reaches the Internet, or else its first one.
func primaryAddress() (netip.Addr, error) {
	for _, root := range []string{"198.41.0.4:53", "[2001:503:ba3e::2:30]:53"} { // a.root-servers.net. UDP only looks for the way
		c, err := net.Dial("udp", root)
		if err != nil {
			continue
		}
		local := c.LocalAddr().(*net.UDPAddr).AddrPort().Addr()
		if err := c.Close(); err != nil || local.IsLoopback() {
			continue
		}
		return local.Unmap(), nil
	}
	addrs, err := interfaceAddresses()
	if err == nil && len(addrs) == 0 {
		err = errors.New("this machine has no network address: connect it first")
	}
	if err != nil {
		return netip.Addr{}, err
	}
	return addrs[0], nil
}

// interfaceAddresses are the machine's addresses that others can reach.
func interfaceAddresses() (addrs []netip.Addr, err error) {
	list, err := net.InterfaceAddrs()
	if err != nil {
		return nil, fmt.Errorf("looking for this machine's address: %w", err)
	}
	for _, a := range list {
		if prefix, err := netip.ParsePrefix(a.String()); err == nil && prefix.Addr().IsGlobalUnicast() {
			addrs = append(addrs, prefix.Addr())
		}
	}
	return addrs, nil
}

func isLocalAddress(a netip.Addr) bool {
	addrs, _ := interfaceAddresses() // an error: it is not known, and then Own stays
	for _, local := range addrs {
		if local == a {
			return true
		}
	}
	return false
}

// Prepare writes the node's files and the recovery file. If there is a recovery file already, the cluster gets its keys, so that
// old backups can be restored.
func (inst *Installer) Install(ctx context.Context) error {
	if err := os.MkdirAll(defaultConfigDir, 0o700); err != nil {
		return fmt.Errorf("preparing this node: %w", err)
	}
	stagingDir := filepath.Join(defaultConfigDir, "new") // an interrupted attempt leaves it
	files := ClusterFiles{
		Dir: stagingDir, Brand: inst.Brand, DataDir: defaultDataDir, DNS: inst.dnsListen, APIPort: apiPort, noAdminToken: true, KEKCommand: inst.KEKCommand,
		Node: map[string]string{firstNodeID: netip.AddrPortFrom(inst.PublicAddr, peerPort).String()}, API: map[string]string{firstNodeID: inst.LocalAddr.String()},
	}
	withKEK := inst.KEKCommand == ""
	err := extractRecoveryFile(RecoveryFile, stagingDir, withKEK)
	if err == nil {
		_, _, err = files.writeAll(ctx)
	}
	if err == nil {
		err = writeRecoveryFile(stagingDir, RecoveryFile, withKEK)
	}
	if err == nil {
		err = inst.moveIntoPlace(stagingDir)
	}
	if err != nil {
		return fmt.Errorf("preparing this node: %w", err)
	}
	return os.RemoveAll(stagingDir)
}

// install moves the node's files to their place. Its configuration comes last: whoever finds it finds all others.
func (inst *Installer) moveIntoPlace(stagingDir string) error {
	for _, name := range []string{"cert.pem", "key.pem", "ca.pem", "kek", "authority.pem", "../backup.env", "authd.toml"} {
		if name == "kek" && inst.KEKCommand != "" {
			continue
		}
		from, to := filepath.Join(stagingDir, firstNodeID, name), filepath.Join(defaultConfigDir, filepath.Base(name))
		err := os.Rename(from, to)
		if errors.Is(err, fs.ErrNotExist) {
			_, err = os.Stat(to) // an earlier attempt moved it
		}
		if err == nil {
			err = copyOwner(to, defaultConfigDir)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
