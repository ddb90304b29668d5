// Package transfer serves zones to secondaries that run other name server software. It implements
// AXFR (RFC 5936), IXFR (RFC 1995) and NOTIFY (RFC 1996), authenticated with TSIG (RFC 8945).
//
// It refuses unsigned requests and supports only hmac-sha256. It never transfers zones in from
// other servers, and it does not store zones or keys, but gets them from a [Source]. Package zone
// receives the messages and passes the signed ones to a [Server]. Read [Server.Reply] first.
//
// The miekg/dns library packs, unpacks, signs and verifies the messages.
package transfer
