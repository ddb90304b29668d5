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
func (m State) tables() *tables {
	if m.t == nil {
		return new(tables)
	}
	return m.t
}

// Index is the Raft index of the last entry applied.
func (m State) Index() uint64 { return m.tables().index }

// Time is the machine's time: the latest stamp applied, seconds since 1970.
func (m State) Time() int64 { return m.tables().time }

// StorageVersion says which programs can read the machine.
func (m State) StorageVersion() StorageVersion {
	t := m.tables()
	return StorageVersion{t.storageVersion(), t.version.Release}
}

// Rescheduling says whether a pool's policy changed and not all due times of its
// domains follow it yet: propose Reschedule until it is false.
func (m State) IsRescheduling() bool { return len(m.tables().sweeps) > 0 }

// Domain finds a domain by its ID.
func (m State) Domain(id ID) (*Domain, bool) { return m.tables().find(id) }

// DomainsNamed are the domains with a name, pending and leaving ones included.
func (m State) DomainsNamed(n zone.Name) []*Domain { return m.tables().domainsNamed(n) }

func (t *tables) domainsNamed(n zone.Name) []*Domain {
	return t.all(t.indexes[byName].at(n))
}

// all looks up domains that an index names.
func (t *tables) all(list []ID) []*Domain {
	out := make([]*Domain, 0, len(list))
	for _, id := range list {
		if d, ok := t.find(id); ok {
			out = append(out, d)
		}
	}
	return out
}

// Domains walks the domains in order of ID, from an ID on.
func (m State) Domains(from ID) iter.Seq[*Domain] {
	return func(yield func(*Domain) bool) {
		t := m.tables()
		t.domains.Ascend(from.key(), func(_ string, r record) bool { return yield(t.domain(r)) })
	}
}

// DomainCount is how many domains there are.
func (m State) DomainCount() int { return m.tables().domains.Len() }

// Tombstoned says whether an ID was used by a domain that is gone.
func (m State) IsTombstoned(id ID) bool { return m.tables().gone.Has(id) }

// Accounts are the tenants, access tokens and webhooks. READ-ONLY.
func (m State) Accounts() *accounts.Accounts { return &m.tables().accounts }

// Nodes are the CA, the invitations of nodes, nodes that are off, and secrets. READ-ONLY.
func (m State) Nodes() *nodes.Nodes { return &m.tables().nodes }

// Zones are the platform zones, name servers, secondaries and pools. READ-ONLY.
func (m State) PlatformConfig() *platform.Config { return &m.tables().zones }

// WithoutSecrets is the machine as it is where nobody can open its secrets: the leader makes new
// ones.
func (m State) WithoutSecrets() State {
	t := *m.tables()
	t.nodes = t.nodes.WithoutSecrets()
	return State{t: &t}
}

// Audit has the last events. READ-ONLY.
func (m State) AuditLog() *audit.Log { return &m.tables().audit }

// Served lists what DNS answers for a domain, its pool's share included.
func (m State) ServedRRsets(d *Domain) []zone.RRset {
	t := m.tables()
	pool, ok := t.zones.Pool(d.Pool)
	if !ok {
		return nil // the domain is of another machine
	}
	var platforms []*zone.Platform
	for p := range t.zones.AllZones() {
		platforms = append(platforms, p.Answers())
	}
	return zone.ServedRRsets(d.Answers, pool.Answers(), platforms)
}

// WithIndex is the machine at another index. A snapshot that Raft installs or
// restores is at the index Raft gave it, whatever its snapshot says.
func (m State) WithIndex(index uint64) State {
	t := m.tables().fork()
	t.index = index
	return State{t: t}
}

// Epoch says how often the cluster was recovered from a single node. Nodes of
// different epochs have logs that went different ways.
func (m State) Epoch() uint32 { return m.tables().epoch }

// NextEpoch is the machine at the beginning of the next one, which is at a time. What other nodes applied may be
// lost, so the platform zones' serials jump.
func (m State) NextEpoch(at int64) State {
	w := &writer{tables: m.tables().fork()}
	w.epoch++
	w.jumpSerials(w.tables, max(at, w.time))
	return State{t: w.tables}
}
