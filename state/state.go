package state

import (
	"crypto/sha256"
	"fmt"
	"iter"
	"slices"

	"authd/state/accounts"
	"authd/state/apply"
	"authd/state/audit"
	"authd/state/internal/cow"
	"authd/state/nodes"
	"authd/state/platform"
	"authd/zone/dnsdata"
)

// A State is an immutable version of all replicated data, at one Raft index. Successive versions
// share most of their memory, so keeping an old one is cheap, and taking a snapshot only copies
// this struct. It is safe for concurrent use. The zero State is not usable: start from [Empty].
//
// Its methods only read. The code of a command makes its changes through the writer that fork
// returns.
type State struct{ *tables }

// A Result is the outcome of a command, which may be a rejection.
type Result struct {
	Rejection *apply.Rejection // nil on success
	// ID identifies the domain or rotation that the command concerned, if any.
	ID ID
	// Changed is false if the state already was as requested.
	Changed bool
	// FirstAppliedIndex is the Raft index at which the same idempotent request was first applied,
	// or 0 if the command was applied now.
	FirstAppliedIndex uint64
	// ETag is the ETag of the object after the command. It is 0 if there is none, or if
	// FirstAppliedIndex is set.
	ETag apply.ETag
}

// Empty returns the state before the first log entry.
func Empty() State { return State{&tables{storedVersion: MinStorageVersion}} }

// Index returns the Raft index of the last entry applied.
func (st State) Index() uint64 { return st.raftIndex }

// Version returns text that sorts after the version of every earlier state.
//
// The text consists of the time of the last recovery or restore, and the Raft index. The index
// alone would not do: a recovery loses entries, and a cluster that is rebuilt from a backup starts
// anew. Nor would a count of recoveries and restores, because restoring one backup twice would give
// the same count.
func (st State) Version() string { return fmt.Sprintf("%012d-%016d", st.rewoundAt, st.raftIndex) }

// Time returns the replicated time, which is the latest [Entry.At] applied, in Unix seconds.
func (st State) Time() int64 { return st.time }

// StorageVersion returns the storage version of st, which determines the releases that can read it.
func (st State) StorageVersion() StorageVersion { return st.storedVersion }

// IsRescheduling reports whether the due times of some domains have yet to be recomputed after a
// change of policy. The leader proposes [Reschedule] until it is false.
func (st State) IsRescheduling() bool { return len(st.rescheduleScans) > 0 }

// Domain returns the domain with the given ID.
func (st State) Domain(id ID) (*Domain, bool) {
	r, ok := st.domains.Get(id.tableKey())
	if !ok {
		return nil, false
	}
	return st.decodeDomain(r), true
}

// OnceVerifiedDomainsNamed returns all domains with the name n that are verified, or ever were.
func (st State) OnceVerifiedDomainsNamed(n dnsdata.Name) []*Domain {
	return st.findDomains(st.indexes[indexOnceVerifiedByName].lookup(n))
}

// TenantDomainsNamed returns all domains of a tenant with the name n, in any state.
func (st State) TenantDomainsNamed(tenant string, n dnsdata.Name) []*Domain {
	ids := st.idsOfTenants(st.indexes[indexOnceVerifiedByName].lookup(n), TenantDomainFilter(tenant))
	ids = append(ids, st.incompleteDomainIDs(tenant, n.SortKey()+exactNameSep)...)
	slices.SortFunc(ids, compareIDs)
	return st.findDomains(slices.Compact(ids))
}

// idsOfTenants deletes from ids the domains whose tenants s does not allow.
func (st State) idsOfTenants(ids []ID, s DomainFilter) []ID {
	return slices.DeleteFunc(ids, func(id ID) bool {
		d, _ := st.domains.basicFields(id)
		return !s.AllowsTenant(d.Tenant)
	})
}

// findDomains returns the domains with the given IDs, skipping those that do not exist.
func (st State) findDomains(list []ID) []*Domain {
	out := make([]*Domain, 0, len(list))
	for _, id := range list {
		if d, ok := st.Domain(id); ok {
			out = append(out, d)
		}
	}
	return out
}

// Domains iterates over all domains in order of ID, starting at from.
func (st State) Domains(from ID) iter.Seq[*Domain] {
	return func(yield func(*Domain) bool) {
		st.domains.Ascend(from.tableKey(), func(_ string, r storedDomain) bool { return yield(st.decodeDomain(r)) })
	}
}

// DomainCount returns the number of domains.
func (st State) DomainCount() int { return st.domains.Len() }

// IsTombstoned reports whether id belonged to a domain that has been deleted.
func (st State) IsTombstoned(id ID) bool { return st.tombstones.ids.Has(id) }

// Accounts returns the tenants, access tokens and webhooks. The caller must not modify them.
func (st State) Accounts() *accounts.Accounts { return &st.accounts }

// Nodes returns the CA, joining nodes, down nodes and platform secrets. The caller must not
// modify them.
func (st State) Nodes() *nodes.Nodes { return &st.nodes }

// PlatformConfig returns the platform zones, name servers, secondaries and pools. The caller must
// not modify them.
func (st State) PlatformConfig() *platform.Config { return &st.platformConfig }

// WithoutSecrets returns a copy of st without the platform's secrets, for a cluster that cannot
// unseal them. The leader then generates new ones.
func (st State) WithoutSecrets() State {
	w := st.fork()
	w.nodes.RemoveAllSecrets()
	return w.State
}

// AuditLog returns the most recent events. The caller must not modify the log.
func (st State) AuditLog() *audit.Log { return &st.audit }

// WithRaftIndex returns a copy of st with the given Raft index. Raft assigns the index of a
// received snapshot, regardless of the one stored in it.
func (st State) WithRaftIndex(index uint64) State {
	w := st.fork()
	w.raftIndex = index
	return w.State
}

// RecoveryEpoch returns the number of times that the cluster has been recovered from a single node.
// Nodes for which it differs have conflicting logs, and must not replicate to each other.
func (st State) RecoveryEpoch() uint32 { return st.epoch }

// WithNextEpoch returns the state with which a cluster continues after it is recovered from a
// single node at the given Unix time. It increments [State.RecoveryEpoch]. It also advances the
// zones' serials by a large margin, because other nodes may have served changes that are now lost.
func (st State) WithNextEpoch(at int64) State {
	w := st.fork()
	w.epoch++
	w.rewoundAt = max(w.rewoundAt+1, at)
	w.accounts.AnnounceRestore()
	w.jumpSerials(max(at, w.time))
	return w.State
}

// tables holds the data of a State. It is never modified once Apply has returned it. Commands are
// applied to a fork, so readers, snapshots and dry runs need no lock.
type tables struct {
	raftIndex uint64
	clock
	// nonPlatformSettings holds the settings without the part that platformConfig stores.
	nonPlatformSettings Settings
	// epoch counts the recoveries of the cluster from a single node.
	epoch uint32
	// rewoundAt is the Unix time of the cluster's creation. Each restore or recovery increases it.
	rewoundAt     int64
	watermarks    Watermarks
	history       History
	storedVersion StorageVersion

	domains        domainTable
	indexes        [numIndexes]domainIndex // secondary indexes of domains
	domainCounts   domainCounts
	tombstones     tombstones
	keyCountsByKEK kekCounts
	// kekVersion is the version of the KEK under which private keys should be sealed.
	kekVersion uint16

	accounts       accounts.Accounts
	nodes          nodes.Nodes
	platformConfig platform.Config

	rotations rotationList
	// requestCounts holds the number of domains in indexByRotation for each rotation. See also
	// switchedSuffix.
	requestCounts cow.Table[string, int]
	// stolenKeysCachedUntil is the latest [Domain.StolenKeyCachedUntil] of all domains, including purged ones.
	stolenKeysCachedUntil int64

	audit             audit.Log
	idempotentResults idempotencyCache // results of commands with an idempotency key

	// rescheduleScans lists the pools whose domains must be rescheduled after a change of policy,
	// oldest first.
	rescheduleScans []rescheduleScan
}

// fork returns a writer for a copy of st, which may be modified while st is being read.
func (st State) fork() *writer {
	n, o := *st.tables, new(cow.ForkID)
	n.domains.Table = st.domains.Fork(o)
	for i := range n.indexes {
		n.indexes[i].Table = st.indexes[i].Fork(o)
	}
	n.requestCounts = st.requestCounts.Fork(o)
	n.tombstones = st.tombstones.fork(o)
	n.accounts = st.accounts.Fork(o)
	n.platformConfig = st.platformConfig.Fork(o)
	n.audit = st.audit.Fork(o)
	n.idempotentResults = st.idempotentResults.fork(o)
	return &writer{State: State{&n}}
}

// truncatedSHA256 returns the first 16 bytes of the SHA-256 hash of text.
func truncatedSHA256(text string) [16]byte {
	sum := sha256.Sum256([]byte(text))
	return [16]byte(sum[:])
}

// decodeDomain decodes r, which must be stored in st, and fills in the derived fields.
func (st State) decodeDomain(r storedDomain) *Domain {
	d := new(Domain)
	if err := st.decodeInto(d, r.encodedFields); err != nil {
		panic("decode in-memory domain: " + err.Error() + ": stop this node and restore it from a snapshot")
	}
	d.Answers = r.answers
	d.loadPublicKeys()
	return d
}

// These limits on the replicated data are far above practical needs and far below what would
// overload a node. The rejection of a command that exceeds one states the limit.
const (
	// MaxBatchCommands is the maximum number of commands in one log entry. At 50 µs each, an entry
	// is applied within 20 ms. It is part of the log's format, because a node refuses a larger entry.
	MaxBatchCommands = 256
	// maxBatchBytes is the maximum size of an encoded log entry.
	maxBatchBytes = 4 << 20

	maxActorLen         = 128 // in bytes
	maxClientAddressLen = 64  // in bytes; enough for an address and port

	// maxCustomerNSRecords is the maximum number of NS records that a customer adds.
	maxCustomerNSRecords = 4

	maxDomains = 20_000_000
	// maxTombstones limits the IDs of deleted domains plus those of existing ones, which will
	// eventually be deleted. Each takes about 25 bytes.
	maxTombstones = 50_000_000
	// maxDomainsPerName limits the domains with the same name that have ever been verified. Only
	// those who have controlled the name can reach this limit.
	maxDomainsPerName = 256

	maxBrandLen = 20 // in bytes

	// MaxDomainRRsets and maxDomainRecordBytes limit the extra records of one domain. All are
	// rendered again whenever one changes.
	MaxDomainRRsets      = 1000
	maxDomainRecordBytes = 256 << 10

	// MaxStoredRotations limits the rotations that are stored. The limit for unfinished planned ones
	// leaves room for emergencies.
	MaxStoredRotations  = 64
	maxPlannedRotations = 16
	// MaxRotationDomainList limits the explicit list of domains in a rotation, which is stored at 16
	// bytes for each.
	MaxRotationDomainList = 5000

	// idempotencyTTL is how long the result of a request with an Idempotency-Key is cached, in
	// seconds. At most maxCachedResults are kept.
	idempotencyTTL   = 3600
	maxCachedResults = 200_000

	// maxDKIMRecordLen is the maximum length of a DKIM record, in bytes. A 4096-bit RSA key needs
	// 750.
	maxDKIMRecordLen = 2048
)

// These durations in the life cycle of a domain are in seconds.
const (
	// pendingDomainTimeout is the least time that a domain may wait for verification before it is
	// deleted. The usual time is 90 days: a pending domain also stays until its setup links expire,
	// and the API follows [AddDomain] with an [AddSetupLink] for [MaxSetupLinkTTL]. An imported
	// domain never expires.
	pendingDomainTimeout = 14 * 24 * 3600
	// domainDeletionDelay is how long the bounce MX and SPF records are still served after a domain
	// is scheduled for deletion. Mail servers retry for five days, and DKIM2 signatures are valid
	// for 14.
	domainDeletionDelay = 16 * 24 * 3600
	// linkHostRetention replaces domainDeletionDelay if the domain's link host works, because
	// readers need that host to unsubscribe from delivered mail.
	linkHostRetention = 60 * 24 * 3600
	// undoDeletionPeriod is how long an admin can restore a deleted domain without a new DNS check.
	// It equals the time between two routine checks.
	undoDeletionPeriod = 3600
)
