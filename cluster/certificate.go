package cluster

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strconv"
	"time"

	"authd/cluster/keyring"
	"authd/cluster/state/nodes"
	"authd/keys"
)

const (
	// The CA is valid between fixed years, because the clock may be wrong when it is created.
	caStartYear, caEndYear = 2000, 2200
	// certificateLifetime is how long a node's certificate is valid. The node renews it after two
	// thirds of that time. It is backdated by as much, because each start issues a new one, and
	// the clocks of peers and clients may be behind.
	certificateLifetime = 90 * 24 * time.Hour
)

// issueCertificate generates a key and a certificate for a node. The first DNS name is the node's
// id, by which peers identify it. hosts lists the addresses and names of its API. If ca is nil, the
// certificate is self-signed.
func issueCertificate(ca *x509.Certificate, caKey *ecdsa.PrivateKey, id string, hosts []string, notBefore, notAfter time.Time) (*tls.Certificate, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	template := &x509.Certificate{
		Subject:     pkix.Name{CommonName: id},
		NotBefore:   notBefore,
		NotAfter:    notAfter,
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
	if ca == nil {
		ca, caKey = template, key
	}
	der, err := x509.CreateCertificate(rand.Reader, template, ca, key.Public(), caKey)
	if err != nil {
		return nil, fmt.Errorf("issuing certificate of %s: %w", id, err)
	}
	leaf, err := x509.ParseCertificate(der)
	return &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key, Leaf: leaf}, err
}

// isPlaceholder reports whether c looks like the certificate that node id presents while it cannot
// unseal the CA. Anyone can create such a certificate.
func isPlaceholder(c *x509.Certificate, id string) bool {
	return c.Subject.CommonName == id && c.Issuer.CommonName == id
}

// NewCA generates a CA for a cluster, and seals its key under the newest version in keks.
func NewCA(keks keys.KEKStore, clusterID string) (nodes.CA, error) {
	return newCA(keks, pkix.Name{CommonName: "authd cluster " + clusterID})
}

// newCAAfterCompromise is like [NewCA], but records that the older versions in keks were stolen.
// The certificate carries that fact, because it is in both the state and the recovery file, and
// neither a restore nor a KEK rotation changes it.
func newCAAfterCompromise(keks keys.KEKStore, clusterID string) (nodes.CA, error) {
	version := strconv.Itoa(int(slices.Max(keks.Versions())))
	return newCA(keks, pkix.Name{CommonName: "authd cluster " + clusterID, SerialNumber: version})
}

// oldestTrustedKEKVersion returns the version that [newCAAfterCompromise] recorded in ca, or 0.
func oldestTrustedKEKVersion(ca nodes.CA) (int, error) {
	if len(ca.Certificate) == 0 {
		return 0, nil
	}
	c, err := x509.ParseCertificate(ca.Certificate)
	if err != nil || c.Subject.SerialNumber == "" {
		return 0, err
	}
	return strconv.Atoi(c.Subject.SerialNumber)
}

func newCA(keks keys.KEKStore, subject pkix.Name) (nodes.CA, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nodes.CA{}, err
	}
	template := &x509.Certificate{
		Subject:               subject,
		NotBefore:             time.Date(caStartYear, 1, 1, 0, 0, 0, 0, time.UTC),
		NotAfter:              time.Date(caEndYear, 1, 1, 0, 0, 0, 0, time.UTC),
		IsCA:                  true,
		BasicConstraintsValid: true,
		MaxPathLenZero:        true,
		KeyUsage:              x509.KeyUsageCertSign,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return nodes.CA{}, fmt.Errorf("creating CA: %w", err)
	}
	return sealCA(keks, slices.Max(keks.Versions()), der, key)
}

func sealCA(keks keys.KEKStore, version uint16, certificate []byte, key *ecdsa.PrivateKey) (nodes.CA, error) {
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nodes.CA{}, fmt.Errorf("sealing CA key: %w", err)
	}
	sealed, err := keks.SealWithVersion(rand.Reader, version, keyring.CASealBinding(), keyDER)
	clear(keyDER)
	if err != nil {
		return nodes.CA{}, fmt.Errorf("sealing CA key: %w", err)
	}
	return nodes.CA{Certificate: certificate, SealedKey: sealed}, nil
}

// unsealCA returns the certificate and the decrypted private key of the stored CA a.
func unsealCA(keks keys.KEKStore, a nodes.CA) (*x509.Certificate, *ecdsa.PrivateKey, error) {
	ca, err := x509.ParseCertificate(a.Certificate)
	if err == nil {
		err = ca.CheckSignatureFrom(ca) // detects a damaged file
	}
	if err != nil {
		return nil, nil, fmt.Errorf("parsing CA certificate: %w", err)
	}
	keyDER, err := keks.Open(keyring.CASealBinding(), a.SealedKey)
	if err != nil {
		return nil, nil, fmt.Errorf("%w: cannot decrypt the CA's key with version %d", keyring.ErrWrongKEK, keys.SealingKEKVersion(a.SealedKey))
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

// sealedKeyPEMType is the PEM block type of the CA's private key, encrypted with the KEK.
const sealedKeyPEMType = "AUTHD SEALED KEY"

// EncodeCA returns the certificate and the sealed key of ca in PEM.
func EncodeCA(ca nodes.CA) []byte {
	return slices.Concat(
		pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: ca.Certificate}),
		pem.EncodeToMemory(&pem.Block{Type: sealedKeyPEMType, Bytes: ca.SealedKey}),
	)
}

// ReadCA reads a file that contains the output of [EncodeCA].
func ReadCA(path string) (ca nodes.CA, err error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return ca, err
	}
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		switch block.Type {
		case "CERTIFICATE":
			ca.Certificate = block.Bytes
		case sealedKeyPEMType:
			ca.SealedKey = block.Bytes
		}
	}
	if len(ca.Certificate) == 0 || len(ca.SealedKey) == 0 {
		return nodes.CA{}, fmt.Errorf("%s lacks the CA's certificate or its encrypted key", path)
	}
	return ca, nil
}
