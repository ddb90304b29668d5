package apiserver

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver/request"
)

const (
	maxLeaderlessTime = 15 * time.Minute
	// maxZoneOutage is how long the loss of an additional platform zone pages.
	maxZoneOutage = 7 * 24 * time.Hour
)

// node returns the status of this node or of a member, or the zero value for any other machine.
func (f *facts) node(id string) cluster.MemberStatus {
	if id == f.self.ID {
		return f.self
	}
	for _, m := range f.members {
		if m.ID == id {
			return m
		}
	}
	return cluster.MemberStatus{}
}

func (f *facts) isMarkedDown(id string) bool {
	_, down := f.st.Nodes().MarkedDown(id)
	return down
}

func hasResponded(m cluster.MemberStatus) bool { return m.Healthy || m.Fenced }
func lacksKEK(m cluster.MemberStatus) bool     { return m.NoKEK || m.NoCertificate }
func deliversKeys(m cluster.MemberStatus) bool { return hasResponded(m) && !lacksKEK(m) }

// addNodeReports adds the issues that each node has detected about itself.
func (l *issueList) addNodeReports() {
	others := slices.DeleteFunc(slices.Clone(l.members), func(m cluster.MemberStatus) bool { return m.ID == l.self.ID })
	for _, m := range append(others, l.self) {
		for _, r := range m.Issues {
			if r.Kind == api.IssueNoLeader && !l.self.NoLeader {
				continue // the leader reports that node as unreachable
			}
			if slices.Contains(nodeKinds, r.Kind) {
				r.Subject = cmp.Or(r.Subject, m.ID)
			}
			i := l.add(r.Kind, r.Subject, "%s", r.Message)
			i.Remedy = cmp.Or(remediesByCause[r.Cause], i.Remedy)
			if r.Kind == api.IssueNoLeader && m.ID == l.self.ID {
				explainIsolation(i, others)
			}
			i.Since = request.UnixTimeOrNil(r.Since)
			pageIf(i, r.BreaksMail && !(r.Kind == api.IssueDelegationWrong && l.isLostZone(r.Subject)))
		}
	}
}

// isLostZone reports whether the platform zone at apex has not resolved for so long that it will
// probably not return. The operator cannot delete such a zone while any customer's record points to
// it. The first zone never counts as lost, because it serves the SPF includes, without which no
// platform works.
func (f *facts) isLostZone(apex string) bool {
	first, _ := f.st.PlatformConfig().FirstZone()
	for z := range f.st.PlatformConfig().AllZones() {
		if z.Apex.Host() == apex && z != first && z.UnresolvableSince != 0 {
			return f.now.Sub(time.Unix(z.UnresolvableSince, 0)) > maxZoneOutage
		}
	}
	return false
}

// explainIsolation adds to the issue i what this node, which has no leader, can tell about the
// other nodes.
func explainIsolation(i *api.Issue, others []cluster.MemberStatus) {
	switch {
	case slices.ContainsFunc(others, func(m cluster.MemberStatus) bool { return m.Healthy && !m.NoLeader }):
		i.Message += " Other nodes have a leader, so this one is merely cut off from it."
		i.Remedy = remedyCutOff
	case len(others) > 0 && !slices.ContainsFunc(others, hasResponded):
		i.Message += " It reaches no other node, so it may merely be cut off."
	}
}

// addUnreachableNodes adds issues for the nodes that have not responded, unless the reason is
// known.
func (l *issueList) addUnreachableNodes() {
	isRejected := l.self.NoCertificate || l.self.Diverged || l.self.Disowned
	for _, m := range l.members {
		switch {
		case hasResponded(m) || isRejected || l.isMarkedDown(m.ID):
		case m.NoCertificate:
			l.add(api.IssueKEKUnavailable, m.ID, "%s is running without a certificate, probably because it lacks "+
				"the KEK. It receives no updates, and may still serve revoked keys", m.ID).Remedy = remedyAskNode
		case !m.Joining && !l.hasAbout(m.ID, api.IssueNodeDown):
			l.add(api.IssueNodeDown, m.ID, "%s is unreachable at %s", m.ID, m.Address)
		}
		// Each of these faults can make a running node miss the leader's heartbeats.
		if l.hasAbout(m.ID, api.IssueNodeDiverged, api.IssueDiskFailing, api.IssueKEKUnavailable,
			api.IssueNodeFenced, api.IssueConfigNotApplied) {
			l.remove(func(i *api.Issue) bool { return i.Kind == api.IssueNodeDown && i.Subject == m.ID })
		}
	}
	for _, i := range l.found {
		if i.Kind == api.IssueNodeDown && !l.self.NoLeader { // without one, nobody can delete a node
			i.Message += l.quorumAdvice(i.Subject)
			// If the link between two followers breaks, each misses the other, although both work.
			// Only the leader's report says since when a node is down.
			if isFromLeader := i.Since != nil; isFromLeader {
				i.Message += l.withdrawalAdvice(i.Subject)
			}
		}
	}
}

func (l *issueList) addMarkedDownNodes() {
	for _, mark := range l.st.Nodes().DownNodes() {
		const format = "%s is marked down (%s), so changes do not wait for it"
		i := l.add(api.IssueNodeDown, mark.ID, format, mark.ID, mark.Reason)
		i.Remedy = remedyMarkedDown
		i.Message += l.quorumAdvice(mark.ID) + l.withdrawalAdvice(mark.ID)
		i.Since = request.UnixTimeOrNil(mark.Since)
	}
}

// quorumAdvice returns a sentence about how the absence of a node affects the quorum, or "".
func (f *facts) quorumAdvice(absent string) string {
	var voters, healthyVoters int
	var successor string
	for _, m := range f.members {
		if m.Voter {
			voters++
		}
		switch {
		case m.ID == absent || !m.Healthy:
		case m.Voter:
			healthyVoters++
		case !f.st.Nodes().IsPermanentNonvoter(m.ID):
			successor = cmp.Or(successor, m.ID)
		}
	}
	switch spare := healthyVoters - (voters/2 + 1); {
	case !f.node(absent).Voter || spare < 0:
	case successor != "":
		return " If you delete it, " + successor + " becomes a voter."
	case spare == 0:
		return " If one more voter fails, the cluster loses its quorum and rejects all changes. " +
			"Add a node before you delete this one."
	}
	return ""
}

// pageForNodes makes the collected issues about nodes and secondaries critical if they affect mail,
// for example because no name server is known to work. Only critical issues page an operator.
func (l *issueList) pageForNodes() {
	isDNSDown := l.has(api.IssueNodeDown, api.IssueNodeNotServing, api.IssueSecondaryBehind) && !l.anyServerAnswers()
	if isDNSDown {
		l.remove(isUnresolvableZone)
	}
	dnsDownMessage := " No listed name server is known to work."
	if l.self.NoLeader {
		dnsDownMessage = " This node cannot tell whether any listed name server works."
	}
	for _, i := range l.found {
		m := l.node(i.Subject)
		mayServe := (m.ServingDNS || !hasResponded(m)) && !l.isMarkedDown(i.Subject)
		switch i.Kind {
		case api.IssueNodeDown, api.IssueNodeNotServing, api.IssueSecondaryBehind:
			if isDNSDown {
				i.Severity = api.IssueCritical
				i.Message += dnsDownMessage
			}
		case api.IssueNodeDiverged, api.IssueNodeFenced:
			pageIf(i, mayServe)
		case api.IssueKEKUnavailable:
			pageIf(i, m.NoCertificate && mayServe)
			pageIf(i, !slices.ContainsFunc(l.members, deliversKeys))
		case api.IssueNoLeader:
			pageIf(i, i.Since != nil && l.now.Sub(*i.Since) >= maxLeaderlessTime)
		}
	}
}

func isUnresolvableZone(i *api.Issue) bool {
	return i.Kind == api.IssueDelegationWrong && i.Severity == api.IssueCritical
}

// anyServerAnswers reports whether one of the name servers in the NS records is known to work.
func (l *issueList) anyServerAnswers() bool {
	config := l.st.PlatformConfig()
	for s := range config.Secondaries() {
		if s.MayBeQueried() && !l.hasAbout(s.Name, api.IssueSecondaryBehind) {
			return true
		}
	}
	for s := range config.PublicServers() {
		nodes := slices.DeleteFunc(slices.Clone(l.members), func(m cluster.MemberStatus) bool {
			return !slices.ContainsFunc(s.Addresses, func(ip netip.Addr) bool { return l.hasAddress(m, ip) })
		})
		if len(nodes) == 0 {
			nodes = l.members // with NAT or anycast, any node may be behind the address
		}
		if slices.ContainsFunc(nodes, func(m cluster.MemberStatus) bool { return m.ServingDNS }) {
			return true
		}
	}
	_, hasZone := config.FirstZone()
	return !hasZone // nothing depends on a node without data
}
