package dnscheck

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"authd/internal/dnsprobe"
	"authd/zone"
)

// Receivers reject an SPF record that needs more DNS lookups, or more void lookups, than these
// limits (RFC 7208, section 4.6.4).
const (
	MaxSPFLookups     = 10
	MaxSPFVoidLookups = 2
)

// An SPFCost counts the DNS lookups that receivers need to evaluate an included SPF record.
type SPFCost struct {
	Include zone.Name
	// Lookups is the number of lookups, including the one for the record itself. Counting stops
	// once it exceeds MaxSPFLookups.
	Lookups int
	// VoidLookups is the number of lookups that return no records.
	VoidLookups int
	// PermError, if not empty, describes why receivers reject any record that includes this one.
	PermError string
	// TempError, if not empty, describes the DNS failure that left the count incomplete.
	TempError string
}

// CountSPFLookups follows the SPF record at include and counts the DNS lookups that it causes. Its
// queries count against the rate limit of requester.
func CountSPFLookups(ctx context.Context, prober Prober, requester dnsprobe.Requester, include zone.Name) SPFCost {
	c := SPFCost{Include: include, Lookups: 1}
	next := []zone.Question{{Name: include, Type: zone.TypeTXT}}
	for len(next) > 0 && c.Lookups <= MaxSPFLookups && c.PermError == "" {
		traces, err := prober.Trace(ctx, dnsprobe.TraceRequest{Questions: next, ServersPerZone: 1, Requester: requester})
		if err != nil {
			c.TempError = err.Error()
			return c
		}
		next = nil
		for _, t := range traces {
			next = append(next, c.addTrace(t)...)
		}
	}
	return c
}

// addTrace adds the cost of one answer and returns the lookups that receivers would make next.
func (c *SPFCost) addTrace(t dnsprobe.Trace) (next []zone.Question) {
	if len(t.Views) == 0 || t.Views[0].Outcome == dnsprobe.OutcomeUnknown {
		c.TempError = "no name server answered for " + t.Question.Name.Host()
		return nil
	}
	if t.Question.Type != zone.TypeTXT {
		if len(t.Views[0].Records) == 0 {
			c.VoidLookups++
		}
		return nil
	}
	var records []string
	for _, r := range t.Views[0].Records {
		if text := strings.Join(r.TXTStrings, ""); zone.IsSPF(text) {
			records = append(records, text)
		}
	}
	name := t.Question.Name.Host()
	switch {
	case len(records) == 0:
		c.PermError = name + " has no SPF record"
		return nil
	case len(records) > 1:
		c.PermError = fmt.Sprintf("%s has %d SPF records, but only one is allowed", name, len(records))
		return nil
	}
	terms, err := zone.SPFLookupTerms(records[0])
	if err != nil {
		c.PermError = fmt.Sprintf("the SPF record of %s is invalid: %v", name, err)
	}
	c.Lookups += len(terms)
	queryTypes := map[string]zone.Type{"include": zone.TypeTXT, "redirect": zone.TypeTXT, "a": zone.TypeA, "mx": zone.TypeMX}
	for _, term := range terms {
		if qtype, ok := queryTypes[term.Kind]; ok && term.Name != "" {
			next = append(next, zone.Question{Name: term.Name, Type: qtype})
		}
	}
	return next
}

// vendorsNeedingApexSPF lists the mail vendors that require their SPF include at the domain itself,
// not only at its bounce host. A pool may list the include before it sends through the vendor.
var vendorsNeedingApexSPF = [...]vendorSPF{{"include:mailgun.org", "Mailgun"}}

type vendorSPF struct{ include, vendorName string }

// spfCountTimeout limits the time that a check spends counting SPF lookups. Thousands of customers
// may include the same mail provider, whose name servers are then rate limited.
const spfCountTimeout = 2 * time.Second

// checkDomainSPF adds a note if a domain in CNAME mode uses a vendor in vendorsNeedingApexSPF and
// its own SPF record is missing, lacks the include or needs too many lookups. For a delegated
// domain, authd serves that record. The customer's other mail depends on the record too, so the
// advice must not break it.
func (c *checker) checkDomainSPF(ctx context.Context) {
	pool, ok := c.st.PlatformConfig().Pool(c.domain.Pool)
	if !ok || c.domain.Mode != zone.ModeCNAME {
		return
	}
	i := slices.IndexFunc(vendorsNeedingApexSPF[:], func(v vendorSPF) bool { return slices.Contains(pool.SPF, v.include) })
	q := zone.Question{Name: c.domain.Name, Type: zone.TypeTXT}
	if i < 0 || c.trace(ctx, 1, q) != nil || len(c.traces[q].Views) == 0 {
		return
	}
	vendor, v, host := vendorsNeedingApexSPF[i], c.traces[q].Views[0], c.domain.Name.Host()
	if v.Outcome != dnsprobe.OutcomeRecords && v.Outcome != dnsprobe.OutcomeNoData && v.Outcome != dnsprobe.OutcomeNXDomain {
		return // a record may exist, and adding a second would invalidate both
	}
	var records []string
	for _, r := range v.Records {
		if text := strings.Join(r.TXTStrings, ""); zone.IsSPF(text) {
			records = append(records, strings.ToLower(text))
		}
	}
	switch {
	case len(records) == 0:
		// With ?all, receivers treat all other mail as if there were no record (RFC 7208, section
		// 8.2).
		c.addNote("spf-missing", "vendor", vendor.vendorName, "zone", host, "name", c.relativeToCustomerZone(c.domain.Name), "value", "v=spf1 "+vendor.include+" ?all")
	case len(records) > 1 || !slices.Contains(strings.Fields(records[0]), vendor.include):
		c.adviseSPFInclude(ctx, vendor)
	case c.domain.VerifiedAt == 0: // only until verified, because this takes up to ten more queries
		ctx, cancel := context.WithTimeout(ctx, spfCountTimeout)
		defer cancel()
		ctx, release := dnsprobe.WithOptionalQueries(ctx)
		defer release()
		if domainCost := CountSPFLookups(ctx, c.prober, c.requester(), c.domain.Name); domainCost.Lookups-1 > MaxSPFLookups || domainCost.VoidLookups > MaxSPFVoidLookups {
			c.addNote("spf-too-many-lookups", "zone", host, "limit", strconv.Itoa(MaxSPFLookups))
		}
	}
}

// adviseSPFInclude adds a note on how to add the vendor's include to the customer's SPF record. It
// counts the lookups first, because exceeding the limit would make SPF fail for all of the
// customer's mail.
func (c *checker) adviseSPFInclude(ctx context.Context, vendor vendorSPF) {
	ctx, cancel := context.WithTimeout(ctx, spfCountTimeout)
	defer cancel()
	ctx, release := dnsprobe.WithOptionalQueries(ctx)
	defer release()
	host := c.domain.Name.Host()
	domainCost := CountSPFLookups(ctx, c.prober, c.requester(), c.domain.Name)
	if domainCost.PermError != "" {
		c.addNote("spf-invalid", "vendor", vendor.vendorName, "zone", host, "why", domainCost.PermError, "value", vendor.include)
		return
	}
	vendorCost := SPFCost{TempError: "not queried"}
	if n, err := zone.ParseHost(strings.TrimPrefix(vendor.include, "include:")); err == nil {
		vendorCost = CountSPFLookups(ctx, c.prober, c.requester(), n)
	}
	code := "spf-include-missing"
	switch {
	case domainCost.Lookups-1+vendorCost.Lookups > MaxSPFLookups, domainCost.VoidLookups+vendorCost.VoidLookups > MaxSPFVoidLookups: // fetching the customer's own record does not count
		code = "spf-include-exceeds-limit"
	case domainCost.TempError != "", vendorCost.TempError != "", vendorCost.PermError != "":
		code = "spf-include-may-exceed-limit"
	}
	c.addNote(code, "vendor", vendor.vendorName, "zone", host, "value", vendor.include, "limit", strconv.Itoa(MaxSPFLookups))
}
