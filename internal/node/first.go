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
	configDir  = "/etc/authd-dns"
	configFile = configDir + "/authd.toml"
	dataDir    = "/var/lib/authd-dns"

	// Socket is where the API of the node on this machine is. It needs no token.
	LocalAPISocket = "unix:" + dataDir + "/api.sock"
	// RecoveryFile has all keys that a cluster cannot do without.
	RecoveryFile = "/root/authd-recovery.key"
	// MilterAddress is where a node signs the mail of the mail server on its machine.
	MilterAddress = "127.0.0.1:8891"

	firstID = "node-1"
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

	dns []string
}

// IsNode says whether this machine has a node's configuration.
func IsInstalled() bool {
	_, err := os.Stat(configFile)
	return err == nil
}

// PublicAddress is the address at which others reach the node on this machine.
func PublicAddress() (netip.Addr, error) {
	c, err := LoadConfig(configFile)
	if err != nil {
		return netip.Addr{}, err
	}
	at, err := netip.ParseAddrPort(cmp.Or(c.Peer.Advertise, c.Peer.Listen))
	if err != nil {
		return netip.Addr{}, fmt.Errorf("%s: link.advertise has no IP address: %w", configFile, err)
	}
	return at.Addr(), nil
}

// KEKFile has the key-encryption keys of the node on this machine; empty: there is no node, or it has keys.kek_command.
func InstalledKEKFile() string {
	c, err := LoadConfig(configFile)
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
func NewInstaller(given, brand string) (*Installer, error) {
	own, err := ownAddress()
	if err != nil {
		return nil, err
	}
	f := &Installer{LocalAddr: own, PublicAddr: own, Brand: brand}
	switch {
	case given != "":
		if f.PublicAddr, err = netip.ParseAddr(given); err != nil {
			return nil, cmdenv.Usagef("--address: %q is not an IP address", given)
		}
		if isOwn(f.PublicAddr) {
			f.LocalAddr = f.PublicAddr
		}
	case own.IsPrivate():
		return nil, fmt.Errorf("this machine has the address %s, which only its own network can reach: give the public one, with --address", own)
	}
	f.dns, err = freeDNS(f.LocalAddr)
	return f, err
}

// ownAddress is the address from which this machine reaches the Internet, or else its first one.
func ownAddress() (netip.Addr, error) {
	for _, root := range []string{"198.41.0.4:53", "[2001:503:ba3e::2:30]:53"} { // a.root-servers.net. UDP only looks for the way
		c, err := net.Dial("udp", root)
		if err != nil {
			continue
		}
		own := c.LocalAddr().(*net.UDPAddr).AddrPort().Addr()
		if err := c.Close(); err != nil || own.IsLoopback() {
			continue
		}
		return own.Unmap(), nil
	}
	all, err := interfaceAddresses()
	if err == nil && len(all) == 0 {
		err = errors.New("this machine has no network address: connect it first")
	}
	if err != nil {
		return netip.Addr{}, err
	}
	return all[0], nil
}

// interfaceAddresses are the machine's addresses that others can reach.
func interfaceAddresses() (all []netip.Addr, err error) {
	list, err := net.InterfaceAddrs()
	if err != nil {
		return nil, fmt.Errorf("looking for this machine's address: %w", err)
	}
	for _, a := range list {
		if prefix, err := netip.ParsePrefix(a.String()); err == nil && prefix.Addr().IsGlobalUnicast() {
			all = append(all, prefix.Addr())
		}
	}
	return all, nil
}

func isOwn(a netip.Addr) bool {
	all, _ := interfaceAddresses() // an error: it is not known, and then Own stays
	for _, own := range all {
		if own == a {
			return true
		}
	}
	return false
}

// Prepare writes the node's files and the recovery file. If there is a recovery file already, the cluster gets its keys, so that
// old backups can be restored.
func (f *Installer) Install(ctx context.Context) error {
	if err := os.MkdirAll(configDir, 0o700); err != nil {
		return fmt.Errorf("preparing this node: %w", err)
	}
	made := filepath.Join(configDir, "new") // an interrupted attempt leaves it
	files := ClusterFiles{
		Dir: made, Brand: f.Brand, DataDir: dataDir, DNS: f.dns, APIPort: apiPort, rootOnly: true, KEKCommand: f.KEKCommand,
		Node: map[string]string{firstID: netip.AddrPortFrom(f.PublicAddr, linkPort).String()}, API: map[string]string{firstID: f.LocalAddr.String()},
	}
	withKEK := f.KEKCommand == ""
	err := unpackRecovery(RecoveryFile, made, withKEK)
	if err == nil {
		_, _, err = files.write(ctx)
	}
	if err == nil {
		err = packRecovery(made, RecoveryFile, withKEK)
	}
	if err == nil {
		err = f.install(made)
	}
	if err != nil {
		return fmt.Errorf("preparing this node: %w", err)
	}
	return os.RemoveAll(made)
}

// install moves the node's files to their place. Its configuration comes last: whoever finds it finds all others.
func (f *Installer) install(made string) error {
	for _, name := range []string{"cert.pem", "key.pem", "ca.pem", "kek", "authority.pem", "../backup.env", "authd.toml"} {
		if name == "kek" && f.KEKCommand != "" {
			continue
		}
		from, to := filepath.Join(made, firstID, name), filepath.Join(configDir, filepath.Base(name))
		err := os.Rename(from, to)
		if errors.Is(err, fs.ErrNotExist) {
			_, err = os.Stat(to) // an earlier attempt moved it
		}
		if err == nil {
			err = giveLike(to, configDir)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
