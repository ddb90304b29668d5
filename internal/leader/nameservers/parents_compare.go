package nameservers

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"authd/cluster"
	"authd/internal/parallel"
	"authd/state"
	"authd/zone"
	"authd/zone/dnsdata"
)

// A ParentStatus summarizes a [ParentCheck].
type ParentStatus string

// These are the values of [ParentCheck.Status].
const (
	// ParentStatusSame means that the delegation matches the configuration.
	ParentStatusSame ParentStatus = "match"
	// ParentStatusDiffers means that it does not; see Differences.
	ParentStatusDiffers ParentStatus = "mismatch"
	// ParentStatusUnknown means that no server gave a usable answer.
	ParentStatusUnknown ParentStatus = "unknown"
	// ParentStatusNone means that there is nothing to compare; see Detail.
	ParentStatusNone ParentStatus = "not_applicable"
)

// A ParentCheck is the result of comparing a platform zone's delegation in its parent zone with the
// cluster's configuration.
type ParentCheck struct {
	Zone        dnsdata.Name
	Parent      dnsdata.Name // empty if the parent zone was not found
	Status      ParentStatus
	Detail      string // the reason for "unknown" or "not_applicable"; otherwise the next step for DNSSEC
	Servers     []zone.ParentServer
	Differences []ParentDifference // most serious first
	// Notes lists the things that this node could not check. They are not differences.
	Notes []string
	// UnreachableServers lists the addresses of the cluster's name servers that did not answer this
	// node.
	UnreachableServers []unreachableServer
	// DS holds the RDATA of the DS records that belong in the parent zone. It is empty if the zone
	// is unsigned or should not have a DS record yet.
	DS []string
	// DSCachedUntil is the time until which resolvers may still have a removed DS record cached. It
	// is zero if they cannot.
	DSCachedUntil time.Time
	// downReason explains why resolvers cannot resolve the zone, and resolvable is set if they can.
	// If neither is set, the check was inconclusive.
	downReason string
	downCause  cluster.Cause
	resolvable bool
	// isAssumed is set if the zone counts as resolvable although no server answered, because NAT
	// may hide one from this node.
	isAssumed bool
	// downOnlyByTimeouts is set if the only evidence for downReason is that no address answered
	// this node.
	downOnlyByTimeouts bool
	// resolvableFromOtherNode is set if another node can resolve the zone, so the fault may be this
	// node's.
	resolvableFromOtherNode bool
}

// WasAnswered reports whether the zone is resolvable, and a server's answer has shown that. It is
// false if the check only assumes so because of NAT.
func (c ParentCheck) WasAnswered() bool { return c.resolvable && !c.isAssumed }

// An unreachableServer is an address of a name server that did not answer.
type unreachableServer struct {
	Name    dnsdata.Name
	Address netip.Addr
}

// A ParentDifference is one mismatch between a platform zone's delegation and the configuration.
type ParentDifference struct {
	Kind    DifferenceKind
	Name    dnsdata.Name // the name server concerned, or else the zone
	Message string       // describes the parent's data and the expected data
	Remedy  string       // the change to make, usually at the registrar
}

// A DifferenceKind classifies a [ParentDifference].
type DifferenceKind string

// These are the values of [ParentDifference.Kind].
const (
	DifferenceDS          DifferenceKind = "wrong_ds"      // a DS record matches no key, or signatures are missing
	DifferenceUndelegated DifferenceKind = "not_delegated" // the parent has no delegation
	DifferenceLame        DifferenceKind = "lame_ns"       // another server answers at a configured address
	DifferenceGlue        DifferenceKind = "wrong_glue"    // the glue differs from the configured addresses
	DifferenceMissing     DifferenceKind = "missing_ns"    // a name server is missing from the delegation
	DifferenceExtra       DifferenceKind = "extra_ns"      // the delegation lists a name server that it should not
)

// compareParentWithConfig compares the parent zone's view of apex with the configuration in st.
func compareParentWithConfig(st state.State, apex dnsdata.Name, view zone.ParentView, now time.Time) ParentCheck {
	c := ParentCheck{
		Zone:          apex,
		Parent:        view.Parent,
		Status:        ParentStatusSame,
		Servers:       view.Servers,
		DSCachedUntil: dsCachedUntil(st, apex, now),
	}
	var servers []zone.ParentServer
	var unreachable []string
	servesChild := false
	for _, s := range view.Servers {
		switch {
		case s.QueryProblem != "":
			unreachable = append(unreachable, s.Server+": "+oneLine(s.QueryProblem))
		case s.ServesChildZone:
			servesChild = true
		default:
			servers = append(servers, s)
		}
	}
	switch {
	case len(servers) == 0 && servesChild:
		c.Status = ParentStatusNone
		c.Detail = "the servers of the parent zone " + view.Parent.Host() +
			" also serve this zone, so the delegation cannot be checked"
		return c
	case len(servers) == 0:
		c.Status = ParentStatusUnknown
		c.Detail = "no server of " + view.Parent.Host() + " returned a usable response: " +
			strings.Join(unreachable, "; ")
		return c
	}
	c.Notes = unreachable
	c.compareDelegation(st, servers, &view, now)
	c.findLameServers(st, view.Hosts)
	c.checkResolvable(st, servers, &view, now)
	if len(c.Differences) > 0 {
		c.Status = ParentStatusDiffers
	}
	return c
}

// oneLine replaces the newlines in a joined error message with commas.
func oneLine(text string) string { return strings.ReplaceAll(text, "\n", ", ") }

// compareDelegation compares the DS, NS and glue records on the parent's servers with the
// configuration. It adds each difference once, however many servers show it.
func (c *ParentCheck) compareDelegation(
	st state.State, servers []zone.ParentServer, view *zone.ParentView, now time.Time,
) {
	count := func(match func(zone.ParentServer) bool) (n int) {
		for _, s := range servers {
			if match(s) {
				n++
			}
		}
		return n
	}
	addDifference := func(kind DifferenceKind, name dnsdata.Name, n int, text, remedy string) {
		if n == 0 {
			return
		}
		if n < len(servers) {
			text += fmt.Sprintf(" (on %d of the %d responding servers of %s; a change may still be propagating)", n,
				len(servers), c.Parent.Host())
		}
		c.Differences = append(c.Differences, ParentDifference{kind, name, text, remedy})
	}
	delegates := func(s zone.ParentServer) bool { return len(s.NS) > 0 }
	c.compareDS(st, servers, view, now, addDifference)
	addDifference(DifferenceUndelegated, c.Zone, len(servers)-count(delegates),
		"the parent does not delegate the zone, so it cannot be resolved",
		"at the registrar, add the records listed by: authd zone check")
	hosts := expectedNameServers(st, c.Zone)
	for _, s := range hosts {
		name, want := s.name, formatAddresses(s.addresses)
		if s.required {
			n := count(func(s zone.ParentServer) bool { return delegates(s) && !slices.Contains(s.NS, name) })
			addDifference(DifferenceMissing, name, n,
				"this name server is missing from the delegation",
				c.glueMismatchRemedy(st, view, s, nil, "add it, with "+want))
		}
		var parentGlue []netip.Addr
		n := count(func(p zone.ParentServer) bool {
			if glue := GlueAddresses(p, name); slices.Contains(p.NS, name) && formatAddresses(glue) != want {
				parentGlue = glue
				return true
			}
			return false
		})
		addDifference(DifferenceGlue, name, n,
			"the parent's glue has "+formatAddresses(parentGlue)+", but authd has "+want,
			c.glueMismatchRemedy(st, view, s, parentGlue, "change its addresses to "+want))
	}
	var listed []dnsdata.Name
	for _, s := range servers {
		listed = append(listed, s.NS...)
	}
	slices.Sort(listed)
	for _, name := range slices.Compact(listed) {
		if !slices.ContainsFunc(hosts, func(s expectedNameServer) bool { return s.name == name }) {
			text := "this name server is in the delegation, but is not configured in authd"
			if s, ok := st.PlatformConfig().Secondary(name.FirstLabel()); ok && name.Parent() == c.Zone {
				text = "secondary " + s.Name + " is in the delegation, but is being deleted"
			}
			if _, ok := st.PlatformConfig().NameServer(name.FirstLabel()); ok && name.Parent() == c.Zone {
				text = "this name server is in the delegation, but the nodes are hidden primaries"
			}
			n := count(func(s zone.ParentServer) bool { return slices.Contains(s.NS, name) })
			addDifference(DifferenceExtra, name, n, text, "delete it")
		}
	}
}

// An expectedNameServer is a name server that the parent of a platform zone may list.
type expectedNameServer struct {
	name      dnsdata.Name
	addresses []netip.Addr
	required  bool // the parent must list it
}

// expectedNameServers returns the cluster's public name servers and the secondaries that are not
// being removed. A secondary is required in the parent zone once it is in the zone's own NS
// records.
func expectedNameServers(st state.State, apex dnsdata.Name) (servers []expectedNameServer) {
	add := func(label string, addresses []netip.Addr, required bool) {
		if name, err := apex.Child(label); err == nil {
			// An invalid name is not served either.
			servers = append(servers, expectedNameServer{name, addresses, required})
		}
	}
	for s := range st.PlatformConfig().PublicServers() {
		add(s.Label, s.Addresses, true)
	}
	for s := range st.PlatformConfig().Secondaries() {
		if s.DeletingSince == 0 {
			add(s.Name, s.Addresses, st.PlatformConfig().IsInNSRRset(s, apex))
		}
	}
	return servers
}

// GlueAddresses returns the addresses that s publishes for the name server name.
func GlueAddresses(s zone.ParentServer, name dnsdata.Name) (addrs []netip.Addr) {
	for _, g := range s.Glue {
		if g.Name == name {
			addrs = append(addrs, g.Address)
		}
	}
	return addrs
}

// formatAddresses returns addrs as a sorted, space-separated list for use in messages.
func formatAddresses(addrs []netip.Addr) string {
	if len(addrs) == 0 {
		return "no address"
	}
	sorted := slices.SortedFunc(slices.Values(addrs), netip.Addr.Compare)
	return strings.Trim(fmt.Sprint(sorted), "[]")
}

// findLameServers adds a difference for each configured address at which a foreign server answers,
// and a note for each that does not answer, or only over TCP.
func (c *ParentCheck) findLameServers(st state.State, hosts []zone.ParentHost) {
	for _, s := range expectedNameServers(st, c.Zone) {
		name := s.name
		for _, h := range hosts {
			if !s.required || !slices.Contains(s.addresses, h.Address) {
				continue
			}
			if h.QueryProblem != "" {
				c.UnreachableServers = append(c.UnreachableServers, unreachableServer{name, h.Address})
				c.Notes = append(c.Notes, fmt.Sprintf("%s (%s) did not respond to this node, "+
					"but may be reachable from elsewhere: %s", h.Address, name.Host(), oneLine(h.QueryProblem)))
			} else if err := checkOwnServer(st, c.Zone, h); err != nil {
				c.Differences = append(c.Differences, ParentDifference{
					DifferenceLame, name, err.Error(), "no change at the registrar; " +
						"check which server responds at that address, or change the address with authd nameserver set",
				})
			} else if h.LostUDP {
				c.Notes = append(c.Notes, fmt.Sprintf("%s (%s) responded to this node only over TCP. "+
					"If that repeats, open its UDP port 53, which resolvers need", h.Address, name.Host()))
			}
		}
	}
}

// If the registrar and authd have different addresses for a name server, one of them has a typo or
// has missed a change. The side whose address does not answer is probably wrong, so the check also
// queries the addresses in authd's configuration.

const (
	// ownServerQueryTimeout limits the queries to the cluster's own name server addresses.
	ownServerQueryTimeout = 6 * time.Second
	// maxConcurrentOwnServerQueries limits how many of those addresses are queried at once.
	maxConcurrentOwnServerQueries = 8
)

// querySOAAtAddresses queries each address for the SOA record of apex, and returns the results in
// the same order.
func (ch *Checker) querySOAAtAddresses(
	ctx context.Context, apex dnsdata.Name, addresses []netip.Addr,
) []zone.ParentHost {
	ctx, cancel := context.WithTimeout(ctx, ownServerQueryTimeout)
	defer cancel()
	return parallel.MapLimit(addresses, maxConcurrentOwnServerQueries, func(a netip.Addr) zone.ParentHost {
		return ch.cfg.QueryZoneHost(ctx, a, apex)
	})
}

// isOwnServer reports whether h serves the platform zone for this cluster: either its SOA record
// names a server in the zone, or it is a configured secondary. DNS providers such as Amazon serve
// an SOA record of their own.
func isOwnServer(st state.State, apex dnsdata.Name, h zone.ParentHost) bool {
	if h.Primary == "" {
		return false
	}
	return h.Primary.In(apex) || isSecondaryAddress(st, h.Address)
}

func isSecondaryAddress(st state.State, address netip.Addr) bool {
	for s := range st.PlatformConfig().Secondaries() {
		if slices.Contains(s.Addresses, address) {
			return true
		}
	}
	return false
}

// maxSerialDistance is how far another node's serial may be from this node's. A server whose serial
// is farther away belongs to another cluster. That also detects the old cluster after a restore,
// because serials follow the time in seconds, and a restore adds twelve days.
const maxSerialDistance = 24 * 60 * 60

// checkOwnServer returns an error if another server answers at h.Address in place of this cluster's
// name server.
func checkOwnServer(st state.State, apex dnsdata.Name, h zone.ParentHost) error {
	serial, _ := st.PlatformConfig().SerialOf(apex)
	distance := int32(h.Serial - serial)
	isNear := -maxSerialDistance <= distance && distance <= maxSerialDistance
	isDistant := h.Serial != 0 && !isNear
	switch {
	case h.Answer != "":
		return fmt.Errorf("the server at %s does not serve %s: %s", h.Address, apex.Host(), h.Answer)
	case !isOwnServer(st, apex, h):
		return fmt.Errorf("the server at %s is not authd: its SOA record has the primary %s", h.Address,
			h.Primary.Host())
	case isDistant && !isSecondaryAddress(st, h.Address): // a secondary may assign its own serials
		return fmt.Errorf("the server at %s belongs to another cluster, or is cut off from this one: "+
			"its serial is %d instead of %d", h.Address, h.Serial, serial)
	}
	return nil
}

// CheckServerAddresses queries the addresses and returns a message for each one at which no name
// server of this cluster answers. It returns nil if all are fine or if such checks are disabled.
// Until a platform zone exists, any DNS server is accepted.
//
// NAT may hide an address from this node. CheckServerAddresses accepts the silence of such an
// address if it is a node's peer address, or if the present name servers do not answer this node
// either.
func (ch *Checker) CheckServerAddresses(ctx context.Context, addresses []netip.Addr) (problems []string) {
	st := ch.node.State()
	if ch.cfg.QueryZoneHost == nil || st.Settings().VerificationDisabled {
		return nil
	}
	apex := dnsdata.Root
	if p, ok := st.PlatformConfig().FirstZone(); ok {
		apex = p.Apex
	}
	reachesNameServer := sync.OnceValue(func() bool {
		hosts := ch.querySOAAtAddresses(ctx, apex, st.PlatformConfig().PublishedAddresses())
		return slices.ContainsFunc(hosts, func(h zone.ParentHost) bool { return h.QueryProblem == "" })
	})
	isNodeAddr := nodeAddresses(ch.serving)
	for _, h := range ch.querySOAAtAddresses(ctx, apex, addresses) {
		mayBeHidden := ch.mayBeHiddenByNAT(h) && !isSecondaryAddress(st, h.Address)
		if mayBeHidden {
			isSilenceExpected := isNodeAddr[h.Address] || !reachesNameServer()
			if isSilenceExpected {
				continue
			}
		}
		if h.QueryProblem != "" {
			problems = append(problems, fmt.Sprintf("no name server responds at %s (%s)", h.Address,
				oneLine(h.QueryProblem)))
		} else if err := checkOwnServer(st, apex, h); err != nil && apex != dnsdata.Root {
			problems = append(problems, err.Error())
		}
	}
	return problems
}

// queryAddressesMissingFromGlue queries the configured name server addresses that are missing from
// the parent's glue, and stores the results in view.
func (ch *Checker) queryAddressesMissingFromGlue(
	ctx context.Context, st state.State, apex dnsdata.Name, view *zone.ParentView,
) {
	if ch.cfg.QueryZoneHost == nil {
		return
	}
	var unlisted []netip.Addr
	add := func(addresses []netip.Addr) {
		for _, a := range addresses {
			isQueried := func(h zone.ParentHost) bool { return h.Address == a }
			if !slices.Contains(unlisted, a) && !slices.ContainsFunc(view.Hosts, isQueried) {
				unlisted = append(unlisted, a)
			}
		}
	}
	for _, s := range expectedNameServers(st, apex) {
		if s.required {
			add(s.addresses)
		}
	}
	for s := range st.PlatformConfig().Secondaries() {
		if s.MayBeQueried() {
			// This includes a secondary that is being removed.
			add(s.Addresses)
		}
	}
	view.OperatorHosts = ch.querySOAAtAddresses(ctx, apex, unlisted)
}

// glueMismatchRemedy returns the advice for a name server whose glue differs from its configured
// addresses. Normally that is defaultRemedy, the change to make at the registrar. But if authd does
// not answer at a configured address that the glue lacks, the advice is to correct that address or
// start its server first.
func (c *ParentCheck) glueMismatchRemedy(
	st state.State, view *zone.ParentView, s expectedNameServer, glue []netip.Addr, defaultRemedy string,
) string {
	notServing := func(a netip.Addr, hosts []zone.ParentHost) bool {
		return slices.ContainsFunc(hosts, func(h zone.ParentHost) bool {
			return h.Address == a && !isOwnServer(st, c.Zone, h)
		})
	}
	var broken, working []netip.Addr
	for _, a := range s.addresses {
		if !slices.Contains(glue, a) && notServing(a, view.OperatorHosts) {
			broken = append(broken, a)
		}
	}
	for _, a := range glue {
		isServing := func(h zone.ParentHost) bool { return h.Address == a && isOwnServer(st, c.Zone, h) }
		if slices.ContainsFunc(view.Hosts, isServing) {
			working = append(working, a)
		}
	}
	switch {
	case len(broken) == 0:
		return defaultRemedy
	case len(glue) > 0 && len(working) == len(glue):
		return fmt.Sprintf("no change at the registrar; authd responds at %s but not at %s, "+
			"so correct the address in authd: authd nameserver set %s %s",
			formatAddresses(glue), formatAddresses(broken), s.name.FirstLabel(), formatAddresses(glue))
	}
	return fmt.Sprintf("no change at the registrar yet, because authd does not respond at %s; "+
		"start the server at that address, or correct the address with authd nameserver set", formatAddresses(broken))
}
