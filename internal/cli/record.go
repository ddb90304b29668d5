package cli

import (
	"cmp"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"

	"authd/api"
	"authd/api/english"
	"authd/internal/cli/importfile"
	"authd/internal/cmdenv"
	"authd/zone/dnsdata"
)

// recordCmd implements "authd record".
type recordCmd struct {
	clientFlags

	List   recordListCmd   `cmd:"" help:"List the records that authd serves for a platform zone or domain."`
	Set    recordSetCmd    `cmd:"" help:"Create or replace a record set."`
	Add    recordAddCmd    `cmd:"" help:"Add values to a record set."`
	Delete recordDeleteCmd `cmd:"" help:"Delete a record set or some of its values."`
	Import recordImportCmd `cmd:"" help:"Import records from a zone file atomically."`
}

func (recordCmd) Help() string {
	return `You can add records to platform zones and to delegated domains. The record name determines the zone
or domain. A record set consists of all records with the same name and type.

    authd record set mx1.p-dns.test A 192.0.2.25
    authd record set send.customer.example CAA '0 issue "ca.example"'
    authd record list send.customer.example

If several tenants have added a domain, use the domain's ID in place of its name, as in www.ID.
`
}

// A recordLocation identifies the platform zone or domain that contains a DNS name.
type recordLocation struct {
	zone         string // the name of a platform zone, or the ID of a domain
	apex         string // the name of the zone or domain
	relativeName string // "@" for the apex
}

// owner returns the record's name as an absolute name, for use in an API request. A relative name
// would be ambiguous: if it ends in the zone's name, the API takes it for a full name, and so would
// change another record.
func (l recordLocation) owner() string { return absoluteName(l.relativeName, l.apex) }

// checkNew returns an error if the record's name ends in the zone's name twice, as in
// www.shop.example.shop.example. That is usually a mistake, so such a record may be deleted, but
// not added.
func (l recordLocation) checkNew() error {
	return importfile.CheckRepeatedApex(l.owner(), fqdn(l.apex))
}

// absoluteName returns name, which may be "@" or relative to apex, with a final dot.
func absoluteName(name, apex string) string {
	if strings.HasSuffix(name, ".") && !strings.HasSuffix(name, `\.`) {
		return name
	}
	return strings.TrimPrefix(name+"."+fqdn(apex), "@.")
}

// relativeName returns the part of name before suffix, or "@" if there is none.
func relativeName(name, suffix string) string {
	return cmp.Or(strings.TrimSuffix(strings.TrimSuffix(name, suffix), "."), "@")
}

// locateRecord returns the platform zone or domain that contains name. No name is in both. It tries
// the platform zones first, because that works even on a node without a quorum, whereas such a node
// answers a request for an unknown domain with an error other than "not found".
func (s *session) locateRecord(name string) (recordLocation, error) {
	if loc, ok, err := s.locateInPlatformZone(name); ok || err != nil {
		return loc, err
	}
	return s.locateInDomain(name)
}

// locateInPlatformZone returns the platform zone that contains name, and whether there is one.
func (s *session) locateInPlatformZone(name string) (_ recordLocation, ok bool, _ error) {
	zones, err := s.api.ListZones(s.Ctx)
	if err != nil {
		return recordLocation{}, false, err
	}
	name = strings.TrimSuffix(name, ".")
	for suffix, more := name, true; more; _, suffix, more = strings.Cut(suffix, ".") {
		if slices.ContainsFunc(zones, func(z api.Zone) bool { return strings.EqualFold(z.Zone, suffix) }) {
			return recordLocation{suffix, suffix, relativeName(name, suffix)}, true, nil
		}
	}
	return recordLocation{}, false, nil
}

// locateInDomain returns the domain that contains the record name. That is normally the domain
// whose name or ID is the longest suffix of name.
//
// But any tenant can add a pending domain inside another tenant's delegated domain. So a verified,
// delegated domain wins over a domain below it that is not, unless name has the ID of the lower
// domain.
func (s *session) locateInDomain(name string) (recordLocation, error) {
	name = strings.TrimSuffix(name, ".")
	var fallback *recordLocation
	for suffix, more := name, true; more; _, suffix, more = strings.Cut(suffix, ".") {
		d, err := s.api.GetDomain(s.Ctx, suffix)
		if api.HasStatus(err, http.StatusNotFound) || api.HasStatus(err, http.StatusUnprocessableEntity) {
			continue
		}
		if err != nil {
			return recordLocation{}, err
		}
		if !isNameOrID(suffix, &d) {
			continue
		}
		loc := recordLocation{d.ID, d.Name, relativeName(name, suffix)}
		isVerifiedZone := d.Mode == api.ModeDelegated && d.State == api.DomainVerified
		if isVerifiedZone || d.ID == suffix {
			return loc, nil
		}
		fallback = cmp.Or(fallback, &loc)
	}
	if fallback != nil {
		return *fallback, nil
	}
	return recordLocation{}, fmt.Errorf(
		"%s is not in any platform zone or domain. To see them, run \"authd zone list\" or \"authd domain list\"",
		importfile.Truncate(name))
}

// isNameOrID reports whether text is d's own name or ID. Callers need that check because the API
// also finds a domain by the name that its customer entered, as with shop.example for
// send.shop.example.
func isNameOrID(text string, d *api.Domain) bool {
	n, _ := dnsdata.ParseHostInput(text)
	return d.ID == text || d.Name == n.Host()
}

type recordListCmd struct {
	Name string `arg:"" help:"Platform zone, domain name or domain ID."`
}

func (recordListCmd) Help() string {
	return `Prints a zone file. A comment marks each record that authd manages, and that you cannot edit here.
For a domain in CNAME mode, it shows the targets of the customer's records.

    authd record list p-dns.test
    authd record list send.customer.example
`
}

// A servedRRset is an RRset as DNS serves it. It can mix values that authd manages with values that
// an operator has added, such as an extra TXT record beside the SPF record.
type servedRRset struct {
	api.RRset
	ManagedValues []string `json:"managed_values"` // those of Values that authd manages
}

// A zoneListing is the output of "authd record list". All its names are absolute.
type zoneListing struct {
	Items     []servedRRset `json:"items"`
	NotServed []api.RRset   `json:"not_served,omitempty"` // extra records, as those of a pending domain
}

// locate returns the platform zone or domain whose records to list. Unlike [session.locateRecord],
// it accepts any domain that the API finds by c.Name, even a pending one, before it looks for a
// domain that contains that name.
func (c *recordListCmd) locate(s *session) (recordLocation, error) {
	if loc, ok, err := s.locateInPlatformZone(c.Name); ok || err != nil {
		return loc, err
	}
	switch d, err := s.api.GetDomain(s.Ctx, c.Name); {
	case err == nil:
		return recordLocation{d.ID, d.Name, "@"}, nil
	case api.HasCode(err, api.CodeNoLeader):
		return recordLocation{}, err
	}
	return s.locateInDomain(c.Name)
}

func (c *recordListCmd) Run(s *session) error {
	loc, err := c.locate(s)
	if err != nil {
		return err
	}
	if loc.relativeName != "@" {
		return fmt.Errorf("%s is a name within %s, not a platform zone or domain. Run: authd record list %s",
			importfile.Truncate(c.Name), loc.apex, loc.apex)
	}
	served, err := s.api.ListServedRecords(s.Ctx, loc.zone)
	if err != nil {
		return err
	}
	extra, err := s.api.ListRecords(s.Ctx, loc.zone)
	if err != nil {
		return err
	}
	list := newZoneListing(served.Items, extra.Items, loc.apex)
	s.Stdout = cmdenv.Unwrapped(s.Stdout) // a wrapped comment would make the zone file invalid
	return s.printTableOrJSON(list, func(w io.Writer) {
		for _, set := range list.Items {
			for i, v := range set.Values {
				if slices.Contains(set.ManagedValues, v) {
					set.Values[i] += " ; managed by authd"
				}
			}
			printRecords(w, set.RRset)
		}
		isZoneServed := slices.ContainsFunc(served.Items, func(set api.RRset) bool { return set.Type == "SOA" })
		switch {
		case loc.zone == loc.apex:
			fmt.Fprintln(w, "; Each domain has further records in this zone. To see them, run: authd record list DOMAIN")
		case !isZoneServed:
			fmt.Fprintf(w, "; authd serves no zone %s. For its mode and state, run: authd domain show %s\n",
				loc.apex, loc.zone)
		}
		for _, set := range list.NotServed {
			set.Name = "; not served: " + set.Name
			printRecords(w, set)
		}
	})
}

// newZoneListing builds the output of "authd record list" from the records that DNS serves, and the
// extra records that operators have added, whose names are relative to apex. It marks the served
// values that authd manages, and lists the extra values that are not served.
func newZoneListing(served, extra []api.RRset, apex string) zoneListing {
	type key struct{ name, rrType string }
	unseen := map[key][]string{} // the extra values, until they are found in served
	for i := range extra {
		set := &extra[i]
		set.Name = strings.ToLower(absoluteName(set.Name, apex))
		unseen[key{set.Name, set.Type}] = set.Values
	}
	list := zoneListing{Items: []servedRRset{}}
	for _, set := range served {
		k := key{set.Name, set.Type}
		list.Items = append(list.Items, servedRRset{set, without(set.Values, unseen[k])})
		unseen[k] = without(unseen[k], set.Values)
	}
	for _, set := range extra {
		if set.Values = unseen[key{set.Name, set.Type}]; len(set.Values) > 0 {
			list.NotServed = append(list.NotServed, set)
		}
	}
	return list
}

// without returns a copy of values that lacks those in others.
func without(values, others []string) []string {
	return slices.DeleteFunc(slices.Clone(values), func(v string) bool { return slices.Contains(others, v) })
}

// printRecords prints record sets in zone file format.
func printRecords(w io.Writer, sets ...api.RRset) {
	for _, set := range sets {
		for _, v := range set.Values {
			fmt.Fprintf(w, "%s\t%d\tIN\t%s\t%s\n", set.Name, set.TTL, set.Type, v)
		}
	}
}

type recordSetCmd struct {
	Name            string   `arg:"" help:"Fully qualified record name, such as mx1.p-dns.test."`
	Type            string   `arg:"" help:"Record type, such as TXT or CAA."`
	Values          []string `arg:"" help:"Values in zone file format. Domain names must end with a dot."`
	TTL             uint32   `name:"ttl" placeholder:"SECONDS" help:"TTL in seconds, from 60 to 86400."`
	ReplaceAllTypes bool     `help:"Also remove the other types at this name, as a CNAME requires."`
}

func (recordSetCmd) Help() string {
	return `The new values replace the existing ones. Names that authd manages are rejected. The default TTL is
3600 seconds in a platform zone and 300 seconds in a domain. TXT records at a domain's apex default
to 3600 seconds, to match its SPF record. An MX record there replaces the pool's.

    authd record set mx1.p-dns.test A 192.0.2.25
    authd record set www.p-dns.test CNAME cdn.example. --replace-all-types
    authd record set send.customer.example TXT "site-verification=123"
    authd record set default._bimi.send.customer.example TXT "v=BIMI1; l=https://customer.example/logo.svg"
`
}

const defaultZoneRecordTTL = 3600 // in seconds; for new records in a platform zone

func (c *recordSetCmd) Run(s *session) error {
	loc, err := s.locateRecord(c.Name)
	if err == nil {
		err = loc.checkNew()
	}
	if err != nil {
		return err
	}
	change := api.RecordChange{Name: loc.owner(), Type: c.Type, TTL: c.TTL, Values: c.Values}
	if change.TTL == 0 && loc.zone == loc.apex {
		change.TTL = defaultZoneRecordTTL
	}
	change.ReplaceAllTypes = c.ReplaceAllTypes
	rrset, err := s.api.UpdateRecord(s.Ctx, loc.zone, change)
	if err != nil {
		return err
	}
	return s.printLineOrJSON(rrset, "%s %s set", c.Name, strings.ToUpper(c.Type))
}

type recordAddCmd struct {
	Name   string   `arg:"" help:"Fully qualified record name."`
	Type   string   `arg:"" help:"Record type, such as TXT or CAA."`
	Values []string `arg:"" help:"Values to add, in zone file format. Domain names must end with a dot."`
	TTL    uint32   `name:"ttl" placeholder:"SECONDS" help:"TTL of the whole set (default: unchanged, or 300)."`
}

func (recordAddCmd) Help() string {
	return `Use this command for ACME challenges, where several clients may each add and later remove their own
value at the same name. Adding an existing value has no effect. A challenge needs no confirmation, unless
it hides a wildcard.

    authd record add _acme-challenge.send.customer.example TXT kQd0vnv4sHDqVbHGTKPZ9uCk
    authd record delete _acme-challenge.send.customer.example TXT kQd0vnv4sHDqVbHGTKPZ9uCk
`
}

func (c *recordAddCmd) Run(s *session) error {
	return s.changeRecord(c.Name, c.Type, api.RecordChange{Add: c.Values, TTL: c.TTL})
}

type recordDeleteCmd struct {
	Name   string   `arg:"" help:"Fully qualified record name."`
	Type   string   `arg:"" help:"Record type, such as TXT or CAA."`
	Values []string `arg:"" optional:"" help:"Values to remove (default: all)."`
}

func (recordDeleteCmd) Help() string {
	return `    authd record delete mx1.p-dns.test A
    authd record delete send.customer.example TXT "site-verification=123"
`
}

func (c *recordDeleteCmd) Run(s *session) error {
	if len(c.Values) > 0 {
		return s.changeRecord(c.Name, c.Type, api.RecordChange{Remove: c.Values})
	}
	loc, err := s.locateRecord(c.Name)
	if err != nil {
		return err
	}
	// The API accepts the deletion of a missing RRset, which would hide a typo.
	if _, err := s.api.GetRecord(s.Ctx, loc.zone, loc.owner(), c.Type); err != nil {
		return err
	}
	deletion := api.RecordChange{Name: loc.owner(), Type: c.Type, Values: []string{}}
	if _, err := s.api.UpdateRecord(s.Ctx, loc.zone, deletion); err != nil {
		return err
	}
	return s.printLineOrJSON(nil, "%s %s deleted", c.Name, strings.ToUpper(c.Type))
}

// changeRecord adds values to and removes values from the RRset with the given name and type.
func (s *session) changeRecord(name, recordType string, change api.RecordChange) error {
	loc, err := s.locateRecord(name)
	if err == nil && len(change.Add) > 0 {
		err = loc.checkNew()
	}
	if err != nil {
		return err
	}
	change.Name, change.Type = loc.owner(), recordType
	var before api.RRset
	if len(change.Remove) > 0 {
		before, err = s.api.GetRecord(s.Ctx, loc.zone, loc.owner(), recordType)
		if err != nil && !api.HasCode(err, api.CodeNotFound) {
			return err
		}
	}
	rrset, err := s.api.UpdateRecord(s.Ctx, loc.zone, change)
	if err != nil {
		return err
	}
	// A missing value may be a typo. It is no error, because an ACME client may clean up twice.
	if n := len(change.Remove) - len(without(before.Values, rrset.Values)); n > 0 {
		fmt.Fprintf(s.Stderr, "warning: %s did not exist. To see the records, run: authd record list %s\n",
			english.Count(n, "value"), loc.apex)
	}
	return s.printLineOrJSON(rrset, "%s %s now has %s", name, strings.ToUpper(recordType),
		english.Count(len(rrset.Values), "value"))
}
