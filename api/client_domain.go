package api

import (
	"context"
	"iter"
	"net/http"
	"net/url"
	"strconv"
	"time"
)

// A domain is named by its name or by its ID. If several tenants added the same name, the
// error has the code CodeAmbiguous, and only the ID tells the domains apart.

// AddDomain adds a customer's domain, and its tenant if there is none yet. The reply has the link for the customer, and the records
// to add. The same call again returns the same domain with a new link.
func (c *Client) AddDomain(ctx context.Context, d NewDomain, options ...Option) (AddedDomain, error) {
	return doWrite[AddedDomain](ctx, c, http.MethodPost, v1Path("domains"), d, options)
}

// Domain reads a domain.
func (c *Client) Domain(ctx context.Context, domain string, options ...Option) (Domain, error) {
	req := newRequest(http.MethodGet, v1Path("domains", domain))
	return doJSON[Domain](ctx, c, req, req.setBodyAndOptions(nil, options))
}

// PublicKeys has Domain read the public keys too.
func WithPublicKeys() Option { return func(r *request) { r.query.Set("keys", "true") } }

// DomainFilter says which domains are listed. What is empty does not matter.
type DomainFilter struct {
	Tenant, Pool string
	State        string // pending, verified, degraded, lost or leaving
	// Incomplete selects verified domains whose DNS lacks a record that a next key needs.
	Incomplete bool
	// Mistaken selects pending domains whose customer has to change something that they did.
	Misconfigured bool
	// Pasted selects verified domains whose key is a TXT record in the customer's DNS, and which lack the record of the next key.
	NeedsTXTKey bool
	// Troubled selects domains that need somebody, the worst first.
	NeedsAttention bool
	// MailFails selects domains whose mail fails at a receiver where it passed before.
	DKIMFailing bool
	// Compromised selects domains with a compromised key whose signatures still verify.
	Compromised bool
	// WaitingBefore selects pending domains that already waited for their customer at this time; zero: it does not matter.
	PendingBefore time.Time
	// DNSChecks adds what the last DNS check of each domain found, and whether mail works.
	IncludeDNSChecks bool
}

func (f DomainFilter) query() url.Values {
	q := url.Values{"tenant": {f.Tenant}, "pool": {f.Pool}, "state": {f.State}}
	if f.Incomplete {
		q.Set("incomplete", "true")
	}
	if f.NeedsTXTKey {
		q.Set("pasted", "true")
	}
	if f.NeedsAttention {
		q.Set("troubled", "true")
	}
	if f.IncludeDNSChecks {
		q.Set("dns_checks", "true")
	}
	if f.DKIMFailing {
		q.Set("mail_fails", "true")
	}
	if f.Compromised {
		q.Set("compromised", "true")
	}
	if f.Misconfigured {
		q.Set("mistaken", "true")
	}
	if !f.PendingBefore.IsZero() {
		q.Set("waiting_before", f.PendingBefore.UTC().Format(time.RFC3339))
	}
	return q
}

// Domains lists domains in the order that GET /v1/domains has.
func (c *Client) Domains(ctx context.Context, f DomainFilter) iter.Seq2[Domain, error] {
	return listAll[Domain](ctx, c, v1Path("domains"), f.query())
}

// ChangeDomain changes what the patch names and leaves the rest.
func (c *Client) ChangeDomain(ctx context.Context, domain string, p DomainPatch, options ...Option) (Domain, error) {
	return doWrite[Domain](ctx, c, http.MethodPatch, v1Path("domains", domain), p, options)
}

// RemoveDomain lets a domain leave: it stops signing now and can be restored for 16 days.
func (c *Client) RemoveDomain(ctx context.Context, domain string, options ...Option) (Domain, error) {
	return doWrite[Domain](ctx, c, http.MethodDelete, v1Path("domains", domain), nil, options)
}

// Removes says how many domains you remove in a row. Without it, the cluster lets a token remove 100 within an hour,
// and then asks whether that is meant: the error has the code CodeConfirm.
func WithConfirmCount(domains int) Option {
	return func(r *request) { r.query.Set("removes", strconv.Itoa(domains)) }
}

// RemoveDomainNow ends a domain at once and forever. It needs an admin's token and a reason.
func (c *Client) RemoveDomainNow(ctx context.Context, domain, reason string, options ...Option) error {
	options = append(options, WithReason(reason), func(r *request) { r.query.Set("now", "true") })
	_, err := doWrite[struct{}](ctx, c, http.MethodDelete, v1Path("domains", domain), nil, options)
	return err
}

// RestoreDomain takes a leaving domain back.
func (c *Client) RestoreDomain(ctx context.Context, domain string, options ...Option) (Domain, error) {
	return doWrite[Domain](ctx, c, http.MethodPost, v1Path("domains", domain, "restore"), nil, options)
}

// MoveDomain gives a domain to another tenant. It needs an admin's token.
func (c *Client) TransferDomain(ctx context.Context, domain, tenant string, options ...Option) (Domain, error) {
	return c.ChangeDomain(ctx, domain, DomainPatch{Tenant: &tenant}, options...)
}

// VerifyDomain asks the customer's own name servers now for the records that the customer must add.
func (c *Client) VerifyDomain(ctx context.Context, domain string, options ...Option) (VerificationResult, error) {
	return doWrite[VerificationResult](ctx, c, http.MethodPost, v1Path("domains", domain, "verify"), nil, options)
}

// ConfirmDNSChecks tells the leader that many customers' records are really gone. It needs an admin's token.
func (c *Client) ConfirmMissingRecords(ctx context.Context, options ...Option) (ConfirmMissingResponse, error) {
	return doWrite[ConfirmMissingResponse](ctx, c, http.MethodPost, v1Path("dns-checks", "confirm"), nil, options)
}

// DomainTimeline shows what happened to a domain and its keys.
func (c *Client) DomainTimeline(ctx context.Context, domain string) (Timeline, error) {
	return doGet[Timeline](ctx, c, v1Path("domains", domain, "timeline"))
}

// Import adds many domains in one call. What was added before is not added again.
func (c *Client) Import(ctx context.Context, in ImportRequest, options ...Option) (ImportResponse, error) {
	req, err := c.newWriteRequest(http.MethodPost, v1Path("import"), in, options)
	req.timeout = bulkTimeout
	return doJSON[ImportResponse](ctx, c, req, err)
}

// FindIDs looks for the IDs of domains in their customers' DNS, after a loss of all data.
func (c *Client) RecoverIDs(ctx context.Context, in ImportRequest) (RecoveredIDList, error) {
	req := newRequest(http.MethodPost, v1Path("import", "ids"))
	req.idempotent, req.timeout = true, bulkTimeout // it changes nothing
	return doJSON[RecoveredIDList](ctx, c, req, req.setBodyAndOptions(in, nil))
}

// RecordsOf says whose records are meant: those of a platform zone or of a delegated domain.
type RecordOwner struct{ path string }

// OfZone are the operator's records in a platform zone.
func ZoneRecords(zone string) RecordOwner { return RecordOwner{v1Path("zones", zone, "records")} }

// OfDomain are the extra records of a delegated domain.
func DomainRecords(domain string) RecordOwner {
	return RecordOwner{v1Path("domains", domain, "records")}
}

// at is the path of the records of one name and type.
func (o RecordOwner) rrsetPath(name, recordType string) string {
	return o.path + "/" + url.PathEscape(name) + "/" + url.PathEscape(recordType)
}

// Records lists the records that somebody added.
func (c *Client) Records(ctx context.Context, owner RecordOwner) (RecordList, error) {
	return doGet[RecordList](ctx, c, owner.path)
}

// Served lists all records that DNS answers, also those that authd makes itself. Their names are absolute.
func (c *Client) ServedRecords(ctx context.Context, owner RecordOwner) (RecordList, error) {
	req := newRequest(http.MethodGet, owner.path)
	req.query.Set("served", "true")
	return doJSON[RecordList](ctx, c, req, nil)
}

// Record reads the records of one name and type. The name is relative; @ is the zone itself.
func (c *Client) Record(ctx context.Context, owner RecordOwner, name, recordType string) (RRset, error) {
	return doGet[RRset](ctx, c, owner.rrsetPath(name, recordType))
}

// OnlyType removes the records of other types at the name in the same step: for SetRecord.
func ReplaceAllTypes() Option { return func(r *request) { r.query.Set("only", "true") } }

// SetRecord replaces the records of one name and type.
func (c *Client) SetRecord(ctx context.Context, owner RecordOwner, name, recordType string, r RecordSpec, options ...Option) (RRset, error) {
	return doWrite[RRset](ctx, c, http.MethodPut, owner.rrsetPath(name, recordType), r, options)
}

// SetRecords sets several records in one step, and removes those without values.
func (c *Client) SetRecords(ctx context.Context, owner RecordOwner, list RecordList, options ...Option) (RecordList, error) {
	return doWrite[RecordList](ctx, c, http.MethodPatch, owner.path, list, options)
}

// ChangeRecord adds and removes single values and leaves the others alone.
func (c *Client) ChangeRecord(ctx context.Context, owner RecordOwner, name, recordType string, r RecordChange, options ...Option) (RRset, error) {
	return doWrite[RRset](ctx, c, http.MethodPatch, owner.rrsetPath(name, recordType), r, options)
}

// RemoveRecord removes the records of one name and type.
func (c *Client) RemoveRecord(ctx context.Context, owner RecordOwner, name, recordType string, options ...Option) error {
	_, err := doWrite[struct{}](ctx, c, http.MethodDelete, owner.rrsetPath(name, recordType), nil, options)
	return err
}
