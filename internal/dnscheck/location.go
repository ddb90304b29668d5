package dnscheck

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"authd/cluster/state"
	"authd/internal/dnsprobe"
	"authd/internal/i18n"
	"authd/zone"
)

// A RecordLocation is where a customer must add a record: a zone, and the name to enter in that
// zone's control panel.
//
// Usually all records of a domain belong in the zone of its registrable domain. However, a
// subdomain may be a separate zone, on the same name servers or on others, and DKIM and DMARC
// services often take over _domainkey or _dmarc with an NS or DNAME record. Records added to the
// main zone then have no effect.
type RecordLocation struct {
	Zone               zone.Name // empty if unknown
	NameInControlPanel string
	// Servers lists the names of the zone's name servers.
	Servers []string
}

// providerName returns the name of the zone's DNS provider, or the names of its servers if the
// provider is not recognized.
func (p RecordLocation) providerName() string {
	if known := detectProvider(p.Servers); known != nil {
		return known.Name
	}
	return strings.Join(p.Servers, ", ")
}

// FindCustomerZone returns the zone in which the customer of a new domain must add the records,
// using one query to the customer's name servers. It returns "" if no server answers.
func FindCustomerZone(ctx context.Context, prober Prober, st state.State, d *state.Domain) zone.Name {
	records := d.CustomerRecords()
	c := newChecker(prober, st, d)
	if err := c.trace(ctx, 1, questionFor(records[len(records)-1])); err != nil { // the last record is not a key, whose name may be delegated
		return ""
	}
	return c.report.Zone
}

// locateQuestion returns the location for the name in q, which must already have been traced. It
// follows a DNAME record.
func (c *checker) locateQuestion(ctx context.Context, q zone.Question) RecordLocation {
	if target := dnameTarget(c.traces[q]); target != "" {
		q = zone.Question{Name: target, Type: zone.TypeTXT}
		if err := c.trace(ctx, 0, q); err != nil {
			return RecordLocation{}
		}
	}
	return c.locationInZone(c.editableZone(c.traces[q].Zone), q.Name)
}

// editableZone returns apex, or the customer's registered domain if apex is above it. A registry
// answers for domains that nobody has registered, but customers cannot edit its zone.
func (c *checker) editableZone(apex zone.Name) zone.Name {
	if c.domain.RegisteredDomain.In(apex) {
		return c.domain.RegisteredDomain
	}
	return apex
}

// locationInZone returns the location of n in the zone at apex.
func (c *checker) locationInZone(apex, n zone.Name) RecordLocation {
	p := RecordLocation{Zone: apex, NameInControlPanel: n.RelativeHost(apex)}
	for _, t := range c.traces {
		if c.editableZone(t.Zone) != apex {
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

// defaultLocation returns the location of n in the zone where the customer adds most records.
func (c *checker) defaultLocation(n zone.Name) RecordLocation {
	return c.locationInZone(c.report.Zone, n)
}

// zoneServers returns the names of the servers of the zone where the customer adds most records.
func (c *checker) zoneServers() []string { return c.defaultLocation(c.domain.Name).Servers }

// dnameTarget returns the name to which a DNAME record rewrites the traced name, or "" if there is
// none. Unlike a wildcard, a DNAME record preserves the first label.
func dnameTarget(t dnsprobe.Trace) zone.Name {
	for _, v := range t.Views {
		if v.FromWildcardOrDNAME && len(v.Aliases) > 0 && v.Aliases[0].FirstLabel() == t.Question.Name.FirstLabel() {
			return v.Aliases[0]
		}
	}
	return ""
}

// locateMissingRecords sets the location of each record that must be added or changed.
func (c *checker) locateMissingRecords(ctx context.Context) {
	for i := range c.report.Records {
		r := &c.report.Records[i]
		if !r.needsFix() || r.verdict.misplacementAdviceCode != "" {
			continue
		}
		r.whereToAdd = c.locateQuestion(ctx, questionFor(r.CustomerRecord))
		if r.whereToAdd.Zone == r.Owner && r.Answer == "" { // a CNAME record cannot be added at a zone apex
			r.Answer = "NS " + strings.Join(r.whereToAdd.Servers, ", NS ")
		}
	}
}

// adviseOtherZone returns the advice for a missing record that must be added somewhere other than
// its default location. Otherwise it returns a zero message.
func (c *checker) adviseOtherZone(r *Record) i18n.Message {
	defaultLoc := c.defaultLocation(r.Owner)
	switch {
	case r.whereToAdd.Zone == "", r.whereToAdd.Zone == r.Owner, r.whereToAdd.Zone == defaultLoc.Zone && r.whereToAdd.NameInControlPanel == defaultLoc.NameInControlPanel:
		return i18n.Message{}
	case r.Answer != "" && dnameTarget(c.traces[questionFor(r.CustomerRecord)]) == "": // another record occupies the name
		return i18n.Message{}
	}
	return c.messageAboutRecord(r, "record-at-wrong-provider", "zone", r.whereToAdd.Zone.Host(), "provider", r.whereToAdd.providerName(), "name", r.whereToAdd.NameInControlPanel,
		"value", formatTargetForProvider(r.Value, r.whereToAdd.Servers))
}

// noteOtherZone adds a note that names the provider of loc, unless that is the zone in which the
// customer adds most records.
func (c *checker) noteOtherZone(loc RecordLocation) {
	const code = "dns-at-other-provider"
	isNoted := func(m i18n.Message) bool { return m.Code == code && m.Values["zone"] == loc.Zone.Host() }
	if loc.Zone != "" && loc.Zone != c.report.Zone && !slices.ContainsFunc(c.report.Notes, isNoted) {
		c.addNote(code, "zone", loc.Zone.Host(), "provider", loc.providerName())
	}
}

// NoteInternalView is the code of the only note in a report that has InternalView set.
const NoteInternalView = "resolver-internal-view"

// detectInternalView tests whether q went unanswered because this node's resolvers name private
// servers for the customer's zone, although its parent delegates it to servers that answer. If so,
// it updates the report and returns an error that wraps [ErrNoResponse].
func (c *checker) detectInternalView(ctx context.Context, q zone.Question) error {
	t := c.traces[q]
	if !t.HasNoPublicServer() || t.Zone == "" || t.Zone == zone.Root {
		return nil
	}
	traces, err := c.prober.Trace(ctx, dnsprobe.TraceRequest{
		Questions: []zone.Question{{Name: t.Zone, Type: zone.TypeSOA}}, ZoneHint: t.Zone.Parent(),
		UnqueriedZones: c.platformZones, Requester: c.requester(), ServersPerZone: 1,
	})
	// A zone that does not exist in public must not be revealed.
	if err != nil || len(traces[0].Views) == 0 || traces[0].Views[0].Outcome != dnsprobe.OutcomeRecords {
		return nil
	}
	reason := "this node's resolvers have an internal view of " + t.Zone.Host() + ": the operator must set dns_checks.resolvers to resolvers that see the public DNS"
	c.report.InternalView = true
	c.report.Failures = []string{reason}
	c.addNote(NoteInternalView)
	return fmt.Errorf("%w: %s", ErrNoResponse, reason)
}
