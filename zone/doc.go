// Package zone is an authoritative DNS server that answers from memory. It is made for very many
// small domains that send mail and share most of their records.
//
// The package knows nothing about key life cycles, Raft or HTTP: a DKIM key is only a name and a
// text, and a tenant is only a number. It does not resolve recursively or write to disk. Package
// [authd/zone/dnsdata] has the names and records that it serves.
//
// # From plans to answers
//
// The caller describes records in plans, and compiles each plan into an immutable value that holds
// the records in wire format. There are three kinds:
//
//   - A [Plan] describes a customer's domain, which is either delegated to this server or points to
//     it with CNAME records (see [Mode]). [Render] compiles it into [Answers].
//   - A [PoolPlan] describes the SPF, MX and other records that many domains share. [RenderPool]
//     compiles it into a [Pool].
//   - A [PlatformPlan] describes one of the operator's own zones, which holds the name servers and
//     the CNAME targets. [RenderPlatform] compiles it into a [Platform].
//
// An [Index] holds the results. A domain refers to its pool and platform zone by number, so either
// can change without rendering the domain again. An [Editor] changes an index while it is being
// queried.
//
// # Answering queries
//
// A [Responder] turns a query into a reply, without any I/O. [Listen] starts a [Server], which runs
// responders on UDP and TCP sockets, adds DNS cookies and rate limits, and passes signed messages
// to a [TSIGHandler].
//
// Answering a query takes no lock and allocates no memory, and the clock is read per batch rather
// than per query. The miekg/dns library parses record data and builds outgoing queries, but it is
// not used to answer queries.
//
// # Querying other servers
//
// A [Client] sends queries over TCP, for example to find out which serial of a zone another server
// has.
//
// # Design
//
//   - No query costs more than three times as much as a typical one. A name may have 127 labels, so
//     the lookup never searches once per label, and rendering rejects data that would make lookups
//     slow.
//   - UDP workers wait in the kernel on threads of their own. Go's scheduler has no priorities, so
//     it could delay a query by 10 ms behind a computation.
//   - An answer never crosses from one tenant to another. It follows CNAMEs and adds host addresses
//     only within the zones of one tenant and the platform zones.
//   - A server that may lack changes denies no name in a platform zone. See [Index.SetStaleAt].
//   - Rate limits truncate replies and never drop them. UDP source addresses can be forged, so a
//     client over its limit gets a short reply that makes a real resolver retry over TCP. See
//     [RateLimit].
//   - A differential test sends the same queries to authd, Knot and NSD. It lists every known
//     difference with the RFC that allows it. Any other difference is a bug.
//
// Read [authd/state] next, which decides on the plans. [authd/zone/transfer] serves zone
// transfers to secondaries.
package zone
