package dnscheck

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"authd/internal/dnscheck/dnsprobe"
	"authd/state"
	"authd/zone"
	"authd/zone/dnsdata"
)

// maxCAAAncestors limits the names at which CAA records are looked for.
const maxCAAAncestors = 8

// noteCAA adds a tip if the customer's CAA records restrict the certificates for the link host. It
// is only a tip, because authd does not know which CA the platform uses.
func (c *checker) noteCAA(ctx context.Context) {
	const code = "preflight-caa-restricted"
	records, err := c.findCustomerCAA(ctx)
	if err != nil { // A lost query neither starts nor ends the tip.
		for _, p := range c.domain.Problems() {
			if p.Code == code {
				c.tips = append(c.tips, p.Advice)
			}
		}
		return
	}
	var issuers []string
	for _, r := range records {
		if fields := strings.Fields(r.Value); len(fields) > 2 && strings.EqualFold(fields[1], "issue") {
			issuers = append(issuers, strings.Trim(fields[2], `";`))
		}
	}
	if len(issuers) > 0 {
		c.addTip(code, "name", c.domain.Name.Host(), "others", describeHosts(issuers))
	}
}

// findCustomerCAA returns the CAA records that apply to the link host, unless they are the
// platform's. Only the closest RRset applies, even if it has no "issue" (RFC 8659, section 3).
func (c *checker) findCustomerCAA(ctx context.Context) ([]dnsprobe.RR, error) {
	d := c.domain
	for _, r := range c.records {
		if r.Purpose == state.PurposeTracking && r.isCopiedHost {
			return c.closestCAA(ctx, r.Owner) // no alias leads a CA to the platform's records
		}
	}
	pool, ok := c.pool()
	if !ok || len(pool.CAA) > 0 || hasCAAAt(d.Records, d.Name) {
		return nil, nil
	}
	host := pool.TrackingCNAME
	if z := c.st.PlatformConfig().EnclosingZone(host); z != nil && hasCAAAt(z.Records, host) {
		return nil, nil
	}
	start := d.Name
	if d.Mode == zone.ModeDelegated {
		start = start.Parent() // a node may be unable to reach its own public address
	}
	records, err := c.closestCAA(ctx, start)
	if len(records) == 0 || host == "" {
		return records, err
	}
	ctx, release := dnsprobe.WithOptionalQueries(ctx) // all customers share the host's name servers
	defer release()
	if atHost, err := c.lookup(ctx, zone.Question{Name: host, Type: dnsdata.TypeCAA}); err != nil || len(atHost) > 0 {
		return nil, err
	}
	return records, nil
}

// closestCAA returns the closest CAA RRset at or above name, within the registered domain.
func (c *checker) closestCAA(ctx context.Context, name dnsdata.Name) ([]dnsprobe.RR, error) {
	top := cmp.Or(c.domain.RegisteredDomain, c.domain.Name)
	for _, n := range firstSuffixesBelow(name, top.Parent(), maxCAAAncestors) {
		records, err := c.lookup(ctx, zone.Question{Name: n, Type: dnsdata.TypeCAA})
		if err != nil || len(records) > 0 {
			return records, err
		}
	}
	return nil, nil
}

func hasCAAAt(sets []dnsdata.RRset, n dnsdata.Name) bool {
	return slices.ContainsFunc(sets, func(s dnsdata.RRset) bool { return s.Owner == n && s.Type == dnsdata.TypeCAA })
}
