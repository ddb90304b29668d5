package cli

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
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
Its signature is valid only if a new check finds the key in the customer's DNS. For an address, the
command shows the result of the last check: to renew that, run "authd domain verify".

    authd mail check orders@customer.example
    authd mail check ann@gmail.com --tenant acme
    authd mail check - <message.eml

The exit status is 0 if mail can be sent from the address, its domain is ready, no issue is urgent,
and the message's signature is not missing or invalid. If the message offers one-click unsubscribe,
the signature must cover those fields too.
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
	var signatureErr error
	if message != nil && reply.Domain != nil {
		details, err := s.api.GetDomainDetails(s.Ctx, reply.Domain.ID)
		if err != nil {
			return err
		}
		var dnsErr error
		if matches, _, _ := message.Check(keyRecords(message, &details)); matches {
			if _, dnsErr = s.api.VerifyDomain(s.Ctx, details.Domain.ID); dnsErr == nil {
				// The check may have changed both answers.
				if details, err = s.api.GetDomainDetails(s.Ctx, details.Domain.ID); err != nil {
					return err
				}
				if reply.Sender, err = s.api.GetSender(s.Ctx, reply.Tenant, from.Host()); err != nil {
					return err
				}
				reply.Domain = &details.Domain
			}
		}
		verdict, verdictErr := checkSignature(message, &details, dnsErr)
		warnings, fieldsErr := checkBulkFields(message, &details)
		reply.Signature = verdict + warnings
		signatureErr = cmp.Or(verdictErr, fieldsErr)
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
	case signatureErr != nil:
		return signatureErr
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

// keyRecords returns the records of the keys of d that message names, by DNS name.
func keyRecords(message *dkimdiag.Message, d *api.DomainDetails) map[string]string {
	records := map[string]string{}
	for _, k := range d.Keys {
		if name := k.Selector + "._domainkey." + d.Domain.Name; slices.Contains(message.Keys, name) {
			records[name] = k.PublicKey
		}
	}
	return records
}

// checkSignature verifies message with the keys of d, and describes the result. A message that
// cannot be checked, such as one without its body, is no error. dnsErr is why d lacks the result of
// a new DNS check, if it does.
func checkSignature(message *dkimdiag.Message, d *api.DomainDetails, dnsErr error) (string, error) {
	errInvalid := fmt.Errorf("the message has no valid signature by a key of %s", d.Domain.Name)
	records := keyRecords(message, d)
	if len(records) == 0 {
		return describeUnknownSigner(message, d.Domain.Name), errInvalid
	}
	const matchesKey = "The signature matches authd's key, but "
	switch matches, text, failed := message.Check(records); {
	case failed:
		return text + "\nMake sure that this file is the unedited source of a recent message. Then check the mail " +
			"server that signed it, and any mailing list, forwarder or scanner that handled it later.", errInvalid
	case !matches:
		return text, nil
	case dnsErr != nil:
		return matchesKey + "the customer's DNS could not be checked.", dnsErr
	}
	// With these problems, the records' status is old or hidden, or they lead nowhere.
	inconclusive := []string{"outbound_dns_blocked", "platform_zone_down", "tenant_suspended", "domain_deleting"}
	if i := slices.IndexFunc(inconclusive, d.Domain.HasProblem); i >= 0 {
		return matchesKey + "authd cannot tell whether receivers find that key.",
			fmt.Errorf("%s has the problem %s: check again when it has ended", d.Domain.Name, inconclusive[i])
	}
	names := strings.Join(slices.Sorted(maps.Keys(records)), " and ")
	maps.DeleteFunc(records, func(name, _ string) bool { return !isKeyInDNS(d, name) })
	if isValid, text, _ := message.Check(records); isValid {
		return text, nil
	}
	return matchesKey + "authd did not find that key in the customer's DNS.\nReceivers look for it at " + names,
		errInvalid
}

// describeUnknownSigner explains why message has no signature by a current key of domain.
func describeUnknownSigner(message *dkimdiag.Message, domain string) string {
	const checkAgent = "On the mail server, run: authd agent check"
	for _, name := range message.Keys {
		if selector, ok := strings.CutSuffix(name, "._domainkey."+domain); ok {
			const format = "The message is signed with key %s, which authd has revoked or never had.\n%s"
			return fmt.Sprintf(format, selector, checkAgent)
		}
	}
	return "The message has no DKIM signature from " + domain + ".\n" +
		"Check that the milter's trusted_networks include the application's address. " + checkAgent
}

// isKeyInDNS reports whether the last check of d found the key with the given DNS name, through a
// delegation, a CNAME or a pasted copy.
func isKeyInDNS(d *api.DomainDetails, name string) bool {
	// Without an answer, the records keep the status of an earlier check.
	unanswered := []string{"nameservers_unreachable", "domain_not_in_dns"}
	if slices.ContainsFunc(unanswered, d.Domain.HasProblem) {
		return false
	}
	isLinked := slices.ContainsFunc(d.Domain.Records, func(r api.Record) bool {
		return r.Status == api.RecordFound && (r.Name == name || r.Purpose == api.PurposeDelegation)
	})
	isPasted := slices.ContainsFunc(d.Keys, func(k api.KeyDetails) bool {
		return k.Pasted && k.Selector+"._domainkey."+d.Domain.Name == name
	})
	isWrong := slices.ContainsFunc(d.Domain.Problems, func(p api.DomainProblem) bool {
		isAboutCopy := p.Code == "key_copied" || p.Code == "stolen_key_published"
		return p.Record == name && p.Severity != api.SeverityTip && !isAboutCopy
	})
	return isLinked || isPasted && !isWrong
}

// checkBulkFields returns a warning that names the fields of bulk mail that the keys of d left
// unsigned, or "". That is an error only for one-click unsubscribe (RFC 8058, section 4), because a
// vendor's relay may add a Feedback-ID and sign it itself.
func checkBulkFields(message *dkimdiag.Message, d *api.DomainDetails) (warning string, err error) {
	records := keyRecords(message, d)
	var unsigned []string
	for _, name := range []string{"List-Unsubscribe", "List-Unsubscribe-Post", "Feedback-ID"} {
		if !message.OmitsField(records, name) {
			continue
		}
		unsigned = append(unsigned, name)
		if name != "Feedback-ID" && message.HasField("List-Unsubscribe-Post") {
			err = fmt.Errorf("one-click unsubscribe does not count, because %s is not signed", name)
		}
	}
	if len(unsigned) == 0 {
		return "", nil
	}
	return "\nwarning: the signature does not cover " + strings.Join(unsigned, ", ") + ".\n" +
		`Extend the mail server's list of signed fields: see "Bulk mail" in docs/how-to/mail-servers.md`, err
}
