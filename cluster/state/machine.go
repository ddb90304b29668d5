package state

import (
	"iter"

	"authd/cluster/state/accounts"
	"authd/cluster/state/apply"
	"authd/cluster/state/audit"
	"authd/cluster/state/nodes"
	"authd/cluster/state/platform"
	"authd/keys"
	"authd/zone"
)

// Machine is the whole replicated state at one index: an immutable value that
// shares structure with its neighbours, so that keeping an old one costs
// nothing and a Raft snapshot is a copy of this struct.
type State struct {
	t *tables // nil: nothing yet
}

// Result is what a command came to. A refusal is a result like any other.
type Result struct {
	Rejection *apply.Rejection // nil: done
	// ID is the domain that the command was about, for AddDomain the new one.
	ID ID
	// Changed is false where the state already was as asked.
	Changed bool
	// First is the index of the entry that did this already, for the same request with
	// the same Idempotency; 0: it was done now.
	OriginalIndex uint64
	// Tag is that of the object as the command left it; 0 where there is none, and where
	// First is set.
	ETag apply.ETag
	// Replaced says what an emergency did. It is empty if First is set.
	Replaced []ReplacedKey
	// Removed lists the records that a transfer removed. It is empty if First is set.
	Removed []zone.RRset
}

// ReplacedKey says what an emergency did to the keys of one algorithm, by their IDs.
type ReplacedKey struct {
	Algorithm       keys.Algorithm
	Key             uint32   // the key that is replaced now or as soon as the next one is ready; 0: none signed
	AlsoCompromised []uint32 // older keys that were stolen too, while DNS still answered them
	Revoked         []uint32 // stolen keys that were revoked at once, beside Key
	RevokedForSlot  []uint32 // older keys that were revoked because no slot was free
}

// Empty is the machine before the first entry.
func Empty() State { return State{t: new(tables)} }

// tables gives what to read; the zero Machine reads as Empty.
func (st State) tables() *tables {
	if st.t == nil {
		return new(tables)
	}
	return st.t
}

// Index is the Raft index of the last entry applied.
func (st State) Index() uint64 { return st.tables().index }

// Time is the machine's time: the latest stamp applied, seconds since 1970.
func (st State) Time() int64 { return st.tables().time }

// StorageVersion says which programs can read the machine.
func (st State) StorageVersion() StorageVersion {
	t := st.tables()
	return StorageVersion{t.storageVersion(), t.version.Release}
}

// Rescheduling says whether a pool's policy changed and not all due times of its
// domains follow it yet: propose Reschedule until it is false.
func (st State) IsRescheduling() bool { return len(st.tables().rescheduleScans) > 0 }

// Domain finds a domain by its ID.
func (st State) Domain(id ID) (*Domain, bool) { return st.tables().find(id) }

// DomainsNamed are the domains with a name, pending and leaving ones included.
func (st State) DomainsNamed(n zone.Name) []*Domain { return st.tables().domainsNamed(n) }

func (t *tables) domainsNamed(n zone.Name) []*Domain {
	return t.findAll(t.indexes[byName].lookup(n))
}

// all looks up domains that an index names.
func (t *tables) findAll(list []ID) []*Domain {
	out := make([]*Domain, 0, len(list))
	for _, id := range list {
		if d, ok := t.find(id); ok {
			out = append(out, d)
		}
	}
	return out
}

// Domains walks the domains in order of ID, from an ID on.
func (st State) Domains(from ID) iter.Seq[*Domain] {
	return func(yield func(*Domain) bool) {
		t := st.tables()
		t.domains.Ascend(from.key(), func(_ string, r storedDomain) bool { return yield(t.decodeDomain(r)) })
	}
}

// DomainCount is how many domains there are.
func (st State) DomainCount() int { return st.tables().domains.Len() }

// Tombstoned says whether an ID was used by a domain that is gone.
func (st State) IsTombstoned(id ID) bool { return st.tables().tombstones.Has(id) }

// Accounts are the tenants, access tokens and webhooks. READ-ONLY.
func (st State) Accounts() *accounts.Accounts { return &st.tables().accounts }

// Nodes are the CA, the invitations of nodes, nodes that are off, and secrets. READ-ONLY.
func (st State) Nodes() *nodes.Nodes { return &st.tables().nodes }

// Zones are the platform zones, name servers, secondaries and pools. READ-ONLY.
func (st State) PlatformConfig() *platform.Config { return &st.tables().platformConfig }

// WithoutSecrets is the machine as it is where nobody can open its secrets: the leader makes new
// ones.
func (st State) WithoutSecrets() State {
	t := *st.tables()
	t.nodes = t.nodes.WithoutSecrets()
	return State{t: &t}
}

// Audit has the last events. READ-ONLY.
func (st State) AuditLog() *audit.Log { return &st.tables().audit }

// Served lists what DNS answers for a domain, its pool's share included.
func (st State) ServedRRsets(d *Domain) []zone.RRset {
	t := st.tables()
	pool, ok := t.platformConfig.Pool(d.Pool)
	if !ok {
		return nil // the domain is of another machine
	}
	var zones []*zone.Platform
	for p := range t.platformConfig.AllZones() {
		zones = append(zones, p.Answers())
	}
	return zone.ServedRRsets(d.Answers, pool.Answers(), zones)
}

// WithIndex is the machine at another index. A snapshot that Raft installs or
// restores is at the index Raft gave it, whatever its snapshot says.
func (st State) WithIndex(index uint64) State {
	t := st.tables().fork()
	t.index = index
	return State{t: t}
}

// Epoch says how often the cluster was recovered from a single node. Nodes of
// different epochs have logs that went different ways.
func (st State) Epoch() uint32 { return st.tables().epoch }

// NextEpoch is the machine at the beginning of the next one, which is at a time. What other nodes applied may be
// lost, so the platform zones' serials jump.
func (st State) NextEpoch(at int64) State {
	w := &writer{tables: st.tables().fork()}
	w.epoch++
	w.jumpSerials(w.tables, max(at, w.time))
	return State{t: w.tables}
}
