// Package keyring generates the values that commands need but the deterministic state machine
// cannot produce: IDs, new DKIM keys and encrypted secrets. It also decrypts keys and secrets. It
// does not authorize callers.
//
// A private key reaches the log only after it is sealed (encrypted) with the key-encryption key, or
// KEK. Each node reads the KEK from a file or a program, and it is never in the replicated data.
// Several versions of it may be in use while an operator rotates it.
//
// Start with [Keyring]. [CheckKEK] and [Keyring.CheckSealing] check that a node can decrypt the
// cluster's data.
//
// Package keys defines the key life cycle, and its [keys.PairSource] supplies key pairs.
//
// # Decisions
//
//   - A separate process generates keys. An RSA key takes 50 ms of CPU time, and Go cannot run a
//     goroutine at a low priority.
package keyring
