// Package zone answers DNS queries from memory.
//
// Other packages describe the records of a domain in a [Plan]. [Render] compiles a plan into
// wire-format [Answers], an [Index] holds the answers of all domains, and a [Server] serves them.
// Read those types first, and then package cluster/state, which decides on the plans.
//
// The package knows nothing about key life cycles, Raft or HTTP: a DKIM key is only a name and a
// text, and a tenant is only a number. It does not resolve recursively or write to disk, and it
// leaves zone transfers to package zone/transfer.
//
// Answering a query takes no lock and allocates no memory, and the clock is read per batch rather
// than per query. The miekg/dns library parses record data and builds outgoing queries, but it is
// not used to answer queries.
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
//   - Rate limits truncate replies and never drop them. UDP source addresses can be forged, so a
//     client over its limit gets a short reply that makes a real resolver retry over TCP. See
//     [RateLimit].
//   - The command "authd check --outside" resolves names with the same code as the nodes (package
//     internal/dnsprobe), but starts at the root servers, so that no cache hides a stale
//     delegation.
//   - A differential test sends the same queries to authd, Knot and NSD. Every known difference is
//     listed in differential_rules_test.go with the RFC that allows it. Any other difference is a
//     bug.
//
// # Files
//
// A query passes through server.go, respond.go, index.go, lookup.go and reply.go.
//
// Sockets:
//   - server.go starts and stops the server; udp_*.go and tcp*.go read and write messages.
//   - server_inherit.go hands the sockets over to a new process.
//   - server_overflow_*.go reads the kernel's count of dropped datagrams.
//
// Messages:
//   - query.go parses a query, respond.go assembles the reply, and reply.go writes its records.
//   - cookie.go (RFC 9018) and source.go identify the client; server_limit.go applies the rate
//     limits.
//   - server_tsig.go passes signed messages to a [TSIGHandler].
//
// Lookup:
//   - hash.go splits and hashes a name, index.go finds its domain, lookup.go finds the records, and
//     additional.go adds host addresses. lookup_result.go holds the result and its limits.
//   - prefetch*.go prefetches the memory for a batch of queries.
//
// Rendering:
//   - plan.go defines the plans; render.go, pool.go and platform.go validate and compile them, with
//     the help of build.go and checks.go.
//   - answers.go defines the result and block.go its memory layout; validate.go checks answers that
//     were read from disk.
//   - editor.go and bulk_load.go add answers to the index.
//
// User-supplied records:
//   - name.go, rrset.go and ttl.go define the parts of a record.
//   - rdata*.go validates the data of each type. Start there to add a record type.
//   - parse_names.go parses names, spf.go and dmarc.go validate mail policies, and
//     rrset_conflicts.go finds records that cannot coexist.
//
// Statistics:
//   - stats.go counts all queries; key_query_counter.go counts those for keys that no longer sign.
//
// Other servers:
//   - client.go sends queries, propagation.go checks that a server has caught up, and dump.go lists
//     the records that are served.
package zone
