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
const minUnreachableChecks = 2

// LastDNSChecks asks the leader for its last check of each of some domains, in their order. It returns nil if there is no leader to ask.
func (l *Leader) LastDNSChecks(ctx context.Context, ids []state.ID) []DNSCheckStatus {
	list, ok := callLeader[[]DNSCheckStatus](ctx, l, leaderRequest{Kind: requestLastDNSChecks, Domains: ids})
	if !ok || len(list) != len(ids) {
		return nil
	}
	return list
}

// Doubted asks the leader which verified domains have trouble that their state does not show: nobody answers for them, or
// a key's record does not work. They are in order of ID.
func (l *Leader) SuspectDomains(ctx context.Context) []state.ID {
	list, _ := callLeader[[]state.ID](ctx, l, leaderRequest{Kind: requestSuspectDomains})
	return list
}

// doubted are these domains.
func (c *dnsChecker) suspectDomains() []state.ID {
	st, list := c.term.Node.State(), []state.ID{}
	if st.Settings().VerificationDisabled {
		return list
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for id, check := range c.results {
		d, ok := st.Domain(id)
		if !ok || d.State != state.DomainVerified {
			continue
		}
		e := c.entries[id]
		if len(check.Records) == 0 && e != nil && e.unreachableSince != 0 && e.numInconclusive >= minUnreachableChecks || check.hasUnconfirmedKeyProblem(d) {
			list = append(list, id)
		}
	}
	slices.SortFunc(list, func(a, b state.ID) int { return slices.Compare(a[:], b[:]) })
	return list
}

// doubts says whether the customer has to fix a key's record that does not count as missing.
func (s *DNSCheckStatus) hasUnconfirmedKeyProblem(d *state.Domain) bool {
	for i, r := range d.CustomerRecords() {
		if i >= len(s.Records) || s.Records[i].Value != r.Value {
			return false // other records are wanted by now
		}
		isKeyRecord := r.Purpose == state.PurposeDKIM || r.Purpose == state.PurposeDelegation
		if committed := d.Observation(r).Status; isKeyRecord && (committed == state.StatusFound || committed == state.StatusUnknown) && s.Records[i].Fix != "" && s.Records[i].Fix != dnscheck.FixWait {
			return true
		}
	}
	return false
}
