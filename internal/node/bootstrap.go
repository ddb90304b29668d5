package node

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"io"
	"time"

	"authd/cluster"
	"authd/cluster/keyring"
	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/cluster/state/apply"
	"authd/cluster/state/nodes"
	"authd/internal/apiserver/tokens"
	"authd/internal/buildinfo"
	"authd/keys"
)

// bootstrap creates the cluster's initial state from the configuration, including its ID and first
// admin token, and returns once that state exists. Only the leader proposes it. The ID can be set
// only once, so two leaders cannot both succeed.
func (p *process) bootstrap(ctx context.Context) {
	b := p.config.Bootstrap
	if b.ClusterID == "" {
		return
	}
	settings := state.Settings{
		ClusterID: b.ClusterID, VerificationDisabled: b.VerificationDisabled, Brand: b.Brand,
		AlwaysVerifyTenant: b.AlwaysVerifyTenant,
	}
	// A new cluster has no older nodes, so it starts at the newest storage version. Otherwise the
	// first domain would delay the upgrade by a day. The version is set first, because the settings
	// may have fields that need it.
	version := state.SetStorageVersion{StorageVersion: state.StorageVersion{Number: state.MaxStorageVersion, Release: buildinfo.Release()}}
	commands := []state.Command{state.SetSettings{Settings: settings}}
	if b.AdminTokenHash != "" {
		token := accounts.AccessToken{
			ID: b.AdminTokenHash[:16], Scope: accounts.ScopeAdmin,
			Note: "first admin token",
		}
		if !b.VerificationDisabled {
			// The token of authd dev does not expire, because that cluster may be resumed months
			// later.
			token.ExpiresAt = p.now().Add(tokens.DefaultAdminTokenTTL).Unix()
		}
		hash, err := hex.DecodeString(b.AdminTokenHash)
		if err != nil {
			p.logger.Error("bootstrap: invalid admin token hash", "error", err)
			return
		}
		copy(token.Hash[:], hash)
		commands = append(commands, accounts.AddAccessToken{Token: token})
	}
	if ca, err := cluster.ReadCA(p.config.Peer.EncryptedCAFile); err == nil {
		commands = append(commands, nodes.SetCA{CA: ca})
	} else if !p.node.State().Bootstrapped() {
		p.logger.Error("bootstrap: cannot read the CA", "error", err)
		return
	}
	tick := time.NewTicker(bootstrapPollInterval)
	defer tick.Stop()
	for !p.node.State().Bootstrapped() {
		if p.node.Leader() == p.config.ID {
			p.proposeBootstrap(ctx, version)
			p.proposeBootstrap(ctx, append(p.rootSecretCommands(), commands...)...)
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
	if !b.VerificationDisabled {
		_ = writeBootstrapMarker(p.configPath) // a service may lack write permission
	}
}

// rootSecretCommands returns the command that creates the root secret, or nil if that is not
// possible yet. It precedes the first token, so that no client can save a backup that the cluster
// cannot seal.
func (p *process) rootSecretCommands() []state.Command {
	c, err := p.bootstrapKeyring().NewRootSecret(rand.Reader)
	if err != nil {
		p.logger.Error("bootstrap: cannot create the root secret, so backups are not sealed yet", "error", err)
		return nil
	}
	return []state.Command{c}
}

// A bootstrapKeyring is a [keyring.Keyring] that also checks the KEK before the cluster is
// bootstrapped, when the CA's key is only in peer.encrypted_ca_file.
type bootstrapKeyring struct {
	*keyring.Keyring
	currentState func() state.State
	keks         keys.KEKStore
	sealedCAFile string
}

func (p *process) bootstrapKeyring() bootstrapKeyring {
	return bootstrapKeyring{p.node.Keyring, p.node.State, p.keks, p.config.Peer.EncryptedCAFile}
}

// NewRootSecret is like [keyring.Keyring.NewRootSecret], but fails if the node cannot decrypt the
// CA's key. The leader retries later.
func (k bootstrapKeyring) NewRootSecret(random io.Reader) (nodes.PutSecret, error) {
	if !k.currentState().Bootstrapped() {
		if ca, err := cluster.ReadCA(k.sealedCAFile); err == nil {
			if _, err := keyring.CheckKEKOpensCA(ca, k.keks); err != nil {
				return nodes.PutSecret{}, err
			}
		}
	}
	return k.Keyring.NewRootSecret(random)
}

func (p *process) proposeBootstrap(ctx context.Context, commands ...state.Command) {
	results, _, err := p.node.Propose(ctx, cluster.Actor{ID: "bootstrap"}, commands...)
	if err != nil {
		p.logger.Warn("bootstrap proposal failed; retrying", "error", err)
		return
	}
	for _, r := range results {
		if r.Rejection != nil && r.Rejection.Kind != apply.KindConflict {
			// A conflict means that another leader bootstrapped the cluster first.
			p.logger.Error("bootstrap command rejected", "error", r.Rejection)
		}
	}
}
