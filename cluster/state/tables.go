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

// tables is what a Machine points at. It never changes once Apply has returned it: a
// batch works on a fork, of the maps too, so that readers, a snapshot in the making and
// dry runs need no lock.
type tables struct {
	index uint64
	time  int64
	// ownSettings are those that zones has not: see settings.
	ownSettings Settings
	// epoch counts the recoveries of the cluster from one node.
	epoch uint32
	// version is zero for FirstStorageVersion. versionPinned: an operator keeps it as it is.
	version       StorageVersion
	versionPinned bool
	vendors       cow.Table[uint32, *Vendor]
	// vendorNumber was given last; never reused.
	lastVendorNumber uint32

	domains cow.Table[string, storedDomain]
	indexes [numIndexes]domainIndex // finds domains; see index.go
	// groups counts the domains in each group.
	groupCounts [numGroups]int
	// keys are the public keys whose private keys are here. Tenants do not share one.
	publicKeys publicKeyIndex
	// sealed counts private keys by the version of their key-encryption key.
	sealedCounts []sealedCount
	// kek is the version that private keys are to be sealed under.
	kekVersion uint16

	tombstones     cow.Set // IDs of domains that ended
	nameTombstones cow.Set // hashes of owner names that were bound to them

	accounts       accounts.Accounts
	nodes          nodes.Nodes
	platformConfig platform.Config

	rotations RotationTable
	// deletedExposure is until when caches may hold a compromised key of a deleted domain.
	deletedExposure int64

	audit    audit.Log
	checksum apply.Checksum
	results  resultCache // of commands with a key

	// sweeps are the pools whose policy changed and whose domains are not all
	// rescheduled yet, oldest first.
	rescheduleScans []rescheduleScan
}

// sweep is the progress of rescheduling one pool's domains.
type rescheduleScan struct {
	Pool   uint32 `cbor:"1,keyasint"`
	Cursor string `cbor:"2,keyasint"` // the ID to go on from, as a key
}

// fork gives tables that may be written.
func (t *tables) fork() *tables {
	n, o := *t, new(cow.Owner)
	n.vendors = t.vendors.Fork(o)
	n.domains = t.domains.Fork(o)
	for i := range n.indexes {
		n.indexes[i].Table = t.indexes[i].Fork(o)
	}
	n.publicKeys = t.publicKeys.fork(o)
	n.tombstones = t.tombstones.Fork(o)
	n.nameTombstones = t.nameTombstones.Fork(o)
	n.accounts, n.platformConfig = t.accounts.Fork(o), t.platformConfig.Fork(o)
	n.rotations = t.rotations.fork(o)
	n.audit = t.audit.Fork(o)
	n.results = t.results.fork(o)
	return &n
}

// hash16 is the first half of SHA-256: nobody can find two texts that share it.
func hash16(text string) (h [16]byte) {
	sum := sha256.Sum256([]byte(text))
	copy(h[:], sum[:])
	return h
}

// dueKey orders domains by time.
func timeKey(at int64, id ID) string {
	var b [24]byte
	binary.BigEndian.PutUint64(b[:8], uint64(at))
	copy(b[8:], id[:])
	return string(b[:])
}

// domain makes a Domain of a record of the machine's own.
func (t *tables) decodeDomain(r storedDomain) *Domain {
	d := new(Domain)
	if err := d.decode(r.meta, t); err != nil {
		panic("the machine's own memory does not decode: " + err.Error() + ": stop this node and restore it from a snapshot")
	}
	d.Answers, d.unresolvableZones = r.answers, t.platformConfig.UnresolvableZones()
	d.poolWildcard = t.poolNeedsWildcard(d.Pool)
	return d
}

// find looks a domain up.
func (t *tables) find(id ID) (*Domain, bool) {
	r, ok := t.domains.Get(id.key())
	if !ok {
		return nil, false
	}
	return t.decodeDomain(r), true
}
