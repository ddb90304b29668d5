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
	maxDemoRecordsPerZone = 100
	maxDemoZones          = 100
)

func mustParseName(text string) zone.Name {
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
func initialDemoRecords(domain string) []demoRecord {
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
	index  *zone.Index
	server *zone.Server

	mu                sync.Mutex // guards what follows
	records           []demoRecord
	domainConnectAddr string // where _domainconnect leads; empty: there is no such record
}

// openExampleDNS reads the records and answers them at an address.
func openExampleDNS(file string, addr netip.AddrPort) (*exampleDNS, error) {
	e := &exampleDNS{file: file, index: zone.NewIndex(), records: initialDemoRecords(demoZone)}
	text, err := os.ReadFile(file)
	switch {
	case err == nil:
		err = json.Unmarshal(text, &e.records)
	case errors.Is(err, fs.ErrNotExist):
		err = nil
	}
	if err == nil {
		err = e.publishRecords(e.records)
	}
	if err != nil {
		return nil, fmt.Errorf("reading the demo customer's records: %s: %w; delete the file to start over", file, err)
	}
	e.server, err = zone.Listen(zone.ServerConfig{
		Listen: []netip.AddrPort{addr}, Workers: 1, Index: e.index, Logger: slog.New(slog.DiscardHandler),
	})
	return e, err
}

func (e *exampleDNS) close() error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	return e.server.Close(ctx)
}

// zonesOf are the zones that records are in, in order.
func sortedZoneNames(records []demoRecord) (zones []string) {
	for _, r := range records {
		zones = append(zones, r.Zone)
	}
	slices.Sort(zones)
	return slices.Compact(zones)
}

// recordsIn are the records of one zone.
func recordsInZone(zoneName string, records []demoRecord) []demoRecord {
	return slices.DeleteFunc(slices.Clone(records), func(r demoRecord) bool { return r.Zone != zoneName })
}

// answer makes the name server answer records, all or none.
func (e *exampleDNS) publishRecords(records []demoRecord) error {
	if e.domainConnectAddr != "" {
		records = append(slices.Clip(records), demoRecord{"_domainconnect", "TXT", e.domainConnectAddr, demoZone})
	}
	next := zone.NewIndex()
	edit := next.Edit()
	for i, name := range sortedZoneNames(records) {
		answers, err := renderDemoZone(uint32(i)+1, name, recordsInZone(name, records))
		if err != nil {
			return err
		}
		edit.SetPlatform(uint32(i)+1, answers)
	}
	edit.Commit()
	e.index.ReplaceWith(next)
	return nil
}

// renderDemo makes the answers of one zone.
func renderDemoZone(number uint32, name string, records []demoRecord) (*zone.Platform, error) {
	apex, err := zone.ParseName(name)
	if err != nil {
		return nil, err
	}
	plan := zone.PlatformPlan{
		Number: number, Apex: apex, Contact: mustParseName("hostmaster.example-dns.test"), NS: []zone.Name{mustParseName(node.DemoNameServer)},
		Serial: uint32(time.Now().Unix()),
	}
	type rrsetKey struct {
		owner  zone.Name
		rrType zone.Type
	}
	values := map[rrsetKey][]string{}
	var order []rrsetKey
	for _, r := range records {
		owner := apex
		if r.Name != "@" {
			if owner, err = zone.ParseOwner(r.Name+"."+name+".", apex); err != nil {
				return nil, err
			}
		}
		rrType, err := zone.ParseType(r.Type)
		if err != nil {
			return nil, err
		}
		key := rrsetKey{owner, rrType}
		if values[key] == nil {
			order = append(order, key)
		}
		values[key] = append(values[key], r.Value)
	}
	for _, key := range order {
		set, err := buildDemoRRset(key.owner, key.rrType, values[key])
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
func buildDemoRRset(owner zone.Name, rrType zone.Type, values []string) (zone.RRset, error) {
	if rrType != zone.TypeTXT {
		return zone.ParseRRset(owner, rrType, demoTTL, values)
	}
	set := zone.RRset{Owner: owner, Type: rrType, TTL: demoTTL}
	for _, text := range values {
		set.Data = append(set.Data, zone.TextRRset(owner, demoTTL, text).Data...)
	}
	slices.SortFunc(set.Data, bytes.Compare)
	set.Data = slices.CompactFunc(set.Data, bytes.Equal)
	return set, nil
}

func (e *exampleDNS) listRecords() []demoRecord {
	e.mu.Lock()
	defer e.mu.Unlock()
	return slices.Clone(e.records)
}

// change replaces the records of one zone by what edit makes of them. If they cannot be answered, all stays as it was.
func (e *exampleDNS) editZone(zoneName string, edit func([]demoRecord) []demoRecord) error {
	if name, err := zone.ParseName(zoneName); err != nil || name.Parent() != mustParseName(node.DemoParentZone) || name.Host() != zoneName {
		return fmt.Errorf("%q is not at Example DNS, which has only domains such as %s", zoneName, demoZone)
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	current := recordsInZone(zoneName, e.records)
	if len(current) == 0 { // a domain has some, so it still answers when the customer has deleted theirs
		current = initialDemoRecords(zoneName)
	}
	changed := edit(current)
	if len(changed) > maxDemoRecordsPerZone {
		return fmt.Errorf("at most %d records fit into a domain at Example DNS", maxDemoRecordsPerZone)
	}
	for i := range changed {
		changed[i].Zone = zoneName
	}
	next := append(slices.DeleteFunc(slices.Clone(e.records), func(r demoRecord) bool { return r.Zone == zoneName }), changed...)
	if len(sortedZoneNames(next)) > maxDemoZones {
		return fmt.Errorf("at most %d domains fit into Example DNS", maxDemoZones)
	}
	if err := e.publishRecords(next); err != nil {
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
func (e *exampleDNS) addRecord(r demoRecord) error {
	if r.Name = strings.TrimSuffix(strings.ToLower(r.Name), "."); r.Name == "" {
		r.Name = "@"
	}
	if slices.Contains(e.listRecords(), r) {
		return fmt.Errorf("%s %s %s is there already", r.Type, r.Name, r.Value)
	}
	return e.editZone(r.Zone, func(records []demoRecord) []demoRecord { return append(records, r) })
}

// delete deletes a record.
func (e *exampleDNS) deleteRecord(r demoRecord) error {
	if !slices.Contains(e.listRecords(), r) {
		return fmt.Errorf("%s has no record %s %s %s", r.Zone, r.Type, r.Name, r.Value)
	}
	return e.editZone(r.Zone, func(records []demoRecord) []demoRecord {
		return slices.DeleteFunc(records, func(other demoRecord) bool { return other == r })
	})
}

// addAll adds what the platform asks for in a zone, in place of all that is at its names. If two accounts ask for the same name, the
// customer follows the set-up page of the newer one: with the records of both, neither would work.
func (e *exampleDNS) addRequiredRecords(ctx context.Context, c *api.Client, zoneName string) (added int, err error) {
	domains := map[string]api.Domain{}
	for d, err := range c.Domains(ctx, api.DomainFilter{}) {
		if err != nil {
			return 0, err
		}
		if d.State == "leaving" || !strings.HasSuffix("."+d.Domain, "."+zoneName) {
			continue
		}
		if other, ok := domains[d.Domain]; !ok || other.CreatedAt.Before(d.CreatedAt) {
			domains[d.Domain] = d
		}
	}
	var required []api.Record
	var delegatedSuffixes []string // the customer uses these names for us alone
	for _, name := range slices.Sorted(maps.Keys(domains)) {
		d := domains[name]
		for _, r := range d.CustomerRecords() {
			if r.Type == "TXT" {
				r.Value = r.UnquotedValue()
			}
			required = append(required, r)
		}
		if d.Domain != zoneName {
			delegatedSuffixes = append(delegatedSuffixes, "."+d.Domain)
		}
	}
	return len(required), e.editZone(zoneName, func(records []demoRecord) []demoRecord {
		return mergeDemoRecords(zoneName, slices.DeleteFunc(records, func(r demoRecord) bool {
			return slices.ContainsFunc(delegatedSuffixes, func(name string) bool { return strings.HasSuffix("."+r.Name+"."+zoneName, name) })
		}), required)
	})
}

// replace adds records to those of a zone, in place of those that cannot stand beside them.
func mergeDemoRecords(zoneName string, records []demoRecord, added []api.Record) (merged []demoRecord) {
	var present []api.Record
	for _, r := range records {
		present = append(present, api.Record{Name: strings.TrimPrefix(r.Name+"."+zoneName, "@."), Type: r.Type, Value: r.Value})
	}
	for _, r := range domainconnect.MergeRecords(present, added) {
		name, ok := strings.CutSuffix(r.Name, "."+zoneName)
		if !ok {
			name = "@"
		}
		merged = append(merged, demoRecord{Name: name, Type: r.Type, Value: r.Value})
	}
	return merged
}
