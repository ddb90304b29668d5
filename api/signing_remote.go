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

// AtNodes is a private key that stays on the nodes, for a library that signs mail. sign has a node sign one digest: it is SignMail of a
// Client, or calls it.
func (k *SigningKey) RemoteSigner(from string, sign func(context.Context, SignRequest) (SignResponse, error)) (crypto.Signer, error) {
	text, err := base64.StdEncoding.DecodeString(k.PublicKey)
	if err != nil {
		return nil, fmt.Errorf("the public key %s of %s: %w", k.Selector, k.Domain, err)
	}
	far := &keyAtNodes{public: ed25519.PublicKey(text), message: SignRequest{From: from, Domain: k.Domain, Selector: k.Selector}, sign: sign}
	if k.Algorithm != "ed25519" {
		far.public, err = x509.ParsePKIXPublicKey(text)
	} else if len(text) != ed25519.PublicKeySize {
		err = fmt.Errorf("%d bytes", len(text))
	}
	if err != nil {
		return nil, fmt.Errorf("the public key %s of %s: %w", k.Selector, k.Domain, err)
	}
	return far, nil
}

// keyAtNodes implements crypto.Signer.
type keyAtNodes struct {
	public  crypto.PublicKey
	message SignRequest // without the digest
	sign    func(context.Context, SignRequest) (SignResponse, error)
}

func (k *keyAtNodes) Public() crypto.PublicKey { return k.public }

func (k *keyAtNodes) Sign(_ io.Reader, digest []byte, _ crypto.SignerOpts) ([]byte, error) {
	message := k.message
	message.Digest = digest
	out, err := k.sign(context.Background(), message)
	if err == nil && len(out.Signature) == 0 {
		err = errors.New("a node replied without a signature")
	}
	return out.Signature, err
}
