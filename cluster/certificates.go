package cluster

import (
	"bytes"
	"cmp"
	"crypto/ecdsa"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"authd/cluster/disk"
	"authd/cluster/state"
	"authd/cluster/state/nodes"
	"authd/keys"
)

// CAFileName is the name of the file in which a node keeps a copy of the sealed CA, in its data
// directory. A node whose state lacks the current one needs it to catch up.
const CAFileName = "authority.pem"

// kekPollInterval is how often a node without a certificate checks whether its KEK has arrived.
const kekPollInterval = time.Second

// Certificates issues and renews this node's certificate. It is safe for concurrent use.
//
// The certificate's key exists only in memory, and the CA's key is sealed under the KEK, so a disk
// without the KEK holds no credential. Until a node can unseal the CA, it trusts no peer, and
// presents a self-signed placeholder.
type Certificates struct {
	config *Config
	state  func() state.State
	now    func() time.Time // cluster time

	current atomic.Pointer[credentials]
}

// credentials is the result of the last [Certificates.refresh].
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

// tlsConfig returns the configuration for both ends of a peer connection. The transport replaces
// its empty pool with the result of roots.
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

// savedKEKVersion returns the KEK version that this node needs to connect after a restart, or 0 if
// that is unknown.
func (c *Certificates) savedKEKVersion() uint16 {
	return keys.SealingKEKVersion(c.current.Load().savedKey)
}

// open issues the first certificate, or a placeholder.
func (c *Certificates) open() error {
	now := c.now()
	placeholder, err := issueCertificate(nil, nil, c.config.ID, c.config.Hosts, now.Add(-certificateLifetime), now.Add(certificateLifetime))
	if err != nil {
		return err
	}
	c.current.Store(&credentials{keyPair: placeholder})
	c.refresh()
	return nil
}

// refresh issues a certificate if one is due, and updates the copy of the sealed CA. Calls must not
// overlap.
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
	pair, err := issueCertificate(ca, key, c.config.ID, c.config.Hosts, from.Add(-certificateLifetime), to.Add(certificateLifetime))
	if err != nil {
		return err
	}
	creds.keyPair, creds.ca = pair, ca
	c.config.Logger.Info("certificate issued", "until", pair.Leaf.NotAfter)
	return nil
}

// unseal returns the cluster's CA and its key. The state of a node that is new or far behind has no
// CA, or one under a retired KEK version, so unseal also tries the files.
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

// saveCA copies the state's CA to [CAFileName] if it has changed and this node can unseal it.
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
		err := disk.ReplaceFile(path, func(w io.Writer) error {
			_, err := w.Write(text)
			return err
		})
		if err != nil {
			return fmt.Errorf("saving the cluster's CA: %w", err)
		}
	}
	creds.savedKey = ca.SealedKey
	return nil
}

// possibleTimes returns the earlier and the later of cluster time and the wall clock, limited to
// the validity of ca. Either may be the true time, so a certificate must be valid at both.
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

// checkIssued returns an error if this node has only a placeholder.
func (c *Certificates) checkIssued() error {
	if creds := c.current.Load(); creds.ca == nil {
		return fmt.Errorf("this node has no certificate, so it receives no updates and does not vote: %w. If it has the other nodes' KEK, copy %s from the data directory of one of them to %s", creds.err, CAFileName, c.config.CAFile)
	}
	return nil
}

// checkRenewal returns an error if this node's certificate cannot be renewed.
func (c *Certificates) checkRenewal() error {
	switch creds := c.current.Load(); {
	case creds.ca == nil:
		return nil // see checkIssued
	case creds.err != nil:
		return fmt.Errorf("%w; this node's certificate is valid until %s", creds.err, c.Expiry().UTC().Format(time.DateOnly))
	}
	return nil
}

// runCertificateRenewal refreshes this node's certificate periodically, and when the CA is
// resealed.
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
