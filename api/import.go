package api

// Import is the body of POST /v1/import.
type ImportRequest struct {
	Items  []ImportItem `json:"items" nullable:"false"`
	DryRun bool         `json:"dry_run,omitempty" doc:"Say what would happen, and change nothing."`
}

// ImportItem is one domain to claim. Tenants that are missing are added. A domain without a mode is what the customer typed, as from.
type ImportItem struct {
	Line int `json:"line,omitempty" doc:"Line in your file. The result has it too."`
	// ID and Copied are what FoundID has.
	ID          string   `json:"id,omitempty" doc:"After a loss of all data: the ID in the customer's DNS, so that the customer changes nothing." example:"b6tk3kfkxn4hnxvvwmrgjm4jwa"`
	CopiedNames []string `json:"copied,omitempty" doc:"With id: the names with this ID to which the customer's records point."`
	NewDomain
}

// FoundIDs is what customers' DNS has of the IDs that their domains had.
type RecoveredIDList struct {
	Results []RecoveredID `json:"results" nullable:"false" doc:"One per item, in the same order."`
}

// FoundID is what the DNS of one customer has.
type RecoveredID struct {
	Status      string   `json:"status" enum:"found,none,exists,silent,refused" doc:"none: no record has an ID. exists: the tenant has this domain in this mode already. silent: not all name servers of the customer answered. refused: the item is wrong."`
	ID          string   `json:"id,omitempty"`
	CopiedNames []string `json:"copied,omitempty" doc:"The names with the ID to which the customer's records point."`
	Proves      string   `json:"proves,omitempty" enum:"tenant,name,none" doc:"What the ID proves with the key-encryption keys that this node has. tenant: it was made for this tenant and domain. name: it was made for this domain, and another tenant. none: it is another domain's, or the key from that time is missing."`
	Missing     []string `json:"lacks,omitempty" doc:"Platform zones and name servers that the names need, and that are missing." example:"zone p-dns.example"`
	Detail      string   `json:"detail,omitempty" doc:"What is there in place of an ID, or which name servers are silent."`
}

// Imported is what became of an import.
type ImportResponse struct {
	Results  []ImportResult `json:"results" nullable:"false" doc:"One per item, in the same order."`
	Added    int            `json:"added"`
	Exists   int            `json:"exists"`
	Rejected int            `json:"refused"`
	DryRun   bool           `json:"dry_run"`
}

// ImportResult is what became of one item.
type ImportResult struct {
	Line    int      `json:"line"`
	Tenant  string   `json:"tenant"`
	Domain  string   `json:"domain"`
	Status  string   `json:"status" enum:"added,exists,refused" doc:"exists: the tenant has this domain in this mode already."`
	ID      string   `json:"id,omitempty"`
	Problem *Problem `json:"problem,omitempty"`

	DifferingFields map[string]string `json:"differs,omitempty" doc:"exists: the item's fields that differ from the domain, each with the domain's value. The import changes none of them."`
	RecordsToChange []RecordToChange  `json:"must_change,omitempty" doc:"Records that the customer must change, because they point to names that authd does not serve."`
}

// MovedRecord is a record in a customer's DNS that has to lead somewhere else.
type RecordToChange struct {
	Name     string `json:"name" example:"s1._domainkey.customer.example"`
	Type     string `json:"type" example:"CNAME"`
	OldValue string `json:"was" example:"s1.u42.provider.example." doc:"Where it points now."`
	Value    string `json:"value,omitempty" doc:"Where it must point. Absent in a dry run."`
}

const MaxBodySize = 1 << 20 // bytes
