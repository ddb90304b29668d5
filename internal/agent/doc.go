// Package agent runs beside a mail server. It either signs the server's mail or supplies the server
// with the current DKIM keys.
//
// The agent fetches signing keys from the nodes of a cluster, caches them, and serves them on a
// loopback address with the HashiCorp Vault API, as a node does. The mail server can therefore keep
// signing while a node or the whole cluster is unreachable.
//
// The agent never generates keys and never decides which key signs. It stops serving a key when
// its lease ends, and deletes all keys when its token is revoked.
//
// # Prefetching
//
// By default the agent fetches all keys before they are needed, so that a customer's first message
// is signed even while no node is reachable. The cost is that every mail server has the keys of all
// customers.
//
// # Where to start
//
//   - [Run] starts and stops all components. [Check] diagnoses a configuration, and
//     deploy/agent.toml documents the configuration file.
//   - [keyStore] holds the keys that the mail server has requested, follows the change feed, and
//     expires old keys. [keyPrefetcher] holds the other keys, and [diskCache] persists both,
//     encrypted.
//   - [vaultHandler] serves keys over HTTP.
//   - [mailFilter] signs mail for Postfix. [mailHeader] selects the signed header fields and finds
//     the author, [outsideOrigin] recognizes forwarded mail, [milterSession.decide] signs or
//     refuses each message, and [validatingMilterListener] rejects packets that the milter library
//     cannot handle.
//   - [failoverClient] talks to the nodes, and learns of new ones.
//   - [privateDir] writes files safely.
package agent
