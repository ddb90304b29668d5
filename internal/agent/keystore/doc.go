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
//   - [replica] manages the files. Each is a [generation], which holds one full list of the feed with the
//     changes since, and [cacheCipher] encrypts its names and values.
package keystore
