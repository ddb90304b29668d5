package state

import (
	"encoding/binary"
	"iter"
	"slices"
	"strings"

	"authd/cluster/state/health"
	"authd/zone"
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
func (st State) DomainsSortedByName(name zone.Name, id ID) iter.Seq[*Domain] {
	from := ""
	if name != "" {
		from = nameIndexKey(name, id)
	}
	return st.indexedDomains(indexByName, "", from)
}

// DomainsOfTenant iterates over a tenant's domains in order of ID, starting at from.
func (st State) DomainsOfTenant(tenant string, from ID) iter.Seq[*Domain] {
	t, ok := st.Accounts().Tenant(tenant)
	if !ok {
		return func(func(*Domain) bool) {}
	}
	return st.indexedDomains(indexByTenant, tenantIndexPrefix(t.Number), from.tableKey())
}

// domainIDsOfTenant returns the IDs of up to limit domains of a tenant.
func (st State) domainIDsOfTenant(tenant string, limit int) (list []ID) {
	account, ok := st.accounts.Tenant(tenant)
	if !ok {
		return nil
	}
	return st.indexes[indexByTenant].withPrefix(tenantIndexPrefix(account.Number), limit)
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
// "send.initech.example" all find send.initech.example. It returns only domains for which visible
// is true, examines at most maxScanned, and reports whether there may be more.
//
// It probes the name index for each top-level domain, so its cost does not depend on the number of
// domains.
func (st State) SearchDomains(
	text string, limit, maxScanned int, visible func(*Domain) bool,
) (found []*Domain, more bool) {
	text = strings.Trim(strings.ToLower(text), ".")
	if text == "" || len(text) > maxSearchTextLen {
		return nil, false
	}
	seen := map[ID]bool{}
	collect := func(prefix string) bool {
		for d := range st.indexedDomains(indexByName, prefix, "") {
			if len(found) == limit || maxScanned == 0 {
				return false
			}
			maxScanned--
			if !seen[d.ID] && visible(d) {
				seen[d.ID] = true
				found = append(found, d)
			}
		}
		return true
	}
	if n, err := zone.ParseName(text); err == nil && !collect(n.SortKey()) {
		// First collect the name itself and the names below it.
		return found, true
	}
	labels := strings.Split(text, ".")
	slices.Reverse(labels)
	partial := strings.Join(labels, "\x00") // the format of zone.Name.SortKey
	from := ""
	for range maxSearchTLDs {
		key := st.indexes[indexByName].firstKey(from, "")
		if key == "" {
			break
		}
		tld := key[:strings.IndexByte(key, 0)+1]
		from = afterSubtree(tld)
		for _, second := range secondLevelLabels {
			if second != "" {
				second += "\x00"
			}
			if !collect(tld + second + partial) {
				return found, true
			}
		}
	}
	return found, false
}
