package leader

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/fxamacker/cbor/v2"

	"authd/api"
	"authd/cluster"
	"authd/cluster/keyring"
	"authd/internal/leader/job"
	"authd/internal/leader/nameservers"
	"authd/state"
	"authd/state/nodes"
	"authd/state/platform"
	"authd/zone/dnsdata"
)

// The nodes share one public certificate, for setup.P and api.P in the first platform zone P. If an
// operator has configured an ACME CA, the leader obtains the certificate and renews it after two
// thirds of its lifetime. The CA validates the request with TXT records in P (DNS-01), so all name
// servers must serve those first.
//
// The certificate is stored as a platform secret, together with the failed attempts. CAs allow few
// failures, so the next leader must know about them, or it would retry at once.

const (
	// certActor names the job in the audit log.
	certActor = "certificate-renewal"
	// certCheckInterval is how often the leader checks whether the certificate is due for renewal.
	certCheckInterval = 5 * time.Second
	// certAttemptTimeout limits one attempt to obtain a certificate.
	certAttemptTimeout = 10 * time.Minute
	// minCertBackoff is the delay after the first failure. It quadruples with each further failure,
	// up to maxCertBackoff. Let's Encrypt allows five failures an hour.
	minCertBackoff = time.Minute
	maxCertBackoff = 12 * time.Hour
	// A new cluster has no setup page until its first certificate, and its operator may be about to
	// open a firewall. So for about a day's attempts, the delay is at most maxFirstCertBackoff.
	maxFirstCertBackoff  = 20 * time.Minute
	numFirstCertAttempts = 72
	// acmeChallengeTTLSeconds is the TTL of challenge records in seconds. It is short, so that the
	// CA's resolvers do not still have the previous challenge cached.
	acmeChallengeTTLSeconds = 60
	// maxCertErrorLen limits the stored error text of a failed attempt, in bytes.
	maxCertErrorLen = 1000
)

// CertificateSecretName is the name of the platform secret that holds the [Certificate].
const CertificateSecretName = "certificate"

// A Certificate holds the nodes' public TLS certificate, its private key, and the outcome of the
// last attempt to renew it.
type Certificate struct {
	CA    string   `cbor:"1,keyasint"` // ACME directory URL of the issuer
	Chain [][]byte `cbor:"2,keyasint"` // DER, leaf first; empty if none has been issued
	Key   []byte   `cbor:"3,keyasint"` // PKCS #8

	AttemptedCA   string `cbor:"4,keyasint"` // ACME directory URL of the last attempt
	NumFailures   int    `cbor:"5,keyasint"` // consecutive failed attempts
	NextAttemptAt int64  `cbor:"6,keyasint"` // earliest next attempt, in Unix seconds
	LastError     string `cbor:"7,keyasint"` // why the last attempt failed
}

// PublicCertificate decrypts and returns the public certificate. It returns the zero value if there
// is none.
func PublicCertificate(secrets interface {
	OpenSecret(name string) ([]byte, error)
}) (c Certificate, err error) {
	plain, err := secrets.OpenSecret(CertificateSecretName)
	if errors.Is(err, keyring.ErrNoSecret) {
		return c, nil
	}
	if err != nil {
		return c, err
	}
	defer clear(plain)
	if err := cbor.Unmarshal(plain, &c); err != nil {
		return c, fmt.Errorf("reading the public certificate: %w", err)
	}
	return c, nil
}

// renewalWindow returns the time at which two thirds of the certificate's lifetime have passed, and
// the time at which it expires. Both are zero if there is no certificate that covers all names.
func (c *Certificate) renewalWindow(names []dnsdata.Name) (renewAt, expiresAt time.Time) {
	if len(c.Chain) == 0 {
		return renewAt, expiresAt
	}
	leaf, err := x509.ParseCertificate(c.Chain[0])
	isMissing := func(n dnsdata.Name) bool { return leaf.VerifyHostname(n.Host()) != nil }
	if err != nil || slices.ContainsFunc(names, isMissing) {
		return renewAt, expiresAt
	}
	return leaf.NotBefore.Add(leaf.NotAfter.Sub(leaf.NotBefore) * 2 / 3), leaf.NotAfter
}

// A CertificateRequest is the argument of [Config.ObtainCertificate].
type CertificateRequest struct {
	CA    string // ACME directory URL
	Names []dnsdata.Name
	// PublishChallenges publishes the DNS-01 challenge values in texts, which is keyed by host
	// name. It returns once all name servers serve them.
	PublishChallenges func(ctx context.Context, texts map[string]string) error
}

// A CertificateResult is the result of [Config.ObtainCertificate].
type CertificateResult struct {
	Chain      [][]byte // DER, leaf first
	Key        []byte
	RetryAfter time.Duration // after a failure, how long the CA asks us to wait
}

// A certRenewer obtains and renews the public certificate.
type certRenewer struct {
	term        *job.Term
	keyring     Keyring
	serving     ServingNodes
	parents     *nameservers.ParentMonitor
	secondaries *nameservers.SecondaryMonitor
	obtain      func(ctx context.Context, r CertificateRequest) (CertificateResult, error)
	wallClock   func() time.Time // see [Config.WallClock]

	mu        sync.Mutex // guards the fields below
	lastErr   error      // result of the last renewIfDue
	expiresAt time.Time  // zero if there is no certificate
}

func (c *certRenewer) run() {
	for {
		err := c.renewIfDue()
		c.mu.Lock()
		c.lastErr = err
		c.mu.Unlock()
		if !c.term.Sleep(certCheckInterval) {
			return
		}
	}
}

// issues returns an issue that says why the certificate is missing or overdue, or nil. Applications
// may need the certificate to reach the API, so shortly before the certificate expires, the issue
// is marked as one that breaks mail.
func (c *certRenewer) issues() []cluster.Issue {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.lastErr == nil {
		return nil
	}
	cause := cluster.CauseCAFailed
	if errors.Is(c.lastErr, errCACannotResolve) {
		cause = cluster.CauseCANeedsZone
	} else if errors.Is(c.lastErr, errCertUnreadable) {
		cause = cluster.CauseUnexpected
	}
	return []cluster.Issue{{
		Kind:       api.IssueCredentialExpiring,
		Cause:      cause,
		Message:    c.lastErr.Error(),
		BreaksMail: !c.expiresAt.IsZero() && c.expiresAt.Sub(c.wallClock()) < cluster.ExpiryPagePeriod,
	}}
}

var (
	errCACannotResolve = errors.New("the CA cannot resolve")
	errCertUnreadable  = errors.New("the leader cannot read the public certificate")
)

// renewIfDue obtains a certificate if one is due. It returns an error if the certificate is still
// missing or overdue.
func (c *certRenewer) renewIfDue() error {
	st, now := c.term.State(), c.term.Now()
	ca := st.Settings().ACMEDirectoryURL
	cert, err := PublicCertificate(c.keyring)
	if err != nil {
		return fmt.Errorf("%w: %w", errCertUnreadable, err)
	}
	p, ok := st.PlatformConfig().FirstZone()
	if ca == "" || !ok || st.Settings().VerificationDisabled {
		// Development mode does not contact a CA.
		if cert.AttemptedCA != "" {
			return c.storeCertificate(Certificate{})
		}
		return nil
	}
	names := platform.SetupAndAPIHosts(p.Apex)
	renewAt, expiresAt := cert.renewalWindow(names)
	c.mu.Lock()
	c.expiresAt = expiresAt
	c.mu.Unlock()
	if cert.CA == ca && c.wallClock().Before(renewAt) {
		return nil
	}
	status := "no public certificate has been issued yet"
	if !expiresAt.IsZero() {
		status = "the public certificate expires on " + expiresAt.UTC().Format(time.DateOnly) +
			" and has not been renewed"
	}
	if cert.AttemptedCA == ca && now.Unix() < cert.NextAttemptAt {
		return fmt.Errorf("%s: %s. The next attempt is at %s", status, cert.LastError,
			time.Unix(cert.NextAttemptAt, 0).UTC().Format(time.RFC3339))
	}
	if err := c.parents.CheckZoneUp(p.Apex, now); err != nil {
		return fmt.Errorf("%s: %w %s: %w", status, errCACannotResolve, p.Apex.Host(), err)
	}
	if err := c.requestCertificate(cert, ca, p.Apex, names); err != nil {
		return fmt.Errorf("%s: %w", status, err)
	}
	return nil
}

// requestCertificate makes one attempt to obtain a certificate. It records the attempt as failed
// beforehand, so that the next leader does not retry at once if this one dies.
func (c *certRenewer) requestCertificate(cert Certificate, ca string, apex dnsdata.Name, names []dnsdata.Name) error {
	now := c.term.Now()
	if cert.AttemptedCA != ca {
		cert.AttemptedCA = ca
		cert.NumFailures = 0
	}
	backoff := maxCertBackoff
	if cert.NumFailures < 5 {
		backoff = min(backoff, minCertBackoff<<(2*cert.NumFailures))
	}
	if len(cert.Chain) == 0 && cert.NumFailures < numFirstCertAttempts {
		backoff = min(backoff, maxFirstCertBackoff)
	}
	cert.NumFailures++
	cert.NextAttemptAt = now.Add(backoff).Unix()
	cert.LastError = "the attempt at " + now.UTC().Format(time.RFC3339) + " did not finish"
	if err := c.storeCertificate(cert); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(c.term.Context(), certAttemptTimeout)
	defer cancel()
	var challenges []dnsdata.RRset
	publish := func(ctx context.Context, texts map[string]string) (err error) {
		if challenges, err = acmeChallengeRRsets(texts); err == nil {
			err = c.publishChallenges(ctx, apex, challenges)
		}
		return err
	}
	reply, err := c.obtain(ctx, CertificateRequest{CA: ca, Names: names, PublishChallenges: publish})
	if err != nil {
		cert.LastError = strings.ToValidUTF8(err.Error()[:min(len(err.Error()), maxCertErrorLen)], "")
		cert.NextAttemptAt = max(cert.NextAttemptAt, c.term.Now().Add(reply.RetryAfter).Unix())
		c.term.Logger.Warn("cannot obtain public certificate", "ca", ca, "failed", cert.NumFailures, "error", err)
	} else {
		issued := Certificate{CA: ca, AttemptedCA: ca, Chain: reply.Chain, Key: reply.Key}
		if renewAt, _ := issued.renewalWindow(names); !c.wallClock().Before(renewAt) {
			// Back off as after a failure, or the next orders would exhaust the CA's rate limit.
			issued.NumFailures = cert.NumFailures
			issued.NextAttemptAt = cert.NextAttemptAt
			issued.LastError = "the last certificate from the CA is missing a name, " +
				"or was already due for renewal according to the leader's clock"
		}
		cert = issued
		c.term.Logger.Info("obtained new public certificate", "ca", ca)
	}
	for i := range challenges {
		challenges[i].Data = nil
	}
	if len(challenges) > 0 {
		return cmp.Or(err, c.storeCertificate(cert, state.SetRecords{PlatformApex: apex, RRsets: challenges}))
	}
	return cmp.Or(err, c.storeCertificate(cert))
}

// acmeChallengeRRsets returns the TXT records for the given DNS-01 challenges (RFC 8555, section
// 8.4).
func acmeChallengeRRsets(texts map[string]string) (list []dnsdata.RRset, err error) {
	for host, text := range texts {
		name, err := dnsdata.ParseHost(host)
		if err == nil {
			name, err = name.Child("_acme-challenge")
		}
		if err != nil {
			return nil, err
		}
		set, err := dnsdata.ParseRRset(name, dnsdata.TypeTXT, acmeChallengeTTLSeconds, []string{text})
		if err != nil {
			return nil, err
		}
		list = append(list, set)
	}
	return list, nil
}

// publishChallenges publishes the challenge records and waits until all nodes and secondaries serve
// them.
func (c *certRenewer) publishChallenges(ctx context.Context, apex dnsdata.Name, challenges []dnsdata.RRset) error {
	index, err := c.term.Commit(cluster.Actor{ID: certActor}, state.SetRecords{PlatformApex: apex, RRsets: challenges})
	if err != nil {
		return err
	}
	if err := c.term.WaitApplied(ctx, index); err != nil {
		return err
	}
	st := c.term.State()
	for {
		err := c.checkServed(ctx, st, apex)
		if err == nil {
			return nil
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("not all name servers serve the ACME challenge: %w", err)
		case <-time.After(time.Second):
		}
	}
}

// checkServed returns an error that names a server whose copy of the platform zone apex is older
// than st. It returns nil once the CA would find the challenge at every server that it may ask.
func (c *certRenewer) checkServed(ctx context.Context, st state.State, apex dnsdata.Name) error {
	serial, _ := st.PlatformConfig().SerialOf(apex)
	for _, s := range c.secondaries.Progress(st) {
		if s.IsZonePending(apex) {
			continue
		}
		for _, address := range s.Addresses {
			server := netip.AddrPortFrom(address, nameservers.SecondaryPort).String()
			if err := c.serving.CheckSerial(ctx, server, apex, serial); err != nil {
				return fmt.Errorf("secondary %s: %w", s.Name, err)
			}
		}
	}
	// A withdrawn node may be dead for weeks. If the CA finds it silent, it asks another.
	isWithdrawn := func(m cluster.Member) bool {
		return c.term.State().PlatformConfig().PublishedNodes().Find(m.ID).Withdrawn
	}
	return checkNodes(ctx, c.serving, st, slices.DeleteFunc(c.serving.List(), isWithdrawn))
}

// storeCertificate seals and stores cert, and proposes the other commands in the same log entry.
func (c *certRenewer) storeCertificate(cert Certificate, others ...state.Command) error {
	plain, err := cbor.Marshal(cert)
	if err != nil {
		return err
	}
	defer clear(plain)
	sealed, err := c.keyring.SealSecret(CertificateSecretName, plain)
	if err != nil {
		return err
	}
	commands := append([]state.Command{nodes.PutSecret{Secret: sealed, Replace: true}}, others...)
	_, err = c.term.Commit(cluster.Actor{ID: certActor}, commands...)
	return err
}
