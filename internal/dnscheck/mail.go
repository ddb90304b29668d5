package dnscheck

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"authd/cluster/state"
	"authd/internal/dnsprobe"
	"authd/internal/i18n"
	"authd/zone"
)

// checkMailRecords looks for MX and DMARC problems in the customer's DNS that would harm mail
// delivery. These records belong to the customer, so it only adds notes.
func (c *checker) checkMailRecords(ctx context.Context) {
	// The Author Domain, which also receives replies, is usually the highest name in the signing
	// scope.
	from, checkReplies := c.domain.Name, true
	switch {
	case c.domain.Mode == zone.ModeDelegated:
		from = c.report.HighestSignableName
		if from == "" || from == c.domain.Name {
			return // authd serves all of these records
		}
	case c.report.HighestSignableName != "" && c.ownershipProofName() != "":
		from = c.report.HighestSignableName
	default:
		checkReplies = from == c.domain.RegisteredDomain // otherwise the Author Domain is not known yet
	}
	if checkReplies {
		if err := c.checkReplyDelivery(ctx, from); err != nil {
			return
		}
	}
	c.checkDMARC(ctx, from)
	c.noteDNSProviderIfAllMissing()
}

// checkReplyDelivery adds a note if replies to the customer's mail cannot be delivered. The Author
// Domain may be the domain itself or the highest name that it signs for, so it is enough if either
// accepts mail.
func (c *checker) checkReplyDelivery(ctx context.Context, highest zone.Name) error {
	names, code := []zone.Name{highest}, ""
	if c.domain.Mode == zone.ModeCNAME && highest != c.domain.Name {
		names = append(names, c.domain.Name)
	}
	for _, n := range names {
		mx := mxQuestion(n)
		a := zone.Question{Name: n, Type: zone.TypeA}
		aaaa := zone.Question{Name: n, Type: zone.TypeAAAA}
		if _, done := c.traces[mx]; !done {
			if err := c.trace(ctx, 1, mx); err != nil {
				return err
			}
		}
		switch isNullMX := func(v dnsprobe.ServerView) bool { return len(v.Records) > 0 && v.Records[0].TargetName == zone.Root }; {
		case c.isNoDataOrNXDomain(mx):
			if err := c.trace(ctx, 1, a, aaaa); err != nil {
				return err
			}
			if !c.isNoDataOrNXDomain(a) || !c.isNoDataOrNXDomain(aaaa) {
				return nil
			}
			code = cmp.Or(code, "mx-missing")
		case slices.ContainsFunc(c.traces[mx].Views, isNullMX):
			code = cmp.Or(code, "mx-null")
		default:
			return nil
		}
	}
	c.addNote(code, "name", highest.Host())
	return nil
}

// markOfferedDMARCFound handles a customer who published the offered DMARC Policy Record at the
// Organizational Domain. That record also satisfies the domain's own DMARC requirement.
func (c *checker) markOfferedDMARCFound() {
	for i := range c.report.Records {
		if r := &c.report.Records[i]; r.Purpose == state.PurposeDMARC && r.Answer == "" {
			r.Observed.Status = state.StatusFound
			r.Fix = ""
			r.Advice = i18n.Message{}
		}
	}
}

// withRUAAddress returns policy with address added to its rua tag. Customers are given the whole
// record to copy, because receivers ignore a malformed one.
func withRUAAddress(policy, address string) string {
	tags := strings.Split(policy, ";")
	for i, part := range tags {
		if name, value, ok := strings.Cut(part, "="); ok && strings.EqualFold(strings.TrimSpace(name), "rua") {
			existing := strings.Trim(value, " ,")
			if existing != "" {
				existing += ","
			}
			tags[i] = name + "=" + existing + address
			return strings.Join(tags, ";")
		}
	}
	return strings.TrimRight(policy, "; ") + "; rua=" + address
}

// resolvesThrough reports whether the resolution of q passes through or ends at name.
func (c *checker) resolvesThrough(q zone.Question, name zone.Name) bool {
	return slices.ContainsFunc(c.traces[q].Views, func(v dnsprobe.ServerView) bool {
		return v.FinalName(q.Name) == name || slices.Contains(v.Aliases, name)
	})
}

// mxQuestion returns the question for the MX records of from.
func mxQuestion(from zone.Name) zone.Question { return zone.Question{Name: from, Type: zone.TypeMX} }

// noteDNSProviderIfAllMissing adds a note that names the zone's DNS provider if no required record
// exists. Customers often edit the records at a provider that no longer serves the zone.
func (c *checker) noteDNSProviderIfAllMissing() {
	if slices.ContainsFunc(c.report.Records, func(r Record) bool {
		return r.Observed.Status != state.StatusMissing || r.Answer != "" || r.verdict.misplacementAdviceCode != ""
	}) {
		return
	}
	c.addNote("dns-at-other-provider", "zone", c.report.Zone.Host(), "provider", c.defaultLocation(c.domain.Name).providerName())
}

// isNoDataOrNXDomain reports whether q was answered, and every answer was NODATA or NXDOMAIN.
func (c *checker) isNoDataOrNXDomain(q zone.Question) bool {
	views := c.traces[q].Views
	return len(views) > 0 && !slices.ContainsFunc(views, func(v dnsprobe.ServerView) bool {
		return v.Outcome != dnsprobe.OutcomeNoData && v.Outcome != dnsprobe.OutcomeNXDomain
	})
}
