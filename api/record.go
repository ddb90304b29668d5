package api

// An RRset is the set of DNS records with one name and type.
type RRset struct {
	ETagged

	Name   string   `json:"name" example:"default._bimi" doc:"Relative to the zone; @ is the zone itself. If it is absolute, it has a final dot."`
	Type   string   `json:"type" example:"TXT"`
	TTL    uint32   `json:"ttl" example:"300"`
	Values []string `json:"values" nullable:"false"`
}

// A RecordSpec is the body of a PUT request for an RRset.
type RecordSpec struct {
	TTL    uint32   `json:"ttl,omitempty" minimum:"60" maximum:"86400" example:"300" doc:"Seconds. Left out: 300, and for TXT records at the zone itself 3600, which is the TTL of the SPF record beside them (RFC 2181 section 5.2)."`
	Values []string `json:"values" minItems:"1" maxItems:"100" nullable:"false" doc:"RDATA in presentation form (RFC 1035 section 5.1), names in it absolute. A TXT value may be bare text of any length. Blanks, line ends and curly quotes around a value are dropped; the reply shows what is stored."`
}

// A RecordList holds RRsets of a platform zone or a domain.
type RecordList struct {
	Items []RRset `json:"items" nullable:"false"`
}

// A RecordChange is the body of a PATCH request for an RRset.
type RecordChange struct {
	Add    []string `json:"add,omitempty" maxItems:"100" nullable:"false" example:"[\"token-of-this-challenge\"]" doc:"Values to add, written as in a PUT. Values that are there already stay."`
	Remove []string `json:"remove,omitempty" maxItems:"100" nullable:"false" doc:"Values to remove. Values that are not there are ignored."`
	TTL    uint32   `json:"ttl,omitempty" minimum:"60" maximum:"86400" example:"300" doc:"Seconds, for all values of this name and type from now on (RFC 2181 section 5.2). Left out: as it is, and 300 for the first value."`
}
