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
	RecoveredID         string   `json:"id,omitempty" doc:"For recovery after total data loss, the domain ID found in the customer's DNS. Reusing it keeps the customer's records valid." example:"b6tk3kfkxn4hnxvvwmrgjm4jwa"`
	ExistingTargetNames []string `json:"copied,omitempty" doc:"With id, the target names containing that ID to which the customer's records point."`
	NewDomain
}

// A RecoveredDomainIDList is the response to POST /v1/import/recover-ids.
type RecoveredDomainIDList struct {
	Results []RecoveredDomainID `json:"results" nullable:"false" doc:"One result per item, in request order."`
}

// A RecoveredDomainID is the result of searching one customer's DNS for the domain's former ID.
type RecoveredDomainID struct {
	Status                 string   `json:"status" enum:"found,none,exists,silent,refused" doc:"found: a record contains an ID. none: no record contains an ID. exists: the tenant already has this domain in this mode. silent: some of the customer's name servers did not respond. refused: the item is invalid."`
	ID                     string   `json:"id,omitempty"`
	ExistingTargetNames    []string `json:"copied,omitempty" doc:"Target names containing the ID to which the customer's records point."`
	ProvenMatch            string   `json:"proves,omitempty" enum:"tenant,name,none" doc:"Result of authenticating the ID with this node's key-encryption keys. tenant: it was issued for this tenant and domain. name: it was issued for this domain but another tenant. none: it belongs to another domain, or the key that issued it is missing."`
	MissingZonesAndServers []string `json:"lacks,omitempty" doc:"Platform zones and name servers that the target names require but that do not exist." example:"zone p-dns.example"`
	Detail                 string   `json:"detail,omitempty" doc:"Data found instead of an ID, or the name servers that did not respond."`
}

// An ImportBatchResult is the response to POST /v1/import.
type ImportBatchResult struct {
	Results     []ImportResult `json:"results" nullable:"false" doc:"One result per item, in request order."`
	NumAdded    int            `json:"added"`
	NumExisting int            `json:"exists"`
	NumRejected int            `json:"refused"`
	DryRun      bool           `json:"dry_run"`
}

// An ImportResult is the outcome for one [ImportItem].
type ImportResult struct {
	Line     int      `json:"line"`
	Tenant   string   `json:"tenant"`
	Domain   string   `json:"domain"`
	Status   string   `json:"status" enum:"added,exists,refused" doc:"added: the domain was added. exists: the tenant already has this domain in this mode. refused: the item was rejected; see problem."`
	DomainID string   `json:"id,omitempty"`
	Problem  *Problem `json:"problem,omitempty"`

	DifferingFields map[string]string `json:"differs,omitempty" doc:"If status is exists, the item's fields that differ from the existing domain, with the domain's values. The import does not change them."`
	RecordsToChange []RecordToChange  `json:"must_change,omitempty" doc:"Records that the customer must change because they point to names that authd does not serve."`
}

// A RecordToChange is a record in a customer's DNS that must point to a different target after an
// import.
type RecordToChange struct {
	Name     string `json:"name" example:"s1._domainkey.customer.example"`
	Type     string `json:"type" example:"CNAME"`
	OldValue string `json:"was" example:"s1.u42.provider.example." doc:"Current target of the record."`
	NewValue string `json:"value,omitempty" doc:"Required target of the record. Omitted in a dry run."`
}

// MaxBodySize is the maximum size of a request body in bytes, except for bulk operations.
const MaxBodySize = 1 << 20
