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

// Certificates issues the certificates of nodes, and renews this node's own. Safe for concurrent use.
type Certificates struct {
	self          string
	identity      *Identity // nil: this node's certificate is not renewed
	keks          keys.KEKStore
	keyring       *keyring.Keyring
	replica       replica
	checkInterval time.Duration   // how often the certificate is checked
	nodeCtx       context.Context // ends when the node closes
	now           func() time.Time
	logger        *slog.Logger
}

// authority is the certificate of the CA that nodes which join know by its fingerprint.
func (c *Certificates) caCertificate() ([]byte, error) {
	if ca := c.replica.State().Nodes().CA().Certificate; len(ca) > 0 {
		return ca, nil
	}
	return nil, errNoCA
}

// issue signs a certificate for a node with the cluster's CA. It is the chain that
// peers are shown: the certificate, and the CA's, which a joining node pins.
func (c *Certificates) issueChain(pub crypto.PublicKey, id string, hosts []string) ([][]byte, error) {
	ca, key, err := unsealCA(c.keks, c.replica.State().Nodes().CA())
	if err != nil {
		return nil, err
	}
	// Since machine time, which is never ahead: a certificate from a clock that runs
	// ahead would not be valid yet for anybody else.
	notBefore, now := c.now(), c.now()
	if clusterTime := time.Unix(c.replica.State().Time(), 0); clusterTime.Unix() > 0 {
		notBefore = clusterTime
		if now.Before(clusterTime) {
			now = clusterTime
		}
	}
	der, err := IssueCertificate(ca, key, pub, id, hosts, notBefore, now.Add(CertificateLifetime))
	if err != nil {
		return nil, err
	}
	return [][]byte{der, ca.Raw}, nil
}

// SetAuthority makes another CA the one that issues, given in PEM. Nodes that do
// not trust it keep their certificates.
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
		return errors.New("setting the CA: this node does not trust it: add its certificate to link.ca_file on every node first")
	}
	version, err := c.keyring.KEKVersion()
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

// Expiry is when this node's certificate ends; zero where it has no
// Identity to renew it.
func (c *Certificates) Expiry() time.Time {
	if c.identity == nil {
		return time.Time{}
	}
	return c.identity.Certificate().Leaf.NotAfter
}

// certificateWarning is how much of its life is left when a certificate that was
// not renewed becomes a problem: a tenth, three weeks after it was due.
const certificateWarningPeriod = CertificateLifetime / 10

// problem says what is wrong with this node's certificate, empty where
// nothing is.
func (c *Certificates) problem() string {
	expiry := c.Expiry()
	if expiry.IsZero() {
		return ""
	}
	if loadErr := c.identity.loadProblem.Load(); loadErr != nil {
		return *loadErr + ": without these files, the other nodes refuse this node after its next start; the node reads them again every minute"
	}
	switch remaining := expiry.Sub(c.now()); {
	case remaining <= 0:
		return fmt.Sprintf("this node's certificate expired on %s: its peers refuse it; give it a new one with a join token", expiry.UTC().Format(time.DateOnly))
	case remaining < certificateWarningPeriod:
		return fmt.Sprintf("this node's certificate ends in %d days and could not be renewed", int(remaining.Hours()/24))
	}
	return c.caExpiryProblem()
}

// authorityProblem says that the cluster's CA ends while a certificate that it issues now would still be valid.
func (c *Certificates) caExpiryProblem() string {
	ca, err := x509.ParseCertificate(c.replica.State().Nodes().CA().Certificate)
	if err != nil || ca.NotAfter.Sub(c.now()) > CertificateLifetime {
		return "" // none: its nodes' certificates come from elsewhere
	}
	return fmt.Sprintf("the cluster's CA ends on %s, and no certificate of a node lasts longer: make another CA, and move to it with authd node authority", ca.NotAfter.UTC().Format(time.DateOnly))
}

// renewal is when a certificate is to be renewed.
func renewalTime(leaf *x509.Certificate) time.Time {
	return leaf.NotBefore.Add(leaf.NotAfter.Sub(leaf.NotBefore) * 2 / 3)
}

// keep reads changed files and renews the certificate when it is due,
// or of another CA than the cluster's. The node issues it itself: it holds the
// key-encryption key, so asking the leader would not keep anything from it, and
// this way a node that is cut off does not lose its certificate on top.
func (c *Certificates) runRenewal() {
	tick := time.NewTicker(c.checkInterval)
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
		c.logger.Info("certificate or CA read anew", "until", leaf.NotAfter)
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
	if c.now().Before(renewalTime(leaf)) && leaf.CheckSignatureFrom(ca) == nil {
		return nil
	}
	key, err := NewCertificateKey()
	if err != nil {
		return err
	}
	chain, err := c.issueChain(key.Public(), c.self, certificateHosts(leaf))
	if err != nil {
		return err
	}
	if err := c.identity.installRenewed(chain, key); err != nil {
		return err
	}
	c.logger.Info("certificate renewed", "until", c.Expiry())
	return nil
}
