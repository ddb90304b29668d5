package cluster

import (
	"context"
	"crypto"
	"crypto/ecdsa"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"authd/cluster/keyring"
	"authd/cluster/state/nodes"
	"authd/keys"
)

// Certificates issues node certificates and renews this node's own. It is safe for concurrent use.
type Certificates struct {
	nodeID               string
	identity             *Identity // nil if this node does not renew its certificate
	keks                 keys.KEKStore
	keyring              *keyring.Keyring
	replica              stateAccess
	renewalCheckInterval time.Duration
	nodeCtx              context.Context  // canceled when the node closes
	now, wallClock       func() time.Time // cluster time, and the machine's own clock
	logger               *slog.Logger
}

// caCertificate returns the cluster's CA certificate in DER. A joining node recognizes it by its
// fingerprint.
func (c *Certificates) caCertificate() ([]byte, error) {
	if ca := c.replica.State().Nodes().CA().Certificate; len(ca) > 0 {
		return ca, nil
	}
	return nil, errNoCA
}

// issueChain signs a node certificate with the cluster's CA. It returns the chain that the node
// presents to peers: the new certificate, and the CA's, which a joining node pins.
func (c *Certificates) issueChain(pub crypto.PublicKey, id string, hosts []string) ([][]byte, error) {
	ca, key, err := unsealCA(c.keks, c.replica.State().Nodes().CA())
	if err != nil {
		return nil, err
	}
	from, to := c.possibleTimes(ca)
	der, err := IssueCertificate(ca, key, pub, id, hosts, from, to.Add(CertificateLifetime))
	if err != nil {
		return nil, err
	}
	return [][]byte{der, ca.Raw}, nil
}

// possibleTimes returns the earlier and the later of cluster time and the wall clock, limited to
// the validity of ca. Either may be the true time, so a certificate must be valid at both.
func (c *Certificates) possibleTimes(ca *x509.Certificate) (from, to time.Time) {
	now, wall := c.now().Round(0), c.wallClock().Round(0)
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
	issuedWithWrongClock := c.identity.current.Load().isRenewed && leaf.NotAfter.Sub(to) > CertificateLifetime+maxUnconfirmedDowntime
	return leaf.CheckSignatureFrom(ca) != nil || from.Before(leaf.NotBefore) || !to.Before(renewalTime(leaf)) || issuedWithWrongClock
}

// SetCA replaces the CA that issues node certificates. The certificate and the key are in PEM
// format. Nodes that do not trust the new CA keep their current certificates.
func (c *Certificates) SetCA(ctx context.Context, actor Actor, certPEM, keyPEM []byte) error {
	pair, err := tls.X509KeyPair(certPEM, keyPEM)
	if err != nil {
		return fmt.Errorf("setting the CA: %w", err)
	}
	private, ok := pair.PrivateKey.(*ecdsa.PrivateKey)
	if !ok {
		return errors.New("setting the CA: its key is not an ECDSA key")
	}
	if c.identity != nil && !isSignedByRoots(pair.Leaf, c.identity.Roots()) {
		return errors.New("setting the CA: this node does not trust it; first add its certificate to peer.ca_file on every node")
	}
	version, err := c.keyring.SealingKEKVersion()
	if err != nil {
		return fmt.Errorf("setting the CA: %w", err)
	}
	a, err := SealCA(c.keks, version, pair.Leaf, private)
	if err != nil {
		return fmt.Errorf("setting the CA: %w", err)
	}
	results, _, err := c.replica.Propose(ctx, actor, nodes.SetCA{CA: a})
	if err == nil && results[0].Rejection != nil {
		err = results[0].Rejection
	}
	return err
}

// Expiry returns when this node's certificate expires. It returns the zero time if the node has no
// [Identity].
func (c *Certificates) Expiry() time.Time {
	if c.identity == nil {
		return time.Time{}
	}
	return c.identity.Certificate().Leaf.NotAfter
}

// certificateWarningPeriod is the remaining validity at which an unrenewed certificate becomes an
// issue. That is three weeks after its renewal was due.
const certificateWarningPeriod = CertificateLifetime / 10

// checkValidity returns an error if this node's certificate cannot be loaded, or if it or the CA
// has expired or will soon.
func (c *Certificates) checkValidity() error {
	expiry := c.Expiry()
	if expiry.IsZero() {
		return nil
	}
	if loadErr := c.identity.loadErr.Load(); loadErr != nil {
		return fmt.Errorf("%w; without these files, the other nodes will reject this node after its next restart. The node retries reading them every minute", *loadErr)
	}
	switch remaining := expiry.Sub(c.now()); {
	case remaining <= 0:
		return fmt.Errorf("this node's certificate expired on %s, so the other nodes reject it. To issue a new one, run on another node: authd node add ADDRESS", expiry.UTC().Format(time.DateOnly))
	case remaining < certificateWarningPeriod:
		return fmt.Errorf("this node's certificate expires in %s and could not be renewed", formatDays(int(remaining.Hours()/24)))
	}
	return c.checkCA()
}

// checkCA returns an error if the cluster's CA is missing from the trusted ones, or expires within
// [CertificateLifetime].
func (c *Certificates) checkCA() error {
	ca, err := x509.ParseCertificate(c.replica.State().Nodes().CA().Certificate)
	if err != nil {
		return nil //nolint:nilerr // certificates are issued externally
	}
	if roots := c.identity.Roots(); !isSignedByRoots(ca, roots) && !isSignedByRoots(c.identity.Certificate().Leaf, roots) {
		return fmt.Errorf("peer.ca_file lacks the cluster's CA or is damaged, so this node rejects the other nodes. Copy %s from another node", c.identity.config.CAFile)
	}
	if ca.NotAfter.Sub(c.now()) > CertificateLifetime {
		return nil
	}
	return fmt.Errorf("the cluster's CA expires on %s, and all node certificates expire with it. Generate a new CA and switch to it with: authd cluster rotate-ca", ca.NotAfter.UTC().Format(time.DateOnly))
}

// renewalTime returns when leaf is due for renewal.
func renewalTime(leaf *x509.Certificate) time.Time {
	return leaf.NotAfter.Add(-min(leaf.NotAfter.Sub(leaf.NotBefore), CertificateLifetime) / 3)
}

// runRenewal periodically reloads the identity files, and renews this node's certificate when it is
// due or was not issued by the cluster's current CA. The node signs the certificate itself. It
// holds the KEK, so involving the leader would add no security, and a partitioned node can still
// renew.
func (c *Certificates) runRenewal() {
	tick := time.NewTicker(c.renewalCheckInterval)
	defer tick.Stop()
	lastLogged := ""
	for {
		err := c.renewIfDue()
		if err != nil && err.Error() != lastLogged {
			c.logger.Error("renewing this node's certificate", "error", err)
			lastLogged = err.Error()
		} else if err == nil {
			lastLogged = ""
		}
		select {
		case <-tick.C:
		case <-c.nodeCtx.Done():
			return
		}
	}
}

func (c *Certificates) renewIfDue() error {
	changed, err := c.identity.reload()
	if err != nil {
		return err
	}
	leaf := c.identity.Certificate().Leaf
	if changed {
		c.logger.Info("certificate or CA reloaded", "until", leaf.NotAfter)
	}
	authority := c.replica.State().Nodes().CA()
	if len(authority.Certificate) == 0 {
		if c.now().Before(renewalTime(leaf)) {
			return nil
		}
		return errNoCA
	}
	ca, err := x509.ParseCertificate(authority.Certificate)
	if err != nil {
		return err
	}
	if !c.needsRenewal(leaf, ca) {
		return nil
	}
	key, err := NewCertificateKey()
	if err != nil {
		return err
	}
	chain, err := c.issueChain(key.Public(), c.nodeID, certificateHosts(leaf))
	if err != nil {
		return err
	}
	if err := c.identity.installRenewed(chain, key); err != nil {
		return err
	}
	c.logger.Info("certificate renewed", "until", c.Expiry())
	return nil
}

// formatDays formats a number of whole days, such as "3 days".
func formatDays(n int) string {
	switch n {
	case 0:
		return "less than a day"
	case 1:
		return "1 day"
	}
	return fmt.Sprintf("%d days", n)
}
