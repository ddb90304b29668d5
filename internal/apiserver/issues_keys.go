package apiserver

import (
	"cmp"
	"slices"
	"strings"

	"authd/api"
	"authd/internal/apiserver/domains"
	"authd/internal/apiserver/request"
	"authd/state"
)

// stolenKeyAdvice returns a sentence to add to an issue of the given kind, or "".
//
// An emergency does not wait long for a server that is cut off, but receivers may still reach that
// server. The warning therefore lasts until all servers have dropped the keys. Nothing is known of a
// node that is marked down.
func (f *facts) stolenKeyAdvice(kind api.IssueKind) string {
	if kind != api.IssueNodeDown && kind != api.IssueNoLeader && kind != api.IssueSecondaryBehind {
		return ""
	}
	mayBeServed := func(r *state.Rotation) bool {
		isRevoked := f.st.KeyStatus().IsRevoked(r)
		if r.FinishedAt == 0 { // it may wait only for pasted copies, and for months
			isRevoked = f.st.KeyStatus().TheftsEndedBy(int64(f.st.Watermarks().Servers.UpTo()))
		}
		return r.IsEmergency() && (!isRevoked || len(f.st.Nodes().DownNodes()) > 0)
	}
	if !slices.ContainsFunc(f.st.Rotations(), mayBeServed) {
		return ""
	}
	return " A server that has missed the last emergency may still serve stolen keys."
}

// addStolenKeyCopies adds the leaked keys that only customers can remove. Some never will, so this
// neither pages nor shares an issue with the next theft.
func (l *issueList) addStolenKeyCopies() {
	var names []string
	for d := range l.st.Lists().DomainsPublishingStolenKeys(state.ID{}) {
		names = append(names, d.Name.Host())
		if len(names) == maxCountedDomains {
			break
		}
	}
	if len(names) == 0 {
		return
	}
	owners := countWithNames("domain", names)
	if len(names) == maxCountedDomains {
		owners = "at least " + owners
	}
	const format = "the DNS of %s has a copy of a key that a thief may have. %s"
	l.add(api.IssueStolenKeyCopies, "", format, owners, domains.DescribeExposureEnd(0, true))
}

// addCompromisedKeys adds the leaked keys that authd revokes.
func (l *issueList) addCompromisedKeys() {
	s := l.st.KeyStatus().SummarizeExposures(request.ClusterTime(l.st, l.now), maxCountedDomains)
	// An emergency that is still marking keys may be about to cover the shared ones.
	isShared := !s.Marking && l.addStolenSharedKey()
	if !s.Exposed() {
		return
	}
	awaitsLeader := l.self.NoLeader && len(s.Domains) > 0
	if isShared || awaitsLeader {
		s.Until = 0
	}
	var names, owners []string
	for _, d := range s.Domains {
		names = append(names, d.Name.Host())
	}
	if s.HasMore {
		owners = append(owners, "more than "+countWithNames("domain", names))
	} else if len(names) > 0 {
		owners = append(owners, countWithNames("domain", names))
	}
	if s.Marking {
		owners = append(owners, "the domains that an emergency rotation has not processed yet")
	}
	i := l.add(api.IssueCompromisedKeys, "", "receivers may still accept stolen keys of %s. %s",
		cmp.Or(strings.Join(owners, " and of "), "domains whose old records are still cached"),
		domains.DescribeExposureEnd(s.Until, s.Until != 0 && l.has(api.IssueStolenKeyCopies)))
	i.Until = request.UnixTimeOrNil(s.Until)
	if s.Overdue {
		i.Severity = api.IssueCritical
		i.Remedy = remedySlowEmergency
	}
}

// addStolenSharedKey adds the first domain that has a leaked key which no emergency covers there,
// and reports whether there is one. That pages, because only the operator can end it.
func (l *issueList) addStolenSharedKey() bool {
	for key := range l.st.KeyStatus().StolenSharedKeys() {
		for d, s := range l.st.KeyStatus().DomainsSharingKey(key) {
			const format = "no emergency covers %s, which shares a stolen key, and more domains may. " +
				`Forged mail passes DKIM until you run "%s"`
			command := domains.AllHoldersCommand(d, s.Selector)
			i := l.add(api.IssueCompromisedKeys, "", format, d.Name.Host(), command)
			i.Severity = api.IssueCritical
			i.Remedy = remedySharedKey
			return true
		}
	}
	return false
}
