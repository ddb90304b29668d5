package dnscheck

import (
	"context"
	"slices"
	"strings"

	"authd/cluster/state"
	"authd/internal/dnsprobe"
	"authd/internal/i18n"
	"authd/zone"
)

// Place is where a customer adds a record: a zone, and the name to enter in the DNS settings of that zone.
//
// Usually, all records of a domain belong into the zone of its registered domain. But a name below that may be a zone of its own, at the
// same name servers or at others. And another company may answer for a part of the names: services for DKIM and DMARC want an NS record at
// _domainkey or _dmarc, or a DNAME record. Then records that the customer adds in the settings of the domain have no effect.
type RecordLocation struct {
	Zone zone.Name // empty: nobody knows
	Host string
	// Servers are the names of the zone's servers.
	Servers []string
}

// provider is who has the DNS of a place, for people.
func (p RecordLocation) providerName() string {
	if known := detectProvider(p.Servers); known != nil {
		return known.Name
	}
	return strings.Join(p.Servers, ", ")
}

// ZoneOf finds the zone in which the customer of a new domain adds the records, with one question to their name servers; empty: nobody answers.
func FindCustomerZone(ctx context.Context, prober Prober, st state.State, d *state.Domain) zone.Name {
	records := slices.DeleteFunc(d.CustomerRecords(), func(r state.CustomerRecord) bool { return r.Purpose == state.PurposeWildcard })
	c := newChecker(prober, st, d)
	if err := c.trace(ctx, 1, questionFor(records[len(records)-1])); err != nil { // the last is no key, whose name another company may answer
		return ""
	}
	return c.report.Zone
}

// placeOf finds the place of what a question asks for, from the answers to it.
func (c *checker) locateQuestion(ctx context.Context, q zone.Question) RecordLocation {
	if target := dnameTarget(c.traces[q]); target != "" {
		q = zone.Question{Name: target, Type: zone.TypeTXT}
		if err := c.trace(ctx, 0, q); err != nil {
			return RecordLocation{}
		}
	}
	return c.locationInZone(c.traces[q].Zone, q.Name)
}

// placeIn is the place of a name in a zone.
func (c *checker) locationInZone(apex, n zone.Name) RecordLocation {
	p := RecordLocation{Zone: apex, Host: n.RelativeHost(apex)}
	for _, t := range c.traces {
		if t.Zone != apex {
			continue
		}
		for _, v := range t.Views {
			name, _, _ := strings.Cut(v.Server, "/")
			p.Servers = append(p.Servers, strings.TrimSuffix(name, "."))
		}
	}
	slices.Sort(p.Servers)
	p.Servers = slices.Compact(p.Servers)
	return p
}

// usual is the place of a name in the zone where the customer adds most records.
func (c *checker) defaultLocation(n zone.Name) RecordLocation {
	return c.locationInZone(c.report.Zone, n)
}

// servers are the names of that zone's servers.
func (c *checker) zoneServers() []string { return c.defaultLocation(c.d.Name).Servers }

// renamed is what a DNAME record above a name makes of it; empty: there is none. Other than a wildcard, it keeps the first label.
func dnameTarget(t dnsprobe.Trace) zone.Name {
	for _, v := range t.Views {
		if v.Synthesized && len(v.Aliases) > 0 && v.Aliases[0].FirstLabel() == t.Question.Name.FirstLabel() {
			return v.Aliases[0]
		}
	}
	return ""
}

// places finds out who answers for the names of records that are missing.
func (c *checker) locateMissingRecords(ctx context.Context) {
	for i := range c.report.Records {
		r := &c.report.Records[i]
		if !r.needsFix() || r.verdict.misplacementCode != "" {
			continue
		}
		if r.location = c.locateQuestion(ctx, questionFor(r.CustomerRecord)); r.location.Zone == r.Owner && r.Answer == "" { // no CNAME record fits there
			r.Answer = "NS " + strings.Join(r.location.Servers, ", NS ")
		}
	}
}

// addThere is the advice for a missing record that has no effect in the customer's usual DNS settings; no code: it has.
func (c *checker) adviseOtherZone(r *Record) i18n.Message {
	defaultLoc := c.defaultLocation(r.Owner)
	switch {
	case r.location.Zone == "", r.location.Zone == r.Owner, r.location.Zone == defaultLoc.Zone && r.location.Host == defaultLoc.Host:
		return i18n.Message{}
	case r.Answer != "" && dnameTarget(c.traces[questionFor(r.CustomerRecord)]) == "": // something else is there
		return i18n.Message{}
	}
	return c.recordMessage(r, "record-add-there", "zone", r.location.Zone.Host(), "provider", r.location.providerName(), "name", r.location.Host,
		"value", formatTarget(r.Value, r.location.Servers))
}
