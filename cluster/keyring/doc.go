// Package keyring makes what a command needs and the replicated machine must not make: IDs, new
// keys, and encrypted secrets. It also opens keys and secrets again, for those who may have them.
//
// A private key reaches the log only encrypted. The key for that, the key-encryption key, is in a file
// on each node, and never in the replicated data. Several versions of it may be in use, while an
// operator replaces it.
//
// maker.go makes and opens keys, ids.go makes IDs of domains, and secrets.go does this with the platform's secrets. sealer.go
// encrypts, and finds out whether this node can decrypt what the cluster has.
//
// Package keys says what a key is, and when a ring needs the next one. Its Source makes key pairs.
//
// # Decisions
//
//   - A separate process generates keys. An RSA key takes 50 ms of processor time, and Go cannot run that at a low priority.
package keyring
