package dnsdiag

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"authd/internal/dnsprobe"
	"authd/zone"
)

// judged is a zone that is looked at.
type judged struct {
	*walk
	apex   zone.Name
	dead   bool // none of its servers answered
	parent zone.Name
	ns     []zone.Name // to which the parent delegates
	names  []zone.Name // the same, or the zone's own NS records if its parent has the same servers
	glue   []zone.Glue
	hosts  []host
	health []dnsprobe.ServerHealth
}

// host is a name server at one address.
type host struct {
	name    zone.Name
	address netip.Addr
}

// maxServers is how many name servers of a zone are judged, and maxHosts at how many addresses.
const maxServers, maxHosts = 13, 26

// above judges what the parent's servers say, and finds the addresses of the name servers.
func (z *judged) above(ctx context.Context) {
	view, err := z.ask.LookupDelegation(ctx, z.apex)
	if err != nil {
		return // then the zone would not have been found
	}
	z.parent = view.Parent
	before := len(z.found)
	without, lame, answered, signed := []zone.ParentServer{}, []zone.ParentServer{}, 0, false
	for _, s := range view.Servers {
		switch {
		case s.QueryProblem != "":
			lame = append(lame, s)
			continue
		case !s.ServesChildZone && len(s.NS) == 0:
			without = append(without, s)
		}
		answered++
		signed = signed || len(s.DS) > 0
		z.ns, z.glue = append(z.ns, s.NS...), append(z.glue, s.Glue...)
	}
	slices.Sort(z.ns)
	z.ns = slices.Compact(z.ns)
	if z.parent != zone.Root {
		for _, h := range dnsprobe.ParallelMap(lame, func(s zone.ParentServer) dnsprobe.ServerHealth {
			return z.ask.CheckServer(ctx, s.Name, s.Address, z.parent)
		}) {
			z.parentServer(h)
		}
	}
	if len(without) > 0 && len(without) < answered {
		z.add(some, "delegation_partly", ResponsibleOperator, z.parent, "Bring this server up to date. A new delegation may need some minutes.",
			"The name server %s of %s does not delegate %s, and the others do.", place(without[0].Name, without[0].Address), z.parent.Host(), z.apex.Host())
	}
	if signed {
		if fits, err := z.ask.DSMatchesDNSKEY(ctx, z.apex); err == nil && !fits {
			z.add(everybody, "ds_stale", ResponsibleOwner, z.apex, "Remove the DS record, or replace it if the zone is signed. Zones on authd are not.",
				"The zone %s has a DS record for %s that fits none of its keys, so receivers that check DNSSEC refuse all answers.", z.parent.Host(), z.apex.Host())
		}
	}
	if z.names = z.ns; len(z.names) == 0 {
		z.names = z.childNS(ctx, view.Servers)
	}
	z.names = z.names[:min(len(z.names), maxServers)]
	z.nameServers(ctx)
	if len(z.ns) > 0 && len(z.found) == before {
		z.ok(z.apex, "%s delegates %s to %s.", title(z.parent), z.apex.Host(), list(z.ns))
	}
}

// title is a zone at the begin of a sentence.
func title(n zone.Name) string {
	if n == zone.Root {
		return "The root zone"
	}
	return "The zone " + n.Host()
}

func list(names []zone.Name) string {
	var texts []string
	for _, n := range names[:min(len(names), 4)] {
		texts = append(texts, n.Host())
	}
	if more := len(names) - len(texts); more > 0 {
		texts = append(texts, fmt.Sprintf("%d more", more))
	}
	return strings.Join(texts, ", ")
}

func place(name zone.Name, at netip.Addr) string { return fmt.Sprintf("%s (%s)", name.Host(), at) }

// parentServer judges a server of the parent that did not say what it delegates. A registry's server that is silent may be
// silent to this machine alone.
func (z *judged) parentServer(h dnsprobe.ServerHealth) {
	if instead := instead(h); instead != "" {
		z.add(some, "parent_server", ResponsibleOperator, z.parent, "Fix this server, or take it out of the NS records of "+z.parent.Host()+".",
			"The name server %s is listed for %s, the zone above %s, and does not have it (%s).", place(h.Server, h.Address), z.parent.Host(), z.apex.Host(), instead)
	} else if z.silent(h) && z.parent.NumLabels() > 1 {
		z.add(some, "parent_server", ResponsibleOperator, z.parent, "Start this server, or take it out of the NS records of "+z.parent.Host()+".",
			"The name server %s is listed for %s, the zone above %s, and does not answer.", place(h.Server, h.Address), z.parent.Host(), z.apex.Host())
	}
}

// childNS asks the servers of the zone above, which have this zone, too, for its name servers.
func (z *judged) childNS(ctx context.Context, servers []zone.ParentServer) []zone.Name {
	for _, s := range servers {
		if h := z.ask.CheckServer(ctx, s.Name, s.Address, z.apex); len(h.NS) > 0 {
			return h.NS
		}
	}
	return nil
}

// nameServers finds the addresses of name servers, and says which have none.
func (z *judged) nameServers(ctx context.Context) {
	found := dnsprobe.ParallelMap(z.names, func(n zone.Name) dnsprobe.HostInfo {
		if z.dead && n.In(z.apex) && len(z.glueOf(n)) > 0 { // those who know its addresses are the dead ones
			return dnsprobe.HostInfo{Name: n, Location: dnsprobe.Location{Zone: z.apex, Failure: "the zone does not answer"}}
		}
		return z.ask.LookupHost(ctx, n)
	})
	lost := some
	if !slices.ContainsFunc(found, func(h dnsprobe.HostInfo) bool { return len(h.Addresses) > 0 || len(z.glueOf(h.Name)) > 0 }) {
		lost = everybody
	}
	for _, h := range found {
		given := z.glueOf(h.Name)
		for _, a := range slices.Concat(given, h.Addresses) {
			one := host{h.Name, a}
			if !slices.ContainsFunc(z.hosts, func(o host) bool { return o.address == a }) && len(z.hosts) < maxHosts && !z.old(given, h, a) {
				z.hosts = append(z.hosts, one)
			}
		}
		z.nameServer(h, given, lost)
	}
}

func (z *judged) glueOf(name zone.Name) (all []netip.Addr) {
	for _, g := range z.glue {
		if g.Name == name && !slices.Contains(all, g.Address) {
			all = append(all, g.Address)
		}
	}
	return all
}

// old says whether only the parent gives an address of a name server.
func (z *judged) old(given []netip.Addr, h dnsprobe.HostInfo, a netip.Addr) bool {
	return len(h.Addresses) > 0 && !h.Incomplete && slices.Contains(given, a) && !slices.Contains(h.Addresses, a)
}

// nameServer judges the name of one name server. lost is how bad it is if that has no address.
func (z *judged) nameServer(h dnsprobe.HostInfo, given []netip.Addr, lost weight) {
	name, apex := h.Name.Host(), z.apex.Host()
	take := "Take " + name + " out of the NS records of " + apex + ", or correct its name."
	outdated := slices.IndexFunc(given, func(a netip.Addr) bool { return z.old(given, h, a) })
	switch {
	case len(z.ns) > 0 && h.Name.In(z.apex) && len(given) == 0:
		z.add(lost, "glue_missing", ResponsibleOwner, z.apex, "Add the addresses of "+name+" there (glue).",
			"The zone %s lists the name server %s without an address, and nobody can find one, because the name lies in %s itself.", z.parent.Host(), name, apex)
	case h.CyclicDependency:
		z.add(lost, "delegation_loop", ResponsibleOwner, z.apex, "List at least one name server whose name lies in another zone, or in "+apex+" with its addresses.",
			"Nobody can find the name server %s of %s, because the delegations on the way to it depend on each other.", name, apex)
	case h.Failure != "" && len(given) == 0:
		z.add(lost, "nameserver_unfound", ResponsibleOperator, h.Zone, "Fix the name servers of "+h.Zone.Host()+".",
			"Nobody finds the address of %s, a name server of %s, because the zone %s does not answer.", name, apex, h.Zone.Host())
	case h.Alias != "":
		z.add(lost, "nameserver_alias", ResponsibleOperator, h.Zone, "Replace the CNAME record of "+name+" by A and AAAA records.",
			"The name server %s of %s is an alias (CNAME), and many resolvers do not follow it (RFC 2181 section 10.3).", name, apex)
	case h.NXDomain:
		z.add(lost, "nameserver_missing", ResponsibleOwner, z.apex, take, "The name server %s of %s does not exist.", name, apex)
	case h.Failure == "" && len(h.Addresses) == 0:
		z.add(lost, "nameserver_without_address", ResponsibleOperator, h.Zone, "Add an A or AAAA record for "+name+".", "The name server %s of %s has no address.", name, apex)
	case outdated >= 0:
		of := h.Zone // whose registrar has the addresses
		if h.Name.In(z.apex) {
			of = z.apex
		}
		z.add(some, "glue_old", ResponsibleOwner, of, fmt.Sprintf("Change the addresses of %s there to %s.", name, addresses(h.Addresses)),
			"The zone %s gives the old address %s for the name server %s of %s.", z.parent.Host(), given[outdated], name, apex)
	}
}

func addresses(all []netip.Addr) string {
	var texts []string
	for _, a := range all {
		texts = append(texts, a.String())
	}
	return strings.Join(texts, " ")
}
