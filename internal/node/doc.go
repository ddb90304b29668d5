// Package node runs one node of a cluster. It also implements the commands that work on a node's
// files: creating a cluster, joining one, recovering from the last surviving node, and inspecting
// backups.
//
// The package reads the configuration, opens sockets, and starts and stops the components of a
// node. It makes no decisions about DNS, keys or replication; packages zone, keys and cluster do.
//
// To see how a node runs, start with [ServeCmd] and the process type, whose start method opens the
// components in order. nodeConfig describes the configuration file. To see how a machine becomes a
// node, start with [Installer].
//
// # Design
//
//   - A restart applies a new release or configuration. The DNS sockets are closed meanwhile, so that
//     resolvers ask another node at once instead of waiting for a queued query.
//   - Root needs no token. Each node has a Unix socket for its own user and root, who can read its
//     data and keys anyway. A lost admin token is therefore recoverable.
package node
