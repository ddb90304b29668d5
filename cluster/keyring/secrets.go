package keyring

import (
	"crypto/hkdf"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"

	"authd/keys"
	"authd/state"
	"authd/state/nodes"
)

// ErrNoSecret indicates that the requested secret does not exist yet. The leader creates the root
// secret shortly after it starts.
var ErrNoSecret = errors.New("the secret has not been generated yet")

// DerivedKey derives a key for the given purpose from the cluster's root secret, using HKDF (RFC
// 5869). The key is the same on all nodes until the root secret changes, so it need not be stored.
// The purpose should be a constant, such as "set-up links".
func (kr *Keyring) DerivedKey(purpose string) (key [32]byte, err error) {
	return kr.DerivedKeyFromState(kr.config.State(), purpose)
}

// DerivedKeyFromState is like [Keyring.DerivedKey], but uses the root secret in st, such as the
// state in a backup.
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

// OpenSecret decrypts the named secret. The error wraps [ErrNoSecret] if the secret does not exist,
// and [ErrWrongKEK] if this node cannot decrypt it.
func (kr *Keyring) OpenSecret(name string) ([]byte, error) {
	return kr.openSecret(kr.config.State(), name)
}

func (kr *Keyring) openSecret(st state.State, name string) ([]byte, error) {
	s, ok := st.Nodes().Secret(name)
	if !ok {
		return nil, fmt.Errorf("decrypting secret %q: %w", name, ErrNoSecret)
	}
	plain, err := kr.config.KEKs.Open(SecretSealBinding(name), s.Sealed)
	if err != nil {
		return nil, fmt.Errorf("%w: decrypting secret %q: %w", ErrWrongKEK, name, err)
	}
	return plain, nil
}

// NewRootSecret generates a root secret, and returns the command that stores it unless the cluster
// already has one.
func (kr *Keyring) NewRootSecret(random io.Reader) (nodes.PutSecret, error) {
	plain := make([]byte, 32)
	defer clear(plain)
	if _, err := io.ReadFull(random, plain); err != nil {
		return nodes.PutSecret{}, fmt.Errorf("generating the root secret: %w", err)
	}
	s, err := kr.SealSecret(nodes.RootSecretName, plain)
	return nodes.PutSecret{Secret: s}, err
}

// SealSecret encrypts a named secret for use in [nodes.PutSecret].
func (kr *Keyring) SealSecret(name string, plain []byte) (nodes.Secret, error) {
	sealed, err := kr.seal(SecretSealBinding(name), plain)
	if err != nil {
		return nodes.Secret{}, fmt.Errorf("sealing the secret %q: %w", name, err)
	}
	return nodes.Secret{Name: name, Sealed: sealed}, nil
}

// SecretSealBinding returns the associated data with which the named secret is encrypted.
// Decryption needs the same value, so one secret's ciphertext cannot pass for another's.
func SecretSealBinding(name string) keys.SealBinding {
	return keys.SealBinding{Owner: name, Label: "platform-secret"}
}
