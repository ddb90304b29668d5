package cli

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"authd/api"
	"authd/internal/dnscheck/dnsprobe"
	"authd/zone/dnsdata"
)

// zoneCmd implements "authd zone".
type zoneCmd struct {
	clientFlags

	Add    zoneAddCmd    `cmd:"" help:"Add a platform zone."`
	List   zoneListCmd   `cmd:"" help:"List platform zones."`
	Check  zoneCheckCmd  `cmd:"" help:"Compare a zone's required delegation with the one at the registrar."`
	Set    zoneSetCmd    `cmd:"" help:"Change a platform zone's contact, or whether new domains use it."`
	Delete zoneDeleteCmd `cmd:"" help:"Delete an unused platform zone."`
}

func (zoneCmd) Help() string {
	return `    authd zone list
    authd zone check p-dns.test
    authd record list p-dns.test
`
}

// zoneArgs holds the arguments shared by "authd zone add" and "authd zone set".
type zoneArgs struct {
	Zone string `arg:"" help:"Zone name, such as p-dns.test."`
	api.ZoneSettings
}

type zoneAddCmd struct{ zoneArgs }

func (zoneAddCmd) Help() string {
	return `Customers' DNS records point permanently to names in your first two zones, so choose names that you
will always own. Later zones and reverse zones hold only your own records, unless you specify
--used-for-new-domains.

    authd zone add mail-dns.test --contact hostmaster@mail-dns.test
    authd zone add old.test --no-used-for-new-domains
`
}

func (c *zoneAddCmd) Run(s *session) error { return c.save(s, addNew) }

type zoneSetCmd struct{ zoneArgs }

func (zoneSetCmd) Help() string {
	return `Changes only the specified settings. To add a zone, use "authd zone add".

    authd zone set p-dns.test --contact dns@acme.example
`
}

func (c *zoneSetCmd) Run(s *session) error { return c.save(s, setExisting) }

func (c *zoneArgs) save(s *session, mode writeMode) error {
	z, err := s.api.GetZone(s.Ctx, c.Zone)
	err = mode.write("zone", c.Zone, err, func(condition api.RequestOption) (err error) {
		z, err = s.api.SetZone(s.Ctx, c.Zone, c.ZoneSettings, condition)
		return err
	})
	if err != nil {
		return err
	}
	if z.UsedForNewDomains {
		return s.printLineOrJSON(z,
			"zone %[1]s %[2]s\nNew customers' DNS records will point to this zone permanently. "+
				"To prevent that, run: authd zone set %[1]s --no-used-for-new-domains", c.Zone, mode)
	}
	return s.printLineOrJSON(z, "zone %s %s\nIt is not used for new domains.", c.Zone, mode)
}

type zoneListCmd struct{}

func (zoneListCmd) Help() string { return "    authd zone list\n" }

func (c *zoneListCmd) Run(s *session) error {
	items, err := s.api.ListZones(s.Ctx)
	if err != nil {
		return err
	}
	return printObjects(s, items, "zone", "used_for_new_domains", "contact", "serial")
}

type zoneDeleteCmd struct {
	Zone string `arg:"" help:"Zone name, such as p-dns.test."`
}

func (zoneDeleteCmd) Help() string { return "    authd zone delete old-dns.test\n" }

func (c *zoneDeleteCmd) Run(s *session) error {
	if err := s.confirmAndDelete(func() error { return s.api.DeleteZone(s.Ctx, c.Zone) }); err != nil {
		return err
	}
	return s.printLineOrJSON(nil, "zone %s deleted", c.Zone)
}

type zoneCheckCmd struct {
	Zone string `arg:"" optional:"" help:"Zone name (default: all platform zones)."`
}

func (zoneCheckCmd) Help() string {
	return `Resolvers find a zone through the delegation in its parent zone, which the registrar maintains. This
command shows the required records, the published records, and the changes to make. Stale addresses
make resolvers wait for servers that no longer exist. A DS record that matches none of the zone's
keys makes validating resolvers reject all answers.

The exit status is 1 if a delegation is incorrect, or if its parent zone could not be queried.

    authd zone check
    authd zone check p-dns.test
`
}

func (c *zoneCheckCmd) Run(s *session) error {
	zones := []string{c.Zone}
	if c.Zone == "" {
		all, err := s.api.ListZones(s.Ctx)
		if err != nil {
			return err
		}
		zones = nil
		for _, z := range all {
			zones = append(zones, z.Zone)
		}
	}
	checks := make([]api.ParentDelegationCheck, len(zones))
	for i, z := range zones {
		var err error
		if checks[i], err = s.api.CheckZoneDelegation(s.Ctx, z); err != nil {
			return err
		}
	}
	var reply any = map[string]any{"items": checks}
	if c.Zone != "" {
		reply = checks[0]
	}
	err := s.printTableOrJSON(reply, func(w io.Writer) {
		for i, check := range checks {
			if i > 0 {
				fmt.Fprintln(w)
			}
			printParentZoneCheck(w, check)
		}
	})
	for _, check := range checks {
		warnIfUnreachable(s, check)
	}
	return cmp.Or(err, delegationError(checks))
}

// warnIfUnreachable warns if this machine's resolver cannot reach a correctly delegated zone. That
// may reveal a closed port 53, because the resolver's queries usually pass through the firewall,
// whereas the node's queries to itself do not. It is only a warning, because a resolver can also
// fail where receivers succeed.
//
// With JSON output, it sends no query, because the calling program would have to wait for a warning
// that it ignores.
func warnIfUnreachable(s *session, c api.ParentDelegationCheck) {
	apex, err := dnsdata.ParseName(c.Zone)
	if err != nil || s.outputJSON || c.Status != "match" {
		return
	}
	prober, _ := dnsprobe.New(dnsprobe.Config{}) // the defaults are valid
	if !prober.ResolversCannotReach(s.Ctx, apex) {
		return
	}
	var commands []string
	for _, server := range c.Expected.NS {
		for _, address := range server.Addresses {
			commands = append(commands, "  dig +short @"+address+" "+c.Zone+" SOA\n")
		}
	}
	slices.Sort(commands)
	fmt.Fprintf(s.Stderr, `
warning: port 53 may be closed: this machine's resolver gets no answer from %s.
To find out, run on a machine outside your network:
%sIf that fails, receivers find no keys. Check the address, and open port 53 for UDP and TCP in every
firewall, including your hosting provider's. If it prints a record, ignore this warning: a resolver
remembers failures and old addresses, and may not reach a node behind its own NAT router.
`, c.Zone, strings.Join(slices.Compact(commands), ""))
}

// delegationError returns an error that names each zone whose delegation is wrong or unknown, or
// nil if there is none.
func delegationError(checks []api.ParentDelegationCheck) error {
	var faults []string
	for _, c := range checks {
		switch c.Status {
		case "mismatch":
			faults = append(faults, "the delegation of "+c.Zone+" is incorrect")
		case "unknown":
			faults = append(faults, "the delegation of "+c.Zone+" could not be checked")
		}
	}
	if len(faults) == 0 {
		return nil
	}
	return errors.New(strings.Join(faults, "; "))
}

func printParentZoneCheck(w io.Writer, c api.ParentDelegationCheck) {
	printRecords(w, c.Expected.Records...)
	fmt.Fprintln(w)
	compared := c.Status == "match" || c.Status == "mismatch"
	if compared {
		writeRow(w, "NAME SERVER", "EXPECTED", "IN PARENT ZONE")
		for _, name := range nameServerNames(c) {
			found := distinctParentAnswers(c, func(s api.ParentServerAnswer) string {
				return formatServerAddresses(s.NS, name)
			})
			writeRow(w, name, formatServerAddresses(c.Expected.NS, name), strings.Join(found, ", or "))
		}
		ds := distinctParentAnswers(c, func(s api.ParentServerAnswer) string {
			return cmp.Or(strings.Join(s.DSRecords, " and "), "none")
		})
		serversDisagree := len(ds) > 1
		allHaveDS := len(ds) == 1 && ds[0] != "none"
		if serversDisagree || allHaveDS {
			fmt.Fprintf(w, "DS at the parent: %s\n", strings.Join(ds, ", or "))
		}
	}
	switch c.Status {
	case "match":
		fmt.Fprintf(w, "%s: the delegation in parent zone %s is correct\n", c.Zone, c.ParentZone)
	case "mismatch":
		fmt.Fprintf(w, "%s: the delegation in parent zone %s is incorrect. "+
			"Fix it at the registrar or the parent's DNS provider:\n", c.Zone, c.ParentZone)
	case "unknown":
		fmt.Fprintf(w, "%s: the parent zone could not be queried: %s\n", c.Zone, c.Detail)
	default:
		fmt.Fprintf(w, "%s: delegation not checked: %s\n", c.Zone, c.Detail)
	}
	for _, d := range c.Differences {
		fmt.Fprintf(w, "  %s\n", describeDifference(d))
	}
	if c.Detail != "" && compared {
		fmt.Fprintf(w, "DNSSEC: %s\n", c.Detail)
	}
	for _, n := range c.Notes {
		fmt.Fprintf(w, "note: %s\n", n)
	}
}

// nameServerNames returns the names of the zone's name servers without duplicates: first those that
// authd lists, then any others that the parent lists.
func nameServerNames(c api.ParentDelegationCheck) (names []string) {
	servers := slices.Clone(c.Expected.NS)
	for _, s := range c.ParentServers {
		servers = append(servers, s.NS...)
	}
	for _, ns := range servers {
		if !slices.Contains(names, ns.Name) {
			names = append(names, ns.Name)
		}
	}
	return names
}

// distinctParentAnswers applies format to each parent name server that answered, and returns the
// distinct results.
func distinctParentAnswers(c api.ParentDelegationCheck, format func(api.ParentServerAnswer) string) (answers []string) {
	for _, s := range c.ParentServers {
		if answer := format(s); s.Error == "" && !slices.Contains(answers, answer) {
			answers = append(answers, answer)
		}
	}
	return answers
}

// formatServerAddresses returns the sorted addresses that list has for the named name server, or a
// placeholder if it has none.
func formatServerAddresses(list []api.NameServerWithGlue, name string) string {
	i := slices.IndexFunc(list, func(ns api.NameServerWithGlue) bool { return ns.Name == name })
	switch {
	case i < 0:
		return "not listed"
	case len(list[i].Addresses) == 0:
		return "no address"
	}
	return strings.Join(slices.Sorted(slices.Values(list[i].Addresses)), " ")
}

// describeDifference says which record of a delegation is wrong, and how to correct it.
func describeDifference(d api.DelegationMismatch) string {
	return fmt.Sprintf("%s: %s: %s", strings.TrimSuffix(d.Name, "."), d.Message, d.Remedy)
}
