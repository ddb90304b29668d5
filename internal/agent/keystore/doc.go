// Package keystore holds the agent's signing keys, and keeps them equal to those of the nodes.
//
// A [Store] follows the nodes' change feed, and writes each key set to an encrypted file. The mail
// server can therefore sign even a customer's first message while no node is reachable. The store never
// generates keys, and never decides which key signs. It stops serving a key when its lease ends, and
// deletes all keys when its token is revoked.
//
// # Where to start
//
//   - [Store.Get] decides whether a stored [KeySet] is good enough, or a node must be asked.
//   - [Store.applyChanges] stores a page of the feed, and [Store.runFetch] stores the reply to a request
//     for a name that the feed omits.
//   - [replica] decides when to list the feed again. Each list goes into a new [generation], with the
//     changes since, and [replicaTx] reads and writes its key sets.
//   - [directory] opens and deletes the files, [dbFile] keeps bbolt from hanging on a damaged one, and
//     [cacheCipher] encrypts names and values.
//
// # A bad disk
//
// While a node answers, no state of the disk stops mail. The store replaces a damaged file, and writes a
// deleted one again. An error of the operating system is not damage: the store then serves from the file
// if it can read it, and keeps new keys in memory.
package keystore
