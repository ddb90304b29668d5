// Package keyclient contains what the agent and the connector both need to obtain private keys
// from a cluster and to keep them on a machine.
//
//   - [Nodes] sends requests with failover and follows the feed of key changes.
//   - [ClientConfig] and [ReadSecret] load credentials.
//   - [Dir] writes files atomically, and [Sealer] encrypts their contents.
//   - [Probe] and [Problem] support the check command of each program.
//
// The package does not decide which keys to fetch or what to do with them.
package keyclient
