package dnscheck

import (
	"cmp"
	"context"
	"slices"
	"strconv"
	"strings"

	"authd/internal/dnscheck/dnsprobe"
	"authd/internal/mailauth"
	"authd/state/health"
	"authd/zone"
	"authd/zone/dnsdata"
)

// This file reads a customer's DMARC records, mainly to learn whether receivers accept the domain's
// signature for a From name.
//
// Suppose that send.shop.example signs mail from shop.example. The two names align, unless the
// policy has adkim=s, or they have different Organizational Domains. [checker.checkFromNames]
// reports that as a finding, and a bad one ends approval of mail from that name. Without any
// policy, the finding is good.
//
// [checker.checkDMARC] and the note functions add tips, such as for a malformed record. Tips never
// stop mail. Nor does a missing policy, which [checker.checkPolicy] reports.

// dmarcQuestion returns the question for the DMARC Policy Record of n.
func dmarcQuestion(n dnsdata.Name) zone.Question {
	return zone.Question{Name: childName(n, "_dmarc"), Type: dnsdata.TypeTXT}
}

// maxQuotedRecordLen limits the bytes that advice quotes from a TXT record.
const maxQuotedRecordLen = 1000

// quoteRecord returns text in a form that is safe to store and display.
func quoteRecord(text string) string {
	return sanitizeText(text[:min(len(text), maxQuotedRecordLen)])
}

// dmarcTexts returns the TXT records at _dmarc below n. It does not query public suffixes: all
// checks would share the rate limit of a few registries' servers.
func (c *checker) dmarcTexts(ctx context.Context, n dnsdata.Name) ([]string, error) {
	d, q := c.domain, dmarcQuestion(n)
	if q.Name == "" || n.NumLabels() < max(2, d.RegisteredDomain.NumLabels()) {
		return nil, nil
	}
	if d.Mode == zone.ModeDelegated && d.Answers != "" && n.In(d.Name) { // authd serves the name
		if text, ok := d.Answers.LookupTXT(q.Name); ok {
			return []string{text}, nil
		}
		if pool, ok := c.pool(); ok && n == d.Name && pool.DMARC != "" {
			return []string{pool.DMARC}, nil
		}
		return nil, nil
	}
	if !c.isPlatformName(q.Name) {
		r := dnsprobe.TraceRequest{Questions: []zone.Question{q}, ServersPerZone: c.serversPerZone}
		if err := c.traceUnresolvedQuestions(ctx, r); err != nil {
			return nil, err
		}
	}
	records, err := c.lookup(ctx, q)
	return joinTXTRecords(records), err
}

// discoverDMARC returns the policy for mail from author. It assumes that the name without, which
// may be empty, has no record.
func (c *checker) discoverDMARC(ctx context.Context, author, without dnsdata.Name) (mailauth.DMARCPolicy, error) {
	return mailauth.DiscoverDMARC(author.Host(), func(domain string) ([]string, error) {
		n := parseNameOrEmpty(domain)
		if n == "" || n == without {
			return nil, nil
		}
		return c.dmarcTexts(ctx, n)
	})
}

// discoverCustomerDMARC returns the DMARC policy that the customer's own records give to the
// domain. For a delegated domain, it ignores the record at the domain's own name, because authd
// serves that.
func (c *checker) discoverCustomerDMARC(ctx context.Context) (mailauth.DMARCPolicy, error) {
	if c.domain.Mode == zone.ModeDelegated {
		return c.discoverDMARC(ctx, c.domain.Name, c.domain.Name)
	}
	return c.discoverDMARC(ctx, c.domain.Name, "")
}

// checkFromNames returns a finding for each From name other than the domain's own, which always
// aligns.
func (c *checker) checkFromNames(ctx context.Context) (findings []health.Finding) {
	for i, from := range c.domain.FromNames {
		if from != c.domain.Name {
			findings = append(findings, c.checkFromName(ctx, health.FromName(i), from))
		}
	}
	return findings
}

// checkFromName returns the finding that says whether DMARC accepts the domain's signature on mail
// from the name from. Name servers can disagree, so it evaluates DMARC once with the answers of
// each. The finding is bad if more than half of the evaluations fail, and partial if fewer do. A
// policy that cannot be read counts as a failure, but package health tolerates that for a day if
// mail was flowing.
func (c *checker) checkFromName(ctx context.Context, s health.Subject, from dnsdata.Name) health.Finding {
	f := health.Finding{Subject: s, Result: health.Good}
	numServers, numRefusing := 1, 0
	// view is a copy of the checker that shares its traces, and whose lookups use the answer at
	// viewIndex. The number of answers is known only after the queries, so the bound grows.
	for view := *c; view.viewIndex < numServers; view.viewIndex++ {
		if advice := view.adviseAlignment(ctx, from); advice.Code != "" {
			f.Advice = advice
			numRefusing++
		}
		for n := range from.Suffixes() {
			numServers = max(numServers, len(c.traces[dmarcQuestion(n)].Views))
		}
	}
	switch {
	case 2*numRefusing > numServers:
		f.Result = health.Bad
	case f.Advice.Code != "":
		f.Result = health.Partial
	}
	return f
}

// adviseAlignment returns advice unless DMARC accepts the domain's signature on mail from a name.
func (c *checker) adviseAlignment(ctx context.Context, from dnsdata.Name) health.Advice {
	policy, err := c.discoverDMARC(ctx, from, "")
	switch {
	case err != nil:
		return newAdvice(health.CodeDMARCUnreachable, "name", "_dmarc."+from.Host())
	case policy.Policy == "":
		return health.Advice{}
	case policy.StrictDKIM:
		return newAdvice("dmarc-strict-alignment", "zone", policy.Domain, "name", from.Host(), "value", "adkim=r")
	}
	signer, err := c.discoverDMARC(ctx, c.domain.Name, "")
	switch {
	case err != nil:
		return newAdvice(health.CodeDMARCUnreachable, "name", "_dmarc."+c.domain.Name.Host())
	case !policy.AcceptsSigner(signer):
		return newAdvice("dmarc-other-organization", "name", from.Host(), "zone", c.domain.Name.Host())
	}
	return health.Advice{}
}

// checkDMARC adds tips about the DMARC policy for mail from the given name.
func (c *checker) checkDMARC(ctx context.Context, from dnsdata.Name) {
	policy, err := c.discoverDMARC(ctx, from, "")
	if err != nil {
		return
	}
	owner := cmp.Or(c.zone, from)
	if policy.Domain != "" {
		owner = parseNameOrEmpty(policy.Domain)
	}
	names := slices.Compact([]dnsdata.Name{c.domain.Name, from, owner})
	if top := c.domain.RegisteredDomain; from != c.domain.Name && !slices.Contains(names, top) {
		c.noteBogusDMARC(ctx, top) // receivers read it to decide alignment
	}
	isBroken := false
	for _, n := range names {
		c.noteBogusDMARC(ctx, n)
		if advice := c.adviseBrokenDMARC(ctx, n); advice.Code != "" {
			c.addAdviceAsTip(advice)
			c.noteDMARCLocation(ctx, n)
			isBroken = isBroken || from.In(n)
		}
	}
	q := dmarcQuestion(owner)
	// The platform may serve a shared policy for customers who have none. offered is the name to
	// which this customer can point a CNAME at _dmarc to use it. reports is the platform's address
	// for DMARC reports. Each may be empty.
	shared, reports := c.st.PlatformConfig().SharedDMARCPolicy()
	offered := c.st.OfferedDMARCTarget(c.domain)
	switch {
	case offered != "" && c.resolvesThrough(q, offered):
		c.markOfferedDMARCFound()
	case isBroken, shared != "" && c.resolvesThrough(q, shared):
		// Either a broken record already has its tip, or the policy is the platform's own.
	case policy.Domain == "":
		c.addAdviceAsTip(c.adviseMissingDMARC(ctx, owner))
	case !c.mayEdit(owner):
		// The domain inherits the policy from a zone above the customer's.
	case policy.StrictDKIM && from != c.domain.Name:
		c.noteDMARCLocation(ctx, owner) // for the advice of the From name
	case reports != "" && quoteRecord(policy.Text) == policy.Text && c.resolvesThrough(q, q.Name):
		// The tip gives the customer a whole record to paste. So quoting must not have changed the
		// text, and the record must be at _dmarc itself, not behind an alias.
		uri := "mailto:" + reports
		isOurs := func(u string) bool { return strings.HasPrefix(strings.ToLower(u), uri) }
		if !slices.ContainsFunc(policy.ReportURIs, isOurs) {
			c.addTip("dmarc-add-report-address", "zone", owner.Host(), "name", c.relativeToCustomerZone(q.Name),
				"value", withRUAAddress(policy.Text, uri))
			c.noteDMARCLocation(ctx, owner)
		}
	}
}

// noteBogusDMARC adds a tip if resolvers that validate DNSSEC reject the DMARC record of n. It adds
// none unless the check has found proof of ownership. If the whole zone fails validation, there is
// no such proof, and the advice for the required records already names the fault.
func (c *checker) noteBogusDMARC(ctx context.Context, n dnsdata.Name) {
	texts, _ := c.dmarcTexts(ctx, n) // there is nothing to note without an answer
	_, isCustomers := c.traces[dmarcQuestion(n)]
	if !isCustomers || len(mailauth.DMARCRecords(texts)) == 0 || !c.hasOwnershipProof() {
		return
	}
	ctx, release := dnsprobe.WithOptionalQueries(ctx)
	defer release()
	for _, q := range c.questionsAlongAliases(dmarcQuestion(n)) {
		if bogus, err := c.prober.IsBogus(ctx, q); err == nil && bogus {
			c.addTip("dmarc-dnssec-broken", "zone", n.Host(), "name", q.Name.Host())
			return
		}
	}
}

// adviseBrokenDMARC returns advice if n has DMARC records that receivers cannot follow, and that the
// customer may edit.
func (c *checker) adviseBrokenDMARC(ctx context.Context, n dnsdata.Name) health.Advice {
	texts, _ := c.dmarcTexts(ctx, n) // there is nothing to advise without an answer
	records := mailauth.DMARCRecords(texts)
	attempt := slices.IndexFunc(texts, isMeantAsDMARC)
	switch {
	case !c.mayEdit(n):
	case len(records) > 1:
		return newAdvice("dmarc-multiple-records", "zone", n.Host(), "count", strconv.Itoa(len(records)))
	case len(records) == 1 && records[0].Malformed:
		return newAdvice("dmarc-malformed", "zone", n.Host(), "wrong", quoteRecord(records[0].Text))
	case len(records) == 0 && attempt >= 0:
		return newAdvice("dmarc-malformed", "zone", n.Host(), "wrong", quoteRecord(texts[attempt]))
	}
	return health.Advice{}
}

// isMeantAsDMARC reports whether a TXT record at _dmarc is an attempt at a policy, as opposed to an
// unrelated record such as a wildcard's.
func isMeantAsDMARC(text string) bool {
	text = strings.ToLower(strings.Join(strings.Fields(text), ""))
	markers := []string{"v=dmarc", "dmarc1", "p=none", "p=quarantine", "p=reject"}
	return slices.ContainsFunc(markers, func(m string) bool { return strings.Contains(text, m) })
}

// adviseMissingDMARC returns the advice for a name n that has no DMARC Policy Record, unless n is too
// long for one. It adds a tip if that record belongs at another provider.
func (c *checker) adviseMissingDMARC(ctx context.Context, n dnsdata.Name) health.Advice {
	q := dmarcQuestion(n)
	if q.Name == "" {
		return health.Advice{}
	}
	if advice := c.adviseMistypedOffer(ctx, q); advice.Code != "" {
		return advice
	}
	if target := c.explicitAliasTarget(ctx, q); target != "" { // no record can be added beside an alias
		return newAdvice("dmarc-alias-broken", "zone", n.Host(), "others", target.Host())
	}
	name := c.relativeToCustomerZone(q.Name)
	if doubled := c.withZoneAppended(q.Name); doubled != "" {
		records, _ := c.lookup(ctx, zone.Question{Name: doubled, Type: dnsdata.TypeTXT})
		if slices.ContainsFunc(joinTXTRecords(records), isMeantAsDMARC) {
			return newAdvice("dmarc-name-has-zone-twice", "zone", c.zone.Host(), "wrong", q.Name.Host(), "name", name)
		}
	}
	c.noteDMARCLocation(ctx, n)
	// If _dmarc is delegated, a CNAME record cannot be added at that zone's apex.
	offered := c.st.OfferedDMARCTarget(c.domain)
	if offered != "" && c.isNoDataOrNXDomain(q) && c.traces[q].Zone != q.Name {
		return newAdvice("dmarc-missing-with-reporting", "zone", n.Host(), "name", name,
			"value", formatTargetForProvider(offered.String(), c.zoneServers()))
	}
	return newAdvice("dmarc-missing", "zone", n.Host(), "name", name, "value", offeredPolicy)
}

// noteDMARCLocation adds a tip if the DMARC Policy Record of n must be edited somewhere other than
// the zone in which the customer adds authd's records.
func (c *checker) noteDMARCLocation(ctx context.Context, n dnsdata.Name) {
	q := dmarcQuestion(n)
	if target := c.explicitAliasTarget(ctx, q); target != "" {
		c.addTip("dmarc-alias", "zone", n.Host(), "others", target.Host())
		return
	}
	c.noteOtherZone(c.locateQuestion(ctx, q))
}

// explicitAliasTarget returns the target of the CNAME record that an earlier query for q found, or
// "" if there was none or it came from a wildcard.
func (c *checker) explicitAliasTarget(ctx context.Context, q zone.Question) dnsdata.Name {
	v, _ := c.firstServerAnswer(q.Name, q.Type)
	wildcard := zone.Question{Name: childName(q.Name.Parent(), "*"), Type: q.Type}
	if len(v.Aliases) == 0 || c.trace(ctx, 1, wildcard) != nil || c.resolvesThrough(wildcard, v.Aliases[0]) {
		return ""
	}
	return v.Aliases[0]
}
