package apiserver

import (
	"net/netip"
	"slices"
	"strings"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver/request"
	"authd/state/platform"
)

// A node is published if a name server has its address. Resolvers ask only those nodes, and wait for
// each that is dead. The leader withdraws a dead node's addresses if two published nodes remain.
// Otherwise the status says how to withdraw its address, and how to publish a working node's. Suppose
// that ns1 has node-1, and ns2 has node-2. The second command then undoes the first:
//
//	Node    While it is down  When it is back
//	node-1  ns1: node-2       ns1: node-1
//	node-2  ns2: node-1       ns2: node-2
//
// These commands never remove an address that no node is known to have, because a working node may be
// behind it, through NAT or anycast.

// minPublishedNodes is how many nodes resolvers should know, so that any two can fail.
const minPublishedNodes = 3

// hasAddress reports whether ip is an address of the node m. If the leader has recorded that ip
// belongs to one node alone, that record decides. Otherwise ip counts as m's if other nodes reach m
// at it.
func (f *facts) hasAddress(m cluster.MemberStatus, ip netip.Addr) bool {
	for _, n := range f.st.PlatformConfig().PublishedNodes() {
		if slices.Contains(n.Addresses, ip) {
			return n.ID == m.ID
		}
	}
	return m.PeerIP() == ip
}

// publishedAddresses returns the name servers' addresses that lead to m.
func (f *facts) publishedAddresses(m cluster.MemberStatus) []netip.Addr {
	isOthers := func(ip netip.Addr) bool { return !f.hasAddress(m, ip) }
	return slices.DeleteFunc(f.st.PlatformConfig().PublishedAddresses(), isOthers)
}

// mayBeSilent reports whether no node is known to answer DNS at ip.
func (f *facts) mayBeSilent(ip netip.Addr) bool {
	answers := func(m cluster.MemberStatus) bool { return m.ServingDNS && f.hasAddress(m, ip) }
	return !slices.ContainsFunc(f.members, answers)
}

// usableNodes returns the working nodes that have a public address, in the order in which they
// joined. published has those whose public address is that of a name server, and unpublished the
// others. It omits nodes that are marked down, because they may lack keys.
func (f *facts) usableNodes() (published, unpublished []cluster.MemberStatus) {
	isPublic := func(ip netip.Addr) bool { return ip.IsValid() && !ip.IsPrivate() }
	for _, m := range f.members {
		switch {
		case !m.Healthy || !m.ServingDNS || f.isMarkedDown(m.ID):
		case slices.ContainsFunc(f.publishedAddresses(m), isPublic):
			published = append(published, m)
		case isPublic(m.PeerIP()):
			unpublished = append(unpublished, m)
		}
	}
	return published, unpublished
}

// withdrawalAdvice returns a sentence about taking the address of the absent node out of the name
// servers' records, where it makes resolvers wait. The sentence says that authd will do so by
// itself, or gives the commands for the operator. It is "" if there is nothing to advise. The
// commands use only addresses that are published already, because a firewall may keep resolvers
// from the other nodes.
func (f *facts) withdrawalAdvice(absent string) string {
	published := f.st.PlatformConfig().PublishedNodes()
	switch addresses := published.Withdrawable(absent); {
	case f.self.NoLeader || published.Find(absent).Withdrawn:
		return ""
	case addresses != nil:
		return " After a minute, authd withdraws " + joinAddresses(addresses) + " by itself."
	}
	isDead := func(a netip.Addr) bool { return f.hasAddress(f.node(absent), a) && f.mayBeSilent(a) }
	isUnknown := func(a netip.Addr) bool {
		return !slices.ContainsFunc(f.members, func(m cluster.MemberStatus) bool { return f.hasAddress(m, a) })
	}
	others, _ := f.usableNodes()
	var commands []string
	for s := range f.st.PlatformConfig().PublicServers() {
		if !slices.ContainsFunc(s.Addresses, isDead) {
			continue
		}
		rest := request.Strings(slices.DeleteFunc(slices.Clone(s.Addresses), f.mayBeSilent))
		if len(rest) == 0 && len(others) > 0 {
			rest = request.Strings(f.publishedAddresses(others[len(others)-1]))
		}
		if len(rest) == 0 || slices.ContainsFunc(s.Addresses, isUnknown) {
			rest = []string{"ADDRESSES-OF-OTHER-NODES"}
		}
		commands = append(commands, setAddressesCommand(s, rest...))
	}
	if len(commands) == 0 {
		return ""
	}
	return ` Receivers wait for its address. To withdraw that, run "` + strings.Join(commands, `" and "`) + `".`
}

// explainWithdrawals reports the addresses that the leader has taken out of DNS because their node
// has failed. It adds a sentence to the issue about that node. If the node was deleted, it adds a
// separate issue, because the address will never work again, and resolvers still get it from the
// registrar.
func (l *issueList) explainWithdrawals() {
	if l.self.NoLeader {
		return // a stale node ignores them
	}
	for _, n := range l.st.PlatformConfig().PublishedNodes() {
		if !n.Withdrawn {
			continue
		}
		addresses := joinAddresses(n.Addresses)
		if zone, ok := l.st.PlatformConfig().FirstZone(); ok && l.node(n.ID).ID == "" {
			const format = "the name servers still have %s of the deleted %s. authd has withdrawn that, " +
				"but resolvers get it from the registrar too"
			i := l.add(api.IssueDelegationWrong, zone.Apex.Host(), format, addresses, n.ID)
			i.Remedy = remediesByCause[cluster.CauseDeadAddress]
		}
		until := "the node has worked for three minutes"
		if l.isMarkedDown(n.ID) {
			until = "the node is no longer marked down, and has then worked for three minutes"
		}
		for _, i := range l.found {
			if i.Subject == n.ID && slices.Contains(nodeKinds, i.Kind) {
				i.Message += " authd has withdrawn " + addresses + " until " + until + "."
				break
			}
		}
	}
}

func joinAddresses(list []netip.Addr) string { return strings.Join(request.Strings(list), " and ") }

// addUnpublishedNode adds an issue if a node works, but no name server has its address, so that
// resolvers could not use it if the other nodes failed. It adds none while a published address is
// not known to belong to a working node. That address may be dead, or may lead to this very node
// through NAT or anycast.
func (l *issueList) addUnpublishedNode() {
	_, unpublished := l.usableNodes()
	// During a move, the old node runs for two days after its address was withdrawn.
	mayBeMoving := len(l.members) == minPublishedNodes+1
	if len(unpublished) == 0 || len(l.members) < minPublishedNodes || mayBeMoving {
		return
	}
	m := unpublished[0]
	isOtherFamily := func(a netip.Addr) bool { return a.Is4() != m.PeerIP().Is4() }
	addresses := slices.DeleteFunc(l.st.PlatformConfig().PublishedAddresses(), isOtherFamily)
	if len(addresses) == 0 || len(addresses) >= minPublishedNodes || slices.ContainsFunc(addresses, l.mayBeSilent) {
		return
	}
	// The names of the setup page and the API have the name servers' addresses too.
	const format = "receivers cannot use %s, because no name server has its address. If its ports 53, 443 and " +
		`8301 are as open as the other nodes', run "%s", and then "authd zone check"`
	l.add(api.IssueInstallIncomplete, m.ID, format, m.ID, l.publishCommand(m))
}

// publishCommand returns the command with which an operator gives an existing name server the
// address of the node m. Adding a new name server would not help, because the NS records that
// customers have added for delegated domains never change.
func (f *facts) publishCommand(m cluster.MemberStatus) string {
	servers := slices.Collect(f.st.PlatformConfig().PublicServers())
	ip := m.PeerIP().String()
	last := servers[len(servers)-1]
	command := setAddressesCommand(last, append(request.Strings(last.Addresses), ip)...)
	// A name server whose only address is also another's has borrowed it, and can give it back.
	for _, s := range servers {
		isLender := func(other *platform.NameServer) bool {
			return other != s && slices.Contains(other.Addresses, s.Addresses[0])
		}
		if len(s.Addresses) == 1 && slices.ContainsFunc(servers, isLender) {
			command = setAddressesCommand(s, ip)
			if m.ID == f.members[0].ID {
				break // the first node had the first name server
			}
		}
	}
	return command
}

func setAddressesCommand(s *platform.NameServer, addresses ...string) string {
	return "authd nameserver set " + s.Label + " " + strings.Join(addresses, " ")
}
