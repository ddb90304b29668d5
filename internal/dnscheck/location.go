package dnscheck

import (
	"context"
	"slices"
	"strings"

	"authd/internal/dnscheck/dnsprobe"
	"authd/internal/dnscheck/dnsprovider"
	"authd/state/health"
	"authd/zone"
	"authd/zone/dnsdata"
)

// A recordLocation is where a customer must add a record: a zone, and the name to enter in that
// zone's control panel.
//
// Usually all records of a domain belong in the zone of its registrable domain. However, a
// subdomain may be a separate zone, on the same name servers or on others, and DKIM and DMARC
// services often take over _domainkey or _dmarc with an NS or DNAME record. Records added to the
// main zone then have no effect.
type recordLocation struct {
	Zone               dnsdata.Name // empty if unknown
	NameInControlPanel string
	// Servers lists the names of the zone's name servers.
	Servers []string
}

// providerName returns the name of the zone's DNS provider, or the names of its servers if the
// provider is not recognized.
func (l recordLocation) providerName() string {
	if known := dnsprovider.Detect(l.Servers); known != nil {
		return known.Name
	}
	return strings.Join(l.Servers, ", ")
}

// locateQuestion returns the location for the name in q, which must already have been traced. It
// follows a DNAME record.
func (c *checker) locateQuestion(ctx context.Context, q zone.Question) recordLocation {
	if target := dnameTarget(c.traces[q]); target != "" {
		q = zone.Question{Name: target, Type: dnsdata.TypeTXT}
		if err := c.trace(ctx, 0, q); err != nil {
			return recordLocation{}
		}
	}
	apex := c.editableZone(c.traces[q].Zone)
	if apex != c.domain.RegisteredDomain && apex.In(c.domain.RegisteredDomain) {
		c.queryAdvice(ctx, false, []zone.Question{{Name: apex, Type: dnsdata.TypeNS}})
	}
	return c.locationInZone(apex, q.Name)
}

// editableZone returns apex, or the customer's registered domain if apex is above it. A registry
// answers for domains that nobody has registered, but customers cannot edit its zone.
func (c *checker) editableZone(apex dnsdata.Name) dnsdata.Name {
	if c.domain.RegisteredDomain.In(apex) {
		return c.domain.RegisteredDomain
	}
	return apex
}

// mayEdit reports whether the customer can be asked to edit the records at n, which is so at and below
// the closest zone that contains the domain. The registered domain may be above that zone, and belong
// to a university, or to a registry that the public suffix list lacks.
func (c *checker) mayEdit(n dnsdata.Name) bool { return c.zone == "" || n.In(c.zone) }

// locationInZone returns the location of n in the zone at apex.
func (c *checker) locationInZone(apex, n dnsdata.Name) recordLocation {
	p := recordLocation{Zone: apex, NameInControlPanel: n.RelativeHost(apex)}
	if v, _ := c.firstServerAnswer(apex, dnsdata.TypeNS); len(v.Records) > 0 && apex != c.domain.RegisteredDomain {
		// The parent's servers may have answered for this zone, under other names.
		for _, r := range v.Records {
			p.Servers = append(p.Servers, r.TargetName.Host())
		}
		return p
	}
	for _, t := range c.traces {
		if c.editableZone(t.Zone) != apex {
			continue
		}
		for _, v := range t.Views {
			p.Servers = append(p.Servers, serverHost(v.Server))
		}
	}
	slices.Sort(p.Servers)
	p.Servers = slices.Compact(p.Servers)
	return p
}

// defaultLocation returns the location of n in the zone where the customer adds most records.
func (c *checker) defaultLocation(n dnsdata.Name) recordLocation {
	return c.locationInZone(c.zone, n)
}

// zoneServers returns the names of the servers of the zone where the customer adds most records.
func (c *checker) zoneServers() []string { return c.defaultLocation(c.domain.Name).Servers }

// dnameTarget returns the name to which a DNAME record rewrites the traced name, or "" if there is
// none. Unlike a wildcard, a DNAME record preserves the first label.
func dnameTarget(t dnsprobe.Trace) dnsdata.Name {
	for _, v := range t.Views {
		if v.FromWildcardOrDNAME && len(v.Aliases) > 0 && v.Aliases[0].FirstLabel() == t.Question.Name.FirstLabel() {
			return v.Aliases[0]
		}
	}
	return ""
}

// locateMissingRecords sets the location of each record that must be added or changed.
func (c *checker) locateMissingRecords(ctx context.Context) {
	for i := range c.records {
		r := &c.records[i]
		if !r.needsFix() || r.misplacementAdviceCode != "" {
			continue
		}
		r.whereToAdd = c.locateQuestion(ctx, r.question())
		if r.whereToAdd.Zone == r.Owner && r.answer == "" { // a CNAME record cannot be added at a zone apex
			for _, server := range r.whereToAdd.Servers {
				r.observed = append(r.observed, dnsprobe.RR{Type: dnsdata.TypeNS, Value: server})
			}
			r.answer = "NS " + strings.Join(r.whereToAdd.Servers, ", NS ")
		}
	}
}

// adviseOtherZone returns the advice for a missing record that must be added somewhere other than
// its default location. Otherwise it returns a zero message.
func (c *checker) adviseOtherZone(r *record) health.Advice {
	defaultLoc := c.defaultLocation(r.Owner)
	switch {
	case r.whereToAdd.Zone == "", r.whereToAdd.Zone == r.Owner,
		r.whereToAdd.Zone == defaultLoc.Zone && r.whereToAdd.NameInControlPanel == defaultLoc.NameInControlPanel:
		return health.Advice{}
	case r.answer != "" && dnameTarget(c.traces[r.question()]) == "":
		// Another record occupies the name.
		return health.Advice{}
	}
	return c.messageAboutRecord(r, "record-at-wrong-provider", "zone", r.whereToAdd.Zone.Host(),
		"provider", r.whereToAdd.providerName(), "name", r.whereToAdd.NameInControlPanel,
		"value", formatTargetForProvider(r.Value, r.whereToAdd.Servers))
}

// noteOtherZone adds a tip that names the provider of loc, unless that is the zone in which the
// customer adds most records.
func (c *checker) noteOtherZone(loc recordLocation) {
	const code = "dns-at-other-provider"
	isNoted := func(m health.Advice) bool { return m.Code == code && m.Args.Values()["zone"] == loc.Zone.Host() }
	if loc.Zone != "" && loc.Zone != c.zone && !slices.ContainsFunc(c.tips, isNoted) {
		c.addTip(code, "zone", loc.Zone.Host(), "provider", loc.providerName())
	}
}
