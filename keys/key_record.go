package keys

import (
	"crypto/ed25519"
	"crypto/rsa"
	"crypto/x509"
	"encoding/base64"
	"errors"
	"fmt"
	"math/big"

	"authd/internal/mailauth"
)

// ClockSkewMargin is the largest difference, in seconds, that we expect between the clock of one
// leader and that of the next. It is bounded because each leader's clock agrees with those of a
// majority of the nodes.
const ClockSkewMargin = 60

const (
	newKeyRSABits     = 2048      // size of all generated keys, also those stored earlier
	minRSABits        = 1024      // the shortest that verifiers accept (RFC 8301, section 3.2)
	maxRSABits        = 4096      // the longest that verifiers must support (RFC 8301, section 3.2)
	minRSAExponent    = 65537     // smaller exponents have a history of verifier bugs
	maxRSAExponent    = 1<<31 - 1 // the largest that common verifiers support
	maxTXTPayloadSize = 2048      // in bytes; a 4096-bit key needs 760
)

// errRevokedPayload is returned by [ParseRecord] for a record with an empty p= tag.
var errRevokedPayload = errors.New("key record is revoked: p= is empty")

// A PublicKey is an RSA or Ed25519 DKIM public key. It is safe to print.
type PublicKey struct {
	Algorithm Algorithm
	rsa       *rsa.PublicKey
	ed        ed25519.PublicKey
}

// Payload returns the text of the TXT record that publishes the key (RFC 6376, section 3.6.1).
func (p PublicKey) Payload() string {
	if p.Algorithm == Ed25519 {
		return payloadPrefix(Ed25519) + base64.StdEncoding.EncodeToString(p.ed)
	}
	spki, err := x509.MarshalPKIXPublicKey(p.rsa)
	if err != nil {
		panic("keys: encoding an RSA public key: " + err.Error())
	}
	return payloadPrefix(RSA) + base64.StdEncoding.EncodeToString(spki)
}

// RevokedPayload returns the TXT payload for a revoked key or an empty slot, which has an empty p=
// tag (RFC 6376, section 3.6.1).
func RevokedPayload(a Algorithm) string { return payloadPrefix(a) }

func payloadPrefix(a Algorithm) string {
	if a == Ed25519 {
		return "v=DKIM1; k=ed25519; p=" // RFC 8463, section 4
	}
	return "v=DKIM1; k=rsa; p="
}

// ParseRecord parses a DKIM key record, given as the concatenated strings of a TXT record. It
// rejects unsupported key sizes, weak RSA exponents, Ed25519 points of small order, and records that
// do not allow email or SHA-256. It omits the slow tests for a weak modulus, which a key passes when
// it is imported. It drops notes and unknown tags, so [PublicKey.Payload] returns a canonical record.
//
// Errors do not quote the p= value, because it may be a private key pasted by mistake.
func ParseRecord(text string) (PublicKey, error) {
	if len(text) > maxTXTPayloadSize {
		return PublicKey{}, fmt.Errorf("reading key record: %d bytes exceeds the limit of %d",
			len(text), maxTXTPayloadSize)
	}
	record, err := mailauth.ParseDKIM(text)
	if err != nil {
		return PublicKey{}, fmt.Errorf("reading key record: %w", err)
	}
	p, err := publicKeyFromRecord(record)
	if err != nil {
		return PublicKey{}, fmt.Errorf("reading key record: %w", err)
	}
	return p, nil
}

func publicKeyFromRecord(r mailauth.DKIMRecord) (PublicKey, error) {
	switch err := r.CheckUsable(); {
	case err != nil:
		return PublicKey{}, err
	case len(r.Key) == 0:
		return PublicKey{}, errRevokedPayload
	case r.KeyType == "ed25519":
		return parseEd25519PublicKey(r.Key)
	}
	return parseRSAPublicKey(r.Key)
}

func parseRSAPublicKey(der []byte) (PublicKey, error) {
	key, err := x509.ParsePKIXPublicKey(der)
	if err != nil {
		// RFC 6376 specifies RSAPublicKey, and its erratum 3017 specifies SubjectPublicKeyInfo.
		// Both are in use; authd publishes the latter.
		pkcs1, pkcs1Err := x509.ParsePKCS1PublicKey(der)
		if pkcs1Err != nil {
			return PublicKey{}, fmt.Errorf("p= is not an RSA public key: %w", err)
		}
		key = pkcs1
	}
	public, ok := key.(*rsa.PublicKey)
	if !ok {
		return PublicKey{}, fmt.Errorf("p= is a %T, but the key type is rsa", key)
	}
	if err := checkRSASupported(public.N, big.NewInt(int64(public.E))); err != nil {
		return PublicKey{}, err
	}
	return PublicKey{Algorithm: RSA, rsa: public}, nil
}

func parseEd25519PublicKey(data []byte) (PublicKey, error) {
	if len(data) != ed25519.PublicKeySize {
		return PublicKey{}, fmt.Errorf("ed25519 key of %d bytes, want %d", len(data), ed25519.PublicKeySize)
	}
	if err := checkEd25519Point(data); err != nil {
		return PublicKey{}, err
	}
	return PublicKey{Algorithm: Ed25519, ed: ed25519.PublicKey(data)}, nil
}
