package cli

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"authd/api"
	"authd/api/english"
	"authd/internal/cmdenv"
	"authd/internal/mail/dkimdiag"
	"authd/zone"
)

// mailCmd implements "authd mail".
type mailCmd struct {
	clientFlags

	Check mailCheckCmd `cmd:"" help:"Show how mail from an address is sent, and what is wrong."`
}

func (mailCmd) Help() string {
	return `Examples:

    authd mail check orders@customer.example
`
}

// mailCheckCmd implements "authd mail check".
type mailCheckCmd struct {
	Address string `arg:"" help:"Email address or its domain. Use - to read a message from standard input."`
	Tenant  string `placeholder:"ID" help:"Sending tenant (default: the tenant that has the domain)."`
}

func (mailCheckCmd) Help() string {
	return `Prints the answer that your application gets for the address, the problems of its domain and its pool,
and the cluster's urgent issues. A saved message is also verified, without being sent to the cluster.
The command does not query the customer's DNS: to check that first, run "authd domain verify".

    authd mail check orders@customer.example
    authd mail check ann@gmail.com --tenant acme
    authd mail check - <message.eml

The exit status is 0 if mail can be sent from the address, its domain is ready, no issue is urgent,
and the message's signature is not missing or invalid.
`
}

func (c *mailCheckCmd) Run(s *session) (err error) {
	address := c.Address
	var message *dkimdiag.Message
	if address == "-" {
		if message, err = dkimdiag.ReadMessage(s.Stdin); err != nil {
			return fmt.Errorf("read message from standard input: %w", err)
		}
		address = message.From
	}
	from, err := zone.ParseHostInput(address)
	if err != nil {
		return cmdenv.Usagef("%q is not an email address or a domain: %s", address, err)
	}
	var reply struct {
		api.MailCheck
		PoolWarnings []string `json:"pool_warnings,omitempty"`
		Signature    string   `json:"signature,omitempty"`
	}
	if reply.MailCheck, err = s.api.CheckMail(s.Ctx, from.Host(), c.Tenant); err != nil {
		return err
	}
	if reply.Domain != nil {
		pool, err := s.api.GetPool(s.Ctx, reply.Domain.Pool)
		if err != nil && !api.HasCode(err, api.CodeForbidden) {
			return err
		}
		reply.PoolWarnings = pool.Warnings
	}
	signatureFailed := false
	if message != nil && reply.Domain != nil {
		details, err := s.api.GetDomainDetails(s.Ctx, reply.Domain.ID)
		if err != nil {
			return err
		}
		reply.Signature, signatureFailed = checkSignature(message, &details)
	}

	err = s.printTableOrJSON(reply, func(w io.Writer) {
		printMailCheck(w, from.Host(), &reply.MailCheck)
		for _, text := range reply.PoolWarnings {
			fmt.Fprintf(w, "\nwarning: pool %s: %s\n", reply.Domain.Pool, text)
		}
		if reply.Signature != "" {
			fmt.Fprintf(w, "\n%s\n", reply.Signature)
		}
	})
	switch {
	case err != nil:
		return err
	case reply.Sender.Action != api.ActionSend:
		return fmt.Errorf("applications must not send from %s", from.Host())
	case signatureFailed:
		return fmt.Errorf("the message has no valid signature by a key of %s", reply.Domain.Name)
	case len(reply.Issues) > 0:
		return errors.New("the cluster has " + english.Count(len(reply.Issues), "urgent issue"))
	case reply.Domain != nil:
		return errorUnlessReady(reply.Domain)
	}
	return nil
}

func printMailCheck(w io.Writer, from string, c *api.MailCheck) {
	summary := c.Sender.Action.Summary()
	if c.Sender.Action == api.ActionDefer || c.Sender.Action == api.ActionFallback {
		summary += " if your application asks first. Otherwise it may leave without a valid signature"
	}
	fmt.Fprintf(w, "Mail from %s (tenant %s) %s.\n", from, c.Tenant, summary)
	if c.Sender.FallbackAddress != nil {
		fmt.Fprintf(w, "Fallback address: %s\n", *c.Sender.FallbackAddress)
	}
	// The domain may be ready for other addresses than this one.
	if d := c.Domain; d != nil && (c.Sender.Problem == nil || d.Status != api.StatusReady) {
		fmt.Fprintf(w, "%s: %s\n", d.Name, d.Status)
	}
	printProblems(w, c.Problems())
	for _, issue := range c.Issues {
		fmt.Fprintf(w, "\nurgent: %s\n  %s\n", issue.Message, issue.Remedy)
	}
}

// checkSignature verifies message with the keys of d, and describes the result. A message that
// cannot be checked, such as one without its body, has not failed.
func checkSignature(message *dkimdiag.Message, d *api.DomainDetails) (text string, failed bool) {
	const checkAgent = "On the mail server, run: authd agent check"
	suffix := "._domainkey." + d.Domain.Name
	records := map[string]string{}
	for _, k := range d.Keys {
		if slices.Contains(message.Keys, k.Selector+suffix) {
			records[k.Selector+suffix] = k.PublicKey
		}
	}
	if len(records) > 0 {
		_, text, failed = message.Check(records)
		if failed {
			text += "\nMake sure that this file is the unedited source of a recent message. Then check the mail " +
				"server that signed it, and any mailing list, forwarder or scanner that handled it later."
		}
		return text, failed
	}
	for _, name := range message.Keys {
		if selector, ok := strings.CutSuffix(name, suffix); ok {
			const format = "The message is signed with key %s, which authd has revoked or never had.\n%s"
			return fmt.Sprintf(format, selector, checkAgent), true
		}
	}
	return "The message has no DKIM signature from " + d.Domain.Name + ".\n" +
		"Check that the milter's trusted_networks include the application's address. " + checkAgent, true
}
