package platform

import (
	"context"
	"fmt"
	"strings"
	"time"

	"authd/cluster/state/platform"
	"authd/internal/apiserver/request"
	"authd/internal/dnscheck"
	"authd/internal/dnsprobe"
	"authd/zone"
)

// spfCheckTimeout limits the DNS queries for included SPF records during a pool change.
const spfCheckTimeout = 8 * time.Second

// spfRecheckTimeout does the same when a pool is read.
const spfRecheckTimeout = 2 * time.Second

// checkSPFIncludes returns an error if receivers would reject the pool's SPF record because of its
// includes, which may need too many DNS lookups or name a missing record. If DNS does not answer,
// it returns only a warning.
func (h *poolHandler) checkSPFIncludes(ctx context.Context, id string, spec platform.PoolSpec) (warnings []string, err error) {
	st := request.FromContext(ctx).State
	includeName, ok := st.PlatformConfig().SPFIncludeName(id)
	if !ok || zone.CountSPFLookups(spec.SPF) == 0 {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, spfCheckTimeout)
	defer cancel()
	lookups := countOwnSPFLookups(id, includeName, spec)
	voidLookups := 0
	var costliest dnscheck.SPFCost
	for i, mechanism := range spec.SPF {
		name, isInclude := strings.CutPrefix(mechanism, "include:")
		n, err := zone.ParseHost(name)
		if !isInclude || err != nil {
			continue // the state machine rejects malformed mechanisms
		}
		if n.In(includeName) {
			return nil, request.InvalidField(request.IndexedField("spf", i), "%s is this pool's own SPF record and cannot include itself", name)
		}
		cost := h.countSPFLookups(ctx, n)
		if cost.PermError != "" {
			return nil, request.InvalidField(request.IndexedField("spf", i), "receivers would reject the SPF record of this pool: %s", cost.PermError)
		}
		if cost.TempError != "" {
			warnings = append(warnings, fmt.Sprintf("%s: cannot determine how many DNS lookups %s requires (receivers allow %d in total): %s",
				request.IndexedField("spf", i), mechanism, dnscheck.MaxSPFLookups, cost.TempError))
		}
		lookups = lookups + cost.Lookups
		voidLookups = voidLookups + cost.VoidLookups
		if cost.Lookups > costliest.Lookups {
			costliest = cost
		}
	}
	if lookups > dnscheck.MaxSPFLookups {
		return nil, request.InvalidField("spf", "this SPF record requires at least %d DNS lookups, but receivers allow only %d (RFC 7208, section 4.6.4). include:%s requires the most (%d): "+
			"replace it with ip4: and ip6: mechanisms, or move some includes to another pool", lookups, dnscheck.MaxSPFLookups, costliest.Include.Host(), costliest.Lookups)
	}
	if voidLookups > dnscheck.MaxSPFVoidLookups {
		return nil, request.InvalidField("spf", "the included SPF records refer to %d names that do not exist, but receivers allow only %d void lookups (RFC 7208, section 4.6.4)", voidLookups, dnscheck.MaxSPFVoidLookups)
	}
	return warnings, nil
}

func (h *poolHandler) countSPFLookups(ctx context.Context, n zone.Name) dnscheck.SPFCost {
	if h.customerDNS == nil {
		return dnscheck.SPFCost{Include: n, Lookups: 1, TempError: "DNS lookups are not available on this node"}
	}
	return dnscheck.CountSPFLookups(ctx, h.customerDNS, dnsprobe.Requester{}, n)
}

// countOwnSPFLookups returns the lookups that the pool's record costs by itself: one for each part
// of a long record, and one for the include in the customer's record.
func countOwnSPFLookups(id string, includeName zone.Name, spec platform.PoolSpec) int {
	pool, err := zone.RenderPool(zone.PoolPlan{ID: id, SPF: spec.SPF, SPFAll: spec.SPFAll, IncludeBase: includeName})
	if err != nil {
		return 1 // the state machine rejects the pool
	}
	return len(pool.Includes())
}
