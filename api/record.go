package api

// An RRset is the set of DNS records with one name and type.
type RRset struct {
	ETagged

	Name   string   `json:"name" example:"default._bimi" doc:"Record name relative to the zone, or @ for the apex. Absolute names end with a dot."`
	Type   string   `json:"type" example:"TXT"`
	TTL    uint32   `json:"ttl" example:"300"`
	Values []string `json:"values" nullable:"false"`
}

// A RecordSpec is the body of a PUT request for an RRset.
type RecordSpec struct {
	TTL    uint32   `json:"ttl,omitempty" minimum:"60" maximum:"86400" example:"300" doc:"TTL in seconds. Defaults to 300, or to 3600 for TXT records at the apex, which must match the TTL of the SPF record there (RFC 2181, section 5.2)."`
	Values []string `json:"values" minItems:"1" maxItems:"100" nullable:"false" doc:"Record data in presentation format (RFC 1035, section 5.1), with absolute names. A TXT value may be unquoted text of any length. Surrounding spaces, line breaks and curly quotes are removed; the response shows the stored values."`
}

// A RecordList holds RRsets of a platform zone or a domain.
type RecordList struct {
	Items []RRset `json:"items" nullable:"false"`
}

// A RecordChange is the body of a PATCH request for an RRset.
type RecordChange struct {
	Add    []string `json:"add,omitempty" maxItems:"100" nullable:"false" example:"[\"token-of-this-challenge\"]" doc:"Values to add, in the same format as for PUT. Values that already exist are kept."`
	Remove []string `json:"remove,omitempty" maxItems:"100" nullable:"false" doc:"Values to remove. Values that do not exist are ignored."`
	TTL    uint32   `json:"ttl,omitempty" minimum:"60" maximum:"86400" example:"300" doc:"TTL in seconds for all values of this name and type (RFC 2181, section 5.2). Defaults to the current TTL, or to 300 for a new record set."`
}
