package cli

import (
	"fmt"
	"io"
	"strings"

	"authd/api"
	"authd/internal/cmdenv"
)

// checkDomainCmd implements "authd domain check".
type checkDomainCmd struct {
	Address     string         `arg:"" optional:"" help:"Email address, domain name or domain ID. Use - to read a message or its headers from standard input."`
	Tenant      string         `placeholder:"ID" help:"Sending tenant (default: any tenant)."`
	RecordsOnly bool           `alone:"" help:"Check only the records in the customer's DNS, and show their current values."`
	Preflight   api.DomainMode `alone:"" placeholder:"MODE" enum:"delegated,cname," default:"" help:"For a domain that is not yet added, report what would stop working in the customer's DNS in this mode: delegated or cname."`
}

func (checkDomainCmd) Help() string {
	return `Checks each step between the sender and its receivers: the signing domain, the customer's DNS
records, the active key, the answers of all nodes, key fetches by signers, and the DMARC policy. The
command stops at the first problem and reports who must fix it and how. It also fails while a
compromised key of the domain still verifies, and reports until when.

The customer's name servers are queried without a cache, which can take a few seconds. Automatic
checks start one minute after a domain is added and repeat at increasing intervals. Use this command
to check immediately.

    authd domain check orders@customer.example
    authd domain check - <message.eml
    authd domain check send.customer.example --records-only
    authd domain check news.customer.example --preflight delegated

The exit status is 0 if the check passes and 1 if it fails.
`
}

func (c *checkDomainCmd) Run(s *session) error {
	switch {
	case c.Address == "":
		return cmdenv.Usagef("specify an email address or domain to check, such as orders@customer.example")
	case c.Preflight != "":
		return c.runPreflight(s)
	case c.RecordsOnly:
		return c.runVerifyRecords(s)
	}
	return c.diagnoseMailPath(s)
}

// runVerifyRecords asks the server to check the customer's DNS now, and prints the result.
func (c *checkDomainCmd) runVerifyRecords(s *session) error {
	result, err := s.api.VerifyDomain(s.Ctx, c.Address)
	if err != nil {
		return err
	}
	preflight := s.preflightPending(&result.Domain)
	if err := s.printTableOrJSON(result, func(w io.Writer) {
		fmt.Fprintf(w, "%s\nQueried name servers: %s\n", result.Detail, strings.Join(result.RespondingNameservers, " "))
		warnIfRepliesUndeliverable(w, &result.Domain)
		printRecordStatus(w, &result.Domain)
		if mayConflict(&result.Domain, preflight) {
			printSetupConflicts(w, &result.Domain, preflight)
		}
	}); err != nil {
		return err
	}
	if !result.AllRecordsFound {
		return fmt.Errorf("some required records of %s were not found in the customer's DNS", result.Domain.Domain)
	}
	return nil
}

// printRecordStatus prints each record that the customer must add, with its status in the
// customer's DNS.
func printRecordStatus(w io.Writer, d *api.Domain) {
	fmt.Fprintln(w)
	for _, r := range d.CustomerRecords() {
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\n", r.Status, fqdn(r.Name), r.Type, formatRecordValue(&r))
	}
	printResolverCacheDelay(w, d)
	printRecordAdvice(w, d)
}

// runPreflight prints the existing records that would stop working if the domain were added.
func (c *checkDomainCmd) runPreflight(s *session) error {
	p, err := s.api.PreflightDomain(s.Ctx, c.Address, c.Preflight)
	if err != nil {
		return err
	}
	return s.printTableOrJSON(p, func(w io.Writer) { printPreflight(w, &p) })
}
