package keys

import (
	"crypto/ed25519"
	"crypto/rsa"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"math/big"
	"strings"
)

// ParsePublic parses a public key, given as a DKIM key record, in PEM or in base64. It rejects
// private keys, and every key that [ParseRecord] rejects.
func ParsePublic(text string) (PublicKey, error) {
	text = strings.TrimSpace(text)
	if block, rest := pem.Decode([]byte(text)); block != nil && len(rest) == 0 {
		return parsePKIXOrPKCS1(block.Bytes)
	}
	switch data, err := base64.StdEncoding.DecodeString(text); {
	case err == nil && len(data) == ed25519.PublicKeySize:
		return parseEd25519PublicKey(data)
	case err == nil:
		return parsePKIXOrPKCS1(data)
	case strings.Contains(text, "p="):
		return ParseRecord(text)
	}
	return PublicKey{}, errors.New("input is not a TXT record value, or one key in base64 or PEM")
}

func parsePKIXOrPKCS1(der []byte) (PublicKey, error) {
	key, err := x509.ParsePKIXPublicKey(der)
	if err != nil {
		if pkcs1, pkcs1Err := x509.ParsePKCS1PublicKey(der); pkcs1Err == nil {
			key = pkcs1
		}
	}
	switch key := key.(type) {
	case *rsa.PublicKey:
		if err := checkRSAPublic(key.N, big.NewInt(int64(key.E))); err != nil {
			return PublicKey{}, err
		}
		return PublicKey{Algorithm: RSA2048, rsa: key}, nil
	case ed25519.PublicKey:
		return parseEd25519PublicKey(key)
	}
	return PublicKey{}, errors.New("input is not a public key that DKIM supports: want RSA or Ed25519")
}
