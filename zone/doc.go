// Package zone answers DNS queries from memory.
//
// Other packages say what a domain should have in DNS (a Plan). This package makes the answers
// from it (a Branch), keeps all branches in an index (the Tree), and serves them.
//
// It does not know keys, tenants, Raft or HTTP. A DKIM key comes here as a name and a text. It
// does not look names up for others, transfer zones, or write to disk.
//
// A query takes no lock, allocates no memory, and does not ask what time it is. The library
// miekg/dns parses record data and builds outgoing queries. It is not used to answer queries.
//
// # Decisions
//
//   - No query costs more than three times as much as a typical one. A name may have 127 labels, so no code searches at each
//     label. authd refuses a change that would make queries search for long (answer.go).
//   - DNS threads belong to the kernel, not to Go's scheduler. Go has no priorities, so a query could wait 10 ms behind a
//     computation (udp_thread_linux.go).
//   - An answer never crosses from one tenant to another. An answer may follow aliases, and add the addresses of mail hosts. It
//     does so only in the zones of one tenant and in the platform zones.
//   - Rate limits shorten answers, and never drop them. A UDP source address can be forged. A client that exceeds a limit gets a
//     short reply that tells it to use TCP. Real resolvers do that (server_limit.go).
//   - authd check --outside resolves names with the same code as the nodes, but starts at the root servers. So no cache hides an old
//     delegation (internal/dnsprobe/root.go).
//   - All differences from Knot and NSD are listed. A test sends them the same queries. differential_rules_test.go has each
//     difference, with the RFC that allows it. Any other difference is a bug.
//
// # Where things are
//
// A query goes through server.go, respond.go, tree.go, lookup.go and reply.go.
//
// Sockets:
//   - server.go starts and stops the server. udp_*.go and tcp*.go read and write.
//   - server_inherit.go gives the sockets to a new process.
//   - server_overflow_*.go asks the kernel how many queries it dropped.
//
// One message:
//   - query.go parses it. respond.go checks it and puts the reply together. reply.go writes
//     the records.
//   - cookie.go (RFC 9018) and source.go say who asks. server_limit.go has the rate limits.
//
// Finding the answer:
//   - hash.go takes a name apart. tree.go finds its branch. lookup.go finds the records.
//     additional.go adds addresses of hosts. answer.go holds what was found, and its limits.
//   - prefetch_batch.go and prefetch*.go load the memory for a whole batch of queries.
//
// Making answers:
//   - plan.go says what a domain should have. render.go, pool.go and platform.go check it and
//     make the answers. build.go and checks.go help them.
//   - branch.go is the result. block.go is its layout in memory. inspect.go checks one that was
//     read from disk.
//   - editor.go and fill.go put branches into the index.
//
// Records that people write:
//   - name.go, rrset.go and ttl.go are the parts of a record.
//   - rdata*.go checks the data of each record type: a new type begins there.
//   - written.go checks names, spf.go and policy.go check what receivers of mail read,
//     together.go finds records that must not stand side by side.
//
// Counting queries:
//   - stats.go counts all. key_query_counter.go counts those for keys that no longer sign.
//
// Asking other servers:
//   - client.go sends questions, propagation.go waits until a server gives the expected answers, and
//     served.go lists what a branch answers.
//
// Read cluster/state next: it decides what the plans are.
package zone
