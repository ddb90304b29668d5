// Package disk stores a node's Raft data in its data directory: the log, the snapshots, and the
// applied index, which records how much of the log has been applied.
//
// The package never reports a false success to Raft. It detects corrupt entries, votes and
// snapshots. A disk error fences the node, because hashicorp/raft would panic on it.
// [Store.IsStalled] reveals a write that hangs.
//
// The log refuses to truncate entries that the node has applied ([ErrApplied]). [MoveStore] moves a
// store that is no longer used to [SetAsideDir], which only an operator deletes. [OpenReadOnly]
// inspects a store without writing to it.
//
// The package does not decide when a snapshot is due, what an entry means, or what a node may do
// after losing entries, and it does not monitor free disk space. Package cluster does those things.
//
// Read [Open] and [Config] first, then the three parts of a [Store]: [Log], the applied index and
// [Snapshots]. Read package cluster next, which rebuilds the state from this data and keeps it up
// to date.
package disk
