package state

import (
	"encoding/binary"
	"iter"
	"math"
	"slices"
	"strings"

	"authd/keys"
	"authd/state/health"
	"authd/zone"
	"authd/zone/dnsdata"
)

// The cost of listing domains does not depend on their total number. Most domains are verified and
// ready, and the others are indexed by state and status. Another index has each tenant's domains.

// domainCounts holds the number of domains with each state and status.
type domainCounts struct {
	byState  [DomainLost + 1]int
	byStatus [health.NumStatuses]int
}

// DomainCountInState returns the number of domains in the state s.
func (st State) DomainCountInState(s DomainState) int { return st.domainCounts.byState[s] }

// DomainCountWithStatus returns the number of domains with the status s.
func (st State) DomainCountWithStatus(s health.Status) int {
	return st.domainCounts.byStatus[s]
}

// DomainsInState iterates over the domains in the state s in order of ID, starting at from.
func (st State) DomainsInState(s DomainState, from ID) iter.Seq[*Domain] {
	if s == DomainVerified {
		return filterDomains(st.Domains(from), func(d *Domain) bool { return d.State == s })
	}
	return st.indexedDomains(indexByState, string(s), from.tableKey())
}

// VerifiedDomainsNeedingCustomer iterates over the verified domains whose customer must act, in
// order of ID, starting at from. Any number of claims can have the same status.
func (st State) VerifiedDomainsNeedingCustomer(from ID) iter.Seq[*Domain] {
	return st.indexedDomains(indexByState, string(DomainVerified), from.tableKey())
}

// DomainsWithStatus iterates over the domains with the status s in order of ID, starting at from.
func (st State) DomainsWithStatus(s health.Status, from ID) iter.Seq[*Domain] {
	if s == health.Ready {
		return filterDomains(st.Domains(from), func(d *Domain) bool { return d.Status() == s })
	}
	return st.indexedDomains(indexByStatus, string(s), from.tableKey())
}

// attentionPeriod is how long the platform's staff are reminded of a customer's broken records, in
// seconds. After that, the customer has probably left.
const attentionPeriod = 7 * secondsPerDay

// NeedsAttention reports whether the platform's staff should look at d at the Unix time now: either
// the operator must act, or its records have broken recently. A suspension is deliberate, and so is a
// deletion.
func (d *Domain) NeedsAttention(now int64) bool { return now < d.needsAttentionUntil() }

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

// DomainsNeedingAttention iterates over the domains that need attention at the Unix time now, and
// whose state and status match. It does so in order of ID, starting at from. Its cost does not depend
// on the number of other domains.
func (st State) DomainsNeedingAttention(
	now int64, match func(DomainState, health.Status) bool, from ID,
) iter.Seq[*Domain] {
	return func(yield func(*Domain) bool) {
		var ids []ID
		later := string(binary.BigEndian.AppendUint64(nil, uint64(now+1)))
		for state := range DomainLost + 1 {
			for status := range health.NumStatuses {
				if match(state, status) {
					prefix := string([]byte{byte(state), byte(status)})
					ids = slices.AppendSeq(ids, st.indexes[indexByAttention].scan(prefix, later))
				}
			}
		}
		slices.SortFunc(ids, compareIDs)
		start, _ := slices.BinarySearchFunc(ids, from, compareIDs)
		for _, id := range ids[start:] {
			if d, _ := st.Domain(id); !yield(d) {
				return
			}
		}
	}
}

func filterDomains(all iter.Seq[*Domain], matches func(*Domain) bool) iter.Seq[*Domain] {
	return func(yield func(*Domain) bool) {
		for d := range all {
			if matches(d) && !yield(d) {
				return
			}
		}
	}
}

// DomainsSortedByName iterates over all domains, ordered by reversed name and then by ID, so that
// names with a common suffix are adjacent. It starts at the given name and ID, or at the beginning
// if name is empty.
func (st State) DomainsSortedByName(name dnsdata.Name, id ID) iter.Seq[*Domain] {
	from := ""
	if name != "" {
		from = nameIndexKey(name, id)
	}
	return st.indexedDomains(indexByName, "", from)
}

// DomainsOfTenant iterates over a tenant's domains in order of ID, starting at from.
func (st State) DomainsOfTenant(tenant string, from ID) iter.Seq[*Domain] {
	return st.indexedDomains(indexByTenant, st.prefixOfTenant(tenant), from.tableKey())
}

// incompleteDomainIDs returns the first of a tenant's domains in indexIncompleteByTenant whose reversed
// names begin with prefix.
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

// These limit the work of SearchDomains.
const (
	maxSearchTLDs    = 2000 // top-level domains that are searched
	maxSearchTextLen = 253  // bytes of the search text
)

// secondLevelLabels lists common second-level labels of country registries, such as co in
// initech.co.uk.
var secondLevelLabels = [...]string{"", "co", "com", "net", "org", "ac", "edu", "gov", "or", "ne"}

// SearchDomains returns up to limit domains that match text, a prefix of a registered domain that
// may be preceded by further labels. For example, "initech", "send.initec" and
// "send.initech.example" all find send.initech.example. It reports whether there may be more. Claims
// come last, because an attacker could fill the results by claiming a name in many accounts.
//
// It probes the name index for each top-level domain, so its cost does not depend on the number of
// domains.
func (st State) SearchDomains(text string, limit int) (found []*Domain, more bool) {
	text = strings.Trim(strings.ToLower(text), ".")
	if text == "" || len(text) > maxSearchTextLen {
		return nil, false
	}
	seen := map[ID]bool{}
	for _, index := range [...]int{indexOnceVerifiedByName, indexByName} {
		for prefix := range st.searchPrefixes(text) {
			for d := range st.indexedDomains(index, prefix, "") {
				if seen[d.ID] {
					continue
				}
				if len(found) == limit {
					return found, true
				}
				seen[d.ID] = true
				found = append(found, d)
			}
		}
	}
	return found, false
}

// searchPrefixes iterates over the prefixes of the reversed names that match text. The first is
// that of the name itself and the names below it.
func (st State) searchPrefixes(text string) iter.Seq[string] {
	return func(yield func(string) bool) {
		if n, err := dnsdata.ParseName(text); err == nil && !yield(n.SortKey()) {
			return
		}
		labels := strings.Split(text, ".")
		slices.Reverse(labels)
		partial := strings.Join(labels, "\x00") // the format of dnsdata.Name.SortKey
		from := ""
		for range maxSearchTLDs {
			key := firstKey(&st.indexes[indexByName].Table, from, "")
			if key == "" {
				return
			}
			tld := key[:strings.IndexByte(key, 0)+1]
			from = afterSubtree(tld)
			for _, second := range secondLevelLabels {
				if second != "" {
					second += "\x00"
				}
				if !yield(tld + second + partial) {
					return
				}
			}
		}
	}
}

// A counterKind says by what a counter groups the domains or their keys.
type counterKind uint8

const (
	countByState counterKind = iota
	countByStatus
	countByTenant
	countClaimsByTenant
	countByPool
	countCNAMEByPool
	countByNameServer
	countByPlatformZone
	countKeysByKEK
)

// A counter identifies one count by its kind, and the name or number of the object that has it.
type counter struct {
	kind   counterKind
	number uint32
	name   string
}

// appendCounters appends the counters that include d, which may be nil, once for each time that they
// count it. It alone defines the counters, both for storing a domain and for loading a snapshot.
func appendCounters(list []counter, d *Domain) []counter {
	if d == nil {
		return list
	}
	list = append(list,
		counter{kind: countByState, number: uint32(d.State)},
		counter{kind: countByStatus, number: uint32(d.Status())},
		counter{kind: countByTenant, name: d.Tenant},
		counter{kind: countByPool, name: d.Pool})
	if d.IsClaim() {
		list = append(list, counter{kind: countClaimsByTenant, name: d.Tenant})
	}
	if d.Mode == zone.ModeCNAME {
		list = append(list, counter{kind: countCNAMEByPool, name: d.Pool})
	}
	for _, s := range d.Servers {
		list = append(list, counter{kind: countByNameServer, name: s.Server})
	}
	for _, number := range d.platformZoneNumbers() {
		list = append(list, counter{kind: countByPlatformZone, number: number})
	}
	for s := range d.allSlots() {
		if sealed := s.Key.SealedPrivateKey; s.Stage != keys.Empty && len(sealed) > 0 {
			list = append(list, counter{kind: countKeysByKEK, number: uint32(keys.SealingKEKVersion(sealed))})
		}
	}
	return list
}

// typicalCounters is a capacity for appendCounters that suffices for most domains.
const typicalCounters = 16

// recount updates the counters for the change from old to d. Either may be nil.
func (w *writer) recount(old, d *Domain) {
	added := appendCounters(make([]counter, 0, typicalCounters), d)
	for _, c := range appendCounters(make([]counter, 0, typicalCounters), old) {
		if i := slices.Index(added, c); i >= 0 {
			added = slices.Delete(added, i, i+1)
		} else {
			w.adjustCounter(c, -1)
		}
	}
	for _, c := range added {
		w.adjustCounter(c, 1)
	}
}

func (w *writer) adjustCounter(c counter, n int) {
	switch c.kind {
	case countByState:
		w.domainCounts.byState[c.number] += n
	case countByStatus:
		w.domainCounts.byStatus[c.number] += n
	case countByTenant:
		w.accounts.AdjustDomainCount(c.name, n)
	case countClaimsByTenant:
		w.accounts.AdjustClaimCount(c.name, n)
	case countByPool:
		w.platformConfig.AdjustPoolDomainCounts(c.name, n, 0)
	case countCNAMEByPool:
		w.platformConfig.AdjustPoolDomainCounts(c.name, 0, n)
	case countByNameServer:
		w.platformConfig.AdjustNameServerDomainCount(c.name, n)
	case countByPlatformZone:
		w.platformConfig.AdjustZoneDomainCount(c.number, n)
	case countKeysByKEK:
		w.keyCountsByKEK.add(uint16(c.number), n)
	}
}
