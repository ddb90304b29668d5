// Package transfer copies zones to name servers that run other software: AXFR (RFC 5936), IXFR (RFC 1995) and
// NOTIFY (RFC 1996), always signed with a shared key (TSIG, RFC 8945).
//
// It refuses what is not signed, and knows one algorithm, hmac-sha256. It takes no zones from others, and does
// not know where zones and keys come from: see Source. Package zone receives the messages, and hands over those
// that are signed. The main way is Server.Reply in server.go, then write.go.
//
// Messages are packed, unpacked, signed and verified by miekg/dns.
package transfer
