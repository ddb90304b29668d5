package cli

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"authd/api"
	"authd/internal/cmdenv"
	"authd/internal/mail/dkimdiag"
	"authd/zone/dnsdata"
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
	return `Checks the customer's DNS now. Then prints the answer that your application gets for the address, the
problems of its domain and its pool, and the cluster's related issues. If the check is not possible, the
command says so, and how old its knowledge is. The exit status is 0 if mail can be sent from the address.

    authd mail check orders@customer.example
    authd mail check ann@gmail.com --tenant acme
    authd mail check - <message.eml

With -, it also examines a received message, without sending that to the cluster. It verifies the
signature, and compares Return-Path with the domain's bounce host. The command then also fails if the
signature is missing or invalid, if authd cannot find its key in the customer's DNS, if it omits the
fields for one-click unsubscribe, or if the last receiver noted that SPF, DMARC or authd's signature
failed. A failed Ed25519 signature does not count if the RSA signature passed. If the signature or its
time identifies a key that was stolen or revoked, the command says so.
`
}

// A mailReport is the output of "authd mail check".
type mailReport struct {
	api.MailCheck
	NotChecked   string   `json:"not_checked,omitempty"` // why the rest comes from an earlier DNS check
	PoolWarnings []string `json:"pool_warnings,omitempty"`
	Signature    string   `json:"signature,omitempty"`
	SPF          string   `json:"spf,omitempty"`

	KeyHistory string            `json:"key_history,omitempty"` // thefts and revocations of the keys that signed
	Receiver   dkimdiag.Receiver `json:"receiver,omitzero"`
	DKIM       string            `json:"dkim,omitempty"` // explains the receiver's results
	DMARC      string            `json:"dmarc,omitempty"`

	cosigningDomain string // of the pool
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
	var reply mailReport
	from, err := dnsdata.ParseHostInput(address)
	if err != nil {
		err = cmdenv.Usagef("%q is not an email address or a domain: %s", address, err)
	} else {
		reply, err = s.checkMailNow(from.Host(), c.Tenant)
	}
	if message == nil && reply.Domain == nil && isFileName(address) {
		return hintError{
			cmp.Or(err, fmt.Errorf("tenant %s has no domain for %s", c.Tenant, address)),
			fmt.Sprintf("To check a message in a file, run: authd mail check - <%q", address),
		}
	}
	if err != nil {
		return err
	}
	if message != nil {
		reply.Receiver = message.Receiver
	}
	var messageErr error
	if message != nil && reply.Domain != nil {
		details, err := s.api.GetDomainDetails(s.Ctx, reply.Domain.ID)
		if err != nil {
			return err
		}
		fates, err := s.findKeyFates(message, &details)
		if err != nil {
			return fmt.Errorf("read the history of the keys: %w", err)
		}
		messageErr = reply.examine(message, &details, fates)
	}

	err = s.printTableOrJSON(reply, func(w io.Writer) { printMailReport(w, from.Host(), &reply, messageErr) })
	if err == nil && reply.Sender.Action != api.ActionSend {
		return fmt.Errorf("applications must not send from %s", from.Host())
	}
	return cmp.Or(err, messageErr)
}

// isFileName reports whether arg, which names no known domain, is probably meant as a file.
func isFileName(arg string) bool {
	info, err := os.Stat(arg)
	return err == nil && !info.IsDir() || slices.Contains([]string{".eml", ".txt"}, strings.ToLower(filepath.Ext(arg)))
}

// examine adds the verdicts on message to r, and returns the first fault. The signatures in fates
// were made with keys that are stolen or revoked. It removes later keys with their selectors from d.
func (r *mailReport) examine(message *dkimdiag.Message, d *api.DomainDetails, fates []keyFate) error {
	ours := keyRecords(message, d)
	var history []string
	for _, fate := range fates {
		history = append(history, fate.describe())
		if !fate.revokedAt.IsZero() { // another key may have its selector now
			ours[fate.signature.KeyName()] = ""
			isSuccessor := func(k api.KeyDetails) bool { return k.Selector == fate.signature.Selector }
			d.Keys = slices.DeleteFunc(d.Keys, isSuccessor)
		}
	}
	r.KeyHistory = strings.Join(history, "\n")

	verdict, verdictErr := checkSignature(message, d, r.NotChecked == "")
	records := keyRecords(message, d)
	if len(records) == 0 && len(fates) > 0 {
		verdict = "The signature can no longer be verified, because its key is revoked. Check a newer message."
	}
	warnings, fieldsErr := checkBulkFields(message, d)
	r.Signature = verdict + warnings

	own := signatureUnchecked
	switch matches, _, failed := message.Check(records); {
	case matches && verdictErr == nil:
		own = signatureValid
	case failed:
		own = signatureBroken
	case verdictErr != nil:
		own = signatureLacksKey
	}
	var dkimErr, spfErr, dmarcErr error
	r.DKIM, dkimErr = r.compareDKIM(message, ours, own)
	r.SPF, spfErr = checkSPF(message, &r.MailCheck)
	r.DMARC, dmarcErr = compareDMARC(message, cmp.Or(verdictErr, dkimErr) != nil)
	return cmp.Or(verdictErr, dkimErr, fieldsErr, spfErr, dmarcErr)
}

// checkMailNow is like [api.Client.CheckMail], but first has the customer's DNS checked.
func (s *session) checkMailNow(from, tenant string) (r mailReport, err error) {
	if r.MailCheck, err = s.api.CheckMail(s.Ctx, from, tenant); err != nil || r.Domain == nil {
		return r, err
	}
	// The customers of "authd dev" need not exist in DNS, and a check would stop their mail.
	if !r.Domain.HasProblem("verification_disabled") {
		d, err := s.api.VerifyDomain(s.Ctx, r.Domain.ID)
		if err == nil && d.HasProblem("outbound_dns_blocked") {
			err = errors.New("the leader's queries get no answer")
		}
		if err != nil {
			r.NotChecked = fmt.Sprintf("authd could not check the DNS of %s now: %v.\n%s",
				r.Domain.Name, err, s.describeAge(r.Domain.ID))
		}
	}
	if r.MailCheck, err = s.api.CheckMail(s.Ctx, from, r.Tenant); err != nil || r.Domain == nil {
		return r, err
	}
	pool, err := s.api.GetPool(s.Ctx, r.Domain.Pool)
	if err != nil && !api.HasCode(err, api.CodeForbidden) {
		return r, err
	}
	r.PoolWarnings = pool.Warnings
	if pool.CosigningDomain != nil {
		r.cosigningDomain = *pool.CosigningDomain
	}
	return r, nil
}

// describeAge says how old authd's knowledge of a domain's DNS is.
func (s *session) describeAge(id string) string {
	details, err := s.api.GetDomainDetails(s.Ctx, id, api.WithAge())
	if err != nil || details.DNSKnownAsOf == nil { // an app token cannot read the details
		return "What follows comes from an earlier check, of unknown age."
	}
	return "What follows comes from an earlier check, and may be as old as " + formatTime(details.DNSKnownAsOf) + "."
}

// printMailReport prints c. messageErr is the fault of the message that was examined, if any.
func printMailReport(w io.Writer, from string, c *mailReport, messageErr error) {
	if c.NotChecked != "" {
		fmt.Fprintf(w, "warning: %s\n\n", c.NotChecked)
	}
	summary := c.Sender.Action.Summary()
	switch {
	case c.Sender.Action == api.ActionDefer || c.Sender.Action == api.ActionFallback:
		summary += " if your application asks first. Otherwise it may leave without a valid signature"
	case c.Sender.Action == api.ActionSend && messageErr != nil:
		summary = "is approved, but this message did not pass the check"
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
	for _, issue := range slices.Concat(c.Issues, c.Warnings) {
		fmt.Fprintf(w, "\n%s: %s\n  %s\n", issue.Severity, issue.Message, issue.Remedy)
	}
	for _, text := range c.PoolWarnings {
		fmt.Fprintf(w, "\nwarning: pool %s: %s\n", c.Domain.Pool, text)
	}
	for _, text := range []string{c.Signature, c.KeyHistory, formatResults(c.Receiver), c.DKIM, c.SPF, c.DMARC} {
		if text != "" {
			fmt.Fprintf(w, "\n%s\n", text)
		}
	}
}

// keyRecords returns the records of the keys of d that message names, by DNS name.
func keyRecords(message *dkimdiag.Message, d *api.DomainDetails) map[string]string {
	records := map[string]string{}
	for _, k := range d.Keys {
		name := k.Selector + "._domainkey." + d.Domain.Name
		if slices.ContainsFunc(message.Signatures, func(s dkimdiag.Signature) bool { return s.KeyName() == name }) {
			records[name] = k.PublicKey
		}
	}
	return records
}

// checkSignature verifies message with the keys of d, and describes the result. A message that
// cannot be checked, such as one without its body, is no error. isChecked reports whether d has the
// result of a new DNS check.
func checkSignature(message *dkimdiag.Message, d *api.DomainDetails, isChecked bool) (string, error) {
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
	}
	const unknown = matchesKey + "authd cannot tell whether receivers find that key."
	if !isChecked {
		return unknown, fmt.Errorf("the DNS of %s could not be checked", d.Domain.Name)
	}
	// With these problems, the records' status is old or hidden, or they lead nowhere.
	inconclusive := []string{"platform_zone_down", "tenant_suspended", "domain_deleting"}
	if i := slices.IndexFunc(inconclusive, d.Domain.HasProblem); i >= 0 {
		return unknown,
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
	for _, s := range message.Signatures {
		if s.Domain == domain {
			const format = "The message is signed with key %s, which authd has revoked or never had.\n%s"
			return fmt.Sprintf(format, s.Selector, checkAgent)
		}
	}
	return "The message has no DKIM signature from " + domain + ".\n" +
		"The mail server may never call the milter. In Postfix, check smtpd_milters, and non_smtpd_milters for " +
		"the sendmail command, also for overrides in master.cf.\n" +
		"If it does, check that the milter's trusted_networks include the application's address, and that its " +
		"token is not limited to another tenant.\n" + checkAgent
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
		`Extend the mail server's list of signed fields: see "Bulk mail" in docs/how-to/other-signers.md`, err
}

// checkSPF compares the return path of message with the bounce host in c. Only the receiver's own
// verdict is an error, because the SPF record of another host may list the mail server too.
func checkSPF(message *dkimdiag.Message, c *api.MailCheck) (text string, err error) {
	host, result := message.ReturnPathDomain(), message.Receiver.Verdict("spf")
	switch result {
	case "pass":
		return "The receiver noted that SPF passed.", nil
	case "":
		text = "The receiver noted no result for SPF. "
	default:
		text = "The receiver noted spf=" + result + ". Outlook refuses bulk mail that does not pass SPF.\n"
		err = errors.New("the message did not pass SPF")
	}
	bounceHost := c.Sender.ReturnPathDomain
	isDelegatedName := c.Domain.Mode == api.ModeDelegated && host == c.Domain.Name // it has the same SPF record
	hasOurRecord := isDelegatedName || bounceHost != nil && host == *bounceHost
	switch {
	case host == "":
		return text + "The message has no address in Return-Path to compare with the bounce host.", err
	case hasOurRecord && err == nil:
		return text + "Return-Path is at " + host + ", whose SPF record authd serves.", nil
	case hasOurRecord:
		return text + "Return-Path is right. Unless the message was forwarded, check that the pool lists the " +
			"address from which it left: authd pool show " + c.Domain.Pool, err
	case bounceHost == nil:
		return text + "Return-Path is at " + host + ". authd offers no bounce host for this address now, so " +
			"MAIL FROM must be at a host of yours whose SPF record lists your mail servers.", err
	}
	return text + "Return-Path is at " + host + ", not at the bounce host, so SPF fails unless the record of " +
		host + " lists your mail servers.\nHave your application use a MAIL FROM at " + *bounceHost, err
}
