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

// An Identity holds a node's certificate and the CAs that it trusts. The node reloads them while it
// runs, so renewing the certificate or replacing a CA needs no restart. An Identity is safe for
// concurrent use.
type Identity struct {
	config  IdentityConfig
	current atomic.Pointer[credentials]
	loadErr atomic.Pointer[error] // why the last reload failed, or nil
}

// IdentityConfig configures an [Identity]. All fields are required.
type IdentityConfig struct {
	ID                        string
	CAFile, CertFile, KeyFile string // PEM files provided by the operator
	// RenewedCertFile is where the node stores the key and the certificate that it renewed itself.
	// The newer of that certificate and the one in CertFile is used.
	RenewedCertFile string
	// Now is the clock for verifying peers' certificates.
	Now func() time.Time
}

// credentials holds the parsed contents of the identity files.
type credentials struct {
	keyPair      *tls.Certificate
	isRenewed    bool // keyPair is from RenewedCertFile
	roots        *x509.CertPool
	fileContents []byte // all files concatenated, to detect changes
}

// OpenIdentity loads an identity from the files named in config.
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

// NewPlaceholderIdentity returns an identity for a node that has data but cannot currently read its
// certificate files. It uses a self-signed certificate, which other nodes reject, until a reload
// succeeds.
func NewPlaceholderIdentity(config IdentityConfig) (*Identity, error) {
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
	i.current.Store(&credentials{roots: x509.NewCertPool(), keyPair: &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key, Leaf: selfSigned}})
	_, _ = i.reload() // loadErr records a failure, and the files are reloaded later
	return i, nil
}

// Certificate returns the certificate and key in use. The caller must not modify them.
func (i *Identity) Certificate() *tls.Certificate { return i.current.Load().keyPair }

// Roots returns the CAs that are currently trusted.
func (i *Identity) Roots() *x509.CertPool { return i.current.Load().roots }

// TLSConfig returns a mutual TLS configuration for both ends of a peer connection.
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

// reload reads the files again and reports whether they changed. If they are invalid, it returns an
// error and keeps the current credentials.
func (i *Identity) reload() (changed bool, err error) {
	if changed, err = i.loadFiles(); err != nil {
		i.loadErr.Store(new(err))
		return false, err
	}
	i.loadErr.Store(nil)
	return changed, nil
}

func (i *Identity) loadFiles() (bool, error) {
	ca, err := os.ReadFile(i.config.CAFile)
	if err != nil {
		return false, fmt.Errorf("reading peer.ca_file: %w", err)
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(ca) {
		return false, fmt.Errorf("reading peer.ca_file: %s contains no certificate", i.config.CAFile)
	}
	cert, err := os.ReadFile(i.config.CertFile)
	if err != nil {
		return false, fmt.Errorf("reading peer.cert_file: %w", err)
	}
	key, err := os.ReadFile(i.config.KeyFile)
	if err != nil {
		return false, fmt.Errorf("reading peer.key_file: %w", err)
	}
	renewed, err := os.ReadFile(i.config.RenewedCertFile)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return false, fmt.Errorf("reading renewed certificate: %w", err)
	}
	creds := &credentials{roots: roots, fileContents: bytes.Join([][]byte{ca, cert, key, renewed}, []byte{0})}
	if old := i.current.Load(); old != nil && bytes.Equal(old.fileContents, creds.fileContents) {
		return false, nil
	}
	pair, err := tls.X509KeyPair(cert, key)
	if err != nil {
		return false, fmt.Errorf("reading peer.cert_file and peer.key_file: %w", err)
	}
	creds.keyPair = &pair
	if name := peer.NodeIDFromCert(pair.Leaf); name != i.config.ID {
		return false, fmt.Errorf("reading peer.cert_file: %s is the certificate of node %q, but this is node %q", i.config.CertFile, name, i.config.ID)
	}
	// Ignore a renewed certificate if the operator has provided a newer one that is valid, if its CA
	// is no longer trusted, or if it belongs to another node that ran on this host.
	now := i.config.Now()
	isProvidedValid := !now.Before(pair.Leaf.NotBefore) && now.Before(renewalTime(pair.Leaf))
	if renewedPair, err := tls.X509KeyPair(renewed, renewed); err == nil && peer.NodeIDFromCert(renewedPair.Leaf) == i.config.ID &&
		(!isProvidedValid || !renewedPair.Leaf.NotBefore.Before(pair.Leaf.NotBefore)) && isSignedByRoots(renewedPair.Leaf, roots) {
		creds.keyPair, creds.isRenewed = &renewedPair, true
	}
	i.current.Store(creds)
	return true, nil
}

// isSignedByRoots reports whether one of roots signed leaf, even if leaf has expired.
func isSignedByRoots(leaf *x509.Certificate, roots *x509.CertPool) bool {
	_, err := leaf.Verify(x509.VerifyOptions{Roots: roots, CurrentTime: leaf.NotAfter.Add(-time.Second), KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageAny}})
	return err == nil
}

// installRenewed writes a renewed certificate and its key to disk and starts using them.
func (i *Identity) installRenewed(chain [][]byte, key crypto.Signer) error {
	leaf, err := x509.ParseCertificate(chain[0])
	if err != nil {
		return err
	}
	if !isSignedByRoots(leaf, i.Roots()) {
		return errors.New("the new certificate's CA is not in peer.ca_file; first add it to that file on every node")
	}
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return err
	}
	err = disk.ReplaceFile(i.config.RenewedCertFile, func(w io.Writer) error {
		// The file gets mode 0600 from os.CreateTemp.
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
