package keystore

import (
	"cmp"
	"crypto"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"fmt"

	"authd/api"
	"authd/keys"
)

// A ParsedKey is a parsed DKIM key that is ready to sign.
type ParsedKey struct {
	Domain, Selector string
	Signer           crypto.Signer   // nil if the private key stays on the nodes
	Remote           *api.SigningKey // describes such a key
	IsUnverifiable   bool            // see [api.SigningDocument.Unverifiable]
}

// parseDKIMKeys returns the keys in doc.
func parseDKIMKeys(doc api.SigningDocument) (parsed []ParsedKey, err error) {
	for _, k := range doc.Selectors {
		key := ParsedKey{Domain: k.Domain, Selector: k.Selector, IsUnverifiable: doc.Unverifiable}
		if k.PrivateKey == "" && k.CompactKey == "" {
			key.Remote = &k
		} else if key.Signer, err = ParsePrivateKey(k); err != nil {
			return nil, fmt.Errorf("parsing key %s of %s: %w", k.Selector, k.Domain, err)
		}
		parsed = append(parsed, key)
	}
	return parsed, nil
}

// ParsePrivateKey returns the private key that a node delivered in k.
func ParsePrivateKey(k api.SigningKey) (crypto.Signer, error) {
	if !hasPEM(k) {
		pair, err := expandKey(k)
		if err != nil {
			return nil, err
		}
		return pair.Signer(), nil
	}
	block, _ := pem.Decode([]byte(k.PrivateKey))
	if block == nil {
		return nil, errors.New("no PEM block found")
	}
	key, err := x509.ParsePKCS8PrivateKey(block.Bytes)
	if err != nil {
		return nil, err
	}
	private, ok := key.(crypto.Signer)
	if !ok {
		return nil, fmt.Errorf("key of type %T cannot sign", key)
	}
	return private, nil
}

// expandKey rebuilds the full key pair from the public key in k and the compact form of its private
// key.
func expandKey(k api.SigningKey) (*keys.Pair, error) {
	compact, err := base64.StdEncoding.DecodeString(string(cmp.Or(k.CompactKey, k.PrivateKey)))
	if err != nil {
		return nil, err
	}
	defer clear(compact)
	return keys.PairFromCompactKey("v=DKIM1; k="+k.Algorithm+"; p="+k.PublicKey, compact)
}

// hasPEM reports whether the private key in k is PEM-encoded. That is the case only for an RSA key
// in the reply to a request for keys. The change feed delivers keys in a compact form, and an
// Ed25519 key always comes as its seed, because rspamd reads no other form.
func hasPEM(k api.SigningKey) bool { return k.PrivateKey != "" && k.Algorithm != keys.Ed25519.String() }

// PrivateKeyPEM returns the private key of k in PEM-encoded PKCS #8.
func PrivateKeyPEM(k api.SigningKey) (api.SecretString, error) {
	if hasPEM(k) {
		return k.PrivateKey, nil
	}
	pair, err := expandKey(k)
	if err != nil {
		return "", fmt.Errorf("parsing key %s of %s: %w", k.Selector, k.Domain, err)
	}
	return api.SecretString(pair.PKCS8()), nil
}
