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

// The CA's key is in the machine, sealed under the key-encryption key. So certificates can be
// short, nodes renew them by themselves, and a node joins without any other machine. The
// price: whoever has the machine and the key-encryption key can issue certificates. He could
// read every private key before, so a break-in meant a new key-encryption key anyway; now it
// means a new CA too.

const (
	// CertificateLife is how long a node's certificate is good. It is renewed after
	// two thirds of that by the node itself.
	CertificateLifetime = 90 * 24 * time.Hour
	// issueSlack: nodes' clocks may be behind the one that signed.
	certificateBackdateDuration = time.Hour
)

// NewCertificateKey draws the key of a node's certificate.
func NewCertificateKey() (*ecdsa.PrivateKey, error) {
	return ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
}

// IssueCertificate signs a certificate (DER) for a node. Its name is the node's id,
// so that peers know whom they talk to; hosts are addresses and names under which
// its API is reached. It is good from since until its end, or the CA's.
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

// hostsOf are the hosts that a certificate is for besides its node's id.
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

// SealAuthority makes what the machine keeps of a CA: the key only sealed under
// a version of the key-encryption key.
func SealCA(keks keys.KEKStore, version uint16, ca *x509.Certificate, key *ecdsa.PrivateKey) (nodes.CA, error) {
	if !key.PublicKey.Equal(ca.PublicKey) {
		return nodes.CA{}, errors.New("sealing the CA's key: it is not the key of that certificate")
	}
	if !ca.IsCA {
		return nodes.CA{}, errors.New("sealing the CA's key: the certificate is not a CA's")
	}
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nodes.CA{}, fmt.Errorf("sealing the CA's key: %w", err)
	}
	sealed, err := keks.SealWithVersion(rand.Reader, version, keyring.CABinding(), keyDER)
	clear(keyDER)
	if err != nil {
		return nodes.CA{}, fmt.Errorf("sealing the CA's key: %w", err)
	}
	return nodes.CA{Certificate: ca.Raw, SealedKey: sealed}, nil
}

// errNoAuthority is a cluster that cannot issue certificates.
var errNoCA = errors.New("the cluster has no CA to issue certificates with: set one with authd node authority")

// openAuthority opens the CA that the machine knows.
func unsealCA(keks keys.KEKStore, a nodes.CA) (*x509.Certificate, *ecdsa.PrivateKey, error) {
	if len(a.Certificate) == 0 {
		return nil, nil, errNoCA
	}
	ca, err := x509.ParseCertificate(a.Certificate)
	if err != nil {
		return nil, nil, fmt.Errorf("reading the CA's certificate: %w", err)
	}
	keyDER, err := keks.Open(keyring.CABinding(), a.SealedKey)
	if err != nil {
		return nil, nil, fmt.Errorf("opening the CA's key: %w", err)
	}
	defer clear(keyDER)
	parsed, err := x509.ParsePKCS8PrivateKey(keyDER)
	if err != nil {
		return nil, nil, fmt.Errorf("opening the CA's key: %w", err)
	}
	key, ok := parsed.(*ecdsa.PrivateKey)
	if !ok || !key.PublicKey.Equal(ca.PublicKey) {
		return nil, nil, errors.New("opening the CA's key: it is not the key of its certificate")
	}
	return ca, key, nil
}
