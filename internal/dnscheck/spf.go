package dnscheck

import (
	"context"
	"errors"

	"blitiri.com.ar/go/spf"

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
			traces, err := prober.Trace(ctx, dnsprobe.TraceRequest{
				Questions:      []zone.Question{q},
				ServersPerZone: 1,
				Requester:      requester,
			})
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
