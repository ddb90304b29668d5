package api

import "time"

// DiagnosisKeyCompromised is the code of a [CompromiseWarning].
const DiagnosisKeyCompromised = "key_compromised"

// A CompromiseWarning warns that signatures made with compromised keys of a domain still verify. A
// key is compromised if it was declared stolen, or if a former tenant of the domain may have it.
type CompromiseWarning struct {
	Diagnosis
	Domain   string           `json:"domain" example:"send.customer.example"`
	DomainID string           `json:"domain_id"`
	Keys     []CompromisedKey `json:"keys" nullable:"false"`
}

// A CompromisedKey is one key of a [CompromiseWarning].
type CompromisedKey struct {
	ID             uint32     `json:"id,omitempty" doc:"ID of the key. Omitted if the domain no longer has the key."`
	Selector       string     `json:"selector,omitempty" example:"2601-3kfkxn"`
	ExposureReason string     `json:"exposure_reason" enum:"active,published,cached,customer_txt_record" doc:"Reason why the key's signatures still verify. active: it is the active key. published: authd still serves it. cached: resolvers may still have it cached. customer_txt_record: it is in a TXT record that only the customer can delete."`
	VerifiesUntil  *time.Time `json:"verifies_until" doc:"Latest time at which the key's signatures stop verifying, provided that all nodes and secondaries work. Null if unknown."`
}
