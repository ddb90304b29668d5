package dnscheck

import (
	"slices"
	"strings"

	"authd/cluster/state"
	"authd/internal/i18n"
	"authd/keys"
)

// Anybody can have an account, claim any name, and choose the names of the records. So what a customer's DNS has there may be what
// keeps their mail or their website working. Until a domain was proven once, nobody is asked to delete or to change that.

// edits are the notes that ask the customer to weaken or to change a DMARC record of their own.
var dmarcEditCodes = [...]string{"dmarc-strict", "dmarc-reports"}

// strange says whether something is at a record's name that was not made for this domain. Of what was, there is a sign: the
// domain's ID, or one of its keys.
func (c *checker) isForeignRecord(r *Record) bool {
	if c.d.VerifiedAt != 0 || r.Answer == "" || r.BlockedBySibling || r.verdict.wildcard || r.verdict.misplacementCode != "" {
		return false
	}
	if r.verdict.misconfig != misconfigForeignNS && strings.Contains(r.Answer, c.d.ID.String()) {
		return false
	}
	switch r.verdict.misconfig {
	case misconfigSwappedTarget, misconfigDeletedDomain, misconfigCorruptKey, misconfigTruncatedKey, misconfigUnexpectedDS, misconfigBogusDNSSEC, misconfigMissingSPF, misconfigInconsistentServers:
		return false
	case misconfigMultipleTXT:
		return !c.hasOnlyOwnKey(r)
	case misconfigOtherDomain:
		other, ok := c.st.Domain(r.verdict.otherDomain)
		return ok && other.Tenant != c.d.Tenant
	case misconfigForeignNS:
		return !c.hasOnlyStaleServers(r)
	}
	return r.Purpose != state.PurposeDelegation || r.Observed.Status != state.StatusMissing || !strings.HasPrefix(r.Answer, "NS ")
}

// onlyOurKey says whether all texts at a name are parts of a key of the domain: a DNS panel may make several records of a long text.
func (c *checker) hasOnlyOwnKey(r *Record) bool {
	for _, view := range c.traces[questionFor(r.CustomerRecord)].Views {
		for _, rr := range view.Records {
			text := strings.Join(rr.Strings, "")
			if !slices.ContainsFunc(c.keysInSlot(r.CustomerRecord), func(k keys.Key) bool {
				return strings.Contains(k.Payload, text) || strings.Contains(text, publicKey(k.Payload))
			}) {
				return false
			}
		}
	}
	return true
}

// onlyOldServers says whether all name servers of others at a delegated name are slips in ours, or those of a domain that ended.
func (c *checker) hasOnlyStaleServers(r *Record) bool {
	return !slices.ContainsFunc(r.verdict.foreignServers, func(other string) bool {
		n := parseNameOrEmpty(strings.TrimSuffix(other, "."))
		if d, ok := c.st.DomainOfTarget(n); ok {
			return d.Tenant != c.d.Tenant
		}
		return !c.isPlatformName(n) && !strings.Contains(other, c.d.ID.String())
	})
}

// leaveIt is what the customer reads of something that they use.
func (c *checker) adviseKeepRecord(r *Record) i18n.Message {
	switch {
	case r.Purpose == state.PurposeDMARC:
		return i18n.NewMessage("in-use-dmarc", "name", r.Owner.Host())
	case r.Purpose == state.PurposeDelegation && strings.HasPrefix(r.Answer, "MX "):
		return i18n.NewMessage("taken-by-mail", "host", r.Owner.Host())
	case r.Purpose == state.PurposeDelegation && !strings.HasPrefix(r.Answer, "NS "):
		return i18n.NewMessage("taken", "host", r.Owner.Host())
	case strings.HasPrefix(r.Answer, "A") && c.mayBeProxied():
		return c.recordMessage(r, "proxy")
	case r.Purpose == state.PurposeWildcard:
		return i18n.NewMessage("wildcard-in-use", "name", c.relativeName(r.Owner))
	}
	return i18n.NewMessage("in-use", "name", r.Owner.Host())
}
