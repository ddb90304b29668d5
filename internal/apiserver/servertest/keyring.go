package servertest

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"slices"

	"authd/cluster/keyring"
	"authd/keys"
	"authd/state"
	"authd/state/nodes"
)

// The methods in this file replace the node's keyring, which generates IDs, keys and secrets.

// NewID returns the next ID of a predictable sequence.
func (r *LocalNode) NewID() (state.ID, error) {
	r.Mutex.Lock()
	defer r.Mutex.Unlock()
	r.NumGeneratedIDs++
	return state.ID{0: byte(r.NumGeneratedIDs), 1: byte(r.NumGeneratedIDs >> 8), 15: 1}, nil
}

// SealingKEKVersion returns 1.
func (r *LocalNode) SealingKEKVersion() (uint16, error) { return 1, nil }

// DerivedKey returns the SHA-256 hash of purpose, and r.DerivedKeyErr.
func (r *LocalNode) DerivedKey(purpose string) (key [32]byte, err error) {
	return sha256.Sum256([]byte(purpose)), r.DerivedKeyErr
}

// OpenSecret returns a secret that SealSecret has wrapped.
func (r *LocalNode) OpenSecret(name string) ([]byte, error) {
	s, ok := r.State().Nodes().Secret(name)
	if !ok {
		return nil, keyring.ErrNoSecret
	}
	return slices.Clone(s.Sealed[keys.SealedOverhead:]), nil
}

// SealSecret pads plaintext to the length of a sealed secret, without encrypting it.
func (r *LocalNode) SealSecret(name string, plaintext []byte) (nodes.Secret, error) {
	return nodes.Secret{Name: name, Sealed: append(make([]byte, keys.SealedOverhead), plaintext...)}, nil
}

// GenerateKeys returns a new key for each algorithm.
func (r *LocalNode) GenerateKeys(
	ctx context.Context, id state.ID, algorithms []keys.Algorithm, _ bool,
) (list []keys.Key, err error) {
	for _, a := range algorithms {
		pair, err := r.keySource.TakePair(ctx, a)
		if err != nil {
			return nil, err
		}
		k, err := r.sealKey(id, pair, false)
		if err != nil {
			return nil, err
		}
		list = append(list, k)
	}
	return list, nil
}

// SealImportedKey seals p for a domain.
func (r *LocalNode) SealImportedKey(id state.ID, p *keys.Pair) (keys.Key, error) {
	return r.sealKey(id, p, true)
}

func (r *LocalNode) sealKey(id state.ID, p *keys.Pair, imported bool) (k keys.Key, err error) {
	k = keys.Key{Payload: p.Payload(), Imported: imported}
	k.SealedPrivateKey, err = r.KEKs.Seal(rand.Reader, k.Binding(id.String()), p.CompactPrivateKey())
	return k, err
}

// OpenKey decrypts the private key of k, unless r.FailKeyOpensAndSnapshots is set.
func (r *LocalNode) OpenKey(d *state.Domain, k keys.Key) (*keys.Pair, error) {
	compact, err := r.OpenCompactKey(d, k)
	if err != nil {
		return nil, err
	}
	return keys.PairFromCompactKey(k.Payload, compact)
}

// OpenCompactKey is like OpenKey, but returns the compact form.
func (r *LocalNode) OpenCompactKey(d *state.Domain, k keys.Key) ([]byte, error) {
	if r.FailKeyOpensAndSnapshots {
		return nil, errors.New("no such key-encryption key")
	}
	r.NumKeyOpens++
	return r.KEKs.Open(k.Binding(d.ID.String()), k.SealedPrivateKey)
}
