package dnscheck

import (
	"context"
	"errors"
	"fmt"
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
// checks would share the rate limit of the included record's name servers.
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

// spfCountTimeout limits the time that a check spends counting SPF lookups. Thousands of customers
// may include the same mail provider, whose name servers are then rate limited.
const spfCountTimeout = 2 * time.Second
