package leader

import (
	"context"
	"slices"

	"authd/cluster/state"
	"authd/internal/dnscheck"
)

// A domain's state changes only when a failure has been confirmed, and some misconfigurations never
// change it. Users should learn of a problem sooner, so they are also shown the result of the last
// check.

// unansweredChecksUntilSuspect is the number of consecutive checks without an answer after which a
// domain is reported as suspect.
const unansweredChecksUntilSuspect = 2

// LastDNSChecks asks the leader for its last check of each domain, and returns the results in the
// order of ids. It returns nil if no leader answers.
func (l *Leader) LastDNSChecks(ctx context.Context, ids []state.ID) []DNSCheckStatus {
	list, ok := callLeader[[]DNSCheckStatus](ctx, l, leaderRequest{Kind: requestLastDNSChecks, Domains: ids})
	if !ok || len(list) != len(ids) {
		return nil
	}
	return list
}

// DomainsWithUnconfirmedProblems asks the leader which verified domains have a problem that their
// state does not show yet: their name servers are unreachable, or a key's record is broken. The
// result is sorted by ID.
func (l *Leader) DomainsWithUnconfirmedProblems(ctx context.Context) []state.ID {
	list, _ := callLeader[[]state.ID](ctx, l, leaderRequest{Kind: requestSuspectDomains})
	return list
}

// domainsWithUnconfirmedProblems implements [Leader.DomainsWithUnconfirmedProblems] on the leader.
func (c *dnsChecker) domainsWithUnconfirmedProblems() []state.ID {
	st, list := c.term.Node.State(), []state.ID{}
	if st.Settings().VerificationDisabled {
		return list
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for id, check := range c.cachedResultByDomain {
		d, ok := st.Domain(id)
		if !ok || d.State != state.DomainVerified {
			continue
		}
		e := c.entries[id]
		if len(check.Records) == 0 && e != nil && e.nameServersDownSince != 0 && e.numInconclusive >= unansweredChecksUntilSuspect || check.hasUnconfirmedKeyProblem(d) {
			list = append(list, id)
		}
	}
	slices.SortFunc(list, func(a, b state.ID) int { return slices.Compare(a[:], b[:]) })
	return list
}

// hasUnconfirmedKeyProblem reports whether the check found a DKIM or delegation record that the
// customer must fix, although the committed state does not list it as missing or wrong.
func (s *DNSCheckStatus) hasUnconfirmedKeyProblem(d *state.Domain) bool {
	for i, r := range d.CustomerRecords() {
		if i >= len(s.Records) || s.Records[i].Value != r.Value {
			return false // the required records have changed since the check
		}
		isKeyRecord := r.Purpose == state.PurposeDKIM || r.Purpose == state.PurposeDelegation
		if committed := d.Observation(r).Status; isKeyRecord && (committed == state.StatusFound || committed == state.StatusUnknown) && s.Records[i].Fix != "" && s.Records[i].Fix != dnscheck.FixWait {
			return true
		}
	}
	return false
}
