package api

import (
	"context"
	"iter"
	"net/http"
	"net/url"
	"strconv"
)

// The methods in this file accept a domain's name or its ID. If several tenants have added the same
// name, they return [CodeAmbiguousDomain], and the caller must use the ID.

// AddDomain adds a customer's domain, and creates its tenant if necessary. The result contains the
// setup link and the records that the customer must add. Repeating the call returns the same domain
// with a new link.
func (c *Client) AddDomain(ctx context.Context, d NewDomain, options ...RequestOption) (AddDomainResult, error) {
	return doWrite[AddDomainResult](ctx, c, http.MethodPost, v1Path("domains"), d, options)
}

// GetDomain returns the domain with the given name or ID.
func (c *Client) GetDomain(ctx context.Context, domain string, options ...RequestOption) (Domain, error) {
	req := newRequest(http.MethodGet, v1Path("domains", domain))
	return doJSON[Domain](ctx, c, req, req.setBodyAndOptions(nil, options))
}

// GetDomainDetails returns a domain with its public keys, grants and DMARC results.
func (c *Client) GetDomainDetails(ctx context.Context, domain string, options ...RequestOption) (DomainDetails, error) {
	req := newRequest(http.MethodGet, v1Path("domains", domain, "details"))
	return doJSON[DomainDetails](ctx, c, req, req.setBodyAndOptions(nil, options))
}

// SetFromDomains replaces the list of names from which a domain's tenant sends mail.
func (c *Client) SetFromDomains(
	ctx context.Context, domain string, names []string, options ...RequestOption,
) (Domain, error) {
	path := v1Path("domains", domain, "from-domains")
	return doWrite[Domain](ctx, c, http.MethodPut, path, FromDomains{names}, options)
}

// A DomainFilter selects domains for a list. Fields with zero values are ignored.
type DomainFilter struct {
	// Query searches by name prefix, parent domain or ID, and selects only the best matches.
	Query string

	Tenant, Pool string
	State        DomainState
	Status       DomainStatus
	Problem      string // the code of a problem that the domain has
	Rotation     string // the ID of a rotation for which the domain still waits
}

func (f DomainFilter) query() url.Values {
	return url.Values{
		"q":        {f.Query},
		"tenant":   {f.Tenant},
		"pool":     {f.Pool},
		"state":    {string(f.State)},
		"status":   {string(f.Status)},
		"problem":  {f.Problem},
		"rotation": {f.Rotation},
	}
}

// ListDomains iterates over the domains that match f, in the order of GET /v1/domains.
func (c *Client) ListDomains(ctx context.Context, f DomainFilter) iter.Seq2[Domain, error] {
	return listAll[Domain](ctx, c, v1Path("domains"), f.query())
}

// UpdateDomain updates the fields of a domain that are not nil in p.
func (c *Client) UpdateDomain(ctx context.Context, domain string, p DomainPatch, options ...RequestOption) (Domain, error) {
	return doWrite[Domain](ctx, c, http.MethodPatch, v1Path("domains", domain), p, options)
}

// DeleteDomain schedules a domain for deletion. The domain stops signing immediately and can be
// restored for at least 16 days.
func (c *Client) DeleteDomain(ctx context.Context, domain string, options ...RequestOption) (Domain, error) {
	return doWrite[Domain](ctx, c, http.MethodDelete, v1Path("domains", domain), nil, options)
}

// WithConfirmCount confirms how many domains the caller intends to remove in a row. Without it, a
// token may remove 100 domains per hour, and further removals fail with [CodeConfirmationRequired].
func WithConfirmCount(domains int) RequestOption {
	return func(r *request) { r.query.Set("confirm_count", strconv.Itoa(domains)) }
}

// PurgeDomain deletes a domain immediately and permanently.
func (c *Client) PurgeDomain(ctx context.Context, domain, reason string, options ...RequestOption) error {
	options = append([]RequestOption{WithReason(reason)}, options...)
	_, err := doWrite[struct{}](ctx, c, http.MethodPost, v1Path("domains", domain, "purge"), nil, options)
	return err
}

// RestoreDomain cancels the scheduled deletion of a domain.
func (c *Client) RestoreDomain(ctx context.Context, domain string, options ...RequestOption) (Domain, error) {
	return doWrite[Domain](ctx, c, http.MethodPost, v1Path("domains", domain, "restore"), nil, options)
}

// VerifyDomain checks the customer's DNS now, stores the result, and returns the domain.
func (c *Client) VerifyDomain(ctx context.Context, domain string, options ...RequestOption) (Domain, error) {
	return doWrite[Domain](ctx, c, http.MethodPost, v1Path("domains", domain, "verify"), nil, options)
}

// ImportDomains adds many domains in one request. It skips domains that already exist.
func (c *Client) ImportDomains(ctx context.Context, in ImportRequest, options ...RequestOption) (ImportBatchResult, error) {
	req, err := c.newWriteRequest(http.MethodPost, v1Path("import"), in, options)
	req.timeout = bulkRequestTimeout
	return doJSON[ImportBatchResult](ctx, c, req, err)
}

// RecoverDomainIDs looks up the former IDs of domains in their customers' DNS, for use after all
// data has been lost.
func (c *Client) RecoverDomainIDs(ctx context.Context, in ImportRequest) (RecoveredDomainIDList, error) {
	req := newRequest(http.MethodPost, v1Path("import", "recover-ids"))
	req.idempotent, req.timeout = true, bulkRequestTimeout // the request changes nothing
	return doJSON[RecoveredDomainIDList](ctx, c, req, req.setBodyAndOptions(in, nil))
}
