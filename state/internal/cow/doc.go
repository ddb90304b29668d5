// Package cow provides copy-on-write containers. Forking a container takes constant time, and the
// fork can be modified while the original is still being read. The two share most of their memory:
// a write copies only a few small nodes.
//
//   - [Table] is an ordered map.
//   - [Window] is a queue whose entries have sequence numbers.
//   - [Set] is a grow-only set of IDs and hashes.
//
// Any number of goroutines may read a container, without locking, while its forks are modified. A
// container must not be modified while a fork of it is in use. Forks that are modified together
// share one [ForkID].
//
// The package does not depend on what is stored. Package state uses it for the replicated data.
package cow

// A ForkID identifies one fork, that is, one writable copy of a container. Each tree node has the
// ForkID of the fork that allocated it. A fork modifies its own nodes in place, and copies all
// others before writing.
type ForkID struct{ _ byte } // nonzero size, so that each ForkID has a distinct address
