package keyring

import (
	"crypto/hkdf"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"

	"authd/cluster/state"
	"authd/cluster/state/nodes"
	"authd/keys"
)

// ErrNoSecret says that the cluster has no such secret yet. The leader makes the root secret within
// moments of its start.
var ErrNoSecret = errors.New("the cluster has no such secret yet")

// DerivedKey is a key for one purpose, the same on all nodes for as long as the platform's root
// secret stays (RFC 5869). So nothing is stored for what it signs or seals. Purposes are constants
// of the callers, such as "set-up links".
func (kr *Keyring) DerivedKey(purpose string) (key [32]byte, err error) {
	return kr.DerivedKeyFromState(kr.config.State(), purpose)
}

// DerivedKeyOf is DerivedKey with the root secret of another machine, such as that of a backup.
func (kr *Keyring) DerivedKeyFromState(st state.State, purpose string) (key [32]byte, err error) {
	root, err := kr.openSecret(st, nodes.RootSecretName)
	if err != nil {
		return key, err
	}
	defer clear(root)
	derived, err := hkdf.Key(sha256.New, root, nil, "authd "+purpose, len(key))
	if err != nil {
		return key, fmt.Errorf("deriving the key for %s: %w", purpose, err)
	}
	copy(key[:], derived)
	return key, nil
}

// OpenSecret decrypts one of the platform's secrets. The error is ErrNoSecret where there is none.
func (kr *Keyring) OpenSecret(name string) ([]byte, error) {
	return kr.openSecret(kr.config.State(), name)
}

func (kr *Keyring) openSecret(st state.State, name string) ([]byte, error) {
	s, ok := st.Nodes().Secret(name)
	if !ok {
		return nil, fmt.Errorf("opening the secret %q: %w", name, ErrNoSecret)
	}
	plain, err := kr.config.KEKs.Open(SecretBinding(name), s.Sealed)
	if err != nil {
		return nil, fmt.Errorf("opening the secret %q: %w", name, err)
	}
	return plain, nil
}

// NewRootSecret makes the command that gives a cluster its root secret, if there is none yet.
func (kr *Keyring) NewRootSecret(random io.Reader) (nodes.PutSecret, error) {
	plain := make([]byte, 32)
	defer clear(plain)
	if _, err := io.ReadFull(random, plain); err != nil {
		return nodes.PutSecret{}, fmt.Errorf("drawing the platform's root secret: %w", err)
	}
	s, err := kr.SealSecret(nodes.RootSecretName, plain)
	return nodes.PutSecret{Secret: s}, err
}

// SealSecret encrypts a secret of the platform, for nodes.PutSecret.
func (kr *Keyring) SealSecret(name string, plain []byte) (nodes.Secret, error) {
	sealed, err := kr.sealer.seal(SecretBinding(name), plain)
	if err != nil {
		return nodes.Secret{}, fmt.Errorf("sealing the secret %q: %w", name, err)
	}
	return nodes.Secret{Name: name, Sealed: sealed}, nil
}

// SecretBinding binds a sealed secret to its name.
func SecretBinding(name string) keys.SealBinding {
	return keys.SealBinding{Owner: name, Selector: "platform-secret"}
}
