package state

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"iter"
	"math"
	"slices"
	"strings"

	"authd/state/health"
	"authd/state/internal/cow"
	"authd/zone/dnsdata"
)

// These are the secondary indexes of domains. Every key ends with the ID of its domain.
// appendIndexKeys alone defines a domain's keys, both for storing it and for loading a snapshot.
const (
	indexByName             = iota // all domains, by name; anyone can fill it, so read it only with a limit
	indexOnceVerifiedByName        // domains that were ever verified, by name
	indexIncompleteByTenant        // domains that do not sign for all their From names, by tenant and name
	indexByFromName                // by each proven From name other than its own
	indexByAwaitedName             // by each From name that awaits its signing scope
	indexBySigningScope            // by each name above its own for which a domain may sign
	indexByOwnedZone               // verified delegated domains, by name
	indexByBoundTarget             // by the targets that an admin bound
	indexByImportedKey             // by importedKeyPrefix, unless the key is marked as stolen
	indexByDueTime                 // by Queue and due time
	indexByState                   // domains that are not verified, or need their customer
	indexByFailingMail             // domains whose mail fails DKIM; see failingMailPrefixByID
	indexByStatus                  // domains that are not ready
	indexByTenant                  // all domains, by tenant
	indexByKeyExposure             // domains with stolen keys that authd can revoke, by exposedSince
	indexStolenCopies              // domains whose customer has pasted a stolen key
	indexByAttention               // by state, status and [Domain.needsAttentionUntil]
	indexByRotation                // by the rotations that have left a request
	indexByOrgDomain               // domains that may pass SPF, by organizational domain and tenant
	indexByCopiedHost              // by host and pool; see [Domain.HasCopiedHost]
	indexByVerification            // by registered domain and [Domain.certQueuedAt]
	numIndexes
)

// appendIndexKeys adds the keys of d in all indexes to k.
func (st State) appendIndexKeys(k *indexKeys, d *Domain) {
	k.addName(indexByName, d.Name, d.ID)
	if !d.WasNeverVerified() {
		k.addName(indexOnceVerifiedByName, d.Name, d.ID)
	}
	if at := d.certQueuedAt(); at != 0 {
		k.buf = d.appendCertQuotaKey(k.buf)
		k.addTime(indexByVerification, at, d.ID)
	}
	for _, n := range d.FromNames {
		if n != d.Name && d.hasProven(n) {
			k.addName(indexByFromName, n, d.ID)
		} else if d.awaitsScopeFor(n) {
			k.addName(indexByAwaitedName, n, d.ID)
		}
	}
	for n := range d.Name.SuffixesBelow(d.SigningScope()) {
		k.addName(indexBySigningScope, n.Parent(), d.ID)
	}
	if d.ownsZone() {
		k.addName(indexByOwnedZone, d.Name, d.ID)
	}
	for _, n := range d.adminBoundTargets() {
		k.addName(indexByBoundTarget, n, d.ID)
	}
	for s, key := range d.ImportedKeys() {
		if !s.Stolen {
			k.add(indexByImportedKey, importedKeyPrefix(key), d.ID)
		}
	}
	for q, at := range d.due {
		if at != 0 {
			k.addTime(indexByDueTime, Queue(q).position(at), d.ID)
		}
	}
	for _, q := range d.requests {
		k.add(indexByRotation, q.rotation.tableKey(), d.ID)
	}
	if d.exposedSince != 0 {
		e := d.stolenKeys()
		if e.isRevocable() {
			k.addTime(indexByKeyExposure, int64(d.exposedSince), d.ID)
		}
		if len(e.Pasted) > 0 {
			k.add(indexStolenCopies, "", d.ID)
		}
	}
	if until := d.needsAttentionUntil(); until != 0 {
		k.buf = append(k.buf, byte(d.State), byte(d.Status()))
		k.addTime(indexByAttention, until, d.ID)
	}
	if _, ok := d.keyWithFailingMail(); ok {
		kind := failingMailPrefixOldKey
		if d.DMARCTotals.FailingKeyIsNew {
			kind = failingMailPrefixNewKey
		}
		k.add(indexByFailingMail, failingMailPrefixByID, d.ID)
		k.add(indexByFailingMail, failingIndexPrefix(kind, d.DMARCTotals.LastFailingDay), d.ID)
	}
	if d.State != DomainVerified || d.Status() == health.NeedsCustomer {
		k.add(indexByState, string(d.State), d.ID)
	}
	if s := d.Status(); s != health.Ready {
		k.add(indexByStatus, string(s), d.ID)
	}
	for _, s := range hostSubjects {
		if d.HasCopiedHost(s) {
			k.add(indexByCopiedHost, copiedHostPrefix(d.Pool, s), d.ID)
		}
	}
	// The tenant can be missing only in a corrupt snapshot, which is rejected elsewhere.
	if tenant, ok := st.accounts.Tenant(d.Tenant); ok {
		tenantPrefix := tenantIndexPrefix(tenant.Number)
		k.add(indexByTenant, tenantPrefix, d.ID)
		if slices.ContainsFunc(d.FromNames, func(n dnsdata.Name) bool { return !d.covers(n) }) {
			k.buf = append(k.buf, tenantPrefix...)
			k.addName(indexIncompleteByTenant, d.Name, d.ID)
		}
		if d.hasSPF() {
			k.buf = append(cmp.Or(d.RegisteredDomain, d.Name).AppendSortKey(k.buf), exactNameSep...)
			k.add(indexByOrgDomain, tenantPrefix, d.ID)
		}
	}
}

// An indexKeys is a reusable buffer for the index keys of one domain.
type indexKeys struct {
	buf  []byte // concatenated keys
	ends []indexKeyEnd
}

// An indexKeyEnd holds the index to which a key belongs, and its end offset in indexKeys.buf.
type indexKeyEnd struct{ index, endOffset int }

func (k *indexKeys) clear() {
	if k.buf == nil {
		k.buf, k.ends = make([]byte, 0, 512), make([]indexKeyEnd, 0, 16) // enough for most domains
	}
	k.buf, k.ends = k.buf[:0], k.ends[:0]
}

func (k *indexKeys) finishKey(index int, id ID) {
	k.buf = append(k.buf, id[:]...)
	k.ends = append(k.ends, indexKeyEnd{index, len(k.buf)})
}

func (k *indexKeys) add(index int, prefix string, id ID) {
	k.buf = append(k.buf, prefix...)
	k.finishKey(index, id)
}

func (k *indexKeys) addName(index int, n dnsdata.Name, id ID) {
	k.buf = append(n.AppendSortKey(k.buf), exactNameSep...)
	k.finishKey(index, id)
}

// addTime adds a key that is ordered by time, unless at is 0.
func (k *indexKeys) addTime(index int, at int64, id ID) {
	if at != 0 {
		k.buf = binary.BigEndian.AppendUint64(k.buf, uint64(at))
		k.finishKey(index, id)
	}
}

// forEach calls fn for each key in k that is not in except, which may be nil.
func (k *indexKeys) forEach(except *indexKeys, fn func(index int, key []byte)) {
	start := 0
	for _, e := range k.ends {
		if key := k.buf[start:e.endOffset]; except == nil || !except.has(e.index, key) {
			fn(e.index, key)
		}
		start = e.endOffset
	}
}

func (k *indexKeys) has(index int, key []byte) bool {
	start := 0
	for _, e := range k.ends {
		if e.index == index && bytes.Equal(k.buf[start:e.endOffset], key) {
			return true
		}
		start = e.endOffset
	}
	return false
}

// reindex updates the indexes for the change from old to d. For a new domain old is nil, and for a
// deleted one d is nil.
func (w *writer) reindex(old, d *Domain) {
	oldKeys := &w.oldIndexKeys
	newKeys := &w.newIndexKeys
	oldKeys.clear()
	newKeys.clear()
	if old != nil {
		w.appendIndexKeys(oldKeys, old)
	}
	if d != nil {
		w.appendIndexKeys(newKeys, d)
	}
	oldKeys.forEach(newKeys, func(index int, key []byte) { cow.Delete(&w.indexes[index].Table, string(key)) })
	newKeys.forEach(oldKeys, func(index int, key []byte) { cow.Put(&w.indexes[index].Table, string(key), struct{}{}) })
}

// A domainIndex is an ordered set of keys that end with a domain ID. In the indexes by name, a key
// is the reversed name, a zero byte and the ID. No reversed label begins with a zero byte, so the
// keys of a name directly precede those of its subtree.
type domainIndex struct {
	cow.Table[string, struct{}]
}

const (
	exactNameSep = "\x00" // follows a reversed name in that name's own keys
	subtreeSep   = "\x01" // after a reversed name, sorts at or before all keys of its subtree
)

// idAtEndOfKey returns the domain ID with which an index key ends.
func idAtEndOfKey(key string) ID { return idFromTableKey(key[len(key)-len(ID{}):]) }

// lookup returns the IDs indexed under exactly the name n, in order.
func (x *domainIndex) lookup(n dnsdata.Name) []ID { return x.lookupN(n, maxDomains) }

// lookupN is like lookup, but returns at most limit IDs.
func (x *domainIndex) lookupN(n dnsdata.Name, limit int) (list []ID) {
	return x.withPrefix(n.SortKey()+exactNameSep, limit)
}

// inSubtree returns up to limit IDs that are indexed at or below n, those at n first.
func (x *domainIndex) inSubtree(n dnsdata.Name, limit int) (list []ID) {
	return x.withPrefix(n.SortKey(), limit)
}

// withPrefix returns the IDs in the first limit keys that begin with prefix.
func (x *domainIndex) withPrefix(prefix string, limit int) (list []ID) {
	for id := range x.scan(prefix, "") {
		if len(list) == limit {
			break
		}
		list = append(list, id)
	}
	return list
}

// scan iterates over the IDs in the keys that begin with prefix, starting at prefix+from.
func (x *domainIndex) scan(prefix, from string) iter.Seq[ID] {
	return func(yield func(ID) bool) {
		x.Ascend(prefix+from, func(key string, _ struct{}) bool {
			return strings.HasPrefix(key, prefix) && yield(idAtEndOfKey(key))
		})
	}
}

// firstKey returns the first key of t at or after from, or "" unless it begins with prefix.
func firstKey[V any](t *cow.Table[string, V], from, prefix string) (first string) {
	t.Ascend(from, func(key string, _ V) bool {
		if strings.HasPrefix(key, prefix) {
			first = key
		}
		return false
	})
	return first
}

// topZonesBelow iterates over the domains that own a delegated zone below n, with only their basic
// fields decoded. It skips zones inside a zone that it has yielded, because those have the same
// tenant.
func (st State) topZonesBelow(n dnsdata.Name) iter.Seq[*Domain] {
	return func(yield func(*Domain) bool) {
		index, prefix := &st.indexes[indexByOwnedZone].Table, n.SortKey()
		for key := firstKey(index, prefix+subtreeSep, prefix); key != ""; {
			d, _ := st.domains.basicFields(idAtEndOfKey(key))
			if !yield(&d) {
				return
			}
			key = firstKey(index, afterSubtree(d.Name.SortKey()), prefix)
		}
	}
}

// afterSubtree returns a key that sorts directly after all keys of a reversed name and the names
// below it. It increments the zero byte that ends the name.
func afterSubtree(reversed string) string { return reversed[:len(reversed)-1] + "\x01" }

// hasSPF reports whether authd serves the pool's SPF record for d. It does not for a domain that
// was never verified, unless an admin imported it: the customer's mail may then already depend on
// its bounce target.
func (d *Domain) hasSPF() bool { return !d.WasNeverVerified() || d.Imported }

// attentionPeriod is how long the platform's staff are reminded of a customer's broken records, in
// seconds. After that, the customer has probably left.
const attentionPeriod = 7 * secondsPerDay

// needsAttentionUntil returns the Unix time at which [Domain.NeedsAttention] ends, or 0.
func (d *Domain) needsAttentionUntil() int64 {
	switch {
	case d.State == DomainDeleting || d.health.IsSuspended():
	case d.State == DomainLost, d.State == DomainVerified && d.Status() == health.NeedsCustomer:
		return d.health.ChangedAt() + attentionPeriod
	case d.Status() == health.NeedsOperator:
		return math.MaxInt64
	}
	return 0
}

// DomainsOfTenant iterates over a tenant's domains in order of ID, starting at from.
func (st State) DomainsOfTenant(tenant string, from ID) iter.Seq[*Domain] {
	return st.indexedDomains(indexByTenant, st.prefixOfTenant(tenant), from.tableKey())
}

// maxIncompleteDomainsScanned limits the work for a message from a name for which no domain signs
// yet. At most this many of the tenant's domains below the name, such as pending ones, are examined
// to find one that will sign for it later.
const maxIncompleteDomainsScanned = 200

// incompleteDomainIDs returns the tenant's domains that do not sign for all their From names, such
// as pending ones, and whose [dnsdata.Name.SortKey] begins with prefix. It returns at most
// maxIncompleteDomainsScanned of them.
func (st State) incompleteDomainIDs(tenant, prefix string) []ID {
	return st.indexes[indexIncompleteByTenant].withPrefix(st.prefixOfTenant(tenant)+prefix, maxIncompleteDomainsScanned)
}

// domainIDsOfTenant returns the IDs of up to limit domains of a tenant.
func (st State) domainIDsOfTenant(tenant string, limit int) (list []ID) {
	return st.indexes[indexByTenant].withPrefix(st.prefixOfTenant(tenant), limit)
}

// indexedDomains iterates over the domains whose keys in an index begin with prefix, starting at
// prefix+from.
func (st State) indexedDomains(index int, prefix, from string) iter.Seq[*Domain] {
	return func(yield func(*Domain) bool) {
		for id := range st.indexes[index].scan(prefix, from) {
			if d, ok := st.Domain(id); ok && !yield(d) {
				return
			}
		}
	}
}

// prefixOfTenant returns the prefix of a tenant's keys in an index. If the tenant does not exist, no
// key has that prefix.
func (st State) prefixOfTenant(tenant string) string {
	if t, ok := st.accounts.Tenant(tenant); ok {
		return tenantIndexPrefix(t.Number)
	}
	return tenantIndexPrefix(math.MaxUint32)
}

func tenantIndexPrefix(number uint32) string {
	return string(binary.BigEndian.AppendUint32(nil, number))
}
