package cli

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"authd/api"
)

func formatSecondaryNames(s api.Secondary) string {
	names := make([]string, len(s.Hostnames))
	for i, name := range s.Hostnames {
		names[i] = strings.TrimSuffix(name, ".")
	}
	return strings.Join(names, " and ")
}

// printRegistrarChanges prints the name server entry that the registrar of each platform zone needs
// for the secondary s.
func printRegistrarChanges(w io.Writer, s api.Secondary) {
	for _, name := range s.Hostnames {
		name = strings.TrimSuffix(name, ".")
		_, apex, _ := strings.Cut(name, ".")
		if slices.ContainsFunc(s.Zones, func(z api.SecondaryZone) bool { return z.Zone == apex && z.AwaitsFirstTransfer }) {
			fmt.Fprintf(w, "   %s: no change yet. %s does not serve this new zone; update its configuration first\n", apex, s.Name)
			continue
		}
		fmt.Fprintf(w, "   %s: add name server %s with %s\n", apex, name, strings.Join(s.Addresses, " and "))
	}
}

// printSecondaryConfig prints a secondary's configuration for the given name server software, or
// for all suitable software if that is "all".
func printSecondaryConfig(w io.Writer, config api.SecondaryConfig, software string) error {
	list := []string{software}
	if software == "all" {
		list = slices.DeleteFunc(slices.Clone(api.SecondarySoftware[:]), func(name string) bool {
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
		if _, err := io.WriteString(w, text); err != nil {
			return err
		}
	}
	return nil
}

type nameServerListCmd struct{}

func (nameServerListCmd) Help() string {
	return `Lists the nodes' public names, followed by the secondaries. A new secondary is added to the NS
records, and its state becomes serving, once it serves all platform zones.

    authd nameserver list
`
}

func (c *nameServerListCmd) Run(s *session) error {
	var servers struct {
		Nodes       []api.NameServer `json:"nodes"` // name servers that the nodes serve
		Secondaries []api.Secondary  `json:"secondaries"`
	}
	var err error
	if servers.Nodes, err = collectAll(s.api.ListNameservers(s.Ctx)); err != nil {
		return err
	}
	if servers.Secondaries, err = collectAll(s.api.ListSecondaries(s.Ctx)); err != nil {
		return err
	}
	return s.printTableOrJSON(servers, func(w io.Writer) {
		printNameServers(w, servers.Nodes...)
		if len(servers.Secondaries) > 0 {
			fmt.Fprintln(w)
			printSecondaries(w, servers.Secondaries...)
		}
	})
}

func printNameServers(w io.Writer, items ...api.NameServer) {
	writeRow(w, "NAME", "ADDRESSES", "HOSTNAMES")
	for _, n := range items {
		writeRow(w, n.Label, strings.Join(n.Addresses, " "), strings.Join(n.Hostnames, " "))
	}
}

func printSecondaries(w io.Writer, items ...api.Secondary) {
	writeRow(w, "NAME", "ADDRESSES", "STATE", "ZONE", "SERIAL", "OUT OF DATE", "LAST RESPONSE")
	for _, s := range items {
		if len(s.Zones) == 0 {
			writeRow(w, s.Name, strings.Join(s.Addresses, " "), s.State, "", "", "unknown", "")
		}
		for _, z := range s.Zones {
			lag := "no"
			if z.BehindSince != nil {
				lag = "since " + formatTime(z.BehindSince)
			}
			state := s.State
			if z.AwaitsFirstTransfer {
				state = api.SecondaryPending
			}
			writeRow(w, s.Name, strings.Join(s.Addresses, " "), state, z.Zone, z.Serial, lag, formatTime(z.LastResponseAt))
		}
	}
	for _, s := range items {
		if s.SignsZones {
			fmt.Fprintf(w, "%s signs the platform zones with DNSSEC. The other secondaries transfer them from it.\n", s.Name)
		}
		if len(s.PendingAddresses) > 0 {
			fmt.Fprintf(w, "%s will move to %s once it serves all platform zones there.\n", s.Name, strings.Join(s.PendingAddresses, " and "))
		}
		if s.UnreachableAddresses != "" {
			fmt.Fprintf(w, "%s: %s. New keys are not delayed, because its other addresses respond.\n", s.Name, s.UnreachableAddresses)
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
	Software string `placeholder:"SOFTWARE" enum:"all,knot,bind,nsd,powerdns," default:"" help:"Print the secondary's configuration for this software: all, knot, bind, nsd or powerdns."`
}

func (nameServerShowCmd) Help() string {
	return `A secondary's configuration contains the platform zones and the addresses of ns1 to ns99. Update it
on every secondary after you add a zone or change those addresses.

    authd nameserver show backup1
    authd nameserver show backup1 --software bind
`
}

func (c *nameServerShowCmd) Run(s *session) error {
	if c.Software != "" {
		return c.showSecondaryConfig(s)
	}
	if isOwnNameServer(c.Name) {
		server, err := s.api.GetNameserver(s.Ctx, c.Name)
		if err != nil {
			return err
		}
		return s.printTableOrJSON(server, func(w io.Writer) { printNameServers(w, server) })
	}
	secondary, err := s.api.GetSecondary(s.Ctx, c.Name)
	if err != nil {
		return err
	}
	return s.printTableOrJSON(secondary, func(w io.Writer) {
		printSecondaries(w, secondary)
		switch secondary.State {
		case api.SecondaryPending:
			fmt.Fprintf(w, "\nThis secondary does not serve all platform zones yet. To see its configuration, run: authd nameserver show %s --software all\n", secondary.Name)
		case api.SecondaryServing:
			fmt.Fprintln(w, "\nAt the registrar:")
			printRegistrarChanges(w, secondary)
		case api.SecondaryDeleting:
			fmt.Fprintf(w, "\nThis secondary was removed from the NS records at %s. Keep it running for two days after you remove it "+
				"at the registrar, because resolvers may still query it.\n", secondary.RemovedFromNSAt.UTC().Format(time.RFC3339))
		case api.SecondaryMarkedDown:
			fmt.Fprintln(w, "\nThis secondary is marked down, so new keys do not wait for it.")
		}
	})
}

// showSecondaryConfig fetches and prints the configuration of a secondary.
func (c *nameServerShowCmd) showSecondaryConfig(s *session) error {
	if err := requireSecondaryName(c.Name); err != nil {
		return err
	}
	config, err := s.api.GetSecondaryConfig(s.Ctx, c.Name)
	if err != nil {
		return err
	}
	if s.outputJSON {
		return printJSON(s.Stdout, config)
	}
	return printSecondaryConfig(s.Stdout, config, c.Software)
}
