package platform

import (
	"authd/cluster/state/apply"
	"authd/zone"
)

// A customer in CNAME mode adds records directly under the From: domain. A customer cannot delegate
// a registered domain, however, because it has other uses. That customer delegates a subdomain
// instead, whose signatures align with the From: domain too.

// delegatedSubdomainLabel is the first label of the subdomain that is delegated in place of a
// registered domain.
const delegatedSubdomainLabel = "send"

// FromDomainOfDelegation returns the From: domain for which a customer delegated the given name. It
// removes a leading "send" label.
func FromDomainOfDelegation(delegated zone.Name) zone.Name {
	if delegated.FirstLabel() == delegatedSubdomainLabel {
		return delegated.Parent()
	}
	return delegated
}

// DomainToSetUpFor returns the name that a customer must set up in the given mode to send mail as
// the domain from, whose registered domain is registered.
func DomainToSetUpFor(from, registered zone.Name, mode zone.Mode) (zone.Name, *apply.Rejection) {
	if mode == zone.ModeCNAME || from != registered {
		return from, nil
	}
	name, err := from.Child(delegatedSubdomainLabel)
	if err != nil {
		return "", apply.Invalid("domain", "%v", err)
	}
	return name, nil
}
