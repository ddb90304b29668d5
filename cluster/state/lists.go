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
	groups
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
	case !slices.ContainsFunc(d.proofs(), ObservedRecord.bad):
		return GroupHealthy
	case d.HasTXTKeys():
		return GroupTXTKeys
	}
	return GroupIncomplete
}

// GroupCount is how many domains are in a group.
func (m State) GroupCount(g DomainGroup) int { return m.tables().groups[g] }

// StateCount is how many domains are in a state.
func (m State) StateCount(s DomainState) (n int) {
	for g, count := range m.tables().groups {
		if DomainGroup(g).State() == s {
			n += count
		}
	}
	return n
}

// InGroup walks the domains of a group in order of ID, from an ID on.
func (m State) DomainsInGroup(g DomainGroup, from ID) iter.Seq[*Domain] {
	if g != GroupHealthy {
		return m.listed(&m.tables().indexes[byGroup], string(g), from)
	}
	return func(yield func(*Domain) bool) {
		for d := range m.Domains(from) {
			if d.Group() == GroupHealthy && !yield(d) {
				return
			}
		}
	}
}

// DomainsByName walks all domains in order of their names, and of ID where several have a name. It begins at a
// name and an ID; empty: at the first one. Names with the same end stand together.
func (m State) DomainsByName(name zone.Name, id ID) iter.Seq[*Domain] {
	return func(yield func(*Domain) bool) {
		t, from := m.tables(), ""
		if name != "" {
			from = nameKey(name, id)
		}
		t.indexes[byName].Ascend(from, func(pair string, _ struct{}) bool {
			d, ok := t.find(idIn(pair))
			return !ok || yield(d)
		})
	}
}

// DomainsOf walks the domains of a tenant in order of ID, from an ID on.
func (m State) DomainsOfTenant(tenant string, from ID) iter.Seq[*Domain] {
	t, ok := m.Accounts().Tenant(tenant)
	if !ok {
		return func(func(*Domain) bool) {}
	}
	return m.listed(&m.tables().indexes[byTenant], tenantKey(t.Number), from)
}

// domainIDsOf returns the IDs of up to limit domains of a tenant.
func (t *tables) domainIDsOf(tenant string, limit int) (list []ID) {
	of, ok := t.accounts.Tenant(tenant)
	if !ok {
		return nil
	}
	prefix := tenantKey(of.Number)
	t.indexes[byTenant].Ascend(prefix, func(key string, _ struct{}) bool {
		if !strings.HasPrefix(key, prefix) || len(list) == limit {
			return false
		}
		list = append(list, idOf(key[len(prefix):]))
		return true
	})
	return list
}

// listed walks the domains of an index whose keys begin with a prefix, and end with the ID.
func (m State) listed(index *index, prefix string, from ID) iter.Seq[*Domain] {
	return func(yield func(*Domain) bool) {
		t := m.tables()
		index.Ascend(prefix+from.key(), func(key string, _ struct{}) bool {
			if !strings.HasPrefix(key, prefix) {
				return false
			}
			d, ok := t.find(idOf(key[len(prefix):]))
			return !ok || yield(d)
		})
	}
}

func tenantKey(number uint32) string {
	return string(binary.BigEndian.AppendUint32(nil, number))
}

// countListed counts a domain in its group, and for its tenant. old is nil for a new domain, and d for one that is gone.
func (w *writer) countListed(old, d *Domain) {
	if claimed, unproven := old != nil && old.unproven(), d != nil && d.unproven(); claimed != unproven || unproven && old.Tenant != d.Tenant {
		if claimed {
			w.accounts.AdjustUnprovenCount(old.Tenant, -1)
		}
		if unproven {
			w.accounts.AdjustUnprovenCount(d.Tenant, 1)
		}
	}
	if d != nil && !d.unproven() {
		w.accounts.AddRegisteredDomain(d.Tenant, cmp.Or(d.PaidDomain, d.RegisteredDomain, d.Name))
	}
	if old != nil {
		w.groups[old.Group()]--
	}
	if d != nil {
		w.groups[d.Group()]++
	}
}

// Bounds of a search.
const (
	maxTops = 2000 // top-level domains that are looked into
	maxText = 253  // bytes of what is looked for
)

// secondLevels are labels under which many countries register names, as in initech.co.uk.
var secondLevels = [...]string{"", "co", "com", "net", "org", "ac", "edu", "gov", "or", "ne"}

// Search finds domains by the beginning of their registered name, or of a name below it: "initech",
// "send.initec" and "send.initech.example" all find send.initech.example. It looks into the index of
// names once for each top-level domain, so it costs the same in any fleet. visible says which domains
// count; walked bounds how many are asked about.
func (m State) SearchDomains(text string, limit, walked int, visible func(*Domain) bool) (found []*Domain, more bool) {
	text = strings.Trim(strings.ToLower(text), ".")
	if text == "" || len(text) > maxText {
		return nil, false
	}
	seen := map[ID]bool{}
	take := func(prefix string) bool {
		m.tables().indexes[byName].Ascend(prefix, func(pair string, _ struct{}) bool {
			if !strings.HasPrefix(pair, prefix) {
				return false
			}
			if more = len(found) == limit || walked == 0; more {
				return false
			}
			walked--
			if d, ok := m.Domain(idIn(pair)); ok && !seen[d.ID] && visible(d) {
				seen[d.ID], found = true, append(found, d)
			}
			return true
		})
		return !more
	}
	if n, err := zone.ParseName(text); err == nil && !take(n.SortKey()) { // the name itself, and those below it
		return found, more
	}
	labels := strings.Split(text, ".")
	slices.Reverse(labels)
	begins := strings.Join(labels, "\x00") // as zone.Name.Reverse has them
	for top := range m.tops() {
		for _, second := range secondLevels {
			if second != "" {
				second += "\x00"
			}
			if !take(top + second + begins) {
				return found, more
			}
		}
	}
	return found, more
}

// tops walks the top-level domains that customers' names are in, each as Reverse has it.
func (m State) tops() iter.Seq[string] {
	return func(yield func(string) bool) {
		from := ""
		for range maxTops {
			top := ""
			m.tables().indexes[byName].Ascend(from, func(pair string, _ struct{}) bool {
				top = pair[:strings.IndexByte(pair, 0)+1]
				return false
			})
			if top == "" || !yield(top) {
				return
			}
			from = top[:len(top)-1] + "\x01"
		}
	}
}

// Outsiders walks the domains of a pool whose tenants are not in its list. They came
// before the list did. It looks at every domain of the cluster.
func (m State) DomainsOfUnlistedTenants(pool *platform.Pool) iter.Seq[*Domain] {
	return func(yield func(*Domain) bool) {
		if len(pool.Tenants) == 0 {
			return
		}
		m.tables().domains.Scan(func(_ string, r record) bool {
			d := r.head()
			return d.Pool != pool.ID || pool.AllowsTenant(d.Tenant) || yield(&d)
		})
	}
}
