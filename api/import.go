package api

// ImportRequest is the body of POST /v1/import.
type ImportRequest struct {
	Items  []ImportItem `json:"items" nullable:"false"`
	DryRun bool         `json:"dry_run,omitempty" doc:"Say what would happen, and change nothing."`
}

// An ImportItem is one domain to import. Its tenant is created if necessary. If the item has no
// mode, its domain is interpreted like [NewDomain.From].
type ImportItem struct {
	Line int `json:"line,omitempty" doc:"Line in your file. The result has it too."`
	// ID and CopiedNames come from a [RecoveredID].
	ID          string   `json:"id,omitempty" doc:"After a loss of all data: the ID in the customer's DNS, so that the customer changes nothing." example:"b6tk3kfkxn4hnxvvwmrgjm4jwa"`
	CopiedNames []string `json:"copied,omitempty" doc:"With id: the names with this ID to which the customer's records point."`
	NewDomain
}

// A RecoveredIDList is the response to POST /v1/import/ids.
type RecoveredIDList struct {
	Results []RecoveredID `json:"results" nullable:"false" doc:"One per item, in the same order."`
}

// A RecoveredID is the result of searching one customer's DNS for the domain's former ID.
type RecoveredID struct {
	Status      string   `json:"status" enum:"found,none,exists,silent,refused" doc:"none: no record has an ID. exists: the tenant has this domain in this mode already. silent: not all name servers of the customer answered. refused: the item is wrong."`
	ID          string   `json:"id,omitempty"`
	CopiedNames []string `json:"copied,omitempty" doc:"The names with the ID to which the customer's records point."`
	Proves      string   `json:"proves,omitempty" enum:"tenant,name,none" doc:"What the ID proves with the key-encryption keys that this node has. tenant: it was made for this tenant and domain. name: it was made for this domain, and another tenant. none: it is another domain's, or the key from that time is missing."`
	Missing     []string `json:"lacks,omitempty" doc:"Platform zones and name servers that the names need, and that are missing." example:"zone p-dns.example"`
	Detail      string   `json:"detail,omitempty" doc:"What is there in place of an ID, or which name servers are silent."`
}

// An ImportResponse is the response to POST /v1/import.
type ImportResponse struct {
	Results  []ImportResult `json:"results" nullable:"false" doc:"One per item, in the same order."`
	Added    int            `json:"added"`
	Exists   int            `json:"exists"`
	Rejected int            `json:"refused"`
	DryRun   bool           `json:"dry_run"`
}

// An ImportResult is the outcome for one [ImportItem].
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

// A RecordToChange is a record in a customer's DNS that must point to a different target after an
// import.
type RecordToChange struct {
	Name     string `json:"name" example:"s1._domainkey.customer.example"`
	Type     string `json:"type" example:"CNAME"`
	OldValue string `json:"was" example:"s1.u42.provider.example." doc:"Where it points now."`
	Value    string `json:"value,omitempty" doc:"Where it must point. Absent in a dry run."`
}

// MaxBodySize is the maximum size of a request body in bytes, except for bulk operations.
const MaxBodySize = 1 << 20
