package platform

import (
	"slices"
	"strings"

	"authd/state/apply"
	"authd/zone"
	"authd/zone/dnsdata"
)

// These are the labels directly below a platform zone's apex under which authd generates names.
const (
	DKIMSubtreeLabel     = "dkim"
	BounceSubtreeLabel   = "bounce"
	TrackingSubtreeLabel = "click"
	DMARCSubtreeLabel    = "dmarc"
	LabelSPF             = "spf"
)

// IsNameServerLabel reports whether label is one of ns1 to ns99.
func IsNameServerLabel(label string) bool {
	digits, ok := strings.CutPrefix(label, "ns")
	if !ok || len(digits) == 0 || len(digits) > 2 || digits[0] == '0' {
		return false
	}
	return strings.Trim(digits, "0123456789") == ""
}

// isReservedName reports whether authd may generate records at n, a name in the platform zone apex.
// That covers the subtrees nsN, dkim, bounce, click, dmarc and spf, and the names that authorize
// DMARC reports or publish the Domain Connect key.
func isReservedName(n, apex dnsdata.Name) bool {
	top := n
	for suffix := range n.SuffixesBelow(apex) {
		if suffix.FirstLabel() == "_report" && suffix.Parent().FirstLabel() == "_dmarc" {
			return true
		}
		top = suffix
	}
	switch label := top.FirstLabel(); label {
	case DKIMSubtreeLabel, BounceSubtreeLabel, TrackingSubtreeLabel, DMARCSubtreeLabel, LabelSPF:
		return true
	default:
		isDomainConnectKey := n != apex && strings.HasPrefix(label, domainConnectKeyPrefix)
		return IsNameServerLabel(label) || isDomainConnectKey
	}
}

// IsBindableAsTarget reports whether an admin may choose n, a name in the platform zone apex, as a
// domain's target, because a customer's CNAME already points there. Most names that authd reserves
// are refused. But those below dkim, bounce, click and dmarc are allowed, because many platforms
// already use them, and they cannot collide with generated names, which contain an ID.
func IsBindableAsTarget(n, apex dnsdata.Name) bool {
	if !isReservedName(n, apex) {
		return true
	}
	for n := range n.SuffixesBelow(apex) {
		if n.FirstLabel() == "_report" {
			break
		}
		if n.NumLabels() == apex.NumLabels()+2 {
			subtrees := []string{DKIMSubtreeLabel, BounceSubtreeLabel, TrackingSubtreeLabel, DMARCSubtreeLabel}
			return slices.Contains(subtrees, n.Parent().FirstLabel())
		}
	}
	return false
}

// A customer in CNAME mode adds records directly under the From: domain. A customer cannot delegate
// a registered domain, however, because it has other uses. That customer delegates a subdomain
// instead, whose signatures align with the From: domain too.

// delegatedSubdomainLabel is the first label of the subdomain that is delegated in place of a
// registered domain.
const delegatedSubdomainLabel = "send"

// FromDomainOfDelegation returns the From: domain for which a customer delegated the given name. It
// removes a leading "send" label.
func FromDomainOfDelegation(delegated dnsdata.Name) dnsdata.Name {
	if delegated.FirstLabel() == delegatedSubdomainLabel {
		return delegated.Parent()
	}
	return delegated
}

// DomainToSetUpFor returns the name that a customer must set up in the given mode to send mail as
// the domain from, whose registered domain is registered.
func DomainToSetUpFor(from, registered dnsdata.Name, mode zone.Mode) (dnsdata.Name, *apply.Rejection) {
	if mode == zone.ModeCNAME || from != registered {
		return from, nil
	}
	name, err := from.Child(delegatedSubdomainLabel)
	if err != nil {
		return "", apply.Invalid("domain", "%v", err)
	}
	return name, nil
}
