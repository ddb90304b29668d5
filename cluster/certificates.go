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
	self     string
	identity *Identity // nil: this node's certificate is not renewed
	keks     keys.KEKStore
	material *keyring.Keyring
	data     replica
	every    time.Duration   // how often the certificate is checked
	life     context.Context // ends when the node closes
	now      func() time.Time
	logger   *slog.Logger
}

// authority is the certificate of the CA that nodes which join know by its fingerprint.
func (c *Certificates) authority() ([]byte, error) {
	if ca := c.data.State().Nodes().CA().Certificate; len(ca) > 0 {
		return ca, nil
	}
	return nil, errNoAuthority
}

// issue signs a certificate for a node with the cluster's CA. It is the chain that
// peers are shown: the certificate, and the CA's, which a joining node pins.
func (c *Certificates) issue(public crypto.PublicKey, id string, hosts []string) ([][]byte, error) {
	ca, key, err := openAuthority(c.keks, c.data.State().Nodes().CA())
	if err != nil {
		return nil, err
	}
	// Since machine time, which is never ahead: a certificate from a clock that runs
	// ahead would not be valid yet for anybody else.
	since, now := c.now(), c.now()
	if machine := time.Unix(c.data.State().Time(), 0); machine.Unix() > 0 {
		since = machine
		if now.Before(machine) {
			now = machine
		}
	}
	der, err := IssueCertificate(ca, key, public, id, hosts, since, now.Add(CertificateLifetime))
	if err != nil {
		return nil, err
	}
	return [][]byte{der, ca.Raw}, nil
}

// SetAuthority makes another CA the one that issues, given in PEM. Nodes that do
// not trust it keep their certificates.
func (c *Certificates) SetCA(ctx context.Context, who Actor, certificate, key []byte) error {
	pair, err := tls.X509KeyPair(certificate, key)
	if err != nil {
		return fmt.Errorf("setting the CA: %w", err)
	}
	private, ok := pair.PrivateKey.(*ecdsa.PrivateKey)
	if !ok {
		return errors.New("setting the CA: its key is not an ECDSA key")
	}
	if c.identity != nil && !trusted(pair.Leaf, c.identity.Roots()) {
		return errors.New("setting the CA: this node does not trust it: add its certificate to link.ca_file on every node first")
	}
	version, err := c.material.KEKVersion()
	if err != nil {
		return fmt.Errorf("setting the CA: %w", err)
	}
	a, err := SealCA(c.keks, version, pair.Leaf, private)
	if err != nil {
		return fmt.Errorf("setting the CA: %w", err)
	}
	results, _, err := c.data.Propose(ctx, who, nodes.SetCA{CA: a})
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
const certificateWarning = CertificateLifetime / 10

// problem says what is wrong with this node's certificate, empty where
// nothing is.
func (c *Certificates) problem() string {
	end := c.Expiry()
	if end.IsZero() {
		return ""
	}
	if fault := c.identity.fault.Load(); fault != nil {
		return *fault + ": without these files, the other nodes refuse this node after its next start; the node reads them again every minute"
	}
	switch left := end.Sub(c.now()); {
	case left <= 0:
		return fmt.Sprintf("this node's certificate expired on %s: its peers refuse it; give it a new one with a join token", end.UTC().Format(time.DateOnly))
	case left < certificateWarning:
		return fmt.Sprintf("this node's certificate ends in %d days and could not be renewed", int(left.Hours()/24))
	}
	return c.authorityProblem()
}

// authorityProblem says that the cluster's CA ends while a certificate that it issues now would still be valid.
func (c *Certificates) authorityProblem() string {
	ca, err := x509.ParseCertificate(c.data.State().Nodes().CA().Certificate)
	if err != nil || ca.NotAfter.Sub(c.now()) > CertificateLifetime {
		return "" // none: its nodes' certificates come from elsewhere
	}
	return fmt.Sprintf("the cluster's CA ends on %s, and no certificate of a node lasts longer: make another CA, and move to it with authd node authority", ca.NotAfter.UTC().Format(time.DateOnly))
}

// renewal is when a certificate is to be renewed.
func renewal(leaf *x509.Certificate) time.Time {
	return leaf.NotBefore.Add(leaf.NotAfter.Sub(leaf.NotBefore) * 2 / 3)
}

// keep reads changed files and renews the certificate when it is due,
// or of another CA than the cluster's. The node issues it itself: it holds the
// key-encryption key, so asking the leader would not keep anything from it, and
// this way a node that is cut off does not lose its certificate on top.
func (c *Certificates) keep() {
	tick := time.NewTicker(c.every)
	defer tick.Stop()
	logged := ""
	for {
		err := c.tend()
		if err != nil && err.Error() != logged {
			c.logger.Error("renewing this node's certificate", "error", err)
			logged = err.Error()
		} else if err == nil {
			logged = ""
		}
		select {
		case <-tick.C:
		case <-c.life.Done():
			return
		}
	}
}

func (c *Certificates) tend() error {
	changed, err := c.identity.reload()
	if err != nil {
		return err
	}
	leaf := c.identity.Certificate().Leaf
	if changed {
		c.logger.Info("certificate or CA read anew", "until", leaf.NotAfter)
	}
	authority := c.data.State().Nodes().CA()
	if len(authority.Certificate) == 0 {
		if c.now().Before(renewal(leaf)) {
			return nil
		}
		return errNoAuthority
	}
	ca, err := x509.ParseCertificate(authority.Certificate)
	if err != nil {
		return err
	}
	if c.now().Before(renewal(leaf)) && leaf.CheckSignatureFrom(ca) == nil {
		return nil
	}
	key, err := NewCertificateKey()
	if err != nil {
		return err
	}
	chain, err := c.issue(key.Public(), c.self, hostsOf(leaf))
	if err != nil {
		return err
	}
	if err := c.identity.install(chain, key); err != nil {
		return err
	}
	c.logger.Info("certificate renewed", "until", c.Expiry())
	return nil
}
