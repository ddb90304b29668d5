package platform

import (
	"slices"

	"authd/state/apply"
	"authd/zone"
	"authd/zone/dnsdata"
)

// A HostStatus describes the records that the platform zones have for a host name.
type HostStatus uint8

const (
	hostOutsideZones HostStatus = iota // outside the platform zones or below a cut
	hostHasAddress
	// HostIsAlias means that the host has a CNAME record.
	HostIsAlias
	// HostNoAddress means that the host does not exist or has no address.
	HostNoAddress
)

// LookupHost returns the status of host, and the apex of the platform zone that contains it. It
// ignores the records of domains.
func (cfg *Config) LookupHost(host dnsdata.Name) (status HostStatus, apex dnsdata.Name) {
	z := cfg.EnclosingZone(host)
	if z == nil {
		return hostOutsideZones, ""
	}
	status, _ = cfg.lookupHostIn(z, host)
	return status, z.Apex
}

// maxHostAliases limits the aliases that [Config.ResolveHost] follows. Resolvers give up at about
// this length too.
const maxHostAliases = 8

// ResolveHost follows the aliases of host through the platform zones. It reports whether they lead to
// an address or leave those zones, and whether they need a zone that is down. It is fast enough to
// call for each message.
func (cfg *Config) ResolveHost(host dnsdata.Name) (mayHaveAddress, isZoneDown bool) {
	for range maxHostAliases + 1 {
		z := cfg.EnclosingZone(host)
		if z == nil {
			return true, isZoneDown
		}
		isZoneDown = isZoneDown || z.UnresolvableSince != 0
		status, target := cfg.lookupHostIn(z, host)
		if status != HostIsAlias {
			return status != HostNoAddress, isZoneDown
		}
		host = target
	}
	return false, isZoneDown
}

// lookupHostIn returns the status of host, which is in z, and its target if it is an alias.
func (cfg *Config) lookupHostIn(z *Zone, host dnsdata.Name) (status HostStatus, target dnsdata.Name) {
	find := func(owner dnsdata.Name, t dnsdata.Type) (int, bool) {
		return slices.BinarySearchFunc(z.Records, dnsdata.RRset{Owner: owner, Type: t}, apply.CompareRRsets)
	}
	has := func(owner dnsdata.Name, t dnsdata.Type) bool {
		_, ok := find(owner, t)
		return ok
	}
	owner := host
	for n := range host.SuffixesBelow(z.Apex) {
		if has(n, dnsdata.TypeNS) {
			return hostOutsideZones, ""
		}
		// Only the wildcard of the closest existing name applies (RFC 4592, section 3.3.1). A reserved
		// name counts as existing, because the next domain may create it.
		i, _ := find(n, 0)
		hasRecords := i < len(z.Records) && z.Records[i].Owner.In(n)
		isReserved := n.Parent() == z.Apex && zone.IsReservedLabel(n.FirstLabel())
		if !hasRecords && !isReserved && !cfg.generatesAddress(z, n) && !cfg.settings.DMARCReportHost.In(n) {
			owner, _ = n.Parent().Child("*") // no longer than n
		}
	}
	if i, ok := find(owner, dnsdata.TypeCNAME); ok {
		return HostIsAlias, dnsdata.Name(z.Records[i].Data[0])
	}
	if has(owner, dnsdata.TypeA) || has(owner, dnsdata.TypeAAAA) || cfg.generatesAddress(z, host) {
		return hostHasAddress, ""
	}
	return HostNoAddress, ""
}

// generatesAddress reports whether n has an address in z without a record of the operator.
func (cfg *Config) generatesAddress(z *Zone, n dnsdata.Name) bool {
	if n.Parent() != z.Apex {
		return false
	}
	label := n.FirstLabel()
	_, isServer := cfg.NameServer(label)
	isSecondary := slices.ContainsFunc(cfg.secondaries, func(s Secondary) bool { return s.Name == label })
	isWebHost := label == setupHostLabel || label == apiHostLabel
	isServedWebHost := isWebHost && cfg.settings.ACMEDirectoryURL != "" && !cfg.NodesHidden()
	return isServer || isSecondary || isServedWebHost
}
