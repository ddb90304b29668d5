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

// Receivers reject an SPF record that needs more look-ups than these, or finds nothing more often (RFC 7208
// section 4.6.4).
const (
	MaxSPFLookups     = 10
	MaxSPFVoidLookups = 2
)

// SPFCost is what a mail vendor's SPF record costs receivers.
type SPFCost struct {
	Include zone.Name
	// Lookups are the questions that receivers ask, with that for the record itself. Past MaxSPFLookups, authd counts
	// no further.
	Lookups int
	// Void are those that find nothing.
	VoidLookups int
	// Wrong is why receivers reject each record that includes this one; empty: they don't.
	PermError string
	// Unknown is why authd can't say; empty: it can.
	TempError string
}

// CountSPF follows what the SPF record of a name includes. by is for whom it asks.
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

// read counts what one answer adds, and says what receivers ask then.
func (c *SPFCost) addTrace(t dnsprobe.Trace) (next []zone.Question) {
	if len(t.Views) == 0 || t.Views[0].Outcome == dnsprobe.OutcomeUnknown {
		c.TempError = "no name server answers for " + t.Question.Name.Host()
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
		if text := strings.Join(r.Strings, ""); zone.IsSPF(text) {
			records = append(records, text)
		}
	}
	name := t.Question.Name.Host()
	switch {
	case len(records) == 0:
		c.PermError = name + " has no SPF record"
		return nil
	case len(records) > 1:
		c.PermError = fmt.Sprintf("%s has %d SPF records, and receivers want one", name, len(records))
		return nil
	}
	terms, err := zone.SPFLookupTerms(records[0])
	if err != nil {
		c.PermError = fmt.Sprintf("the SPF record of %s is wrong: %v", name, err)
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

// ownSPF are the mail vendors that want to see their SPF record at the domain itself, and not only at its bounce host. A pool may ask
// for it before it sends through the vendor.
var vendorsNeedingApexSPF = [...]vendorSPF{{"include:mailgun.org", "Mailgun"}}

type vendorSPF struct{ include, name string }

// countTime is how long a check waits for the size of SPF records. Thousands of customers may have the same mail host.
const spfCountTimeout = 2 * time.Second

// ownRecord says what is missing in the SPF record of a domain with CNAMEs whose mail goes through such a vendor. In a
// delegated domain, the record is ours. The customer's other mail depends on this record too, so no advice may break it.
func (c *checker) checkDomainSPF(ctx context.Context) {
	pool, ok := c.st.PlatformConfig().Pool(c.d.Pool)
	if !ok || c.d.Mode != zone.ModeCNAME {
		return
	}
	i := slices.IndexFunc(vendorsNeedingApexSPF[:], func(v vendorSPF) bool { return slices.Contains(pool.SPF, v.include) })
	q := zone.Question{Name: c.d.Name, Type: zone.TypeTXT}
	if i < 0 || c.trace(ctx, 1, q) != nil || len(c.traces[q].Views) == 0 {
		return
	}
	vendor, v, host := vendorsNeedingApexSPF[i], c.traces[q].Views[0], c.d.Name.Host()
	if v.Outcome != dnsprobe.OutcomeRecords && v.Outcome != dnsprobe.OutcomeNoData && v.Outcome != dnsprobe.OutcomeNXDomain {
		return // there may be a record, and a second one would end both
	}
	var records []string
	for _, r := range v.Records {
		if text := strings.Join(r.Strings, ""); zone.IsSPF(text) {
			records = append(records, strings.ToLower(text))
		}
	}
	switch {
	case len(records) == 0:
		// With ?all, receivers treat all other mail as if there were no record (RFC 7208 section 8.2).
		c.addNote("spf-missing", "vendor", vendor.name, "zone", host, "name", c.relativeName(c.d.Name), "value", "v=spf1 "+vendor.include+" ?all")
	case len(records) > 1 || !slices.Contains(strings.Fields(records[0]), vendor.include):
		c.adviseSPFInclude(ctx, vendor)
	case c.d.VerifiedAt == 0: // later, each check would ask ten questions more
		ctx, cancel := context.WithTimeout(ctx, spfCountTimeout)
		defer cancel()
		ctx, release := dnsprobe.WithOptionalQueries(ctx)
		defer release()
		if domainCost := CountSPFLookups(ctx, c.prober, c.requester(), c.d.Name); domainCost.Lookups-1 > MaxSPFLookups || domainCost.VoidLookups > MaxSPFVoidLookups {
			c.addNote("spf-long", "zone", host, "limit", strconv.Itoa(MaxSPFLookups))
		}
	}
}

// adviseInclude says how the customer's SPF record can include the vendor's. Receivers reject a record that needs too many look-ups,
// and then all mail of the customer suffers.
func (c *checker) adviseSPFInclude(ctx context.Context, vendor vendorSPF) {
	ctx, cancel := context.WithTimeout(ctx, spfCountTimeout)
	defer cancel()
	ctx, release := dnsprobe.WithOptionalQueries(ctx)
	defer release()
	host := c.d.Name.Host()
	domainCost := CountSPFLookups(ctx, c.prober, c.requester(), c.d.Name)
	if domainCost.PermError != "" {
		c.addNote("spf-wrong", "vendor", vendor.name, "zone", host, "why", domainCost.PermError, "value", vendor.include)
		return
	}
	vendorCost := SPFCost{TempError: "not asked"}
	if n, err := zone.ParseHost(strings.TrimPrefix(vendor.include, "include:")); err == nil {
		vendorCost = CountSPFLookups(ctx, c.prober, c.requester(), n)
	}
	code := "spf-include"
	switch {
	case domainCost.Lookups-1+vendorCost.Lookups > MaxSPFLookups, domainCost.VoidLookups+vendorCost.VoidLookups > MaxSPFVoidLookups: // no look-up counts for the customer's record itself
		code = "spf-full"
	case domainCost.TempError != "", vendorCost.TempError != "", vendorCost.PermError != "":
		code = "spf-include-perhaps"
	}
	c.addNote(code, "vendor", vendor.name, "zone", host, "value", vendor.include, "limit", strconv.Itoa(MaxSPFLookups))
}
