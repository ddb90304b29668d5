package zone

import "net/netip"

// ParentView is what the zone above one of ours says of it: its own servers were asked.
type ParentView struct {
	Parent        Name
	Servers       []ParentServer
	Hosts         []ParentHost // what answers at the addresses that they give
	OperatorHosts []ParentHost // what answers at addresses that only the zone's operator has
	// Fitting are the data of all DS records that fit the keys with which the zone is signed, the best first. NoKeys is why
	// they are not known.
	MatchingDS  []string
	KeysProblem string
	// Wanted is the one that the server that signs asks for (CDS, RFC 7344). While a new key takes the place of an old one,
	// it changes as soon as all resolvers know the new key. Empty: the server asks for none, or a copy lacks the key.
	RequestedDS string
	// Lacking is why resolvers could not check all answers by the DS record that would be next; empty: they could.
	ValidationProblem string
}

// ParentServer is one of the parent zone's servers, and what it says.
type ParentServer struct {
	Server  string // "name/address"
	Name    Name
	Address netip.Addr
	// NS are the names that it delegates to, sorted; none: it does not delegate.
	NS   []Name
	Glue []Glue
	DS   []string // data of its DS records
	// Same: it answers for the zone below itself, so its delegation cannot be seen.
	ServesChildZone bool
	// Unknown is why it said nothing that counts: it was silent, or answered SERVFAIL.
	QueryProblem string
}

// Glue is an address that a parent gives of a name server in the zone below.
type Glue struct {
	Name    Name
	Address netip.Addr
}

// ParentHost is what answers at a name server's address.
type ParentHost struct {
	Address      netip.Addr
	Primary      Name   // the first name of its SOA record (MNAME); empty: it does not serve the zone
	Answer       string // what it answers instead
	QueryProblem string // why it said nothing that counts
	// SignedUntil is when the signature of the SOA record ends, in seconds since 1970; 0: it has none.
	SignedUntil int64
}
