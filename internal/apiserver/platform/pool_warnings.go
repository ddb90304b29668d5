package platform

import (
	"fmt"
	"slices"

	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/cluster/state/platform"
	"authd/internal/apiserver/request"
	"authd/zone"
)

// A pool may refer to hosts that are added to a platform zone later, so a missing host is not a
// reason to reject the pool. It causes a warning instead, because operators would otherwise find
// out only when mail bounces.

// A hostRecordStatus describes the records that the platform zones have for a host name.
type hostRecordStatus uint8

const (
	hostOutsidePlatformZones hostRecordStatus = iota // outside the platform zones or below a cut
	hostHasAddress
	hostIsAlias
	hostNoAddress // does not exist or has no address
)

// poolWarnings describes the settings of p that cannot work in the current state.
func poolWarnings(st state.State, p *platform.Pool) (list []string) {
	if len(p.SPF) == 0 {
		list = append(list, fmt.Sprintf("spf: the pool has no SPF mechanisms, so no server is authorized to send mail for its domains. Run: authd pool set %s --spf ip4:ADDRESS", p.ID))
	}
	if len(p.MX) == 0 {
		list = append(list, fmt.Sprintf("mx: the pool has no MX hosts, so bounces cannot be delivered, and many receivers reject mail from its domains. Run: authd pool set %s --mx '10 HOST'", p.ID))
	}
	for i, mx := range p.MX {
		if mx.Host == zone.Root {
			list = append(list, request.IndexedField("mx", i)+": a null MX declares that the domain accepts no bounces, so receivers may reject its mail (RFC 7505, section 4.2). Specify a mail host")
			continue
		}
		switch status, apex := lookupHostInPlatformZones(st, mx.Host); status {
		case hostNoAddress:
			list = append(list, fmt.Sprintf("%s.host: %s has no address in platform zone %s, so mail to it bounces. Add an A or AAAA record",
				request.IndexedField("mx", i), mx.Host.Host(), apex.Host()))
		case hostIsAlias:
			list = append(list, fmt.Sprintf("%s.host: %s is an alias (CNAME), which is not allowed in an MX record (RFC 2181, section 10.3). Replace the CNAME with address records, or use its target",
				request.IndexedField("mx", i), mx.Host.Host()))
		}
	}
	if n := p.TrackingCNAME; n != "" {
		if status, apex := lookupHostInPlatformZones(st, n); status == hostNoAddress {
			list = append(list, fmt.Sprintf("tracking.cname: %s has no address in platform zone %s, so tracking links do not work. Add an A or AAAA record", n.Host(), apex.Host()))
		}
	}
	if token, pool := tokenLackingFallbackKey(st, p); token != "" {
		list = append(list, fmt.Sprintf("fallback_address: token %s signs for this pool, but not for %s in pool %s, so its mail servers defer fallback mail. Give them a token for both pools", token, p.Fallback.Domain.Host(), pool))
	}
	switch cosigner, err := st.CosigningDomain(p); {
	case err != nil:
		list = append(list, fmt.Sprintf("cosigning_domain: %v, so mail is not cosigned. Fix that domain, or clear cosigning_domain and set it again", err))
	case cosigner != nil && !cosigner.SignaturesVerifiable():
		const format = "cosigning_domain: receivers currently cannot verify signatures of %s. " +
			"For the cause, run: authd domain show %[1]s"
		list = append(list, fmt.Sprintf(format, p.CosigningDomain.Host()))
	}
	return list
}

// tokenLackingFallbackKey returns the ID of a mail server's token that covers p but not the pool of
// its fallback domain, and the ID of that pool. Both are empty if there is no such token.
func tokenLackingFallbackKey(st state.State, p *platform.Pool) (token, pool string) {
	route := st.FallbackRoute(p, st.Time())
	if route.Signer == nil {
		return "", ""
	}
	for t := range st.Accounts().Tokens() {
		filter := state.TokenDomainFilter(t)
		if t.Role == accounts.RoleSigner && filter.AnyTenant && filter.AllowsPool(p.ID) && !filter.Allows(route.Signer) {
			return t.ID, route.Signer.Pool
		}
	}
	return "", ""
}

// lookupHostInPlatformZones returns the state of host and the apex of the platform zone that
// contains it.
func lookupHostInPlatformZones(st state.State, host zone.Name) (status hostRecordStatus, apex zone.Name) {
	for p := range st.PlatformConfig().AllZones() {
		if !host.In(p.Apex) {
			continue
		}
		if host != p.Apex && host.Parent() == p.Apex {
			if _, ok := st.PlatformConfig().NameServer(host.FirstLabel()); ok {
				return hostHasAddress, p.Apex
			}
		}
		return lookupHostInZone(p, host), p.Apex
	}
	return hostOutsidePlatformZones, ""
}

// lookupHostInZone returns the state of host in zone p, using its own records and wildcards above
// it. It also counts a wildcard that a closer name blocks (RFC 4592, section 2.2.1), because a
// missed warning is better than a false one.
func lookupHostInZone(p *platform.Zone, host zone.Name) hostRecordStatus {
	status := hostNoAddress
	for i := range p.Records {
		r := &p.Records[i]
		parent := r.Owner.Parent()
		switch isExact := r.Owner == host; {
		case r.Type == zone.TypeNS && r.Owner != p.Apex && host.In(r.Owner):
			return hostOutsidePlatformZones
		case !isExact && (r.Owner.FirstLabel() != "*" || host == parent || !host.In(parent)):
		case r.Type == zone.TypeA || r.Type == zone.TypeAAAA:
			status = hostHasAddress
		case r.Type == zone.TypeCNAME && status == hostNoAddress:
			status = hostIsAlias
		}
	}
	return status
}

// IntroducedPoolWarnings returns the pool warnings that commands introduced between the states
// before and after. It skips pools that the commands changed directly, because the reply already
// has their warnings.
func IntroducedPoolWarnings(before, after state.State, commands []state.Command) (list []string) {
	for p := range after.PlatformConfig().Pools() {
		oldPool, ok := before.PlatformConfig().Pool(p.ID)
		if !ok || slices.ContainsFunc(commands, func(c state.Command) bool { put, isPut := c.(platform.PutPool); return isPut && put.ID == p.ID }) {
			continue
		}
		old := poolWarnings(before, oldPool)
		for _, text := range poolWarnings(after, p) {
			if !slices.Contains(old, text) {
				list = append(list, fmt.Sprintf("pool %s: %s", p.ID, text))
			}
		}
	}
	return list
}
