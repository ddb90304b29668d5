// Package cluster replicates the state of package cluster/state with Raft and stores it on this
// node's disk. Every node has the whole state and serves reads from its own copy.
//
// Any node accepts a write and forwards it to the leader. The leader also runs scheduled jobs, such
// as key rotations, so it is the only node on which a timer causes a change to a domain.
//
// At startup, a node rebuilds the state from its own disk before it starts Raft. It can therefore
// answer DNS queries without a quorum.
//
// This package does not decide which domains, keys or records may exist; cluster/state does. It
// speaks neither HTTP nor DNS, except that it queries other nodes' DNS servers through package
// zone. Only this package, cluster/peer and cluster/disk use hashicorp/raft.
//
// Read [Node] and [Node.Propose] first, and then the type fsm.
//
// # The index contract
//
// After a restart without a quorum, hashicorp/raft restores only its last snapshot, because it does
// not know which entries of its log were committed. The node does know, because every entry that it
// applied was committed. It therefore stores its applied index on disk. The following rules make
// that safe, and index_contract_test.go tests them:
//
//  1. At startup, before Raft runs, the node builds the state from its newest valid
//     snapshot and from its own log up to the applied index.
//  2. The applied index is written after every batch, before any proposer receives a
//     result. It is synced within a second, and immediately before the node confirms an
//     index. The new state is published last.
//  3. Raft sees only the snapshot from which the state was built, and never opens it
//     (NoSnapshotRestoreOnStart).
//  4. When Raft replays entries that the state already includes, they are skipped. A
//     snapshot from the leader ends this phase. During the phase, and while an operator's
//     restore is in progress in the log, the node takes no snapshot of its own.
//  5. After a snapshot from the leader, the state's index is the one in the snapshot's
//     metadata, never the one inside the snapshot. After an operator's restore it is the
//     index of the restore's last entry.
//  6. A snapshot from the leader clears the log, so no older entry can be applied on top
//     of it. At startup, a node stops replaying at the first gap in its log.
//  7. Every report of a node's progress uses the state's index, because Raft's own
//     AppliedIndex runs ahead of it.
//
// After an election, the leader appends one empty command. Raft's own no-op entries never reach the
// FSM, so a node could otherwise wait for their index forever.
//
// # The components of a node
//
// A [Node] opens, starts and closes its components, and proposes commands. Each larger task has its
// own type, whose fields list its dependencies: [Members], [ServingNodes], [Backups] and
// [Certificates].
//
// Code that needs neither Raft nor the other components is in subpackages: cluster/keyusage,
// cluster/keyring, cluster/auditlog, cluster/disk and cluster/peer. The types that remain here need
// the leader, the members and the log. As separate packages they would have to export too many
// names.
//
// # Design decisions
//
//   - Secondaries receive incremental zone transfers without a journal. A state is immutable and
//     shares memory with its successor, so a node keeps the states of the last thousand changes and
//     compares two of them (ixfr_history.go).
//   - If the nodes' clocks disagree, planned key changes wait. DNS caches do not follow cluster
//     time, so keys would sign too early if the leader's clock were fast. Cluster time therefore
//     advances only while a majority of the clocks agree (clock.go). Emergency rotations still
//     work.
//   - Nodes identify each other by certificate. An address is only a hint: each node announces its
//     own whenever it connects, and the leader updates the Raft configuration. The leader also asks
//     the other voters to dial it back, because Raft does not notice when no node can connect to
//     the leader (leader_dialback.go).
//   - Restoring a backup is a series of log entries. It is therefore ordered with all other
//     changes, and happens on all nodes or on none (restore_entries.go).
//   - Nodes compare their states every hour, because a bug could make them diverge without Raft
//     noticing. A node that differs from the majority replaces its data (consistency.go). Each node
//     also verifies its own state continuously, because faulty memory can change data without a
//     write (scrub.go).
//   - authd works around several weaknesses of hashicorp/raft. The type transport lists each
//     workaround with its reason. For example, followers learn that an entry is committed after 0.9
//     ms instead of 93 ms (medians).
//   - Writes are batched while an entry is in flight, because each entry costs a disk sync and two
//     messages on every node (propose.go).
//   - A removed node stops answering DNS queries, because its answers would never be updated again
//     (removed.go).
//   - An operator can rebuild the cluster from one surviving node. Such a recovery starts a new
//     epoch, and the cluster then rejects nodes of the old epoch (epoch.go).
//   - Writes stop before the disks are full, because a full disk would stop a node in the middle of
//     a write (diskspace.go).
//   - The cluster issues its own certificates, so a node can join without involving an operator's
//     computer. In exchange, anyone who has the data and the key-encryption key (KEK) can issue
//     certificates. Such a person could read all private keys anyway.
//
// # Source files
//
// A write passes through propose.go, hashicorp/raft and fsm.go.
//
//   - Node life cycle: config.go has the configuration and the timers, node.go opens a node,
//     start.go starts and closes it, boot.go builds the state from disk, and applier.go applies log
//     entries to it.
//   - Disk: snapshot_policy.go decides when to take a snapshot, diskspace.go monitors free space,
//     and fence.go isolates a node that can no longer write. Package cluster/disk owns the files.
//   - [Backups]: seal.go saves and authenticates backups, restore.go restores them, and
//     restore_entries.go defines the log entries of a restore.
//   - Raft RPCs: transport.go, catchup.go, and for fast failover failure_detector.go and
//     stepdown.go.
//   - Other RPCs between nodes, over cluster/peer: call.go and peers.go.
//   - [Certificates]: certificates.go issues and renews them, certificate.go has the X.509 code,
//     and identity.go loads this node's files.
//   - [Members]: members.go lists and polls them, members_change.go adds and removes them,
//     voter_promotion.go keeps the number of voters odd, members_known.go decides which nodes may
//     connect, and heartbeats.go tracks those that the leader cannot reach.
//   - This node's own membership: join.go, removed.go, epoch.go, and for recovery from a single
//     node recover.go and recover_probe.go.
//   - Rolling upgrades: storage_version.go raises the storage version, and keeps commands that an
//     older node cannot read out of the log.
//   - The leader: term.go runs the jobs of internal/leader while this node leads, and clock.go
//     advances cluster time.
//   - [ServingNodes]: serving.go lists the nodes that must serve each change, and propagation.go
//     checks that they do.
//   - Audit logs: audit_logs.go drives package cluster/auditlog, which records changes and key
//     accesses.
//   - Consistency: consistency.go and scrub.go compare checksums, and diverged.go discards a state
//     that has diverged.
//   - Monitoring: issues.go lists a node's issues, stats.go has its metrics, and hclog.go and
//     log_limit.go adapt and limit logging.
//
// Package cluster/keyring generates, encrypts and decrypts private keys and secrets, and
// cluster/keyusage tracks which signers use which keys. See cluster/state for the replicated data,
// and internal/apiserver for the main caller.
package cluster
