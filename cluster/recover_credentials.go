package cluster

import (
	"crypto/rand"
	"fmt"
	"slices"
	"time"

	"authd/cluster/keyring"
	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/cluster/state/nodes"
	"authd/cluster/state/platform"
	"authd/keys"
)

// replacedSecretSize is the size in bytes of the root secret and of a TSIG key.
const replacedSecretSize = 32

// restoreEarlierBackup is the remedy for a state that an intruder has damaged beyond repair.
const restoreEarlierBackup = "restore an earlier backup on a new machine (authd init --restore), and run this command there"

// ReplaceCredentials makes the recovery lock out a thief of the cluster's data and KEK, and returns
// the new CA. keks must hold the versions in use, and a higher one that the thief does not have.
//
// It seals the DKIM keys under that version, replaces the CA, the root secret and the TSIG keys,
// deletes the other secrets, and revokes all access tokens. It does not rotate the DKIM keys, which
// takes a running cluster.
func (r *Recovery) ReplaceCredentials(keks keys.KEKStore) (nodes.CA, error) {
	st := r.state
	if isFarAhead(st, time.Now()) {
		return nodes.CA{}, fmt.Errorf("cluster time, %s, is more than a day ahead, and never moves back. If this machine's clock is correct, %s", time.Unix(st.Time(), 0).UTC().Format(time.RFC3339), restoreEarlierBackup)
	}
	// The intruder can overwrite any secret and claim any version, so only decryption is proof.
	isInUse := func(version uint16) bool { return keyring.CanOpenKEKVersion(st, keks, version) }
	if !slices.ContainsFunc(keks.Versions(), isInUse) {
		return nodes.CA{}, fmt.Errorf("%w: it decrypts nothing in this node's data. Supply all versions that were in use. If you did, %s", keyring.ErrWrongKEK, restoreEarlierBackup)
	}
	version := slices.Max(keks.Versions())
	if isInUse(version) {
		return nodes.CA{}, fmt.Errorf("KEK version %d is not new; add a higher version (see docs/how-to/kek.md)", version)
	}
	ca, err := newCAAfterCompromise(keks, st.Settings().ClusterID)
	if err != nil {
		return nodes.CA{}, err
	}
	commands := []state.Command{state.SetKEK{Version: version}, nodes.SetCA{CA: ca}}
	if s := st.Settings(); s.DomainConnect != (platform.DomainConnect{}) {
		s.DomainConnect = platform.DomainConnect{} // withdraws the stolen key from DNS
		commands = append(commands, state.SetSettings{Settings: s})
	}
	names := []string{nodes.RootSecretName}
	for s := range st.PlatformConfig().Secondaries() {
		names = append(names, platform.SecondarySecretName(s.Name))
	}
	for _, name := range names {
		plain := make([]byte, replacedSecretSize)
		rand.Read(plain)
		sealed, err := keks.SealWithVersion(rand.Reader, version, keyring.SecretSealBinding(name), plain)
		clear(plain)
		if err != nil {
			return nodes.CA{}, fmt.Errorf("sealing the secret %q: %w", name, err)
		}
		commands = append(commands, nodes.PutSecret{Secret: nodes.Secret{Name: name, Sealed: sealed}})
	}
	for t := range st.Accounts().Tokens() {
		commands = append(commands, accounts.RevokeAccessToken{ID: t.ID})
	}
	for d := range st.Domains(state.ID{}) {
		// A key that cannot be decrypted is of no use to the cluster, and the intruder may have
		// added it to block the recovery. The key rotation replaces it.
		resealed, err := keyring.ResealDomainKeys(keks, rand.Reader, version, d)
		if err != nil {
			r.storeConfig.Logger.Warn("resealing private key", "domain", d.Name.String(), "error", err)
		}
		commands = append(commands, state.Reseal{Keys: resealed})
	}

	a := st.WithoutSecrets().NewApplier()
	for _, c := range commands {
		results := a.Apply(r.LastIndex, []state.Entry{{Actor: "node-recover", Command: c}})
		if rejection := results[0].Rejection; rejection != nil {
			return nodes.CA{}, fmt.Errorf("replacing credentials: %w; %s", rejection, restoreEarlierBackup)
		}
	}
	r.state, _ = a.Finish()
	return ca, nil
}
