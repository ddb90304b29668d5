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

// These constants describe the demo customer, whose records the user of authd dev adds at Example
// DNS, a simulated DNS provider. [exampleDomains] lists more domains of the same tenant.
const (
	demoTenant = "initech"
	demoZone   = "initech.example"
	demoDomain = "send." + demoZone
	// demoTTL is the TTL at Example DNS, in seconds. It is short so that edits take effect quickly.
	demoTTL = 60
	// These limit the size of Example DNS.
	maxDemoRecordsPerZone = 100
	maxDemoZones          = 100
)

func mustParseName(text string) zone.Name {
	name, err := zone.ParseName(text)
	if err != nil {
		panic(err) // callers pass only constants
	}
	return name
}

// A demoRecord is a DNS record as the control panel of Example DNS shows it. Name is relative to
// Zone, and is "@" for the apex.
type demoRecord struct {
	Name  string `json:"name"`
	Type  string `json:"type"`
	Value string `json:"value"`
	Zone  string `json:"zone"` // the customer's domain
}

// initialDemoRecords returns the records that a simulated customer's zone has before the customer
// sets up mail.
func initialDemoRecords(domain string) []demoRecord {
	return []demoRecord{
		{"@", "MX", "10 mail." + domain, domain},
		{"mail", "A", "198.51.100.25", domain},
		{"www", "A", "198.51.100.80", domain},
		{"_dmarc", "TXT", "v=DMARC1; p=none; rua=mailto:dmarc@" + domain, domain},
	}
}

// A fakeDNSProvider is a simulated DNS provider. It stores customers' records and runs a name
// server for them, and a [dnsControlPanel] edits them. It answers REFUSED for a zone that has no
// records.
type fakeDNSProvider struct {
	recordsFile string // JSON file that stores the records
	index       *zone.Index
	server      *zone.Server

	mu                sync.Mutex // guards the fields below
	records           []demoRecord
	domainConnectAddr string // value of the _domainconnect record, or "" for none
}

// openFakeDNSProvider loads the records from file, if it exists, and starts a name server for them
// at addr.
func openFakeDNSProvider(file string, addr netip.AddrPort) (*fakeDNSProvider, error) {
	e := &fakeDNSProvider{recordsFile: file, index: zone.NewIndex(), records: initialDemoRecords(demoZone)}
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
		return nil, fmt.Errorf("load Example DNS records from %s: %w; delete the file to start over", file, err)
	}
	e.server, err = zone.Listen(zone.ServerConfig{
		Listen: []netip.AddrPort{addr}, Workers: 1, Index: e.index, Logger: slog.New(slog.DiscardHandler),
	})
	return e, err
}

func (e *fakeDNSProvider) close() error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	return e.server.Close(ctx)
}

// sortedZoneNames returns the distinct zones of records, sorted by name.
func sortedZoneNames(records []demoRecord) (zones []string) {
	for _, r := range records {
		zones = append(zones, r.Zone)
	}
	slices.Sort(zones)
	return slices.Compact(zones)
}

// recordsInZone returns a copy of the records that belong to the named zone.
func recordsInZone(zoneName string, records []demoRecord) []demoRecord {
	return slices.DeleteFunc(slices.Clone(records), func(r demoRecord) bool { return r.Zone != zoneName })
}

// publishRecords atomically replaces the data that the name server serves. On error, the old data
// remains.
func (e *fakeDNSProvider) publishRecords(records []demoRecord) error {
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

// renderDemoZone compiles the records of one zone into answers for the name server.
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

// buildDemoRRset builds an RRset from values entered in the control panel. Like most providers, it
// stores TXT values literally, including any quotation marks.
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

func (e *fakeDNSProvider) listRecords() []demoRecord {
	e.mu.Lock()
	defer e.mu.Unlock()
	return slices.Clone(e.records)
}

// editZone replaces the records of one zone with the result of edit, then serves and saves them. If
// the new records are invalid or cannot be saved, it changes nothing.
func (e *fakeDNSProvider) editZone(zoneName string, edit func([]demoRecord) []demoRecord) error {
	if name, err := zone.ParseName(zoneName); err != nil || name.Parent() != mustParseName(node.DemoParentZone) || name.Host() != zoneName {
		return fmt.Errorf("%q is not hosted at Example DNS, which accepts only domains such as %s", zoneName, demoZone)
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	current := recordsInZone(zoneName, e.records)
	if len(current) == 0 {
		// Give a new zone some unrelated records, so that it still exists after the customer
		// deletes the mail records.
		current = initialDemoRecords(zoneName)
	}
	changed := edit(current)
	if len(changed) > maxDemoRecordsPerZone {
		return fmt.Errorf("too many records: Example DNS allows at most %d per domain", maxDemoRecordsPerZone)
	}
	for i := range changed {
		changed[i].Zone = zoneName
	}
	next := append(slices.DeleteFunc(slices.Clone(e.records), func(r demoRecord) bool { return r.Zone == zoneName }), changed...)
	if len(sortedZoneNames(next)) > maxDemoZones {
		return fmt.Errorf("too many domains: Example DNS allows at most %d", maxDemoZones)
	}
	if err := e.publishRecords(next); err != nil {
		return err
	}
	text, err := json.MarshalIndent(next, "", "  ")
	if err == nil {
		err = os.WriteFile(e.recordsFile, append(text, '\n'), 0o600)
	}
	if err != nil {
		return errors.Join(fmt.Errorf("save Example DNS records: %w", err), e.publishRecords(e.records))
	}
	e.records = next
	return nil
}

// addRecord adds a record. Like most control panels, it treats every name as relative to the zone,
// even a fully qualified one.
func (e *fakeDNSProvider) addRecord(r demoRecord) error {
	r.Name = strings.TrimSuffix(strings.ToLower(r.Name), ".")
	if r.Name == "" {
		r.Name = "@"
	}
	if slices.Contains(e.listRecords(), r) {
		return fmt.Errorf("%s %s %s already exists", r.Type, r.Name, r.Value)
	}
	return e.editZone(r.Zone, func(records []demoRecord) []demoRecord { return append(records, r) })
}

// deleteRecord deletes r, and returns an error if it does not exist.
func (e *fakeDNSProvider) deleteRecord(r demoRecord) error {
	if !slices.Contains(e.listRecords(), r) {
		return fmt.Errorf("%s has no record %s %s %s", r.Zone, r.Type, r.Name, r.Value)
	}
	return e.editZone(r.Zone, func(records []demoRecord) []demoRecord {
		return slices.DeleteFunc(records, func(other demoRecord) bool { return other == r })
	})
}

// addRequiredRecords adds all records that the platform requires in a zone, replaces any that
// conflict, and returns the number added. If two tenants claim the same domain, it uses the newer
// claim, because neither would verify with the records of both.
func (e *fakeDNSProvider) addRequiredRecords(ctx context.Context, c *api.Client, zoneName string) (added int, err error) {
	domains := map[string]api.Domain{}
	for d, err := range c.ListDomains(ctx, api.DomainFilter{}) {
		if err != nil {
			return 0, err
		}
		if d.State == api.DomainDeleting || !strings.HasSuffix("."+d.Domain, "."+zoneName) {
			continue
		}
		if other, ok := domains[d.Domain]; !ok || other.CreatedAt.Before(d.CreatedAt) {
			domains[d.Domain] = d
		}
	}
	var required []api.Record
	var delegatedSuffixes []string // subdomains that are used only for the platform
	for _, name := range slices.Sorted(maps.Keys(domains)) {
		d := domains[name]
		for _, r := range d.CustomerRecords() {
			if r.Type == "TXT" {
				r.Value = r.TXTKey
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

// mergeDemoRecords returns the records of a zone with added merged in. It drops existing records
// that conflict with the new ones.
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
