package api

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"net/http"
	"slices"
	"strings"
	"time"
)

// A DomainState says whether a tenant has proven that it controls a domain. It says nothing about
// the domain's health; see [DomainStatus].
type DomainState string

// The values of [DomainState].
const (
	DomainPending  DomainState = "pending"  // the customer's records have never been found
	DomainVerified DomainState = "verified" // the records prove that the tenant may use the name
	DomainLost     DomainState = "lost"     // they are gone for three days, or name another tenant
	DomainDeleting DomainState = "deleting" // the domain was deleted, but can still be restored
)

// A DomainStatus summarizes a domain's problems, other than tips, by who must act first.
type DomainStatus string

// The values of [DomainStatus].
const (
	StatusReady         DomainStatus = "ready"
	StatusWaiting       DomainStatus = "waiting"
	StatusNeedsOperator DomainStatus = "needs_operator"
	StatusNeedsCustomer DomainStatus = "needs_customer"
)

// A MailDoubt says why a domain's mail may fail even though applications are still told to send it.
// It is empty if there is no such reason. For example, authd changes its answer to applications
// only once a second DNS check has confirmed a failure, but receivers see that failure at once.
type MailDoubt string

// The values of [MailDoubt].
const (
	DoubtDelay   MailDoubt = "delay"   // the domain only waits for a key, a check or caches
	DoubtRecord  MailDoubt = "record"  // a record looks broken, and awaits its second check
	DoubtFailure MailDoubt = "failure" // a check has found something else
)

// A DomainMode is the way in which a customer's DNS points to authd.
type DomainMode string

// The values of [DomainMode].
const (
	// ModeDelegated means that the customer adds NS records, and authd serves the whole zone.
	ModeDelegated DomainMode = "delegated"
	// ModeCNAME means that the customer adds CNAME records, and authd serves their targets.
	ModeCNAME DomainMode = "cname"
)

// A Domain is a customer's mail domain, as added by one tenant. It has the same form in lists,
// responses and webhooks.
type Domain struct {
	ETagged

	ID             string          `json:"id" example:"b6tk3kfkxn4hnxvvwmrgjm4jwa" doc:"Permanent ID of the domain. It never changes, in the API or in DNS."`
	Name           string          `json:"name" example:"send.customer.example"`
	Tenant         string          `json:"tenant" example:"acme"`
	Pool           string          `json:"pool" example:"default"`
	Mode           DomainMode      `json:"mode" enum:"delegated,cname"`
	State          DomainState     `json:"state" enum:"pending,verified,lost,deleting" doc:"Ownership. pending: the customer's records have never been found. verified: they prove that the tenant may use the name. lost: they have been missing for three days, or point to another tenant's domain. deleting: the domain can be restored until delete_at."`
	Status         DomainStatus    `json:"status" enum:"ready,waiting,needs_operator,needs_customer" doc:"Who must act, according to the problems that are not tips. The customer comes before the operator, unless the tenant is suspended and needs_repair is false. waiting: the problems end by themselves. ready: there are none."`
	CanSend        bool            `json:"can_send" doc:"Whether mail can be sent from at least one of the From domains. A blocking problem names any other."`
	MailDoubt      MailDoubt       `json:"mail_doubt,omitempty" enum:"delay,record,failure" doc:"Why mail may fail even if GET /v1/tenants/{tenant}/senders/{domain} says send. delay: only a wait for a key, a check or caches. record: a record looks broken, and awaits its second check. failure: any other of the problems. Omitted if there is no doubt."`
	NeedsRepair    bool            `json:"needs_repair" doc:"Whether the customer must repair something that broke after verification, or delete a stolen key. An unfinished setup or import does not set it. It clears with the repair."`
	FromDomains    []string        `json:"from_domains" example:"[\"customer.example\"]" doc:"Domains of the From addresses that the tenant uses. The domain signs only for these and its own name. *.NAME stands for the names below NAME."`
	DMARCPolicy    string          `json:"dmarc_policy"`
	CreatedAt      time.Time       `json:"created_at"`
	VerifiedAt     *time.Time      `json:"verified_at" doc:"Time at which the customer's DNS first pointed to authd."`
	NextRotationAt *time.Time      `json:"next_rotation_at" doc:"Expected time of the next key switch. Null if no key signs, or someone must act first."`
	DeleteAt       *time.Time      `json:"delete_at" doc:"Time at which a pending or deleting domain will be deleted. Requesting a setup link keeps a pending domain until the link expires. Null if no deletion is scheduled."`
	Records        []Record        `json:"records" doc:"Records that the customer must add to their DNS, once."`
	Keys           []Key           `json:"keys"`
	Problems       []DomainProblem `json:"problems" doc:"Everything that is wrong, most severe first."`

	RotationWaitReason string `json:"rotation_wait_reason,omitempty" doc:"Why the key that is due still signs, as text for people. Only in a list with rotation_due, and only if authd knows the cause."`
}

// WorstProblem returns the summary of d's first problem, which is the worst, or "" if d has only
// tips. If that problem ends by itself, but another needs a person to act, the result has both
// summaries, and begins with the latter.
func (d *Domain) WorstProblem() string {
	if len(d.Problems) == 0 || d.Problems[0].Severity == SeverityTip {
		return ""
	}
	needsPerson := func(p DomainProblem) bool { return p.Responsible != ResponsibleNone && p.Severity != SeverityTip }
	if i := slices.IndexFunc(d.Problems, needsPerson); i > 0 {
		return d.Problems[i].Summary() + " " + d.Problems[0].Summary()
	}
	return d.Problems[0].Summary()
}

// HasProblem reports whether d has a problem with the given code.
func (d *Domain) HasProblem(code string) bool {
	return slices.ContainsFunc(d.Problems, func(p DomainProblem) bool { return p.Code == code })
}

// CanSendFromAll reports whether mail can be sent from every one of d's From domains.
func (d *Domain) CanSendFromAll() bool {
	isBlocking := func(p DomainProblem) bool { return p.Severity == SeverityBlocking }
	return d.CanSend && !slices.ContainsFunc(d.Problems, isBlocking)
}

// ProblemOf returns the problem of r, which is one of d's records, or nil if r was found.
func (d *Domain) ProblemOf(r Record) *DomainProblem {
	if r.Status == RecordFound {
		return nil
	}
	// NS records share a name, so a problem that gives a value belongs to the record with that value.
	var match *DomainProblem
	for i, p := range d.Problems {
		givesValueOf := func(r Record) bool { return strings.Contains(p.Text(), strings.TrimSuffix(r.Value, ".")) }
		switch {
		case p.Record != r.Name:
		case givesValueOf(r):
			return &d.Problems[i]
		case match == nil && !slices.ContainsFunc(d.Records, givesValueOf):
			match = &d.Problems[i]
		}
	}
	return match
}

// CompareNames orders domains by the customer's zone and then by name, so that related domains are
// listed together.
func (d Domain) CompareNames(other Domain) int {
	return cmp.Or(strings.Compare(d.Zone(), other.Zone()), strings.Compare(d.Name, other.Name))
}

// Zone returns the DNS zone that the customer edits. Some records may belong in a zone below it.
func (d *Domain) Zone() string {
	zone := d.Name
	for _, r := range d.Records {
		if len(r.Zone) < len(zone) {
			zone = r.Zone
		}
	}
	return zone
}

// A Severity is the effect of a [DomainProblem].
type Severity string

// The values of [Severity].
const (
	SeverityBlocking Severity = "blocking" // stops mail from the domain, or from one From domain
	SeverityWarning  Severity = "warning"  // mail is sent, but something is wrong
	SeverityTip      Severity = "tip"      // optional advice
)

// A DomainProblem is one thing that is wrong with a domain.
type DomainProblem struct {
	Code        string           `json:"code" example:"record_missing" doc:"Machine-readable code. More will be added, so branch on severity and responsible."`
	Severity    Severity         `json:"severity" enum:"blocking,warning,tip" doc:"blocking: it stops mail from the domain, or from one of its From domains. warning: mail is sent. tip: optional advice."`
	Responsible ResponsibleParty `json:"responsible" enum:"customer,operator,none" doc:"Who must act: the owner of the domain's DNS, the platform, or nobody."`
	Message     string           `json:"message" doc:"What is wrong. It follows Accept-Language, except that the operator's problems are in English."`
	Remedy      string           `json:"remedy" doc:"What to do. If the operator is responsible, it names a request that an app token can make, or says that the operator must act. No punctuation follows a final name or value. A tip may have none."`
	Command     string           `json:"command,omitempty" doc:"Shell command with which an operator makes the request or the check that the remedy names. Absent if there is none."`
	Record      string           `json:"record" doc:"Name of the affected record in the customer's DNS, or empty."`
	Until       *time.Time       `json:"until" doc:"Time at which the problem ends or gets worse. Always set if nobody is responsible."`
}

// Summary returns the message, after the name of its record if it has one.
func (p DomainProblem) Summary() string {
	if p.Record == "" {
		return p.Message
	}
	return p.Record + ": " + p.Message
}

// Text returns the message and the remedy on one line.
func (p DomainProblem) Text() string { return strings.TrimSpace(p.Message + " " + p.Remedy) }

// IsAboutExistingRecords reports whether p warns that adding the domain's records may break others
// that the customer already has.
func (p DomainProblem) IsAboutExistingRecords() bool {
	prefixes := []string{"preflight_existing_", "preflight_subdomains_", "preflight_wildcard_"}
	return slices.ContainsFunc(prefixes, func(prefix string) bool { return strings.HasPrefix(p.Code, prefix) })
}

// FromDomains is the body of PUT /v1/domains/{domain}/from-domains.
type FromDomains struct {
	FromDomains []string `json:"from_domains" minItems:"1" maxItems:"20" example:"[\"customer.example\",\"news.customer.example\"]" doc:"Names that replace the list."`
}

// A RecordPurpose is the function of a [Record].
type RecordPurpose string

// The values of [RecordPurpose].
const (
	PurposeDelegation RecordPurpose = "delegation" // delegates the domain to authd
	PurposeDKIM       RecordPurpose = "dkim"       // publishes a DKIM key
	PurposeBounce     RecordPurpose = "bounce"     // the alias of the bounce host
	PurposeTracking   RecordPurpose = "tracking"   // the alias of the tracking host
	PurposeDMARC      RecordPurpose = "dmarc"      // publishes the DMARC policy
)

// A RecordStatus is the result of looking up a [Record] in the customer's DNS.
type RecordStatus string

// The values of [RecordStatus].
const (
	RecordFound     RecordStatus = "found"     // the name resolves to the data that authd serves
	RecordMissing   RecordStatus = "missing"   // the record does not exist
	RecordIncorrect RecordStatus = "incorrect" // something else is at the name
	RecordUnknown   RecordStatus = "unknown"   // not checked yet, or DNS did not answer
)

// A RecordFix is the change that the customer must make to a [Record]. It is empty
// if there is none.
type RecordFix string

// The values of [RecordFix].
const (
	FixAdd   RecordFix = "add"          // add the record
	FixName  RecordFix = "change_name"  // correct its name
	FixValue RecordFix = "change_value" // correct its value
	FixType  RecordFix = "change_type"  // correct its type
	FixWait  RecordFix = "wait"         // wait until all name servers have it
	FixOther RecordFix = "other"        // change other records, as the remedy says
)

// A Record is a DNS record that the customer must add, together with its status in the customer's
// DNS.
type Record struct {
	Purpose      RecordPurpose `json:"purpose" enum:"delegation,dkim,bounce,tracking,dmarc"`
	Type         string        `json:"type" example:"CNAME"`
	Name         string        `json:"name" example:"mailer1-x7k2._domainkey.customer.example"`
	Zone         string        `json:"zone" example:"customer.example" doc:"DNS zone to which the customer adds the record. The registered domain is assumed until the customer's name servers have responded."`
	RelativeName string        `json:"relative_name" example:"mailer1-x7k2._domainkey" doc:"Record name to enter in the control panel for that zone."`
	Value        string        `json:"value"`
	TTL          uint32        `json:"ttl"`
	Status       RecordStatus  `json:"status" enum:"found,missing,incorrect,unknown" doc:"If it is missing or incorrect, one of the domain's problems names the record. unknown: authd has no current result."`
	Observed     string        `json:"observed" doc:"What the customer's DNS has instead, or empty."`
	Fix          RecordFix     `json:"fix,omitempty" enum:"add,change_name,change_value,change_type,wait,other" doc:"Kind of change that the record needs, if any. wait: some name servers lack it. other: see the problem's remedy."`
}

// DomainList is one page of domains.
type DomainList struct {
	Version    string   `json:"version" doc:"Version of this page, which can be compared with that of a webhook message."`
	Items      []Domain `json:"items"`
	NextCursor string   `json:"next,omitempty" doc:"Cursor for the next page. Omitted on the last page."`
	Truncated  bool     `json:"truncated,omitempty" doc:"Whether a search with q has more matches. Use a longer search text to narrow them."`
}

// An AddDomainResult is the response to POST /v1/domains.
type AddDomainResult struct {
	SetupURL        string `json:"setup_url" example:"https://setup.acme.example/s/…" doc:"Secret setup link to send to the customer, valid for 30 days. The page shows the required records and checks them. Each request creates a new link, and earlier links remain valid. If empty, see setup_url_warning."`
	SetupURLWarning string `json:"setup_url_warning,omitempty" doc:"Reason why no setup link was created. The domain was still added."`
	Domain
}

// A NewDomain is the body of POST /v1/domains.
type NewDomain struct {
	Tenant      string     `json:"tenant" minLength:"1" maxLength:"63" example:"7731" doc:"ID of an existing tenant."`
	FromAddress string     `json:"from" minLength:"1" maxLength:"1024" example:"customer.example" doc:"What the customer typed: a domain, an email address or a URL."`
	Mode        DomainMode `json:"mode,omitempty" enum:"delegated,cname" doc:"cname, the default: the customer adds a few CNAMEs. delegated: the customer adds NS records. A registered domain such as customer.example is delegated as send.customer.example."`
	Pool        string     `json:"pool,omitempty" maxLength:"63" example:"default" doc:"Defaults to the tenant's pool. Any other must be open, unless an admin chooses it."`
	ChosenHosts
}

// ChosenHosts holds the names that a customer in CNAME mode wants instead of generated ones.
type ChosenHosts struct {
	ReturnPathDomain string `json:"return_path_domain,omitempty" maxLength:"1024" example:"bounces.customer.example" doc:"Name of the bounce host, exactly one label below the domain. Only for CNAME mode. A new domain gets a generated one if it is omitted. It cannot change once it was found, or an import named it."`
	TrackingDomain   string `json:"tracking_domain,omitempty" maxLength:"1024" example:"links.customer.example" doc:"Name of the link host, with the same rules as return_path_domain."`
}

// A DomainPatch is the body of PATCH /v1/domains/{domain}. Nil fields are left unchanged.
type DomainPatch struct {
	Pool         *string `json:"pool,omitempty" maxLength:"63"`
	DMARCPolicy  *string `json:"dmarc_policy,omitempty" maxLength:"1000" doc:"DMARC policy specific to this domain. An empty string clears it."`
	SigningScope *string `json:"signing_scope,omitempty" maxLength:"1024" doc:"Upper limit on the From domains that this domain signs for. If empty, only the customer's DNS determines the limit."`
}

// A KeyStage is a DKIM key's position in its life cycle.
type KeyStage string

// The values of [KeyStage], in the order in which a key passes through them. A retired key is
// finally revoked (RFC 6376, section 3.6.1), which frees its selector for another key.
const (
	KeyStandby KeyStage = "standby" // published, but not signing yet
	KeyActive  KeyStage = "active"  // signing
	KeyRetired KeyStage = "retired" // still published, but no longer signing
)

// Text returns the word that people see for s. It calls a key in [KeyStandby] "next".
func (s KeyStage) Text() string {
	if s == KeyStandby {
		return "next"
	}
	return string(s)
}

// A Key is a published DKIM key of a domain.
type Key struct {
	Selector  string    `json:"selector" example:"mailer1-x7k2" doc:"Later keys reuse the selector."`
	Algorithm string    `json:"algorithm" enum:"rsa,ed25519"`
	Bits      int       `json:"bits" example:"2048" doc:"Size of the public key."`
	Stage     KeyStage  `json:"stage" enum:"standby,active,retired" doc:"Only an active key signs. The next key has the stage standby."`
	Since     time.Time `json:"since" doc:"Time at which the stage began."`
	Imported  bool      `json:"imported" doc:"Whether the key was generated outside authd."`
}

// KeyDetails is what operators see of a key.
type KeyDetails struct {
	Key
	Until     *time.Time `json:"until" doc:"Expected end of the stage. Null if someone must act first."`
	Leaked    bool       `json:"leaked" doc:"Whether an emergency is replacing the key."`
	Pasted    bool       `json:"pasted,omitempty" doc:"Whether the customer's DNS has a TXT copy of the key, which only the customer can remove."`
	PublicKey string     `json:"public_key" doc:"Value of the TXT record that publishes the key."`

	DMARCResults *KeyDMARCResults `json:"dmarc_results,omitempty" doc:"Omitted until a report has been received."`
}

// An ExistingPrivateKey is the key with which an imported domain already signs.
type ExistingPrivateKey struct {
	Selector   string       `json:"selector" maxLength:"63" doc:"Selector under which the key is published."`
	PrivateKey SecretString `json:"private_key" maxLength:"16384" doc:"Unencrypted RSA or Ed25519 key: PEM or base64."`
}

// The methods below accept a domain's name or its ID. If several tenants have added the same
// name, they return [CodeAmbiguousDomain], and the caller must use the ID.

// AddDomain adds a customer's domain. The result contains the
// setup link and the records that the customer must add. Repeating the call returns the same domain
// with a new link.
func (c *Client) AddDomain(ctx context.Context, d NewDomain, options ...RequestOption) (AddDomainResult, error) {
	return c.write[AddDomainResult](ctx, http.MethodPost, v1Path("domains"), d, options)
}

// GetDomain returns the domain with the given name or ID.
func (c *Client) GetDomain(ctx context.Context, domain string, options ...RequestOption) (Domain, error) {
	return c.get[Domain](ctx, v1Path("domains", domain), options...)
}

// SetFromDomains replaces the list of names from which a domain's tenant sends mail.
func (c *Client) SetFromDomains(
	ctx context.Context, domain string, names []string, options ...RequestOption,
) (Domain, error) {
	path := v1Path("domains", domain, "from-domains")
	return c.write[Domain](ctx, http.MethodPut, path, FromDomains{names}, options)
}

// ChooseHosts renames a domain's bounce host or link host. A host cannot be renamed once a DNS
// check has found its record, or if an import gave it its name.
func (c *Client) ChooseHosts(
	ctx context.Context, domain string, hosts ChosenHosts, options ...RequestOption,
) (Domain, error) {
	return c.write[Domain](ctx, http.MethodPatch, v1Path("domains", domain, "hosts"), hosts, options)
}

// A DomainFilter selects domains for a list. Either Tenant or AllTenants must be set, so that a
// variable that is empty by mistake shows no customer the domains of others. The other fields are
// ignored if they have zero values.
type DomainFilter struct {
	Tenant     string
	AllTenants bool // allows Tenant to be empty, which selects the domains of every tenant

	// Query searches by ID or by any part of a name, and selects only the best matches.
	Query string
	// From selects the domain that each owner of this name, or else Tenant, uses for mail from it.
	From string

	Pool        string
	State       DomainState
	Status      DomainStatus
	NeedsRepair bool
	Problem     string // the code of a problem that the domain has
	Rotation    string // the ID of a rotation for which the domain still waits
	RotationDue bool   // the domain is verified, and signs with a key that is due for rotation

	// NeedsAttention selects the domains for which the operator must act, or whose records broke within
	// the last week, unless they are suspended or deleted.
	NeedsAttention bool
}

// check returns an error if f does not say whose domains it selects.
func (f DomainFilter) check() error {
	if f.Tenant == "" && !f.AllTenants {
		return errors.New("list domains: the filter's Tenant is empty: name a tenant, or set AllTenants")
	}
	return nil
}

func (f DomainFilter) options() []RequestOption {
	return []RequestOption{
		withQuery("q", f.Query),
		withQuery("from", f.From),
		withQuery("tenant", f.Tenant),
		withQuery("pool", f.Pool),
		withQuery("state", string(f.State)),
		withQuery("status", string(f.Status)),
		withQuery("problem", f.Problem),
		withQuery("rotation", f.Rotation),
		withFlag("needs_attention", f.NeedsAttention),
		withFlag("needs_repair", f.NeedsRepair),
		withFlag("rotation_due", f.RotationDue),
	}
}

// ListDomains iterates over the domains that match f, in the order of GET /v1/domains.
func (c *Client) ListDomains(ctx context.Context, f DomainFilter) iter.Seq2[Domain, error] {
	if err := f.check(); err != nil {
		return func(yield func(Domain, error) bool) { yield(Domain{}, err) }
	}
	return c.listAll[Domain](ctx, v1Path("domains"), f.options()...)
}

// UpdateDomain updates the fields of a domain that are not nil in p.
func (c *Client) UpdateDomain(
	ctx context.Context, domain string, p DomainPatch, options ...RequestOption,
) (Domain, error) {
	return c.write[Domain](ctx, http.MethodPatch, v1Path("domains", domain), p, options)
}

// DeleteDomain schedules a domain for deletion. The domain stops signing immediately and can be
// restored for at least 16 days, or 60 if its link host works.
func (c *Client) DeleteDomain(ctx context.Context, domain string, options ...RequestOption) (Domain, error) {
	return c.write[Domain](ctx, http.MethodDelete, v1Path("domains", domain), nil, options)
}

// PurgeDomain deletes a domain immediately and permanently.
func (c *Client) PurgeDomain(ctx context.Context, domain, reason string, options ...RequestOption) error {
	options = append([]RequestOption{WithReason(reason)}, options...)
	_, err := c.write[struct{}](ctx, http.MethodPost, v1Path("domains", domain, "purge"), nil, options)
	return err
}

// RestoreDomain cancels the scheduled deletion of a domain.
func (c *Client) RestoreDomain(ctx context.Context, domain string, options ...RequestOption) (Domain, error) {
	return c.write[Domain](ctx, http.MethodPost, v1Path("domains", domain, "restore"), nil, options)
}

// VerifyDomain checks the customer's DNS now, stores the result, and returns the domain.
func (c *Client) VerifyDomain(ctx context.Context, domain string, options ...RequestOption) (Domain, error) {
	return c.write[Domain](ctx, http.MethodPost, v1Path("domains", domain, "verify"), nil, options)
}
