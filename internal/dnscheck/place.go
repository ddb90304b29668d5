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
func (p RecordLocation) provider() string {
	if known := providerOf(p.Servers); known != nil {
		return known.Name
	}
	return strings.Join(p.Servers, ", ")
}

// ZoneOf finds the zone in which the customer of a new domain adds the records, with one question to their name servers; empty: nobody answers.
func FindCustomerZone(ctx context.Context, ask Prober, m state.State, d *state.Domain) zone.Name {
	records := slices.DeleteFunc(d.CustomerRecords(), func(r state.CustomerRecord) bool { return r.Purpose == state.PurposeWildcard })
	c := newChecker(ask, m, d)
	if err := c.trace(ctx, 1, questionFor(records[len(records)-1])); err != nil { // the last is no key, whose name another company may answer
		return ""
	}
	return c.report.Zone
}

// placeOf finds the place of what a question asks for, from the answers to it.
func (c *checker) placeOf(ctx context.Context, q zone.Question) RecordLocation {
	if to := renamed(c.traces[q]); to != "" {
		q = zone.Question{Name: to, Type: zone.TypeTXT}
		if err := c.trace(ctx, 0, q); err != nil {
			return RecordLocation{}
		}
	}
	return c.placeIn(c.traces[q].Zone, q.Name)
}

// placeIn is the place of a name in a zone.
func (c *checker) placeIn(apex, n zone.Name) RecordLocation {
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
func (c *checker) usual(n zone.Name) RecordLocation { return c.placeIn(c.report.Zone, n) }

// servers are the names of that zone's servers.
func (c *checker) servers() []string { return c.usual(c.d.Name).Servers }

// renamed is what a DNAME record above a name makes of it; empty: there is none. Other than a wildcard, it keeps the first label.
func renamed(t dnsprobe.Trace) zone.Name {
	for _, v := range t.Views {
		if v.Synthesized && len(v.Aliases) > 0 && v.Aliases[0].FirstLabel() == t.Question.Name.FirstLabel() {
			return v.Aliases[0]
		}
	}
	return ""
}

// places finds out who answers for the names of records that are missing.
func (c *checker) places(ctx context.Context) {
	for i := range c.report.Records {
		r := &c.report.Records[i]
		if !r.wanting() || r.found.slip != "" {
			continue
		}
		if r.place = c.placeOf(ctx, questionFor(r.CustomerRecord)); r.place.Zone == r.Owner && r.Answer == "" { // no CNAME record fits there
			r.Answer = "NS " + strings.Join(r.place.Servers, ", NS ")
		}
	}
}

// addThere is the advice for a missing record that has no effect in the customer's usual DNS settings; no code: it has.
func (c *checker) addThere(r *Record) i18n.Message {
	usual := c.usual(r.Owner)
	switch {
	case r.place.Zone == "", r.place.Zone == r.Owner, r.place.Zone == usual.Zone && r.place.Host == usual.Host:
		return i18n.Message{}
	case r.Answer != "" && renamed(c.traces[questionFor(r.CustomerRecord)]) == "": // something else is there
		return i18n.Message{}
	}
	return c.about(r, "record-add-there", "zone", r.place.Zone.Host(), "provider", r.place.provider(), "name", r.place.Host,
		"value", entered(r.Value, r.place.Servers))
}
