// Package domainconnecttest verifies signed Domain Connect URLs as a DNS provider does. It shares no
// code with the package that signs them.
//
// Only tests may import this package; test/archtest enforces that.
package domainconnecttest

import (
	"crypto"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"errors"
	"fmt"
	"net/url"
	"strconv"
	"strings"

	"authd/api"
)

// CheckSignature verifies the query string of a request to apply the template t. It calls lookupTXT
// for the records of the public key. The signature covers all parameters except key and sig.
func CheckSignature(t api.DomainConnectTemplate, query string, lookupTXT func(name string) []string) error {
	var signed []string
	var signature, keyHost string
	for part := range strings.SplitSeq(query, "&") {
		switch name, value, _ := strings.Cut(part, "="); name {
		case "sig":
			signature = value
		case "key":
			keyHost = value
		default:
			signed = append(signed, part)
		}
	}
	text, err := url.QueryUnescape(signature)
	if err != nil {
		return fmt.Errorf("decode signature: %w", err)
	}
	raw, err := base64.StdEncoding.DecodeString(text)
	if err != nil {
		return fmt.Errorf("decode signature: %w", err)
	}
	key, err := parsePublicKeyRecords(lookupTXT(keyHost + "." + t.SyncPubKeyDomain))
	if err != nil {
		return err
	}
	digest := sha256.Sum256([]byte(strings.Join(signed, "&")))
	if err := rsa.VerifyPKCS1v15(key, crypto.SHA256, digest[:], raw); err != nil {
		return errors.New("invalid signature")
	}
	return nil
}

// parsePublicKeyRecords reassembles a public key from its TXT records, which may be in any order.
func parsePublicKeyRecords(texts []string) (*rsa.PublicKey, error) {
	parts := map[int]string{}
	for _, text := range texts {
		number, data := 0, ""
		for field := range strings.SplitSeq(text, ",") {
			switch name, value, _ := strings.Cut(field, "="); name {
			case "p":
				number, _ = strconv.Atoi(value) // 0 for an unrelated record
			case "d":
				data = value
			}
		}
		if number > 0 {
			parts[number] = data
		}
	}
	encoded := ""
	for i := range len(parts) {
		encoded += parts[i+1]
	}
	der, err := base64.StdEncoding.DecodeString(encoded)
	if err != nil || encoded == "" {
		return nil, errors.New("no public key found in DNS")
	}
	public, err := x509.ParsePKIXPublicKey(der)
	if err != nil {
		return nil, fmt.Errorf("parse public key from DNS: %w", err)
	}
	key, ok := public.(*rsa.PublicKey)
	if !ok {
		return nil, errors.New("public key in DNS is not an RSA key")
	}
	return key, nil
}
