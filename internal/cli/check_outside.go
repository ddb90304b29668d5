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

// checkFromRootServers follows the delegation of a domain from the root servers, without using the
// API.
func (c *checkDomainCmd) checkFromRootServers(s *session) error {
	config := dnsdiag.Config{Roots: c.RootServer}
	if c.Listen != "" {
		if c.Address != "" {
			return cmdenv.Usagef("specify a domain or --listen, not both: with --listen, each probe request names its domain")
		}
		return serveProbeExporter(s.Env, c.Listen, config)
	}
	name, err := zone.ParseHostInput(c.Address)
	if err != nil {
		return cmdenv.UsageError{Err: err}
	}
	report, err := dnsdiag.Check(s.Ctx, config, name)
	if err != nil {
		return err
	}
	if s.outputJSON {
		err = printJSON(s.Stdout, report)
	} else {
		_, err = io.WriteString(s.Stdout, formatProbeReport(report))
	}
	switch {
	case err != nil || report.Result == dnsdiag.ResultOK:
		return err
	case report.Result == dnsdiag.ResultUnknown:
		return partialSuccessError("cannot determine whether receivers can resolve " + report.Name)
	}
	return errors.New(report.Name + " does not resolve reliably for all receivers")
}

func formatProbeReport(report dnsdiag.Report) string {
	var b strings.Builder
	for _, step := range report.Steps {
		printCheckStep(&b, step.OK, step.Message)
	}
	for _, note := range report.Notes {
		fmt.Fprintf(&b, "note  %s\n", note)
	}
	p := report.Problem
	if p == nil {
		fmt.Fprintf(&b, "\nReceivers can resolve %s.\n", report.Name)
		return b.String()
	}
	if report.Result == dnsdiag.ResultUnknown {
		fmt.Fprintf(&b, "%s\n", p.Message)
	}
	party := map[string]string{
		dnsdiag.ResponsibleZoneOwner:      "Action for the owner of " + p.ResponsibleZone + " at its registrar or DNS provider",
		dnsdiag.ResponsibleServerOperator: "Action for the name server operator of " + p.ResponsibleZone,
		dnsdiag.ResponsibleUser:           "Action for you",
		dnsdiag.ResponsibleNone:           "No action needed",
	}[p.Responsible]
	fmt.Fprintf(&b, "\n%s: %s\n", party, p.Remedy)
	return b.String()
}
