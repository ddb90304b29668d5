// Package cow has tables that can be forked: a fork may be written while the table that it was made of goes on being
// read. Both share most of their memory, so a fork costs nothing, and a write copies only a few small blocks.
//
//   - Table is a map in order of its keys.
//   - Array is a list with a fixed number of places.
//   - Window is a list that grows at one end and loses entries at the other.
//   - Set holds IDs and hashes, and only grows.
//
// Any number of readers may walk a table while forks of it are written, without a lock. A table that was forked must
// not be written any more. One Owner belongs to all forks that are written together.
//
// The package knows nothing of what is in a table. Package state has the replicated data in them.
package cow

// Owner tells the blocks of memory that one fork made, which it may write in place, from those that it shares.
type Owner struct{ _ byte } // not empty: each has an address of its own
