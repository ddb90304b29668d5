package platform

import (
	"slices"

	"authd/cluster/state/apply"
	"authd/zone"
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

// LookupHost returns the status of host, and the apex of the platform zone that contains it. It also
// counts a wildcard that a closer name blocks (RFC 4592, section 2.2.1), so it errs toward a host that
// works. It is fast enough to call for each message.
func (cfg *Config) LookupHost(host zone.Name) (status HostStatus, apex zone.Name) {
	z := cfg.EnclosingZone(host)
	if z == nil {
		return hostOutsideZones, ""
	}
	if _, ok := cfg.NameServer(host.FirstLabel()); ok && host.Parent() == z.Apex {
		return hostHasAddress, z.Apex
	}
	has := func(owner zone.Name, t zone.Type) bool {
		_, ok := slices.BinarySearchFunc(z.Records, zone.RRset{Owner: owner, Type: t}, apply.CompareRRsets)
		return ok
	}
	owners := []zone.Name{host}
	for n := range host.SuffixesBelow(z.Apex) {
		if has(n, zone.TypeNS) {
			return hostOutsideZones, z.Apex
		}
		wildcard, _ := n.Parent().Child("*") // no longer than n
		owners = append(owners, wildcard)
	}
	status = HostNoAddress
	for _, n := range owners {
		switch {
		case has(n, zone.TypeA), has(n, zone.TypeAAAA):
			return hostHasAddress, z.Apex
		case has(n, zone.TypeCNAME):
			status = HostIsAlias
		}
	}
	return status, z.Apex
}
