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

// Paths and addresses of a node that is installed from the packages.
const (
	defaultConfigDir  = "/etc/authd-dns"
	defaultConfigPath = defaultConfigDir + "/authd.toml"
	defaultDataDir    = "/var/lib/authd-dns"

	// LocalAPISocket is the API address of the node on this machine. It needs no token.
	LocalAPISocket = "unix:" + defaultDataDir + "/api.sock"
	// RecoveryKeyFile holds all keys that are needed to restore the cluster from a backup.
	RecoveryKeyFile = "/root/authd-recovery.key"
	// MilterAddress is where a node's milter accepts mail to sign from the local mail server.
	MilterAddress = "127.0.0.1:8891"

	firstNodeID = "node-1"
)

// An Installer sets up this machine as the first node of a cluster. Every step can be repeated
// after an interruption.
type Installer struct {
	Brand string
	// KEKCommand is the value of --kek-command. If it is set, no file gets the key-encryption key.
	KEKCommand string
	// BackupKEKVersions lists the KEK versions that the backup needs, if one will be restored.
	BackupKEKVersions []uint16
	// LocalAddr is the interface address on which the API and the pages listen.
	LocalAddr netip.Addr
	// PublicAddr is the address at which resolvers and other nodes reach this machine. It differs
	// from LocalAddr behind NAT.
	PublicAddr netip.Addr

	dnsListen []string
}

// IsInstalled reports whether this machine has a node's configuration file.
func IsInstalled() bool {
	_, err := os.Stat(defaultConfigPath)
	return err == nil
}

// PublicAddress returns the address at which other machines reach the installed node.
func PublicAddress() (netip.Addr, error) {
	c, err := LoadConfig(defaultConfigPath)
	if err != nil {
		return netip.Addr{}, err
	}
	addr, err := netip.ParseAddrPort(cmp.Or(c.Peer.Advertise, c.Peer.Listen))
	if err != nil {
		return netip.Addr{}, fmt.Errorf("%s: peer.advertise is not an IP address: %w", defaultConfigPath, err)
	}
	return addr.Addr(), nil
}

// InstalledKEKFile returns the path of the installed node's KEK file. It returns "" if there is no
// node or it uses keys.kek_command.
func InstalledKEKFile() string {
	c, err := LoadConfig(defaultConfigPath)
	if err != nil {
		return ""
	}
	return c.Keys.KEKFile
}

// CheckCanInstall returns an error unless this process runs as root on Linux.
func CheckCanInstall() error {
	if runtime.GOOS != "linux" {
		return errors.New("a node requires Linux: to try authd on this machine, run authd dev")
	}
	if os.Geteuid() != 0 {
		return errors.New("root is required to listen on port 53: run the command again with sudo")
	}
	return nil
}

// NewInstaller determines this machine's addresses and checks that port 53 is available. If
// publicAddr is empty, it defaults to the address of the network interface, which must then not be
// private.
func NewInstaller(publicAddr, brand string) (*Installer, error) {
	local, err := primaryAddress()
	if err != nil {
		return nil, err
	}
	inst := &Installer{LocalAddr: local, PublicAddr: local, Brand: brand}
	switch {
	case publicAddr != "":
		if inst.PublicAddr, err = netip.ParseAddr(publicAddr); err != nil {
			return nil, cmdenv.Usagef("--public-ip: %q is not an IP address", publicAddr)
		}
		if isLocalAddress(inst.PublicAddr) {
			inst.LocalAddr = inst.PublicAddr
		}
	case local.IsPrivate():
		return nil, fmt.Errorf("this machine has the private address %s, which is unreachable from the Internet: specify its public address with --public-ip", local)
	}
	inst.dnsListen, err = availableDNSAddrs(inst.LocalAddr)
	return inst, err
}

// primaryAddress returns the source address of this machine's route to the Internet, or else its
// first interface address.
func primaryAddress() (netip.Addr, error) {
	for _, root := range []string{"198.41.0.4:53", "[2001:503:ba3e::2:30]:53"} {
		// These are a.root-servers.net. Dialing UDP only selects a route and sends nothing.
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
		err = errors.New("this machine has no network address: connect it to a network first")
	}
	if err != nil {
		return netip.Addr{}, err
	}
	return addrs[0], nil
}

// interfaceAddresses returns this machine's global unicast addresses.
func interfaceAddresses() (addrs []netip.Addr, err error) {
	list, err := net.InterfaceAddrs()
	if err != nil {
		return nil, fmt.Errorf("list interface addresses: %w", err)
	}
	for _, a := range list {
		if prefix, err := netip.ParsePrefix(a.String()); err == nil && prefix.Addr().IsGlobalUnicast() {
			addrs = append(addrs, prefix.Addr())
		}
	}
	return addrs, nil
}

func isLocalAddress(a netip.Addr) bool {
	addrs, _ := interfaceAddresses() // on error, treat the address as not local
	for _, local := range addrs {
		if local == a {
			return true
		}
	}
	return false
}

// Install writes the node's files and the recovery file. If a recovery file already exists, the new
// cluster reuses its keys, so that old backups can be restored.
func (inst *Installer) Install(ctx context.Context) error {
	if err := os.MkdirAll(defaultConfigDir, 0o700); err != nil {
		return fmt.Errorf("preparing this node: %w", err)
	}
	stagingDir := filepath.Join(defaultConfigDir, "new") // may remain from an interrupted attempt
	files := WriteClusterFilesCmd{
		OutputDir: stagingDir, BrandLabel: inst.Brand, DataDir: defaultDataDir, DNSListen: inst.dnsListen, APIPort: apiPort, noAdminToken: true, KEKCommand: inst.KEKCommand,
		Node: map[string]string{firstNodeID: netip.AddrPortFrom(inst.PublicAddr, peerPort).String()}, APIIP: map[string]string{firstNodeID: inst.LocalAddr.String()},
	}
	withKEK := inst.KEKCommand == ""
	err := extractRecoveryFile(RecoveryKeyFile, stagingDir, withKEK, inst.BackupKEKVersions)
	if err == nil {
		_, _, err = files.writeAll(ctx)
	}
	if err == nil {
		err = writeRecoveryFile(stagingDir, RecoveryKeyFile, withKEK)
	}
	if err == nil {
		err = inst.moveIntoPlace(stagingDir)
	}
	if err != nil {
		return fmt.Errorf("preparing this node: %w", err)
	}
	return os.RemoveAll(stagingDir)
}

// moveIntoPlace moves the node's files from stagingDir to the configuration directory. The
// configuration file is moved last, so its presence implies that of the others.
func (inst *Installer) moveIntoPlace(stagingDir string) error {
	for _, name := range []string{"ca.pem", "kek", "authority.pem", "../backup.env", "authd.toml"} {
		if name == "kek" && inst.KEKCommand != "" {
			continue
		}
		from := filepath.Join(stagingDir, firstNodeID, name)
		to := filepath.Join(defaultConfigDir, filepath.Base(name))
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
