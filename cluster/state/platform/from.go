package platform

import (
	"authd/cluster/state/apply"
	"authd/zone"
)

// The domain is the part after the @ in the customer's addresses. Its customer adds CNAMEs there. One who delegates instead can't give
// away a registered domain, which has other uses. So that customer delegates a name below it, and signatures of that name count for both.

// sendLabel begins such a name.
const sendLabel = "send"

// FromOf is the part after the @ if a customer delegated a name.
func FromDomainOf(delegated zone.Name) zone.Name {
	if delegated.FirstLabel() == sendLabel {
		return delegated.Parent()
	}
	return delegated
}

// NameFor is the name that a customer sets up in a mode to send mail From: from. registered is the domain above that somebody registered.
func (s *PoolSpec) SetupNameFor(from, registered zone.Name, mode zone.Mode) (zone.Name, *apply.Rejection) {
	if mode == zone.ModeCNAME || from != registered {
		return from, nil
	}
	if s.RequiresExactFrom {
		return "", apply.Invalid("mode", "the mail vendor %s refuses mail From: %s if the customer delegates a name below it: use mode cname", s.Vendor, from.Host())
	}
	name, err := from.Child(sendLabel)
	if err != nil {
		return "", apply.Invalid("domain", "%v", err)
	}
	return name, nil
}
