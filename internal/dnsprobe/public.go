package dnsprobe

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"syscall"

	"authd/zone"
)

// errNotPublic says neither the address nor the name of the server: who asks about a name
// must not learn of a network that only we reach.
var errNotPublic = errors.New("a name server without a public address is not asked: it must be reachable from the Internet, or allowed with verify.allow")

// errResolvers stands for all that the nodes' own resolvers say instead of an answer.
var errResolversFailed = errors.New("the resolvers of this node do not find its name servers")

// unfound is why the servers of a zone were not found, in words for customers. A server that has no public address
// and one that does not exist look alike.
func redactLookupError(err error) string {
	for _, sentinel := range []error{errNotPublic, errResolversFailed} {
		if errors.Is(err, sentinel) {
			return sentinel.Error()
		}
	}
	return err.Error()
}

// inside are top-level domains and zones whose names only a private network knows, if anybody
// (RFC 6761, 6762, 7686, 8375 and 9476; ICANN reserved "internal", and never delegates the others).
var privateZones = [...]string{"alt.", "corp.", "home.", "home.arpa.", "internal.", "intranet.", "invalid.", "lan.", "local.", "localdomain.", "localhost.", "mail.", "onion.", "private."}

// hidden says whether nobody is asked a question: private, but that the root delegates
// top-level domains.
func (p *Prober) isPrivateQuestion(q zone.Question) bool {
	return p.isOffLimits(q.Name) && !(isParentSideType(q.Type) && q.Name.NumLabels() == 1)
}

func privateNameError(n zone.Name) error {
	return fmt.Errorf("%s is a name of private networks: nobody is asked for it", n)
}

// private says whether a name is one that only a private network may know. Nobody is asked for
// it: our own resolver may be one that does. From the root, nobody finds more than all others do.
func (p *Prober) isOffLimits(n zone.Name) bool { return len(p.config.Roots) == 0 && isPrivateName(n) }

func isPrivateName(n zone.Name) bool {
	if n.NumLabels() < 2 {
		return n != zone.Root
	}
	text := n.String()
	for _, suffix := range privateZones {
		if text == suffix || strings.HasSuffix(text, "."+suffix) {
			return true
		}
	}
	return false
}

// refuses says whether a server is not asked because of its address.
func (p *Prober) isForbiddenAddr(a netip.Addr) bool {
	return !Allowlist(p.config.AllowedNetworks).Permits(a)
}

// Networks are those in which strangers' servers may be besides the Internet.
type Allowlist []netip.Prefix

// Reach says whether a server may be at an address.
func (l Allowlist) Permits(a netip.Addr) bool { return IsPublicAddr(a) || l.Contains(a) }

// Has says whether an address is in one of them.
func (l Allowlist) Contains(a netip.Addr) bool {
	a = a.Unmap().WithZone("")
	return slices.ContainsFunc(l, func(p netip.Prefix) bool { return p.Contains(a) })
}

// Control is that of a net.Dialer which connects to web servers that strangers chose: on port 443, and in the
// networks on any. It refuses after the name was resolved, and before the first packet leaves.
func (l Allowlist) DialControl(errForbidden error) func(network, address string, _ syscall.RawConn) error {
	return func(_, address string, _ syscall.RawConn) error {
		to, err := netip.ParseAddrPort(address)
		if err != nil || !l.Contains(to.Addr()) && (to.Port() != 443 || !IsPublicAddr(to.Addr())) {
			return errForbidden
		}
		return nil
	}
}

// special are the networks within those of public addresses that nobody reaches, or only
// some (IANA's registries of special-purpose addresses, RFC 6890).
var specialPurposePrefixes = [...]netip.Prefix{
	mustPrefix("0.0.0.0/8"), mustPrefix("10.0.0.0/8"), mustPrefix("100.64.0.0/10"), mustPrefix("127.0.0.0/8"), mustPrefix("169.254.0.0/16"),
	mustPrefix("172.16.0.0/12"), mustPrefix("192.0.0.0/24"), mustPrefix("192.0.2.0/24"), mustPrefix("192.88.99.0/24"), mustPrefix("192.168.0.0/16"),
	mustPrefix("198.18.0.0/15"), mustPrefix("198.51.100.0/24"), mustPrefix("203.0.113.0/24"), mustPrefix("224.0.0.0/3"), // multicast and above
	mustPrefix("2001::/23"), mustPrefix("2001:db8::/32"), mustPrefix("3fff::/20"), // Teredo and other protocols; documentation
}

var (
	globalUnicastIPv6 = mustPrefix("2000::/3")     // all that is given out of IPv6 (RFC 4291)
	sixToFour         = mustPrefix("2002::/16")    // an IPv4 address behind 16 bits (RFC 3056)
	nat64             = mustPrefix("64:ff9b::/96") // and at the end (RFC 6052)
)

func mustPrefix(text string) netip.Prefix { return netip.MustParsePrefix(text) }

// Public says whether an address is one that the whole Internet reaches. One that points to
// an IPv4 address is as public as that.
func IsPublicAddr(a netip.Addr) bool {
	a = a.Unmap().WithZone("")
	if !a.IsValid() {
		return false
	}
	if b := a.As16(); a.Is6() {
		switch {
		case nat64.Contains(a):
			return IsPublicAddr(netip.AddrFrom4([4]byte(b[12:])))
		case sixToFour.Contains(a):
			return IsPublicAddr(netip.AddrFrom4([4]byte(b[2:6])))
		case !globalUnicastIPv6.Contains(a):
			return false
		}
	}
	for _, s := range specialPurposePrefixes {
		if s.Contains(a) {
			return false
		}
	}
	return true
}
