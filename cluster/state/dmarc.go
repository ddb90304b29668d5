package state

import (
	"strings"

	"authd/cluster/state/platform"
	"authd/zone"
)

// OfferedDMARCTarget returns the name to which a customer without a DMARC record can point a CNAME,
// or "" if no policy is offered. The name is specific to d, so that it can later get its own policy
// without another change by the customer. Domains with a bound DMARC target get the shared policy
// instead.
func (st State) OfferedDMARCTarget(d *Domain) zone.Name {
	shared, _ := st.PlatformConfig().SharedDMARCPolicy()
	if own := d.dmarcTarget().Name; shared != "" && strings.Contains(own.Host(), d.ID.String()) {
		return own
	}
	return shared
}

// dmarcTarget returns the name in a platform zone that holds the DMARC policy of d. A delegated
// domain also has the policy in its own zone, but receivers look for one at the registered domain
// above it, which the customer can point here.
func (d *Domain) dmarcTarget() zone.Target {
	if d.Mode == zone.ModeCNAME {
		return d.Targets.DMARC
	}
	server := d.Servers[0] // ID.ns1.<platform zone>
	id := d.ID.label()
	n, err := id.generatedName(server.Name.Parent().Parent(), platform.DMARCSubtreeLabel)
	if err != nil {
		// This cannot happen, because the server name is about as long.
		panic("build DMARC target of domain " + d.ID.String() + ": " + err.Error())
	}
	return zone.Target{Name: n, Platform: server.Platform}
}
