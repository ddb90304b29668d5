package zone

import (
	"net/netip"

	"authd/zone/dnsdata"
)

// A Mode is the way in which a customer's DNS refers to authd.
type Mode uint8

const (
	ModeDelegated Mode = 1 // the customer delegates a zone, which authd serves
	ModeCNAME     Mode = 2 // the customer's CNAME records point to targets that authd serves
)

// A ServerName is a name server name that is specific to one delegated domain, such as
// <id>.ns1.<platform zone>. It resolves to the addresses of the shared name server, here ns1.
type ServerName struct {
	Name     dnsdata.Name
	Platform uint32 // number of the platform zone that contains Name
	Server   string // label of the shared name server, such as "ns1"
}

// A Target is a name in a platform zone to which a customer's CNAME record points. The zero value
// means that there is no target.
type Target struct {
	Name     dnsdata.Name
	Platform uint32 // number of the platform zone that contains Name
}

// Targets holds the CNAME targets of a domain in CNAME mode. A delegated domain uses only the DMARC
// target, and only if it has its own policy.
type Targets struct {
	Keys     []Target // one per key slot; each KeyRecord.Owner must be one of these
	Bounce   Target
	Tracking Target
	DMARC    Target
}

// A KeyRecord is a DKIM key record (RFC 6376, section 3.6.1) to be published.
type KeyRecord struct {
	Owner   dnsdata.Name // <selector>._domainkey.<zone> (the selector may have dots), or a CNAME target
	TTL     uint32       // in seconds; 0 forbids caching (RFC 1035, section 3.2.1)
	Payload string       // record text of any length, such as "v=DKIM1; p=..."
}

// A Plan describes the DNS records of one domain. [Render] compiles it into [Answers].
type Plan struct {
	// StorageVersion is the storage version of the replicated data. A changed rendering rule must
	// apply only from the version that introduced it, so that nodes of two releases serve the same
	// answers. A domain keeps its old answers until it is rendered again.
	StorageVersion uint16
	Mode           Mode
	Tenant         uint32 // tenant number; confines CNAME chains and additional records
	Pool           uint32 // number of the pool that supplies the mail, link host and DMARC records
	Serial         uint32 // the domain's part of the SOA serial, which is added to the pool's

	Zone    dnsdata.Name // zone apex (delegated mode only)
	Servers []ServerName // the NS set that the customer delegates to (delegated mode only)
	Proven  bool         // if false, only the names in platform zones are served (delegated mode only)

	Targets Targets
	NoSPF   bool // the bounce target authorizes no address (CNAME mode only)

	Keys    []KeyRecord
	DMARC   string          // the domain's own policy; if empty, a delegated zone serves the pool's
	Records []dnsdata.RRset // user-supplied records within Zone (delegated mode only)
}

// A NameServer is a name server whose addresses are published under the same label in every
// platform zone.
type NameServer struct {
	Label     string // such as "ns1"
	Addresses []netip.Addr
}

// A PlatformPlan describes the records of a platform zone, other than the targets of domains.
// [RenderPlatform] compiles it into a [Platform].
type PlatformPlan struct {
	StorageVersion uint16 // see Plan.StorageVersion
	Number         uint32
	Apex           dnsdata.Name
	Contact        dnsdata.Name // RNAME of the SOA record (RFC 1035, section 3.3.13)
	Serial         uint32
	NS             []dnsdata.Name // the NS RRset at the apex
	Servers        []NameServer
	// Secondaries lists the name servers that run other software. They must not use reserved labels
	// such as ns1, and domains have no names below them.
	Secondaries []NameServer
	// DelegatedSecondaryAddrs holds the addresses of the secondaries that also serve delegated
	// domains. They are added to the addresses of every [ServerName], but not to those of the
	// shared name servers.
	DelegatedSecondaryAddrs []netip.Addr
	Records                 []dnsdata.RRset // records supplied by the operator
	Includes                []dnsdata.RRset // the pools' SPF records, from Pool.Includes
	// DefaultDMARCTarget is the name that holds the DMARC policy for domains without one of their
	// own. The wildcard *.dmarc.<apex> is a CNAME to it, so that customers can point to their own
	// target from the start. If it is empty, no wildcard is published.
	DefaultDMARCTarget dnsdata.Name
	// ReducedServers lists those of Servers whose every [ServerName] has other addresses than the
	// shared name, because some are withdrawn.
	ReducedServers []NameServer
	// WhileStale, if not nil, is the zone without any withdrawal, which the index serves while it is
	// stale. It must have the same names. A stale node may be the last that works, and could not end
	// its own withdrawal.
	WhileStale *PlatformPlan
}

// NeutralSPF is the SPF record that authorizes no server and rejects none. It is served at the
// bounce target of a [Plan] with NoSPF, in place of the pool's record.
const NeutralSPF = "v=spf1 ?all"

// TTLs of the records that authd manages, in seconds. User-supplied records may have any TTL from
// MinTTL to MaxTTL. Replicated commands store or check TTLs, so a change needs a storage version.
const (
	TTLSOA        = 3600
	TTLNS         = 86400
	TTLNameServer = 3600 // A and AAAA records of name servers
	TTLMail       = 3600 // MX and SPF records of a pool
	TTLDMARC      = 3600 // DMARC policies and report authorizations
	TTLTracking   = 300
	TTLSerial     = 60  // the TXT record with a platform zone's serial
	TTLNegative   = 300 // SOA MINIMUM (RFC 2308, section 4)
)
