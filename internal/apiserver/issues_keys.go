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

// stolenKeyAdvice returns a warning that a server may still serve stolen keys, to be appended to an
// issue of the given kind. It returns "" unless that kind is about a server that may miss changes.
//
// An emergency does not wait long for a server that is cut off, but receivers may still reach that
// server. The warning therefore lasts until all servers have dropped the keys. It also lasts while
// a node is marked down, because authd does not know what that node serves.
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

// addStolenKeyCopies adds an issue that names the domains with a stolen pasted key, which only the
// customer can remove. Some customers never will, so the issue is not critical. It is also separate
// from the issue about running emergencies, so that it cannot hide the next theft.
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

// addCompromisedKeys adds an issue while receivers may still accept stolen keys that authd is
// revoking. The issue is critical if the emergency is overdue.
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

// addStolenSharedKey adds an issue if a domain shares a stolen imported key, and no emergency
// covers that domain. It names only the first such domain, and reports whether there is one. The
// issue is critical, because the key stays valid until the operator acts.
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
