package cli

import (
	"errors"
	"fmt"
	"io"
	"strings"

	"authd/internal/cmdenv"
	"authd/internal/dnsdiag"
	"authd/zone"
)

// outside follows a domain from the root servers.
func (c *checkCmd) outside(s *session) error {
	config := dnsdiag.Config{Roots: c.Root}
	if c.Listen != "" {
		if c.Address != "" {
			return cmdenv.Usagef("give a domain or --listen, not both: Prometheus says which domains it wants")
		}
		return listenForProbes(s.Env, c.Listen, config)
	}
	name, err := zone.ParseHostInput(c.Address)
	if err != nil {
		return cmdenv.UsageError{Err: err}
	}
	found, err := dnsdiag.Check(s.Ctx, config, name)
	if err != nil {
		return err
	}
	if s.json {
		err = printJSON(s.Stdout, found)
	} else {
		_, err = io.WriteString(s.Stdout, probeText(found))
	}
	switch {
	case err != nil || found.Result == dnsdiag.ResultOK:
		return err
	case found.Result == dnsdiag.ResultUnknown:
		return partlyDone("nobody knows whether receivers find " + found.Name)
	}
	return errors.New("not all receivers find " + found.Name + ", or not always")
}

func probeText(found dnsdiag.Report) string {
	var b strings.Builder
	for _, step := range found.Steps {
		printStep(&b, step.OK, step.Message)
	}
	for _, note := range found.Notes {
		fmt.Fprintf(&b, "note   %s\n", note)
	}
	p := found.Problem
	if p == nil {
		fmt.Fprintf(&b, "\nReceivers find %s.\n", found.Name)
		return b.String()
	}
	if found.Result == dnsdiag.ResultUnknown {
		fmt.Fprintf(&b, "%s\n", p.Message)
	}
	who := map[string]string{
		dnsdiag.ResponsibleOwner:    "The manager of " + p.Zone + " at its registrar or DNS provider",
		dnsdiag.ResponsibleOperator: "The operator of the name servers of " + p.Zone,
		dnsdiag.ResponsibleUser:     "You",
		dnsdiag.ResponsibleNone:     "Nobody has to fix anything",
	}[p.Responsible]
	fmt.Fprintf(&b, "\n%s: %s\n", who, p.Remedy)
	return b.String()
}
