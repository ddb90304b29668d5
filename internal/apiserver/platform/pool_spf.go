package platform

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"authd/cluster/state/platform"
	"authd/internal/apiserver/request"
	"authd/internal/dnscheck"
	"authd/internal/dnsprobe"
	"authd/zone"
)

// spfTime is how long a change of a pool waits for the DNS of mail vendors.
const spfTime = 8 * time.Second

// checkVendors refuses a pool whose SPF record receivers would reject because of the mail vendors in it: it needs too many
// DNS look-ups, or points to a record that is not there. If nobody can be asked, there is only a warning. A vendor may change
// its record at any time, so a pool's other fields can be changed without this check.
func (h *pools) checkVendors(ctx context.Context, id string, spec platform.PoolSpec) (warnings []string, err error) {
	m := request.FromContext(ctx).State
	own, ok := m.PlatformConfig().SPFIncludeName(id)
	if was, known := m.PlatformConfig().Pool(id); !ok || !spec.SPFIncludes || known && slices.Equal(was.SPF, spec.SPF) {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, spfTime)
	defer cancel()
	lookups, void := ownLookups(id, own, spec), 0
	var most dnscheck.SPFCost
	for i, mechanism := range spec.SPF {
		name, isInclude := strings.CutPrefix(mechanism, "include:")
		n, err := zone.ParseHost(name)
		if !isInclude || err != nil {
			continue // the machine says what is wrong with it
		}
		if n.In(own) {
			return nil, request.Invalid(request.IndexedField("spf", i), "%s is this pool's own record", name)
		}
		cost := h.countSPF(ctx, n)
		if cost.PermError != "" {
			return nil, request.Invalid(request.IndexedField("spf", i), "receivers would reject the SPF record of this pool: %s", cost.PermError)
		}
		if cost.TempError != "" {
			warnings = append(warnings, fmt.Sprintf("%s: authd does not know how many DNS look-ups %s costs receivers, which allow %d in total: %s",
				request.IndexedField("spf", i), mechanism, dnscheck.MaxSPFLookups, cost.TempError))
		}
		lookups, void = lookups+cost.Lookups, void+cost.VoidLookups
		if cost.Lookups > most.Lookups {
			most = cost
		}
	}
	if lookups > dnscheck.MaxSPFLookups {
		return nil, request.Invalid("spf", "receivers need %d DNS look-ups or more for this SPF record, but allow only %d (RFC 7208 section 4.6.4). include:%s needs most of them, %d: "+
			"write its addresses as ip4: and ip6:, or make a pool for each vendor", lookups, dnscheck.MaxSPFLookups, most.Include.Host(), most.Lookups)
	}
	if void > dnscheck.MaxSPFVoidLookups {
		return nil, request.Invalid("spf", "the vendors' SPF records name %d hosts that do not exist, and receivers allow %d (RFC 7208 section 4.6.4)", void, dnscheck.MaxSPFVoidLookups)
	}
	return warnings, nil
}

func (h *pools) countSPF(ctx context.Context, n zone.Name) dnscheck.SPFCost {
	if h.customers == nil {
		return dnscheck.SPFCost{Include: n, Lookups: 1, TempError: "this node cannot ask DNS"}
	}
	return dnscheck.CountSPFLookups(ctx, h.customers, dnsprobe.Requester{}, n)
}

// ownLookups are those for the parts of a long record, and one for customers who include the pool's record in their own.
func ownLookups(id string, own zone.Name, spec platform.PoolSpec) int {
	pool, err := zone.RenderPool(zone.PoolPlan{ID: id, SPF: spec.SPF, SPFAll: spec.SPFAll, IncludeBase: own})
	if err != nil {
		return 1 // the machine refuses it
	}
	return len(pool.Includes())
}
