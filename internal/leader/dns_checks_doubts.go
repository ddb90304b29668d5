package leader

import (
	"context"
	"slices"

	"authd/cluster/state"
	"authd/internal/dnscheck"
)

// A domain's state changes only once bad news is confirmed, and some mistakes never change it. People should see sooner
// that something is wrong. So they also see what the last check found.

// silentTries is how many checks in a row must have had no answer until people are told.
const silentTries = 2

// LastDNSChecks asks the leader for its last check of each of some domains, in their order. It returns nil if there is no leader to ask.
func (l *Leader) LastDNSChecks(ctx context.Context, ids []state.ID) []DNSCheckStatus {
	list, ok := askLeader[[]DNSCheckStatus](ctx, l, question{Kind: subjectDNSChecks, Domains: ids})
	if !ok || len(list) != len(ids) {
		return nil
	}
	return list
}

// Doubted asks the leader which verified domains have trouble that their state does not show: nobody answers for them, or
// a key's record does not work. They are in order of ID.
func (l *Leader) SuspectDomains(ctx context.Context) []state.ID {
	list, _ := askLeader[[]state.ID](ctx, l, question{Kind: subjectDoubted})
	return list
}

// doubted are these domains.
func (c *dnsChecks) doubted() []state.ID {
	m, list := c.term.Node.State(), []state.ID{}
	if m.Settings().VerificationDisabled {
		return list
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for id, check := range c.results {
		d, ok := m.Domain(id)
		if !ok || d.State != state.DomainVerified {
			continue
		}
		w := c.known[id]
		if len(check.Records) == 0 && w != nil && w.silent != 0 && w.tries >= silentTries || check.doubts(d) {
			list = append(list, id)
		}
	}
	slices.SortFunc(list, func(a, b state.ID) int { return slices.Compare(a[:], b[:]) })
	return list
}

// doubts says whether the customer has to fix a key's record that does not count as missing.
func (s *DNSCheckStatus) doubts(d *state.Domain) bool {
	for i, r := range d.CustomerRecords() {
		if i >= len(s.Records) || s.Records[i].Value != r.Value {
			return false // other records are wanted by now
		}
		key := r.Purpose == state.PurposeDKIM || r.Purpose == state.PurposeDelegation
		if was := d.Observation(r).Status; key && (was == state.StatusFound || was == state.StatusUnknown) && s.Records[i].Fix != "" && s.Records[i].Fix != dnscheck.FixWait {
			return true
		}
	}
	return false
}
