// Package cluster replicates authd's data with Raft and stores it on this node's disk. Every node
// has the whole state, serves reads from its own copy, and accepts writes.
//
// The package does not decide which domains, keys or records may exist; package [state] does. It
// speaks neither HTTP nor DNS, except that it queries other nodes' DNS servers through package
// [zone].
//
// # Running a node
//
// [Open] takes a [Config] and rebuilds the state from the node's own disk, without contacting any
// other node. The caller can therefore answer DNS queries from [Node.ZoneIndex] without a quorum.
// [Node.Start] then connects to the other nodes and starts Raft, and [Node.Close] shuts the node
// down.
//
// [Create] writes the data of a cluster with a single node. To add another node later, a member
// creates a [JoinToken] with [Node.Invite], and the new node exchanges it for the sealed CA with
// [Join]. A node is a member that holds the KEK: see [Certificates].
//
// # Reading and writing
//
// [Node.State] returns an immutable version of the data, which may lag behind the leader's.
// [Node.WaitApplied] waits until it includes a given log index, and [Node.StateChanged] signals the
// next version. [Node.CatchUp] waits for all that has been committed, and [Node.TryCatchUp] tries to.
//
// [Node.Propose] forwards commands to the leader and returns their results once they are committed.
// A command that the state machine rejects is a result, not an error. After an error, the caller
// must distinguish a write that certainly did not happen ([ErrNotCommitted], [ErrNoLeader]) from
// one that may have ([ErrOutcomeUnknown]).
//
// A committed change is not yet visible everywhere. [ServingNodes.WaitPropagated] waits until every
// node answers DNS queries with it.
//
// Scheduled work, such as key rotation, runs only on the leader and uses the same methods. The
// caller supplies it as [LeaderJobs].
//
// # Operating a cluster
//
//   - [Members] lists, adds and removes nodes. The leader keeps the number of voters odd.
//   - [Certificates] issues and renews the certificates with which nodes authenticate each other.
//   - [Backups] saves the state, and a [Restore] builds a new cluster from it.
//   - [Node.StorageVersion] reports the progress of a rolling upgrade.
//   - [Node.Issues] lists the problems that need an operator. A node whose disk or data has failed
//     is fenced: it leaves Raft, but still answers DNS queries.
//   - [OpenRecovery] rebuilds the cluster from one node, and [Node.ConfirmTime] accepts a large
//     jump of the clocks.
//
// # Subpackages
//
// Read package [state] next. These packages need no running cluster:
//
//   - [disk] stores the log, the snapshots and the applied index.
//   - [peer] connects the nodes with mutual TLS.
//   - [keyring] generates, encrypts and decrypts private keys and secrets.
//
// # The index contract
//
// After a restart without a quorum, hashicorp/raft restores only its last snapshot, because it does
// not know which entries of its log were committed. The node does know, because every entry that it
// applied was committed. It therefore stores its applied index on disk. The following rules make
// that safe:
//
//  1. At startup, before Raft runs, the node builds the state from its newest valid snapshot and
//     from its own log up to the applied index.
//  2. The applied index is written after every batch, before any proposer receives a result. It is
//     synced within a second, and immediately before the node confirms an index. The new state is
//     published last.
//  3. Raft sees only the snapshot from which the state was built, and never opens it
//     (NoSnapshotRestoreOnStart).
//  4. When Raft replays entries that the state already includes, they are skipped. A snapshot from
//     the leader ends this phase. During the phase, the node takes no snapshot of its own.
//  5. After a snapshot from the leader, the state's index is the one in the snapshot's metadata,
//     never the one inside the snapshot.
//  6. A snapshot from the leader clears the log, so no older entry can be applied on top of it. At
//     startup, a node stops replaying at the first gap in its log.
//  7. Every report of a node's progress uses the state's index, because Raft's own AppliedIndex
//     runs ahead of it.
//
// After an election, the leader appends one empty command. Raft's own no-op entries never reach the
// FSM, so a node could otherwise wait for their index forever.
//
// # Design decisions
//
//   - Secondaries receive incremental zone transfers without a journal. A state is immutable and
//     shares memory with its successor, so a node keeps the states of the last thousand changes and
//     compares two of them.
//   - Cluster time ([Node.Now]) advances with the monotonic clock, and a majority of the wall clocks
//     only corrects it. DNS caches and mail queues do not follow a wall clock that jumps, so keys
//     would otherwise sign or be revoked too early.
//   - Nodes identify each other by certificate. An address is only a hint: each node announces its
//     own whenever it connects, and the leader updates the Raft configuration. The leader also asks
//     the other voters to dial it back, because Raft does not notice when no node can connect to
//     the leader.
//   - A backup only ever starts a new cluster, as in etcd, so no rule merges it with live data.
//   - Nodes compare their states every hour, because a bug could make them diverge without Raft
//     noticing. A node that differs from the majority fences itself.
//   - A node never destroys data by itself, because it may hold the only good copy. A diverged node
//     stays fenced across restarts until an operator chooses the data to keep.
//   - Raft assumes that no disk is rolled back or cloned. A leader therefore fences itself if its
//     log lacks or contradicts an entry that a member has applied, and nodes reject a second
//     process that uses a peer's identity.
//   - authd works around several weaknesses of hashicorp/raft. The table in this package's
//     README.md lists each workaround with its test.
//   - Writes are batched while an entry is in flight, because each entry costs a disk sync and two
//     messages on every node.
//   - A removed node stops answering DNS queries, because its answers would never be updated again
//     ([Node.CheckMembership]).
//   - An operator can rebuild the cluster from one surviving node. Such a recovery starts a new
//     epoch, and the cluster then rejects nodes of the old epoch.
//   - Writes stop before the disks are full, because a full disk would stop a node in the middle of
//     a write ([ErrWritesStopped]).
//   - The cluster issues its own certificates, so a node can join without involving an operator's
//     computer. In exchange, anyone who has the data and the key-encryption key (KEK) can issue
//     certificates. Such a person could read all private keys anyway.
package cluster
