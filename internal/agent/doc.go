// Package agent runs beside a mail server. It either signs the server's mail or supplies the server
// with the current DKIM keys.
//
// Three packages do the work: [failover] talks to the nodes, [keystore] holds the keys of all customers,
// and [signer] is the milter. This package reads the configuration, which deploy/agent.toml documents,
// and connects them.
//
// # Where to start
//
//   - [Run] starts and stops all components.
//   - [vaultHandler] serves keys to rspamd, Exim and KumoMTA with the HashiCorp Vault API, as a node does.
//   - [Check] diagnoses a configuration, and the agent that runs with it.
//   - [Export] writes the keys to files, for OpenDKIM.
package agent
