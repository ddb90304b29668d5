package api

import (
	"context"
	"net/http"
)

// A Preflight describes what a customer's DNS contains before a domain is set up. It does not
// reveal whether any tenant has added the domain.
type Preflight struct {
	Domain           string            `json:"domain" example:"send.customer.example"`
	Zone             string            `json:"zone" example:"customer.example" doc:"Where the customer adds records."`
	NameServers      []string          `json:"name_servers" nullable:"false" doc:"Servers of that zone."`
	Provider         string            `json:"provider,omitempty" example:"Gandi" doc:"The company that runs these servers, if it is a common one."`
	NeedsTrailingDot bool              `json:"final_dot,omitempty" doc:"Their panel needs a dot at the end of each value that is a name."`
	ProviderHints    *DNSProviderHints `json:"panel,omitempty" doc:"What is known of their DNS settings."`
	// ConflictingRecords lists existing records at the names that authd needs, and below a name
	// that would be delegated.
	ConflictingRecords []ExistingRecord `json:"in_the_way" nullable:"false" doc:"Records that would stop working, those that receive mail first."`
	NamesBelow         string           `json:"below,omitempty" enum:"none,some,unknown" doc:"Whether there are names below the one that would be delegated. They would stop working. some: at least one, even if in_the_way has none. unknown: the customer's name servers don't show it. Absent: the name would not be delegated."`
	Wildcard           []string         `json:"wildcard,omitempty" nullable:"false" example:"[\"TXT \\\"v=DKIM1; p=\\\"\"]" doc:"Records that exist at *._domainkey, in CNAME mode. They conflict only with a pool that asks for the wildcard."`
	CAA                []string         `json:"caa" nullable:"false" doc:"The only CAs that may issue certificates for the name (RFC 8659). Empty: all may."`
	DMARC              string           `json:"dmarc" doc:"The policy that counts for the name. Empty: there is none."`
	Notes              []string         `json:"notes" nullable:"false" doc:"What the customer should know or do, the most important first."`
	NotesData          []AdviceData     `json:"notes_data" nullable:"false" doc:"The notes as data, in the same order."`
}

// IsConflictFree reports whether setting up the domain is known to break no existing record. It
// returns false if that is unknown.
func (p *Preflight) IsConflictFree() bool {
	return len(p.ConflictingRecords) == 0 && (p.NamesBelow == "" || p.NamesBelow == "none")
}

// DNSProviderHints describes a DNS provider's control panel, for instructions to customers.
type DNSProviderHints struct {
	HelpURL      string            `json:"help,omitempty" example:"https://www.godaddy.com/help/manage-dns-records-680" doc:"The provider's page on how to add records."`
	FieldLabels  map[string]string `json:"fields,omitempty" example:"{\"name\":\"Host\",\"CNAME\":\"Target\"}" doc:"What the provider calls fields that are not named Name and Value there, in English: \"name\", and the value by the type of the record."`
	NoDelegation bool              `json:"no_delegation,omitempty" doc:"NS records for a name below the domain are not possible. Offer CNAMEs first."`
}

// An ExistingRecord lists the records that already exist at one name in a customer's DNS.
type ExistingRecord struct {
	Name    string   `json:"name" example:"send.customer.example"`
	Records []string `json:"records" nullable:"false" example:"[\"MX 10 mail.customer.example\"]"`
}

// Preflight checks a customer's DNS before a domain is added. An empty mode means
// [ModeDelegated].
func (c *Client) Preflight(ctx context.Context, domain string, mode DomainMode) (Preflight, error) {
	req := newRequest(http.MethodGet, v1Path("preflight", domain))
	if mode != "" {
		req.query.Set("mode", string(mode))
	}
	return doJSON[Preflight](ctx, c, req, nil)
}
