// Package node runs one node of a cluster, and has the commands that need a node's files: those
// that prepare a cluster or a machine, take the last node that is left, and read snapshots.
//
// It reads the configuration, opens sockets, and starts and stops the parts of a node. It decides
// nothing about DNS, keys or replication: read zone, keys and cluster for these.
//
// # Decisions
//
//   - An upgrade passes the open sockets to the new process. Closing and opening them would lose queries. The old process answers
//     until the new one is ready (handover.go).
//   - Root needs no token. Each node has a local socket for its own user and root, who can read its data and keys anyway. So a
//     lost admin token is not a disaster.
//
// # Where things are
//
//   - A node: serve.go starts it from config*.go; generator.go is its child process that makes keys;
//     handover.go and successor.go pass the node to another process; container.go is process 1 of a
//     container; removed.go ends the answers of a node that was removed; collector.go, processors.go and process_linux.go fit the
//     runtime to the machine; pidfile.go, log.go, cookies.go.
//   - Preparing: first*.go make a machine the first node; files.go, join.go and recover.go are commands; nodefile.go,
//     recovery.go and ca.go write what nodes need; kek.go, kek_command.go, kek_guard.go, snapshot.go,
//     snapshot_file.go, version.go.
//   - lab.go is in lab builds alone.
package node
