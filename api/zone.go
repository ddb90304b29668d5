package api

// A Zone is a platform zone: a zone that the platform owns and authd serves.
type Zone struct {
	ETagged

	Zone         string     `json:"zone" example:"p-dns.test"`
	Contact      string     `json:"contact" example:"hostmaster@p-dns.test" doc:"Mailbox in charge of the zone (its SOA's RNAME)."`
	ForCustomers bool       `json:"customers" doc:"New customers copy names in this zone into their DNS, and keep them permanently."`
	Serial       uint32     `json:"serial"`
	NS           []ParentNS `json:"ns" nullable:"false" doc:"The name servers with their addresses. The registrar needs both: as NS records, and as glue."`
	Records      []RRset    `json:"records" nullable:"false" doc:"The operator's own records."`
}

// ZoneSpec is the body of PUT /v1/zones/{zone}.
type ZoneSpec struct {
	Contact      string `json:"contact,omitempty" maxLength:"320" example:"hostmaster@p-dns.test" doc:"Mailbox in charge; hostmaster@ the zone if left out."`
	ForCustomers *bool  `json:"customers,omitempty" doc:"Whether new customers get names in the zone. They copy these into their DNS, and keep them permanently. Left out: an existing zone is unchanged. The first two new zones are for customers; later zones and reverse zones are not."`
}

// ZoneList is one page of platform zones.
type ZoneList struct {
	Items []Zone `json:"items" nullable:"false"`
	Next  string `json:"next,omitempty" doc:"Cursor of the next page; absent on the last."`
}

// A ParentDelegation holds the records that the parent of a platform zone must publish. The
// operator enters them at the registrar.
type ParentDelegation struct {
	Zone    string     `json:"zone" example:"p-dns.test"`
	NS      []ParentNS `json:"ns" nullable:"false"`
	Records []RRset    `json:"records" nullable:"false" doc:"The same as records of the parent zone."`
}

// A ParentNS is a name server in a delegation, with its glue addresses.
type ParentNS struct {
	Name      string   `json:"name" example:"ns1.p-dns.test."`
	Addresses []string `json:"addresses" nullable:"false" example:"[\"192.0.2.53\"]"`
}

// A NameServer is a [Server] at which the nodes answer. It has public addresses, and a name in
// every platform zone.
type NameServer struct {
	ETagged

	Label     string   `json:"name"`
	Addresses []string `json:"addresses"`
	Names     []string `json:"names"` // one per platform zone
}

// A NameServerSpec holds the public addresses of a [NameServer].
type NameServerSpec struct {
	Addresses []string `json:"addresses"`
}

// A ParentCheck compares the expected delegation of a platform zone with the one that its parent
// zone serves.
type ParentCheck struct {
	Zone               string             `json:"zone" example:"p-dns.test"`
	Status             string             `json:"status" enum:"same,differs,unknown,none" doc:"unknown: no server gave a useful answer. That says nothing about the delegation. none: there is nothing to compare, and detail says why."`
	Detail             string             `json:"detail,omitempty"`
	Want               ParentDelegation   `json:"want" doc:"What the parent should have. If a secondary signs the zone, a DS record is among records. It is absent while resolvers may still get answers without signatures: detail says why."`
	Parent             string             `json:"parent,omitempty" example:"test" doc:"The zone above."`
	Servers            []ParentServer     `json:"servers" nullable:"false" doc:"The parent's own servers, and what each says."`
	Differences        []ParentDifference `json:"differences" nullable:"false" doc:"The worst first."`
	Notes              []string           `json:"notes" nullable:"false" doc:"What could not be seen from this node, and which keys wait because of the zone."`
	UnreachableServers []ParentNS         `json:"silent,omitempty" doc:"authd's name servers, with the addresses that gave no answer to this node. Others may reach them."`
}

// A ParentServer holds the delegation that one name server of the parent zone returned.
type ParentServer struct {
	Server string     `json:"server" example:"a.nic.test./192.0.2.11"`
	NS     []ParentNS `json:"ns" nullable:"false" doc:"What it delegates to, with the glue it gives."`
	HasDS  bool       `json:"ds" doc:"It has a DS record."`
	// DSRecords holds the RDATA of the DS records.
	DSRecords     []string `json:"ds_records,omitempty" nullable:"false" example:"[\"12345 13 2 49FD46E6C4B45C55D4AC\"]" doc:"The DS records that it has."`
	UnknownReason string   `json:"unknown,omitempty" doc:"Why it gave no usable answer."`
}

// A ParentDifference is a mismatch in the delegation that the operator must fix at the registrar.
type ParentDifference struct {
	Kind    string `json:"kind" enum:"ds,undelegated,lame,glue,missing,extra"`
	Name    string `json:"name" example:"ns1.p-dns.test." doc:"The name server, or the zone."`
	Message string `json:"message" example:"the parent gives 192.0.2.9, authd has 192.0.2.53"`
	Remedy  string `json:"do" example:"change its addresses to 192.0.2.53" doc:"What to enter at the registrar."`
}
