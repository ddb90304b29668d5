// Package cluster replicates the data of cluster/state with Raft, and keeps them on this node's
// disk. Every node has all data, and answers reads from them.
//
// A write goes to the leader wherever it is asked for. The leader also does what nobody asks for,
// such as key rotations: only there does a clock cause a write.
//
// At the start, a node builds its machine from its own disk, before Raft exists. So it answers DNS
// without a quorum.
//
// This package does not decide which domains, keys or records may exist: cluster/state does. It
// speaks neither HTTP nor DNS, except that it asks other nodes' DNS servers, through zone. Only
// this package, cluster/peer and cluster/disk use hashicorp/raft.
//
// # The index contract
//
// After a restart without a quorum, the library shows only its last snapshot, because it does
// not know which entries of its log were committed. We do: what a node has applied was
// committed. So the node keeps the last index that it applied, on its disk. These rules make
// that safe; index_contract_test.go holds them:
//
//  1. At the start, before Raft exists, the node builds its machine from its newest valid
//     snapshot, and from its own log up to the index that it had applied.
//  2. That index is written for every applied batch, before anybody gets an answer to it. It
//     is synced within a second, and at once before the node confirms an index. The new
//     machine is shown last.
//  3. Raft sees only the snapshot that the machine was built from, and never opens it
//     (NoSnapshotRestoreOnStart).
//  4. When Raft feeds entries that the machine has already, they are skipped. A snapshot from
//     the leader ends that. Until it is over, and while an operator's restore is open in the
//     log, the node makes no snapshot of its own.
//  5. After a snapshot from the leader, the machine's index is the one in the snapshot's
//     metadata, and never the one in the snapshot. After an operator's restore it is the index of
//     the restore's last entry.
//  6. Such a snapshot clears the log, so no older entry can be applied over it. At the start, a
//     node stops at the first hole in its log.
//  7. Everything that says how far a node is uses the machine's index. The library's own
//     AppliedIndex runs ahead of it.
//
// After an election the leader adds one empty entry of ours: the library's own never reach the
// machine, and a node could wait for them forever.
//
// # The parts of a node
//
// A Node opens, starts and closes its parts, and writes to the log. Each larger task has its own type:
// Members, Serving, Backups, Certificates. Its fields say what it needs of the node.
//
// What needs neither Raft nor other parts of a node is a package: cluster/keyusage, cluster/keyring,
// cluster/auditlog, cluster/disk and cluster/peer. The types that stay here need Raft's leader, the
// members and the log. As packages they would need too many exported names.
//
// # Decisions
//
//   - Secondaries get incremental transfers without a journal. A machine never changes, and shares memory with the next one. So a
//     node keeps the machines of the last thousand changes, and compares two of them (history.go).
//   - If the clocks disagree, planned key changes wait. Caches don't follow the cluster's time. If the leader's clock were fast,
//     keys would sign too early. So the cluster's time moves only while most clocks agree (clock.go). Emergencies continue.
//   - Nodes know each other by their certificates. An address is only news: each node gives its own whenever it connects, and the
//     leader enters it into Raft's configuration. The leader also has the others call it back, because Raft alone doesn't notice
//     that nobody can connect to the leader (reachable.go).
//   - Restoring a backup is a series of log entries. So it is ordered with all other changes, and happens on all nodes or on none
//     (restore_entries.go).
//   - Nodes compare their data every hour. A bug could make them differ, and Raft would not notice. A node that differs from the
//     majority replaces its data (check.go). Each node also checks its own data all the time, because faulty memory can change
//     data without a write (scrub.go).
//   - authd works around several weaknesses of the Raft library. transport.go lists each workaround with its reason. For example,
//     followers learn immediately that an entry is confirmed: after 0.9 ms instead of 93 (median).
//   - Writes are batched while an entry is on its way, because each entry costs a disk sync and two messages on every node
//     (propose.go).
//   - A removed node stops answering, because its answers would never be updated again (removed.go).
//   - A recovery starts a new epoch. An operator can create a cluster from one remaining node. The cluster then refuses nodes of
//     the old epoch (epoch.go).
//   - Changes stop before the disks are full, because a full disk would stop a node in the middle of a write (space.go).
//   - The cluster issues its own certificates, so that a node can join without an operator's computer. The price: anyone who has
//     the data and the key-encryption key can issue certificates. That person could read all private keys anyway.
//
// # Where things are
//
// A write walks propose.go, the library, fsm.go.
//
//   - A node: config.go has its configuration and timers, node.go is its parts and how
//     it is, start.go starts and closes it, build.go makes the machine from disk, applier.go
//     takes it along the log.
//   - On disk: snapshot_policy.go says when a snapshot is written, space.go watches the room, fence.go
//     stops a node that can no longer write. The files are those of cluster/disk.
//   - Backups (the type): restore.go saves and restores, restore_entries.go is a restore in the log.
//   - Raft's messages: transport.go, reach.go, failure_detector.go and abdicate.go (elections without
//     delay).
//   - Between nodes, over cluster/peer: call.go and peers.go are the questions.
//   - Certificates (the type): certificates.go issues and renews them, certificate.go makes one, and
//     identity.go reads those of this node from its files.
//   - Members (the type): members.go lists and asks them, members_change.go adds and removes,
//     members_known.go says who may connect, silence.go which of them the leader does not reach.
//   - Membership of this node: join.go, removed.go, epoch.go (epochs), recover*.go (one node that is
//     left).
//   - Two releases side by side: storage_version.go raises the storage version, and keeps from the log what
//     an older node can't read.
//   - The leader: term.go says when this node leads, and has internal/leader work. clock.go is the
//     machine's time.
//   - Private keys and secrets are made, encrypted and opened in cluster/keyring.
//   - Serving (the type): serving.go says which nodes must answer DNS with a change, served.go asks
//     whether they do. Which mail servers use which keys is in cluster/keyusage.
//   - Files beside the log: journals.go (changes, and who was given a key), which
//     package cluster/auditlog writes.
//   - Agreement: check.go and scrub.go compare machines, diverged.go gives up one that
//     is wrong; wrong.go has what a node says is wrong with it, stats.go its figures.
//   - What goes to the log, and how often: hclog.go and log_limit.go.
//
// Read cluster/state for what is replicated, internal/apiserver for its caller.
package cluster
