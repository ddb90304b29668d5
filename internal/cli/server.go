package cli

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"authd/api"
	"authd/internal/cmdenv"
)

// nameServerCmd implements "authd server".
type nameServerCmd struct {
	clientFlags

	Set    nameServerSetCmd     `cmd:"" help:"Add a name server, or change its addresses."`
	List   nameServerListCmd    `cmd:"" help:"List name servers, and what each secondary lacks."`
	Show   nameServerShowCmd    `cmd:"" help:"Show a name server, what to enter at the registrar, or a secondary's configuration."`
	Off    secondaryMarkDownCmd `cmd:"" help:"State that a secondary is off, so that new keys don't wait for it."`
	On     secondaryMarkUpCmd   `cmd:"" help:"Put a secondary back."`
	Remove nameServerRemoveCmd  `cmd:"" help:"Remove a name server."`
}

func (nameServerCmd) Help() string {
	return `These are the name servers in the NS records of your zones. ns1, ns2 and so on are public names of the nodes. All others are
secondaries: name servers that run other software, and copy the zones.

    authd server set ns1 192.0.2.53 2001:db8::53
    authd server set backup1 203.0.113.53 --for knot
`
}

var ownNameServerPattern = regexp.MustCompile(`^ns[1-9][0-9]?$`)

// isOwnNameServer reports whether name is one of ns1 to ns99, the name servers that authd's own
// nodes serve. All other names denote secondaries.
func isOwnNameServer(name string) bool { return ownNameServerPattern.MatchString(name) }

// requireSecondaryName returns a usage error unless name denotes a secondary.
func requireSecondaryName(name string) error {
	if isOwnNameServer(name) {
		return cmdenv.Usagef("%s is a name of the nodes, but this command is for secondaries. For a node: authd node off", name)
	}
	return nil
}

type nameServerSetCmd struct {
	Name      string   `arg:"" help:"ns1 to ns99 for the nodes. Any other name is a secondary, such as backup1: in the platform zone p-dns.test, it is backup1.p-dns.test."`
	Addresses []string `arg:"" help:"Its public addresses, IPv4 and IPv6."`
	Force     bool     `help:"For ns1 to ns99: take addresses at which authd does not answer yet."`
	For       string   `placeholder:"SOFTWARE" enum:"all,knot,bind,nsd,powerdns" default:"all" help:"Print the secondary's configuration only for: ${enum}."`
	Delegated bool     `help:"The secondary copies the delegated domains' zones too. That can't be changed while it is in the NS records."`
	Signs     *bool    `negatable:"" help:"The secondary signs the platform zones (DNSSEC), and the others copy these from it."`
	Notify    []string `placeholder:"ADDRESS" sep:"none" help:"Where the secondary is notified of changes, if not at its public addresses. Several with commas. Empty: at its public addresses again."`
}

func (nameServerSetCmd) Help() string {
	return `ns1 is a name of the nodes, and not a node. You can give it other addresses, and no customer notices. Enter the new
addresses at the registrar too. The old ones must answer until the registrar has changed them, and for two more days.
authd first checks that it answers at a new address, so that a typo does not reach the registrar. If the node
cannot reach its own public address, or the server starts later, use --force.

    authd server set ns1 192.0.2.53 2001:db8::53

A secondary is a name server that runs other software, at another place. It has copies of the platform zones. So
customers' CNAMEs still resolve even if authd fails on all nodes. docs/secondaries.md says more. This command makes a
key for the secondary, and prints its configuration. If you change its addresses, resolvers are sent to the new ones when
it answers all platform zones there.

    authd server set backup1 203.0.113.53 2001:db8:1::53 --for knot

With --delegated, it also copies the zones of customers who delegated a subdomain. These then still resolve while all
nodes are down. New zones get there automatically. This works with knot, bind and powerdns.

    authd server set backup2 198.51.100.53 --delegated --for knot

With --notify, it is notified of changes at another address. Many DNS companies have a server for that.

    authd server set company1 198.51.100.53 --notify 203.0.113.99
    authd server set company1 198.51.100.53 --notify ""

With --signs, it signs the platform zones (DNSSEC). docs/dnssec.md says in which order to begin and to end.
`
}

func (c *nameServerSetCmd) Run(s *session) error {
	if !isOwnNameServer(c.Name) {
		if c.Force {
			return cmdenv.Usagef("--force is for ns1 to ns99: a secondary serves when it answers all platform zones")
		}
		return c.setSecondary(s)
	}
	if c.Delegated || c.Signs != nil || c.Notify != nil || c.For != "all" {
		return cmdenv.Usagef("%s is a name of the nodes: --for, --delegated, --signs and --notify are for secondaries, which have other names", c.Name)
	}
	return c.setOwnNameServer(s)
}

// setOwnNameServer sets the addresses of a name server that authd's own nodes serve.
func (c *nameServerSetCmd) setOwnNameServer(s *session) error {
	before, err := s.api.NameServer(s.Ctx, c.Name)
	if err != nil && !api.HasCode(err, api.CodeNotFound) {
		return err
	}
	var options []api.Option
	if c.Force {
		options = append(options, api.SkipAddressCheck())
	}
	after, err := s.api.SetNameServer(s.Ctx, c.Name, api.NameServerSpec{Addresses: c.Addresses}, options...)
	if err != nil {
		return err
	}
	reminder := ""
	changed := !sameAddresses(before.Addresses, after.Addresses)
	if cluster, err := s.api.Cluster(s.Ctx); err == nil && changed && cluster.Settings.HiddenNodes != nil && *cluster.Settings.HiddenNodes {
		reminder = "\nThe nodes are hidden, so the registrar needs nothing. Secondaries copy from there: authd server show NAME --for all prints their new configuration"
	} else if changed && len(after.Names) > 0 {
		reminder = "\nYour registrar or DNS provider has these addresses too: change them there. authd zone show says what to enter"
	}
	return s.printLineOrJSON(after, "%s is at %s%s", c.Name, strings.Join(c.Addresses, ", "), reminder)
}

func sameAddresses(a, b []string) bool {
	return slices.Equal(slices.Sorted(slices.Values(a)), slices.Sorted(slices.Values(b)))
}

// secondarySpec builds the API request from the flags. Settings whose flags were omitted remain
// nil, so that the server keeps their values.
func (c *nameServerSetCmd) secondarySpec() (secondarySpec api.SecondarySpec, err error) {
	secondarySpec.Addresses = c.Addresses
	secondarySpec.SignsZones = c.Signs
	wanted := api.SecondaryConfig{SignsZones: c.Signs != nil && *c.Signs}
	if c.Delegated {
		secondarySpec.ServesDelegated = &c.Delegated
		wanted.Catalog = "needed"
	}
	if c.For != "all" {
		if err := wanted.CheckSoftware(c.For); err != nil {
			return secondarySpec, err
		}
	}
	if c.Notify != nil {
		secondarySpec.Notify = new(strings.FieldsFunc(strings.Join(c.Notify, ","), func(r rune) bool { return r == ',' }))
	}
	return secondarySpec, nil
}

// setSecondary adds or updates a secondary, and prints its configuration and the next steps.
func (c *nameServerSetCmd) setSecondary(s *session) error {
	spec, err := c.secondarySpec()
	if err != nil {
		return err
	}
	verb := "updated"
	if _, err := s.api.Secondary(s.Ctx, c.Name); api.HasCode(err, api.CodeNotFound) {
		verb = "added"
	} else if err != nil {
		return err
	}
	secondary, err := s.api.SetSecondary(s.Ctx, c.Name, spec)
	if err != nil {
		return err
	}
	config, err := s.api.SecondaryConfig(s.Ctx, c.Name)
	if err != nil {
		return fmt.Errorf("the secondary was %s, and its configuration is missing: %w. Fix that, and type: authd server show %s --for all", verb, err, c.Name)
	}
	if s.outputJSON {
		return printJSON(s.Stdout, struct {
			api.Secondary
			Config api.SecondaryConfig `json:"config"`
		}{secondary, config})
	}
	condition := "says serving. Then enter it at the registrar"
	if len(secondary.NextAddresses) == 0 {
		fmt.Fprintf(s.Stdout, "secondary %s %s. It is called %s\n\n", secondary.Name, verb, formatSecondaryNames(secondary))
	} else {
		fmt.Fprintf(s.Stdout, "secondary %s moves to %s. In DNS, its name points to %s until it answers all platform zones there\n\n",
			secondary.Name, strings.Join(secondary.NextAddresses, " and "), strings.Join(secondary.Addresses, " and "))
		condition = "shows its new addresses. Then change them at the registrar"
	}
	fmt.Fprintf(s.Stdout, "1. Configure it. It must reach port 53 of %s, and they must reach its port 53:\n\n", strings.Join(config.Primaries, ", "))
	if err := printSecondaryConfig(s.Stdout, config, c.For); err != nil {
		return err
	}
	if config.SignsZones && len(config.Followers) > 0 {
		fmt.Fprintf(s.Stdout, "\nThe other secondaries copy the signed zones from it. Give each its new configuration: authd server show NAME --for all\n")
	}
	fmt.Fprintf(s.Stdout, "\n2. Wait until authd server list %s:\n\n", condition)
	if len(secondary.NextAddresses) > 0 {
		secondary.Addresses = secondary.NextAddresses
	}
	printRegistrarChanges(s.Stdout, secondary)
	return nil
}

type secondaryMarkDownCmd struct {
	Name   string `arg:"" help:"Its name."`
	Reason string `required:"" help:"How you know that it answers no queries, for the audit."`
}

func (secondaryMarkDownCmd) Help() string {
	return `New keys wait for each secondary that resolvers may ask for them. If one stays broken, make sure
that it answers no queries, then mark it off. It leaves the NS records too.

Before you start it again, delete its copies of the zones. Otherwise it answers with old ones first. When
authd server list says that it lacks no changes, put it back.

    authd server off backup1 --reason "its machine is dead since 10:40"
    authd server on backup1
`
}

func (c *secondaryMarkDownCmd) Run(s *session) error {
	if err := requireSecondaryName(c.Name); err != nil {
		return err
	}
	secondary, err := s.api.MarkSecondaryDown(s.Ctx, c.Name, api.WithReason(c.Reason))
	if err != nil {
		return err
	}
	return s.printLineOrJSON(secondary, "nothing waits for %s", c.Name)
}

type secondaryMarkUpCmd struct {
	Name string `arg:"" help:"Its name."`
}

func (secondaryMarkUpCmd) Help() string {
	return `It must answer, and lack no changes. Then it gets into the NS records again, and new keys wait for it.

    authd server on backup1
`
}

func (c *secondaryMarkUpCmd) Run(s *session) error {
	if err := requireSecondaryName(c.Name); err != nil {
		return err
	}
	secondary, err := s.api.MarkSecondaryUp(s.Ctx, c.Name)
	if err != nil {
		return err
	}
	return s.printLineOrJSON(secondary, "new keys wait for %s again", c.Name)
}

type nameServerRemoveCmd struct {
	Name string `arg:"" help:"Its name."`
	Off  string `placeholder:"REASON" help:"It is off already, so it ends at once. Say how you know that it answers no queries."`
}

func (nameServerRemoveCmd) Help() string {
	return `The secondary leaves the NS records at once. Remove it at the registrar too. Let it run until authd server list no longer
shows it: until then, resolvers may ask it. That is two days after the registrar removed it.

    authd server remove backup1
    authd server remove backup1 --off "its machine is gone"

ns1 to ns99 can be removed if no customer's records name them.

    authd server remove ns3
`
}

func (c *nameServerRemoveCmd) removeOwnNameServer(s *session) error {
	if c.Off != "" {
		return requireSecondaryName(c.Name)
	}
	if err := s.api.RemoveNameServer(s.Ctx, c.Name); err != nil {
		return err
	}
	return s.printLineOrJSON(nil, "%s removed", c.Name)
}

func (c *nameServerRemoveCmd) Run(s *session) error {
	if isOwnNameServer(c.Name) {
		return c.removeOwnNameServer(s)
	}
	if c.Off != "" {
		if _, err := s.api.MarkSecondaryDown(s.Ctx, c.Name, api.WithReason(c.Off)); err != nil {
			return err
		}
	}
	if err := s.api.RemoveSecondary(s.Ctx, c.Name, api.WithReason(c.Off)); err != nil {
		return err
	}
	secondary, err := s.api.Secondary(s.Ctx, c.Name)
	if api.HasCode(err, api.CodeNotFound) {
		return s.printLineOrJSON(nil, "secondary %s removed", c.Name)
	}
	if err != nil {
		return err
	}
	return s.printLineOrJSON(secondary, "secondary %s is out of the NS records. Now remove it at the registrar, and let it run until authd server list no longer shows it", c.Name)
}
