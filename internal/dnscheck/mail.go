package dnscheck

import (
	"context"
	"slices"
	"strings"

	"authd/internal/dnscheck/dnsprobe"
	"authd/state"
	"authd/zone"
	"authd/zone/dnsdata"
)

// checkMailRecords looks for MX and DMARC problems in the customer's DNS that would harm mail
// delivery. These records belong to the customer, so it only adds tips.
func (c *checker) checkMailRecords(ctx context.Context) {
	isDelegated := c.domain.Mode == zone.ModeDelegated
	if isDelegated && c.signingScope == "" {
		return
	}
	for _, from := range c.domain.FromNames {
		isServedByAuthd := isDelegated && from.In(c.domain.Name)
		switch {
		case c.signingScope != "" && !from.In(c.signingScope):
			from = c.signingScope // the customer cannot edit the records above it
		case !c.mayEdit(from):
			from = c.zone
		case !isServedByAuthd && !from.IsWildcard(): // Each name below a wildcard may have its own MX.
			c.checkReplyDelivery(ctx, from)
		}
		c.checkDMARC(ctx, from)
	}
	c.noteDNSProviderIfAllMissing()
}

// checkReplyDelivery adds a tip if replies to mail from a name cannot be delivered.
func (c *checker) checkReplyDelivery(ctx context.Context, from dnsdata.Name) {
	isAbsent := func(t dnsdata.Type) bool {
		q := zone.Question{Name: from, Type: t}
		return c.trace(ctx, 1, q) == nil && c.isNoDataOrNXDomain(q)
	}
	if isAbsent(dnsdata.TypeMX) && isAbsent(dnsdata.TypeA) && isAbsent(dnsdata.TypeAAAA) {
		c.addTip("mx-missing", "name", from.Host())
	}
	if v, _ := c.firstServerAnswer(from, dnsdata.TypeMX); len(v.Records) > 0 && v.Records[0].TargetName == dnsdata.Root {
		c.addTip("mx-null", "name", from.Host())
	}
}

// markOfferedDMARCFound marks the domain's required DMARC record as found if nothing stands at its
// name. The caller has seen that the customer has published the record that authd suggested at the
// Organizational Domain instead, from where it covers this domain too.
func (c *checker) markOfferedDMARCFound() {
	for i := range c.records {
		if r := &c.records[i]; r.Purpose == state.PurposeDMARC && r.answer == "" {
			r.classification = classification{status: statusFound}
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
func (c *checker) resolvesThrough(q zone.Question, name dnsdata.Name) bool {
	return slices.ContainsFunc(c.traces[q].Views, func(v dnsprobe.ServerView) bool {
		return v.FinalName(q.Name) == name || slices.Contains(v.Aliases, name)
	})
}

// noteDNSProviderIfAllMissing adds a tip that names the zone's DNS provider if no required record
// exists. Customers often edit the records at a provider that no longer serves the zone.
func (c *checker) noteDNSProviderIfAllMissing() {
	if slices.ContainsFunc(c.records, func(r record) bool {
		return r.status != statusMissing || r.answer != "" || r.misplacementAdviceCode != ""
	}) {
		return
	}
	c.addTip("dns-at-other-provider", "zone", c.zone.Host(),
		"provider", c.defaultLocation(c.domain.Name).providerName())
}

// isNoDataOrNXDomain reports whether q was answered, and every answer was NODATA or NXDOMAIN.
func (c *checker) isNoDataOrNXDomain(q zone.Question) bool {
	views := c.traces[q].Views
	return len(views) > 0 && !slices.ContainsFunc(views, func(v dnsprobe.ServerView) bool {
		return v.Outcome != dnsprobe.OutcomeNoData && v.Outcome != dnsprobe.OutcomeNXDomain
	})
}
