package keyclient

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"slices"
	"syscall"
	"time"

	"authd/api"
	"authd/internal/i18n"
)

// A Problem is a fault that a check command found.
type Problem struct {
	Subject string // a configuration key, or the address of a node
	Err     error
}

// MaxDomainsShown is the maximum number of domains that a check command lists.
const MaxDomainsShown = 20

// TokenRequiresTenant reports whether the token that listed domains requires each request to name a
// tenant. See [ErrTokenRequiresTenant].
func TokenRequiresTenant(domains []api.FromDomainKeys) bool {
	return slices.ContainsFunc(domains, func(d api.FromDomainKeys) bool { return d.Tenant != "" })
}

// ProbeNodes lists the token's domains at every node and writes a line for each node that answers.
// It returns the last list and a problem for each node that failed. The error is for other
// failures.
func ProbeNodes(ctx context.Context, cfg api.ClientConfig, logger *slog.Logger, w io.Writer) (domains []api.FromDomainKeys, problems []Problem, err error) {
	nodes, err := NewFailoverClient(cfg, logger)
	if err != nil {
		return nil, nil, err
	}
	defer nodes.Close()
	for _, n := range nodes.nodes {
		start := time.Now()
		items, err := listDomains(ctx, n.api)
		if err != nil {
			problems = append(problems, Problem{Subject: n.address, Err: err})
			continue
		}
		domains = items
		if _, err := fmt.Fprintf(w, "%s responded in %s: %s\n", n.address, time.Since(start).Round(time.Millisecond), i18n.FormatCount(len(items), "From: domain")); err != nil {
			return domains, problems, err
		}
	}
	return domains, problems, nil
}

// listDomains reads all From: domains from one node.
func listDomains(ctx context.Context, c *api.Client) (all []api.FromDomainKeys, err error) {
	for after := ""; ; {
		reqCtx, cancel := context.WithTimeout(ctx, feedTimeout)
		page, err := c.ListSigningChanges(reqCtx, after, 0)
		cancel()
		if err != nil {
			return nil, err
		}
		all = append(all, page.Items...)
		if page.FullListComplete {
			return all, nil
		}
		after = page.NextCursor
	}
}

// Hint returns advice on which configuration key to check, or "" if there is none.
func (p Problem) Hint() string {
	if _, ok := errors.AsType[*tls.CertificateVerificationError](p.Err); ok {
		return "check that ca_file contains the cluster's CA certificate"
	}
	switch {
	case api.HasStatus(p.Err, http.StatusUnauthorized):
		return "check that token_file contains a valid token with the signer scope"
	case api.HasStatus(p.Err, http.StatusForbidden):
		return "the token needs the signer scope, or vendor:NAME for a mail vendor with its own keys"
	case errors.Is(p.Err, syscall.ECONNREFUSED):
		return "check that nodes lists the nodes' API addresses"
	}
	return ""
}
