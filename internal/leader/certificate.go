package leader

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/fxamacker/cbor/v2"

	"authd/cluster"
	"authd/cluster/keyring"
	"authd/cluster/state"
	"authd/cluster/state/nodes"
	"authd/cluster/state/platform"
	"authd/zone"
)

// The nodes share one public certificate, for setup.P and api.P in the first platform zone P. The leader gets it from a CA if an operator chose
// one (Settings.ACME), and a new one after two thirds of its life. As proof, the CA looks for TXT records in P. So first, all name servers must
// answer with them.
//
// The certificate is a secret of the platform. Failed attempts are kept in it, so that the next leader waits as long as this one: CAs allow few.

const (
	// certificateTick is how often the leader sees whether a certificate is due.
	certCheckInterval = 5 * time.Second
	// certificateTime bounds one attempt.
	certAttemptTimeout = 10 * time.Minute
	// certificatePause is the wait after the first failure. It is four times as long after each further one, up to certificateRest. Let's Encrypt
	// allows five failures an hour.
	minCertBackoff = time.Minute
	maxCertBackoff = 12 * time.Hour
	// proofTTL is short, so that no resolver of the CA remembers the last proof.
	challengeTTL = 60
	// maxWhy bounds what is kept of a CA's words.
	maxCertErrorLen = 1000
)

// CertificateSecret is the name of the secret.
const CertificateSecretName = "certificate"

// Certificate is the public certificate with its key, and what became of the last attempt to get one.
type Certificate struct {
	CA    string   `cbor:"1,keyasint"` // the Settings.ACME that issued it
	Chain [][]byte `cbor:"2,keyasint"` // in DER, its own certificate first; none: there is none yet
	Key   []byte   `cbor:"3,keyasint"` // PKCS #8

	AttemptedCA   string `cbor:"4,keyasint"` // the CA of the last attempt
	NumFailures   int    `cbor:"5,keyasint"` // attempts in a row
	NextAttemptAt int64  `cbor:"6,keyasint"` // the next one is not before this, in seconds since 1970
	LastError     string `cbor:"7,keyasint"` // the last one failed
}

// PublicCertificate decrypts the public certificate. It is the zero value if there is none.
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

// renewAt is when two thirds of the certificate's life are over, and end is when all of it is. Both are zero if it is not for all names.
func (c *Certificate) renewalWindow(names []zone.Name) (renewAt, expiresAt time.Time) {
	if len(c.Chain) == 0 {
		return renewAt, expiresAt
	}
	leaf, err := x509.ParseCertificate(c.Chain[0])
	if err != nil || slices.ContainsFunc(names, func(n zone.Name) bool { return leaf.VerifyHostname(n.Host()) != nil }) {
		return renewAt, expiresAt
	}
	return leaf.NotBefore.Add(leaf.NotAfter.Sub(leaf.NotBefore) * 2 / 3), leaf.NotAfter
}

// CertificateRequest is what Config.Certify needs.
type CertificateRequest struct {
	CA    string // the address of its directory
	Names []zone.Name
	// Prove returns when all name servers answer with the TXT records for which the CA asks, by the name in the certificate.
	PublishChallenges func(ctx context.Context, texts map[string]string) error
}

// CertificateReply is what came of it.
type CertificateResult struct {
	Chain      [][]byte // as in Certificate
	Key        []byte
	RetryAfter time.Duration // after a failure: for so long, the CA wants no other request
}

// certificates gets the public certificate.
type certRenewer struct {
	term *term

	mu          sync.Mutex // guards why
	lastProblem string     // there is none, or no new one; empty: all is well
}

func (c *certRenewer) run() {
	for {
		problem := c.renewIfDue()
		c.mu.Lock()
		c.lastProblem = problem
		c.mu.Unlock()
		if !c.term.sleep(certCheckInterval) {
			return
		}
	}
}

// problem is for the checks.
func (c *certRenewer) problem() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.lastProblem
}

// renew gets a certificate if one is due, and says what is wrong.
func (c *certRenewer) renewIfDue() (problem string) {
	st, now := c.term.Node.State(), c.term.Now()
	ca := st.Settings().ACMEDirectoryURL
	cert, err := PublicCertificate(c.term.Keyring)
	if err != nil {
		return err.Error()
	}
	p, ok := st.PlatformConfig().FirstZone()
	if ca == "" || !ok || st.Settings().VerificationDisabled { // authd dev asks no CA
		if cert.AttemptedCA != "" {
			err = c.storeCertificate(Certificate{})
		}
		if err != nil {
			return err.Error()
		}
		return ""
	}
	names := platform.WebNames(p.Apex)
	renewAt, expiresAt := cert.renewalWindow(names)
	if cert.CA == ca && now.Before(renewAt) {
		return ""
	}
	prefix := "there is no public certificate yet: "
	if !expiresAt.IsZero() {
		prefix = "the public certificate ends on " + expiresAt.UTC().Format(time.DateOnly) + ", and there is no new one yet: "
	}
	if cert.AttemptedCA == ca && now.Unix() < cert.NextAttemptAt {
		return prefix + cert.LastError + ". The next attempt is at " + time.Unix(cert.NextAttemptAt, 0).UTC().Format(time.RFC3339)
	}
	if reason := c.term.parents.resolutionProblem(p.Apex, now); reason != "" {
		return prefix + "the CA would not find " + p.Apex.Host() + ": " + reason
	}
	if err := c.requestCertificate(cert, ca, p.Apex, names); err != nil {
		return prefix + err.Error()
	}
	return ""
}

// attempt asks the CA once. First it writes the failure down, so that another leader does not ask at once if this one dies.
func (c *certRenewer) requestCertificate(cert Certificate, ca string, apex zone.Name, names []zone.Name) error {
	now := c.term.Now()
	if cert.AttemptedCA != ca {
		cert.AttemptedCA, cert.NumFailures = ca, 0
	}
	backoff := maxCertBackoff
	if cert.NumFailures < 5 {
		backoff = min(backoff, minCertBackoff<<(2*cert.NumFailures))
	}
	cert.NumFailures, cert.NextAttemptAt, cert.LastError = cert.NumFailures+1, now.Add(backoff).Unix(), "the attempt of "+now.UTC().Format(time.RFC3339)+" did not end"
	if err := c.storeCertificate(cert); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(c.term.ctx, certAttemptTimeout)
	defer cancel()
	var challenges []zone.RRset
	reply, err := c.term.ObtainCertificate(ctx, CertificateRequest{CA: ca, Names: names, PublishChallenges: func(ctx context.Context, texts map[string]string) (err error) {
		if challenges, err = challengeRRsets(texts); err == nil {
			err = c.publishChallenges(ctx, apex, challenges)
		}
		return err
	}})
	if err != nil {
		cert.LastError = strings.ToValidUTF8(err.Error()[:min(len(err.Error()), maxCertErrorLen)], "")
		cert.NextAttemptAt = max(cert.NextAttemptAt, c.term.Now().Add(reply.RetryAfter).Unix())
		c.term.Logger.Warn("no public certificate", "ca", ca, "failed", cert.NumFailures, "error", err)
	} else {
		cert = Certificate{CA: ca, AttemptedCA: ca, Chain: reply.Chain, Key: reply.Key}
		c.term.Logger.Info("the nodes have a new public certificate", "ca", ca)
	}
	for i := range challenges {
		challenges[i].Data = nil
	}
	if len(challenges) > 0 {
		return cmp.Or(err, c.storeCertificate(cert, state.SetRecords{Apex: apex, Sets: challenges}))
	}
	return cmp.Or(err, c.storeCertificate(cert))
}

// proofsOf are the records for which a CA asks (RFC 8555 section 8.4).
func challengeRRsets(texts map[string]string) (list []zone.RRset, err error) {
	for host, text := range texts {
		name, err := zone.ParseHost(host)
		if err == nil {
			name, err = name.Child("_acme-challenge")
		}
		if err != nil {
			return nil, err
		}
		set, err := zone.ParseRRset(name, zone.TypeTXT, challengeTTL, []string{text})
		if err != nil {
			return nil, err
		}
		list = append(list, set)
	}
	return list, nil
}

// prove publishes records, and waits until all nodes and secondaries answer with them.
func (c *certRenewer) publishChallenges(ctx context.Context, apex zone.Name, challenges []zone.RRset) error {
	index, err := c.propose(state.SetRecords{Apex: apex, Sets: challenges})
	if err != nil {
		return err
	}
	expected := make([]expectedRecord, len(challenges))
	for i, p := range challenges {
		expected[i] = expectedRecord{name: p.Owner, text: string(p.Data[0][1:])} // shorter than one string of a TXT record
	}
	for {
		reason := c.term.propagation.checkRecords(ctx, index, expected)
		if reason == "" {
			return nil
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("not all name servers answer with the proof for the CA: %s", reason)
		case <-time.After(time.Second):
		}
	}
}

// keep stores the certificate, and makes other changes in the same log entry.
func (c *certRenewer) storeCertificate(cert Certificate, others ...state.Command) error {
	plain, err := cbor.Marshal(cert)
	if err != nil {
		return err
	}
	defer clear(plain)
	sealed, err := c.term.Keyring.SealSecret(CertificateSecretName, plain)
	if err != nil {
		return err
	}
	_, err = c.propose(append([]state.Command{nodes.PutSecret{Secret: sealed, Replace: true}}, others...)...)
	return err
}

func (c *certRenewer) propose(commands ...state.Command) (index uint64, err error) {
	ctx, cancel := context.WithTimeout(c.term.ctx, proposeTimeout)
	defer cancel()
	results, index, err := c.term.Node.Propose(ctx, cluster.Actor{ID: "certificate"}, commands...)
	for _, r := range results {
		if err == nil && r.Rejection != nil {
			err = r.Rejection
		}
	}
	return index, err
}
