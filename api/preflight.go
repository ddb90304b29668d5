package api

import (
	"context"
	"net/http"
)

// A DNSPreflight describes what a customer's DNS contains before a domain is set up. It does not
// reveal whether any tenant has added the domain.
type DNSPreflight struct {
	Domain           string            `json:"domain" example:"send.customer.example"`
	Zone             string            `json:"zone" example:"customer.example" doc:"DNS zone to which the customer adds the records."`
	NameServers      []string          `json:"nameservers" nullable:"false" doc:"Name servers of the zone."`
	DNSProvider      string            `json:"dns_provider,omitempty" example:"Gandi" doc:"Name of the DNS provider that operates the name servers, if recognized."`
	NeedsTrailingDot bool              `json:"needs_trailing_dot,omitempty" doc:"Whether the DNS provider's control panel requires a trailing dot in values that are domain names."`
	ProviderHints    *DNSProviderHints `json:"provider_hints,omitempty" doc:"Known details of the DNS provider's control panel."`
	// ConflictingRecords lists existing records at the names that authd needs, and below a name
	// that would be delegated.
	ConflictingRecords []ExistingRecord `json:"conflicting_records" nullable:"false" doc:"Existing records that would stop working. Records for incoming mail are listed first."`
	InheritedRecords   []ExistingRecord `json:"inherited_records,omitempty" nullable:"false" doc:"Names that get these records from a wildcard, which would stop matching them. The customer keeps the answers by copying the records to each name, except within a delegated domain."`
	SubdomainPresence  string           `json:"subdomain_presence,omitempty" enum:"none,some,unknown" doc:"Whether names exist below the name to be delegated. Such names would stop resolving. some: at least one exists, even if conflicting_records lists none. unknown: the customer's name servers do not reveal this. Omitted if the name would not be delegated."`
	CAA                []string         `json:"caa" nullable:"false" doc:"CAs that may issue certificates for the name (RFC 8659). Empty if unrestricted."`
	DMARCPolicy        string           `json:"dmarc_policy" doc:"DMARC policy that applies to the name, or empty if there is none."`
	Notes              []string         `json:"notes" nullable:"false" doc:"Advice for the customer, most important first."`
	NotesData          []AdviceData     `json:"dns_warnings_data" nullable:"false" doc:"Machine-readable form of notes, in the same order."`
}

// IsConflictFree reports whether setting up the domain is known to break no existing record. It
// returns false if that is unknown.
func (p *DNSPreflight) IsConflictFree() bool {
	return len(p.ConflictingRecords) == 0 && len(p.InheritedRecords) == 0 && (p.SubdomainPresence == "" || p.SubdomainPresence == "none")
}

// MayRelyOnWildcard reports whether a wildcard in the customer's DNS could still be answering for the
// domain's name. Adding the domain's records would end that, so warn the customer if there is no
// [DNSPreflight] result.
func (d *Domain) MayRelyOnWildcard() bool {
	return d.State == DomainPending && d.Domain != d.RegisteredDomain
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
	Records []string `json:"records" nullable:"false" example:"[\"MX 10 mail.customer.example\"]"`
}

// PreflightDomain checks a customer's DNS before a domain is added. An empty mode means
// [ModeDelegated].
func (c *Client) PreflightDomain(ctx context.Context, domain string, mode DomainMode) (DNSPreflight, error) {
	req := newRequest(http.MethodGet, v1Path("preflight", domain))
	if mode != "" {
		req.query.Set("mode", string(mode))
	}
	return doJSON[DNSPreflight](ctx, c, req, nil)
}
