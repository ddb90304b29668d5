package cluster

import (
	"bytes"
	"crypto"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"math/big"
	"os"
	"sync/atomic"
	"time"

	"authd/cluster/disk"
	"authd/cluster/peer"
)

// Identity is what a node shows its peers and whom it trusts. It is read again
// while the node runs: a certificate is renewed, a CA is replaced, and no restart
// is needed. Safe for concurrent use.
type Identity struct {
	config  IdentityConfig
	current atomic.Pointer[credentials]
	// fault is why the files cannot be used as they are now; nil: they can.
	loadProblem atomic.Pointer[string]
}

// IdentityConfig are the files. All are required.
type IdentityConfig struct {
	ID                        string
	CAFile, CertFile, KeyFile string // the operator's, in PEM
	// Renewed is where this node keeps the key and the certificate that it renewed
	// itself; the later of it and CertFile is used.
	RenewedFile string
	// Now is the clock by which peers' certificates are judged.
	Now func() time.Time
}

// held is one reading of the files.
type credentials struct {
	pair         *tls.Certificate
	roots        *x509.CertPool
	fileContents []byte // of all files
}

// OpenIdentity reads the files.
func OpenIdentity(config IdentityConfig) (*Identity, error) {
	if config.Now == nil {
		return nil, errors.New("reading this node's certificate: Now is not set")
	}
	i := &Identity{config: config}
	if _, err := i.reload(); err != nil {
		return nil, err
	}
	return i, nil
}

// LateIdentity is for a node that has data, and whose files cannot be read now. Other nodes refuse it until they can.
func NewFallbackIdentity(config IdentityConfig) (*Identity, error) {
	key, err := NewCertificateKey()
	if err != nil {
		return nil, err
	}
	selfSigned := &x509.Certificate{SerialNumber: big.NewInt(1), DNSNames: []string{config.ID}, NotBefore: config.Now(), NotAfter: config.Now().Add(CertificateLifetime)}
	der, err := x509.CreateCertificate(rand.Reader, selfSigned, selfSigned, key.Public(), key)
	if err != nil {
		return nil, err
	}
	if selfSigned, err = x509.ParseCertificate(der); err != nil {
		return nil, err
	}
	i := &Identity{config: config}
	i.current.Store(&credentials{roots: x509.NewCertPool(), pair: &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key, Leaf: selfSigned}})
	if _, err := i.reload(); err != nil {
		return i, nil //nolint:nilerr // fault has it, and the files are read again
	}
	return i, nil
}

// Certificate is the pair in use. READ-ONLY.
func (i *Identity) Certificate() *tls.Certificate { return i.current.Load().pair }

// Roots are the CAs trusted now.
func (i *Identity) Roots() *x509.CertPool { return i.current.Load().roots }

// TLS is the configuration of both ends of the node link.
func (i *Identity) TLSConfig() *tls.Config {
	roots := i.Roots()
	return &tls.Config{
		MinVersion:           tls.VersionTLS13,
		GetCertificate:       func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return i.Certificate(), nil },
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return i.Certificate(), nil },
		RootCAs:              roots, ClientCAs: roots,
		ClientAuth: tls.RequireAndVerifyClientCert,
		Time:       i.config.Now,
	}
}

// reload reads the files again and says whether anything changed. What cannot be
// used is an error, and changes nothing.
func (i *Identity) reload() (changed bool, err error) {
	if changed, err = i.loadFiles(); err != nil {
		text := err.Error()
		i.loadProblem.Store(&text)
		return false, err
	}
	i.loadProblem.Store(nil)
	return changed, nil
}

func (i *Identity) loadFiles() (bool, error) {
	ca, err := os.ReadFile(i.config.CAFile)
	if err != nil {
		return false, fmt.Errorf("reading link.ca_file: %w", err)
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(ca) {
		return false, fmt.Errorf("reading link.ca_file: %s holds no certificate", i.config.CAFile)
	}
	cert, err := os.ReadFile(i.config.CertFile)
	if err != nil {
		return false, fmt.Errorf("reading link.cert_file: %w", err)
	}
	key, err := os.ReadFile(i.config.KeyFile)
	if err != nil {
		return false, fmt.Errorf("reading link.key_file: %w", err)
	}
	renewed, err := os.ReadFile(i.config.RenewedFile)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return false, fmt.Errorf("reading renewed certificate: %w", err)
	}
	creds := &credentials{roots: roots, fileContents: bytes.Join([][]byte{ca, cert, key, renewed}, []byte{0})}
	if old := i.current.Load(); old != nil && bytes.Equal(old.fileContents, creds.fileContents) {
		return false, nil
	}
	pair, err := tls.X509KeyPair(cert, key)
	if err != nil {
		return false, fmt.Errorf("reading link.cert_file and link.key_file: %w", err)
	}
	creds.pair = &pair
	if name := peer.NodeName(pair.Leaf); name != i.config.ID {
		return false, fmt.Errorf("reading link.cert_file: %s is the certificate of node %q, this is node %q", i.config.CertFile, name, i.config.ID)
	}
	// One that was renewed for a CA that is not trusted any more, or for another node
	// of this machine, is not used.
	if renewedPair, err := tls.X509KeyPair(renewed, renewed); err == nil && peer.NodeName(renewedPair.Leaf) == i.config.ID &&
		!renewedPair.Leaf.NotBefore.Before(pair.Leaf.NotBefore) && isSignedByRoots(renewedPair.Leaf, roots) {
		creds.pair = &renewedPair
	}
	i.current.Store(creds)
	return true, nil
}

// trusted says whether one of the CAs signed a certificate, expired or not.
func isSignedByRoots(leaf *x509.Certificate, roots *x509.CertPool) bool {
	_, err := leaf.Verify(x509.VerifyOptions{Roots: roots, CurrentTime: leaf.NotBefore.Add(time.Second), KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageAny}})
	return err == nil
}

// install keeps a renewed certificate on disk and uses it from now on.
func (i *Identity) installRenewed(chain [][]byte, key crypto.Signer) error {
	leaf, err := x509.ParseCertificate(chain[0])
	if err != nil {
		return err
	}
	if !isSignedByRoots(leaf, i.Roots()) {
		return errors.New("the new certificate is of a CA that link.ca_file does not hold: add that one to the file on every node first")
	}
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return err
	}
	err = disk.ReplaceFile(i.config.RenewedFile, func(w io.Writer) error { // with mode 0600, as os.CreateTemp makes it
		err := pem.Encode(w, &pem.Block{Type: "PRIVATE KEY", Bytes: keyDER})
		for _, der := range chain {
			err = errors.Join(err, pem.Encode(w, &pem.Block{Type: "CERTIFICATE", Bytes: der}))
		}
		return err
	})
	if err != nil {
		return err
	}
	_, err = i.reload()
	return err
}
