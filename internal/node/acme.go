package node

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"errors"
	"fmt"

	"golang.org/x/crypto/acme"

	"authd/internal/buildinfo"
	"authd/internal/leader"
)

// obtainCertificate gets a certificate through ACME (RFC 8555). All nodes share one account at the
// CA, because the account key is derived from the root secret.
func (p *process) obtainCertificate(
	ctx context.Context, r leader.CertificateRequest,
) (result leader.CertificateResult, err error) {
	seed, err := p.node.Keyring.DerivedKey("ACME account")
	if err != nil {
		return result, err
	}
	accountKey, err := ecdsa.ParseRawPrivateKey(elliptic.P256(), seed[:])
	if err != nil {
		return result, fmt.Errorf("derive ACME account key: %w", err)
	}
	client := &acme.Client{Key: accountKey, DirectoryURL: r.CA, UserAgent: "authd/" + buildinfo.String()}
	result.Chain, result.Key, err = orderCertificate(ctx, client, r)
	if acmeErr, ok := errors.AsType[*acme.Error](err); ok {
		result.RetryAfter, _ = acme.RateLimit(acmeErr)
	}
	return result, err
}

// orderCertificate generates a key and orders a certificate for it. It returns the DER chain and
// the key in PKCS #8 form.
func orderCertificate(
	ctx context.Context, ca *acme.Client, r leader.CertificateRequest,
) (chain [][]byte, key []byte, err error) {
	_, err = ca.Register(ctx, &acme.Account{}, acme.AcceptTOS)
	if err != nil && !errors.Is(err, acme.ErrAccountAlreadyExists) {
		return nil, nil, fmt.Errorf("register ACME account: %w", err)
	}
	var hosts []string
	for _, n := range r.Names {
		hosts = append(hosts, n.Host())
	}
	order, err := ca.AuthorizeOrder(ctx, acme.DomainIDs(hosts...))
	if err != nil {
		return nil, nil, fmt.Errorf("create ACME order: %w", err)
	}
	if err := completeChallenges(ctx, ca, order, r); err != nil {
		return nil, nil, err
	}
	if order, err = ca.WaitOrder(ctx, order.URI); err != nil {
		return nil, nil, fmt.Errorf("wait for ACME order: %w", err)
	}
	private, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, nil, err
	}
	csr, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{DNSNames: hosts}, private)
	if err != nil {
		return nil, nil, err
	}
	if chain, _, err = ca.CreateCertFromOrder(ctx, order, csr, true); err != nil {
		return nil, nil, fmt.Errorf("finalize ACME order: %w", err)
	}
	key, err = x509.MarshalPKCS8PrivateKey(private)
	return chain, key, err
}

// completeChallenges completes the dns-01 challenges of an order. It skips authorizations that are
// still valid from an earlier order.
func completeChallenges(ctx context.Context, ca *acme.Client, order *acme.Order, r leader.CertificateRequest) error {
	pending := map[string]*acme.Challenge{}
	txtRecords := map[string]string{}
	for _, url := range order.AuthzURLs {
		authz, err := ca.GetAuthorization(ctx, url)
		if err != nil {
			return fmt.Errorf("get ACME authorization: %w", err)
		}
		for _, c := range authz.Challenges {
			if authz.Status != acme.StatusValid && c.Type == "dns-01" {
				pending[url] = c
				if txtRecords[authz.Identifier.Value], err = ca.DNS01ChallengeRecord(c.Token); err != nil {
					return err
				}
			}
		}
	}
	if len(pending) == 0 {
		return nil
	}
	if err := r.PublishChallenges(ctx, txtRecords); err != nil {
		return err
	}
	for url, c := range pending {
		if _, err := ca.Accept(ctx, c); err != nil {
			return fmt.Errorf("accept ACME challenge: %w", err)
		}
		if _, err := ca.WaitAuthorization(ctx, url); err != nil {
			return fmt.Errorf("CA rejected the ACME challenge: %w", err)
		}
	}
	return nil
}
