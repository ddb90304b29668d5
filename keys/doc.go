// Package keys generates and encrypts DKIM keys (RFC 6376, RFC 8463) and defines their life cycle.
//
// It knows nothing of DNS servers, Raft or tenants. Only [Pair], [KEKStore], [Generator] and
// [SigningService] use randomness, files or processes, and the replicated
// state machine calls none of them.
//
// # Life cycle
//
// A domain has one [Ring] of fixed selectors per algorithm. Each of them cycles through four
// stages, as in the pre-publication rollover of RFC 7583:
//
//	Empty → NextKey → Active → Retired → Empty
//
// [Ring.Next] holds all the rules. Requests do not move keys: they change the [Facts] or mark keys
// as stolen, and the rules do the rest. A ring reads no clock and queries no server, so it takes
// the same steps on every node.
//
// # Key pairs and records
//
// [Generate] creates a [Pair], and [ParseRecord] reads a [PublicKey] from a DKIM key record.
// [ParsePrivate] reads key files in PEM or base64. Both parsers reject weak keys. Printing a Pair
// shows only its public key.
//
// [Generator] runs in a child process, and [SigningService] on half of the CPUs, so that RSA work
// does not delay DNS answers.
//
// # Sealing
//
// A ring holds private keys only in sealed (encrypted) form; see [Key]. A [KEKStore] seals and
// opens them with a key-encryption key, or KEK. An attacker who can read the KEK file can decrypt
// every private key in a log, snapshot or backup. One who can only write the file can make new
// private keys unreadable, but needs the old KEK to read or replace existing ones.
//
// Read [authd/state] next. It stores the rings, and supplies their facts.
package keys
