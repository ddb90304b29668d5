package platform

import (
	"fmt"
	"slices"
	"strings"

	"authd/cluster/state"
	"authd/cluster/state/platform"
	"authd/internal/apiserver/request"
	"authd/zone"
)

// What a pool points at in a platform zone may be added after the pool, so that it is
// missing is no reason to refuse one; but nobody would hear of it before mail bounces.

// hostState is what platform zones hold for a name.
type hostState uint8

const (
	hostElsewhere hostState = iota // it lies in none, or below a cut: nobody knows here
	hostAddressed
	hostAlias
	hostBare // it does not exist, or has no address
)

// maxOutsiders is how many domains a warning names.
const maxOutsiders = 5

// outsiders warns of domains that came into a pool before it was limited to others.
func outsiders(m state.State, p *platform.Pool) []string {
	var names []string
	count := 0
	for d := range m.DomainsOfUnlistedTenants(p) {
		if count++; count <= maxOutsiders {
			names = append(names, fmt.Sprintf("%s of tenant %s", d.Name.Host(), d.Tenant))
		}
	}
	if count == 0 {
		return nil
	}
	if count > maxOutsiders {
		names = append(names, fmt.Sprintf("%d more", count-maxOutsiders))
	}
	return []string{"tenants: these domains were in the pool before it was limited, and stay until you move them: " + strings.Join(names, ", ")}
}

// poolWarnings are what of a pool cannot work as the platform zones are now, and whose
// domains are in it that could not come in today.
func poolWarnings(m state.State, p *platform.Pool) []string {
	return append(poolFaults(m, p), outsiders(m, p)...)
}

// poolFaults are what of a pool cannot work as the platform zones are now.
func poolFaults(m state.State, p *platform.Pool) (list []string) {
	if len(p.SPF) == 0 {
		list = append(list, fmt.Sprintf("spf: the pool has no addresses, so receivers believe that no server may send for its domains: authd pool set %s --spf ip4:ADDRESS", p.ID))
	}
	if len(p.MX) == 0 {
		list = append(list, fmt.Sprintf("mx: the pool has no mail hosts, so nothing takes bounces, and many receivers refuse mail from its domains: authd pool set %s --mx '10 HOST'", p.ID))
	}
	for i, mx := range p.MX {
		if mx.Host == zone.Root {
			list = append(list, request.IndexedField("mx", i)+": a null MX says that bounces are not taken, and receivers may refuse mail from such a domain (RFC 7505 section 4.2): name a host")
			continue
		}
		switch at, apex := standing(m, mx.Host); at {
		case hostBare:
			list = append(list, fmt.Sprintf("%s.host: %s has no address in the platform zone %s, so mail to it bounces: add an A or AAAA record",
				request.IndexedField("mx", i), mx.Host.Host(), apex.Host()))
		case hostAlias:
			list = append(list, fmt.Sprintf("%s.host: %s is an alias (CNAME), which an MX must not name (RFC 2181 section 10.3): give it addresses, or name its target",
				request.IndexedField("mx", i), mx.Host.Host()))
		}
	}
	if p.PrefersDelegation && p.RequiresExactFrom {
		list = append(list, fmt.Sprintf("delegated: %s refuses mail From: customer.example if the customer delegates a name below it, so nobody can add a customer who typed such a domain: authd pool set %s --no-delegated", p.Vendor, p.ID))
	}
	if n := p.TrackingCNAME; n != "" {
		if at, apex := standing(m, n); at == hostBare {
			list = append(list, fmt.Sprintf("click.cname: %s has no address in the platform zone %s, so tracking links do not work: add an A or AAAA record", n.Host(), apex.Host()))
		}
	}
	switch signer, why := m.CosigningDomain(p); {
	case why != "":
		list = append(list, fmt.Sprintf("also_signs: %s %s, so it signs nothing: repair that domain, or clear also_signs and set it again", p.CosigningDomain.Host(), why))
	case signer != nil && !signer.IsVerifiableAt(signer.Ring(), m.Time()):
		list = append(list, fmt.Sprintf("also_signs: receivers cannot verify the signatures of %s now: authd check %s says why", p.CosigningDomain.Host(), p.CosigningDomain.Host()))
	}
	return list
}

// standing says what platform zones hold for a host, and which it lies in.
func standing(m state.State, host zone.Name) (at hostState, apex zone.Name) {
	for p := range m.PlatformConfig().AllZones() {
		if !host.In(p.Apex) {
			continue
		}
		if host != p.Apex && host.Parent() == p.Apex {
			if _, ok := m.PlatformConfig().NameServer(host.FirstLabel()); ok {
				return hostAddressed, p.Apex
			}
		}
		return standingIn(p, host), p.Apex
	}
	return hostElsewhere, ""
}

// standingIn is standing in one zone: by records of the name's own, or of a wildcard
// above it. A wildcard that another name hides (RFC 4592 section 2.2.1) counts too:
// better no warning than a wrong one.
func standingIn(p *platform.Zone, host zone.Name) hostState {
	at := hostBare
	for i := range p.Records {
		r := &p.Records[i]
		above := r.Owner.Parent()
		switch own := r.Owner == host; {
		case r.Type == zone.TypeNS && r.Owner != p.Apex && host.In(r.Owner):
			return hostElsewhere
		case !own && (r.Owner.FirstLabel() != "*" || host == above || !host.In(above)):
		case r.Type == zone.TypeA || r.Type == zone.TypeAAAA:
			at = hostAddressed
		case r.Type == zone.TypeCNAME && at == hostBare:
			at = hostAlias
		}
	}
	return at
}

// Faults are the faults of pools that a change brings. Those of pools that the change is about are in its reply.
func NewPoolWarnings(was, is state.State, commands []state.Command) (list []string) {
	for p := range is.PlatformConfig().Pools() {
		before, ok := was.PlatformConfig().Pool(p.ID)
		if !ok || slices.ContainsFunc(commands, func(c state.Command) bool { put, is := c.(platform.PutPool); return is && put.ID == p.ID }) {
			continue
		}
		old := poolFaults(was, before)
		for _, text := range poolFaults(is, p) {
			if !slices.Contains(old, text) {
				list = append(list, fmt.Sprintf("pool %s: %s", p.ID, text))
			}
		}
	}
	return list
}
