package api

import (
	"context"
	"crypto"
	"crypto/ed25519"
	"crypto/x509"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
)

// RemoteSigner returns a [crypto.Signer] for a key whose private part stays on the nodes. The
// signer calls sign, typically [Client.SignDigest], for each digest. from is the domain of the
// message's From address.
func (k *SigningKey) RemoteSigner(from string, sign func(context.Context, SignRequest) (SignResponse, error)) (crypto.Signer, error) {
	der, err := base64.StdEncoding.DecodeString(k.PublicKey)
	if err != nil {
		return nil, fmt.Errorf("parse public key %s of %s: %w", k.Selector, k.Domain, err)
	}
	request := SignRequest{FromDomain: from, SigningDomain: k.Domain, Fingerprint: k.Fingerprint}
	signer := &remoteSigner{public: ed25519.PublicKey(der), request: request, sign: sign}
	if k.Algorithm != "ed25519" {
		signer.public, err = x509.ParsePKIXPublicKey(der)
	} else if len(der) != ed25519.PublicKeySize {
		err = fmt.Errorf("invalid Ed25519 key size %d", len(der))
	}
	if err != nil {
		return nil, fmt.Errorf("parse public key %s of %s: %w", k.Selector, k.Domain, err)
	}
	return signer, nil
}

// A remoteSigner is a [crypto.Signer] that asks a node for each signature.
type remoteSigner struct {
	public  crypto.PublicKey
	request SignRequest // all fields except Digest
	sign    func(context.Context, SignRequest) (SignResponse, error)
}

func (s *remoteSigner) Public() crypto.PublicKey { return s.public }

func (s *remoteSigner) Sign(_ io.Reader, digest []byte, _ crypto.SignerOpts) ([]byte, error) {
	request := s.request
	request.Digest = digest
	out, err := s.sign(context.Background(), request)
	if err == nil && len(out.Signature) == 0 {
		err = errors.New("sign digest: response has no signature")
	}
	return out.Signature, err
}
