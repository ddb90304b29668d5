package state

import (
	"strings"

	"authd/cluster/state/platform"
	"authd/zone"
)

// OfferedPolicy is the name to which a domain's customer can point a DMARC record that is missing; empty: there is none. It is the domain's
// own, so a policy for this one customer needs no other change of their DNS. Domains with the DMARC name of an old system share one.
func (st State) OfferedDMARCTarget(d *Domain) zone.Name {
	shared, _ := st.PlatformConfig().SharedDMARCPolicy()
	if own := d.dmarcTarget().Name; shared != "" && strings.Contains(own.Host(), d.ID.String()) {
		return own
	}
	return shared
}

// policyTarget is the name in a platform zone at which the domain's own DMARC policy is. A delegated domain has it in its zone, too. But
// receivers want one for the registered domain above it, and the customer can point that here.
func (d *Domain) dmarcTarget() zone.Target {
	if d.Mode == zone.ModeCNAME {
		return d.Targets.DMARC
	}
	server := d.Servers[0] // T.ns1.P
	id := d.ID.label()
	n, err := id.name(server.Name.Parent().Parent(), platform.LabelDMARC)
	if err != nil {
		panic("the name of " + d.ID.String() + " for a DMARC policy is too long: " + err.Error()) // it is as long as that of the server
	}
	return zone.Target{Name: n, Platform: server.Platform}
}
