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

// certify gets a certificate by ACME (RFC 8555). All nodes have the same account at the CA, because its key follows from the root secret.
func (s *process) certify(ctx context.Context, r leader.CertificateRequest) (reply leader.CertificateResult, err error) {
	seed, err := s.node.Keyring.DerivedKey("ACME account")
	if err != nil {
		return reply, err
	}
	account, err := ecdsa.ParseRawPrivateKey(elliptic.P256(), seed[:])
	if err != nil {
		return reply, fmt.Errorf("making the key of the account at the CA: %w", err)
	}
	client := &acme.Client{Key: account, DirectoryURL: r.CA, UserAgent: "authd/" + buildinfo.String()}
	reply.Chain, reply.Key, err = order(ctx, client, r)
	if refused, ok := errors.AsType[*acme.Error](err); ok {
		reply.RetryAfter, _ = acme.RateLimit(refused)
	}
	return reply, err
}

// order asks the CA for a certificate with a new key.
func order(ctx context.Context, ca *acme.Client, r leader.CertificateRequest) (chain [][]byte, key []byte, err error) {
	if _, err := ca.Register(ctx, &acme.Account{}, acme.AcceptTOS); err != nil && !errors.Is(err, acme.ErrAccountAlreadyExists) {
		return nil, nil, fmt.Errorf("opening an account at the CA: %w", err)
	}
	var hosts []string
	for _, n := range r.Names {
		hosts = append(hosts, n.Host())
	}
	order, err := ca.AuthorizeOrder(ctx, acme.DomainIDs(hosts...))
	if err != nil {
		return nil, nil, fmt.Errorf("ordering a certificate: %w", err)
	}
	if err := prove(ctx, ca, order, r); err != nil {
		return nil, nil, err
	}
	if order, err = ca.WaitOrder(ctx, order.URI); err != nil {
		return nil, nil, fmt.Errorf("waiting for the CA: %w", err)
	}
	private, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, nil, err
	}
	request, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{DNSNames: hosts}, private)
	if err != nil {
		return nil, nil, err
	}
	if chain, _, err = ca.CreateCertFromOrder(ctx, order, request, true); err != nil {
		return nil, nil, fmt.Errorf("getting the certificate from the CA: %w", err)
	}
	key, err = x509.MarshalPKCS8PrivateKey(private)
	return chain, key, err
}

// prove shows the CA that the names of an order are ours. It may remember that of some, from the last time.
func prove(ctx context.Context, ca *acme.Client, order *acme.Order, r leader.CertificateRequest) error {
	open, texts := map[string]*acme.Challenge{}, map[string]string{}
	for _, url := range order.AuthzURLs {
		name, err := ca.GetAuthorization(ctx, url)
		if err != nil {
			return fmt.Errorf("asking the CA what it wants to see: %w", err)
		}
		for _, c := range name.Challenges {
			if name.Status != acme.StatusValid && c.Type == "dns-01" {
				open[url] = c
				if texts[name.Identifier.Value], err = ca.DNS01ChallengeRecord(c.Token); err != nil {
					return err
				}
			}
		}
	}
	if len(open) == 0 {
		return nil
	}
	if err := r.PublishChallenges(ctx, texts); err != nil {
		return err
	}
	for url, c := range open {
		if _, err := ca.Accept(ctx, c); err != nil {
			return fmt.Errorf("asking the CA to look: %w", err)
		}
		if _, err := ca.WaitAuthorization(ctx, url); err != nil {
			return fmt.Errorf("the CA did not accept the proof: %w", err)
		}
	}
	return nil
}
