package keys

import (
	"crypto/ed25519"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/hex"
	"strings"
)

// A Key is a public key and its sealed (encrypted) private key. An [Empty] slot has the zero Key.
type Key struct {
	Payload          string `cbor:"1,keyasint"` // the text of the TXT record, from [Pair.Payload]
	SealedPrivateKey []byte `cbor:"2,keyasint"` // [Pair.CompactPrivateKey], sealed with [Key.Binding]
	Imported         bool   `cbor:"3,keyasint,omitempty"`
}

// IsLost reports whether only the public key is left. That happens when a cluster has lost the
// key-encryption key (KEK), and so can no longer decrypt the private key.
func (k Key) IsLost() bool { return k.Payload != "" && len(k.SealedPrivateKey) == 0 }

// Algorithm returns the algorithm that the key's record names.
func (k Key) Algorithm() Algorithm {
	if strings.HasPrefix(k.Payload, payloadPrefix(Ed25519)) {
		return Ed25519
	}
	return RSA
}

// Bits returns the size of the public key, or 0 if the record holds none.
func (k Key) Bits() int {
	if k.Algorithm() == Ed25519 {
		return 8 * ed25519.PublicKeySize
	}
	if !k.Imported && k.Payload != "" {
		// authd generates RSA keys of only one size. Parsing the record would slow the list of all
		// keys, which names the size of each.
		return newKeyRSABits
	}
	// ParseRecord would repeat the slow tests for weak keys.
	der, _ := base64.StdEncoding.DecodeString(strings.TrimPrefix(k.Payload, payloadPrefix(RSA)))
	public, _ := x509.ParsePKIXPublicKey(der)
	if public, ok := public.(*rsa.PublicKey); ok {
		return public.N.BitLen()
	}
	return 0
}

// IsShort reports whether k is an RSA key with fewer than the 2,048 bits that RFC 8301,
// section 3.2, recommends. Only an imported key can be.
func (k Key) IsShort() bool {
	if !k.Imported || k.Algorithm() != RSA {
		return false
	}
	bits := k.Bits()
	return bits > 0 && bits < newKeyRSABits
}

// Fingerprint returns 32 hexadecimal digits that identify the key. A selector does not, because it
// is reused.
func (k Key) Fingerprint() string {
	var buffer [512]byte // fits a generated key's record, which a conversion would copy to the heap
	sum := sha256.Sum256(append(buffer[:0], k.Payload...))
	return hex.EncodeToString(sum[:16])
}

// Binding returns the [SealBinding] with which the private key of k is encrypted for a domain, so
// that it cannot be decrypted as another key. The binding depends only on the domain's ID and the
// key's TXT record, so a key can be encrypted before its slot is known.
func (k Key) Binding(domainID string) SealBinding {
	return SealBinding{Owner: domainID, Label: k.Fingerprint()}
}
