package cluster

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"math/big"
	"net"
	"slices"
	"time"

	"authd/cluster/keyring"
	"authd/cluster/state/nodes"
	"authd/keys"
)

// The CA's private key is part of the replicated state, sealed under the KEK. Certificates can
// therefore be short-lived, nodes renew them on their own, and a node can join without any other
// computer. In exchange, an attacker who has both the state and the KEK can issue certificates.
// That attacker can also read every private key, so a break-in requires a new KEK anyway; it now
// requires a new CA as well.

const (
	// CertificateLifetime is how long a node's certificate is valid. The node renews the
	// certificate after two thirds of that time.
	CertificateLifetime = 90 * 24 * time.Hour
	// certificateBackdateDuration allows for nodes whose clocks are behind the issuer's.
	certificateBackdateDuration = time.Hour
)

// NewCertificateKey generates the private key for a node's certificate.
func NewCertificateKey() (*ecdsa.PrivateKey, error) {
	return ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
}

// IssueCertificate returns a DER-encoded node certificate signed by ca. Its common name and first
// DNS name are the node's id, by which peers identify the node. hosts lists the addresses and names
// at which the node's API is reached. The certificate is valid from an hour before notBefore until
// notAfter, or until the CA expires if that is earlier.
func IssueCertificate(ca *x509.Certificate, signer crypto.Signer, pub crypto.PublicKey, id string, hosts []string, notBefore, notAfter time.Time) ([]byte, error) {
	serial, err := rand.Int(rand.Reader, new(big.Int).Lsh(big.NewInt(1), 127))
	if err != nil {
		return nil, err
	}
	if notAfter.After(ca.NotAfter) {
		notAfter = ca.NotAfter
	}
	template := &x509.Certificate{
		SerialNumber: serial,
		Subject:      pkix.Name{CommonName: id},
		NotBefore:    notBefore.Add(-certificateBackdateDuration), NotAfter: notAfter,
		KeyUsage:    x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
		DNSNames:    []string{id},
	}
	for _, host := range hosts {
		if ip := net.ParseIP(host); ip != nil {
			if !slices.ContainsFunc(template.IPAddresses, ip.Equal) {
				template.IPAddresses = append(template.IPAddresses, ip)
			}
		} else if !slices.Contains(template.DNSNames, host) {
			template.DNSNames = append(template.DNSNames, host)
		}
	}
	der, err := x509.CreateCertificate(rand.Reader, template, ca, pub, signer)
	if err != nil {
		return nil, fmt.Errorf("issuing certificate of %s: %w", id, err)
	}
	return der, nil
}

// certificateHosts returns the DNS names and IP addresses in c, except for the node ID.
func certificateHosts(c *x509.Certificate) []string {
	var hosts []string
	if len(c.DNSNames) > 1 {
		hosts = append(hosts, c.DNSNames[1:]...)
	}
	for _, ip := range c.IPAddresses {
		hosts = append(hosts, ip.String())
	}
	return hosts
}

// SealCA returns a CA in the form that the replicated state stores: its certificate, and its
// private key sealed under the given KEK version.
func SealCA(keks keys.KEKStore, version uint16, ca *x509.Certificate, key *ecdsa.PrivateKey) (nodes.CA, error) {
	if !key.PublicKey.Equal(ca.PublicKey) {
		return nodes.CA{}, errors.New("sealing CA key: key does not match the certificate")
	}
	if !ca.IsCA {
		return nodes.CA{}, errors.New("sealing CA key: not a CA certificate")
	}
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nodes.CA{}, fmt.Errorf("sealing CA key: %w", err)
	}
	sealed, err := keks.SealWithVersion(rand.Reader, version, keyring.CASealBinding(), keyDER)
	clear(keyDER)
	if err != nil {
		return nodes.CA{}, fmt.Errorf("sealing CA key: %w", err)
	}
	return nodes.CA{Certificate: ca.Raw, SealedKey: sealed}, nil
}

// errNoCA is returned when the cluster cannot issue certificates.
var errNoCA = errors.New("the cluster has no CA for issuing node certificates; set one with: authd cluster rotate-ca")

// unsealCA returns the certificate and the decrypted private key of the stored CA a.
func unsealCA(keks keys.KEKStore, a nodes.CA) (*x509.Certificate, *ecdsa.PrivateKey, error) {
	if len(a.Certificate) == 0 {
		return nil, nil, errNoCA
	}
	ca, err := x509.ParseCertificate(a.Certificate)
	if err != nil {
		return nil, nil, fmt.Errorf("parsing CA certificate: %w", err)
	}
	keyDER, err := keks.Open(keyring.CASealBinding(), a.SealedKey)
	if err != nil {
		return nil, nil, fmt.Errorf("unsealing CA key: %w", err)
	}
	defer clear(keyDER)
	parsed, err := x509.ParsePKCS8PrivateKey(keyDER)
	if err != nil {
		return nil, nil, fmt.Errorf("unsealing CA key: %w", err)
	}
	key, ok := parsed.(*ecdsa.PrivateKey)
	if !ok || !key.PublicKey.Equal(ca.PublicKey) {
		return nil, nil, errors.New("unsealing CA key: key does not match the certificate")
	}
	return ca, key, nil
}
