package dnscheck

import (
	"cmp"
	"context"
	"slices"

	"authd/internal/dnscheck/dnsprobe"
	"authd/internal/mailauth"
	"authd/state"
	"authd/state/health"
	"authd/zone"
	"authd/zone/dnsdata"
)

// This file finds out whether each From name has a DMARC policy, without which large receivers refuse
// bulk mail. Package health makes a tip of a policy that was never there, and a warning of a lost one.
//
// A policy counts only where all receivers find it. Those that follow RFC 7489 look for mail from
// news.eu.shop.example at that name, and then at shop.example. So a record at eu.shop.example does
// not count, although the DNS Tree Walk of RFC 9989 finds it.

// checkPolicy tests whether each From name of the domain has a DMARC policy, and returns at most
// one finding, about [health.Policy]. If the finding is bad, lacking is the first From name without
// a policy, and the caller must still add the advice. There is no finding if a record cannot be
// read, or if it is not up to the customer to add one.
func (c *checker) checkPolicy(ctx context.Context) (findings []health.Finding, lacking dnsdata.Name) {
	if !c.st.ChecksPolicy(c.domain) {
		return nil, ""
	}
	findings = []health.Finding{{Subject: health.Policy, Result: health.Good}}
	for _, from := range c.domain.FromNames {
		switch found, err := c.hasPolicyAtMostServers(ctx, from); {
		case err == nil && found:
		case err == nil && c.mayAddPolicy(from), slices.ContainsFunc(c.policyNames(from), c.hasMistypedAlias):
			return []health.Finding{{Subject: health.Policy, Result: health.Bad}}, from
		default:
			findings = nil
		}
	}
	return findings, ""
}

// policyNames returns the names at which a DMARC record counts as the policy for mail from the name
// from: that name, and then the registered domain. For a wildcard, only the registered domain
// counts.
func (c *checker) policyNames(from dnsdata.Name) []dnsdata.Name {
	registered := cmp.Or(c.domain.RegisteredDomain, from.WithoutWildcard())
	if from.IsWildcard() {
		return []dnsdata.Name{registered} // No other record counts for all of its names.
	}
	return slices.Compact([]dnsdata.Name{from, registered})
}

// hasPolicyAtMostServers reports whether receivers find a policy for from with the answers of at least
// half of the name servers.
func (c *checker) hasPolicyAtMostServers(ctx context.Context, from dnsdata.Name) (bool, error) {
	numServers, numLacking := 1, 0
	for view := *c; view.viewIndex < numServers; view.viewIndex++ { // as in [checker.checkFromName]
		var records []mailauth.DMARCRecord
		for _, n := range c.policyNames(from) {
			texts, err := view.dmarcTexts(ctx, n)
			if err != nil {
				return false, err
			}
			numServers = max(numServers, len(c.traces[dmarcQuestion(n)].Views))
			if records = mailauth.DMARCRecords(texts); len(records) > 0 {
				break // several records void each other, and end the search (RFC 7489, section 6.6.3)
			}
		}
		if len(records) != 1 || records[0].Policy == "" {
			numLacking++
		}
	}
	return 2*numLacking <= numServers, nil
}

// mayAddPolicy reports whether it is up to the customer to add a DMARC policy for the name from.
// They must be able to edit that name or the registered domain, and must not have left the policy
// to the platform with a CNAME.
func (c *checker) mayAddPolicy(from dnsdata.Name) bool {
	isEditable := func(n dnsdata.Name) bool { return c.zone != "" && c.mayEdit(n) && !c.isServedByAuthd(n) }
	leadsToPlatform := func(n dnsdata.Name) bool { return c.hasOutcome(dmarcQuestion(n), dnsprobe.OutcomeUnqueriedZone) }
	names := c.policyNames(from)
	return slices.ContainsFunc(names, isEditable) && !slices.ContainsFunc(names, leadsToPlatform)
}

// isServedByAuthd reports whether n is at or below the name of a delegated domain, so that authd
// answers for it. That is either the domain being checked, or any verified one.
func (c *checker) isServedByAuthd(n dnsdata.Name) bool {
	isZone := func(d *state.Domain) bool { return d.Mode == zone.ModeDelegated && d.State == state.DomainVerified }
	for suffix := range n.Suffixes() {
		if slices.ContainsFunc(c.st.OnceVerifiedDomainsNamed(suffix), isZone) {
			return true
		}
	}
	return c.domain.Mode == zone.ModeDelegated && n.In(c.domain.Name)
}

// explainPolicy returns a bad finding that says that the name from has no usable DMARC policy, with
// advice. It removes the same advice from the tips, so that it does not appear twice. It returns no
// finding if [checker.mayGive] forbids showing the advice.
func (c *checker) explainPolicy(ctx context.Context, from dnsdata.Name) []health.Finding {
	advice := c.advisePolicy(ctx, from)
	if !c.mayGive(advice) {
		return nil
	}
	c.tips = slices.DeleteFunc(c.tips, func(tip health.Advice) bool { return tip == advice })
	return []health.Finding{{Subject: health.Policy, Result: health.Bad, Advice: advice}}
}

// advisePolicy returns advice on how the customer can add or repair the DMARC policy for the name
// from.
//
// If the apex of the customer's zone has no record, the advice asks for one there first, even if
// that apex is not the registered domain. The highest DMARC record marks the Organizational Domain,
// within which signatures align. A record only at a lower name would therefore keep the domain from
// signing for its other From names.
func (c *checker) advisePolicy(ctx context.Context, from dnsdata.Name) health.Advice {
	for _, n := range []dnsdata.Name{from, c.zone} {
		if advice := c.adviseBrokenDMARC(ctx, n); advice.Code != "" {
			c.noteDMARCLocation(ctx, n)
			return advice
		}
	}
	if texts, _ := c.dmarcTexts(ctx, c.zone); len(mailauth.DMARCRecords(texts)) == 0 {
		return c.adviseMissingDMARC(ctx, c.zone)
	}
	return c.adviseMissingDMARC(ctx, from)
}
