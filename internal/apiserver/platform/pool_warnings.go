package platform

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"authd/internal/apiserver/request"
	"authd/internal/dnscheck"
	"authd/internal/dnscheck/dnsprobe"
	"authd/state"
	"authd/state/apply"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// A pool may refer to hosts that are added to a platform zone later, so a missing host is not a
// reason to reject the pool. It causes a warning instead, because operators would otherwise find
// out only when mail bounces.

// poolWarnings describes the settings of p that cannot work in the current state.
func poolWarnings(st state.State, p *platform.Pool) (list []string) {
	if len(p.SPF) == 0 {
		list = append(list, fmt.Sprintf("spf: the pool has no SPF mechanisms, "+
			"so no server is authorized to send mail for its domains. Run: authd pool set %s --spf ip4:ADDRESS", p.ID))
	}
	if len(p.MX) == 0 {
		list = append(list, fmt.Sprintf("mx: the pool has no MX hosts, so bounces cannot be delivered, "+
			"and many receivers reject mail from its domains. Run: authd pool set %s --mx HOST", p.ID))
	}
	for i, mx := range p.MX {
		if mx.Host == dnsdata.Root {
			list = append(list, apply.IndexedField("mx", i)+": a null MX declares that the domain accepts no "+
				"bounces, so receivers may reject its mail (RFC 7505, section 4.2). Specify a mail host")
			continue
		}
		switch status, apex := st.PlatformConfig().LookupHost(mx.Host); status {
		case platform.HostNoAddress:
			list = append(list, fmt.Sprintf(
				"%s: %s has no address in platform zone %s, so mail to it bounces. Add an A or AAAA record",
				apply.IndexedField("mx", i), mx.Host.Host(), apex.Host()))
		case platform.HostIsAlias:
			list = append(list, fmt.Sprintf("%s: %s is an alias (CNAME), "+
				"which is not allowed in an MX record (RFC 2181, section 10.3). "+
				"Replace the CNAME with address records, or use its target",
				apply.IndexedField("mx", i), mx.Host.Host()))
		}
	}
	if n := p.TrackingCNAME; n != "" {
		if status, apex := st.PlatformConfig().LookupHost(n); status == platform.HostNoAddress {
			list = append(list, fmt.Sprintf("tracking: %s has no address in platform zone %s, "+
				"so the link hosts do not work. Add an A or AAAA record", n.Host(), apex.Host()))
		} else if mayHaveAddress, _ := st.PlatformConfig().ResolveHost(n); !mayHaveAddress {
			list = append(list, fmt.Sprintf("tracking: %s is an alias (CNAME) that leads to no address, "+
				"so the link hosts do not work. Correct the alias, or give its target an address", n.Host()))
		}
	}
	switch cosigner, err := st.Sending().CosigningDomain(p); {
	case err != nil:
		list = append(list, fmt.Sprintf("cosigning_domain: %v, so mail gets no second signature. Fix that domain, "+
			"or clear cosigning_domain and set it again", err))
	case cosigner != nil && !cosigner.SignaturesVerifiable():
		const format = "cosigning_domain: receivers currently cannot verify signatures of %s. " +
			"For the cause, run: authd domain show %[1]s"
		list = append(list, fmt.Sprintf(format, p.CosigningDomain.Host()))
	}
	return list
}

// checkPublicAddresses warns of the private, loopback and link-local addresses among terms, which
// may be SPF mechanisms. Behind NAT, a machine shows only such an address, so operators often enter it.
func checkPublicAddresses(terms []string) (warnings []string) {
	var private []string
	for _, term := range terms {
		text := strings.TrimPrefix(strings.TrimPrefix(term, "ip4:"), "ip6:")
		host, _, _ := strings.Cut(text, "/")
		addr, _ := netip.ParseAddr(host)
		if addr.IsPrivate() || addr.IsLoopback() || addr.IsLinkLocalUnicast() {
			private = append(private, text)
		}
	}
	if len(private) == 0 {
		return nil
	}
	return []string{joinFew(private) + ": a private or local address is unreachable from the Internet. " +
		"Behind NAT, use the public address instead"}
}

// addressTerms returns the values of the address records in sets, and the terms of their SPF records.
func addressTerms(sets []dnsdata.RRset) (terms []string) {
	for _, set := range sets {
		switch set.Type {
		case dnsdata.TypeA, dnsdata.TypeAAAA:
			terms = append(terms, set.Values()...)
		case dnsdata.TypeTXT:
			for _, data := range set.Data {
				if text := dnsdata.JoinTXTStrings(string(data)); dnsdata.IsSPF(text) {
					terms = append(terms, strings.Fields(text)...)
				}
			}
		}
	}
	return terms
}

// hostCheckTimeout limits the DNS queries for a pool's new hosts.
const hostCheckTimeout = 2 * time.Second

// checkOutsideHosts warns of the hosts that next adds to old, if they are outside the platform zones
// and their name servers deny that they exist.
func (a *API) checkOutsideHosts(ctx context.Context, old, next platform.PoolSpec) (warnings []string) {
	config := request.FromContext(ctx).State.PlatformConfig()
	oldHosts := poolHosts(old)
	r := dnsprobe.TraceRequest{ServersPerZone: 1}
	for _, n := range poolHosts(next) {
		if config.EnclosingZone(n) == nil && !slices.Contains(oldHosts, n) {
			r.Questions = append(r.Questions, zone.Question{Name: n, Type: dnsdata.TypeA})
		}
	}
	if len(r.Questions) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, hostCheckTimeout)
	defer cancel()
	traces, _ := a.CustomerDNS.Trace(ctx, r) // fails only for more hosts than a pool may have
	for _, t := range traces {
		if len(t.Views) > 0 && t.Views[0].Outcome == dnsprobe.OutcomeNXDomain {
			warnings = append(warnings, t.Question.Name.Host()+" does not exist in DNS, "+
				"so no mail or link reaches it. Check its spelling, or give it an address")
		}
	}
	return warnings
}

// poolHosts returns the distinct names to which a pool directs bounces, replies and links.
func poolHosts(p platform.PoolSpec) []dnsdata.Name {
	names := []dnsdata.Name{p.ReplyHost, p.TrackingCNAME}
	for _, mx := range p.MX {
		names = append(names, mx.Host)
	}
	slices.Sort(names)
	return slices.DeleteFunc(slices.Compact(names), func(n dnsdata.Name) bool { return n == "" || n == dnsdata.Root })
}

// introducedPoolWarnings returns the pool warnings that commands introduced between the states
// before and after. It skips pools that the commands changed directly, because the reply already
// has their warnings.
func introducedPoolWarnings(before, after state.State, commands []state.Command) (list []string) {
	for p := range after.PlatformConfig().Pools() {
		oldPool, ok := before.PlatformConfig().Pool(p.ID)
		setsPool := func(c state.Command) bool {
			put, ok := c.(platform.PutPool)
			return ok && put.ID == p.ID
		}
		if !ok || slices.ContainsFunc(commands, setsPool) {
			continue
		}
		old := poolWarnings(before, oldPool)
		for _, text := range poolWarnings(after, p) {
			if !slices.Contains(old, text) {
				list = append(list, fmt.Sprintf("pool %s: %s", p.ID, text))
			}
		}
	}
	return list
}

// spfCheckTimeout limits the DNS queries for included SPF records during a pool change.
const spfCheckTimeout = 8 * time.Second

// spfRecheckTimeout does the same when a pool is read.
const spfRecheckTimeout = 2 * time.Second

// checkSPFIncludes returns an error if receivers would reject the pool's SPF record because of its
// includes, which may need too many DNS lookups or name a missing record. If DNS does not answer,
// it returns only a warning.
func (a *API) checkSPFIncludes(ctx context.Context, id string, spec platform.PoolSpec) (warnings []string, err error) {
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
		n, err := dnsdata.ParseHost(name)
		if !isInclude || err != nil {
			continue // the state machine rejects malformed mechanisms
		}
		if n.In(includeName) {
			return nil, request.InvalidField(apply.IndexedField("spf", i),
				"%s is this pool's own SPF record and cannot include itself", name)
		}
		cost := dnscheck.CountSPFLookups(ctx, a.CustomerDNS, dnsprobe.Requester{}, n)
		if cost.PermError != "" {
			return nil, request.InvalidField(apply.IndexedField("spf", i),
				"receivers would reject the SPF record of this pool: %s", cost.PermError)
		}
		if cost.TempError != "" {
			warnings = append(warnings, fmt.Sprintf(
				"%s: cannot determine how many DNS lookups %s requires (receivers allow %d in total): %s",
				apply.IndexedField("spf", i), mechanism, dnscheck.MaxSPFLookups, cost.TempError))
		}
		lookups += cost.Lookups
		voidLookups += cost.VoidLookups
		if cost.Lookups > costliest.Lookups {
			costliest = cost
		}
	}
	if lookups > dnscheck.MaxSPFLookups {
		return nil, request.InvalidField("spf", "this SPF record requires at least %d DNS lookups, "+
			"but receivers allow only %d (RFC 7208, section 4.6.4). include:%s requires the most (%d): "+
			"replace it with ip4: and ip6: mechanisms, or move some includes to another pool",
			lookups, dnscheck.MaxSPFLookups, costliest.Include.Host(), costliest.Lookups)
	}
	if voidLookups > dnscheck.MaxSPFVoidLookups {
		return nil, request.InvalidField("spf", "the included SPF records refer to %d names that do not exist, "+
			"but receivers allow only %d void lookups (RFC 7208, section 4.6.4)",
			voidLookups, dnscheck.MaxSPFVoidLookups)
	}
	return warnings, nil
}

// countOwnSPFLookups returns the lookups that the pool's record costs by itself: one for each part
// of a long record, and one for the include in the customer's record.
func countOwnSPFLookups(id string, includeName dnsdata.Name, spec platform.PoolSpec) int {
	pool, err := zone.RenderPool(zone.PoolPlan{ID: id, SPF: spec.SPF, SPFAll: spec.SPFAll, IncludeBase: includeName})
	if err != nil {
		return 1 // the state machine rejects the pool
	}
	return len(pool.Includes())
}
