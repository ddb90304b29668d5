// Package agent runs beside a mail server. It signs the mail, or gives the mail server the keys with which mail is signed now.
//
// The agent asks the nodes of a cluster for documents of signing keys, keeps them, and serves them on loopback in the
// form of HashiCorp Vault, as a node does. So a mail server still signs if a node, or the whole cluster, does not
// answer. For mail servers that read files, the agent writes these files. Package connector serves mail vendors.
//
// The agent never makes keys, and never decides which key signs. It refuses to give a key that is older than hold,
// because authd revokes keys when no mail server may use them any more.
//
// # Decisions
//
//   - The agent next to a mail server has all keys before they are needed, so that a customer's first message is signed even while
//     no node answers. The price: each mail server has the keys of all customers (ahead.go).
//
// # Where things are
//
//   - config.go: the configuration file. deploy/agent.toml explains each key.
//   - agent.go: starts and stops everything.
//   - endpoint.go: answers the mail server. documents.go has what it answers, and says what is too old.
//   - milter.go: signs the mail of Postfix and Sendmail. milter_header.go says what a signature covers, and who the author is.
//     milter_from.go reads From: strictly, for mail from tenants.
//     milter_align.go rejects a login that sends as another tenant.
//     milter_sign.go signs, and milter_packet.go refuses what the library cannot read.
//   - ahead.go: keys that the mail server has not asked for yet.
//   - follow.go: hears which keys changed.
//   - cache.go: the documents on disk, encrypted.
//   - files.go: keys and tables for mail servers that read files. files_keep.go looks after them, and tables.go has
//     the form of each table.
//   - check.go: finds mistakes for people. reader.go knows whether the mail server can read the files.
//
// Package keyclient talks to the nodes and writes files safely.
package agent
