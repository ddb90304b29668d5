package api

import (
	"context"
	"net/http"
	"slices"
	"strings"
	"time"
)

// AddSetupLinkRequest is the body of POST /v1/domains/{domain}/setup-links.
type AddSetupLinkRequest struct {
	ExpiresAt *time.Time `json:"expires_at,omitempty" doc:"Expiration time of the link, at most 90 days from now. Defaults to 30 days from now."`
	Language  string     `json:"language,omitempty" maxLength:"35" example:"de" doc:"Initial language of the page, which the customer can change. Defaults to the browser's."`
}

// A SetupLink is a secret URL of a domain's setup page.
type SetupLink struct {
	URL       string       `json:"url,omitempty" example:"https://setup.acme.example/s/…" doc:"Setup link to send to the customer. Anyone who has it can view the required records and trigger a DNS check. Omitted if the address of the setup pages is not set (PATCH /v1/settings)."`
	Secret    SecretString `json:"secret" doc:"Last part of the URL. Your own page can use it as a token to call GET /v1/setup."`
	ExpiresAt time.Time    `json:"expires_at"`
}

// Setup holds the data that a setup page shows. GET /v1/setup returns it to the holder of a setup
// link.
type Setup struct {
	Appearance Appearance `json:"appearance"`
	Domain     Domain     `json:"domain" doc:"Domain being set up, without its pool and keys, and without the details of the operator's problems."`
	TenantName string     `json:"tenant_name" example:"Initech" doc:"Name of the sending tenant, or empty if it has none. While domain.verified_at is null, the tenant's right to use the domain is unproven, so present the request as coming from your customer, not from you."`
	// UsedByOtherTenant warns the person who edits the DNS that another tenant also sends from these
	// addresses.
	UsedByOtherTenant bool              `json:"used_by_other_tenant,omitempty" doc:"Whether another account on the platform sends from the same addresses. Reported only after the domain is verified, so that third parties cannot identify customers."`
	FromDomain        string            `json:"from_domain" example:"initech.example" doc:"Highest name from which the account can send. The domain's from_domains lists those that it uses."`
	Zone              string            `json:"zone" example:"initech.example" doc:"DNS zone to which the customer adds the records."`
	DNSProvider       string            `json:"dns_provider,omitempty" example:"GoDaddy" doc:"Name of the zone's DNS provider, if recognized."`
	NeedsTrailingDot  bool              `json:"needs_trailing_dot,omitempty" doc:"Whether the DNS provider's control panel requires a trailing dot in values that are domain names."`
	ProviderHints     *DNSProviderHints `json:"provider_hints,omitempty" doc:"Known details of the DNS provider's control panel."`
	OneClickURL       string            `json:"one_click_url,omitempty" doc:"URL at the DNS provider where the customer can approve the change instead of copying records."`
	AvailableModes    []DomainMode      `json:"available_modes" enum:"delegated,cname" doc:"Setup modes available to the customer. There is only one if the domain has been verified, or if it is a registered domain, which should not be delegated."`
	Conflicts         []ExistingRecord  `json:"conflicts,omitempty" doc:"Existing records that a delegation would disable."`
	DMARCCNAMETarget  string            `json:"dmarc_cname_target,omitempty" example:"b6tk3kfkxn4hnxvvwmrgjm4jwa.dmarc.p-dns.test" doc:"Target of the CNAME record that is offered to customers without a DMARC record. Customers who undo the setup must also delete that record."`
	DMARCRecordName   string            `json:"dmarc_record_name,omitempty" example:"_dmarc" doc:"Name, relative to the zone, at which the problem dmarc_missing or dmarc_missing_with_reporting asks for a new record."`
	DMARCRecord       *Record           `json:"dmarc_record,omitempty" doc:"DMARC record that is offered to a customer without a policy, also after they have added it. List it after the domain's records, which omit it because mail does not wait for it. Unless it was found, one of the domain's problems names it. Omitted if the customer has a policy of their own, or must restore one."`
	FrameAncestors    []string          `json:"frame_ancestors,omitempty" example:"[\"https://app.acme.example\"]" doc:"Origins that may embed this page."`
	CheckedAt         *time.Time        `json:"checked_at,omitempty" doc:"Time of the last DNS check that is known to agree with this data. Omitted before the first check."`
	LinkExpiresAt     time.Time         `json:"link_expires_at,omitzero" doc:"Time at which the setup link expires or, if that is earlier, the domain is deleted."`
}

// Records returns all records that the customer must add and keep: those of the domain, and then
// [Setup.DMARCRecord]. The setup page and all its downloads list these.
func (s *Setup) Records() []Record {
	if s.DMARCRecord == nil {
		return s.Domain.Records
	}
	return append(slices.Clip(s.Domain.Records), *s.DMARCRecord)
}

// IsUnproven reports whether the page must ask its reader to check who made the request. That
// applies until the domain is first verified, because anyone can create an account with any name
// and add any domain.
func (s *Setup) IsUnproven() bool {
	return s.Domain.VerifiedAt == nil && (s.Domain.State == DomainPending || s.Domain.State == DomainDeleting)
}

// UnprovenMessageCode returns the code of the message that asks the reader of a setup page to check
// who made the request. The page shows it until the domain is first verified; see
// [Setup.IsUnproven].
func (s *Setup) UnprovenMessageCode() string {
	if s.TenantName == "" {
		return "unproven-unnamed"
	}
	return "unproven"
}

// DNSProviderHints describes a DNS provider's control panel, for instructions to customers.
type DNSProviderHints struct {
	HelpURL               string            `json:"help_url,omitempty" example:"https://www.godaddy.com/help/manage-dns-records-680" doc:"URL of the provider's instructions for adding records."`
	FieldLabels           map[string]string `json:"field_labels,omitempty" example:"{\"name\":\"Host\",\"CNAME\":\"Target\"}" doc:"Provider's English labels for form fields, where they differ from Name and Value. The key \"name\" gives the label of the name field, and a record type gives the label of that type's value field."`
	DelegationUnsupported bool              `json:"delegation_unsupported,omitempty" doc:"Whether the provider does not support NS records for subdomains. If so, offer CNAME mode first."`
}

// An ExistingRecord lists the records that already exist at one name in a customer's DNS.
type ExistingRecord struct {
	Name    string   `json:"name" example:"send.customer.example"`
	Records []string `json:"records" example:"[\"MX 10 mail.customer.example\"]"`
}

// A SetSetupModeRequest is the body of PUT /v1/setup/mode.
type SetSetupModeRequest struct {
	Mode DomainMode `json:"mode" enum:"delegated,cname"`
}

// AddSetupLink creates a link to a domain's setup page.
func (c *Client) AddSetupLink(
	ctx context.Context, domain string, l AddSetupLinkRequest, options ...RequestOption,
) (SetupLink, error) {
	return c.write[SetupLink](ctx, http.MethodPost, v1Path("domains", domain, "setup-links"), l, options)
}

// GetSetup returns the data for the setup page. The client's token must be the secret of a
// [SetupLink].
func (c *Client) GetSetup(ctx context.Context) (Setup, error) {
	return c.get[Setup](ctx, v1Path("setup"))
}

// CheckSetup checks the customer's DNS immediately and returns the updated data for the setup page.
func (c *Client) CheckSetup(ctx context.Context) (Setup, error) {
	return c.write[Setup](ctx, http.MethodPost, v1Path("setup", "check"), nil, nil)
}

// UpdateSetupMode switches the domain between delegation and CNAME mode. That is possible only until
// the domain is first verified.
func (c *Client) UpdateSetupMode(ctx context.Context, w SetSetupModeRequest) (Setup, error) {
	return c.write[Setup](ctx, http.MethodPut, v1Path("setup", "mode"), w, nil)
}

// A DomainConnectTemplate is a Domain Connect template, in the format of the public template
// repository. A DNS provider that has installed it adds its records when a customer agrees.
type DomainConnectTemplate struct {
	ProviderID          string                `json:"providerId" example:"acme.example" doc:"Domain Connect provider ID of the platform."`
	ProviderName        string                `json:"providerName" example:"Acme"`
	ServiceID           string                `json:"serviceId" example:"mail-zone-3yfq2c7a"`
	ServiceName         string                `json:"serviceName"`
	Version             int                   `json:"version"`
	LogoURL             string                `json:"logoUrl,omitempty"`
	Description         string                `json:"description"`
	VariableDescription string                `json:"variableDescription"`
	Shared              bool                  `json:"shared" doc:"Same as sharedProviderName, for DNS providers that implement an earlier version of the specification."`
	SharedProviderName  bool                  `json:"sharedProviderName" doc:"Whether links include the name of the sending account for the DNS provider to display."`
	MultiInstance       bool                  `json:"multiInstance" doc:"Whether the DNS provider must keep the records that it has added for another tenant."`
	SyncPubKeyDomain    string                `json:"syncPubKeyDomain" doc:"Domain that publishes the public key for verifying signed links."`
	SyncRedirectDomain  string                `json:"syncRedirectDomain,omitempty" doc:"Domain to which customers are redirected afterward."`
	Records             []DomainConnectRecord `json:"records"`
}

// FileName returns the file name that the public template repository requires for t.
func (t DomainConnectTemplate) FileName() string {
	return strings.ToLower(t.ProviderID + "." + t.ServiceID + ".json")
}

// A DomainConnectRecord is one record of a [DomainConnectTemplate].
type DomainConnectRecord struct {
	Type     string `json:"type" example:"NS"`
	Host     string `json:"host" example:"send"`
	PointsTo string `json:"pointsTo" example:"%id%.ns1.p-dns.test"`
	TTL      uint32 `json:"ttl"`
}
