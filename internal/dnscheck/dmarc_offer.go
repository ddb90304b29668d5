package dnscheck

import (
	"context"
	"slices"
	"strings"

	"authd/internal/dnscheck/dnsprobe"
	"authd/internal/i18n"
	"authd/internal/mailauth"
	"authd/state"
	"authd/state/health"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// This file follows the DMARC record that authd offers to a customer who has none. It is not a
// required record, because most customers have a policy of their own. But once the customer has tried
// to add it, its mistakes get the same advice as those of the required ones.

// CodeOfferAccepted is the code of a tip that asks for nothing. authd suggests a DMARC record to
// customers who have none, and this tip remembers that the customer has added it. The setup page
// then lists that record like the required ones.
const CodeOfferAccepted = "dmarc-offer-accepted"

// offeredPolicy is the text of the DMARC record that authd suggests to customers who have none. If
// the platform serves a policy for them, authd suggests a CNAME to that instead.
const offeredPolicy = "v=DMARC1; p=none"

// adviceAboutOffer returns the advice with the given code about the DMARC record that authd has
// suggested at name. The same codes are used for required records, so the advice gets an extra
// value, "record", by which its readers can tell the two apart.
func (c *checker) adviceAboutOffer(
	code string, name dnsdata.Name, rrType, value string, pairs ...string,
) health.Advice {
	record := []string{"record", name.Host(), "type", rrType, "name", c.relativeToCustomerZone(name), "value", value}
	return newAdvice(code, append(record, pairs...)...)
}

// resemblesOffer reports whether n, the value of a customer's record at _dmarc, looks like an
// attempt to enter the CNAME target that authd has suggested. That is so if n has this domain's ID,
// is a platform name with another ID, or is the beginning of the target.
func (c *checker) resemblesOffer(n dnsdata.Name) bool {
	target := c.st.OfferedDMARCTarget(c.domain)
	if n == "" || target == "" {
		return false
	}
	typed := strings.TrimSuffix(n.Host(), "."+c.zone.Host())
	_, hasID := state.FindIDInName(n)
	isOtherTarget := hasID && c.isPlatformName(n)
	return strings.HasPrefix(target.Host(), typed) || c.mentionsDomainID(typed) || isOtherTarget
}

// hasMistypedAlias reports whether an earlier query has found a CNAME at _dmarc below n whose
// target is a mistyped form of the one that authd has suggested. If queries for such a target fail,
// the cause is the customer's mistake, and not a passing outage.
func (c *checker) hasMistypedAlias(n dnsdata.Name) bool {
	q := dmarcQuestion(n)
	v, _ := c.firstServerAnswer(q.Name, q.Type)
	if len(v.Aliases) == 0 || v.FromWildcardOrDNAME {
		return false
	}
	return c.resemblesOffer(v.Aliases[0]) && v.Aliases[0] != c.st.OfferedDMARCTarget(c.domain)
}

// adviseMistypedOffer returns advice if the customer has tried to add the DMARC record that authd
// has suggested, and made a mistake. q is the question for that record.
func (c *checker) adviseMistypedOffer(ctx context.Context, q zone.Question) health.Advice {
	target := c.st.OfferedDMARCTarget(c.domain)
	rrType, value := "TXT", offeredPolicy
	if target != "" {
		rrType, value = "CNAME", formatTargetForProvider(target.String(), c.zoneServers())
	}
	hasAttemptAsTXT := func(v dnsprobe.ServerView) bool {
		isText := func(rr dnsprobe.RR) bool { return c.resemblesOffer(nameFromTXT(rr)) }
		return !v.FromWildcardOrDNAME && slices.ContainsFunc(v.Records, isText)
	}

	view, _ := c.firstServerAnswer(q.Name, q.Type)
	observed := describeView(atOwner(view))
	switch alias := c.explicitAliasTarget(ctx, q); {
	case c.resemblesOffer(alias) && alias == c.withZoneAppended(target):
		return c.adviceAboutOffer("value-without-trailing-dot", q.Name, rrType, target.String(), "zone", c.zone.Host(),
			"observed", observed)
	case c.resemblesOffer(alias) && alias != target:
		return c.adviceAboutOffer("value-unresolvable", q.Name, rrType, value, "observed", observed)
	case alias != "":
		return health.Advice{}
	case hasAttemptAsTXT(view):
		return c.adviceAboutOffer("wrong-type-txt", q.Name, rrType, value, "observed", observed)
	}

	doubled := zone.Question{Name: c.withZoneAppended(q.Name), Type: q.Type}
	c.queryAdvice(ctx, false, []zone.Question{doubled})
	view, _ = c.firstServerAnswer(doubled.Name, doubled.Type)
	hasAttemptAsAlias := slices.ContainsFunc(view.Aliases, c.resemblesOffer) && c.explicitAliasTarget(ctx, doubled) != ""
	isOffer := hasAttemptAsAlias || hasAttemptAsTXT(view)
	if slices.Equal(joinTXTRecords(view.Records), []string{offeredPolicy}) {
		isOffer, rrType, value = true, "TXT", offeredPolicy
	}
	if !isOffer {
		return health.Advice{}
	}
	return c.adviceAboutOffer("name-has-zone-twice", q.Name, rrType, value, "zone", c.zone.Host(), "wrong", q.Name.Host())
}

// noteAcceptedOffer adds the tip [CodeOfferAccepted] if the customer's DMARC policy is the record
// that authd has suggested. The files that they download from the setup page must then keep listing
// that record, or Terraform would delete it.
//
// The tip stays during an outage and after the record is lost, so that authd can ask for the same
// record again. It ends only when the customer publishes a policy of their own.
func (c *checker) noteAcceptedOffer(ctx context.Context) {
	if !c.st.AllNodesHideAcceptedOffer() {
		return
	}
	// Many customers have a TXT record of their own with the offered text, so it counts only if an
	// earlier check has offered it.
	wasOffered := false
	var earlier health.Advice
	names := slices.Concat([]dnsdata.Name{c.zone}, c.domain.FromNames)
	for _, p := range c.domain.Problems() {
		if p.Code == CodeOfferAccepted {
			earlier = p.Advice
		}
		isAboutPolicy := i18n.ReportsMissingPolicy(p.Code) || p.Args.Values()["record"] != ""
		if isAboutPolicy && p.Severity == health.Tip {
			wasOffered = true
		}
	}
	shared, _ := c.st.PlatformConfig().SharedDMARCPolicy()
	hasPolicy := false
	for _, n := range names {
		q := dmarcQuestion(n)
		texts, err := c.dmarcTexts(ctx, n)
		if err != nil {
			c.addAdviceAsTip(earlier)
			return
		}
		records := mailauth.DMARCRecords(texts)
		view, isCustomers := c.firstServerAnswer(q.Name, q.Type)
		if len(records) == 0 || !isCustomers || !c.mayEdit(n) {
			continue
		}
		hasPolicy = true
		var alias dnsdata.Name
		if len(view.Aliases) > 0 {
			alias = view.Aliases[0]
		}
		// The alias may be the one that an earlier domain of this customer was offered.
		isTarget := false
		if c.isPlatformName(alias) {
			isTarget = alias == shared || alias.Parent().FirstLabel() == platform.DMARCSubtreeLabel
		}
		switch {
		case view.FromWildcardOrDNAME:
		case isTarget:
			c.addAdviceAsTip(c.adviceAboutOffer(CodeOfferAccepted, q.Name, "CNAME", alias.Host()))
			return
		case alias == "" && wasOffered && len(records) == 1 && records[0].Text == offeredPolicy:
			c.addAdviceAsTip(c.adviceAboutOffer(CodeOfferAccepted, q.Name, "TXT", offeredPolicy))
			return
		}
	}
	if !hasPolicy {
		c.addAdviceAsTip(earlier)
	}
}
