package api

import (
	"context"
	"net/http"
)

// ImportRequest is the body of POST /v1/import.
type ImportRequest struct {
	Items  []ImportItem `json:"items"`
	DryRun bool         `json:"dry_run,omitempty" doc:"Whether to report the results without making changes."`
}

// An ImportItem is one domain to import.
type ImportItem struct {
	Line        int        `json:"line,omitempty" doc:"Line number in your source file, echoed in the result."`
	Tenant      string     `json:"tenant" doc:"The tenant is created if it does not exist."`
	TenantName  string     `json:"tenant_name,omitempty"`
	Domain      string     `json:"domain" doc:"With mode, the exact name. Otherwise it is read like from in POST /v1/domains."`
	Mode        DomainMode `json:"mode,omitempty" enum:"delegated,cname"`
	Pool        string     `json:"pool,omitempty" doc:"Defaults to the tenant's pool."`
	DMARCPolicy string     `json:"dmarc_policy,omitempty"`
	FromDomains []string   `json:"from_domains,omitempty" maxItems:"20" doc:"Domains of the From addresses that the customer uses, which may be above the domain. *.NAME stands for the names below NAME. Defaults to the domain and its signing_scope."`

	AllowApexDelegation bool          `json:"allow_apex_delegation,omitempty" doc:"Whether to allow a public suffix, or the delegation of a registered domain itself."`
	DKIMSelectors       []string      `json:"dkim_selectors,omitempty" maxItems:"6" example:"[\"s1\",\"s2\"]" doc:"Selectors of the customer's CNAMEs, two or three per algorithm. They are generated if omitted."`
	CNAMETargets        *CNAMETargets `json:"cname_targets,omitempty" doc:"Names to which the customer's CNAMEs already point."`
	ChosenHosts

	ExistingKeys []ExistingPrivateKey `json:"existing_keys,omitempty" maxItems:"2" doc:"One private key per algorithm. They are assumed to be in use, so the domain is verified until a DNS check shows otherwise."`
	SigningScope string               `json:"signing_scope,omitempty" doc:"Highest From domain that existing_keys may sign for. Defaults to the highest of from_domains and the domain itself."`

	ID string `json:"id,omitempty" doc:"The ID that this tenant's domain had, if no backup has the domain. Take it only from your own database: it gives the tenant a key at the records that contain it."`
}

// An ImportBatchResult is the response to POST /v1/import.
type ImportBatchResult struct {
	Results       []ImportResult `json:"results" doc:"One result per item, in request order."`
	AddedCount    int            `json:"added_count"`
	ExistingCount int            `json:"existing_count"`
	RejectedCount int            `json:"rejected_count"`
	DryRun        bool           `json:"dry_run"`
}

// An ImportResult is the outcome for one [ImportItem].
type ImportResult struct {
	Line     int      `json:"line"`
	Tenant   string   `json:"tenant"`
	Domain   string   `json:"domain"`
	Status   string   `json:"status" enum:"added,exists,rejected" doc:"added: the domain was added. exists: the tenant already has this domain in this mode. rejected: the item was rejected; see problem."`
	DomainID string   `json:"domain_id,omitempty"`
	Problem  *Problem `json:"problem,omitempty"`

	DifferingFields map[string]string `json:"differing_fields,omitempty" doc:"If status is exists, the item's fields that differ from the existing domain, with the domain's values. The import does not change them. If existing_keys is among them, the keys were not imported."`
	RecordsToChange []RecordToChange  `json:"records_to_change,omitempty" doc:"Records that the customer must change because they point to names that authd does not serve."`
}

// A RecordToChange is a record in a customer's DNS that must point to a different target after an
// import.
type RecordToChange struct {
	Name     string `json:"name" example:"s1._domainkey.customer.example"`
	Type     string `json:"type" example:"CNAME"`
	OldValue string `json:"old_value" example:"s1.u42.provider.example." doc:"Current target of the record."`
	NewValue string `json:"new_value,omitempty" doc:"Required target of the record. Omitted in a dry run."`
}

// ImportDomains adds many domains in one request. It skips domains that already exist.
func (c *Client) ImportDomains(
	ctx context.Context, in ImportRequest, options ...RequestOption,
) (ImportBatchResult, error) {
	options = append([]RequestOption{c.replicated, withTimeout(bulkRequestTimeout)}, options...)
	return c.control[ImportBatchResult](ctx, http.MethodPost, v1Path("import"), in, options...)
}

// CNAMETargets holds CNAME targets that an admin has chosen for a new domain. authd generates those
// that are empty.
type CNAMETargets struct {
	DKIM     []string `json:"dkim,omitempty" maxItems:"6" doc:"CNAME targets for DKIM keys, two or three per algorithm, in selector order. Empty names are generated."`
	Bounce   string   `json:"bounce,omitempty"`
	Tracking string   `json:"tracking,omitempty"`
	DMARC    string   `json:"dmarc,omitempty"`
}
