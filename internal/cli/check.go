package cli

import (
	"fmt"
	"io"
	"net/netip"
	"strings"

	"authd/api"
	"authd/internal/cmdenv"
)

// checkDomainCmd implements "authd check".
type checkDomainCmd struct {
	clientFlags

	Address string         `arg:"" optional:"" help:"An address, a domain or its ID. - reads a message, or only its headers, from standard input."`
	Tenant  string         `placeholder:"ID" help:"The tenant that sends (default: any tenant)."`
	Records bool           `alone:"" help:"Check only the records in the customer's DNS, and show what each has."`
	New     api.DomainMode `alone:"" placeholder:"MODE" enum:"delegated,cname," default:"" help:"Before you add the domain: say what would stop working in the customer's DNS if you add it in mode delegated or cname."`

	Outside bool         `alone:"" help:"Check from outside, as receivers of the mail do: needs no token and no node."`
	Root    []netip.Addr `with:"outside" placeholder:"ADDRESS" help:"With --outside: begin at this root server, for a network with a DNS root of its own (default: those of the Internet)."`
	Listen  string       `with:"outside" placeholder:"HOST:PORT" help:"With --outside: keep running, and check the domains that Prometheus asks for, as http://HOST:PORT/probe?target=DOMAIN."`
}

func (checkDomainCmd) Help() string {
	return `Follows mail from an address to its receivers: which domain signs, what the customer's DNS has now, which key signs, what all
nodes answer, whether mail servers ask for keys, and the DMARC policy. It stops at the first thing that is wrong, and says who
must do what. It also fails while a stolen key of the domain still verifies, and says until when.

It asks the customer's name servers without a cache, so it may take some seconds. authd also checks automatically: one minute
after a domain was added, and then less and less often. So type this if you don't want to wait.

    authd check orders@customer.example
    authd check - <message.eml
    authd check send.customer.example --records
    authd check news.customer.example --new delegated

With --outside, it starts at the root servers, and asks each name server on the way, over UDP and TCP, IPv4 and IPv6. So run it anywhere.
That takes up to 25 seconds. For DNSSEC, it checks the DS record but not the signatures. To check a DKIM key too, take its name from the
DKIM-Signature header of a message: s=mailer1-x7k2; d=customer.example is mailer1-x7k2._domainkey.customer.example.

    authd check --outside send.customer.example
    authd check --outside mailer1._domainkey.customer.example
    authd check --outside --listen 127.0.0.1:9853

The exit status is 0 if nothing is wrong, and 1 otherwise. It is 3 if --outside cannot find out, for example because this machine cannot
send DNS queries to the Internet.
`
}

func (c *checkDomainCmd) Run(s *session) error {
	switch {
	case c.Outside:
		return c.checkFromRootServers(s)
	case c.Address == "":
		return cmdenv.Usagef("say what to check, such as orders@customer.example")
	case c.New != "":
		return c.runPreflight(s)
	case c.Records:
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
	if err := s.printTableOrJSON(result, func(w io.Writer) {
		fmt.Fprintf(w, "%s\nasked %s\n", result.Detail, strings.Join(result.Servers, " "))
		warnIfRepliesUndeliverable(w, &result.Domain)
		printRecordStatus(w, &result.Domain)
	}); err != nil {
		return err
	}
	if !result.Complete {
		return fmt.Errorf("not all records of %s are in the customer's DNS", result.Domain.Domain)
	}
	return nil
}

// printRecordStatus prints each record that the customer must add, with its status in the
// customer's DNS.
func printRecordStatus(w io.Writer, d *api.Domain) {
	fmt.Fprintln(w)
	for _, r := range d.CustomerRecords() {
		if r.OnlyForTXTKeys() {
			r.Status = d.BounceStatus() // the bounce host's records share one status
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\n", r.Status, fqdn(r.Name), r.Type, formatRecordValue(&r))
	}
	printResolverCacheDelay(w, d)
	printRecordAdvice(w, d)
}

// runPreflight prints the existing records that would stop working if the domain were added.
func (c *checkDomainCmd) runPreflight(s *session) error {
	p, err := s.api.Preflight(s.Ctx, c.Address, c.New)
	if err != nil {
		return err
	}
	return s.printTableOrJSON(p, func(w io.Writer) { printPreflight(w, &p) })
}
