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
// each that is dead. So the status says how to withdraw a dead node's address, and how to publish a
// working node's. Suppose that ns1 has node-1, and ns2 has node-2 and node-3. The second command then
// undoes the first:
//
//	Node    While it is down  When it is back
//	node-1  ns1: node-3       ns1: node-1
//	node-2  ns2: node-3       ns2: node-2 node-3
//
// authd knows only a node's peer address. It cannot tell which node is behind NAT, anycast or an
// address of the other family, so it never advises removing such an address.

// minPublishedNodes is how many nodes resolvers should know, so that any two can fail.
const minPublishedNodes = 3

// peerIP returns the address at which the other nodes reach m. It is invalid for a host name.
func peerIP(m cluster.MemberStatus) netip.Addr {
	peer, _ := netip.ParseAddrPort(m.Address)
	return peer.Addr()
}

// mayBeSilent reports whether no node is known to answer DNS at ip.
func (f *facts) mayBeSilent(ip netip.Addr) bool {
	return !slices.ContainsFunc(f.members, func(m cluster.MemberStatus) bool { return m.ServingDNS && peerIP(m) == ip })
}

// usableNodes returns the working nodes that have a public address, in the order in which they
// joined. It omits those that are marked down, because they may lack keys.
func (f *facts) usableNodes() (published, unpublished []cluster.MemberStatus) {
	addresses := f.st.PlatformConfig().PublishedAddresses()
	for _, m := range f.members {
		switch ip := peerIP(m); {
		case !m.Healthy || !m.ServingDNS || f.isMarkedDown(m.ID) || !ip.IsValid() || ip.IsPrivate():
		case slices.Contains(addresses, ip):
			published = append(published, m)
		default:
			unpublished = append(unpublished, m)
		}
	}
	return published, unpublished
}

// withdrawalAdvice returns a sentence with the commands that withdraw the address of an absent node,
// or "". They name only published nodes, because a firewall may keep resolvers from the others.
func (f *facts) withdrawalAdvice(absent string) string {
	ip := peerIP(f.node(absent))
	if !f.mayBeSilent(ip) || f.self.NoLeader {
		return ""
	}
	isUnknown := func(a netip.Addr) bool {
		return !slices.ContainsFunc(f.members, func(m cluster.MemberStatus) bool { return peerIP(m) == a })
	}
	others, _ := f.usableNodes()
	var commands []string
	for s := range f.st.PlatformConfig().PublicServers() {
		if !slices.Contains(s.Addresses, ip) {
			continue
		}
		rest := request.Strings(slices.DeleteFunc(slices.Clone(s.Addresses), f.mayBeSilent))
		if len(rest) == 0 && len(others) > 0 {
			rest = []string{peerIP(others[len(others)-1]).String()}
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

// addUnpublishedNode adds a working node that resolvers could not use if the others failed. It adds
// none while a published address is dead, or may lead to that node through NAT or anycast.
func (l *issueList) addUnpublishedNode() {
	_, unpublished := l.usableNodes()
	// During a move, the old node runs for two days after its address was withdrawn.
	mayBeMoving := len(l.members) == minPublishedNodes+1
	if len(unpublished) == 0 || len(l.members) < minPublishedNodes || mayBeMoving {
		return
	}
	m := unpublished[0]
	isOtherFamily := func(a netip.Addr) bool { return a.Is4() != peerIP(m).Is4() }
	addresses := slices.DeleteFunc(l.st.PlatformConfig().PublishedAddresses(), isOtherFamily)
	if len(addresses) == 0 || len(addresses) >= minPublishedNodes || slices.ContainsFunc(addresses, l.mayBeSilent) {
		return
	}
	// The names of the setup page and the API have the name servers' addresses too.
	const format = "receivers cannot use %s, because no name server has its address. If its ports 53, 443 and " +
		`8301 are as open as the other nodes', run "%s", and then "authd zone check"`
	l.add(api.IssueInstallIncomplete, m.ID, format, m.ID, l.publishCommand(m))
}

// publishCommand returns the command that gives an existing name server the address of m. A new one
// would not help, because delegated customers' NS records never change.
func (f *facts) publishCommand(m cluster.MemberStatus) string {
	servers := slices.Collect(f.st.PlatformConfig().PublicServers())
	ip := peerIP(m).String()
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
