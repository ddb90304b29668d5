package state

import (
	"crypto/sha256"
	"encoding/binary"

	"authd/cluster/state/accounts"
	"authd/cluster/state/apply"
	"authd/cluster/state/audit"
	"authd/cluster/state/cow"
	"authd/cluster/state/nodes"
	"authd/cluster/state/platform"
)

// tables holds the data of a State. It is never modified once Apply has returned it. Commands are
// applied to a fork, so readers, snapshots and dry runs need no lock.
type tables struct {
	raftIndex uint64
	time      int64
	// nonPlatformSettings holds the settings without the part that platformConfig stores.
	nonPlatformSettings Settings
	// epoch counts the recoveries of the cluster from a single node.
	epoch      uint32
	timeJumps  TimeJumps
	watermarks Watermarks
	// position identifies the last log entry, and earlierTerms the last entry of each earlier term,
	// oldest first. The slice is replaced, never modified.
	position     LogPosition
	earlierTerms []LogPosition
	origin       Origin
	// allMemberIDs lists the current and former members, sorted. The slice is replaced, never modified.
	allMemberIDs []string
	// storedVersion is zero for FirstStorageVersion.
	storedVersion StorageVersion

	domains      cow.Table[string, storedDomain]
	indexes      [numIndexes]domainIndex // secondary indexes of domains
	domainCounts domainCounts
	// publicKeys indexes the keys whose private keys are stored, to keep tenants from sharing one.
	publicKeys publicKeyIndex
	// keyCountsByKEK counts the domains' private keys by KEK version. It is replaced, never modified.
	keyCountsByKEK map[uint16]int
	// kekVersion is the version of the KEK under which private keys should be sealed.
	kekVersion uint16

	idTombstones   cow.Set // IDs of deleted domains
	nameTombstones cow.Set // hashes of the names that were bound to deleted domains

	accounts       accounts.Accounts
	nodes          nodes.Nodes
	platformConfig platform.Config

	// rotations is ordered by start. The slice and its elements are replaced, never modified.
	rotations []*Rotation
	// leaksCachedUntil is the latest [Domain.LeakCachedUntil] of all domains, including purged ones.
	leaksCachedUntil int64

	audit             audit.Log
	checksum          apply.Checksum
	idempotentResults idempotencyCache // results of commands with an idempotency key

	// rescheduleScans lists the pools whose domains must be rescheduled after a change of policy,
	// oldest first.
	rescheduleScans []rescheduleScan
}

// A rescheduleScan is the progress of recomputing the due times of one pool's domains.
type rescheduleScan struct {
	Pool   uint32 `cbor:"1,keyasint"`
	Cursor string `cbor:"2,keyasint"` // table key at which the scan continues
}

// state returns t as a State, to read it.
func (t *tables) state() State { return State{t} }

// fork returns a copy of t that may be modified while t is being read.
func (t *tables) fork() *tables {
	n, o := *t, new(cow.ForkID)
	n.domains = t.domains.Fork(o)
	for i := range n.indexes {
		n.indexes[i].Table = t.indexes[i].Fork(o)
	}
	n.publicKeys = t.publicKeys.fork(o)
	n.idTombstones = t.idTombstones.Fork(o)
	n.nameTombstones = t.nameTombstones.Fork(o)
	n.accounts = t.accounts.Fork(o)
	n.platformConfig = t.platformConfig.Fork(o)
	n.audit = t.audit.Fork(o)
	n.idempotentResults = t.idempotentResults.fork(o)
	return &n
}

// truncatedSHA256 returns the first 16 bytes of the SHA-256 hash of text.
func truncatedSHA256(text string) (h [16]byte) {
	sum := sha256.Sum256([]byte(text))
	copy(h[:], sum[:])
	return h
}

// timeIndexKey returns an index key that orders domains by time and then by ID.
func timeIndexKey(at int64, id ID) string {
	var b [24]byte
	binary.BigEndian.PutUint64(b[:8], uint64(at))
	copy(b[8:], id[:])
	return string(b[:])
}

// decodeDomain decodes r, which must be stored in t, and fills in the derived fields.
func (t *tables) decodeDomain(r storedDomain) *Domain {
	d := new(Domain)
	if err := d.decode(r.encodedFields, t); err != nil {
		panic("decode in-memory domain: " + err.Error() + ": stop this node and restore it from a snapshot")
	}
	d.Answers = r.answers
	d.loadPublicKeys()
	return d
}

// findDomain returns the domain with the given ID.
func (t *tables) findDomain(id ID) (*Domain, bool) {
	r, ok := t.domains.Get(id.tableKey())
	if !ok {
		return nil, false
	}
	return t.decodeDomain(r), true
}
