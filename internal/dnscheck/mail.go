package dnscheck

import (
	"cmp"
	"context"
	"slices"
	"strconv"
	"strings"

	"authd/cluster/state"
	"authd/internal/dnsprobe"
	"authd/internal/i18n"
	"authd/zone"
)

// mail looks for what else in the customer's DNS keeps mail from arriving. The records belong to the
// customer, so authd only tells of them.
func (c *checker) mail(ctx context.Context) {
	// Mail mostly comes from addresses of the highest domain that the customer's DNS allows, and replies go there.
	from, replied := c.d.Name, true
	switch {
	case c.d.Mode == zone.ModeDelegated:
		if from = c.report.SigningScope; from == "" || from == c.d.Name {
			return // authd answers all of its records
		}
	case c.report.SigningScope != "" && c.proof() != "":
		from = c.report.SigningScope
	default:
		replied = from == c.d.RegisteredDomain // otherwise nobody knows yet from where mail comes
	}
	organisation := c.d.RegisteredDomain
	if organisation == "" {
		organisation = from
	}
	policies := policyOf(organisation)
	if err := c.trace(ctx, 1, replies(from), policies); err != nil {
		return
	}
	if replied {
		if err := c.lostReplies(ctx, from); err != nil {
			return
		}
	}
	shared, reports := c.m.PlatformConfig().SharedDMARCPolicy()
	ours := c.m.OfferedDMARCTarget(c.d)
	// Another company may answer for the DMARC record alone. No CNAME record fits there.
	at := c.placeOf(ctx, policies)
	apart := c.absent(policies) && at.Zone == policies.Name
	switch policy, count := c.policy(organisation); {
	case ours != "" && c.leads(policies, ours):
		c.offered()
	case shared != "" && c.leads(policies, shared):
	case ours != "" && c.absent(policies) && !apart:
		c.note("dmarc-offer", "zone", organisation.Host(), "name", c.short(policies.Name), "value", entered(ours.String(), c.servers()))
	case c.absent(policies), count == 0 && slices.ContainsFunc(c.traces[policies].Views, func(v dnsprobe.ServerView) bool { return v.Outcome == dnsprobe.OutcomeRecords }):
		c.note("dmarc-missing", "zone", organisation.Host(), "name", c.short(policies.Name), "value", "v=DMARC1; p=none")
	case count > 1:
		c.note("dmarc-several", "zone", organisation.Host(), "count", strconv.Itoa(count))
	case tag(policy, "adkim") == "s" && from != c.d.Name:
		c.report.StrictAlignment = true
		c.note("dmarc-strict", "zone", organisation.Host(), "name", from.Host(), "value", "adkim=r")
	case reports != "" && count == 1 && len(policy) < maxPolicy && c.leads(policies, policies.Name) && !strings.Contains(tag(policy, "rua"), "mailto:"+reports):
		c.note("dmarc-reports", "zone", organisation.Host(), "name", c.short(policies.Name), "value", reportedTo(policy, "mailto:"+reports))
	}
	if apart {
		c.note("dns-elsewhere", "zone", at.Zone.Host(), "provider", at.provider())
	}
	c.ownRecord(ctx)
	c.elsewhereHosted()
}

// lostReplies says if nobody can reply to the customer's mail. It comes from the domain, or from the highest one that it signs for, and
// nobody says from which. So it is enough if either receives mail.
func (c *checker) lostReplies(ctx context.Context, highest zone.Name) error {
	names, code := []zone.Name{highest}, ""
	if c.d.Mode == zone.ModeCNAME && highest != c.d.Name {
		names = append(names, c.d.Name)
	}
	for _, n := range names {
		mx, a, aaaa := replies(n), zone.Question{Name: n, Type: zone.TypeA}, zone.Question{Name: n, Type: zone.TypeAAAA}
		if _, asked := c.traces[mx]; !asked {
			if err := c.trace(ctx, 1, mx); err != nil {
				return err
			}
		}
		switch none := func(v dnsprobe.ServerView) bool { return len(v.Records) > 0 && v.Records[0].Name == zone.Root }; {
		case c.absent(mx):
			if err := c.trace(ctx, 1, a, aaaa); err != nil {
				return err
			}
			if !c.absent(a) || !c.absent(aaaa) {
				return nil
			}
			code = cmp.Or(code, "mx-missing")
		case slices.ContainsFunc(c.traces[mx].Views, none):
			code = cmp.Or(code, "mx-none")
		default:
			return nil
		}
	}
	c.note(code, "name", highest.Host())
	return nil
}

// offered notes that the customer added the DMARC record that authd offered, for the organisation. It also counts for the domain's own policy.
func (c *checker) offered() {
	for i := range c.report.Records {
		if r := &c.report.Records[i]; r.Purpose == state.PurposeDMARC && r.Answer == "" {
			r.Observed.Status, r.Fix, r.Advice = state.StatusFound, "", i18n.Message{}
		}
	}
}

// reportedTo is a DMARC record that asks for reports to one more address. People copy it whole: if a record has a mistake, receivers
// ignore the policy in it.
func reportedTo(policy, address string) string {
	tags := strings.Split(policy, ";")
	for i, one := range tags {
		if name, value, ok := strings.Cut(one, "="); ok && strings.TrimSpace(name) == "rua" {
			others := strings.Trim(value, " ,")
			if others != "" {
				others += ","
			}
			tags[i] = name + "=" + others + address
			return strings.Join(tags, ";")
		}
	}
	return strings.TrimRight(policy, "; ") + "; rua=" + address
}

// leads says whether an alias leads from a name to one of ours.
func (c *checker) leads(q zone.Question, to zone.Name) bool {
	return slices.ContainsFunc(c.traces[q].Views, func(v dnsprobe.ServerView) bool { return v.FinalName(q.Name) == to || slices.Contains(v.Aliases, to) })
}

// replies is the question where mail to a domain goes.
func replies(from zone.Name) zone.Question { return zone.Question{Name: from, Type: zone.TypeMX} }

// elsewhereHosted says where the zone's DNS is, if none of the records is there: people add them in the
// panel of a company that no longer answers for the domain.
func (c *checker) elsewhereHosted() {
	if slices.ContainsFunc(c.report.Records, func(r Record) bool {
		return r.Observed.Status != state.StatusMissing || r.Answer != "" || r.found.slip != ""
	}) {
		return
	}
	c.note("dns-elsewhere", "zone", c.report.Zone.Host(), "provider", c.usual(c.d.Name).provider())
}

// absent says whether all servers that were asked said that there is nothing of a type at a name.
func (c *checker) absent(q zone.Question) bool {
	views := c.traces[q].Views
	return len(views) > 0 && !slices.ContainsFunc(views, func(v dnsprobe.ServerView) bool {
		return v.Outcome != dnsprobe.OutcomeNoData && v.Outcome != dnsprobe.OutcomeNXDomain
	})
}
