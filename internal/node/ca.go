package node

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
	"os"
	"path/filepath"
	"time"

	"authd/cluster"
	"authd/cluster/state/nodes"
	"authd/keys"
)

// Authority is a cluster's own CA: whoever holds its key decides who is a member.
type CA struct {
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
	pem  []byte
}

// authorityLife: a CA outlives the cluster. Nodes renew their own certificates,
// which last for cluster.CertificateLife.
const (
	caLifetime   = 20 * 365 * 24 * time.Hour
	maxClockSkew = time.Hour // nodes' clocks may be behind the one that signed
)

// OpenAuthority reads DIR/ca.pem and DIR/ca.key, or makes them.
func OpenCA(dir, clusterName string) (*CA, error) {
	certPath, keyPath := filepath.Join(dir, "ca.pem"), filepath.Join(dir, "ca.key")
	pair, err := tls.LoadX509KeyPair(certPath, keyPath)
	if errors.Is(err, os.ErrNotExist) {
		if err := createCA(certPath, keyPath, clusterName); err != nil {
			return nil, fmt.Errorf("making a CA: %w", err)
		}
		pair, err = tls.LoadX509KeyPair(certPath, keyPath)
	}
	if err != nil {
		return nil, fmt.Errorf("opening the CA: %w", err)
	}
	key, ok := pair.PrivateKey.(*ecdsa.PrivateKey)
	if !ok || !pair.Leaf.IsCA {
		return nil, fmt.Errorf("opening the CA: %s is not an authd CA", certPath)
	}
	text, err := os.ReadFile(certPath)
	if err != nil {
		return nil, fmt.Errorf("opening the CA: %w", err)
	}
	return &CA{cert: pair.Leaf, key: key, pem: text}, nil
}

func createCA(certPath, keyPath, name string) error {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return err
	}
	now := time.Now()
	template := &x509.Certificate{ // x509 chooses a random serial number
		Subject:               pkix.Name{CommonName: name},
		NotBefore:             now.Add(-maxClockSkew),
		NotAfter:              now.Add(caLifetime),
		IsCA:                  true,
		BasicConstraintsValid: true,
		MaxPathLenZero:        true,
		KeyUsage:              x509.KeyUsageCertSign,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return err
	}
	return writeKeyPair(certPath, keyPath, der, key)
}

// Issue writes a node's certificate and key unless both are there. Its name is
// the node's id, so that peers know whom they talk to; hosts are the addresses
// under which its API is reached.
func (ca *CA) IssueNodeCertificate(certPath, keyPath, id string, hosts []string) error {
	if _, err := tls.LoadX509KeyPair(certPath, keyPath); err == nil {
		return nil
	} else if !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("certificate of %s: %w", id, err)
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return fmt.Errorf("certificate of %s: %w", id, err)
	}
	der, err := cluster.IssueCertificate(ca.cert, ca.key, key.Public(), id, hosts, time.Now(), time.Now().Add(cluster.CertificateLifetime))
	if err != nil {
		return err // it says whose
	}
	if err := writeKeyPair(certPath, keyPath, der, key); err != nil {
		return fmt.Errorf("certificate of %s: %w", id, err)
	}
	return nil
}

// writePair writes the key before the certificate: a pair whose certificate is
// there is whole.
func writeKeyPair(certPath, keyPath string, der []byte, key *ecdsa.PrivateKey) error {
	private, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return err
	}
	// A key without a certificate is what an interrupted run left: of no use.
	if _, err := os.Stat(certPath); errors.Is(err, os.ErrNotExist) {
		if err := os.Remove(keyPath); err != nil && !errors.Is(err, os.ErrNotExist) {
			return err
		}
	}
	if err := CreateSecretFile(keyPath, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private})); err != nil {
		return err
	}
	return createFile(certPath, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), 0o644)
}

// sealedBlock is the CA's key as nodes get it: sealed under the key-encryption key.
const sealedKeyPEMType = "AUTHD SEALED KEY"

// Seal writes the CA for the nodes that found the cluster, unless it is there: they
// put it into the cluster's state, so that any node can issue certificates.
func (ca *CA) WriteSealed(path string, keks keys.KEKStore) error {
	if _, err := os.Stat(path); err == nil {
		return nil
	}
	versions := keks.Versions()
	sealed, err := cluster.SealCA(keks, versions[len(versions)-1], ca.cert, ca.key)
	if err != nil {
		return err
	}
	text := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: sealed.Certificate})
	text = append(text, pem.EncodeToMemory(&pem.Block{Type: sealedKeyPEMType, Bytes: sealed.SealedKey})...)
	return CreateSecretFile(path, text)
}

// readAuthority reads what seal wrote.
func readSealedCA(path string) (sealed nodes.CA, err error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return sealed, fmt.Errorf("reading bootstrap.authority_file: %w", err)
	}
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		switch block.Type {
		case "CERTIFICATE":
			sealed.Certificate = block.Bytes
		case sealedKeyPEMType:
			sealed.SealedKey = block.Bytes
		}
	}
	if len(sealed.Certificate) == 0 || len(sealed.SealedKey) == 0 {
		return sealed, fmt.Errorf("reading bootstrap.authority_file: %s holds no certificate with its sealed key: take it from the directory of authd start --files", path)
	}
	return sealed, nil
}
