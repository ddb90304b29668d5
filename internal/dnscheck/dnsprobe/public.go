package dnsprobe

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"syscall"

	"authd/zone"
	"authd/zone/dnsdata"
)

// errNotPublic deliberately omits the server's name and address, so that users cannot learn about
// networks that only the nodes can reach.
var errNotPublic = errors.New("name server not queried because it has no public address: " +
	"make it reachable from the Internet, or allow it with dns_checks.allowed_private_networks")

// errResolversFailed stands in for any failure of the node's own resolvers, whose details customers
// must not see.
var errResolversFailed = errors.New("this node's resolvers could not find the zone's name servers")

// redactLookupError describes for customers why a zone's servers were not found. A server without a
// public address is indistinguishable from one that does not exist.
func redactLookupError(err error) string {
	for _, sentinel := range []error{errNotPublic, errResolversFailed} {
		if errors.Is(err, sentinel) {
			return sentinel.Error()
		}
	}
	return err.Error()
}

// privateZones lists zones whose names resolve only in private networks, if at all. They are from
// RFC 6761, 6762, 7686, 8375 and 9476, except that ICANN reserved "internal" and does not delegate
// the remaining ones.
var privateZones = [...]string{
	"alt.", "corp.", "home.", "home.arpa.", "internal.", "intranet.", "invalid.", "lan.", "local.", "localdomain.",
	"localhost.", "mail.", "onion.", "private.",
}

// isPrivateQuestion reports whether q must not be sent because its name is off limits. Questions
// about the root's delegation of a top-level domain are allowed.
func isPrivateQuestion(q zone.Question) bool {
	return isPrivateName(q.Name) && !(isParentSideType(q.Type) && q.Name.NumLabels() == 1)
}

func privateNameError(n dnsdata.Name) error {
	return fmt.Errorf("%s is a private-use name and is not queried", n)
}

// isPrivateName reports whether n must not be queried because the node's resolvers might know it
// from a private network.
func isPrivateName(n dnsdata.Name) bool {
	if n.NumLabels() < 2 {
		return n != dnsdata.Root
	}
	text := "." + n.String()
	return slices.ContainsFunc(privateZones[:], func(apex string) bool { return strings.HasSuffix(text, "."+apex) })
}

// isForbiddenAddr reports whether a is neither public nor in [Config.AllowedNetworks].
func (p *Prober) isForbiddenAddr(a netip.Addr) bool {
	return !Allowlist(p.config.AllowedNetworks).Permits(a)
}

// An Allowlist lists the non-public networks in which servers chosen by untrusted users may be
// contacted.
type Allowlist []netip.Prefix

// Permits reports whether a is public or in the allowlist.
func (l Allowlist) Permits(a netip.Addr) bool { return IsPublicAddr(a) || l.Contains(a) }

// Contains reports whether a is in one of the listed networks.
func (l Allowlist) Contains(a netip.Addr) bool {
	a = a.Unmap().WithZone("")
	return slices.ContainsFunc(l, func(p netip.Prefix) bool { return p.Contains(a) })
}

// DialControl returns a Control function for a [net.Dialer] that connects to web servers chosen by
// untrusted users. It permits port 443 at public addresses and any port in the listed networks, and
// otherwise returns errForbidden. It runs after name resolution and before the first packet is
// sent.
func (l Allowlist) DialControl(errForbidden error) func(network, address string, _ syscall.RawConn) error {
	return func(_, address string, _ syscall.RawConn) error {
		to, err := netip.ParseAddrPort(address)
		if err != nil || (!l.Contains(to.Addr()) && (to.Port() != 443 || !IsPublicAddr(to.Addr()))) {
			return errForbidden
		}
		return nil
	}
}

// specialPurposePrefixes lists networks that are not globally reachable, from IANA's
// special-purpose address registries (RFC 6890).
var specialPurposePrefixes = [...]netip.Prefix{
	netip.MustParsePrefix("0.0.0.0/8"),
	netip.MustParsePrefix("10.0.0.0/8"),
	netip.MustParsePrefix("100.64.0.0/10"),
	netip.MustParsePrefix("127.0.0.0/8"),
	netip.MustParsePrefix("169.254.0.0/16"),
	netip.MustParsePrefix("172.16.0.0/12"),
	netip.MustParsePrefix("192.0.0.0/24"),
	netip.MustParsePrefix("192.0.2.0/24"),
	netip.MustParsePrefix("192.88.99.0/24"),
	netip.MustParsePrefix("192.168.0.0/16"),
	netip.MustParsePrefix("198.18.0.0/15"),
	netip.MustParsePrefix("198.51.100.0/24"),
	netip.MustParsePrefix("203.0.113.0/24"),
	netip.MustParsePrefix("224.0.0.0/3"),   // multicast and above
	netip.MustParsePrefix("2001::/23"),     // Teredo and other protocols
	netip.MustParsePrefix("2001:db8::/32"), // documentation
	netip.MustParsePrefix("3fff::/20"),     // documentation
}

var (
	globalUnicastIPv6 = netip.MustParsePrefix("2000::/3")     // RFC 4291
	sixToFourPrefix   = netip.MustParsePrefix("2002::/16")    // an IPv4 address follows the prefix (RFC 3056)
	nat64Prefix       = netip.MustParsePrefix("64:ff9b::/96") // an IPv4 address follows the prefix (RFC 6052)
)

// IsPublicAddr reports whether a is globally reachable. An IPv6 address that embeds an IPv4 address
// is public only if the embedded address is.
func IsPublicAddr(a netip.Addr) bool {
	a = a.Unmap().WithZone("")
	if !a.IsValid() {
		return false
	}
	b := a.As16()
	if a.Is6() {
		switch {
		case nat64Prefix.Contains(a):
			return IsPublicAddr(netip.AddrFrom4([4]byte(b[12:])))
		case sixToFourPrefix.Contains(a):
			return IsPublicAddr(netip.AddrFrom4([4]byte(b[2:6])))
		case !globalUnicastIPv6.Contains(a):
			return false
		}
	}
	return !slices.ContainsFunc(specialPurposePrefixes[:], func(p netip.Prefix) bool { return p.Contains(a) })
}
