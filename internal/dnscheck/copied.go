package dnscheck

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"authd/cluster/state"
	"authd/internal/dnsprobe"
	"authd/keys"
	"authd/zone"
)

// Copied is what a customer's DNS has in place of the records that the customer of a domain adds. After a loss of all data,
// it is all that is left of the domain's ID.
type PublishedIDs struct {
	// Names are those with an ID of any domain, in the order of the records.
	Names []zone.Name
	// Others is what else is there, for people: a pasted key, or a name without an ID.
	OtherRecords []string
	// Silent are name servers that did not answer. If there are any, names may be missing.
	Failures []string
}

// FindCopied asks for all records of a domain, each at one name server of the customer's.
func FindPublishedIDs(ctx context.Context, prober Prober, st state.State, d *state.Domain) (result PublishedIDs, err error) {
	c := newChecker(prober, st, d)
	var questions []zone.Question
	for _, r := range d.CustomerRecords() {
		if q := questionFor(r); !slices.Contains(questions, q) {
			questions = append(questions, q)
		}
	}
	if err := c.traceNew(ctx, dnsprobe.TraceRequest{Questions: questions, ServersPerZone: 1, ZoneHint: d.RegisteredDomain}); err != nil {
		return result, err
	}
	for _, q := range questions {
		t := c.traces[q]
		if len(t.Views) == 0 {
			result.Failures = append(result.Failures, append(t.Failures, "nobody could be asked for "+q.Name.Host())[0])
			continue
		}
		view := t.Views[0]
		names := slices.Clone(view.Aliases)
		for _, r := range view.Records {
			if q.Type == zone.TypeNS {
				names = append(names, r.Name)
			}
		}
		names = slices.DeleteFunc(names, func(n zone.Name) bool { _, ok := state.FindIDInName(n); return !ok })
		if text := describeView(view); len(names) == 0 && text != "" {
			result.OtherRecords = append(result.OtherRecords, text)
		}
		result.Names = append(result.Names, names...)
	}
	return result, nil
}

// Has says whether a customer's DNS has a record at another host below the domain too, as with a wildcard. The answer comes from one name server.
func HasRecordAt(ctx context.Context, prober Prober, st state.State, d *state.Domain, r state.CustomerRecord, host string) (bool, error) {
	if prober == nil {
		return false, ErrNoResponse
	}
	c := newChecker(prober, st, d)
	r.Owner = parseNameOrEmpty(host + "." + d.Name.Host())
	if err := c.trace(ctx, 1, questionFor(r)); err != nil {
		return false, err
	}
	if found := c.classifyRecord(r); found.Observed.Status != state.StatusUnknown {
		return found.Observed.Status == state.StatusFound, nil
	}
	return false, fmt.Errorf("%w: %s", ErrNoResponse, strings.Join(c.report.Failures, "; "))
}

// KeyRecord is what receivers find at a selector that is not authd's; empty: no DKIM key. The answer comes from one name server.
func LookupKeyRecord(ctx context.Context, prober Prober, st state.State, d *state.Domain, selector string) (string, error) {
	name := parseNameOrEmpty(selector + "._domainkey." + d.Name.Host())
	if name == "" {
		return "", nil
	}
	if d.Mode == zone.ModeDelegated && !slices.ContainsFunc(d.Records, func(s zone.RRset) bool { return s.Owner == name && s.Type == zone.TypeCNAME }) { // authd answers for it
		text, _ := d.Answers.LookupTXT(name)
		return text, nil
	}
	c, q := newChecker(prober, st, d), zone.Question{Name: name, Type: zone.TypeTXT}
	if err := c.trace(ctx, 1, q); err != nil {
		return "", err
	}
	views := c.traces[q].Views
	if len(views) == 0 {
		return "", fmt.Errorf("%w: %s", ErrNoResponse, strings.Join(c.report.Failures, "; "))
	}
	records := views[0].Records
	if views[0].Outcome == dnsprobe.OutcomeOwnZone { // A trace stops at an alias into a platform zone.
		records = c.servedTXTRecords(views[0].FinalName(name))
	}
	for _, r := range records {
		if text := strings.Join(r.Strings, ""); strings.Contains(text, "p=") { // an empty one revokes the key
			return text, nil
		}
	}
	return "", nil
}

// servedTexts returns the TXT records that authd serves at name, which is in a platform zone: an
// operator's records, or the key in a domain's slot. It leaves out a standby key, which cannot have
// signed a message.
func (c *checker) servedTXTRecords(name zone.Name) []dnsprobe.RR {
	if texts := c.operatorTXTRecords(name); len(texts) > 0 {
		return texts
	}
	d, ok := c.st.DomainOfTarget(name)
	if !ok {
		return nil
	}
	text, ok := d.Answers.LookupTXT(name)
	isStandby := func(k keys.Key) bool { return k.Payload == text && k.Stage == keys.Standby && !k.PublicOnly }
	if !ok || slices.ContainsFunc(d.Ring().Keys, isStandby) {
		return nil
	}
	return []dnsprobe.RR{{Type: zone.TypeTXT, Strings: []string{text}}}
}
