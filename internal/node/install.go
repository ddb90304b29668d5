package node

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"authd/cluster"
	"authd/internal/cmdenv"
	"authd/internal/tomlfile"
	"authd/keys"
	"authd/state/nodes"
)

// Paths of a node that is installed from the packages.
const (
	defaultConfigPath = "/etc/authd-dns/authd.toml"
	defaultDataDir    = "/var/lib/authd-dns"
	defaultKEKFile    = "kek" // relative to the configuration file

	// LocalAPISocket is the API address of the node on this machine. It needs no token.
	LocalAPISocket = "unix:" + defaultDataDir + "/api.sock"
)

// Files in the data directory record the progress of an installation.
const (
	// joinedFile lets a node that has just joined start without data, once.
	joinedFile = "joined"
	// restoreFile exists until [Installer.MarkNameServersMoved].
	restoreFile = "restoring"
	// unfinishedFile exists until [Installer.Finish]. It holds any [backupStamp].
	unfinishedFile = "installing"
)

// An Installer makes this machine a node. Its fields are the flags that "authd init" and "authd
// join" share.
//
// Call [Installer.Open] first. [Installer.Init] or [Installer.Join] then writes the files. The
// remaining steps need the running node, and can be repeated until [Installer.Finish].
type Installer struct {
	Config     string           `group:"node" type:"path" default:"/etc/authd-dns/authd.toml" placeholder:"FILE" help:"Configuration file to write (default: ${default}). If it exists, its paths and addresses take precedence over the flags."`
	DataDir    string           `group:"node" type:"path" default:"/var/lib/authd-dns" placeholder:"DIR" help:"Data directory (default: ${default})."`
	PublicIP   netip.Addr       `group:"node" placeholder:"IP" help:"Public IP address on which this machine serves DNS, if it is behind NAT (default: the node's address)."`
	DNSListen  []netip.AddrPort `group:"node" placeholder:"IP:PORT" help:"Addresses on which to serve DNS (default: port 53 on all addresses, or only on the public address if another program uses port 53)."`
	APIIP      netip.Addr       `group:"node" name:"api-ip" placeholder:"IP" help:"IP address of the API, besides loopback (default: the node's address, unless that is a host name)."`
	APIPort    uint16           `group:"node" name:"api-port" default:"8301" help:"TLS port of the API (default: ${default}). The web pages use this port plus 10."`
	KEKFile    string           `group:"node" xor:"kek-file" type:"existingfile" placeholder:"FILE" help:"File from which the node reads the key-encryption key, such as a mounted secret. It is not copied, so the node's user must be able to read it."`
	KEKCommand string           `group:"node" xor:"kek-file" name:"kek-command" placeholder:"COMMAND" help:"Program that prints the key-encryption key, followed by its space-separated arguments. The key is then not written to a file. See docs/how-to/operations.md."`
	NoStart    bool             `group:"node" help:"Only write the node's files. To finish, repeat the command without this flag."`

	text   []byte      // of the configuration file
	config *nodeConfig // nil until the machine has one
}

// IsInstalled reports whether this machine has a node's configuration file at the default path.
func IsInstalled() bool { return fileExists(defaultConfigPath) }

// Open checks the flags, and reads the configuration file if there is one. It changes nothing.
func (in *Installer) Open() (err error) {
	var command kekCommand
	if in.KEKCommand != "" {
		command, err = parseKEKCommandFlag(in.KEKCommand)
	} else if in.KEKFile != "" {
		if _, err = keys.OpenKEKFile(in.KEKFile); err != nil {
			err = fmt.Errorf("reading --kek-file: %w", err)
		}
	}
	if err != nil {
		return err
	}
	in.text, err = tomlfile.Read(in.Config)
	if errors.Is(err, fs.ErrNotExist) {
		return requireLinux()
	}
	if err != nil {
		return err
	}
	if in.config, err = decodeConfig(in.Config, in.text, in.Config); err != nil {
		return err
	}
	in.DataDir = in.config.DataDir
	otherCommand := command != nil && !slices.Equal(command, in.config.Keys.KEKCommand)
	otherFile := in.KEKFile != "" && in.KEKFile != in.config.Keys.KEKFile
	if otherCommand || otherFile {
		return fmt.Errorf("%s names another source of the key-encryption key: change it, or omit the flag", in.Config)
	}
	return nil
}

// holdsNode reports whether a data directory belongs to a node, even a new or damaged one.
func holdsNode(dataDir string) bool {
	return cluster.HasStore(dataDir) || fileExists(filepath.Join(dataDir, joinedFile))
}

// IsNode reports whether this machine has a node's configuration and data.
func (in *Installer) IsNode() bool { return in.config != nil && holdsNode(in.DataDir) }

// IsFinished reports whether this machine is a node, and no step of its installation remains.
func (in *Installer) IsFinished() bool {
	return in.IsNode() && !fileExists(filepath.Join(in.DataDir, unfinishedFile))
}

// Finish records that the installation is complete. The node must have the cluster's data.
func (in *Installer) Finish() error { return in.setMarker(unfinishedFile, false) }

// MustMoveNameServers reports whether the name servers of a restored backup still have the
// addresses of lost machines.
func (in *Installer) MustMoveNameServers() bool {
	return fileExists(filepath.Join(in.DataDir, restoreFile))
}

// MarkNameServersMoved records that the name servers have this machine's address.
func (in *Installer) MarkNameServersMoved() error { return in.setMarker(restoreFile, false) }

func (in *Installer) setMarker(name string, exists bool) error {
	path := filepath.Join(in.DataDir, name)
	return in.inDataDir(func() error {
		if exists {
			return replaceFile(path, nil, 0o600)
		}
		return os.RemoveAll(path)
	})
}

// inDataDir calls f, which changes the data directory, as the node's user.
func (in *Installer) inDataDir(f func() error) error { return asNodeUser(in.Config, f, in.DataDir) }

// ID returns the ID of the installed node.
func (in *Installer) ID() string { return in.config.ID }

// PeerAddress returns the host and port at which the other nodes reach the installed node.
func (in *Installer) PeerAddress() string { return in.config.peerAddress() }

// Socket returns the local API address of the installed node.
func (in *Installer) Socket() string { return "unix:" + in.config.socketPath() }

// PublicAddress returns the address at which resolvers reach the installed node. It is invalid if
// the node has only a host name.
func (in *Installer) PublicAddress() netip.Addr {
	return cmp.Or(in.PublicIP, hostIP(in.PeerAddress()))
}

// lock creates the directories, locks the data directory, and chooses the DNS addresses. It fails
// if the directory has data, unless the caller will replace that.
func (in *Installer) lock(replace bool) (lock *os.File, err error) {
	if err := os.MkdirAll(filepath.Dir(in.Config), 0o700); err != nil {
		return nil, err
	}
	// Root creates only the default directory for the node's user, and only if it is missing.
	if in.DataDir == defaultDataDir && os.Mkdir(defaultDataDir, 0o700) == nil {
		if err := copyOwner(defaultDataDir, filepath.Dir(in.Config)); err != nil {
			return nil, err
		}
	}
	err = in.inDataDir(func() error {
		lock, err = lockDataDir(in.DataDir)
		return err
	})
	if err != nil {
		return nil, err
	}
	switch {
	case holdsNode(in.DataDir) && !replace:
		err = fmt.Errorf("nothing was changed: %s has a node's data, but %s is missing. "+
			"Copy that file back from the data directory, or move the data away", in.DataDir, in.Config)
	case in.config == nil && len(in.DNSListen) == 0:
		in.DNSListen, err = availableDNSAddrs(interfaceAddress(in.PublicIP))
	}
	if err != nil {
		return nil, errors.Join(err, lock.Close())
	}
	return lock, nil
}

const configTemplate = `# Settings of this node only. Paths are relative to this file, and an
# unknown key is an error. deploy/authd.toml documents every key.

id = ""
data_dir = %q

[dns]
listen = %s
# query_log_size = "256MiB"

[api]
listen = %s

[web]
listen = [%q]

[peer]
listen = %q
advertise = ""
encrypted_ca_file = "authority.pem"

[keys]
%s
`

// configure gives the configuration a new ID and peer address, in memory. If the machine has no
// configuration, it builds one from the flags.
func (in *Installer) configure(id, address string) (err error) {
	if in.config == nil {
		in.text = in.newConfig(address)
	}
	for key, value := range map[string]string{"id": id, "advertise": address} {
		line := regexp.MustCompile(`(?m)^[ \t]*` + key + `[ \t]*=.*`)
		in.text = line.ReplaceAllLiteral(in.text, fmt.Appendf(nil, "%s = %q", key, value))
	}
	in.config, err = decodeConfig(in.Config, in.text, in.Config)
	if err == nil && in.ID() != id {
		return fmt.Errorf("%s: no line begins with \"id =\"", in.Config)
	}
	return err
}

func (in *Installer) newConfig(address string) []byte {
	list := func(values any) []byte {
		text, _ := json.Marshal(values) // a list of strings is also valid TOML
		return text
	}
	ip := hostIP(address)
	wildcard := "0.0.0.0"
	if ip.Is6() {
		wildcard = "::"
	}
	_, port, _ := net.SplitHostPort(address)

	// The API listens on no wildcard by default, because attackers may reach other addresses.
	if ip.IsValid() {
		ip = interfaceAddress(ip)
	}
	ip = cmp.Or(in.APIIP, ip, loopback())
	api := []netip.AddrPort{netip.AddrPortFrom(ip, in.APIPort)}
	if !ip.IsLoopback() && ip != netip.IPv4Unspecified() {
		api = append(api, netip.AddrPortFrom(loopback(), in.APIPort))
	}
	pages := netip.AddrPortFrom(ip, in.APIPort+PagesPortOffset)

	kek := fmt.Sprintf("kek_file = %q", cmp.Or(in.KEKFile, defaultKEKFile))
	if in.KEKCommand != "" {
		kek = fmt.Sprintf("kek_command = %s", list(strings.Fields(in.KEKCommand)))
	}
	peer := net.JoinHostPort(wildcard, port)
	return fmt.Appendf(nil, configTemplate, in.DataDir, list(in.DNSListen), list(api), pages, peer, kek)
}

// writeFiles writes the configuration and the files that it names. kek is the content of the file
// of key-encryption keys, or nil if the node gets those keys in another way, such as from a
// command. The caller must act as the node's user.
func (in *Installer) writeFiles(env *cmdenv.Env, ca nodes.CA, kek []byte) error {
	kekFile := in.config.Keys.KEKFile
	if old, _ := readRegularFile(kekFile); kek != nil && !bytes.Equal(old, kek) {
		// Data that was set aside may need the old keys.
		if err := renewSecretFile(env, "KEK file", kekFile, kek); err != nil {
			return err
		}
	}
	if err := replaceFile(in.Config, in.text, 0o644); err != nil {
		return err
	}
	if err := in.setMarker(unfinishedFile, true); err != nil {
		return err
	}
	return in.config.writeCA(in.Config, ca)
}

// installPollInterval is how often "authd serve" checks whether the machine has become a node.
const installPollInterval = 100 * time.Millisecond

// awaitInstallation returns once the configuration at path and the node's data exist, or one
// of them is invalid. It reports false if the command is interrupted first.
//
// A node that has lost its data waits too, because it must not vote again under its old ID.
func awaitInstallation(env *cmdenv.Env, path string) bool {
	for waited := false; ; waited = true {
		config, err := loadStartConfig(path)
		reason := path + " does not exist. Waiting for authd init or authd join"
		switch {
		case errors.Is(err, fs.ErrNotExist):
		case err != nil || cluster.CheckDataDir(config.DataDir) != nil:
			return true
		case !holdsNode(config.DataDir):
			reason = config.DataDir + " has no data. Waiting for authd join or, " +
				"if all nodes are lost, for: authd init --restore BACKUP"
		case !waited || !IsDataDirLocked(config.DataDir):
			return true
		}
		if !waited {
			fmt.Fprintln(env.Stderr, "authd:", reason)
		}
		if !sleep(env.Ctx, installPollInterval) {
			return false
		}
	}
}
