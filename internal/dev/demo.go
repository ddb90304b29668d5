package dev

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"authd/api"
	"authd/internal/domainconnect"
	"authd/internal/node"
	"authd/zone"
)

// The customer whose records the visitor of authd dev adds at Example DNS, a DNS provider that authd dev plays.
// states.go has more domains of this customer.
const (
	demoTenant = "initech"
	demoZone   = "initech.example"
	demoDomain = "send." + demoZone
	// demoTTL is short, because people change records to see what happens.
	demoTTL = 60
	// demoRecords is how many records of one zone the provider takes, and demoZones how many zones.
	demoRecords = 100
	demoZones   = 100
)

func devName(text string) zone.Name {
	name, err := zone.ParseName(text)
	if err != nil {
		panic(err) // one of the constants above
	}
	return name
}

// demoRecord is a record as the provider's panel shows it: the name is without the customer's domain, "@" is
// the domain itself.
type demoRecord struct {
	Name  string `json:"name"`
	Type  string `json:"type"`
	Value string `json:"value"`
	Zone  string `json:"zone"` // the customer's domain
}

// demoBefore is what a customer's domain has before they hear of us.
func demoBefore(domain string) []demoRecord {
	return []demoRecord{
		{"@", "MX", "10 mail." + domain, domain},
		{"mail", "A", "198.51.100.25", domain},
		{"www", "A", "198.51.100.80", domain},
		{"_dmarc", "TXT", "v=DMARC1; p=none; rua=mailto:dmarc@" + domain, domain},
	}
}

// exampleDNS is the provider: its records, and the name server that answers them. Its panel is in
// panel.go. A zone without records is none: questions for it are refused.
type exampleDNS struct {
	file   string // keeps the records
	tree   *zone.Index
	server *zone.Server

	mu      sync.Mutex // guards what follows
	records []demoRecord
	web     string // where _domainconnect leads; empty: there is no such record
}

// openExampleDNS reads the records and answers them at an address.
func openExampleDNS(file string, at netip.AddrPort) (*exampleDNS, error) {
	e := &exampleDNS{file: file, tree: zone.NewIndex(), records: demoBefore(demoZone)}
	text, err := os.ReadFile(file)
	switch {
	case err == nil:
		err = json.Unmarshal(text, &e.records)
	case errors.Is(err, fs.ErrNotExist):
		err = nil
	}
	if err == nil {
		err = e.answer(e.records)
	}
	if err != nil {
		return nil, fmt.Errorf("reading the demo customer's records: %s: %w; delete the file to start over", file, err)
	}
	e.server, err = zone.Listen(zone.ServerConfig{
		Listen: []netip.AddrPort{at}, Workers: 1, Index: e.tree, Logger: slog.New(slog.DiscardHandler),
	})
	return e, err
}

func (e *exampleDNS) close() error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	return e.server.Close(ctx)
}

// zonesOf are the zones that records are in, in order.
func zonesOf(records []demoRecord) (zones []string) {
	for _, r := range records {
		zones = append(zones, r.Zone)
	}
	slices.Sort(zones)
	return slices.Compact(zones)
}

// recordsIn are the records of one zone.
func recordsIn(in string, records []demoRecord) []demoRecord {
	return slices.DeleteFunc(slices.Clone(records), func(r demoRecord) bool { return r.Zone != in })
}

// answer makes the name server answer records, all or none.
func (e *exampleDNS) answer(records []demoRecord) error {
	if e.web != "" {
		records = append(slices.Clip(records), demoRecord{"_domainconnect", "TXT", e.web, demoZone})
	}
	next := zone.NewIndex()
	edit := next.Edit()
	for i, name := range zonesOf(records) {
		answers, err := renderDemo(uint32(i)+1, name, recordsIn(name, records))
		if err != nil {
			return err
		}
		edit.SetPlatform(uint32(i)+1, answers)
	}
	edit.Commit()
	e.tree.ReplaceWith(next)
	return nil
}

// renderDemo makes the answers of one zone.
func renderDemo(number uint32, name string, records []demoRecord) (*zone.Platform, error) {
	apex, err := zone.ParseName(name)
	if err != nil {
		return nil, err
	}
	plan := zone.PlatformPlan{
		Number: number, Apex: apex, Contact: devName("hostmaster.example-dns.test"), NS: []zone.Name{devName(node.DemoNameServer)},
		Serial: uint32(time.Now().Unix()),
	}
	type place struct {
		owner zone.Name
		kind  zone.Type
	}
	values := map[place][]string{}
	var order []place
	for _, r := range records {
		owner := apex
		if r.Name != "@" {
			if owner, err = zone.ParseOwner(r.Name+"."+name+".", apex); err != nil {
				return nil, err
			}
		}
		kind, err := zone.ParseType(r.Type)
		if err != nil {
			return nil, err
		}
		at := place{owner, kind}
		if values[at] == nil {
			order = append(order, at)
		}
		values[at] = append(values[at], r.Value)
	}
	for _, at := range order {
		set, err := demoSet(at.owner, at.kind, values[at])
		if err != nil {
			return nil, err
		}
		plan.Records = append(plan.Records, set)
	}
	answers, err := zone.RenderPlatform(plan)
	if err != nil {
		return nil, errors.New(strings.TrimPrefix(err.Error(), "rendering "+apex.String()+": "))
	}
	return answers, nil
}

// demoSet makes the records of one name and type. As at most providers, a text is what somebody typed, with its quotation
// marks and mistakes.
func demoSet(owner zone.Name, kind zone.Type, values []string) (zone.RRset, error) {
	if kind != zone.TypeTXT {
		return zone.ParseRRset(owner, kind, demoTTL, values)
	}
	set := zone.RRset{Owner: owner, Type: kind, TTL: demoTTL}
	for _, text := range values {
		set.Data = append(set.Data, zone.TextRRset(owner, demoTTL, text).Data...)
	}
	slices.SortFunc(set.Data, bytes.Compare)
	set.Data = slices.CompactFunc(set.Data, bytes.Equal)
	return set, nil
}

func (e *exampleDNS) list() []demoRecord {
	e.mu.Lock()
	defer e.mu.Unlock()
	return slices.Clone(e.records)
}

// change replaces the records of one zone by what edit makes of them. If they cannot be answered, all stays as it was.
func (e *exampleDNS) change(in string, edit func([]demoRecord) []demoRecord) error {
	if name, err := zone.ParseName(in); err != nil || name.Parent() != devName(node.DemoParentZone) || name.Host() != in {
		return fmt.Errorf("%q is not at Example DNS, which has only domains such as %s", in, demoZone)
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	before := recordsIn(in, e.records)
	if len(before) == 0 { // a domain has some, so it still answers when the customer has deleted theirs
		before = demoBefore(in)
	}
	changed := edit(before)
	if len(changed) > demoRecords {
		return fmt.Errorf("at most %d records fit into a domain at Example DNS", demoRecords)
	}
	for i := range changed {
		changed[i].Zone = in
	}
	next := append(slices.DeleteFunc(slices.Clone(e.records), func(r demoRecord) bool { return r.Zone == in }), changed...)
	if len(zonesOf(next)) > demoZones {
		return fmt.Errorf("at most %d domains fit into Example DNS", demoZones)
	}
	if err := e.answer(next); err != nil {
		return err
	}
	text, err := json.MarshalIndent(next, "", "  ")
	if err == nil {
		err = os.WriteFile(e.file, append(text, '\n'), 0o600)
	}
	if err != nil {
		return fmt.Errorf("keeping the records: %w", err)
	}
	e.records = next
	return nil
}

// add adds a record as most panels do: they add the customer's domain to each name, also to a whole one.
func (e *exampleDNS) add(r demoRecord) error {
	if r.Name = strings.TrimSuffix(strings.ToLower(r.Name), "."); r.Name == "" {
		r.Name = "@"
	}
	if slices.Contains(e.list(), r) {
		return fmt.Errorf("%s %s %s is there already", r.Type, r.Name, r.Value)
	}
	return e.change(r.Zone, func(records []demoRecord) []demoRecord { return append(records, r) })
}

// delete deletes a record.
func (e *exampleDNS) delete(r demoRecord) error {
	if !slices.Contains(e.list(), r) {
		return fmt.Errorf("%s has no record %s %s %s", r.Zone, r.Type, r.Name, r.Value)
	}
	return e.change(r.Zone, func(records []demoRecord) []demoRecord {
		return slices.DeleteFunc(records, func(one demoRecord) bool { return one == r })
	})
}

// addAll adds what the platform asks for in a zone, in place of all that is at its names. If two accounts ask for the same name, the
// customer follows the set-up page of the newer one: with the records of both, neither would work.
func (e *exampleDNS) addAll(ctx context.Context, c *api.Client, in string) (added int, err error) {
	asked := map[string]api.Domain{}
	for d, err := range c.Domains(ctx, api.DomainFilter{}) {
		if err != nil {
			return 0, err
		}
		if d.State == "leaving" || !strings.HasSuffix("."+d.Domain, "."+in) {
			continue
		}
		if other, ok := asked[d.Domain]; !ok || other.CreatedAt.Before(d.CreatedAt) {
			asked[d.Domain] = d
		}
	}
	var wanted []api.Record
	var below []string // the customer uses these names for us alone
	for _, name := range slices.Sorted(maps.Keys(asked)) {
		d := asked[name]
		for _, r := range d.CustomerRecords() {
			if r.Type == "TXT" {
				r.Value = r.UnquotedValue()
			}
			wanted = append(wanted, r)
		}
		if d.Domain != in {
			below = append(below, "."+d.Domain)
		}
	}
	return len(wanted), e.change(in, func(records []demoRecord) []demoRecord {
		return replace(in, slices.DeleteFunc(records, func(r demoRecord) bool {
			return slices.ContainsFunc(below, func(name string) bool { return strings.HasSuffix("."+r.Name+"."+in, name) })
		}), wanted)
	})
}

// replace adds records to those of a zone, in place of those that cannot stand beside them.
func replace(in string, records []demoRecord, added []api.Record) (all []demoRecord) {
	var present []api.Record
	for _, r := range records {
		present = append(present, api.Record{Name: strings.TrimPrefix(r.Name+"."+in, "@."), Type: r.Type, Value: r.Value})
	}
	for _, r := range domainconnect.MergeRecords(present, added) {
		name, ok := strings.CutSuffix(r.Name, "."+in)
		if !ok {
			name = "@"
		}
		all = append(all, demoRecord{Name: name, Type: r.Type, Value: r.Value})
	}
	return all
}
