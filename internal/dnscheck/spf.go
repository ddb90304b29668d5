package dnscheck

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"blitiri.com.ar/go/spf"

	"authd/cluster/state"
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
	// once the others exceed MaxSPFLookups.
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
	cache := map[zone.Question]dnsprobe.Trace{}
	lookup := func(ctx context.Context, q zone.Question) ([]dnsprobe.RR, error) {
		if _, ok := cache[q]; !ok {
			traces, err := prober.Trace(ctx, dnsprobe.TraceRequest{Questions: []zone.Question{q}, ServersPerZone: 1, Requester: requester})
			if err != nil {
				return nil, err
			}
			cache[q] = traces[0]
		}
		return recordsInTrace(q, cache[q])
	}
	// The library does not report its counts, so raise its limits until they suffice.
	c := SPFCost{Include: include, Lookups: 1}
	for c.Lookups-1 <= MaxSPFLookups {
		result, err := evaluateSPF(ctx, lookup, unlistedAddr(), include,
			spf.OverrideLookupLimit(uint(c.Lookups-1)), spf.OverrideVoidLookupLimit(uint(c.VoidLookups)))
		switch {
		case errors.Is(err, spf.ErrLookupLimitReached):
			c.Lookups++
			continue
		case errors.Is(err, spf.ErrVoidLookupLimitReached):
			c.VoidLookups++
			continue
		case result == spf.PermError:
			c.PermError = err.Error()
		case result == spf.TempError:
			c.TempError = err.Error()
		}
		break
	}
	return c
}

// CheckPoolIncludes returns an error for each SPF record that d's pool includes and that receivers
// reject. It ignores records that it cannot resolve. [CheckFull] does not call it, because all
// checks would share the rate limit of the vendor's name servers.
func CheckPoolIncludes(ctx context.Context, prober Prober, st state.State, d *state.Domain) (errs []error) {
	pool, ok := st.PlatformConfig().Pool(d.Pool)
	if !ok {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, spfCountTimeout)
	defer cancel()
	ctx, release := dnsprobe.WithOptionalQueries(ctx)
	defer release()
	requester := newChecker(prober, st, d).requester()
	for _, mechanism := range pool.SPF {
		host, isInclude := strings.CutPrefix(mechanism, "include:")
		n, err := zone.ParseHost(host)
		if !isInclude || err != nil {
			continue
		}
		switch cost := CountSPFLookups(ctx, prober, requester, n); {
		case cost.PermError != "":
			errs = append(errs, fmt.Errorf("%s: %s", mechanism, quoteRecord(cost.PermError)))
		case cost.Lookups > MaxSPFLookups, cost.VoidLookups > MaxSPFVoidLookups:
			errs = append(errs, fmt.Errorf("%s: too many DNS lookups", mechanism))
		}
	}
	return errs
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
	texts := joinTXTRecords(v.Records)
	hasRecord := slices.ContainsFunc(texts, zone.IsSPF)
	attempt := slices.IndexFunc(texts, isMeantAsSPF)
	switch {
	case hasRecord && c.includesVendor(ctx, vendor):
		c.noteRejectedSPF(ctx, vendor)
	case len(v.Aliases) > 0: // a TXT record would conflict with the alias, or hide a wildcard's
		c.addNote("spf-alias", "zone", host, "others", v.FinalName(q.Name).Host(), "value", vendor.include)
	case hasRecord:
		c.adviseSPFInclude(ctx, vendor)
	case attempt >= 0:
		c.addNote("spf-malformed", "zone", host, "wrong", quoteRecord(texts[attempt]))
	default:
		// With ?all, receivers treat all other mail as if there were no record (RFC 7208, section
		// 8.2).
		c.addNote("spf-missing", "vendor", vendor.vendorName, "zone", host, "name", c.relativeToCustomerZone(c.domain.Name), "value", "v=spf1 "+vendor.include+" ?all")
	}
}

// isMeantAsSPF reports whether a TXT record is an attempt at an SPF record.
func isMeantAsSPF(text string) bool {
	return strings.Contains(strings.ToLower(strings.Join(strings.Fields(text), "")), "v=spf")
}

// noteRejectedSPF adds a note if receivers reject the domain's SPF record, which includes the vendor.
func (c *checker) noteRejectedSPF(ctx context.Context, vendor vendorSPF) {
	ctx, cancel := context.WithTimeout(ctx, spfCountTimeout)
	defer cancel()
	ctx, release := dnsprobe.WithOptionalQueries(ctx)
	defer release()
	n := c.domain.Name
	isRejected := c.evaluateVendorSPF(ctx, vendor.include, n) == spf.PermError
	if !isRejected && c.domain.VerifiedAt != 0 {
		return // later terms affect only other mail, and take up to ten more queries
	}
	switch cost := CountSPFLookups(ctx, c.prober, c.requester(), n); {
	case cost.Lookups-1 > MaxSPFLookups, cost.VoidLookups > MaxSPFVoidLookups:
		c.addNote("spf-too-many-lookups", "zone", n.Host(), "limit", strconv.Itoa(MaxSPFLookups))
	case isRejected && cost.PermError != "":
		c.addNote("spf-rejected", "vendor", vendor.vendorName, "zone", n.Host(), "why", cost.PermError)
	}
}

// includesVendor reports whether the domain's SPF record is valid and authorizes the vendor,
// directly, through another record or with a flattened copy.
func (c *checker) includesVendor(ctx context.Context, vendor vendorSPF) bool {
	// A direct include needs no queries, so assume first that no other term matches.
	ownRecordOnly := func(ctx context.Context, q zone.Question) ([]dnsprobe.RR, error) {
		switch {
		case q.Type != zone.TypeTXT:
			return nil, nil
		case q.Name == c.domain.Name:
			return c.lookup(ctx, q)
		}
		return txtRRset("v=spf1"), nil
	}
	ctx, cancel := context.WithTimeout(ctx, spfCountTimeout)
	defer cancel()
	ctx, release := dnsprobe.WithOptionalQueries(ctx)
	defer release()
	return slices.ContainsFunc([]lookupFunc{ownRecordOnly, c.lookup}, func(lookup lookupFunc) bool {
		return evaluateSPFInclude(ctx, lookup, vendor.include, c.domain.Name, spf.OverrideVoidLookupLimit(MaxSPFLookups)) == spf.Pass
	}) || c.evaluateFlattenedSPF(ctx, vendor.include, c.domain.Name) == spf.Pass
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
