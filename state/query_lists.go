package state

import (
	"encoding/binary"
	"iter"
	"slices"
	"strings"

	"authd/state/health"
	"authd/zone/dnsdata"
)

// The cost of listing domains does not depend on their total number. Most domains are verified and
// ready, and the others are indexed by state and status. Another index has each tenant's domains.

// DomainCountInState returns the number of domains in the state s.
func (v Lists) DomainCountInState(s DomainState) int { return v.st.domainCounts.byState[s] }

// DomainCountWithStatus returns the number of domains with the status s.
func (v Lists) DomainCountWithStatus(s health.Status) int {
	return v.st.domainCounts.byStatus[s]
}

// DomainsInState iterates over the domains in the state s in order of ID, starting at from.
func (v Lists) DomainsInState(s DomainState, from ID) iter.Seq[*Domain] {
	if s == DomainVerified {
		return filterDomains(v.st.Domains(from), func(d *Domain) bool { return d.State == s })
	}
	return v.st.indexedDomains(indexByState, string(s), from.tableKey())
}

// VerifiedDomainsNeedingCustomer iterates over the verified domains whose customer must act, in
// order of ID, starting at from. It does not read pending domains, although their customers must
// act too, because there can be any number of them.
func (v Lists) VerifiedDomainsNeedingCustomer(from ID) iter.Seq[*Domain] {
	return v.st.indexedDomains(indexByState, string(DomainVerified), from.tableKey())
}

// DomainsWithStatus iterates over the domains with the status s in order of ID, starting at from.
func (v Lists) DomainsWithStatus(s health.Status, from ID) iter.Seq[*Domain] {
	if s == health.Ready {
		return filterDomains(v.st.Domains(from), func(d *Domain) bool { return d.Status() == s })
	}
	return v.st.indexedDomains(indexByStatus, string(s), from.tableKey())
}

// DomainsPublishingStolenKeys iterates over the domains whose customers have pasted a stolen key,
// in order of ID, starting at from.
func (v Lists) DomainsPublishingStolenKeys(from ID) iter.Seq[*Domain] {
	return v.st.indexedDomains(indexStolenCopies, "", from.tableKey())
}

// NeedsAttention reports whether the platform's staff should look at d at the Unix time now: either
// the operator must act, or its records have broken recently. It is false for a suspended or
// deleted domain, because somebody has stopped that on purpose.
func (d *Domain) NeedsAttention(now int64) bool { return now < d.needsAttentionUntil() }

// DomainsNeedingAttention iterates over the domains that need attention at the Unix time now, and
// whose state and status match. It does so in order of ID, starting at from. Its cost does not depend
// on the number of other domains.
func (v Lists) DomainsNeedingAttention(
	now int64, match func(DomainState, health.Status) bool, from ID,
) iter.Seq[*Domain] {
	return func(yield func(*Domain) bool) {
		var ids []ID
		later := string(binary.BigEndian.AppendUint64(nil, uint64(now+1)))
		for state := range DomainLost + 1 {
			for status := range health.NumStatuses {
				if match(state, status) {
					prefix := string([]byte{byte(state), byte(status)})
					ids = slices.AppendSeq(ids, v.st.indexes[indexByAttention].scan(prefix, later))
				}
			}
		}
		slices.SortFunc(ids, compareIDs)
		start, _ := slices.BinarySearchFunc(ids, from, compareIDs)
		for _, id := range ids[start:] {
			if d, _ := v.st.Domain(id); !yield(d) {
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

// DomainsNamed returns the domains with the name n, in any state. Anyone can add any number of
// pending domains, so it returns at most 256, and no decision may assume that the list is complete.
func (st State) DomainsNamed(n dnsdata.Name) []*Domain {
	return st.findDomains(st.indexes[indexByName].lookupN(n, maxDomainsPerName))
}

// ScanChangedDomains calls visit for each domain that was added or changed since old, and for a few
// others. If st derives from old, its cost depends only on the number of changes.
func (st State) ScanChangedDomains(old State, visit func(*Domain)) {
	st.domains.scanChanged(&old.domains, func(_ string, r storedDomain) { visit(st.decodeDomain(r)) })
}

// DomainsSortedByName iterates over all domains, ordered by reversed name and then by ID, so that
// names with a common suffix are adjacent. It starts at the given name and ID, or at the beginning
// if name is empty.
func (v Lists) DomainsSortedByName(name dnsdata.Name, id ID) iter.Seq[*Domain] {
	from := ""
	if name != "" {
		from = nameIndexKey(name, id)
	}
	return v.st.indexedDomains(indexByName, "", from)
}

func nameIndexKey(n dnsdata.Name, id ID) string {
	var buf [300]byte
	return string(append(append(n.AppendSortKey(buf[:0]), exactNameSep...), id[:]...))
}

// DomainsAtOrBelow returns up to limit domains whose name is n or ends in it, and reports whether
// there are more. Domains that were never verified come last, because an attacker could otherwise
// fill the results by adding a name in many accounts. Its cost does not depend on the number of
// domains.
func (v Lists) DomainsAtOrBelow(n dnsdata.Name, limit int) (found []*Domain, more bool) {
	seen := map[ID]bool{}
	for _, index := range [...]int{indexOnceVerifiedByName, indexByName} {
		for d := range v.st.indexedDomains(index, n.SortKey(), "") {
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
	return found, false
}

// DomainsMatching iterates over the domains whose names contain all fragments and satisfy match,
// which gets them as [dnsdata.Name.Host] returns them. No fragment may contain a dot. Domains that
// were never verified come last. It reads every key of the name index, but fetches only the domains
// that it yields.
func (v Lists) DomainsMatching(fragments []string, match func(host string) bool) iter.Seq[*Domain] {
	return func(yield func(*Domain) bool) {
		var neverVerified []ID
		isWanted := true
		v.st.indexes[indexByName].Scan(func(key string, _ struct{}) bool {
			sortKey := key[:len(key)-len(exactNameSep)-len(ID{})]
			for _, f := range fragments {
				if !strings.Contains(sortKey, f) {
					return true
				}
			}
			if !match(hostOfSortKey(sortKey)) {
				return true
			}
			id := idAtEndOfKey(key)
			if _, isProven := v.st.indexes[indexOnceVerifiedByName].Get(key); !isProven {
				neverVerified = append(neverVerified, id)
				return true
			}
			d, _ := v.st.Domain(id)
			isWanted = yield(d)
			return isWanted
		})
		for i := 0; isWanted && i < len(neverVerified); i++ {
			d, _ := v.st.Domain(neverVerified[i])
			isWanted = yield(d)
		}
	}
}

// hostOfSortKey returns the host name whose [dnsdata.Name.SortKey] is key. Such a key has the labels
// in reverse order, each followed by a zero byte.
func hostOfSortKey(key string) string {
	var buf [255]byte
	host := buf[:0]
	for key != "" {
		start := strings.LastIndexByte(key[:len(key)-1], 0) + 1
		host = append(append(host, key[start:len(key)-1]...), '.')
		key = key[:start]
	}
	return string(host[:len(host)-1])
}

// TenantDomainsMatching iterates over a tenant's domains whose names satisfy match, in order of ID.
// Of the others, it decodes only the names.
func (v Lists) TenantDomainsMatching(tenant string, match func(dnsdata.Name) bool) iter.Seq[*Domain] {
	return func(yield func(*Domain) bool) {
		for id := range v.st.indexes[indexByTenant].scan(v.st.prefixOfTenant(tenant), "") {
			if head, _ := v.st.domains.basicFields(id); !match(head.Name) {
				continue
			}
			if d, _ := v.st.Domain(id); !yield(d) {
				return
			}
		}
	}
}
