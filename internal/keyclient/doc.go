// Package keyclient contains the code that the agent and the connector share to obtain private keys
// from a cluster and to store them locally.
//
//   - [FailoverClient] sends requests with failover and follows the feed of key changes.
//   - [ClientConfig] and [ReadSecret] load credentials.
//   - [AtomicDir] writes files atomically, and [Sealer] encrypts their contents.
//   - [ProbeNodes] and [Problem] support the check command of each program.
//
// The package does not decide which keys to fetch or what to do with them.
package keyclient
