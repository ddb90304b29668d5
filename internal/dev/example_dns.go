package dev

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/miekg/dns"

	"authd/api"
	"authd/internal/node"
	"authd/internal/web/domainconnect"
	"authd/zone"
	"authd/zone/dnsdata"
)

// These constants describe the demo customer, whose records the user of authd dev adds at Example
// DNS, a simulated DNS provider. [exampleDomains] lists more domains of the same tenant.
const (
	demoTenant = "initech"
	demoZone   = "initech.example"
	demoDomain = "send." + demoZone
	// silentZone is the domain whose name server refuses all queries.
	silentZone = "silent.example"
	// demoTTL is the TTL at Example DNS, in seconds. It is short so that edits take effect quickly.
	demoTTL = 60
	// These limit the size of Example DNS.
	maxDemoRecordsPerZone = 100
	maxDemoZones          = 100
)

func mustParseName(text string) dnsdata.Name {
	name, err := dnsdata.ParseName(text)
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

// A fakeDNSProvider is a simulated DNS provider. It hosts every domain directly below
// [node.DemoParentZone] except silentZone, and a [dnsControlPanel] edits their records.
type fakeDNSProvider struct {
	recordsFile string // JSON file that stores the records
	udp         net.PacketConn
	tcp         net.Listener
	// panelAddr is the value of the _domainconnect record, through which authd discovers the
	// provider's Domain Connect endpoint.
	panelAddr string

	mu      sync.Mutex   // guards records
	records []demoRecord // of the zones that were edited
}

// openFakeDNSProvider loads the records from file, if it exists, and starts a name server for them
// at addr.
func openFakeDNSProvider(file, addr, panelAddr string) (*fakeDNSProvider, error) {
	records, err := loadDemoRecords(file)
	if err != nil {
		return nil, fmt.Errorf("load Example DNS records from %s: %w; delete the file to start over", file, err)
	}
	e := &fakeDNSProvider{recordsFile: file, panelAddr: panelAddr, records: records}
	if e.udp, err = net.ListenPacket("udp", addr); err != nil {
		return nil, err
	}
	if e.tcp, err = net.Listen("tcp", addr); err != nil {
		return nil, errors.Join(err, e.udp.Close())
	}
	// The servers return when their sockets are closed.
	go dns.ActivateAndServe(nil, e.udp, e)
	go dns.ActivateAndServe(e.tcp, nil, e)
	return e, nil
}

func loadDemoRecords(file string) (records []demoRecord, err error) {
	text, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return initialDemoRecords(demoZone), nil
	}
	if err != nil {
		return nil, err
	}
	if err := json.Unmarshal(text, &records); err != nil {
		return nil, err
	}
	for _, name := range sortedZoneNames(records) {
		if _, err := renderDemoZone(name, recordsInZone(name, records)); err != nil {
			return nil, err
		}
	}
	return records, nil
}

func (p *fakeDNSProvider) close() error { return errors.Join(p.udp.Close(), p.tcp.Close()) }

// ServeDNS answers a query from the current records of its zone.
func (p *fakeDNSProvider) ServeDNS(w dns.ResponseWriter, query *dns.Msg) {
	message, err := query.Pack()
	if err != nil || len(query.Question) != 1 {
		return
	}
	labels := dns.SplitDomainName(strings.ToLower(query.Question[0].Name))
	name := strings.Join(labels[max(0, len(labels)-2):], ".")
	records := recordsInZone(name, p.listRecords())
	if name == demoZone {
		records = append(records, demoRecord{"_domainconnect", "TXT", p.panelAddr, name})
	}

	index := zone.NewIndex() // answers REFUSED while it is empty
	if answers, err := renderDemoZone(name, records); err == nil {
		edit := index.Edit()
		edit.SetPlatform(1, answers)
		edit.Commit()
	}
	isTCP := w.LocalAddr().Network() == "tcp"
	reply := zone.NewResponder(index, "").Reply(make([]byte, 0, zone.MaxTCPSize), message, isTCP)
	_, _ = w.Write(reply) // the client retries
}

// sortedZoneNames returns the distinct zones of records, sorted by name.
func sortedZoneNames(records []demoRecord) (zones []string) {
	for _, r := range records {
		zones = append(zones, r.Zone)
	}
	slices.Sort(zones)
	return slices.Compact(zones)
}

// recordsInZone returns a copy of the records that belong to the named zone, or its initial records
// if there are none.
func recordsInZone(zoneName string, records []demoRecord) []demoRecord {
	records = slices.DeleteFunc(slices.Clone(records), func(r demoRecord) bool { return r.Zone != zoneName })
	if len(records) == 0 {
		return initialDemoRecords(zoneName)
	}
	return records
}

// renderDemoZone compiles the records of one zone into answers for the name server.
func renderDemoZone(name string, records []demoRecord) (*zone.Platform, error) {
	apex, err := dnsdata.ParseName(name)
	isExample := err == nil && apex.Host() == name && apex.Parent() == mustParseName(node.DemoParentZone)
	if !isExample || name == silentZone {
		return nil, fmt.Errorf("%q is not hosted at Example DNS, which accepts only domains such as %s", name, demoZone)
	}
	plan := zone.PlatformPlan{
		Number:  1,
		Apex:    apex,
		Contact: mustParseName("hostmaster.example-dns.test"),
		NS:      []dnsdata.Name{mustParseName(node.DemoNameServer)},
		Serial:  uint32(time.Now().Unix()),
	}
	values := map[zone.Question][]string{}
	var order []zone.Question
	for _, r := range records {
		owner := apex
		if r.Name != "@" {
			if owner, err = dnsdata.ParseOwner(r.Name+"."+name+".", apex); err != nil {
				return nil, err
			}
		}
		rrType, err := dnsdata.ParseType(r.Type)
		if err != nil {
			return nil, err
		}
		key := zone.Question{Name: owner, Type: rrType}
		if values[key] == nil {
			order = append(order, key)
		}
		values[key] = append(values[key], r.Value)
	}
	for _, key := range order {
		set, err := buildDemoRRset(key.Name, key.Type, values[key])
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
func buildDemoRRset(owner dnsdata.Name, rrType dnsdata.Type, values []string) (dnsdata.RRset, error) {
	if rrType != dnsdata.TypeTXT {
		return dnsdata.ParseRRset(owner, rrType, demoTTL, values)
	}
	set := dnsdata.RRset{Owner: owner, Type: rrType, TTL: demoTTL}
	for _, text := range values {
		set.Data = append(set.Data, dnsdata.EncodeTXT(text))
	}
	set.Data = dnsdata.SortRDATA(set.Data)
	return set, nil
}

func (p *fakeDNSProvider) listRecords() []demoRecord {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Clone(p.records)
}

// editZone replaces the records of one zone with the result of edit, then serves and saves them. If
// the new records are invalid or cannot be saved, it changes nothing.
func (p *fakeDNSProvider) editZone(zoneName string, edit func([]demoRecord) []demoRecord) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	changed := edit(recordsInZone(zoneName, p.records))
	if len(changed) > maxDemoRecordsPerZone {
		return fmt.Errorf("too many records: Example DNS allows at most %d per domain", maxDemoRecordsPerZone)
	}
	for i := range changed {
		changed[i].Zone = zoneName
	}
	next := append(slices.DeleteFunc(slices.Clone(p.records), func(r demoRecord) bool { return r.Zone == zoneName }),
		changed...)
	if len(sortedZoneNames(next)) > maxDemoZones {
		return fmt.Errorf("too many domains: Example DNS allows at most %d", maxDemoZones)
	}
	if _, err := renderDemoZone(zoneName, changed); err != nil {
		return err
	}
	text, err := json.MarshalIndent(next, "", "  ")
	if err == nil {
		err = os.WriteFile(p.recordsFile, append(text, '\n'), 0o600)
	}
	if err != nil {
		return fmt.Errorf("save Example DNS records: %w", err)
	}
	p.records = next
	return nil
}

// addRecord adds a record. Like most control panels, it treats every name as relative to the zone,
// even a fully qualified one.
func (p *fakeDNSProvider) addRecord(r demoRecord) error {
	r.Name = cmp.Or(strings.TrimSuffix(strings.ToLower(r.Name), "."), "@")
	if slices.Contains(recordsInZone(r.Zone, p.listRecords()), r) {
		return fmt.Errorf("%s %s %s already exists", r.Type, r.Name, r.Value)
	}
	return p.editZone(r.Zone, func(records []demoRecord) []demoRecord { return append(records, r) })
}

// deleteRecord deletes r, and returns an error if it does not exist.
func (p *fakeDNSProvider) deleteRecord(r demoRecord) error {
	if !slices.Contains(recordsInZone(r.Zone, p.listRecords()), r) {
		return fmt.Errorf("%s has no record %s %s %s", r.Zone, r.Type, r.Name, r.Value)
	}
	return p.editZone(r.Zone, func(records []demoRecord) []demoRecord {
		return slices.DeleteFunc(records, func(other demoRecord) bool { return other == r })
	})
}

// addRequiredRecords adds all records that the platform requires in a zone, replaces any that
// conflict, and returns the number added. If two tenants have a domain of the same name, it adds
// only the records of the newer domain, because neither would verify with the records of both.
func (p *fakeDNSProvider) addRequiredRecords(
	ctx context.Context, c *api.Client, zoneName string,
) (added int, err error) {
	domains := map[string]api.Domain{}
	for d, err := range c.ListDomains(ctx, api.DomainFilter{AllTenants: true}) {
		if err != nil {
			return 0, err
		}
		if d.State == api.DomainDeleting || !strings.HasSuffix("."+d.Name, "."+zoneName) {
			continue
		}
		if other, ok := domains[d.Name]; !ok || other.CreatedAt.Before(d.CreatedAt) {
			domains[d.Name] = d
		}
	}
	var required []api.Record
	var delegatedSuffixes []string // subdomains that are used only for the platform
	for _, name := range slices.Sorted(maps.Keys(domains)) {
		d := domains[name]
		required = append(required, d.Records...)
		if d.Name != zoneName {
			delegatedSuffixes = append(delegatedSuffixes, "."+d.Name)
		}
	}
	return len(required), p.editZone(zoneName, func(records []demoRecord) []demoRecord {
		return mergeDemoRecords(zoneName, slices.DeleteFunc(records, func(r demoRecord) bool {
			return slices.ContainsFunc(delegatedSuffixes,
				func(name string) bool { return strings.HasSuffix("."+r.Name+"."+zoneName, name) })
		}), required)
	})
}

// mergeDemoRecords returns the records of a zone with added merged in. An NS record replaces
// everything at and below its name, and a CNAME record everything at its name. It modifies records.
func mergeDemoRecords(zoneName string, records []demoRecord, added []api.Record) []demoRecord {
	records = slices.DeleteFunc(records, func(r demoRecord) bool {
		name := strings.TrimPrefix(r.Name+"."+zoneName, "@.")
		return slices.ContainsFunc(added, func(a api.Record) bool {
			isBelowDelegation := a.Type == "NS" && strings.HasSuffix(name, "."+a.Name)
			return name == a.Name || isBelowDelegation
		})
	})
	for _, r := range added {
		name, ok := strings.CutSuffix(r.Name, "."+zoneName)
		if !ok {
			name = "@"
		}
		records = append(records, demoRecord{Name: name, Type: r.Type, Value: r.Value})
	}
	return records
}

// Example DNS supports Domain Connect and knows this cluster's template, so the setup page shows a
// button that adds all records with one click.

// domainConnectProvider returns the handler for the DNS provider's side of Domain Connect.
func (p *dnsControlPanel) domainConnectProvider() *domainconnect.FakeProvider {
	return &domainconnect.FakeProvider{
		Name: "Example DNS",
		URL:  "http://" + p.panelAddr,
		Zone: demoZone,
		AddRecords: func(added []api.Record) error {
			defer p.verifyZone(context.Background(), demoZone)
			return p.editZone(demoZone,
				func(records []demoRecord) []demoRecord { return mergeDemoRecords(demoZone, records, added) })
		},
		LookupTemplate: func(ctx context.Context, path string) (api.DomainConnectTemplate, bool) {
			id, err := p.demoDomainID(ctx)
			if err != nil {
				return api.DomainConnectTemplate{}, false
			}
			d, err := p.client.GetDomainDetails(ctx, id)
			if err != nil || d.DomainConnectTemplate == nil {
				return api.DomainConnectTemplate{}, false
			}
			return *d.DomainConnectTemplate, domainconnect.TemplatePath(*d.DomainConnectTemplate) == path
		},
	}
}
