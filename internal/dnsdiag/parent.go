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

// A zoneChecker holds the state for checking one zone.
type zoneChecker struct {
	*checker
	apex             zone.Name
	noServerAnswered bool // none of its servers answered
	parent           zone.Name
	delegatedNS      []zone.Name // the NS records in the parent zone
	serverNames      []zone.Name // delegatedNS, or the zone's own NS records if the parent's servers host it
	glue             []zone.Glue
	serverAddrs      []serverAddr
	serverHealth     []dnsprobe.ServerHealth
}

// A serverAddr is one address of a name server.
type serverAddr struct {
	name    zone.Name
	address netip.Addr
}

// maxServers and maxServerAddrs limit the name servers and addresses that are checked for one zone.
const maxServers, maxServerAddrs = 13, 26

// checkDelegation checks the parent zone's NS, glue and DS records for the zone, and finds the
// addresses of its name servers.
func (z *zoneChecker) checkDelegation(ctx context.Context) {
	view, err := z.prober.LookupDelegation(ctx, z.apex)
	if err != nil {
		return // unexpected, because the zone was found through its parent
	}
	z.parent = view.Parent
	before := len(z.findings)
	undelegated := []zone.ParentServer{}
	lame := []zone.ParentServer{}
	answered := 0
	signed := false
	for _, s := range view.Servers {
		switch {
		case s.QueryProblem != "":
			lame = append(lame, s)
			continue
		case !s.ServesChildZone && len(s.NS) == 0:
			undelegated = append(undelegated, s)
		}
		answered++
		signed = signed || len(s.DS) > 0
		z.delegatedNS = append(z.delegatedNS, s.NS...)
		z.glue = append(z.glue, s.Glue...)
	}
	slices.Sort(z.delegatedNS)
	z.delegatedNS = slices.Compact(z.delegatedNS)
	if z.parent != zone.Root {
		for _, h := range dnsprobe.ParallelMap(lame, func(s zone.ParentServer) dnsprobe.ServerHealth {
			return z.prober.CheckServer(ctx, s.Name, s.Address, z.parent)
		}) {
			z.checkParentServer(h)
		}
	}
	if len(undelegated) > 0 && len(undelegated) < answered {
		z.addFinding(impactSomeReceivers, "delegation_inconsistent", ResponsibleServerOperator, z.parent, "Update the zone on this server. A new delegation may take a few minutes to propagate.",
			"The name server %s of %s does not delegate %s, but the other name servers do.", formatServer(undelegated[0].Name, undelegated[0].Address), z.parent.Host(), z.apex.Host())
	}
	if signed {
		if matches, err := z.prober.DSMatchesDNSKEY(ctx, z.apex); err == nil && !matches {
			z.addFinding(impactAllReceivers, "ds_stale", ResponsibleZoneOwner, z.apex, "Delete the DS record, or replace it if the zone is signed. authd does not sign zones.",
				"The zone %s has a DS record for %s that matches no DNSKEY record, so validating resolvers reject all answers.", z.parent.Host(), z.apex.Host())
		}
	}
	z.serverNames = z.delegatedNS
	if len(z.serverNames) == 0 {
		z.serverNames = z.queryChildNS(ctx, view.Servers)
	}
	z.serverNames = z.serverNames[:min(len(z.serverNames), maxServers)]
	z.checkServerNames(ctx)
	if len(z.delegatedNS) > 0 && len(z.findings) == before {
		z.addSuccessfulStep(z.apex, "%s delegates %s to %s.", capitalizedZoneLabel(z.parent), z.apex.Host(), formatNames(z.delegatedNS))
	}
}

// capitalizedZoneLabel names a zone for use at the start of a sentence.
func capitalizedZoneLabel(n zone.Name) string {
	if n == zone.Root {
		return "The root zone"
	}
	return "The zone " + n.Host()
}

func formatNames(names []zone.Name) string {
	var texts []string
	for _, n := range names[:min(len(names), 4)] {
		texts = append(texts, n.Host())
	}
	if more := len(names) - len(texts); more > 0 {
		texts = append(texts, fmt.Sprintf("%d more", more))
	}
	return strings.Join(texts, ", ")
}

func formatServer(name zone.Name, addr netip.Addr) string {
	return fmt.Sprintf("%s (%s)", name.Host(), addr)
}

// checkParentServer diagnoses a parent server that did not return the delegation. An unresponsive
// server of a top-level domain is ignored, because it may be unreachable only from this host.
func (z *zoneChecker) checkParentServer(h dnsprobe.ServerHealth) {
	if unexpected := unexpectedResponse(h); unexpected != "" {
		z.addFinding(impactSomeReceivers, "parent_nameserver_failing", ResponsibleServerOperator, z.parent, "Fix this server, or delete it from the NS records of "+z.parent.Host()+".",
			"The name server %s is listed for %s, the parent zone of %s, but does not serve it (%s).", formatServer(h.Server, h.Address), z.parent.Host(), z.apex.Host(), unexpected)
	} else if z.isUnresponsive(h) && z.parent.NumLabels() > 1 {
		z.addFinding(impactSomeReceivers, "parent_nameserver_failing", ResponsibleServerOperator, z.parent, "Start this server, or delete it from the NS records of "+z.parent.Host()+".",
			"The name server %s is listed for %s, the parent zone of %s, but does not answer.", formatServer(h.Server, h.Address), z.parent.Host(), z.apex.Host())
	}
}

// queryChildNS returns the zone's own NS records from a parent server that also hosts the zone.
func (z *zoneChecker) queryChildNS(ctx context.Context, servers []zone.ParentServer) []zone.Name {
	for _, s := range servers {
		if h := z.prober.CheckServer(ctx, s.Name, s.Address, z.apex); len(h.NS) > 0 {
			return h.NS
		}
	}
	return nil
}

// checkServerNames looks up the addresses of the zone's name servers and reports any problem with
// their names.
func (z *zoneChecker) checkServerNames(ctx context.Context) {
	found := dnsprobe.ParallelMap(z.serverNames, func(n zone.Name) dnsprobe.HostInfo {
		if z.noServerAnswered && n.In(z.apex) && len(z.glueOf(n)) > 0 { // only the unresponsive servers know these addresses
			return dnsprobe.HostInfo{Name: n, Location: dnsprobe.Location{Zone: z.apex, Failure: "the zone does not answer"}}
		}
		return z.prober.LookupHost(ctx, n)
	})
	level := impactSomeReceivers
	if !slices.ContainsFunc(found, func(h dnsprobe.HostInfo) bool { return len(h.Addresses) > 0 || len(z.glueOf(h.Name)) > 0 }) {
		level = impactAllReceivers
	}
	for _, h := range found {
		glue := z.glueOf(h.Name)
		for _, a := range slices.Concat(glue, h.Addresses) {
			addr := serverAddr{h.Name, a}
			if !slices.ContainsFunc(z.serverAddrs, func(o serverAddr) bool { return o.address == a }) && len(z.serverAddrs) < maxServerAddrs && !z.isStaleGlue(glue, h, a) {
				z.serverAddrs = append(z.serverAddrs, addr)
			}
		}
		z.checkServerName(h, glue, level)
	}
}

func (z *zoneChecker) glueOf(name zone.Name) (all []netip.Addr) {
	for _, g := range z.glue {
		if g.Name == name && !slices.Contains(all, g.Address) {
			all = append(all, g.Address)
		}
	}
	return all
}

// isStaleGlue reports whether a is in the glue but not among the name server's authoritative
// addresses.
func (z *zoneChecker) isStaleGlue(glue []netip.Addr, h dnsprobe.HostInfo, a netip.Addr) bool {
	return len(h.Addresses) > 0 && !h.Incomplete && slices.Contains(glue, a) && !slices.Contains(h.Addresses, a)
}

// checkServerName checks the host name and glue of one name server. The level is the impact to
// report if the server cannot be resolved.
func (z *zoneChecker) checkServerName(h dnsprobe.HostInfo, glue []netip.Addr, level impact) {
	name, apex := h.Name.Host(), z.apex.Host()
	removeRemedy := "Delete " + name + " from the NS records of " + apex + ", or correct its name."
	stale := slices.IndexFunc(glue, func(a netip.Addr) bool { return z.isStaleGlue(glue, h, a) })
	switch {
	case len(z.delegatedNS) > 0 && h.Name.In(z.apex) && len(glue) == 0:
		z.addFinding(level, "glue_missing", ResponsibleZoneOwner, z.apex, "Add glue records for "+name+" to the parent zone.",
			"The zone %s lists the name server %s without glue records. It cannot be resolved because its name is inside %s.", z.parent.Host(), name, apex)
	case h.CyclicDependency:
		z.addFinding(level, "delegation_loop", ResponsibleZoneOwner, z.apex, "List at least one name server in another zone, or one in "+apex+" with glue records.",
			"The name server %s of %s cannot be resolved because of a cyclic dependency between delegations.", name, apex)
	case h.Failure != "" && len(glue) == 0:
		z.addFinding(level, "nameserver_unresolvable", ResponsibleServerOperator, h.Zone, "Fix the name servers of "+h.Zone.Host()+".",
			"The name server %s of %s cannot be resolved because the zone %s does not answer.", name, apex, h.Zone.Host())
	case h.CNAMETarget != "":
		z.addFinding(level, "nameserver_is_cname", ResponsibleServerOperator, h.Zone, "Replace the CNAME record of "+name+" with A and AAAA records.",
			"The name server %s of %s is an alias (CNAME), and many resolvers do not follow it (RFC 2181 section 10.3).", name, apex)
	case h.NXDomain:
		z.addFinding(level, "nameserver_nxdomain", ResponsibleZoneOwner, z.apex, removeRemedy, "The name server %s of %s does not exist.", name, apex)
	case h.Failure == "" && len(h.Addresses) == 0:
		z.addFinding(level, "nameserver_without_address", ResponsibleServerOperator, h.Zone, "Add an A or AAAA record for "+name+".", "The name server %s of %s has no address.", name, apex)
	case stale >= 0:
		ownerZone := h.Zone // the zone whose registrar holds the glue
		if h.Name.In(z.apex) {
			ownerZone = z.apex
		}
		z.addFinding(impactSomeReceivers, "glue_stale", ResponsibleZoneOwner, ownerZone, fmt.Sprintf("Change the glue records for %s to %s.", name, formatAddrs(h.Addresses)),
			"The zone %s has the outdated glue address %s for the name server %s of %s.", z.parent.Host(), glue[stale], name, apex)
	}
}

func formatAddrs(all []netip.Addr) string {
	var texts []string
	for _, a := range all {
		texts = append(texts, a.String())
	}
	return strings.Join(texts, " ")
}
