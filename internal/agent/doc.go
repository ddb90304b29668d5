// Package agent runs beside a mail server. It either signs the server's mail or supplies the server
// with the current DKIM keys.
//
// The agent keeps a replica of the signing keys, which the change feed of a cluster's nodes fills. The
// mail server can therefore sign even a customer's first message while no node is reachable. The cost
// is that every mail server has the keys of all customers, unless prefetch is turned off.
//
// The agent never generates keys and never decides which key signs. It stops serving a key when
// its lease ends, and deletes all keys when its token is revoked.
//
// # Where to start
//
//   - [Run] starts and stops all components. [Check] diagnoses a configuration, and
//     deploy/agent.toml documents the configuration file.
//   - [keyStore] follows the change feed, asks for the names that it omits, and expires old keys.
//     [replica] holds the keys, encrypted.
//   - [vaultHandler] serves keys on a loopback address with the HashiCorp Vault API, as a node does.
//   - [mailFilter] signs mail for Postfix. [mailHeader] selects the signed header fields and finds
//     the author, [outsideOrigin] recognizes forwarded mail, [milterSession.decide] signs or
//     refuses each message, and [validatingMilterListener] rejects packets that the milter library
//     cannot handle.
//   - [failoverClient] talks to the nodes, and learns of new ones.
package agent
