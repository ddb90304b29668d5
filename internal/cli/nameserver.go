package cli

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"

	"authd/api"
	"authd/internal/apiserver/secondaryconf"
	"authd/internal/cmdenv"
	"authd/state/platform"
	"authd/zone"
)

// nameServerCmd implements "authd nameserver".
type nameServerCmd struct {
	clientFlags

	Add    nameServerAddCmd    `cmd:"" help:"Add a name server."`
	List   nameServerListCmd   `cmd:"" help:"List name servers and the replication status of secondaries."`
	Show   nameServerShowCmd   `cmd:"" help:"Show a name server or a secondary's configuration."`
	Set    nameServerSetCmd    `cmd:"" help:"Change a name server's addresses or a secondary's settings."`
	Delete nameServerDeleteCmd `cmd:"" help:"Delete a name server."`
}

func (nameServerCmd) Help() string {
	return `The names ns1, ns2 and so on are public names for the nodes. Any other name is a secondary: a name
server that runs other software and receives the zones by zone transfer.

    authd nameserver add ns1 192.0.2.53 2001:db8::53
    authd nameserver add backup1 203.0.113.53 --software knot
`
}

// nameServerArgs holds the arguments shared by "authd nameserver add" and "authd nameserver set".
type nameServerArgs struct {
	Name string `arg:"" help:"ns1 to ns99 for the nodes, or any other label for a secondary."`
	api.NameServerSettings
	Force    bool   `help:"For ns1 to ns99, accept addresses at which authd does not answer yet."`
	Software string `enum:"all,knot,bind,nsd,powerdns" default:"all" help:"The secondary's software: ${enum}."`
	Reason   string `help:"Reason for the audit log. With --down, how you verified that it answers no queries."`
}

type nameServerAddCmd struct{ nameServerArgs }

func (nameServerAddCmd) Help() string {
	return `The names ns1 to ns99 refer to the cluster's nodes, and are not tied to any one node. To catch
typing errors, authd first verifies that it answers at each address. Use --force if the server is not
running yet.

    authd nameserver add ns3 192.0.2.53 2001:db8::53

A secondary runs other name server software at another site and holds copies of the platform zones,
so customers' CNAMEs resolve even if all nodes fail (see docs/how-to/secondaries.md). This command
generates a TSIG key for the secondary and prints its configuration.

    authd nameserver add backup2 203.0.113.53 2001:db8:1::53 --software knot

With --serves-delegated-zones, the secondary also serves the zones of delegated domains, so they too resolve
while all nodes are down. New zones are added automatically. This is supported for knot, bind and
powerdns.

    authd nameserver add backup3 198.51.100.53 --serves-delegated-zones --software knot

With --notify-addresses, NOTIFY messages go to a different address. Many DNS providers have a dedicated server
for them.

    authd nameserver add company1 198.51.100.53 --notify-addresses 203.0.113.99

With --signs-zones, the secondary signs the platform zones with DNSSEC. See docs/how-to/dnssec.md for the order
of steps to enable and disable signing.
`
}

func (c *nameServerAddCmd) Run(s *session) error { return c.save(s, addNew) }

type nameServerSetCmd struct{ nameServerArgs }

func (nameServerSetCmd) Help() string {
	return `You can change the addresses of ns1 to ns99 without affecting customers. Update them at the
registrar too, and keep the old addresses in service until two days after the registrar's change.
The addresses that you give replace all the old ones. Unless you use --force, authd first verifies
that it answers at each new address.

    authd nameserver set ns1 192.0.2.53 2001:db8::53

A secondary's new addresses are published once it serves all platform zones at them. Settings that
you omit keep their values. The command prints the secondary's new configuration.

    authd nameserver set backup1 203.0.113.54
    authd nameserver set backup1 --notify-addresses ""

New keys wait for every secondary that resolvers may query. If one stays unavailable, make sure that
it answers no queries, and mark it down. This also removes it from the NS records. Delete its stale
zones before you restart it, and mark it up when "authd nameserver list" shows it as up to date.

    authd nameserver set backup1 --down --reason "its machine is dead since 10:40"
    authd nameserver set backup1 --no-down
`
}

func (c *nameServerSetCmd) Run(s *session) error { return c.save(s, setExisting) }

// save adds or updates the name server.
func (c *nameServerArgs) save(s *session, mode writeMode) error {
	if err := c.check(); err != nil {
		return err
	}
	options := []api.RequestOption{api.WithReason(c.Reason)}
	if c.Force {
		options = append(options, api.SkipAddressCheck())
	}
	var server api.NameServer
	before, err := s.api.GetNameserver(s.Ctx, c.Name)
	err = mode.write("nameserver", c.Name, err, func(condition api.RequestOption) (err error) {
		server, err = s.api.SetNameserver(s.Ctx, c.Name, c.NameServerSettings, append(options, condition)...)
		return err
	})
	switch {
	case err != nil:
		return err
	case c.Down != nil && *c.Down:
		return s.printLineOrJSON(server, "secondary %s marked down. New keys no longer wait for it.", c.Name)
	case c.Down != nil:
		return s.printLineOrJSON(server, "secondary %s marked up. New keys wait for it again.", c.Name)
	case server.IsSecondary:
		return c.printNextSteps(s, server, mode)
	}
	reminder := ""
	if !slices.Equal(before.Addresses, server.Addresses) && len(server.Hostnames) > 0 {
		reminder = "\nUpdate the glue records at your registrar or DNS provider too. " +
			"To see the records, run: authd zone check"
		if settings, err := s.api.GetSettings(s.Ctx); err == nil && settings.HiddenPrimaries {
			reminder = "\nThe nodes are hidden primaries, so no change is needed at the registrar. " +
				"Update each secondary's configuration: authd nameserver show NAME --software all"
		}
	}
	return s.printLineOrJSON(server, "name server %s %s: %s%s", c.Name, mode, strings.Join(c.Addresses, ", "), reminder)
}

// check validates the flags that the server does not see or check.
func (c *nameServerArgs) check() error {
	isOn := func(flag *bool) bool { return flag != nil && *flag }
	switch isOwn := platform.IsNameServerLabel(c.Name); {
	case c.Force && !isOwn:
		return cmdenv.Usagef("--force applies only to ns1 to ns99; a secondary is published once it serves all zones")
	case isOn(c.Down) && c.Reason == "":
		return cmdenv.Usagef("--down requires --reason: say how you verified that the secondary answers no queries")
	case c.Software == "all":
		return nil
	case isOwn:
		return cmdenv.Usagef("%s is served by the cluster's nodes. --software applies only to secondaries", c.Name)
	}
	wanted := secondaryconf.Config{SignsZones: isOn(c.SignsZones)}
	if isOn(c.ServesDelegatedZones) {
		wanted.CatalogZone = zone.CatalogName.Host()
	}
	return wanted.CheckSoftware(c.Software)
}

// printNextSteps prints the configuration of a secondary, and what its registrar needs.
func (c *nameServerArgs) printNextSteps(s *session, secondary api.NameServer, verb writeMode) error {
	config, err := s.api.GetSecondaryConfig(s.Ctx, c.Name)
	if err != nil {
		return fmt.Errorf("secondary %s was %s, but its configuration is unavailable: %w. "+
			"After fixing that, run: authd nameserver show %[1]s --software all", c.Name, verb, err)
	}
	if s.outputJSON {
		return printJSON(s.Stdout, struct {
			api.NameServer
			Config api.SecondaryConfig `json:"config"`
		}{secondary, config})
	}
	condition := "shows it as serving. Then add it at the registrar"
	if len(secondary.PendingAddresses) == 0 {
		fmt.Fprintf(s.Stdout, "secondary %s %s as %s\n\n",
			secondary.Name, verb, strings.Join(secondary.Hostnames, " and "))
	} else {
		fmt.Fprintf(s.Stdout, "secondary %s is moving to %s. "+
			"Its host name points to %s until it serves all platform zones at the new addresses.\n\n",
			secondary.Name, strings.Join(secondary.PendingAddresses, " and "),
			strings.Join(secondary.Addresses, " and "))
		condition = "shows its new addresses. Then change them at the registrar"
	}
	fmt.Fprintf(s.Stdout,
		"1. Configure the secondary. Allow traffic to port 53 in both directions between it and %s:\n\n",
		strings.Join(config.Primaries, ", "))
	if err := printSecondaryConfig(s.Stdout, secondaryconf.Config(config), c.Software); err != nil {
		return err
	}
	if config.SignsZones && len(config.DownstreamSecondaries) > 0 {
		fmt.Fprintf(s.Stdout, "\nThe other secondaries transfer the signed zones from this one. "+
			"Update the configuration of each: authd nameserver show NAME --software all\n")
	}
	fmt.Fprintf(s.Stdout, "\n2. Wait until \"authd nameserver list\" %s:\n\n", condition)
	if len(secondary.PendingAddresses) > 0 {
		secondary.Addresses = secondary.PendingAddresses
	}
	printRegistrarChanges(s.Stdout, secondary)
	return nil
}

type nameServerDeleteCmd struct {
	Name string `arg:"" help:"Server name."`
}

func (nameServerDeleteCmd) Help() string {
	return `A secondary is removed from the NS records immediately. Remove it at the registrar too. Resolvers
may query it for two days after the registrar's change, so keep it running until "authd nameserver list"
no longer shows it. A secondary that is marked down is deleted at once.

    authd nameserver delete backup1

You can remove ns1 to ns99 only if no customer's records refer to them.

    authd nameserver delete ns3
`
}

func (c *nameServerDeleteCmd) Run(s *session) error {
	if err := s.confirmAndDelete(func() error { return s.api.DeleteNameserver(s.Ctx, c.Name) }); err != nil {
		return err
	}
	secondary, err := s.api.GetNameserver(s.Ctx, c.Name)
	if api.HasCode(err, api.CodeNotFound) {
		return s.printLineOrJSON(nil, "name server %s deleted", c.Name)
	}
	if err != nil {
		return err
	}
	return s.printLineOrJSON(secondary,
		"secondary %s is being deleted and is no longer in the NS records. Remove it at the registrar, "+
			"and keep it running until \"authd nameserver list\" no longer shows it.", c.Name)
}

// printRegistrarChanges prints the name server entry that the registrar of each platform zone needs
// for the secondary s.
func printRegistrarChanges(w io.Writer, s api.NameServer) {
	for _, name := range s.Hostnames {
		name = strings.TrimSuffix(name, ".")
		_, apex, _ := strings.Cut(name, ".")
		if slices.ContainsFunc(s.Zones, func(z api.SecondaryZone) bool {
			return z.Zone == apex && z.AwaitsFirstTransfer
		}) {
			fmt.Fprintf(w, "   %s: no change yet. %s does not serve this new zone; update its configuration first\n",
				apex, s.Name)
			continue
		}
		fmt.Fprintf(w, "   %s: add name server %s with %s\n", apex, name, strings.Join(s.Addresses, " and "))
	}
}

// printSecondaryConfig prints a secondary's configuration for the given name server software, or
// for all suitable software if that is "all".
func printSecondaryConfig(w io.Writer, config secondaryconf.Config, software string) error {
	list := []string{software}
	if software == "all" {
		list = slices.DeleteFunc(slices.Clone(secondaryconf.Software[:]), func(name string) bool {
			return config.CheckSoftware(name) != nil
		})
	}
	for i, name := range list {
		text, err := config.Render(name)
		if err != nil {
			return err
		}
		if i > 0 {
			fmt.Fprintln(w)
		}
		if _, err := io.WriteString(cmdenv.Unwrapped(w), text); err != nil {
			return err
		}
	}
	return nil
}

type nameServerListCmd struct{}

func (nameServerListCmd) Help() string {
	return `Lists the nodes' public names, followed by the secondaries. A new secondary is added to the NS
records, and its state becomes serving, once it serves all platform zones. The state configured means
that no node is known to have the address, which is normal behind NAT. A secondary is unconfirmed
while the leader cannot tell that it is up to date.

    authd nameserver list
`
}

func (c *nameServerListCmd) Run(s *session) error {
	servers, err := s.api.ListNameservers(s.Ctx)
	if err != nil {
		return err
	}
	status := s.backgroundStatus()
	defer s.warnOf(status.Issues, concernsNameServers)
	return s.printTableOrJSON(servers, func(w io.Writer) { printNameServers(w, status.Nodes, servers...) })
}

func concernsNameServers(i api.Issue) bool {
	return i.Kind == api.IssueDelegationWrong || i.Kind == api.IssueNoLeader
}

// nodesAt returns the nodes that have one of the name server's addresses. It finds none if that
// address belongs to a NAT router or is an anycast address, because no node lists it as its own.
func nodesAt(server api.NameServer, nodes []api.Member) []api.Member {
	isServers := func(address string) bool { return slices.Contains(server.Addresses, address) }
	return slices.DeleteFunc(slices.Clone(nodes), func(n api.Member) bool {
		return !slices.ContainsFunc(n.PublishedAddresses, isServers)
	})
}

// describeOwnServer returns the state of a name server that authd's nodes serve, such as "serving"
// or "node-2 is unreachable". It derives that from the nodes at the server's addresses, because the
// API says only that such a server is configured.
func describeOwnServer(server api.NameServer, nodes []api.Member) string {
	nodes = nodesAt(server, nodes)
	if len(nodes) == 0 {
		return "configured"
	}
	var faults []string
	for _, n := range nodes {
		switch {
		case n.MarkedDown != nil:
			faults = append(faults, n.ID+" is marked down")
		case !n.Healthy && n.AppliedIndex == 0:
			faults = append(faults, n.ID+" is unreachable")
		case !n.ServesDNS:
			faults = append(faults, n.ID+" answers no queries")
		}
	}
	return cmp.Or(strings.Join(faults, ", "), "serving")
}

func printNameServers(w io.Writer, nodes []api.Member, items ...api.NameServer) {
	writeRow(w, "NAME", "ADDRESSES", "STATE", "ZONE", "SERIAL", "OUT OF DATE", "LAST RESPONSE")
	for _, s := range items {
		addresses := strings.Join(s.Addresses, " ")
		if !s.IsSecondary {
			writeRow(w, s.Name, addresses, describeOwnServer(s, nodes), "", "", "", "")
		} else if len(s.Zones) == 0 {
			writeRow(w, s.Name, addresses, s.State, "", "", "unknown", "")
		}
		for _, z := range s.Zones {
			lag := "no"
			if z.BehindSince != nil {
				lag = "since " + formatTime(z.BehindSince)
			}
			state := s.State
			if z.AwaitsFirstTransfer {
				state = api.SecondaryPending
			} else if state == api.SecondaryServing && z.Problem != "" {
				state = "unconfirmed" // the problem follows below the table
			}
			writeRow(w, s.Name, addresses, state, z.Zone, z.Serial, lag, formatTime(z.LastResponseAt))
		}
	}
	for _, s := range items {
		if s.SignsZones {
			fmt.Fprintf(w, "%s signs the platform zones with DNSSEC. The other secondaries transfer them from it.\n",
				s.Name)
		}
		if len(s.PendingAddresses) > 0 {
			fmt.Fprintf(w, "%s will move to %s once it serves all platform zones there.\n",
				s.Name, strings.Join(s.PendingAddresses, " and "))
		}
		if s.UnreachableAddresses != "" {
			fmt.Fprintf(w, "%s: %s. New keys are not delayed, because its other addresses respond.\n",
				s.Name, s.UnreachableAddresses)
		}
		if len(s.NotifyAddresses) > 0 {
			fmt.Fprintf(w, "%s receives NOTIFY messages at %s.\n", s.Name, strings.Join(s.NotifyAddresses, " and "))
		}
		for _, z := range s.Zones {
			if z.Problem != "" {
				fmt.Fprintf(w, "%s: %s: %s\n", s.Name, z.Zone, z.Problem)
			}
			if z.PendingAddressProblem != "" {
				fmt.Fprintf(w, "%s: %s, at its pending addresses: %s\n", s.Name, z.Zone, z.PendingAddressProblem)
			}
			if z.StillDelegatedBy != "" {
				fmt.Fprintf(w, "%s: %s: resolvers may still query it: %s\n", s.Name, z.Zone, z.StillDelegatedBy)
			}
		}
	}
}

type nameServerShowCmd struct {
	Name     string `arg:"" help:"Server name."`
	Software string `enum:"all,knot,bind,nsd,powerdns," default:"" help:"Print the configuration for it."`
}

func (nameServerShowCmd) Help() string {
	return `A secondary's configuration contains the platform zones and the addresses of ns1 to ns99. Update it
on every secondary after you add a zone or change those addresses. --software prints it for knot,
bind, nsd, powerdns or all.

    authd nameserver show backup1
    authd nameserver show backup1 --software bind
`
}

func (c *nameServerShowCmd) Run(s *session) error {
	if c.Software != "" {
		return c.showSecondaryConfig(s)
	}
	server, err := s.api.GetNameserver(s.Ctx, c.Name)
	if err != nil {
		return err
	}
	status := s.backgroundStatus()
	defer s.warnOf(status.Issues, concernsNameServers)
	return s.printTableOrJSON(server, func(w io.Writer) {
		printNameServers(w, status.Nodes, server)
		if !server.IsSecondary {
			fmt.Fprintf(w, "\nHost names: %s\n", strings.Join(server.Hostnames, " "))
			return
		}
		switch server.State {
		case api.SecondaryPending:
			fmt.Fprintf(w, "\nThis secondary does not serve all platform zones yet. To see its configuration, run: "+
				"authd nameserver show %s --software all\n", server.Name)
		case api.SecondaryServing:
			fmt.Fprintln(w, "\nAt the registrar:")
			printRegistrarChanges(w, server)
		case api.SecondaryDeleting:
			fmt.Fprintf(w, "\nThis secondary was removed from the NS records at %s. "+
				"Keep it running for two days after you remove it "+
				"at the registrar, because resolvers may still query it.\n", formatTime(server.RemovedFromNSAt))
		case api.SecondaryMarkedDown:
			fmt.Fprintln(w, "\nThis secondary is marked down, so new keys do not wait for it.")
		}
	})
}

// showSecondaryConfig fetches and prints the configuration of a secondary.
func (c *nameServerShowCmd) showSecondaryConfig(s *session) error {
	config, err := s.api.GetSecondaryConfig(s.Ctx, c.Name)
	if err != nil {
		return err
	}
	if s.outputJSON {
		return printJSON(s.Stdout, config)
	}
	return printSecondaryConfig(s.Stdout, secondaryconf.Config(config), c.Software)
}

// ownNameServers returns the name servers whose addresses lead to the nodes, and omits secondaries.
func (s *session) ownNameServers() ([]api.NameServer, error) {
	servers, err := s.api.ListNameservers(s.Ctx)
	return slices.DeleteFunc(servers, func(server api.NameServer) bool { return server.IsSecondary }), err
}
