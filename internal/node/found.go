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

// found makes the cluster's first state: its id and the first admin token, both from the
// configuration. Only the leader does it, and only while the cluster has no id. An id can be set
// only once, so two leaders cannot both do it.
func (s *process) found(ctx context.Context) {
	b := s.config.Bootstrap
	if b.ClusterID == "" {
		return
	}
	settings := state.Settings{
		ClusterID: b.ClusterID, VerificationDisabled: b.VerificationOff, Brand: b.Brand,
		DemoTenant: b.DemoTenant,
	}
	// No older program has a part in a new cluster. Otherwise, the first customer's domain would hold the storage version back for a
	// day. The settings may have fields of this storage version, so it comes before them.
	version := state.SetStorageVersion{StorageVersion: state.StorageVersion{Number: state.MaxStorageVersion, Release: buildinfo.Release()}}
	commands := []state.Command{state.SetSettings{Settings: settings}}
	if b.AdminTokenHash != "" {
		access := accounts.AccessToken{
			ID: b.AdminTokenHash[:16], Scope: accounts.ScopeAdmin,
			Note: "first admin token",
		}
		if !b.VerificationOff { // a cluster of authd dev goes on after months
			access.ExpiresAt = s.now().Add(tokens.DefaultAdminTTL).Unix()
		}
		sum, err := hex.DecodeString(b.AdminTokenHash)
		if err != nil {
			s.logger.Error("founding the cluster", "error", err)
			return
		}
		copy(access.Hash[:], sum)
		commands = append(commands, accounts.AddAccessToken{Token: access})
	}
	if b.AuthorityFile != "" {
		a, err := readAuthority(b.AuthorityFile)
		if err != nil {
			s.logger.Error("founding the cluster: certificates will not be renewed", "error", err)
		} else {
			commands = append(commands, nodes.SetCA{CA: a})
		}
	}
	tick := time.NewTicker(foundPoll)
	defer tick.Stop()
	for !s.node.State().Bootstrapped() {
		if s.node.Leader() == s.config.ID {
			if s.kekCommand != nil {
				// The root secret needs the key. A cluster that is not founded has no names to serve.
				s.kekCommand.awaitFirstRun(ctx)
			}
			s.foundOnce(ctx, version)
			s.foundOnce(ctx, append(s.rootSecret(), commands...)...)
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
	if !b.VerificationOff {
		_ = noteFounded(s.next.config) // a service may not
	}
}

// rootSecret is the command that makes the root secret. It comes before the first token, so that nobody can save a backup that the
// cluster cannot seal.
func (s *process) rootSecret() []state.Command {
	c, err := s.foundingMaker().NewRootSecret(rand.Reader)
	if err != nil {
		s.logger.Error("founding the cluster: backups have no seal yet", "error", err)
		return nil
	}
	return []state.Command{c}
}

// A foundingMaker is a [keyring.Maker] that also checks the key-encryption key before the cluster
// is founded, when the CA's key is only in bootstrap.authority_file.
type foundingMaker struct {
	*keyring.Keyring
	machine       func() state.State
	keks          keys.KEKStore
	authorityFile string
}

func (s *process) foundingMaker() foundingMaker {
	return foundingMaker{s.node.Keyring, s.node.State, s.keks, s.config.Bootstrap.AuthorityFile}
}

// NewRootSecret returns an error if the node cannot open the CA's key. The leader tries again later.
func (f foundingMaker) NewRootSecret(random io.Reader) (nodes.PutSecret, error) {
	if !f.machine().Bootstrapped() {
		// If the file is not set or cannot be read, the cluster is founded without a CA.
		if a, err := readAuthority(f.authorityFile); err == nil {
			if _, err := keyring.CheckKEKOpensCA(a, f.keks); err != nil {
				return nodes.PutSecret{}, err
			}
		}
	}
	return f.Keyring.NewRootSecret(random)
}

func (s *process) foundOnce(ctx context.Context, commands ...state.Command) {
	results, _, err := s.node.Propose(ctx, cluster.Actor{ID: "bootstrap"}, commands...)
	if err != nil {
		s.logger.Warn("founding the cluster, trying again", "error", err)
		return
	}
	for _, r := range results {
		if r.Rejection != nil && r.Rejection.Kind != apply.KindConflict { // a conflict: another leader was faster
			s.logger.Error("founding the cluster", "error", r.Rejection)
		}
	}
}
