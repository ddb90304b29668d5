package state

import (
	"cmp"
	"encoding/binary"
	"iter"
	"slices"
	"strings"

	"authd/cluster/state/platform"
	"authd/zone"
)

// A list of domains costs the same in any fleet. Most domains are verified, and nothing is wrong with
// them. The others are in an index by group. One more index has the domains of each tenant.

// Group sorts domains by what there is to do for them.
type DomainGroup uint8

const (
	GroupHealthy       DomainGroup = iota // verified, with all records that its keys need
	GroupLost                             //
	GroupDegraded                         //
	GroupIncomplete                       // verified, and a record is missing or wrong that a next key needs
	GroupTXTKeys                          // the same, of a customer who pastes a record for each key
	GroupPending                          // the customer has added nothing yet, or not all
	GroupMisconfigured                    // pending, and the customer did something wrong
	GroupDeleting                         //
	numGroups
)

// State is the one that all domains of a group have.
func (g DomainGroup) State() DomainState {
	switch g {
	case GroupPending, GroupMisconfigured:
		return DomainPending
	case GroupDegraded:
		return DomainDegraded
	case GroupLost:
		return DomainLost
	case GroupDeleting:
		return DomainDeleting
	}
	return DomainVerified
}

// String is the name of that state.
func (g DomainGroup) String() string { return g.State().String() }

// Group is the one that a domain is in.
func (d *Domain) Group() DomainGroup {
	switch d.State {
	case DomainPending:
		if d.Misconfigured {
			return GroupMisconfigured
		}
		return GroupPending
	case DomainDegraded:
		return GroupDegraded
	case DomainLost:
		return GroupLost
	case DomainDeleting:
		return GroupDeleting
	}
	switch {
	case !slices.ContainsFunc(d.proofRecords(), ObservedRecord.isMissingOrWrong):
		return GroupHealthy
	case d.HasTXTKeys():
		return GroupTXTKeys
	}
	return GroupIncomplete
}

// GroupCount is how many domains are in a group.
func (st State) GroupCount(g DomainGroup) int { return st.tables().groupCounts[g] }

// StateCount is how many domains are in a state.
func (st State) StateCount(s DomainState) (n int) {
	for g, count := range st.tables().groupCounts {
		if DomainGroup(g).State() == s {
			n += count
		}
	}
	return n
}

// InGroup walks the domains of a group in order of ID, from an ID on.
func (st State) DomainsInGroup(g DomainGroup, from ID) iter.Seq[*Domain] {
	if g != GroupHealthy {
		return st.domainsWithPrefix(&st.tables().indexes[byGroup], string(g), from)
	}
	return func(yield func(*Domain) bool) {
		for d := range st.Domains(from) {
			if d.Group() == GroupHealthy && !yield(d) {
				return
			}
		}
	}
}

// DomainsByName walks all domains in order of their names, and of ID where several have a name. It begins at a
// name and an ID; empty: at the first one. Names with the same end stand together.
func (st State) DomainsByName(name zone.Name, id ID) iter.Seq[*Domain] {
	return func(yield func(*Domain) bool) {
		t, from := st.tables(), ""
		if name != "" {
			from = nameKey(name, id)
		}
		t.indexes[byName].Ascend(from, func(key string, _ struct{}) bool {
			d, ok := t.find(idAtEndOfKey(key))
			return !ok || yield(d)
		})
	}
}

// DomainsOf walks the domains of a tenant in order of ID, from an ID on.
func (st State) DomainsOfTenant(tenant string, from ID) iter.Seq[*Domain] {
	t, ok := st.Accounts().Tenant(tenant)
	if !ok {
		return func(func(*Domain) bool) {}
	}
	return st.domainsWithPrefix(&st.tables().indexes[byTenant], tenantKey(t.Number), from)
}

// domainIDsOf returns the IDs of up to limit domains of a tenant.
func (t *tables) domainIDsOf(tenant string, limit int) (list []ID) {
	account, ok := t.accounts.Tenant(tenant)
	if !ok {
		return nil
	}
	prefix := tenantKey(account.Number)
	t.indexes[byTenant].Ascend(prefix, func(key string, _ struct{}) bool {
		if !strings.HasPrefix(key, prefix) || len(list) == limit {
			return false
		}
		list = append(list, idFromKey(key[len(prefix):]))
		return true
	})
	return list
}

// listed walks the domains of an index whose keys begin with a prefix, and end with the ID.
func (st State) domainsWithPrefix(index *domainIndex, prefix string, from ID) iter.Seq[*Domain] {
	return func(yield func(*Domain) bool) {
		t := st.tables()
		index.Ascend(prefix+from.key(), func(key string, _ struct{}) bool {
			if !strings.HasPrefix(key, prefix) {
				return false
			}
			d, ok := t.find(idFromKey(key[len(prefix):]))
			return !ok || yield(d)
		})
	}
}

func tenantKey(number uint32) string {
	return string(binary.BigEndian.AppendUint32(nil, number))
}

// countListed counts a domain in its group, and for its tenant. old is nil for a new domain, and d for one that is gone.
func (w *writer) updateGroupCounts(old, d *Domain) {
	if wasUnproven, isUnproven := old != nil && old.isUnproven(), d != nil && d.isUnproven(); wasUnproven != isUnproven || isUnproven && old.Tenant != d.Tenant {
		if wasUnproven {
			w.accounts.AdjustUnprovenCount(old.Tenant, -1)
		}
		if isUnproven {
			w.accounts.AdjustUnprovenCount(d.Tenant, 1)
		}
	}
	if d != nil && !d.isUnproven() {
		w.accounts.AddRegisteredDomain(d.Tenant, cmp.Or(d.PaidDomain, d.RegisteredDomain, d.Name))
	}
	if old != nil {
		w.groupCounts[old.Group()]--
	}
	if d != nil {
		w.groupCounts[d.Group()]++
	}
}

// Bounds of a search.
const (
	maxSearchTLDs = 2000 // top-level domains that are looked into
	maxSearchLen  = 253  // bytes of what is looked for
)

// secondLevels are labels under which many countries register names, as in initech.co.uk.
var secondLevelLabels = [...]string{"", "co", "com", "net", "org", "ac", "edu", "gov", "or", "ne"}

// Search finds domains by the beginning of their registered name, or of a name below it: "initech",
// "send.initec" and "send.initech.example" all find send.initech.example. It looks into the index of
// names once for each top-level domain, so it costs the same in any fleet. visible says which domains
// count; walked bounds how many are asked about.
func (st State) SearchDomains(text string, limit, maxScanned int, visible func(*Domain) bool) (found []*Domain, more bool) {
	text = strings.Trim(strings.ToLower(text), ".")
	if text == "" || len(text) > maxSearchLen {
		return nil, false
	}
	seen := map[ID]bool{}
	collect := func(prefix string) bool {
		st.tables().indexes[byName].Ascend(prefix, func(key string, _ struct{}) bool {
			if !strings.HasPrefix(key, prefix) {
				return false
			}
			if more = len(found) == limit || maxScanned == 0; more {
				return false
			}
			maxScanned--
			if d, ok := st.Domain(idAtEndOfKey(key)); ok && !seen[d.ID] && visible(d) {
				seen[d.ID], found = true, append(found, d)
			}
			return true
		})
		return !more
	}
	if n, err := zone.ParseName(text); err == nil && !collect(n.SortKey()) { // the name itself, and those below it
		return found, more
	}
	labels := strings.Split(text, ".")
	slices.Reverse(labels)
	partial := strings.Join(labels, "\x00") // as zone.Name.Reverse has them
	for tld := range st.topLevelDomains() {
		for _, second := range secondLevelLabels {
			if second != "" {
				second += "\x00"
			}
			if !collect(tld + second + partial) {
				return found, more
			}
		}
	}
	return found, more
}

// tops walks the top-level domains that customers' names are in, each as Reverse has it.
func (st State) topLevelDomains() iter.Seq[string] {
	return func(yield func(string) bool) {
		from := ""
		for range maxSearchTLDs {
			tld := ""
			st.tables().indexes[byName].Ascend(from, func(key string, _ struct{}) bool {
				tld = key[:strings.IndexByte(key, 0)+1]
				return false
			})
			if tld == "" || !yield(tld) {
				return
			}
			from = tld[:len(tld)-1] + "\x01"
		}
	}
}

// Outsiders walks the domains of a pool whose tenants are not in its list. They came
// before the list did. It looks at every domain of the cluster.
func (st State) DomainsOfUnlistedTenants(pool *platform.Pool) iter.Seq[*Domain] {
	return func(yield func(*Domain) bool) {
		if len(pool.Tenants) == 0 {
			return
		}
		st.tables().domains.Scan(func(_ string, r storedDomain) bool {
			d := r.decodeHead()
			return d.Pool != pool.ID || pool.AllowsTenant(d.Tenant) || yield(&d)
		})
	}
}
