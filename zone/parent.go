package zone

import (
	"net/netip"

	"authd/zone/dnsdata"
)

// A ParentView describes the delegation of a zone, as reported by the authoritative servers of its
// parent zone.
type ParentView struct {
	Parent        dnsdata.Name
	Servers       []ParentServer
	Hosts         []ParentHost // replies from the addresses that the delegation leads to
	OperatorHosts []ParentHost // replies from the operator's addresses that are missing from the delegation
	// MatchingDS holds the data of all DS records that match the zone's signing keys, best first.
	// KeysProblem explains why the keys are unknown, if they are.
	MatchingDS  []string
	KeysProblem string
	// RequestedDS is the DS record that the signing secondary requests through CDS (RFC 7344).
	// During a key rollover it changes once all resolvers know the new key. It is empty if the
	// secondary requests none, or if another secondary lacks the key.
	RequestedDS string
	// ValidationProblem explains why resolvers could not validate all answers with the next DS
	// record. It is empty if they could.
	ValidationProblem string
}

// A ParentServer is one authoritative server of the parent zone, with the delegation that it
// reports.
type ParentServer struct {
	Server string // "name/address"
	// NS holds the sorted names of the delegated name servers. It is empty if there is no
	// delegation.
	NS   []dnsdata.Name
	Glue []Glue
	DS   []string // data of the DS records
	// ServesChildZone reports that the server is also authoritative for the child zone, which hides
	// its delegation.
	ServesChildZone bool
	// QueryProblem explains why the server gave no usable reply, such as a timeout or SERVFAIL.
	QueryProblem string
}

// Glue is the address that a parent zone publishes for a name server within the child zone.
type Glue struct {
	Name    dnsdata.Name
	Address netip.Addr
}

// A ParentHost describes the reply to an SOA query at one address of a zone's name server.
type ParentHost struct {
	Address      netip.Addr
	Primary      dnsdata.Name // MNAME of the SOA record; empty if the host does not serve the zone
	Serial       uint32       // of the SOA record; 0 if the host does not serve the zone
	Answer       string       // summary of the reply if the host does not serve the zone
	QueryProblem string       // why the host gave no usable reply
	LostUDP      bool         // the query over UDP got no reply, so any reply came over TCP
	// SignedUntil is the expiration of the SOA record's signature in Unix seconds, or 0 if the
	// record is unsigned.
	SignedUntil int64
}
