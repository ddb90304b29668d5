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
var edits = [...]string{"dmarc-strict", "dmarc-reports"}

// strange says whether something is at a record's name that was not made for this domain. Of what was, there is a sign: the
// domain's ID, or one of its keys.
func (c *checker) strange(r *Record) bool {
	if c.d.VerifiedAt != 0 || r.Answer == "" || r.BlockedBySibling || r.found.wildcard || r.found.slip != "" {
		return false
	}
	if r.found.mistake != mistakeServers && strings.Contains(r.Answer, c.d.ID.String()) {
		return false
	}
	switch r.found.mistake {
	case mistakeMixed, mistakeOld, mistakeSpoilt, mistakeCut, mistakeSecure, mistakeBogus, mistakeNoSPF, mistakeSome:
		return false
	case mistakeDouble:
		return !c.onlyOurKey(r)
	case mistakeTenant:
		other, ok := c.m.Domain(r.found.other)
		return ok && other.Tenant != c.d.Tenant
	case mistakeServers:
		return !c.onlyOldServers(r)
	}
	return r.Purpose != state.PurposeDelegation || r.Observed.Status != state.StatusMissing || !strings.HasPrefix(r.Answer, "NS ")
}

// onlyOurKey says whether all texts at a name are parts of a key of the domain: a DNS panel may make several records of a long text.
func (c *checker) onlyOurKey(r *Record) bool {
	for _, view := range c.traces[questionFor(r.CustomerRecord)].Views {
		for _, one := range view.Records {
			text := strings.Join(one.Strings, "")
			if !slices.ContainsFunc(c.keysFor(r.CustomerRecord), func(k keys.Key) bool {
				return strings.Contains(k.Payload, text) || strings.Contains(text, publicKey(k.Payload))
			}) {
				return false
			}
		}
	}
	return true
}

// onlyOldServers says whether all name servers of others at a delegated name are slips in ours, or those of a domain that ended.
func (c *checker) onlyOldServers(r *Record) bool {
	return !slices.ContainsFunc(r.found.others, func(other string) bool {
		n := parsed(strings.TrimSuffix(other, "."))
		if d, ok := c.m.DomainOfTarget(n); ok {
			return d.Tenant != c.d.Tenant
		}
		return !c.isOurs(n) && !strings.Contains(other, c.d.ID.String())
	})
}

// leaveIt is what the customer reads of something that they use.
func (c *checker) leaveIt(r *Record) i18n.Message {
	switch {
	case r.Purpose == state.PurposeDMARC:
		return i18n.NewMessage("in-use-dmarc", "name", r.Owner.Host())
	case r.Purpose == state.PurposeDelegation && strings.HasPrefix(r.Answer, "MX "):
		return i18n.NewMessage("taken-by-mail", "host", r.Owner.Host())
	case r.Purpose == state.PurposeDelegation && !strings.HasPrefix(r.Answer, "NS "):
		return i18n.NewMessage("taken", "host", r.Owner.Host())
	case strings.HasPrefix(r.Answer, "A") && c.proxied():
		return c.about(r, "proxy")
	case r.Purpose == state.PurposeWildcard:
		return i18n.NewMessage("wildcard-in-use", "name", c.short(r.Owner))
	}
	return i18n.NewMessage("in-use", "name", r.Owner.Host())
}
