package dnscheck

import (
	"slices"
	"strings"

	"authd/cluster/state"
	"authd/internal/i18n"
	"authd/keys"
)

// Anyone can open an account, claim any domain and choose the names of its records. The existing
// records at those names may be what keeps the owner's mail or website working, so authd never
// advises deleting or changing them until the domain has been verified.

// dmarcEditNoteCodes lists the notes that ask the customer to weaken or change an existing DMARC
// Policy Record.
var dmarcEditNoteCodes = [...]string{"dmarc-strict-alignment", "dmarc-add-report-address"}

// isForeignRecord reports whether the domain is unproven and the name of r has a record that was
// not created for it. Records created for the domain are recognized by its ID or one of its keys.
func (c *checker) isForeignRecord(r *Record) bool {
	if c.domain.VerifiedAt != 0 || r.Answer == "" || r.BlockedBySibling || r.verdict.fromWildcard || r.verdict.misplacementAdviceCode != "" {
		return false
	}
	if r.verdict.misconfig != misconfigForeignNS && strings.Contains(r.Answer, c.domain.ID.String()) {
		return false
	}
	switch r.verdict.misconfig {
	case misconfigSwappedTarget, misconfigDeletedDomain, misconfigCopiedKey, misconfigCorruptKey, misconfigTruncatedKey, misconfigUnexpectedDS, misconfigBogusDNSSEC, misconfigMissingSPF, misconfigInconsistentServers:
		return false
	case misconfigMultipleTXT:
		return !c.hasOnlyOwnKey(r)
	case misconfigOtherDomain:
		other, ok := c.st.Domain(r.verdict.pointsToDomainID)
		return ok && other.Tenant != c.domain.Tenant
	case misconfigForeignNS:
		return !c.hasOnlyStaleServers(r)
	}
	return r.Purpose != state.PurposeDelegation || r.Observed.Status != state.StatusMissing || !strings.HasPrefix(r.Answer, "NS ")
}

// hasOnlyOwnKey reports whether every TXT record at the name of r is a copy or fragment of one of
// the domain's keys. A control panel may split a long value into several records.
func (c *checker) hasOnlyOwnKey(r *Record) bool {
	for _, view := range c.traces[questionFor(r.CustomerRecord)].Views {
		for _, rr := range view.Records {
			text := strings.Join(rr.TXTStrings, "")
			if !slices.ContainsFunc(c.keysInSlot(r.CustomerRecord), func(k keys.Key) bool {
				return strings.Contains(k.Payload, text) || strings.Contains(text, publicKeyTag(k.Payload))
			}) {
				return false
			}
		}
	}
	return true
}

// hasOnlyStaleServers reports whether every unexpected NS target is a mistyped authd name server,
// or belongs to a deleted domain or to another domain of the same tenant.
func (c *checker) hasOnlyStaleServers(r *Record) bool {
	return !slices.ContainsFunc(r.verdict.foreignServers, func(other string) bool {
		n := parseNameOrEmpty(strings.TrimSuffix(other, "."))
		if d, ok := c.st.DomainOfTarget(n); ok {
			return d.Tenant != c.domain.Tenant
		}
		return !c.isPlatformName(n) && !strings.Contains(other, c.domain.ID.String())
	})
}

// adviseKeepRecord returns the message for a name that is in use, whose records the customer must
// not be told to delete.
func (c *checker) adviseKeepRecord(r *Record) i18n.Message {
	switch {
	case r.Purpose == state.PurposeDMARC:
		return i18n.NewMessage("dmarc-exists", "name", r.Owner.Host())
	case r.Purpose == state.PurposeDelegation && strings.HasPrefix(r.Answer, "MX "):
		return i18n.NewMessage("conflict-delegation-mx", "host", r.Owner.Host())
	case r.Purpose == state.PurposeDelegation && !strings.HasPrefix(r.Answer, "NS "):
		return i18n.NewMessage("conflict-delegation", "host", r.Owner.Host())
	case strings.HasPrefix(r.Answer, "A") && c.mayBeProxied():
		return c.messageAboutRecord(r, "record-proxied")
	}
	return i18n.NewMessage("name-in-use", "name", r.Owner.Host())
}
