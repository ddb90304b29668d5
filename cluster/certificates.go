package cluster

import (
	"bytes"
	"cmp"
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
	"path/filepath"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"authd/cluster/keyring"
	"authd/internal/atomicfile"
	"authd/internal/textfile"
	"authd/keys"
	"authd/state"
	"authd/state/nodes"
)

// CAFileName is the name of the file, in a node's data directory, that holds a copy of the
// cluster's CA, with its private key encrypted. A node needs the CA to issue its own certificate,
// and that certificate to connect to its peers. With this file, it can connect and catch up even if
// the CA in its replicated state is missing or cannot be decrypted.
const CAFileName = "authority.pem"

// kekPollInterval is how often a node without a certificate checks whether the key-encryption key
// (KEK) has become available. The node needs the KEK to decrypt the CA's key, with which it issues
// its certificate.
const kekPollInterval = time.Second

// Certificates issues and renews this node's certificate. It is safe for concurrent use.
//
// The certificate's key exists only in memory, and the CA's key is sealed (encrypted) with the
// key-encryption key (KEK), so a disk without the KEK holds no credential. Until a node can unseal
// the CA, it trusts no peer, and presents a self-signed placeholder.
type Certificates struct {
	config *Config
	state  func() state.State
	now    func() time.Time // cluster time

	current atomic.Pointer[credentials]
}

// credentials holds this node's current certificate and what it knows of the cluster's CA, as the
// last call of [Certificates.refresh] has left them.
type credentials struct {
	keyPair  *tls.Certificate
	ca       *x509.Certificate // nil if keyPair is a placeholder
	savedKey []byte            // the sealed key in [CAFileName], or nil if unknown
	err      error
}

// Current returns the certificate and key in use. The caller must not modify them.
func (c *Certificates) Current() *tls.Certificate { return c.current.Load().keyPair }

// Expiry returns when this node's certificate expires.
func (c *Certificates) Expiry() time.Time { return c.Current().Leaf.NotAfter }

func (c *Certificates) roots() *x509.CertPool {
	roots := x509.NewCertPool()
	if ca := c.current.Load().ca; ca != nil {
		roots.AddCert(ca)
	}
	return roots
}

// tlsConfig returns the configuration for both ends of a peer connection. Its pool of trusted CAs
// is empty, because the peer transport fills in the current CA for each connection.
func (c *Certificates) tlsConfig() *tls.Config {
	return &tls.Config{
		GetCertificate:       func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return c.Current(), nil },
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return c.Current(), nil },
		RootCAs:              x509.NewCertPool(),
		Time:                 c.config.Now,
	}
}

// caCertificate returns the cluster's CA certificate in DER. A joining node recognizes it by its
// fingerprint.
func (c *Certificates) caCertificate() ([]byte, error) {
	if ca := c.state().Nodes().CA().Certificate; len(ca) > 0 {
		return ca, c.checkIssued()
	}
	return nil, errors.New("this node has no CA, because it has not received the cluster's data yet")
}

// savedKEKVersion returns the version of the key-encryption key that encrypts the CA's key in the
// file [CAFileName], or 0 if that is unknown. After a restart, this node needs that version to
// issue its certificate and connect to its peers.
func (c *Certificates) savedKEKVersion() uint16 {
	return keys.SealingKEKVersion(c.current.Load().savedKey)
}

// open issues this node's first certificate. If the node cannot decrypt the CA's key yet, it makes
// a self-signed placeholder instead.
func (c *Certificates) open() error {
	now := c.now()
	placeholder, err := issueCertificate(nil, nil, c.config.ID, c.config.Hosts, now.Add(-certificateLifetime),
		now.Add(certificateLifetime))
	if err != nil {
		return err
	}
	c.current.Store(&credentials{keyPair: placeholder})
	c.refresh()
	return nil
}

// refresh issues a certificate if one is due, and updates the copy of the CA in the data directory.
// Calls must not overlap.
func (c *Certificates) refresh() {
	old := c.current.Load()
	next := *old
	next.err = c.renewIfDue(&next)
	if next.err == nil {
		next.err = c.saveCA(&next)
	}
	c.current.Store(&next)
	if next.err != nil && (old.err == nil || old.err.Error() != next.err.Error()) {
		c.config.Logger.Error("updating this node's certificate", "error", next.err)
	}
}

func (c *Certificates) renewIfDue(creds *credentials) error {
	if creds.ca != nil && !c.needsRenewal(creds.keyPair.Leaf, creds.ca) {
		return nil
	}
	ca, key, err := c.unseal()
	if err != nil {
		return err
	}
	from, to := c.possibleTimes(ca)
	pair, err := issueCertificate(ca, key, c.config.ID, c.config.Hosts, from.Add(-certificateLifetime),
		to.Add(certificateLifetime))
	if err != nil {
		return err
	}
	creds.keyPair, creds.ca = pair, ca
	c.config.Logger.Info("certificate issued", "until", pair.Leaf.NotAfter)
	return nil
}

// unseal returns the cluster's CA certificate and its decrypted private key. It first tries the CA
// in the replicated state. But on a node that is new or far behind, the state has no CA, or has one
// that is encrypted with a retired version of the key-encryption key. So unseal also tries the copy
// in the data directory, and then the configured CA file.
func (c *Certificates) unseal() (*x509.Certificate, *ecdsa.PrivateKey, error) {
	c.config.KEKs.Versions() // reloads a KEK file that was corrected
	stored := c.state().Nodes().CA()
	saved, _ := ReadCA(filepath.Join(c.config.DataDir, CAFileName)) // a new node has none
	configured, readErr := ReadCA(c.config.CAFile)
	var firstErr error
	for _, sealed := range []nodes.CA{stored, saved, configured} {
		isReplaced := len(stored.Certificate) > 0 && !bytes.Equal(sealed.Certificate, stored.Certificate)
		if len(sealed.Certificate) == 0 || isReplaced {
			continue
		}
		ca, key, err := unsealCA(c.config.KEKs, sealed)
		if err == nil {
			return ca, key, nil
		}
		firstErr = cmp.Or(firstErr, err)
	}
	return nil, nil, cmp.Or(firstErr, readErr)
}

// saveCA copies the state's CA to [CAFileName] if it has changed and this node can decrypt its
// private key.
func (c *Certificates) saveCA(creds *credentials) error {
	ca := c.state().Nodes().CA()
	if bytes.Equal(ca.SealedKey, creds.savedKey) {
		return nil
	}
	if _, _, err := unsealCA(c.config.KEKs, ca); err != nil {
		return nil //nolint:nilerr // the keyring reports a wrong KEK
	}
	path := filepath.Join(c.config.DataDir, CAFileName)
	text := EncodeCA(ca)
	if old, err := os.ReadFile(path); err != nil || !bytes.Equal(old, text) {
		if err := atomicfile.WriteBytes(path, text); err != nil {
			return fmt.Errorf("saving the cluster's CA: %w", err)
		}
	}
	creds.savedKey = ca.SealedKey
	return nil
}

// possibleTimes returns the period for which a new certificate must be valid at least. Cluster time
// and the wall clock may differ, and either may be right, so from is the earlier of the two, and to
// is the later. If the wall clock is outside the validity of ca, both results are cluster time.
func (c *Certificates) possibleTimes(ca *x509.Certificate) (from, to time.Time) {
	now, wall := c.now().Round(0), c.config.Now().Round(0)
	switch {
	case wall.Before(ca.NotBefore) || wall.After(ca.NotAfter):
		return now, now
	case wall.Before(now):
		return wall, now
	}
	return now, wall
}

// needsRenewal reports whether leaf, this node's certificate, must be replaced with one from ca.
func (c *Certificates) needsRenewal(leaf, ca *x509.Certificate) bool {
	from, to := c.possibleTimes(ca)
	remaining := leaf.NotAfter.Sub(to)
	issuedWithWrongClock := from.Before(leaf.NotBefore) || remaining > certificateLifetime+maxUnconfirmedDowntime
	return remaining <= certificateLifetime/3 || issuedWithWrongClock
}

// checkIssued returns an error if this node has no certificate from the cluster's CA, but only a
// self-signed placeholder.
func (c *Certificates) checkIssued() error {
	if creds := c.current.Load(); creds.ca == nil {
		return fmt.Errorf("this node has no certificate, so it receives no updates and does not vote: %w. "+
			"If it has the other nodes' KEK, copy %s from the data directory of one of them to %s",
			creds.err, CAFileName, c.config.CAFile)
	}
	return nil
}

// checkRenewal returns an error if this node's certificate cannot be renewed.
func (c *Certificates) checkRenewal() error {
	switch creds := c.current.Load(); {
	case creds.ca == nil:
		return nil // see checkIssued
	case creds.err != nil:
		return fmt.Errorf("%w; this node's certificate is valid until %s",
			creds.err, c.Expiry().UTC().Format(time.DateOnly))
	}
	return nil
}

// runCertificateRenewal refreshes this node's certificate periodically, and when the CA's key is
// encrypted anew after a rotation of the key-encryption key.
func (n *Node) runCertificateRenewal() {
	timer := time.NewTimer(0)
	defer timer.Stop()
	var sealedKey []byte // at the last refresh
	for {
		changed := n.fsm.nextChange()
		if bytes.Equal(sealedKey, n.State().Nodes().CA().SealedKey) {
			select {
			case <-changed:
				continue
			case <-timer.C:
			case <-n.ctx.Done():
				return
			}
		}
		sealedKey = n.State().Nodes().CA().SealedKey
		n.Certificates.refresh()
		if n.Certificates.checkIssued() != nil {
			timer.Reset(kekPollInterval)
		} else {
			timer.Reset(n.tuning.certificateCheckInterval)
		}
	}
}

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
func issueCertificate(
	ca *x509.Certificate, caKey *ecdsa.PrivateKey, id string, hosts []string, notBefore, notAfter time.Time,
) (*tls.Certificate, error) {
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

// isPlaceholder reports whether c looks like the self-signed certificate that node id presents
// while it cannot decrypt the CA's key. Anyone can create such a certificate.
func isPlaceholder(c *x509.Certificate, id string) bool {
	return c.Subject.CommonName == id && c.Issuer.CommonName == id
}

// NewCA generates a CA for a cluster, and encrypts its private key with the newest key-encryption
// key in keks.
func NewCA(keks keys.KEKStore, clusterID string) (nodes.CA, error) {
	return newCA(keks, pkix.Name{CommonName: "authd cluster " + clusterID})
}

// newCAAfterCompromise is like [NewCA], for use after a theft of the key-encryption key (KEK). It
// writes the newest KEK version into the certificate's subject, to say that all older versions were
// stolen. A restore then rejects backups that the thief could have forged. The certificate is the
// place for that number because it is in both the state and the recovery file, and neither a
// restore nor a KEK rotation changes it.
func newCAAfterCompromise(keks keys.KEKStore, clusterID string) (nodes.CA, error) {
	version := strconv.Itoa(int(slices.Max(keks.Versions())))
	return newCA(keks, pkix.Name{CommonName: "authd cluster " + clusterID, SerialNumber: version})
}

// oldestTrustedKEKVersion returns the oldest version of the key-encryption key that is not known to
// be stolen, which [newCAAfterCompromise] has recorded in ca. It returns 0 if ca records no theft.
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
		return nil, nil, fmt.Errorf("%w: cannot decrypt the CA's key with version %d",
			keyring.ErrWrongKEK, keys.SealingKEKVersion(a.SealedKey))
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

// sealedKeyPEMType is the PEM block type of the CA's private key, encrypted with the key-encryption
// key.
const sealedKeyPEMType = "AUTHD SEALED KEY"

// EncodeCA returns the certificate and the encrypted private key of ca in PEM.
func EncodeCA(ca nodes.CA) []byte {
	return slices.Concat(
		pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: ca.Certificate}),
		pem.EncodeToMemory(&pem.Block{Type: sealedKeyPEMType, Bytes: ca.SealedKey}),
	)
}

// ReadCA reads a file that contains the output of [EncodeCA].
func ReadCA(path string) (ca nodes.CA, err error) {
	text, err := textfile.ReadTrimmed(path)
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
