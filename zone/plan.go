package zone

import "net/netip"

// Mode is how a domain reaches us.
type Mode uint8

const (
	ModeDelegated Mode = 1 // the customer delegates a zone: we serve it
	ModeCNAME     Mode = 2 // the customer's CNAMEs point at target names we serve
)

// ServerName is one of the name-server names given to a customer:
// T.ns1.P1, answered with the addresses of name server ns1.
type ServerName struct {
	Name     Name
	Platform uint32 // number of the platform zone it lies in
	Server   string // "ns1": the label in every platform zone
}

// Target is an owner name in a platform zone that a customer's CNAME points at.
// The zero value means that there is none.
type Target struct {
	Name     Name
	Platform uint32 // number of the platform zone it lies in
}

// Targets are the names of a domain in CNAME mode. A delegated domain has DMARC alone, if it has a policy of its own.
type Targets struct {
	Keys     []Target // one a slot; the owner of a KeyRecord is one of these
	Bounce   Target
	Tracking Target
	DMARC    Target
}

// KeyRecord is a DKIM key record (RFC 6376 section 3.6.1) as keys hands it over.
type KeyRecord struct {
	Owner        Name   // delegated: <selector>._domainkey.<zone>, which may have dots; CNAME: a target
	TTL          uint32 // seconds
	Payload      string // "v=DKIM1; …", any length
	CountQueries bool   // queries are counted: see KeyQueryCounter
}

// Plan is what one domain should have in DNS. Render turns it into answers.
type Plan struct {
	// StorageVersion is that of the replicated data. A changed rule asks for the storage version that it came with, so
	// that nodes of two releases answer alike. Domains keep the answers of old rules until they change.
	StorageVersion uint16
	Mode           Mode
	Tenant         uint32 // number of the tenant: the bound of chasing and additional data
	Pool           uint32 // number of the pool whose mail, click and policy answers it shares
	Serial         uint32 // the domain's own counter

	Zone    Name         // delegated: the zone's apex
	Servers []ServerName // delegated: the NS set given to the customer
	Proven  bool         // delegated: false leaves only the server names answered

	Targets Targets

	Keys    []KeyRecord
	DMARC   string  // the domain's own policy; empty: delegated inherits the pool's, CNAME has none
	Records []RRset // extra records; owners within Zone, or (CNAME) none

	// Attachment travels with the branch in the same allocation and is never
	// served: the sealed keys and stage records of the domain's keys.
	Attachment []byte

	// KeysOf is a branch of the same delegated domain, whose keys and attachment are
	// taken in place of Keys and Attachment: what changes is something else.
	KeysFrom Answers
}

// PoolPlan is what the domains of one pool share.
type PoolPlan struct {
	StorageVersion    uint16 // as in Plan
	Number            uint32
	ID                string
	Serial            uint32
	SPF               []string     // mechanisms: "ip4:192.0.2.0/24", "include:vendor.example"
	SPFAll            string       // "~all" or "-all"
	MX                []MX         // of bounce hosts
	ReplyMX           []MX         // of delegated names, from which people write
	TrackingAddresses []netip.Addr // both families
	TrackingCNAME     Name         // instead of addresses
	CAA               []string     // CAs that may issue certificates for link hosts: "ca.example; accounturi=…"
	DMARC             string
	// IncludeBase is the name in a platform zone at which the SPF record is published
	// for others to include. The parts of one past SPFLimit are below it:
	// 1.<IncludeBase>, 2.<IncludeBase>, …
	IncludeBase Name
}

// SPFLimit is the longest SPF text published in one record, in octets, so that
// the answer stays within 512 (RFC 7208 section 3.4).
const MaxSPFLength = 450

// MX is one mail exchanger (RFC 1035 section 3.3.9).
type MX struct {
	Preference uint16 `cbor:"1,keyasint"`
	Host       Name   `cbor:"2,keyasint"`
}

// NameServer is a name server: a label in every platform zone with addresses.
type NameServer struct {
	Label     string // "ns1"
	Addresses []netip.Addr
}

// PlatformPlan is what a platform zone holds besides the targets of domains.
type PlatformPlan struct {
	StorageVersion uint16 // as in Plan
	Number         uint32
	Apex           Name
	Contact        Name // RNAME of the SOA (RFC 1035 section 3.3.13)
	Serial         uint32
	NS             []Name // the zone's own NS RRset
	Servers        []NameServer
	// Secondaries are name servers that other software runs. Their labels are not ns1, ns2, …, and no domain
	// has names below them.
	Secondaries []NameServer
	// Also are the addresses of secondaries that answer for delegated domains. The names of name servers that these
	// domains were given have them too, beside the server's own. The server's name in the zone has not.
	DelegatedSecondaryAddrs []netip.Addr
	Records                 []RRset // operator's records
	Includes                []RRset // parts of pools' SPF records, from Pool.Includes
	// Policy has the DMARC policy of all domains without one of their own. *.dmarc.<apex> points to it, so that a customer's record can
	// have the name of their domain here from the first day. Empty: there is none.
	DefaultDMARCTarget Name
}
