package dnscheck

import (
	"slices"
	"strings"

	"authd/cluster/state"
	"authd/cluster/state/health"
)

// Anyone can open an account, claim any domain and choose the names of its records. The existing
// records at those names may be what keeps the owner's mail or website working, so authd never
// advises deleting or changing them until the domain has been verified.

// isForeignRecord reports whether the domain is unproven and the name of r has a record that was
// not created for it. Records created for the domain are recognized by its ID or one of its keys.
func (c *checker) isForeignRecord(r *record) bool {
	hasOtherCause := len(r.ownServers) > 0 || r.fromWildcard || r.misplacementAdviceCode != ""
	if c.domain.VerifiedAt != 0 || r.answer == "" || hasOtherCause {
		return false
	}
	if r.misconfig != misconfigForeignNS && strings.Contains(r.answer, c.domain.ID.String()) {
		return false
	}
	switch r.misconfig {
	case misconfigSwappedTarget, misconfigDeletedDomain, misconfigCopiedKey, misconfigCorruptKey, misconfigTruncatedKey,
		misconfigUnexpectedDS, misconfigBogusDNSSEC, misconfigMissingSPF, misconfigInconsistentServers:
		return false
	case misconfigMultipleTXT:
		return !c.hasOnlyOwnKey(r)
	case misconfigOtherDomain:
		other, ok := c.st.Domain(r.pointsToDomainID)
		return ok && other.Tenant != c.domain.Tenant
	case misconfigForeignNS:
		return !c.hasOnlyStaleServers(r)
	}
	return r.Purpose != state.PurposeDelegation || r.status != statusMissing || !strings.HasPrefix(r.answer, "NS ")
}

// hasOnlyOwnKey reports whether every TXT record at the name of r is a copy or fragment of one of
// the domain's keys. A control panel may split a long value into several records.
func (c *checker) hasOnlyOwnKey(r *record) bool {
	key := c.keyInSlot(r.CustomerRecord)
	for _, view := range c.traces[r.question()].Views {
		for _, rr := range view.Records {
			text := strings.Join(rr.TXTStrings, "")
			isOwn := strings.Contains(key, text) || strings.Contains(text, publicKeyTag(key))
			if key == "" || !isOwn {
				return false
			}
		}
	}
	return true
}

// hasOnlyStaleServers reports whether every unexpected NS target is a mistyped authd name server,
// or belongs to a deleted domain or to another domain of the same tenant.
func (c *checker) hasOnlyStaleServers(r *record) bool {
	return !slices.ContainsFunc(r.foreignServers, func(other string) bool {
		n := parseNameOrEmpty(strings.TrimSuffix(other, "."))
		if d, ok := c.st.DomainOfTarget(n); ok {
			return d.Tenant != c.domain.Tenant
		}
		return !c.isPlatformName(n) && !strings.Contains(other, c.domain.ID.String())
	})
}

// adviseKeepRecord returns the message for a name that is in use, whose records the customer must
// not be told to delete.
func (c *checker) adviseKeepRecord(r *record) health.Advice {
	switch {
	case r.Purpose == state.PurposeDMARC:
		return newAdvice("dmarc-exists", "name", r.Owner.Host())
	case r.Purpose == state.PurposeDelegation && strings.HasPrefix(r.answer, "MX "):
		return newAdvice("conflict-delegation-mx", "host", r.Owner.Host())
	case r.Purpose == state.PurposeDelegation && !strings.HasPrefix(r.answer, "NS "):
		return newAdvice("conflict-delegation", "host", r.Owner.Host())
	case strings.HasPrefix(r.answer, "A") && c.mayBeProxied():
		return c.messageAboutRecord(r, "record-proxied")
	}
	return newAdvice("name-in-use", "name", r.Owner.Host())
}
