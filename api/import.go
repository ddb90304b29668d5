package api

// ImportRequest is the body of POST /v1/import.
type ImportRequest struct {
	Items  []ImportItem `json:"items" nullable:"false"`
	DryRun bool         `json:"dry_run,omitempty" doc:"Whether to report the results without making changes."`
}

// An ImportItem is one domain to import. Its tenant is created if necessary. If the item has no
// mode, its domain is interpreted like [NewDomain.FromAddress].
type ImportItem struct {
	Line int `json:"line,omitempty" doc:"Line number in your source file, echoed in the result."`
	// RecoveredID and ExistingTargetNames come from a [RecoveredDomainID].
	RecoveredID         string   `json:"recovered_id,omitempty" doc:"For recovery after total data loss, the domain ID found in the customer's DNS. Reusing it keeps the customer's records valid." example:"b6tk3kfkxn4hnxvvwmrgjm4jwa"`
	ExistingTargetNames []string `json:"existing_target_names,omitempty" doc:"With recovered_id, the target names containing that ID to which the customer's records point."`
	TenantName          string   `json:"tenant_name,omitempty" maxLength:"200" doc:"Display name of the tenant."`
	NewDomain
}

// A RecoveredDomainIDList is the response to POST /v1/import/recover-ids.
type RecoveredDomainIDList struct {
	Results []RecoveredDomainID `json:"results" nullable:"false" doc:"One result per item, in request order."`
}

// A RecoveredDomainID is the result of searching one customer's DNS for the domain's former ID.
type RecoveredDomainID struct {
	Status                     string   `json:"status" enum:"found,not_found,exists,unreachable,rejected" doc:"found: a record contains an ID. not_found: no record contains an ID. exists: the tenant already has this domain in this mode. unreachable: some of the customer's name servers did not respond. rejected: the item is invalid."`
	ID                         string   `json:"id,omitempty"`
	ExistingTargetNames        []string `json:"existing_target_names,omitempty" doc:"Target names containing the ID to which the customer's records point."`
	VerifiedMatch              string   `json:"verified_match,omitempty" enum:"tenant_and_domain,domain_only,none" doc:"Result of authenticating the ID with this node's key-encryption keys. tenant_and_domain: it was issued for this tenant and domain. domain_only: it was issued for this domain but another tenant. none: it belongs to another domain, or the key that issued it is missing."`
	MissingZonesAndNameservers []string `json:"missing_zones_and_nameservers,omitempty" doc:"Platform zones and name servers that the target names require but that do not exist." example:"zone p-dns.example"`
	Detail                     string   `json:"detail,omitempty" doc:"Data found instead of an ID, or the name servers that did not respond."`
}

// An ImportBatchResult is the response to POST /v1/import.
type ImportBatchResult struct {
	Results       []ImportResult `json:"results" nullable:"false" doc:"One result per item, in request order."`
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

	DifferingFields map[string]string `json:"differing_fields,omitempty" doc:"If status is exists, the item's fields that differ from the existing domain, with the domain's values. The import does not change them."`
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

// MaxBodySize is the maximum size of a request body in bytes, except for bulk operations.
const MaxBodySize = 1 << 20
