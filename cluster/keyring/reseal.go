package keyring

import (
	"bytes"
	"errors"
	"io"

	"authd/cluster/state"
	"authd/keys"
)

// sealedKeyPrefixLen is the length of the prefix that identifies a sealed key: its version and
// nonce.
const sealedKeyPrefixLen = 14

// Reseal seals a key or secret again, under the given KEK version. The caller sets the fields of the
// result that name it.
func Reseal(keks keys.KEKStore, random io.Reader, version uint16, b keys.SealBinding, old []byte) (state.ResealedKey, error) {
	plain, err := keks.Open(b, old)
	if err != nil {
		return state.ResealedKey{}, err
	}
	defer clear(plain)
	sealed, err := keks.SealWithVersion(random, version, b, plain)
	return state.ResealedKey{OldCiphertextPrefix: bytes.Clone(old[:sealedKeyPrefixLen]), Sealed: sealed}, err
}

// ResealDomainKeys reseals the private keys of d that are not under the given KEK version. If some
// fail, it returns the others with the error.
func ResealDomainKeys(keks keys.KEKStore, random io.Reader, version uint16, d *state.Domain) ([]state.ResealedKey, error) {
	var list []state.ResealedKey
	var errs []error
	for s := range d.Slots() {
		k := s.Key
		if len(k.SealedPrivateKey) == 0 || keys.SealingKEKVersion(k.SealedPrivateKey) == version {
			continue
		}
		binding := k.Binding(d.ID.String())
		resealed, err := Reseal(keks, random, version, binding, k.SealedPrivateKey)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		resealed.Domain = d.ID
		list = append(list, resealed)
	}
	return list, errors.Join(errs...)
}
