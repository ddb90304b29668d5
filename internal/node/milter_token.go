package node

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"time"

	"authd/api"
	"authd/internal/cmdenv"
	"authd/keys"
)

// milterTokenTimeout limits how long a node that does not respond delays the milter's start.
const milterTokenTimeout = 5 * time.Second

// WriteMilterTokenCmd implements "authd node write-milter-token". The token reads all DKIM keys,
// so a disk holds it only sealed under the KEK.
type WriteMilterTokenCmd struct {
	Config    string `type:"path" default:"/etc/authd-dns/authd.toml" placeholder:"FILE" help:"Path of the node's configuration file (default: ${default})."`
	MilterDir string `hidden:"" default:"/etc/authd-dns-milter"`
	RunDir    string `hidden:"" default:"/run/authd-dns-milter"`

	add bool // whether to add a token if the milter has none
}

func (WriteMilterTokenCmd) Help() string {
	return `The milter's unit runs this command as root before each start. It gets the token from the local node,
and writes it to /run/authd-dns-milter/token. If the node is down, it uses an encrypted copy,
provided that the key-encryption key is in a file. It never replaces a revoked token.

    authd node write-milter-token
`
}

// AddMilterTokenCmd implements "authd node add-milter-token".
type AddMilterTokenCmd struct{ WriteMilterTokenCmd }

func (AddMilterTokenCmd) Help() string { return "    authd node add-milter-token\n" }

// Run adds a token if the milter has none, and writes it.
func (c *AddMilterTokenCmd) Run(env *cmdenv.Env) error {
	c.add = true
	return c.WriteMilterTokenCmd.Run(env)
}

// Run writes the token, with the owner and the group of the milter's directory.
func (c *WriteMilterTokenCmd) Run(env *cmdenv.Env) error {
	config, err := loadStartConfig(c.Config)
	if err != nil {
		return err
	}
	token, err := c.loadToken(env, config.nodeConfig)
	if err != nil {
		return fmt.Errorf("get the milter's token from %s: %w", config.ID, err)
	}
	err = errors.Join(os.MkdirAll(c.RunDir, 0o700), copyOwner(c.RunDir, c.MilterDir), os.Chmod(c.RunDir, 0o750))
	if err != nil {
		return err
	}
	return replaceFile(filepath.Join(c.RunDir, "token"), token, 0o640)
}

// loadToken asks the node for the token, and falls back to the sealed copy.
func (c *WriteMilterTokenCmd) loadToken(env *cmdenv.Env, config *nodeConfig) ([]byte, error) {
	socket := "unix:" + config.socketPath()
	admin, err := api.NewClient(api.ClientConfig{NodeAddresses: []string{socket}, RetryTimeout: -1})
	if err != nil {
		return nil, err
	}
	defer admin.Close()
	ctx, cancel := context.WithTimeout(env.Ctx, milterTokenTimeout)
	defer cancel()
	created, nodeErr := admin.GetMilterToken(ctx)
	if c.add { // never at a start, because an intruder in the milter can make its unit restart
		created, nodeErr = admin.AddMilterToken(ctx, milterTokenRequest(config, netip.Addr{}))
		if nodeErr != nil {
			return nil, nodeErr
		}
	}
	token := []byte(created.Secret)

	// Root must not run keys.kek_command, because the node's user can change it.
	keks, err := keys.OpenKEKFile(config.Keys.KEKFile)
	if err != nil {
		return token, nodeErr
	}
	path := filepath.Join(c.MilterDir, "token.sealed")
	binding := keys.SealBinding{Owner: config.ID, Label: "milter-token"}
	if nodeErr != nil {
		sealed, err := os.ReadFile(path)
		if err != nil {
			return nil, nodeErr
		}
		fmt.Fprintf(env.Stderr, "authd: warning: using the saved token: %v\n", nodeErr)
		return keks.Open(binding, sealed)
	}
	sealed, err := keks.Seal(rand.Reader, binding, token)
	if err == nil {
		err = replaceFile(path, sealed, 0o600)
	}
	if err != nil { // a full disk must not stop mail
		fmt.Fprintf(env.Stderr, "authd: warning: cannot save a copy of the token: %v\n", err)
	}
	return token, nil
}

// milterTokenRequest asks for a token that works only from this machine. Other nodes may see any
// of its addresses. publicIP may be zero.
func milterTokenRequest(c *nodeConfig, publicIP netip.Addr) api.MilterTokenRequest {
	var r api.MilterTokenRequest
	peer := hostIP(c.peerAddress())
	for _, ip := range []netip.Addr{c.localAPIAddr().Addr(), interfaceAddress(peer), peer, publicIP} {
		subnet := netip.PrefixFrom(ip, ip.BitLen()).String()
		if ip.IsValid() && !slices.Contains(r.AllowedSubnets, subnet) {
			r.AllowedSubnets = append(r.AllowedSubnets, subnet)
		}
	}
	return r
}
